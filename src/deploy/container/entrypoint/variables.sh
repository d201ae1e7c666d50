# shellcheck shell=bash disable=SC2034,SC2154 # the parts share their variables
# Reads the container's variables, and reports those that no style has used. Messages name a variable, but never a value
# that may be a password.

# The scripts and the server read these themselves. ZOO_USER is a leftover of old official images.
SCRIPT_VARIABLES='^ZOO_((CONF|DATA|DATA_LOG|LOG|SOURCED)_DIR|FAILURES|SERVER_OPTS|DATADIR_AUTOCREATE_DISABLE|AUTH|HC_TIMEOUT|USER)$'

declare -A used=()
# Variables that their own image would ignore too, such as a key store without TLS.
idle=()
# The style that the variables suggest.
style=official

is_on() { [[ ${1,,} =~ ^(yes|true|1)$ ]]; }
is_off() { [[ ${1,,} =~ ^\"?(no|false|0|none)\"?$ ]]; }

# is_given VARIABLE: Kubernetes sets variables for each Service, such as ZOOKEEPER_CLIENT_PORT for zookeeper-client.
is_given() {
    case $1 in *_SERVICE_HOST | *_SERVICE_PORT | *_SERVICE_PORT_* | *_PORT_[0-9]*_TCP*) return 1 ;; esac
    [[ -n ${!1:-} && ${!1} != tcp://* ]]
}

# take VARIABLE: succeeds if it has a value. The caller must then use the value.
take() {
    is_given "$1" || return 1
    used[$1]=1
}

# switch_is_on VARIABLE: a value that is neither on nor off must not leave a protection off.
switch_is_on() {
    take "$1" || return 1
    is_on "${!1}" || is_off "${!1}" || fail 2 "$1 is neither on nor off; set it to yes or no"
    is_on "${!1}"
}

leave_idle() {
    local name
    for name; do
        if take "$name"; then idle+=("$name"); fi
    done
}

# read_files VARIABLE...: VARIABLE_FILE names a file with the value. That keeps a secret out of `docker inspect`.
read_files() {
    local name file value
    for name; do
        file=${name}_FILE
        [[ -n ${!file:-} ]] || continue
        [[ -z ${!name:-} ]] || fail 2 "both $name and $file are set; remove one of them"
        value=$(cat "${!file}") || fail 2 "$file: cannot read ${!file} as user $UID; let that user read it"
        export "$name=$value"
        unset "$file"
    done
}

# copy_log_level VARIABLE: takes a level of Java's loggers. INFO is the server's default.
copy_log_level() {
    local level=${!1:-}
    [[ ${level,,} =~ ^(off|error|warn|info|debug|trace)$ ]] || return 0
    local option="--log-level ${level,,}"
    if [[ ${ZOO_SERVER_OPTS:-} == *--log-level* ]]; then
        # The option is ours if the entrypoint runs a second time. Otherwise the operator's option wins.
        [[ $ZOO_SERVER_OPTS == *"$option"* ]] || return 0
    elif [[ ${level,,} != info ]]; then
        export ZOO_SERVER_OPTS="$option ${ZOO_SERVER_OPTS:-}"
    fi
    take "$1"
}

# Succeeds for an unknown variable whose name promises a protection.
is_protective() {
    [[ $1 =~ _(SSL|TLS|SASL|JAAS|KERBEROS|SECURE|ACL)(_|$)|AUTH|SUPER|^ZOO_CFG_ ]] && ! is_off "${!1}"
}

check_other_variables() {
    local name refused=() ignored=("${idle[@]}")
    # shellcheck disable=SC2068 # names contain no spaces
    for name in ${!ZOO_@} ${!ZOOKEEPER_@} ${!KAFKA_JMX_PORT@}; do
        if [[ -n ${used[$name]:-} || $name =~ $SCRIPT_VARIABLES ]] || ! is_given "$name"; then continue; fi
        if is_protective "$name"; then refused+=("$name"); else ignored+=("$name"); fi
    done
    local advice="set further keys of zoo.cfg in ZOO_CFG_EXTRA"
    ((${#ignored[@]} == 0)) || say "these variables have no effect: ${ignored[*]}; $advice"
    ((${#refused[@]} == 0)) || fail 2 "refusing to start, because this image does not implement these security" \
        "variables and the server would run without their protection: ${refused[*]}; remove them, and $advice"
}
