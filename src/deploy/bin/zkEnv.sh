# shellcheck shell=bash
# The part that zkServer.sh, zkCli.sh and zkCleanup.sh share. They source this file, so install it next to them.
#
# It removes `--config DIR` from the arguments, runs the operator's zookeeper-env.sh and java.env, and sets ZOOCFGDIR
# and ZOOCFG. It does not use `set -e` or `set -u`, because those two files are written for a shell without them.

fail() {
    echo "${0##*/}: $*" >&2
    exit 1
}

# Prints the value of a key in zoo.cfg. The last line wins, as in the server.
config_value() {
    LC_ALL=C sed -n -E "1s/^\xef\xbb\xbf//; s/[[:space:]]+\$//; s/^[[:space:]]*$1[[:space:]]*[=:[:space:]][[:space:]]*//p" "$ZOOCFG" | tail -n 1
}

require_config() {
    [[ -f $ZOOCFG && -r $ZOOCFG ]] || fail "cannot read $ZOOCFG; name its directory with --config DIR or ZOOCFGDIR"
    ! IFS= read -r -d '' _ <"$ZOOCFG" || fail "$ZOOCFG has NUL bytes, as in UTF-16, which this script cannot read; save it as UTF-8"
}

# In a release's archive, the server is next to the scripts.
[[ ! -x $ZOOBINDIR/zoo-server ]] || PATH=$ZOOBINDIR:$PATH

if [[ $1 == --config ]]; then
    [[ -d $2 ]] || fail "--config needs the directory that contains zoo.cfg"
    ZOOCFGDIR=$2
    shift 2
elif [[ -z $ZOOCFGDIR && -d $ZOOBINDIR/../conf ]]; then
    ZOOCFGDIR=${ZOOBINDIR%/*}/conf
elif [[ -z $ZOOCFGDIR && -r /etc/default/zoo-server ]]; then
    # Use the same configuration as the package's service.
    ZOOCFGDIR=$(sed -n -E "s/^ZOOCFGDIR=[\"']?([^\"']*).*/\1/p" /etc/default/zoo-server | tail -n 1)
fi
ZOOCFGDIR=${ZOOCFGDIR:-/etc/zoo-server}

# Bash goes on after a command that fails. The server or the shell judges this record, and ends if flags may be lost.
zoo_record() {
    if [[ $3 == @(.|source)\ * ]]; then
        # A function that ends with this command fails with it.
        [[ $3 != "${zoo_loaded-}" || ${#FUNCNAME[@]} -ge ${zoo_depth-0} ]] || return 0
        zoo_loaded=$3 zoo_depth=${#FUNCNAME[@]}
        [[ $3 != *[2\&]\>* ]] && ! "$BASH" -O extglob -n -- "$2" 2>/dev/null || return 0
    fi
    ZOO_FAILURES+=$1$'\x1f'${BASH_SOURCE[1]-}$'\x1f'$4$'\x1f'$3$'\x1e'
}
ZOO_FAILURES=
set -E
trap 'zoo_record "$?" "$_" "$BASH_COMMAND" "$LINENO"' ERR
# The error output may quote passwords, so it goes to a file without a name. If there is none, any output is assumed.
exec 63>&2 62>/dev/null
if [[ -e $ZOOCFGDIR/zookeeper-env.sh || -e $ZOOCFGDIR/java.env ]]; then
    zoo_errors=$(mktemp -p /dev/shm 2>/dev/null || mktemp 2>/dev/null) || zoo_errors=
    [[ -z $zoo_errors ]] || { exec 62>"$zoo_errors" && rm -f "$zoo_errors"; }
fi
trap 'echo "${0##*/}: $ZOOCFGDIR/$script ends the shell; find the line with bash -x" >&63' EXIT
# shellcheck source=/dev/null
for script in zookeeper-env.sh java.env; do
    [[ -e $ZOOCFGDIR/$script ]] || continue
    # Without these flags, a server might lack its protection, and a client its TLS.
    if [[ $1 == *start* || -n ${zoo_is_client-} ]] && ! "$BASH" -O extglob -n -- "$ZOOCFGDIR/$script" 2>/dev/null; then
        trap - EXIT
        fail "cannot read $ZOOCFGDIR/$script, or it has a syntax error. It must be readable UTF-8 with Unix line ends; check it with bash -n"
    fi
    . "$ZOOCFGDIR/$script" 2>&62
done
if [[ -s /dev/fd/62 || -z ${zoo_errors-unused} ]]; then
    # The status 0 lets the server or the shell log this warning.
    ZOO_FAILURES+=0$'\x1f'$ZOOCFGDIR$'\x1f\x1f\x1e'
    [[ -n ${zoo_is_client-} ]] ||
        echo "${0##*/}: $ZOOCFGDIR: a script in this folder has printed errors, so flags may be missing; run it with bash to see them" >&2
fi
exec 62>&- 63>&-
trap - ERR EXIT
# The server would otherwise run both files again.
export ZOO_SOURCED_DIR=$ZOOCFGDIR ZOO_FAILURES
export JVMFLAGS SERVER_JVMFLAGS JAVA_TOOL_OPTIONS JDK_JAVA_OPTIONS _JAVA_OPTIONS JAVA_OPTS JMXPORT ZK_SERVER_HEAP EXTRA_ARGS
export KAFKA_OPTS KAFKA_HEAP_OPTS KAFKA_JVM_PERFORMANCE_OPTS KAFKA_GC_LOG_OPTS KAFKA_JMX_OPTS KAFKA_LOG4J_OPTS CLIENT_JVMFLAGS

ZOOCFG=${ZOOCFG:-zoo.cfg}
[[ $ZOOCFG == /* ]] || ZOOCFG=$ZOOCFGDIR/$ZOOCFG

# In the container image, the entrypoint writes zoo.cfg to ZOO_CONF_DIR, or to the data volume if it cannot write there.
if [[ -n $ZOO_CONF_DIR && ($ZOOCFG == /conf/zoo.cfg || $ZOOCFG == "$ZOO_CONF_DIR/zoo.cfg") ]]; then
    for file in "$ZOOCFG" "$ZOO_CONF_DIR/zoo.cfg" "$ZOO_DATA_DIR/conf/zoo.cfg"; do
        if [[ -e $file || -L $file ]]; then
            ZOOCFG=$file
            break
        fi
    done
fi
