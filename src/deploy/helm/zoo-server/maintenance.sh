#!/usr/bin/env bash
# Runs on the operator's machine, and needs only kubectl. guide/operate/kubernetes-backup.md has the procedures.
#
# The ConfigMap NAME-maintenance holds each new pod in its init container. It is no part of the release, so no upgrade
# and no rollback can begin a maintenance, or repeat a restore.
# shellcheck disable=SC2086 # lists of pods are split into words
set -euo pipefail

USAGE="Usage: maintenance.sh [-n NAMESPACE] COMMAND

  stop NAME                        Stop all servers of the StatefulSet NAME. Their pods stay.
  run POD ARGUMENT...              Run zoo-server with these arguments in a stopped pod.
  restore NAME STORE [OPTION...]   Restore every stopped pod. The options are those of \`zoo-server backup restore\`.
  start NAME                       Start the servers, and wait until all are ready.

You can repeat each command."
WAIT_SECONDS=300
TRIAL=/data/restore-trial
namespace=

fail() { echo "maintenance.sh: $*" >&2; exit 1; }
kube() { kubectl ${namespace:+--namespace "$namespace"} "$@"; }
in_pod() { kube exec "$1" -c init -- "${@:2}"; }
pod_field() { kube get pod "$1" --ignore-not-found -o "jsonpath={$2}"; }
is_stopped() { [ -z "$(pod_field "$1" .metadata.deletionTimestamp)" ] && in_pod "$1" test -e /conf/stopped 2>/dev/null; }
is_stopped_or_has_no_node() { is_stopped "$1" || [[ $(pod_field "$1" '.status.conditions[*].reason') == *Unschedulable* ]]; }
# The state of this maintenance's restore: empty, `incomplete` or `complete`.
restore_state() { kube get configmap "$1-maintenance" --ignore-not-found -o 'jsonpath={.metadata.annotations.zoo-server/restore}'; }
set_restore_state() { kube annotate configmap "$1-maintenance" --overwrite "zoo-server/restore=$2" >/dev/null; }

# pods_of NAME: prints the names of the pods, also of those that do not exist at the moment.
pods_of() {
    local count ordinal maps
    count=$(kube get statefulset "$1" -o 'jsonpath={.spec.replicas}') || exit
    maps=$(kube get statefulset "$1" -o 'jsonpath={.spec.template.spec.volumes[*].configMap.name}') || exit
    [[ " $maps " == *" $1-maintenance "* ]] || fail "the StatefulSet $1 is not from the chart zoo-server; nothing was changed"
    [ "$count" -gt 0 ] || fail "the StatefulSet $1 has no pods; run helm upgrade first"
    for ((ordinal = 0; ordinal < count; ordinal++)); do echo "$1-$ordinal"; done
}

# await CONDITION POD
await() {
    local deadline=$((SECONDS + WAIT_SECONDS))
    "$@" && return
    kube get configmap "${2%-*}-maintenance" >/dev/null || fail "$2 is not stopped; run \`maintenance.sh stop ${2%-*}\` first"
    echo "waiting for $2" >&2
    until "$@"; do
        [ $SECONDS -lt $deadline ] || fail "$2 has not stopped; see \`kubectl describe pod $2\`. If its node is gone, keep it off," \
            "and run \`kubectl delete node\`. Then repeat \`maintenance.sh stop\`"
        sleep 1
    done
}

stop() {
    local pods pod claims
    pods=$(pods_of "$1")
    claims=$(kube get statefulset "$1" -o 'jsonpath={.spec.volumeClaimTemplates}')
    [ -n "$claims" ] || fail "this replaces all pods, and without persistence.enabled their data would be lost"
    kube get configmap "$1-maintenance" >/dev/null 2>&1 || kube create configmap "$1-maintenance" --from-literal=reason=maintenance.sh
    # kubectl can wait for ever if a pod comes back with the same name.
    kube delete pod --ignore-not-found --wait=false $pods
    for pod in $pods; do await is_stopped_or_has_no_node "$pod"; done
    echo "No server runs. To start them, run \`maintenance.sh start $1\`."
}

run() {
    [[ $1 =~ -[0-9]+$ ]] || fail "$1 is not the name of a pod; try $1-0"
    await is_stopped "$1"
    in_pod "$1" zoo-server "${@:2}"
}

# restore_pod POD STORE [OPTION...]: also checks that each pod gets the same state. It sets `output`, and the first
# call sets `timeline`.
restore_pod() {
    output=$(in_pod "$1" zoo-server backup restore "$2" /conf/zoo.cfg "${@:3}") || return
    [[ $output =~ begins\ at\ (0x[0-9a-f]+) ]] || { echo "found no zxid in: $output" >&2; return 1; }
    echo "  ${output%%$'\n'*}"
    [ "${timeline:=${BASH_REMATCH[1]}}" = "${BASH_REMATCH[1]}" ] && return
    echo "this is another state than before; if the archive still grows, choose one with --to-time" >&2
    return 1
}

# check_archive_is_whole POD...: a store that was away lacks the last writes, and no server runs that could add them.
check_archive_is_whole() {
    local pod archived last
    [[ $output != *"the first one left out"* && $output =~ last\ transaction\ is\ (0x[0-9a-f]+) ]] || return 0
    archived=${BASH_REMATCH[1]}
    for pod; do
        last=$(in_pod "$pod" zoo-server recover /conf/zoo.cfg 2>/dev/null | awk 'NR == 1 { print $6 }') || true
        [[ $last =~ ^0x[0-9a-f]+$ ]] || { echo "$pod: found no readable data to compare with the archive's end" >&2; continue; }
        ((last > archived)) || continue
        fail "the archive ends at $archived, but $pod has transactions up to $last; this command has changed no pod's data." \
            "To archive them, run \`maintenance.sh run $pod backup create /conf/zoo.cfg\`. To give them up, restore with --to-zxid $archived"
    done
}

restore() {
    local pods pod status state output timeline=
    [[ $2 != -* ]] || fail "name the store before $2"
    pods=$(pods_of "$1")
    for pod in $pods; do
        await is_stopped "$pod"
        echo "$pod: trying the restore in $TRIAL"
        in_pod "$pod" sh -ec "rm -rf $TRIAL; mkdir $TRIAL; cp /data/myid $TRIAL"
        status=0
        restore_pod "$pod" "${@:2}" -D dataDir=$TRIAL -D dataLogDir=$TRIAL || status=$?
        in_pod "$pod" rm -r $TRIAL
        [ $status = 0 ] || fail "$pod cannot restore this; this command has changed no pod's data"
    done
    state=$(restore_state "$1")
    if [[ -z $state && "${*:3}" != *--to-zxid* ]]; then check_archive_is_whole $pods; fi
    set_restore_state "$1" incomplete
    for pod in $pods; do
        echo "$pod: setting the old data aside, and restoring"
        { in_pod "$pod" zoo-server discard /conf/zoo.cfg | sed -n 's/^moved/  &/p' && restore_pod "$pod" "${@:2}"; } ||
            fail "the restore is incomplete from $pod on; repeat this command before you start the servers"
    done
    set_restore_state "$1" complete
    echo "All pods are restored, and the new timeline begins at $timeline. Now run \`maintenance.sh start $1\`."
}

start() {
    local pods pod state
    pods=$(pods_of "$1")
    state=$(restore_state "$1")
    [ "$state" != incomplete ] || fail "a restore is incomplete, so the pods may have different data; repeat \`maintenance.sh restore\`." \
        "To start them as they are, run \`kubectl delete configmap $1-maintenance\`"
    kube delete configmap "$1-maintenance" --ignore-not-found
    # A pod that changes gets its volumes updated at once. Otherwise that takes a minute or more.
    for pod in $pods; do kube annotate pod "$pod" --overwrite "zoo-server/started=$(date +%s)" >/dev/null || true; done
    kube rollout status "statefulset/$1" --timeout=${WAIT_SECONDS}s ||
        fail "not all servers are ready; \`kubectl logs POD -c init\` and \`kubectl logs POD\` say why"
}

if [ "${1:-}" = -n ] && [ $# -ge 2 ]; then namespace=$2; shift 2; fi
case "${1:-} $#" in
    "stop 2" | "start 2") "$@" ;;
    "run "* | "restore "*) if [ $# -ge 3 ]; then "$@"; else echo "$USAGE" >&2; exit 2; fi ;;
    "--help 1" | "-h 1") echo "$USAGE" ;;
    *) echo "$USAGE" >&2; exit 2 ;;
esac
