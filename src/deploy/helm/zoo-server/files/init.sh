# shellcheck shell=bash
# Prepares a pod before its server starts.
#
# The voters are stored on the volumes, in zoo.cfg.dynamic.VERSION. Only the first such file is written here.
#
# Scaling must never create two leaders. New pods that took their list from replicaCount could form a quorum beside the old
# pods. So only `reconfig` changes the list, and a pod with an empty volume takes it from the other members. Pod 0 creates a
# list only if all replicaCount pods report that they have none. That is safe only if no voter exists beyond those pods. The
# hooks in reconfig.sh ensure that, unless the operator lowers replicaCount with --no-hooks.
id=$((${POD_NAME##*-} + 1))
# A pod accepts connections on this port while it has no membership and runs no server.
BOOTSTRAP_PORT=2889
# The same folder as /conf. That is read-only here too, or `recover` would save the membership there, and not on the volume.
CONF=/writable-conf
# Marks a volume that has been in maintenance. If it has no data afterwards, a restore may have failed.
MAINTAINED=/data/was-in-maintenance
# Process 1 ignores a signal without a handler, so a waiting pod would be slow to delete.
trap 'exit 1' TERM

# Prints the ids of the other pods. The file changes while a pod waits, if an upgrade corrects replicaCount.
peers() { seq "$(</chart/replicaCount)" | sed "/^$id\$/d"; }
# send ID PORT [TEXT]: succeeds if that pod accepts a connection.
# shellcheck disable=SC2016 # the inner shell expands these
send() { timeout 2 bash -c 'printf %s "$2" >"/dev/tcp/$0/$1"' "$(host "$1")" "$2" "${3:-}" 2>/dev/null; }
# save FILE: writes the standard input there. A crash leaves the old file or the new one.
save() { cat >/data/incomplete; sync /data/incomplete; mv /data/incomplete "$1"; sync /data; }
exists() { compgen -G "$1" >/dev/null; }
has_data() { exists '/data/zoo-1/*' || exists '/datalog/zoo-1/*' || exists '/data/version-2/*'; }
has_membership() { grep -qsF "=$(host "$id"):" /data/zoo.cfg.dynamic.*[0-9a-f]; }

# pause REASON: waits a moment. It logs a new reason at once, and the same one every 30 s.
pause() {
    if [ "$1" != "${reason:-}" ] || [ $((SECONDS - reason_time)) -ge 30 ]; then
        echo "$1"
        reason=$1 reason_time=$SECONDS
    fi
    sleep 1
}

write_config() {
    local peers peer digest
    peers=$(peers)
    digest=$(printf 'super:%s' "$SUPER_PASSWORD" | sha1sum | cut -c 1-40 | tr a-f A-F | basenc -d --base16 | base64)
    (umask 027; { cat /chart/zoo.cfg; echo "DigestAuthenticationProvider.superDigest=super:$digest"; } >$CONF/zoo.cfg)
    # This list only says whom to ask for the membership. It omits this server, so it cannot make this server a voter.
    for peer in ${peers:-2}; do member "$peer"; done >$CONF/seeds
    echo "# not a member: $(member "$id")" >>$CONF/seeds
}

# maintenance.sh runs its commands in this container meanwhile.
wait_for_end_of_maintenance() {
    [ -e /maintenance/reason ] || return 0
    write_config
    save $MAINTAINED </dev/null
    touch $CONF/stopped
    while [ -e /maintenance/reason ]; do
        pause "no server runs, because the ConfigMap $STATEFUL_SET-maintenance exists; \`maintenance.sh start $STATEFUL_SET\` ends that"
    done
    rm $CONF/stopped
}

# Prints why an empty tree could hide an archive. The server's own check lets a first start pass if the store is away.
archive_objection() {
    local timelines status=0
    if [ -z "$BACKUP_STORE" ] || has_data; then return; fi
    timelines=$(timeout 20 zoo-server backup list --json "$BACKUP_STORE" 2>$CONF/store-error) || status=$?
    if [ -n "$timelines" ]; then
        echo "no pod has a membership, but $BACKUP_STORE has an archive; restore it with maintenance.sh." \
            "To begin with an empty tree instead, set another backup.store"
    # Exit code 3 means that the store has answered, and holds no archive.
    elif [ $status != 0 ] && [ $status != 3 ]; then
        echo "cannot tell whether $BACKUP_STORE has an archive, so no empty ensemble is created; repair the store," \
            "or correct the values under backup with helm upgrade"
        if [ $status = 124 ]; then echo "the store does not answer"; else cat $CONF/store-error; fi
    fi
}

create_ensemble() {
    local peer
    echo "no pod has a membership, creating the ensemble"
    for peer in $id "$@"; do member "$peer"; done | save /data/zoo.cfg.dynamic.1
    for peer in "$@"; do send "$peer" $BOOTSTRAP_PORT created || true; done
}

# A leader that is still being established may count an answer that this member gave before it lost its volume.
outlast_old_answers() {
    local config
    if config=$(as_super config "$1") && ! grep -q "^server\.$id=" <<<"$config"; then return; fi
    echo "this member may have lost its data, waiting $LOST_VOLUME_SECONDS s before it rejoins"
    sleep "$LOST_VOLUME_SECONDS"
}

# Whether this member's data was set aside or not restored, and the operator has not accepted an empty tree.
awaits_data() {
    [ ! -e /data/initialize ] || return 1
    [ -e /data/discard ] || { ! has_data && { [ -e $MAINTAINED ] || exists '/data/*.discarded*'; }; }
}

# Such members must not start by themselves, because a quorum of them would serve an empty tree.
wait_for_data() {
    local peer
    while awaits_data; do
        for peer in $(peers); do
            if send "$peer" 8080; then
                outlast_old_answers "$peer"
                has_waited=yes
                return
            fi
        done
        pause "this member's data is discarded or was not restored, and no other server runs; if another pod has the data, \
wait for it. Otherwise restore it with maintenance.sh. To accept an empty tree instead, run this for each pod: kubectl exec $POD_NAME -c init -- touch /data/initialize"
    done
}

find_ensemble() {
    local peers peer missing objection
    : >$CONF/bootstrap
    nc -dlk "$POD_IP" $BOOTSTRAP_PORT >>$CONF/bootstrap &
    until [ -s $CONF/bootstrap ]; do
        # This can be slow, so it comes before the pods are asked.
        objection=$([ "$id" != 1 ] || archive_objection)
        peers=$(peers)
        missing=
        for peer in $peers; do
            if send "$peer" 8080; then
                kill $!
                [ -s $CONF/bootstrap ] || outlast_old_answers "$peer"
                return
            fi
            send "$peer" $BOOTSTRAP_PORT || missing+=" $(host "$peer")"
        done
        if [ "$id" != 1 ] || [ -n "$missing" ]; then
            pause "no server runs, waiting for${missing:- $(host 1), whose log says why}"
        elif [ -n "$objection" ]; then
            pause "$objection"
        else
            # shellcheck disable=SC2086 # a list of ids
            create_ensemble $peers
            return
        fi
    done
}

# Bitnami's chart keeps its files in the folder `data`. A server that looks elsewhere would serve an empty tree.
for folder in "" data; do
    if [[ (-e /volume/$folder/myid || -e /volume/$folder/version-2) && $folder != "$SUB_PATH" ]]; then
        echo "this volume has data in another folder; set persistence.subPath=$folder" >&2
        exit 1
    fi
done
if [ -s /data/myid ] && [ "$(</data/myid)" != "$id" ]; then
    echo "this volume belongs to member $(</data/myid), not to member $id; bind it to the claim of its own pod" >&2
    exit 1
fi
[ -s /data/myid ] || echo "$id" >/data/myid
# A volume that was copied from another release must not contact the members of that release.
has_membership || find /data -maxdepth 1 -regextype egrep -regex '.*/zoo\.cfg\.dynamic\.([0-9a-f]+|next)' -printf 'removed %p\n' -delete
has_waited=
rm -f $CONF/stopped
wait_for_end_of_maintenance
wait_for_data
if ! has_membership; then
    [ -n "$has_waited" ] || find_ensemble
elif [ -z "$CLIENT_ADDRESS" ]; then
    # A volume that has missed the hook, as after `helm uninstall`, would open the plaintext port again.
    # shellcheck disable=SC2013 # these names have no spaces
    for file in $(grep -l '^server\..*;' /data/zoo.cfg.dynamic.*[0-9a-f]); do
        sed '/^server\./s/;.*//' "$file" | save "$file"
    done
fi
rm -f $MAINTAINED
write_config
