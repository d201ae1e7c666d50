#!/usr/bin/env bash
# Apache ZooKeeper's zkServer.sh: zkServer.sh [--config DIR] COMMAND [FILE]
#
# Scripts parse the output and the exit codes, so both follow Apache's. ZOOCFGDIR, ZOOCFG, ZOO_LOG_DIR and ZOOPIDFILE
# override the paths. ZOO_SERVER_OPTS holds further options of `zoo-server run`, such as `--log-format json`.

ZOOBINDIR=$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")
# shellcheck source=src/deploy/bin/zkEnv.sh
. "$ZOOBINDIR/zkEnv.sh" || exit

# The release that the server follows. tests/system/deploy/test_scripts.py compares it with the response to `srvr`.
ZOOKEEPER_VERSION=3.9.5
STOP_SECONDS_MAX=60

# Selects zoo.cfg, and derives the server's command line and the paths of a server in the background.
configure() {
    case $1 in
        "") ;;
        */*) ZOOCFG=$1 ;;
        *) ZOOCFG=$ZOOCFGDIR/$1 ;;
    esac
    echo "Using config: $ZOOCFG" >&2
    require_config
    local options
    read -r -d '' -a options <<<"$ZOO_SERVER_OPTS"
    server=(zoo-server run "$ZOOCFG" ${ZOO_DATADIR_AUTOCREATE_DISABLE:+-Ddatadir.autocreate=false} "${options[@]}")
    data_dir=$(config_value dataDir)
    ZOOPIDFILE=${ZOOPIDFILE:-$data_dir/zookeeper_server.pid}
    output=${ZOO_LOG_DIR:-$data_dir}/zookeeper-${USER:-$UID}-server-$HOSTNAME.out
}

# Prints the id in the pid file if it belongs to a server. After a reboot, another program may have that id. Apache's
# server counts too, because it uses the same file, ports and directories.
running_pid() {
    local pid
    pid=$(cat "$ZOOPIDFILE" 2>/dev/null)
    [[ $pid =~ ^[1-9][0-9]*$ ]] || return
    if [[ -r /proc/$pid/cmdline ]]; then
        [[ $(tr '\0' ' ' <"/proc/$pid/cmdline") =~ zoo-server\ run\ |org\.apache\.zookeeper\.server ]] || return
    else
        kill -0 "$pid" 2>/dev/null || return
    fi
    echo "$pid"
}

# Prints the id of a server that has locked the data directory, such as one from `start-foreground`.
locking_pid() {
    local lock=$data_dir/zoo-1/.zoo-server.lock pid file
    pid=$(cat "$lock" 2>/dev/null)
    [[ $pid =~ ^[1-9][0-9]*$ && $(tr '\0' ' ' 2>/dev/null <"/proc/$pid/cmdline") =~ zoo-server\ run\  ]] || return
    for file in "/proc/$pid/fd/"*; do
        [[ $file -ef $lock ]] && echo "$pid" && return
    done
    return 1
}

# Many containers have no process that reaps children, so a zombie without other threads counts as ended.
has_ended() {
    ! kill -0 "$1" 2>/dev/null || [[ $(cat "/proc/$1/status" 2>/dev/null) == *$'State:\tZ'*$'Threads:\t1\n'* ]]
}

require_data_dir() {
    [[ -n $data_dir ]] || fail "$ZOOCFG does not set dataDir"
    [[ -d $data_dir/version-2 || -d $data_dir/zoo-1 || -z $ZOO_DATADIR_AUTOCREATE_DISABLE ]] ||
        fail "$data_dir/version-2 is missing; mount the volume, or create that folder for a new server"
}

start() {
    local pid
    require_data_dir
    echo -n "Starting zookeeper ... "
    if pid=$(running_pid); then
        echo "already running as process $pid."
        exit 1
    fi
    if ! mkdir -p "$(dirname "$ZOOPIDFILE")" "$(dirname "$output")" || ! : >>"$output"; then
        echo "FAILED TO START"
        exit 1
    fi
    nohup "${server[@]}" >>"$output" 2>&1 </dev/null &
    pid=$!
    if ! echo -n "$pid" >"$ZOOPIDFILE"; then
        # `stop` could not find this server.
        kill "$pid"
        echo "FAILED TO WRITE PID"
        exit 1
    fi
    sleep 1
    if has_ended "$pid"; then
        rm -f "$ZOOPIDFILE"
        echo "FAILED TO START"
        { echo "The end of $output:"; tail -n 5 "$output"; } >&2
        exit 1
    fi
    echo STARTED
}

# Returns only after the server has released its ports and its data directory.
stop() {
    local pid deadline=$((SECONDS + STOP_SECONDS_MAX))
    echo -n "Stopping zookeeper ... "
    pid=$(running_pid || locking_pid)
    if [[ -z $pid && ! -f $ZOOPIDFILE ]]; then
        echo "no zookeeper to stop (could not find file $ZOOPIDFILE)"
        return
    fi
    if [[ -n $pid ]]; then
        kill "$pid" || fail "cannot stop process $pid; run this command as the server's user"
        until has_ended "$pid"; do
            ((SECONDS < deadline)) || fail "process $pid still runs after $STOP_SECONDS_MAX s; see $output"
            sleep 0.1
        done
    fi
    rm -f "$ZOOPIDFILE"
    echo STOPPED
}

# A server must not stop for a configuration that cannot start. An unknown key or an unreachable archive is no obstacle.
restart() {
    local said
    require_data_dir
    if [[ -n $(running_pid || locking_pid) ]]; then
        said=$("${server[@]}" --check --allow-unknown-keys -D zoo.backup.store= 2>&1 </dev/null) ||
            fail "nothing was stopped, because the server would not start again:"$'\n'"$said"
    fi
    stop
    start
}

# Prints a text field of the report from `zoo-server status --json`. The server's fields follow those of the verdict.
reported() {
    sed -n -E "s/^ {6}\"$1\": \"(.*)\",?\$/\1/p" <<<"$report"
}

status() {
    local report address mode
    report=$(zoo-server status --alone --config "$ZOOCFG" --timeout 5s --json)
    [[ -n $report ]] || exit 1
    address=$(reported address)
    echo "Client port found: ${address##*:}. Client address: ${address%:*}."
    mode=$(reported role)
    [[ $(reported state) == read_only ]] && mode=read-only
    if [[ -z $mode ]]; then
        echo "$address: $(reported reason)" >&2
        echo "Error contacting service. It is probably not running."
        exit 1
    fi
    echo "Mode: $mode"
}

case $1 in
    start) configure "$2"; start ;;
    # Apache's server logs to standard output, and some users of Testcontainers read only that stream.
    start-foreground) configure "$2"; exec "${server[@]}" 2>&1 ;;
    stop) configure "$2"; stop ;;
    restart) configure "$2"; restart ;;
    status) configure "$2"; status ;;
    print-cmd)
        configure "$2"
        printf '%q ' env "SERVER_JVMFLAGS=$SERVER_JVMFLAGS" "JVMFLAGS=$JVMFLAGS" "ZOO_SOURCED_DIR=$ZOO_SOURCED_DIR" \
            "ZOO_FAILURES=$ZOO_FAILURES" "${server[@]}"
        printf '>> %q 2>&1 < /dev/null\n' "$output"
        ;;
    version)
        version=$(zoo-server -V) || exit
        echo "Apache ZooKeeper, version $ZOOKEEPER_VERSION-${version// /-}"
        ;;
    *) fail "usage: ${0##*/} [--config DIR] {start|start-foreground|stop|version|restart|status|print-cmd} [FILE]" ;;
esac
