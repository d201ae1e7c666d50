#!/bin/bash
# Bitnami's health check. Like `ruok`, it passes while the server runs, also without a quorum.

ZOOBINDIR=$(dirname "$(readlink -f "$(command -v zkServer.sh)")")
# shellcheck source=src/deploy/bin/zkEnv.sh
. "$ZOOBINDIR/zkEnv.sh" || exit

report=$(zoo-server status --alone --config "$ZOOCFG" --timeout "${ZOO_HC_TIMEOUT:-5}s" --json)
[[ $report == *'"live": true'* ]] || fail "the server does not respond; run zkServer.sh status for the reason"
echo "The server is running."
