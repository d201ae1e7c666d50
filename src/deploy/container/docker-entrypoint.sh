#!/bin/bash
# The entrypoint of the image. It has the contract of the official ZooKeeper image's entrypoint: it writes zoo.cfg and
# myid from the environment if they are missing, and then runs its arguments. The Dockerfile sets the defaults.

# With -f, `4lw.commands.whitelist=*` in ZOO_CFG_EXTRA is not a file name pattern.
set -efu

HEADER="# Written by docker-entrypoint.sh from the container's variables."

say() { echo "docker-entrypoint.sh: $*" >&2; }

# The exit codes are the server's: 2 for the configuration, 3 for the data directory.
fail() {
    say "${*:2}"
    exit "$1"
}

is_on() { [[ ${1,,} =~ ^(yes|true|1)$ ]]; }
is_off() { [[ ${1,,} =~ ^(no|false|0|none)$ ]]; }

# Prints `refused` for a variable that protects a server in Bitnami's or Confluent's image, and `ignored` for their other
# variables. Bitnami reads any variable from the file that NAME_FILE names. A path is neither on nor off, so it is refused.
classify() {
    local name=$1 value=$2
    case $name in
        ZOO_CFG_EXTRA | JVMFLAGS) return ;;
        # Kubernetes sets these for a Service that has a name such as zookeeper-ssl.
        *_SERVICE_HOST | *_SERVICE_PORT | *_SERVICE_PORT_* | *_PORT_[0-9]*_TCP*) return ;;
    esac
    [[ -n $value && $value != tcp://* ]] || return 0
    case ${name%_FILE} in
        ZOO_ENABLE_AUTH | ZOO_ENABLE_QUORUM_AUTH | ZOO_TLS_* | ZOOKEEPER_SSL_* | ZOOKEEPER_*AUTH* | ZOOKEEPER_*SASL* | \
            ZOOKEEPER_CLIENT_PORT_UNIFICATION)
            is_off "$value" || echo refused ;;
        ALLOW_ANONYMOUS_LOGIN | ZOO_ENABLE_ADMIN_SERVER | ZOOKEEPER_ADMIN_ENABLE_SERVER)
            is_on "$value" || echo refused ;;
        ZOOKEEPER_CLIENT_PORT_ADDRESS | ZOOKEEPER_ADMIN_SERVER_ADDRESS)
            [[ $value == 0.0.0.0 ]] || echo refused ;;
        # ZOO_CFG_a_b sets any key, and JVMFLAGS_FILE any property.
        ZOO_SERVER_USERS | ZOO_SERVER_PASSWORDS | ZOO_CLIENT_USER | ZOO_CLIENT_PASSWORD | ZOO_QUORUM_*_USER* | \
            ZOO_QUORUM_*_PASSWORD* | ZOO_CFG_* | JVMFLAGS | ZOOKEEPER_SECURE_* | ZOOKEEPER_JAAS_* | ZOOKEEPER_KERBEROS_*)
            echo refused ;;
        ZOO_SERVER_ID | ZOO_PEER_TYPE | ZOO_*PORT_NUMBER | ZOO_*_ALLIPS_ENABLED | ZOO_RECONFIG_ENABLED | ZOO_ENABLE_* | \
            ZOO_AUTOPURGE_INTERVAL | ZOO_AUTOPURGE_RETAIN_COUNT | ZOO_LOG_LEVEL | ZOO_HEAP_SIZE | ZOO_MAX_CNXNS | \
            ZOO_MAX_SESSION_TIMEOUT | ZOO_PRE_ALLOC_SIZE | ZOO_SNAPCOUNT | ZOOKEEPER_*)
            echo ignored ;;
        ZOO_*) [[ $name != *_FILE ]] || echo ignored ;;
    esac
}

