# shellcheck shell=bash disable=SC2034,SC2154 # the parts share their variables
# The variables of Bitnami's image. official.sh has those that both images share, and bitnami-auth.sh the logins.

BITNAMI_VALUES=(
    ZOO_PORT_NUMBER=clientPort ZOO_PEER_TYPE=peerType ZOO_MAX_CNXNS=maxCnxns ZOO_MAX_SESSION_TIMEOUT=maxSessionTimeout
    ZOO_PRE_ALLOC_SIZE=preAllocSize ZOO_SNAPCOUNT=snapCount
    ZOO_AUTOPURGE_INTERVAL=autopurge.purgeInterval ZOO_AUTOPURGE_RETAIN_COUNT=autopurge.snapRetainCount
    ZOO_ADMIN_SERVER_ADDRESS=admin.serverAddress ZOO_ADMIN_SERVER_PORT_NUMBER=admin.serverPort
)
BITNAMI_SWITCHES=(
    ZOO_RECONFIG_ENABLED=reconfigEnabled ZOO_LISTEN_ALLIPS_ENABLED=quorumListenOnAllIPs
    ZOO_ENABLE_ADMIN_SERVER=admin.enableServer ZOO_FIPS_MODE=fips-mode
)
# No other image has these variables.
BITNAMI_ONLY=(
    "${BITNAMI_VALUES[@]%=*}" "${BITNAMI_SWITCHES[@]%=*}" ZOO_SERVER_ID ZOO_LOG_LEVEL ZOO_HEAP_SIZE ZOO_HC_TIMEOUT
    ZOO_ENABLE_PROMETHEUS_METRICS ZOO_PROMETHEUS_METRICS_PORT_NUMBER
    ZOO_TLS_{PORT_NUMBER,CLIENT_AUTH,QUORUM_CLIENT_AUTH} ZOO_TLS_{CLIENT,QUORUM}_{ENABLE,{KEY,TRUST}STORE_{FILE,PASSWORD,TYPE}}
    ALLOW_ANONYMOUS_LOGIN ZOO_ENABLE_{,QUORUM_}AUTH ZOO_{CLIENT,QUORUM_LEARNER}_{USER,PASSWORD} ZOO_{,QUORUM_}SERVER_{USERS,PASSWORDS}
)
# Each of these has a form that ends in _FILE.
BITNAMI_VARIABLES=(
    "${BITNAMI_ONLY[@]}" ALLOW_EMPTY_PASSWORD JVMFLAGS
    ZOO_{SERVERS,DATA_LOG_DIR,TICK_TIME,INIT_LIMIT,SYNC_LIMIT,MAX_CLIENT_CNXNS,4LW_COMMANDS_WHITELIST}
)

translate_bitnami() {
    local name pair
    for name in "${BITNAMI_ONLY[@]}"; do
        if is_given "$name"; then style=bitnami; fi
    done
    copy_id ZOO_SERVER_ID
    copy_keys "${BITNAMI_VALUES[@]}"
    for pair in "${BITNAMI_SWITCHES[@]}"; do copy_switch "${pair%=*}" "${pair#*=}"; done
    if ! has_official_servers && take ZOO_SERVERS; then bitnami_members; fi
    bitnami_metrics
    if bitnami_tls CLIENT ssl ZOO_TLS_CLIENT_AUTH=ssl.clientAuth ZOO_TLS_PORT_NUMBER=secureClientPort; then
        set_key ZOO_TLS_CLIENT_ENABLE secureClientPort "${ZOO_TLS_PORT_NUMBER:-3181}"
        set_key ZOO_TLS_CLIENT_ENABLE clientPort "${ZOO_PORT_NUMBER:-2181}"
    fi
    if bitnami_tls QUORUM ssl.quorum ZOO_TLS_QUORUM_CLIENT_AUTH=ssl.quorum.clientAuth; then
        set_key ZOO_TLS_QUORUM_ENABLE sslQuorum true
    fi
    bitnami_logins
    copy_log_level ZOO_LOG_LEVEL
}

# split_list ARRAY TEXT: Bitnami's lists have commas, semicolons or white space between their items.
split_list() { read -r -d '' -a "$1" <<<"${2//[,;]/ }" || true; }

# copy_switch VARIABLE KEY: zoo.cfg does not take yes and no.
copy_switch() {
    if switch_is_on "$1"; then
        set_key "$1" "$2" true
    elif is_given "$1"; then
        set_key "$1" "$2" false
    fi
}

# Either all entries end in `::ID`, or a member's position is its id.
bitnami_members() {
    local entry entries position=0 pattern='^(.+:[0-9]+:[0-9]+(:observer|:participant)?)'
    if [[ $ZOO_SERVERS =~ :[a-z0-9]+::[0-9]+([,\;[:space:]]|$) ]]; then pattern+='::([0-9]+)'; fi
    split_list entries "$ZOO_SERVERS"
    style=bitnami
    for entry in "${entries[@]}"; do
        [[ $entry =~ $pattern$ ]] || fail 2 "ZOO_SERVERS: cannot use \"$entry\"; write all members in one of the forms" \
            "server.1=HOST:2888:3888;2181, HOST:2888:3888 and HOST:2888:3888::1"
        # A single entry means a standalone server.
        ((${#entries[@]} > 1)) || break
        set_key ZOO_SERVERS "server.${BASH_REMATCH[3]:-$((++position))}" "${BASH_REMATCH[1]};${ZOO_PORT_NUMBER:-2181}"
    done
}

bitnami_metrics() {
    if switch_is_on ZOO_ENABLE_PROMETHEUS_METRICS; then
        set_key ZOO_ENABLE_PROMETHEUS_METRICS metricsProvider.className \
            org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider
        copy_keys ZOO_PROMETHEUS_METRICS_PORT_NUMBER=metricsProvider.httpPort
    else
        leave_idle ZOO_PROMETHEUS_METRICS_PORT_NUMBER
    fi
}

# bitnami_tls SIDE PREFIX VARIABLE=KEY...: succeeds if that side uses TLS. Then it sets its stores and the further keys.
bitnami_tls() {
    local store pairs=("${@:3}")
    for store in key trust; do
        local name=ZOO_TLS_$1_${store^^}STORE key=$2.${store}Store
        pairs+=("${name}_FILE=$key.location" "${name}_PASSWORD=$key.password" "${name}_TYPE=$key.type")
    done
    if ! switch_is_on "ZOO_TLS_$1_ENABLE"; then
        leave_idle "${pairs[@]%=*}"
        return 1
    fi
    copy_keys "${pairs[@]}"
}

bitnami_defaults() {
    default_lines tickTime=2000 initLimit=10 syncLimit=5 maxSessionTimeout=40000 autopurge.purgeInterval=1 \
        "4lw.commands.whitelist=srvr, mntr"
    has_client_port || default_lines clientPort=2181
    # Bitnami's older releases open the admin port, and the newer ones do not. Health checks need only this address.
    is_given ZOO_ENABLE_ADMIN_SERVER || is_given ZOO_ADMIN_SERVER_PORT_NUMBER || default_lines admin.serverAddress=127.0.0.1
}
