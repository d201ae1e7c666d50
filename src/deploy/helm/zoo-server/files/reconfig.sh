# Makes the first REPLICA_COUNT pods the voters, in one reconfiguration. Helm runs it before an upgrade deletes pods
# (PHASE=pre), where it adds no voter, and again after the upgrade has created pods (PHASE=post).
wanted=$(seq "$REPLICA_COUNT")

# An upgrade that removes no voter must be able to repair an ensemble that is down.
# The members' lines must lose their client port before the pods restart, or the servers would open it again.
closes=$([ -z "$CLIENT_ADDRESS" ] && [ "${INSTALLED_CLIENT_TLS:-}" = accepted ] && echo yes || true)
if [ "$PHASE" = pre ] && [ "${INSTALLED_COUNT:-0}" -le "$REPLICA_COUNT" ] && [ -z "$closes" ]; then exit 0; fi

reconfigure() {
    local config voters id add= remove= staying=
    config=$(as_super config $wanted) || return 1
    voters=$(sed -n 's/^server\.\([0-9]*\)=.*:participant.*/\1/p' <<<"$config")
    for id in $voters; do
        if [ "$id" -gt "$REPLICA_COUNT" ]; then remove+="${remove:+,}$id"; else staying+=" $id"; fi
    done
    for id in $wanted; do
        [ "$PHASE" = post ] || grep -qx "$id" <<<"$voters" || continue
        sed 's/;0\.0\.0\.0:/;/' <<<"$config" | grep -qxF "$(member "$id")" || add+="${add:+,}$(member "$id")"
    done
    [ -n "$add$remove" ] || { echo "the voters are" $voters; return; }

    # A voter that is down would use up the failures that the new ensemble tolerates.
    for id in $([ "$PHASE" = pre ] && echo "$staying" || echo "$wanted"); do
        as_super config "$id" >/dev/null || { echo "waiting for $(host "$id") to serve"; return 1; }
    done
    as_super "reconfig -v ${config##*version=} ${add:+-add $add} ${remove:+-remove $remove}" $staying
    # The response is lost if the leader changes, so the next attempt reads the result.
    return 1
}

until reconfigure; do
    if [ "$SECONDS" -ge "$TIMEOUT_SECONDS" ]; then
        echo "could not confirm $REPLICA_COUNT voters; repair the pods named above, and run helm upgrade again" >&2
        exit 1
    fi
    sleep 1
done