# Messages name the variables but never their values, which may be passwords.
check_variables() {
    local name refused=() ignored=()
    # shellcheck disable=SC2068 # names contain no spaces
    for name in ${!ZOO@} ${!ALLOW_ANONYMOUS_LOGIN@} ${!JVMFLAGS@}; do
        case $(classify "$name" "${!name}") in
            refused) refused+=("$name") ;;
            ignored) ignored+=("$name") ;;
        esac
    done
    local advice="set the keys of zoo.cfg in ZOO_CFG_EXTRA or in a mounted $ZOO_CONF_DIR/zoo.cfg instead"
    ((${#ignored[@]} == 0)) || say "ignoring variables of another image: ${ignored[*]}; $advice"
    ((${#refused[@]} == 0)) || fail 2 "refusing to start, because this image does not implement these security" \
        "variables and the server would run without their protection: ${refused[*]}; remove them, and $advice"
}

# A volume at Bitnami's or Confluent's path would stay unused, and the server would start without its data.
check_volumes() {
    local folder
    for folder in /bitnami/zookeeper/data /var/lib/zookeeper/data; do
        if [[ -d $folder/version-2 && ! $folder -ef $ZOO_DATA_DIR ]]; then
            say "ignoring the data in $folder; to use it, set ZOO_DATA_DIR and ZOO_DATA_LOG_DIR"
        fi
    done
}

# Gives the volumes to the user zookeeper, and runs this script again as that user.
drop_root() {
    mkdir -p "$ZOO_DATA_DIR" "$ZOO_DATA_LOG_DIR" "$ZOO_LOG_DIR" || true
    # A failure is not final: the files may be writable anyway, for example on NFS.
    find -H "$ZOO_DATA_DIR" "$ZOO_DATA_LOG_DIR" "$ZOO_LOG_DIR" ! -user zookeeper \
        -exec chown --no-dereference zookeeper {} + || say "cannot give all files to the user zookeeper, continuing"
    # Only the archive's own directory changes hands, because it may hold very many files.
    if [[ ${ZOO_BACKUP_STORE:-} == /* ]]; then
        { mkdir -p "$ZOO_BACKUP_STORE" && chown zookeeper "$ZOO_BACKUP_STORE"; } ||
            say "cannot give $ZOO_BACKUP_STORE to the user zookeeper, continuing"
    fi
    local switch=(setpriv --reuid zookeeper --regid zookeeper --init-groups)
    "${switch[@]}" true || fail 2 "cannot switch to the user zookeeper; start the container with --user 1000:1000"
    HOME=~zookeeper exec "${switch[@]}" "$0" "$@"
}

config_text() {
    echo "$HEADER"
    printf '%s=%s\n' \
        dataDir "$ZOO_DATA_DIR" \
        dataLogDir "$ZOO_DATA_LOG_DIR" \
        tickTime "$ZOO_TICK_TIME" \
        initLimit "$ZOO_INIT_LIMIT" \
        syncLimit "$ZOO_SYNC_LIMIT" \
        autopurge.snapRetainCount "$ZOO_AUTOPURGE_SNAPRETAINCOUNT" \
        autopurge.purgeInterval "$ZOO_AUTOPURGE_PURGEINTERVAL" \
        maxClientCnxns "$ZOO_MAX_CLIENT_CNXNS" \
        standaloneEnabled "$ZOO_STANDALONE_ENABLED" \
        admin.enableServer "$ZOO_ADMINSERVER_ENABLED"
    local line
    for line in ${ZOO_SERVERS:-"server.1=localhost:2888:3888;2181"}; do
        [[ $line == *=* ]] || fail 2 "ZOO_SERVERS: \"$line\" is not a line of zoo.cfg; write server.1=HOST:2888:3888;2181"
        echo "$line"
    done
    [[ -z ${ZOO_4LW_COMMANDS_WHITELIST:-} ]] || echo "4lw.commands.whitelist=$ZOO_4LW_COMMANDS_WHITELIST"
    local key name
    for key in store keep interval hold; do
        name=ZOO_BACKUP_${key^^}
        [[ -z ${!name:-} ]] || echo "zoo.backup.$key=${!name}"
    done
    for line in ${ZOO_CFG_EXTRA:-}; do echo "$line"; done
}

# write FILE TEXT: a container that is killed meanwhile leaves no partial file, which the next start would keep.
write() {
    local unnamed=${1%/*}/.incomplete.${1##*/}
    { mkdir -p "${1%/*}" && echo "$2" >"$unnamed" && sync "$unnamed" && mv "$unnamed" "$1"; } ||
        fail 3 "cannot write $1 as user $UID; mount a volume there that this user may write"
}

# With a read-only root or another user, zoo.cfg goes to the data volume, where zkEnv.sh finds it. It outlives the
# container there, so it is replaced when the variables change. Until then it keeps the changes that `reconfig` makes.
write_config_to_volume() (
    local folder=$ZOO_DATA_DIR/conf
    [[ -f $folder/zoo.cfg && $(cat "$folder/zoo.cfg.generated" 2>/dev/null) == "$1" ]] && return
    if [[ -e $folder/zoo.cfg && ! -e $folder/zoo.cfg.generated ]] && ! grep -qsxF "$HEADER" "$folder/zoo.cfg"; then
        fail 2 "$folder/zoo.cfg is your own file, and would be overwritten; mount it at $ZOO_CONF_DIR/zoo.cfg, or move it"
    fi
    # The text may contain passwords.
    umask 077
    write "$folder/zoo.cfg" "$1"
    write "$folder/zoo.cfg.generated" "$1"
)

write_config() {
    local file=$ZOO_CONF_DIR/zoo.cfg text
    # The directory may hide a mounted zoo.cfg, and the defaults must not replace that.
    [[ ! -d $ZOO_CONF_DIR || -x $ZOO_CONF_DIR ]] || fail 2 "cannot read $ZOO_CONF_DIR as user $UID; let that user read it"
    if [[ -e $file || -L $file ]]; then
        if [[ -n ${ZOO_SERVERS:-}${ZOO_CFG_EXTRA:-}${ZOO_4LW_COMMANDS_WHITELIST:-} ]] && ! grep -qsxF "$HEADER" "$file"; then
            say "$file exists, so ZOO_SERVERS, ZOO_CFG_EXTRA and ZOO_4LW_COMMANDS_WHITELIST have no effect"
        fi
        # The operator would rely on a backup that is never written.
        if [[ -n ${ZOO_BACKUP_STORE:-} ]] && ! grep -qsxF "zoo.backup.store=$ZOO_BACKUP_STORE" "$file"; then
            fail 2 "$file exists, so ZOO_BACKUP_STORE would have no effect; set zoo.backup.store in that file instead"
        fi
        return
    fi
    text=$(config_text)
    [[ -w $ZOO_CONF_DIR ]] || { write_config_to_volume "$text"; return; }
    (
        [[ ${text,,} != *@(password|superdigest)* ]] || umask 077
        write "$file" "$text"
    )
    # A command that stays root may start the server later.
    [[ $UID != 0 ]] || chown zookeeper "$file" 2>/dev/null || true
}

# Docker and Compose provide secrets as files, which keeps them out of `docker inspect`.
read_credentials() {
    local name file value
    for name in AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY; do
        file=${name}_FILE
        [[ -n ${!file:-} ]] || continue
        [[ -z ${!name:-} ]] || fail 2 "both $name and $file are set; remove one of them"
        value=$(cat "${!file}") || fail 2 "$file: cannot read ${!file} as user $UID; let that user read it"
        export "$name=$value"
        unset "$file"
    done
}

write_id() {
    local file=$ZOO_DATA_DIR/myid
    if [[ ! -e $file ]]; then
        [[ ${ZOO_MY_ID:-1} =~ ^[0-9]+$ ]] || fail 2 "ZOO_MY_ID: \"$ZOO_MY_ID\" is not a number; use the N of this server's server.N"
        write "$file" "${ZOO_MY_ID:-1}"
    elif [[ -n ${ZOO_MY_ID:-} && $(<"$file") != "$ZOO_MY_ID" ]]; then
        say "$file contains $(<"$file"), so ZOO_MY_ID=$ZOO_MY_ID has no effect; check that this is the right volume"
    fi
}

# Read the secrets first, because only root may be allowed to.
read_credentials
if [[ $UID == 0 && (${1:-} == zkServer.sh || ${1:-} == zoo-server) ]]; then drop_root "$@"; fi
check_variables
check_volumes
write_config
write_id
exec "$@"
