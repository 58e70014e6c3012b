# promtool test rules: all is well for ten minutes, and then wrong for ten. Each alert is silent first, and then fires.
rule_files: [rules.yml]
evaluation_interval: 15s
tests:
  - interval: 15s
    input_series:
      - { series: 'up{job="tercet"}', values: '1x40 0x40' }
    alert_rule_test: [{ eval_time: 9m, alertname: TercetNodeDown, exp_alerts: [] }]
    promql_expr_test: [{ eval_time: 20m, expr: 'count(ALERTS{alertname="TercetNodeDown", alertstate="firing"})', exp_samples: [{ labels: '{}', value: 1 }] }]
  - interval: 15s
    input_series:
      - { series: 'tercet_node_ready', values: '1x40 0x40' }
    alert_rule_test: [{ eval_time: 9m, alertname: TercetNodeNotReady, exp_alerts: [] }]
    promql_expr_test: [{ eval_time: 20m, expr: 'count(ALERTS{alertname="TercetNodeNotReady", alertstate="firing"})', exp_samples: [{ labels: '{}', value: 1 }] }]
  - interval: 15s
    input_series:
      - { series: 'tercet_node_sick{cause="stalled-disk"}', values: '0x40 1x40' }
    alert_rule_test: [{ eval_time: 9m, alertname: TercetNodeSick, exp_alerts: [] }]
    promql_expr_test: [{ eval_time: 20m, expr: 'count(ALERTS{alertname="TercetNodeSick", alertstate="firing"})', exp_samples: [{ labels: '{}', value: 1 }] }]
  - interval: 15s
    input_series:
      - { series: 'tercet_node_clock_ahead_seconds', values: '0x40 1x40' }
    alert_rule_test: [{ eval_time: 9m, alertname: TercetClockSkew, exp_alerts: [] }]
    promql_expr_test: [{ eval_time: 20m, expr: 'count(ALERTS{alertname="TercetClockSkew", alertstate="firing"})', exp_samples: [{ labels: '{}', value: 1 }] }]
  - interval: 15s
    input_series:
      - { series: 'tercet_raft_serves{group="1"}', values: '1x40 0x40' }
    alert_rule_test: [{ eval_time: 9m, alertname: TercetGroupNotServed, exp_alerts: [] }]
    promql_expr_test: [{ eval_time: 20m, expr: 'count(ALERTS{alertname="TercetGroupNotServed", alertstate="firing"})', exp_samples: [{ labels: '{}', value: 1 }] }]
  - interval: 15s
    input_series:
      - { series: 'tercet_peer_suspicion_phi{peer="2"}', values: '1x40 99x40' }
    alert_rule_test: [{ eval_time: 9m, alertname: TercetPeerSuspected, exp_alerts: [] }]
    promql_expr_test: [{ eval_time: 20m, expr: 'count(ALERTS{alertname="TercetPeerSuspected", alertstate="firing"})', exp_samples: [{ labels: '{}', value: 1 }] }]
  - interval: 15s
    input_series:
      - { series: 'tercet_raft_term{group="1"}', values: '1x30 4x9 5+1x40' }
    alert_rule_test: [{ eval_time: 9m, alertname: TercetLeadersUnsteady, exp_alerts: [] }]
    promql_expr_test: [{ eval_time: 20m, expr: 'count(ALERTS{alertname="TercetLeadersUnsteady", alertstate="firing"})', exp_samples: [{ labels: '{}', value: 1 }] }]
  - interval: 15s
    input_series:
      - { series: 'tercet_node_events_total{event="journal_full"}', values: '0x40 1+1x40' }
    alert_rule_test: [{ eval_time: 9m, alertname: TercetJournalFull, exp_alerts: [] }]
    promql_expr_test: [{ eval_time: 20m, expr: 'count(ALERTS{alertname="TercetJournalFull", alertstate="firing"})', exp_samples: [{ labels: '{}', value: 1 }] }]
  - interval: 15s
    input_series:
      - { series: 'tercet_journal_sync_seconds_bucket{le="0.01"}', values: '0+9x40 360x40' }
      - { series: 'tercet_journal_sync_seconds_bucket{le="1"}', values: '0+9x81' }
      - { series: 'tercet_journal_sync_seconds_bucket{le="+Inf"}', values: '0+9x81' }
    alert_rule_test: [{ eval_time: 9m, alertname: TercetDiskSlow, exp_alerts: [] }]
    promql_expr_test: [{ eval_time: 20m, expr: 'count(ALERTS{alertname="TercetDiskSlow", alertstate="firing"})', exp_samples: [{ labels: '{}', value: 1 }] }]
  - interval: 15s
    input_series:
      - { series: 'tercet_core_connections_refused_total', values: '0x40 1+1x40' }
      - { series: 'tercet_core_accepts_failed_total', values: '0x81' }
    alert_rule_test: [{ eval_time: 9m, alertname: TercetConnectionsRefused, exp_alerts: [] }]
    promql_expr_test: [{ eval_time: 20m, expr: 'count(ALERTS{alertname="TercetConnectionsRefused", alertstate="firing"})', exp_samples: [{ labels: '{}', value: 1 }] }]
  - interval: 15s
    input_series:
      - { series: 'tercet_queue_halted{group="1"}', values: '0x40 1x40' }
    alert_rule_test: [{ eval_time: 9m, alertname: TercetQueueHalted, exp_alerts: [] }]
    promql_expr_test: [{ eval_time: 20m, expr: 'count(ALERTS{alertname="TercetQueueHalted", alertstate="firing"})', exp_samples: [{ labels: '{}', value: 1 }] }]
  - interval: 15s
    input_series:
      - { series: 'tercet_subscription_refused_total{topic="orders", subscription="billing"}', values: '0x40 1+1x40' }
    alert_rule_test: [{ eval_time: 9m, alertname: TercetSubscriptionFull, exp_alerts: [] }]
    promql_expr_test: [{ eval_time: 20m, expr: 'count(ALERTS{alertname="TercetSubscriptionFull", subscription="billing", alertstate="firing"})', exp_samples: [{ labels: '{}', value: 1 }] }]
  - interval: 15s
    input_series:
      - { series: 'tercet_subscription_messages{topic="orders", subscription="default", state="ready"}', values: '0x40 1+1x40' }
      - { series: 'tercet_subscription_messages{topic="orders", subscription="billing", state="ready"}', values: '0x80' }
    alert_rule_test: [{ eval_time: 9m, alertname: TercetDefaultSubscriptionUnread, exp_alerts: [] }]
    promql_expr_test: [{ eval_time: 20m, expr: 'count(ALERTS{alertname="TercetDefaultSubscriptionUnread", alertstate="firing"})', exp_samples: [{ labels: '{}', value: 1 }] }]
  - interval: 15s
    input_series:
      - { series: 'tercet_topic_messages{topic="orders", state="dead"}', values: '0x80' }
      - { series: 'tercet_subscription_messages{topic="orders", subscription="billing", state="dead"}', values: '0x40 1x40' }
    alert_rule_test: [{ eval_time: 9m, alertname: TercetDeadLetters, exp_alerts: [] }]
    promql_expr_test: [{ eval_time: 20m, expr: 'count(ALERTS{alertname="TercetDeadLetters", alertstate="firing"})', exp_samples: [{ labels: '{}', value: 1 }] }]
  - interval: 15s
    input_series:
      - { series: 'tercet_queue_pages_lacking', values: '40-1x40 1x40' }
    alert_rule_test: [{ eval_time: 9m, alertname: TercetPagesLacking, exp_alerts: [] }]
    promql_expr_test: [{ eval_time: 20m, expr: 'count(ALERTS{alertname="TercetPagesLacking", alertstate="firing"})', exp_samples: [{ labels: '{}', value: 1 }] }]
  - interval: 15s
    input_series:
      - { series: 'tercet_cache_lines_lost_total{group="1"}', values: '0x40 1+1x40' }
    alert_rule_test: [{ eval_time: 9m, alertname: TercetOwnedLinesLost, exp_alerts: [] }]
    promql_expr_test: [{ eval_time: 20m, expr: 'count(ALERTS{alertname="TercetOwnedLinesLost", alertstate="firing"})', exp_samples: [{ labels: '{}', value: 1 }] }]
  - interval: 15s
    input_series:
      - { series: 'tercet_tls_certificate_expiry_timestamp_seconds{kind="server"}', values: '1210200x80' }
      - { series: 'tercet_tls_certificate_expiry_timestamp_seconds{kind="node"}', values: '2592000x80' }
    alert_rule_test: [{ eval_time: 9m, alertname: TercetCertificateExpiring, exp_alerts: [] }]
    promql_expr_test: [{ eval_time: 20m, expr: 'count(ALERTS{alertname="TercetCertificateExpiring", alertstate="firing"})', exp_samples: [{ labels: '{}', value: 1 }] }]
  - interval: 15s
    input_series:
      - { series: 'tercet_auth_policy_staleness_seconds{instance="a"}', values: '0x40 15+15x40' }
      - { series: 'tercet_security_info{instance="a", mode="required"}', values: '1x80' }
      - { series: 'tercet_auth_policy_staleness_seconds{instance="b"}', values: '15+15x80' }
      - { series: 'tercet_security_info{instance="b", mode="open"}', values: '1x80' }
    alert_rule_test: [{ eval_time: 9m, alertname: TercetPolicyStale, exp_alerts: [] }]
    promql_expr_test: [{ eval_time: 20m, expr: 'count(ALERTS{alertname="TercetPolicyStale", alertstate="firing"})', exp_samples: [{ labels: '{}', value: 1 }] }]
  - interval: 15s
    input_series:
      - { series: 'tercet_tls_reload_failing', values: '0x40 1x40' }
    alert_rule_test: [{ eval_time: 9m, alertname: TercetSecurityReloadFailing, exp_alerts: [] }]
    promql_expr_test: [{ eval_time: 20m, expr: 'count(ALERTS{alertname="TercetSecurityReloadFailing", alertstate="firing"})', exp_samples: [{ labels: '{}', value: 1 }] }]
  - interval: 15s
    input_series:
      - { series: 'tercet_audit_records_lost_total', values: '0x40 1+1x40' }
    alert_rule_test: [{ eval_time: 9m, alertname: TercetAuditRecordsLost, exp_alerts: [] }]
    promql_expr_test: [{ eval_time: 20m, expr: 'count(ALERTS{alertname="TercetAuditRecordsLost", alertstate="firing"})', exp_samples: [{ labels: '{}', value: 1 }] }]
  - interval: 15s
    input_series:
      - { series: 'tercet_split_paused{group="1",instance="a"}', values: '0x10 1 0x28 1x40' }
      - { series: 'tercet_split_paused{group="1",instance="b"}', values: '1x80' }
    alert_rule_test: [{ eval_time: 9m, alertname: TercetSplitStuck, exp_alerts: [] }]
    promql_expr_test: [{ eval_time: 20m, expr: 'count(ALERTS{alertname="TercetSplitStuck", alertstate="firing"})', exp_samples: [{ labels: '{}', value: 1 }] }]
  - interval: 15s
    input_series:
      - { series: 'tercet_raft_diverged{group="1",replica="2"}', values: '0x80' }
      - { series: 'tercet_raft_diverged{group="1",replica="3"}', values: '0x40 1x40' }
    alert_rule_test: [{ eval_time: 9m, alertname: TercetReplicaDiverged, exp_alerts: [] }]
    promql_expr_test: [{ eval_time: 20m, expr: 'count by (replica) (ALERTS{alertname="TercetReplicaDiverged", alertstate="firing"})', exp_samples: [{ labels: '{replica="3"}', value: 1 }] }]
  - interval: 15s
    input_series: [{ series: 'tercet_node_events_total{event="replica_diverged"}', values: '0x40 1x40' }]
    alert_rule_test: [{ eval_time: 9m, alertname: TercetReplicaRebuilt, exp_alerts: [] }]
    promql_expr_test: [{ eval_time: 20m, expr: 'count(ALERTS{alertname="TercetReplicaRebuilt", alertstate="firing"})', exp_samples: [{ labels: '{}', value: 1 }] }]
  - interval: 15s
    input_series: [{ series: 'tercet_raft_conflict{group="1"}', values: '0x40 1x40' }]
    alert_rule_test: [{ eval_time: 9m, alertname: TercetNodesReverted, exp_alerts: [] }]
    promql_expr_test: [{ eval_time: 20m, expr: 'count(ALERTS{alertname="TercetNodesReverted", alertstate="firing"})', exp_samples: [{ labels: '{}', value: 1 }] }]
  - interval: 15s
    input_series: [{ series: 'tercet_damaged_files', values: '0x40 1x40' }]
    alert_rule_test: [{ eval_time: 9m, alertname: TercetFileDamaged, exp_alerts: [] }]
    promql_expr_test: [{ eval_time: 20m, expr: 'count(ALERTS{alertname="TercetFileDamaged", alertstate="firing"})', exp_samples: [{ labels: '{}', value: 1 }] }]
  - interval: 15s
    input_series:
      - { series: 'tercet_disk_size_bytes', values: '1000x80' }
      - { series: 'tercet_disk_free_bytes', values: '150x40 50x40' }
    alert_rule_test: [{ eval_time: 9m, alertname: TercetDiskNearlyFull, exp_alerts: [] }]
    promql_expr_test: [{ eval_time: 20m, expr: 'count(ALERTS{alertname="TercetDiskNearlyFull", alertstate="firing"})', exp_samples: [{ labels: '{}', value: 1 }] }]
  - interval: 15s
    input_series: [{ series: 'tercet_resource_shortage', values: '0x40 1x40' }]
    alert_rule_test: [{ eval_time: 9m, alertname: TercetNodeFull, exp_alerts: [] }]
    promql_expr_test: [{ eval_time: 20m, expr: 'count(ALERTS{alertname="TercetNodeFull", alertstate="firing"})', exp_samples: [{ labels: '{}', value: 1 }] }]
  - interval: 1m
    input_series:
      - { series: 'tercet_usage_ratio{instance="a",scope="namespace",name="billing",resource="messages"}', values: '0.79x10 0.8x2 stale' }
      - { series: 'tercet_usage_ratio{instance="b",scope="namespace",name="billing",resource="messages"}', values: '_x15 0.8x10' }
    alert_rule_test: [{ eval_time: 9m, alertname: TercetLimitNearlyReached, exp_alerts: [] }]
    promql_expr_test: [{ eval_time: 16m, expr: 'count(ALERTS{alertname="TercetLimitNearlyReached", alertstate="firing"})', exp_samples: [{ labels: '{}', value: 1 }] }]
  - interval: 1m
    input_series:
      - { series: 'tercet_refusals_total{reason="queue-full"}', values: '0x17 1x10' }
      - { series: 'tercet_refusals_total{reason="node-busy"}', values: '0+1x27' }
    alert_rule_test: [{ eval_time: 9m, alertname: TercetWritesRefused, exp_alerts: [] }]
    promql_expr_test: [{ eval_time: 20m, expr: 'count(ALERTS{alertname="TercetWritesRefused", alertstate="firing"})', exp_samples: [{ labels: '{}', value: 1 }] }]
