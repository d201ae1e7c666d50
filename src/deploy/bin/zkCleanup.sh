#!/usr/bin/env bash
# Apache ZooKeeper's zkCleanup.sh: zkCleanup.sh [--config DIR] [DATA_DIR] -n COUNT
#
# It keeps the newest COUNT snapshots and the log since the oldest of them. The server may be running.

ZOOBINDIR=$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")
# shellcheck source=src/deploy/bin/zkEnv.sh
. "$ZOOBINDIR/zkEnv.sh" || exit
require_config

# Many cron jobs name the data directory, although zoo.cfg does so too.
if [[ $# == 3 && $2 == -n ]]; then
    [[ $1 -ef $(config_value dataDir) ]] || fail "$1 is not the dataDir of $ZOOCFG; omit it, or use --config DIR"
    shift
fi
[[ $# == 2 && $1 == -n ]] || fail "usage: ${0##*/} [--config DIR] [DATA_DIR] -n COUNT"
exec zoo-server purge "$ZOOCFG" -n "$2"
