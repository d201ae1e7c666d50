# shellcheck shell=bash disable=SC2034,SC2154 # the parts share their variables
# Writes the settings to zoo.cfg and myid, unless the operator has provided these files.

HEADER="# Written by docker-entrypoint.sh from the container's variables."
# A server without one of these keys would be unprotected, or alone.
VITAL_KEYS='^(server\.|ssl|secure|authProvider|quorum\.auth|enforce\.|session.*SASL|.*Address$|admin\.enableServer)'

# A copy of a generated file that the operator has mounted has the header too, but no record next to it.
is_generated() { [[ -e $1.generated ]] && grep -qsxF "$HEADER" "$1"; }
has_own_config() { [[ -e $ZOO_CONF_DIR/zoo.cfg || -L $ZOO_CONF_DIR/zoo.cfg ]] && ! is_generated "$ZOO_CONF_DIR/zoo.cfg"; }
lists_members() { grep -qsE '^[[:space:]]*(server\.[0-9]|dynamicConfigFile)' "$1"; }

# value_in KEY FILE: the last line wins, as in the server.
value_in() {
    local line value=''
    [[ -r $2 && -f $2 ]] || return 0
    while read -r line || [[ -n $line ]]; do
        if [[ ${line%$'\r'} =~ ^"$1"[[:space:]]*[=:[:space:]][[:space:]]*(.*)$ ]]; then value=${BASH_REMATCH[1]}; fi
    done <"$2"
    echo "$value"
}

# write FILE TEXT: a container that is killed meanwhile leaves no partial file, which the next start would keep.
write() (
    local unnamed=${1%/*}/.incomplete.${1##*/}
    mkdir -p "${1%/*}" || true
    [[ ${2,,} != *@(password|superdigest|loginmodule)* ]] || umask 077
    { rm -f "$unnamed" && printf '%s\n' "$2" >"$unnamed" && sync "$unnamed" && mv "$unnamed" "$1"; } ||
        fail 3 "cannot write $1 as user $UID; mount a volume there that this user may write"
    # A command that stays root may start the server later.
    [[ $UID != 0 ]] || chown "$user" "$1" 2>/dev/null || true
)

# Sets `config` to the file that the server will read.
write_config() {
    config=$ZOO_CONF_DIR/zoo.cfg
    # The directory may hide a mounted zoo.cfg, and the defaults must not replace that.
    [[ ! -d $ZOO_CONF_DIR || -x $ZOO_CONF_DIR ]] || fail 2 "cannot read $ZOO_CONF_DIR as user $UID; let that user read it"
    if has_own_config; then
        check_kept_config
    elif [[ ! -e $config && ! -w $ZOO_CONF_DIR ]]; then
        # With a read-only root or another user, zoo.cfg goes to a volume, where zkEnv.sh finds it.
        config=$ZOO_DATA_DIR/conf/zoo.cfg
        [[ ! -e $config || -e $config.generated ]] ||
            fail 2 "$config is your own file, and would be overwritten; mount it at $ZOO_CONF_DIR/zoo.cfg, or move it"
        (umask 077 && update_config)
    elif [[ -e $config && $style == official && $place == official && -z $jaas ]]; then
        # The official image never replaces the file.
        check_kept_config
    else
        update_config
    fi
}

# Replaces the file only when the variables have changed. Until then it keeps the changes that `reconfig` makes.
update_config() {
    local text
    if [[ -n $jaas ]]; then
        write "${config%/*}/$JAAS_NAME" "$jaas"
        default_lines "java.security.auth.login.config=${config%/*}/$JAAS_NAME"
    else
        rm -f "${config%/*}/$JAAS_NAME"
    fi
    text=$HEADER$'\n'$(print_lines)
    [[ -f $config && $(cat "$config.generated" 2>/dev/null) == "$text" ]] && return
    if [[ -f $config ]] && ! cmp -s "$config" "$config.generated"; then
        say "the variables have changed, replacing $config; $config.replaced keeps its edits"
        write "$config.replaced" "$(<"$config")"
    fi
    write "$config.generated" unfinished
    write "$config" "$text"
    write "$config.generated" "$text"
}

# An existing zoo.cfg overrides the variables. The operator must not rely on one that has no effect.
check_kept_config() {
    local key value
    local -A ignored=() refused=()
    for key in "${keys[@]}"; do
        value=$(value_in "$key" "$config")
        [[ $key=$value != "${lines[$key]}" && ${lines[$key]} == *=* ]] || continue
        # `reconfig` moves the members to another file.
        if [[ $key == server.* && -z $value ]] && lists_members "$config"; then
            is_generated "$config" || ignored[${sources[$key]}]=1
        elif [[ $key == zoo.backup.store ]] || { [[ -z $value ]] && is_vital "$key"; }; then
            refused[${sources[$key]}]=1
        else
            ignored[${sources[$key]}]=1
        fi
    done
    # The server would accept other users than the variables name.
    [[ -z $jaas ]] || refused["ZOO_ENABLE_AUTH or ZOO_ENABLE_QUORUM_AUTH"]=1
    ((${#ignored[@]} == 0)) || say "$config exists, so these variables have no effect: ${!ignored[*]}"
    ((${#refused[@]} == 0)) ||
        fail 2 "$config exists, so these variables would have no effect: ${!refused[*]}; set their keys in that file instead"
}

# The official image lets a file override its variables, so only a warning is due for them.
is_vital() {
    [[ $1 =~ $VITAL_KEYS ]] || return 1
    case ${sources[$1]} in
        ZOO_CFG_EXTRA | ZOO_ADMINSERVER_ENABLED) return 1 ;;
        ZOO_SERVERS) ! has_official_servers ;;
    esac
}

# write_id COMMAND...
write_id() {
    local file=$data_dir/myid
    if [[ -z $server_id && ${sources[server.1]:-} == ZOOKEEPER_SERVERS && ! -e $file ]]; then
        # Any other command may be a script that sets the id, and then starts the server.
        [[ ${1:-} == zkServer.sh ]] || return 0
        fail 2 "ZOOKEEPER_SERVERS needs ZOOKEEPER_SERVER_ID; set it to this server's position in the list, from 1"
    elif [[ ! -e $file ]]; then
        write "$file" "${server_id:-1}"
    elif [[ -z $server_id || $(<"$file") == "$server_id" ]]; then
        return 0
    # Confluent's image always replaces the file, and Bitnami's until there is data.
    elif [[ $id_source == ZOOKEEPER_SERVER_ID ]] || { [[ $id_source == ZOO_SERVER_ID ]] && ! has_data "$data_dir"; }; then
        say "$file contains $(<"$file"), replacing it with $id_source=$server_id"
        write "$file" "$server_id"
    else
        say "$file contains $(<"$file"), so $id_source=$server_id has no effect; check that this is the right volume"
    fi
}
