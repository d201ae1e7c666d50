# shellcheck shell=bash disable=SC2034,SC2154 # the parts share their variables
# The variables of Confluent's image cp-zookeeper.

# ZOOKEEPER_NAME sets the key that has the same letters and digits as NAME.
CONFLUENT_KEYS=(
    clientPort clientPortAddress secureClientPort client.portUnification maxClientCnxns globalOutstandingLimit
    jute.maxbuffer 4lw.commands.whitelist tcpKeepAlive serverCnxnFactory clientCnxnSocket serverCnxnSocket
    tickTime initLimit syncLimit minSessionTimeout maxSessionTimeout
    cnxTimeout electionAlg leaderServes quorumListenOnAllIPs quorum.cnxn.threads.size syncEnabled
    autopurge.{purgeInterval,snapRetainCount} forceSync fsync.warningthresholdms preAllocSize snapCount
    snapshot.trust.empty traceFile
    admin.{commandURL,enableServer,idleTimeout,serverAddress,serverPort}
    skipACL X509AuthenticationProvider.superUser sslQuorum ssl.authProvider
    ssl{,.quorum}.{key,trust}Store.{location,password,type}
    ssl{,.quorum}.{ciphersuites,clientAuth,context.supplier.class,crl,enabledProtocols,hostnameVerification,ocsp}
    ssl{,.quorum}.handshakeDetectionTimeoutMillis
    quorum.auth.{enableSasl,{learner,server}{RequireSasl,.saslLoginContext}}
)

translate_confluent() {
    confluent_keys
    # Many files have one member in the official image's form here. With each image, that gives a standalone server.
    if [[ ${ZOOKEEPER_SERVERS:-} =~ ^server\.[0-9]+=[^=,\;[:space:]]+$ ]]; then
        leave_idle ZOOKEEPER_SERVERS
    else
        confluent_list ZOOKEEPER_SERVERS server '^[^=,]+:[0-9]+:[0-9]+(:[a-zA-Z]+)?$' HOST:2888:3888
    fi
    confluent_list ZOOKEEPER_GROUPS group '^[0-9:]+$' 1:2:3
    confluent_list ZOOKEEPER_WEIGHTS weight '^[0-9]+$' 1
    copy_id ZOOKEEPER_SERVER_ID
    if ((${#keys[@]})) || [[ -n $server_id ]]; then style=confluent; fi
    copy_log_level ZOOKEEPER_LOG4J_ROOT_LOGLEVEL
    # This variable only tells `cub` whether to log in with the JAAS file.
    if [[ ${KAFKA_OPTS:-} == *auth.login.config* ]] || is_off "${ZOOKEEPER_SASL_ENABLED:-}"; then
        take ZOOKEEPER_SASL_ENABLED || true
    fi
}

confluent_keys() {
    local -A by_letters=()
    local key name letters
    for key in "${CONFLUENT_KEYS[@]}"; do
        letters=${key//./}
        by_letters[ZOOKEEPER${letters^^}]=$key
    done
    for name in "${!ZOOKEEPER_@}"; do
        # Confluent spells OCSP as OCPS.
        letters=${name/%OCPS/OCSP}
        key=${by_letters[${letters//_/}]:-}
        if [[ $name =~ ^ZOOKEEPER_AUTH_PROVIDER_([A-Z0-9]+)$ ]]; then key=authProvider.${BASH_REMATCH[1],,}; fi
        [[ -z $key ]] || copy_keys "$name=$key"
    done
}

# confluent_list VARIABLE PREFIX PATTERN EXAMPLE: item N of a list with semicolons becomes the key PREFIX.N.
confluent_list() {
    take "$1" || return 0
    local items item number=0
    IFS=';' read -r -a items <<<"${!1//[[:space:]]/}"
    for item in "${items[@]}"; do
        [[ $item =~ $3 ]] || fail 2 "$1: cannot use \"$item\"; write items such as $4, with semicolons between them"
        set_key "$1" "$2.$((++number))" "$item"
    done
}

# The template may hold members or protections, also if a volume or a variable suggests another style.
check_template() {
    local template=$ROOT/etc/confluent/docker/zookeeper.properties.template
    [[ ! -e $template ]] || fail 2 "cannot use the template $template; mount a complete file at $ZOO_CONF_DIR/zoo.cfg instead"
}

confluent_defaults() {
    default_lines initLimit=10 syncLimit=5 autopurge.purgeInterval=1
    has_client_port || default_lines clientPort=2181
}
