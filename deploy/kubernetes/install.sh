#!/usr/bin/env bash
# Installs or updates the manifests: [SECURITY=open|optional|required] install.sh [KUBECTL OPTIONS]. It needs the tool `tercet`.
#
# A new cluster requires TLS and tokens. An existing cluster keeps its mode unless SECURITY names another; run rollout.sh
# afterwards. It also keeps its number of pods.
# The ConfigMap tercet-security records the mode, and the Secret of that name contains the files of `tercet init`.
set -euo pipefail
options=("$@") mount=/etc/tercet-security

kube() { kubectl ${options[@]+"${options[@]}"} "$@"; }
fail() { echo "install.sh: $*" >&2; exit 1; }

# These are assignments, so a failure of kubectl stops the script instead of looking like a new cluster.
before=$(kube get configmap tercet-security --ignore-not-found -o jsonpath='{.data.TERCET_SECURITY}{.data.DEFAULT_SECURITY}')
secret=$(kube get secret tercet-security --ignore-not-found -o name)
claims=$(kube get persistentvolumeclaims -l app.kubernetes.io/name=tercet -o name)
running=$(kube get pods -l app.kubernetes.io/name=tercet --field-selector status.phase=Running -o name)
pods=$(kube get statefulset tercet --ignore-not-found -o jsonpath='{.spec.replicas}')
namespace=$(kube get serviceaccount default -o jsonpath='{.metadata.namespace}')

# Running pods without either object are from a release without security.
[ -n "$before$secret" ] || [ -z "$running" ] || before=open
mode=${SECURITY:-$before}
if [ -z "$mode" ]; then
    [ -z "$claims" ] || fail "the cluster has volumes, but its security mode is not recorded. Set SECURITY to open, optional or required"
    mode=required
fi
[[ $mode =~ ^(open|optional|required)$ ]] || fail "SECURITY must be open, optional or required, not '$mode'"
case $before,$mode in
open,required | required,open) fail "nodes that are $before cannot reach nodes that are $mode. Roll out SECURITY=optional first" ;;
esac

if [ "$mode" != open ] && [ -z "$secret" ]; then
    [ "${before:-open}" = open ] || fail "the Secret tercet-security is missing. Restore it: a new one would lock out the running pods"
    dir=$(mktemp -d)
    trap 'rm -rf "$dir"' EXIT
    "${TERCET:-tercet}" init --dir "$dir" --servers "$(echo tercet-{1,2,3}.tercet-nodes."$namespace".svc:7400)" >/dev/null
    kube create secret generic tercet-security --from-file="$dir"
    echo "The admin connection string: kubectl get secret tercet-security -o jsonpath='{.data.admin\\.tercet}' | base64 -d"
fi

settings=(TERCET_SECURITY="$mode")
# An explicit `open` would expose secured data. Unless it was asked for, it is recorded under a name that nodes ignore.
[ "$mode" != open ] || [ -n "${SECURITY:-}" ] || settings=(DEFAULT_SECURITY=open)
names=$(echo {tercet,tercet-nodes}{,."$namespace"{,.svc{,.cluster.local}}} | tr ' ' ,)
[ "$mode" = open ] || settings+=(TERCET_NODE_SECRET=$mount/node-secret.pem TERCET_TLS_NAMES="$names")
# For `kubectl exec`. In optional mode the tool uses plain text, because some pods may still be open.
[ "$mode" != required ] || settings+=(TERCET_SERVERS=@$mount/admin.tercet)
kube create configmap tercet-security "${settings[@]/#/--from-literal=}" --dry-run=client -o yaml | kube apply -f -
if [ -z "$pods" ]; then
    kube apply -k "$(dirname "$0")"
else
    # The manifest's count would delete the nodes that were added since, and with them the majority of some shards.
    manifests=$(kubectl kustomize "$(dirname "$0")")
    sed "s/^  replicas: [0-9]*$/  replicas: $pods/" <<<"$manifests" | kube apply -f -
    echo "the StatefulSet keeps its $pods pods; change that with kubectl scale"
fi
# A changed template makes rollout.sh replace the pods.
[ "${before:-$mode}" = "$mode" ] || kube rollout restart statefulset tercet
echo "security is $mode"
