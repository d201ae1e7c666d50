# shellcheck shell=bash disable=SC2034,SC2154 # the parts share their variables
# The variables of the official image, and this image's own.

# Bitnami's ZOO_SERVERS has only addresses.
has_official_servers() { [[ ${ZOO_SERVERS:-} == *=* ]]; }

translate_official() {
    local line
    copy_id ZOO_MY_ID
    copy_keys ZOO_TICK_TIME=tickTime ZOO_INIT_LIMIT=initLimit ZOO_SYNC_LIMIT=syncLimit ZOO_MAX_CLIENT_CNXNS=maxClientCnxns \
        ZOO_AUTOPURGE_SNAPRETAINCOUNT=autopurge.snapRetainCount ZOO_AUTOPURGE_PURGEINTERVAL=autopurge.purgeInterval \
        ZOO_STANDALONE_ENABLED=standaloneEnabled ZOO_ADMINSERVER_ENABLED=admin.enableServer
    if has_official_servers && take ZOO_SERVERS; then
        for line in $ZOO_SERVERS; do
            [[ $line == ?*=* ]] || fail 2 "ZOO_SERVERS: \"$line\" is not a line of zoo.cfg; write server.1=HOST:2888:3888;2181"
            set_key ZOO_SERVERS "${line%%=*}" "${line#*=}"
        done
    fi
    copy_keys ZOO_4LW_COMMANDS_WHITELIST=4lw.commands.whitelist ZOO_BACKUP_STORE=zoo.backup.store \
        ZOO_BACKUP_KEEP=zoo.backup.keep ZOO_BACKUP_INTERVAL=zoo.backup.interval ZOO_BACKUP_HOLD=zoo.backup.hold
    add_free_lines
    if has_official_servers && ! names_client_port; then
        # Files for Bitnami's image and for the official one of 3.4 rely on this port.
        if take ZOO_PORT; then set_key ZOO_PORT clientPort "$ZOO_PORT"; else default_lines clientPort=2181; fi
    fi
}

# A flag counts too, so that a server with only a TLS port never gets a plain one.
names_client_port() {
    local flags
    flags=$(env; cat "$ZOO_CONF_DIR"/{java.env,zookeeper-env.sh} 2>/dev/null || true)
    [[ ${lines[*]} == *\;* || "${lines[*]} $flags" == *[cC]lientPort=* ]]
}

# These lines come last, because they override all other variables. Bitnami's ZOO_CFG_a_b sets the key a.b.
add_free_lines() {
    local name key line
    for name in "${!ZOO_CFG_@}"; do
        key=${name#ZOO_CFG_}
        if [[ $key != EXTRA && $key != *_FILE ]] && take "$name"; then add_line "$name" "${key//_/.}=${!name}"; fi
    done
    take ZOO_CFG_EXTRA || return 0
    for line in $ZOO_CFG_EXTRA; do add_line ZOO_CFG_EXTRA "$line"; done
}

# Unlike the images that this one replaces, all defaults purge: our log would fill the same volume much sooner.
official_defaults() {
    default_lines tickTime=2000 initLimit=5 syncLimit=2 autopurge.snapRetainCount=3 autopurge.purgeInterval=1 \
        maxClientCnxns=60 standaloneEnabled=true admin.enableServer=true
    # This line opens port 2181, which Confluent's and Bitnami's variables may have moved or closed.
    has_members || has_client_port || default_lines "server.1=localhost:2888:3888;2181"
}
