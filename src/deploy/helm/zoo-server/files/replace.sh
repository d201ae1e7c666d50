# shellcheck shell=bash
# Deletes the outdated pods that a rolling update would never reach. Kubernetes replaces the next pod only when the last
# one is ready, and that one needs a quorum. While the ensemble serves, this script deletes no pod that runs a server.
#
# An election, or a peer's address in a DNS cache, must not look like an ensemble that is down.
DOWN_SECONDS=60
ACCOUNT=/var/run/secrets/kubernetes.io/serviceaccount
api_host=$KUBERNETES_SERVICE_HOST
[[ $api_host != *:* ]] || api_host="[$api_host]"

# api GROUP OBJECT [OPTION...]: prints the response as one line of JSON, because the image has no parser.
api() {
    curl -sS --max-time 10 --noproxy '*' --cacert $ACCOUNT/ca.crt -H @<(echo "Authorization: Bearer $(<$ACCOUNT/token)") "${@:3}" \
        "https://$api_host:$KUBERNETES_SERVICE_PORT/$1/namespaces/$(<$ACCOUNT/namespace)/$2?pretty=false"
}
# field NAME JSON: the first value with this name.
field() { [[ $2 =~ \"$1\":\"?([^\",}]*) ]] && echo "${BASH_REMATCH[1]}"; }
is_ready() { [[ $1 =~ \"type\":\"Ready\",[^}]*\"status\":\"True\" ]]; }
runs_server() { [[ $1 == *'"name":"server","state":{"running"'* ]]; }

# delete POD REASON: the uid protects a successor with the same name.
delete() {
    local response
    echo "replacing $(field name "$1"), because $2"
    response=$(api api/v1 "pods/$(field name "$1")" -X DELETE -H 'Content-Type: application/json' \
        -d "{\"preconditions\": {\"uid\": \"$(field uid "$1")\"}}")
    [[ $response =~ ^\{\"kind\":\"Pod\"|\"code\":40[49] ]] || { echo "$response" >&2; exit 1; }
}

until state=$(api apis/apps/v1 "statefulsets/$STATEFUL_SET") && [ "$(field zoo-server/upgrade "$state")" = "$UPGRADE" ] &&
    [ "$(field observedGeneration "$state")" = "$(field generation "$state")" ]; do
    echo "waiting for the StatefulSet of this upgrade $(field message "${state:-}")"
    sleep 1
done
revision=$(field updateRevision "$state")

SECONDS=0
while true; do
    serves='' running=()
    for ordinal in $(seq 0 $((REPLICA_COUNT - 1))); do
        pod=$(api api/v1 "pods/$STATEFUL_SET-$ordinal")
        [[ $pod =~ ^\{\"kind\":\"Pod\"|\"code\":404 ]] || { echo "$pod" >&2; exit 1; }
        [[ $pod == '{"kind":"Pod"'* && $pod != *'"deletionTimestamp":'* ]] || continue
        if runs_server "$pod" && is_ready "$pod"; then serves=yes; fi
        if [ "$(field controller-revision-hash "$pod")" = "$revision" ]; then
            continue
        elif runs_server "$pod"; then
            running+=("$pod")
        else
            delete "$pod" "it runs no server"
        fi
    done
    # Without persistence, a pod may have the last copy of the data.
    if [ -n "$serves" ] || [ ${#running[@]} = 0 ] || [ "$PERSISTENCE" = false ]; then exit 0; fi
    [ "$SECONDS" -lt $DOWN_SECONDS ] || break
    sleep 2
done
for pod in "${running[@]}"; do delete "$pod" "no pod has been ready for $DOWN_SECONDS s"; done
