#!/usr/bin/env bash
# Replaces the pods that do not match the StatefulSet's template, one at a time: rollout.sh [KUBECTL OPTIONS].
#
# A pod is replaced only while all others are ready, and a ready pod only while every shard is healthy. Pods are evicted rather
# than deleted, so the API server checks the disruption budget at that moment too. The script keeps no state: you can interrupt it
# and run it again. It exits with 1 after PATIENCE seconds without progress.
set -euo pipefail
options=("$@") patience=${PATIENCE:-600}

kube() { kubectl ${options[@]+"${options[@]}"} "$@"; }

# Sets `next` to the pod to replace, or to nothing if all are up to date. Fails with the reason in `why` if it is not safe to go on.
choose() {
    local state pods generation observed revision replicas available name uid hash ready deleted count=0 down=()
    why="kubectl cannot read the StatefulSet and its pods" next=
    state=$(kube get statefulset tercet -o jsonpath='{.metadata.namespace},{.metadata.generation},{.status.observedGeneration},{.status.updateRevision},{.spec.replicas},{.status.availableReplicas}') || return
    pods=$(kube get pods -l app.kubernetes.io/name=tercet -o jsonpath='{range .items[*]}{.metadata.name},{.metadata.uid},{.metadata.labels.controller-revision-hash},{.status.conditions[?(@.type=="Ready")].status},{.metadata.deletionTimestamp}{"\n"}{end}') || return
    IFS=, read -r namespace generation observed revision replicas available <<<"$state"
    why="the controller has not seen the latest change"
    [ "$generation" = "$observed" ] || return

    for pod in $pods; do
        IFS=, read -r name uid hash ready deleted <<<"$pod"
        why="$name is terminating"
        [ -z "$deleted" ] || return
        count=$((count + 1))
        [ "$ready" = True ] || down+=("$name")
        # A pod that is down goes first, so that a corrected template can replace a broken one.
        if [ "$hash" != "$revision" ] && [ "${down[0]:-$name}" = "$name" ]; then next=$name next_uid=$uid; fi
    done
    why="$count of $replicas pods exist"
    [ "$count" = "$replicas" ] || return
    if [ ${#down[@]} != 0 ]; then
        why="not ready: ${down[*]}"
        [ "${down[*]}" = "$next" ] || return
        return 0
    fi
    why="a pod has been ready for less than minReadySeconds"
    [ "$available" = "$replicas" ] || return
    # A pod stays ready if it falls behind after its start. The shards' leaders know.
    why="tercet cluster status does not report every shard as healthy"
    kube exec "$name" -- tercet cluster status >/dev/null 2>&1
}

evict() {
    why="the eviction of $next was refused"
    kube create --raw "/api/v1/namespaces/$namespace/pods/$next/eviction" -f - >/dev/null <<END
{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "$next"}, "deleteOptions": {"preconditions": {"uid": "$next_uid"}}}
END
}

# A replacement pod cannot start without this ConfigMap.
if security=$(kube get configmap tercet-security --ignore-not-found -o name 2>/dev/null) && [ -z "$security" ]; then
    echo "rollout.sh: the ConfigMap tercet-security is missing. Run install.sh first; it leaves an open cluster open" >&2
    exit 1
fi

progressed=$SECONDS reported=
while true; do
    if choose; then
        [ -n "$next" ] || break
        if evict; then
            echo "replacing $next"
            progressed=$SECONDS
            continue
        fi
    fi
    if [ $((SECONDS - progressed)) -ge "$patience" ]; then
        echo "rollout.sh: no progress for $patience s: $why. Fix that, and run this script again" >&2
        exit 1
    fi
    [ "$why" = "$reported" ] || echo "waiting: $why"
    reported=$why
    sleep 2
done
echo "all pods are up to date"
