# Recording rules and alerts. rules.test.yml has a test for each alert.
groups:
  - name: tercet
    rules:
      - record: kind:tercet_requests:rate1m
        expr: sum by (family, kind) (rate(tercet_request_duration_seconds_count[1m]))
      - record: kind:tercet_request_duration_seconds:p50_1m
        expr: histogram_quantile(0.50, sum by (family, kind, le) (rate(tercet_request_duration_seconds_bucket[1m])))
      - record: kind:tercet_request_duration_seconds:p99_1m
        expr: histogram_quantile(0.99, sum by (family, kind, le) (rate(tercet_request_duration_seconds_bucket[1m])))
      - record: instance:tercet_journal_sync_seconds:p99_1m
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(tercet_journal_sync_seconds_bucket[1m])))
      - record: state:tercet_queue_messages:sum
        expr: sum by (state) (max by (group, state) (tercet_queue_messages))
      # A topic with all its subscriptions. Its own series are those of the default one.
      - record: topic:tercet_messages:sum
        expr: sum by (topic, state) (tercet_topic_messages or tercet_subscription_messages{subscription!="default"})

      - alert: TercetNodeDown
        expr: up{job="tercet"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} does not answer, or is still starting."
          description: Ask its /readyz, or read the last line of its log.

      - alert: TercetNodeNotReady
        expr: tercet_node_ready == 0 unless on (instance) tercet_node_sick == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is not ready."
          description: Its /readyz says why. Restart no other node meanwhile.

      - alert: TercetNodeSick
        expr: tercet_node_sick == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is sick: {{ $labels.cause }}."
          description: tercet status names the remedy. Restart no other node meanwhile.

      - alert: TercetClockSkew
        expr: tercet_node_clock_ahead_seconds != 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The wall clock of {{ $labels.instance }} differs from the majority's."
          description: Check its time synchronization.

      - alert: TercetGroupNotServed
        expr: sum by (group) (tercet_raft_serves) == 0
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: "Raft group {{ $labels.group }} has no leader that can commit."
          description: Run tercet status, and bring a majority back.

      - alert: TercetSplitStuck
        # By the replica that is furthest along, because a follower may lag.
        expr: min by (group) (tercet_split_paused) == 1
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: "Raft group {{ $labels.group }} is paused by a split that does not finish."
          description: Run tercet cluster status, and start the nodes of that shard.

      - alert: TercetReplicaDiverged
        expr: max by (group, replica) (tercet_raft_diverged) == 1
        labels: { severity: critical }
        annotations:
          summary: "The replica of Raft group {{ $labels.group }} on node {{ $labels.replica }} has a different state than the others."
          description: The replica is rebuilt if the others agree. See "A replica has diverged" in the troubleshooting guide.

      - alert: TercetReplicaRebuilt
        expr: increase(tercet_node_events_total{event="replica_diverged"}[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "A replica on {{ $labels.instance }} has diverged within the last hour."
          description: Check that node's hardware. See "A replica has diverged" in the troubleshooting guide.

      - alert: TercetNodesReverted
        expr: tercet_raft_conflict == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has committed writes of Raft group {{ $labels.group }} that its leader lacks."
          description: Do not replace this node. Run tercet status, and see "Reverted nodes" in the manual.

      - alert: TercetFileDamaged
        expr: delta(tercet_damaged_files[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has found a damaged file in its data directory."
          description: The node replaces the file from memory. Check its disk.

      - alert: TercetPeerSuspected
        expr: max by (instance, peer) (tercet_peer_suspicion_phi) > 8
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} takes node {{ $labels.peer }} for dead."
          description: If that node runs, check the network between them.

      - alert: TercetLeadersUnsteady
        expr: max by (group) (delta(tercet_raft_term[5m])) > 10
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Raft group {{ $labels.group }} keeps changing its leader."
          description: Look for a warning about round trips in the logs, and at the syncs.

      - alert: TercetJournalFull
        expr: increase(tercet_node_events_total{event="journal_full"}[5m]) > 0 or max_over_time(tercet_journal_free_segments[1m]) == 0
        labels: { severity: warning }
        annotations:
          summary: "The WAL of {{ $labels.instance }} was full, and took no writes."
          description: Use a faster disk, or raise --segments-max.

      - alert: TercetDiskNearlyFull
        expr: tercet_disk_free_bytes / tercet_disk_size_bytes < 0.1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} has less than 10 % free."
          description: Enlarge the volume, or consume messages.

      - alert: TercetNodeFull
        expr: tercet_resource_shortage == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is short of memory or disk space, so its shards refuse new data."
          description: "`tercet status` says which. Delete data, or give the node more."

      - alert: TercetLimitNearlyReached
        # The node that reports the series changes with the leader of shard 0, and a scrape may be missed then.
        expr: max by (scope, name, resource) (max_over_time(tercet_usage_ratio[150s])) >= 0.8
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "The {{ $labels.scope }} {{ $labels.name }} has used {{ $value | humanizePercentage }} of its limit on {{ $labels.resource }}."
          description: tercet usage names the limit and the remedy. Writes are refused at 100 %, and those to one large queue from 89 %.

      - alert: TercetWritesRefused
        # Clients retry after node-busy, and TercetNodeFull covers a shortage that lasts.
        expr: sum by (reason) (increase(tercet_refusals_total{reason!="node-busy"}[5m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "Requests are refused for lack of room: {{ $labels.reason }}."
          description: tercet status and tercet usage name the limit and the remedy.

      - alert: TercetDiskSlow
        expr: instance:tercet_journal_sync_seconds:p99_1m > 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Syncs of {{ $labels.instance }} take over 100 ms."
          description: Check its disk, and who else writes there.

      - alert: TercetConnectionsRefused
        expr: rate(tercet_core_connections_refused_total[5m]) + rate(tercet_core_accepts_failed_total[5m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} turns clients away."
          description: Raise its limit of open files, or find who leaks connections.

      - alert: TercetQueueHalted
        expr: max by (group) (tercet_queue_halted) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A partition of Raft group {{ $labels.group }} delivers nothing."
          description: tercet queue ls says which. Fix its consumers, then redrive its dead letters.

      - alert: TercetSubscriptionFull
        expr: sum by (topic, subscription) (increase(tercet_subscription_refused_total[2m])) > 0
        labels: { severity: critical }
        annotations:
          summary: "The subscription {{ $labels.subscription }} is full, so sends to {{ $labels.topic }} are refused."
          description: Start its consumers, raise its limits, or delete it. tercet queue subscriptions shows its backlog.

      - alert: TercetDefaultSubscriptionUnread
        expr: >-
          sum by (topic) (tercet_subscription_messages{subscription="default", state="ready"}) > 0
          and on (topic) count by (topic) (tercet_subscription_messages{subscription!="default"})
          unless on (topic) sum by (topic) (increase(tercet_subscription_delivered_total{subscription="default"}[5m])) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Nobody reads the default subscription of {{ $labels.topic }}, which will fill up and stop its producers."
          description: Start its consumers, or delete it with tercet queue unsubscribe TOPIC default.

      - alert: TercetDeadLetters
        expr: topic:tercet_messages:sum{state="dead"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The topic {{ $labels.topic }} has dead letters."
          description: tercet queue subscriptions says which subscription has them. Redrive or purge them.

      - alert: TercetPagesLacking
        expr: tercet_queue_pages_lacking > 0 and delta(tercet_queue_pages_lacking[2m]) >= 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} lacks messages that no node gives it."
          description: Check its disk, and bring the other nodes back.

      - alert: TercetOwnedLinesLost
        # By the replica that counts least: one that is restarted counts again what it replays.
        expr: min by (group) (increase(tercet_cache_lines_lost_total[5m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "Cache entries of Raft group {{ $labels.group }} were lost with the near cache that owned them."
          description: A client died or was cut off. What it had not written back is lost.

      - alert: TercetCertificateExpiring
        # A node renews its own certificate at half its life, so that one gets this close only if renewal fails.
        expr: tercet_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The {{ $labels.kind }} certificate of {{ $labels.instance }} expires within 14 days."
          description: Replace the file that holds it, which the node then reloads. For a node CA, rotate the CA with tercet init.

      - alert: TercetPolicyStale
        expr: tercet_auth_policy_staleness_seconds > 30 and on (instance) tercet_security_info{mode!="open"}
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} does not hear the meta shard, so revocations do not reach it."
          description: It enforces the last policy that it knows. Run tercet status, and restore the meta shard's majority or the network.

      - alert: TercetSecurityReloadFailing
        expr: tercet_tls_reload_failing == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot load a changed node secret, certificate or key."
          description: It uses the last valid content, and would not start again. Its log names the file.

      - alert: TercetAuditRecordsLost
        expr: increase(tercet_audit_records_lost_total[5m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has lost audit records."
          description: Check the free space and the speed of the disk that holds --audit-log.
