# Prepares a pod before its server starts. The deployment guide explains why these steps never create two leaders.
#
# The voters are stored on the volumes, in zoo.cfg.dynamic.VERSION. Only the first such file is written here.
id=$((${POD_NAME##*-} + 1))
# The server sees this folder as /data.
data=/volume/$SUB_PATH
# A pod accepts connections on this port while it has no membership and runs no server.
BOOTSTRAP_PORT=2889

# Prints the ids of the other pods. The file changes while a pod waits, if an upgrade corrects replicaCount.
peers() { seq "$(</chart/replicaCount)" | sed "/^$id\$/d"; }
# send ID PORT [TEXT]: succeeds if that pod accepts a connection.
send() { timeout 2 bash -c 'printf %s "$2" >"/dev/tcp/$0/$1"' "$(host "$1")" "$2" "${3:-}" 2>/dev/null; }
# save FILE: writes the standard input there. A crash leaves the old file or the new one.
save() { cat >"$data"/incomplete; sync "$data"/incomplete; mv "$data"/incomplete "$1"; sync "$data"; }

write_config() {
    local peers peer digest
    peers=$(peers)
    digest=$(printf 'super:%s' "$SUPER_PASSWORD" | sha1sum | cut -c 1-40 | tr a-f A-F | basenc -d --base16 | base64)
    (umask 027; { cat /chart/zoo.cfg; echo "DigestAuthenticationProvider.superDigest=super:$digest"; } >/conf/zoo.cfg)
    # This list only says whom to ask for the membership. It omits this server, so it cannot make this server a voter.
    for peer in ${peers:-2}; do member "$peer"; done >/conf/seeds
    echo "# not a member: $(member "$id")" >>/conf/seeds
}

create_ensemble() {
    local peer
    echo "no pod has a membership, creating the ensemble"
    for peer in $id "$@"; do member "$peer"; done | save "$data"/zoo.cfg.dynamic.1
    for peer in "$@"; do send "$peer" $BOOTSTRAP_PORT created || true; done
}

# A leader that is still being established may count an answer that this member gave before it lost its volume.
outlast_old_answers() {
    local config
    if config=$(as_super config "$1") && ! grep -q "^server\.$id=" <<<"$config"; then return; fi
    echo "this member may have lost its volume, waiting $LOST_VOLUME_SECONDS s before it rejoins"
    sleep "$LOST_VOLUME_SECONDS"
}

find_ensemble() {
    local peers peer missing reported=none
    : >/conf/bootstrap
    nc -dlk "$POD_IP" $BOOTSTRAP_PORT >>/conf/bootstrap &
    until [ -s /conf/bootstrap ]; do
        peers=$(peers)
        missing=
        for peer in $peers; do
            if send "$peer" 8080; then
                kill $!
                [ -s /conf/bootstrap ] || outlast_old_answers "$peer"
                return
            fi
            send "$peer" $BOOTSTRAP_PORT || missing+=" $(host "$peer")"
        done
        if [ "$id" = 1 ] && [ -z "$missing" ]; then
            create_ensemble $peers
            return
        fi
        [ "$missing" = "$reported" ] || echo "no server runs, waiting for${missing:- $(host 1)}"
        reported=$missing
        sleep 1
    done
}

# Bitnami's chart keeps its files in the folder `data`. A server that looks elsewhere would serve an empty tree.
for folder in "" data; do
    if [[ (-e /volume/$folder/myid || -e /volume/$folder/version-2) && $folder != "$SUB_PATH" ]]; then
        echo "this volume has data in another folder; set persistence.subPath=$folder" >&2
        exit 1
    fi
done
mkdir -p "$data"
if [ -s "$data"/myid ] && [ "$(<"$data"/myid)" != "$id" ]; then
    echo "this volume belongs to member $(<"$data"/myid), not to member $id; bind it to the claim of its own pod" >&2
    exit 1
fi
[ -s "$data"/myid ] || echo "$id" >"$data"/myid
if ! grep -qsF "=$(host "$id"):" "$data"/zoo.cfg.dynamic.*[0-9a-f]; then
    # A volume that was copied from another release must not contact the members of that release.
    find "$data" -maxdepth 1 -regextype egrep -regex '.*/zoo\.cfg\.dynamic\.([0-9a-f]+|next)' -printf 'removed %p\n' -delete
    [ "$MAINTENANCE" = true ] || find_ensemble
elif [ -z "$CLIENT_ADDRESS" ]; then
    # A volume that has missed the hook, as after `helm uninstall`, would open the plaintext port again.
    for file in $(grep -l '^server\..*;' "$data"/zoo.cfg.dynamic.*[0-9a-f]); do
        sed '/^server\./s/;.*//' "$file" | save "$file"
    done
fi
write_config
