# shellcheck shell=bash disable=SC2086 # lists of ids are split into words
# Makes the first REPLICA_COUNT pods the voters, in one reconfiguration. Helm runs it before an upgrade deletes pods
# (PHASE=pre), where it adds no voter, and again after the upgrade has created pods (PHASE=post).
wanted=$(seq "$REPLICA_COUNT")

if [ -n "${MAINTENANCE:-}" ]; then
    echo "the ConfigMap $STATEFUL_SET-maintenance keeps new pods from serving; run \`maintenance.sh start $STATEFUL_SET\` first." \
        "To change values during the maintenance, add --no-hooks, and do not lower replicaCount" >&2
    exit 1
fi

# A member opens the client port that its line names. So the lines must lose it before the pods restart.
closes_port() { [ -z "$CLIENT_ADDRESS" ] && [ "${INSTALLED_CLIENT_TLS:-}" = accepted ]; }

# A server gets no data until a voter lists it. So new pods become observers first, and voters once they serve.
list_new_pods() {
    local config id lines
    config=$(as_super config $wanted) || return 1
    lines=$(for id in $wanted; do grep -q "^server\.$id=" <<<"$config" || member "$id" observer; done)
    [ -n "$lines" ] || return 0
    lines=$(grep '^server\.' <<<"$config" | cat - <(echo "$lines") | paste -sd ,)
    as_super "reconfig -v ${config##*version=} -members $lines" $wanted
}

# With --wait, Helm runs the second hook only once the new pods are ready.
if [ "$PHASE" = pre ] && [ "${INSTALLED_COUNT:-$REPLICA_COUNT}" -lt "$REPLICA_COUNT" ]; then
    list_new_pods || echo "could not list the new pods as observers; the hook after the upgrade tries again"
fi

# Any other upgrade that removes no voter must be able to repair an ensemble that is down.
if [ "$PHASE" = pre ] && [ "${INSTALLED_COUNT:-0}" -le "$REPLICA_COUNT" ] && ! closes_port; then exit 0; fi

reconfigure() {
    local config old new voters id staying='' future=$wanted
    [ "$PHASE" = pre ] || list_new_pods || return 1
    config=$(as_super config $wanted) || return 1
    old=$(sed -n 's/;0\.0\.0\.0:/;/; /^server\./p' <<<"$config" | sort)
    voters=$(sed -n 's/^server\.\([0-9]*\)=.*:participant.*/\1/p' <<<"$old")
    for id in $voters; do
        if [ "$id" -le "$REPLICA_COUNT" ]; then staying+=" $id"; fi
    done
    [ "$PHASE" = post ] || future=$staying
    new=$({
        for id in $future; do member "$id"; done
        # Observers stay, unless their pods become voters or are deleted.
        sed -n 's/^server\.\([0-9]*\)=.*:observer.*/\1 &/p' <<<"$old" | while read -r id line; do
            if grep -qw "$id" <<<"$future"; then continue; fi
            if [ "$id" -le "$REPLICA_COUNT" ] || [[ $line != *"=$(host "$id"):"* ]]; then echo "$line"; fi
        done
    } | sort)
    [ "$new" != "$old" ] || { echo "the voters are" $voters; return; }

    # A voter that is down would use up the failures that the new ensemble tolerates.
    for id in $future; do
        as_super config "$id" >/dev/null || { echo "waiting for $(host "$id") to serve"; return 1; }
    done
    # Unlike -add, -members accepts lines without a client port.
    as_super "reconfig -v ${config##*version=} -members $(paste -sd , <<<"$new")" $staying
    # The response is lost if the leader changes, so the next attempt reads the result.
    return 1
}

until reconfigure; do
    if [ "$SECONDS" -ge "$TIMEOUT_SECONDS" ]; then
        echo "could not confirm $REPLICA_COUNT voters; repair the pods named above, and run helm upgrade again." \
            "A change of replicaCount needs a quorum; without one, see \"Continue after a lost quorum\" in the guide" >&2
        exit 1
    fi
    sleep 1
done
