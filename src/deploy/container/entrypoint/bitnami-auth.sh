# shellcheck shell=bash disable=SC2034,SC2154 # the parts share their variables
# Bitnami's logins: a JAAS file from the variables, and ACLs that close a new tree to strangers.

JAAS_NAME=generated.jaas
# The text of the JAAS file, if there is one.
jaas=''

bitnami_logins() {
    if bitnami_login ZOO_ENABLE_AUTH Server ZOO_SERVER Client ZOO_CLIENT; then
        set_key ZOO_ENABLE_AUTH authProvider.1 org.apache.zookeeper.server.auth.SASLAuthenticationProvider
    elif [[ $style == bitnami ]]; then
        local name=ALLOW_ANONYMOUS_LOGIN
        is_given $name || name=ALLOW_EMPTY_PASSWORD
        is_on "${!name:-yes}" || fail 2 "$name forbids a server without logins; set ZOO_ENABLE_AUTH=yes, or $name=yes"
    fi
    if bitnami_login ZOO_ENABLE_QUORUM_AUTH QuorumServer ZOO_QUORUM_SERVER QuorumLearner ZOO_QUORUM_LEARNER; then
        local key
        for key in enableSasl learnerRequireSasl serverRequireSasl; do set_key ZOO_ENABLE_QUORUM_AUTH "quorum.auth.$key" true; done
    fi
}

# bitnami_login SWITCH SECTION PREFIX SECTION PREFIX: succeeds if the switch is on. Then it adds a section that accepts
# PREFIX_USERS, and one that logs in as PREFIX_USER.
bitnami_login() {
    local accepted=("$3"_{USERS,PASSWORDS}) own=("$5"_{USER,PASSWORD}) name users passwords options=() i
    if ! switch_is_on "$1"; then
        leave_idle "${accepted[@]}" "${own[@]}"
        return 1
    fi
    for name in "${accepted[@]}" "${own[@]}"; do
        take "$name" || continue
        [[ ${!name} != *@([\"\\$'\n']|\$\{)* ]] || fail 2 "$name has a quote, a backslash, \${ or a line break; use another value"
    done
    split_list users "${!accepted[0]:-}"
    split_list passwords "${!accepted[1]:-}"
    ((${#users[@]} > 0 && ${#users[@]} == ${#passwords[@]})) ||
        fail 2 "$1 needs a user in ${accepted[0]}, and one password for each user in ${accepted[1]}"
    for i in "${!users[@]}"; do options+=("\"user_${users[i]}\"=\"${passwords[i]}\""); done
    jaas_section "$2" "${options[@]}"
    [[ -z ${!own[0]:-} ]] || jaas_section "$4" "username=\"${!own[0]}\"" "password=\"${!own[1]:-}\""
}

jaas_section() { jaas+="$1 { org.apache.zookeeper.server.auth.DigestLoginModule required ${*:2}; };"$'\n'; }

# As in Bitnami's image, member 1 gives the first znodes of a new tree to the users. For that, a server runs once before
# the real start. A file records the duty, so that a container that is killed meanwhile does not leave the tree open.
protect_new_tree() {
    local duty=$data_dir/acls.pending server port problem said=""
    is_on "${ZOO_ENABLE_AUTH:-}" && [[ $(<"$data_dir/myid") == 1 ]] || return 0
    has_data "$data_dir" || write "$duty" "docker-entrypoint.sh has yet to set the ACLs of the new tree."
    [[ -e $duty ]] || return 0
    say "ZOO_ENABLE_AUTH: starting the server once to set the ACLs of the new tree; a member waits for its quorum"
    local host=localhost flags="${ZOO_SERVER_OPTS:-} -Dadmin.enableServer=false"
    port=$(value_in clientPort "$config")
    if ! lists_members "$config"; then
        # Clients and health checks do not look for a server at this address.
        host=127.0.0.2 flags+=" -DclientPortAddress=127.0.0.2"
        [[ -z $(value_in secureClientPort "$config") ]] || flags+=" -DsecureClientPortAddress=$host"
    fi
    # Testcontainers must not take this server's log line for the real one's.
    ZOO_SERVER_OPTS=$flags zkServer.sh start-foreground "$config" > >(grep --line-buffered -v "binding to port" >&2) &
    server=$!
    trap 'kill $server; wait $server; exit' TERM INT
    until problem=$(set_first_acls "$host:${port:-2181}" 2>&1); do
        # If the server has failed, `wait` ends this script with the same exit code.
        kill -0 $server 2>/dev/null || { wait $server; exit 1; }
        [[ $problem == "$said" ]] || say "cannot set the ACLs yet, trying again: $problem"
        said=$problem
        sleep 0.2
    done
    kill $server
    wait $server
    trap - TERM INT
    rm "$duty"
}

# set_first_acls ADDRESS: keeps ACLs that are not the initial ones, because the member may only have lost its volume.
set_first_acls() {
    local users passwords acl path old
    split_list users "$ZOO_SERVER_USERS"
    split_list passwords "$ZOO_SERVER_PASSWORDS"
    printf -v acl 'sasl:%s:cdrwa,' "${users[@]}"
    local shell=(zoo-server shell --server "$1" --session-timeout 2s --wait-for-connection)
    local -x ZOO_AUTH=sasl:${users[0]}:${passwords[0]}
    for path in /zookeeper/quota /zookeeper /; do
        old=$("${shell[@]}" getAcl $path 2>&1) || [[ $old == *"Insufficient permission"* ]] || { echo "$old"; return 1; }
        [[ $old != $'\'world,\'anyone\n: cdrwa' ]] || "${shell[@]}" setAcl $path "${acl%,}" || return 1
    done
}
