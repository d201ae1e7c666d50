# shellcheck shell=bash disable=SC2034,SC2154 # the parts share their variables
# The common form of all styles: lines of zoo.cfg and the server's id, each with the variable that has asked for it.

keys=() default_keys=()
declare -A lines=() sources=() defaults=()
server_id='' id_source=''

# add_line VARIABLE LINE: replaces an earlier line with the same key.
add_line() {
    local key=${2%%=*}
    [[ -n $key && $2 != *$'\n'* ]] || fail 2 "$1 does not give one line of zoo.cfg; remove its line breaks and empty keys"
    [[ -n ${lines[$key]:-} ]] || keys+=("$key")
    lines[$key]=$2 sources[$key]=$1
}

# set_key VARIABLE KEY VALUE: fails if another variable disagrees, because the operator can have meant only one.
set_key() {
    [[ ${lines[$2]:-$2=$3} == "$2=$3" ]] || fail 2 "${sources[$2]} and $1 give different values for $2; remove one of them"
    add_line "$1" "$2=$3"
}

# copy_keys VARIABLE=KEY...: sets the keys of those variables that have a value.
copy_keys() {
    local pair name
    for pair; do
        name=${pair%=*}
        if take "$name"; then set_key "$name" "${pair#*=}" "${!name}"; fi
    done
}

# copy_id VARIABLE
copy_id() {
    take "$1" || return 0
    [[ ${!1} =~ ^[0-9]+$ ]] || fail 2 "$1: \"${!1}\" is not a number; use the N of this server's server.N"
    [[ ${server_id:-${!1}} == "${!1}" ]] || fail 2 "$id_source and $1 give different ids; remove one of them"
    server_id=${!1} id_source=$1
}

# default_lines KEY=VALUE...: lines for the keys that no variable sets.
default_lines() {
    local line
    for line; do
        default_keys+=("${line%%=*}")
        defaults[${line%%=*}]=$line
    done
}

has_members() { [[ " ${keys[*]}" == *" server."[0-9]* ]]; }

# Succeeds if a style's own variable names a client port. A line from ZOO_CFG_* adds to the default port instead.
has_client_port() { [[ ${sources[clientPort]:-ZOO_CFG_} != ZOO_CFG_* || ${sources[secureClientPort]:-ZOO_CFG_} != ZOO_CFG_* ]]; }

print_lines() {
    local key
    for key in "${default_keys[@]}"; do printf '%s\n' "${lines[$key]:-${defaults[$key]}}"; done
    for key in "${keys[@]}"; do
        [[ -n ${defaults[$key]:-} ]] || printf '%s\n' "${lines[$key]}"
    done
}
