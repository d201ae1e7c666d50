# shellcheck shell=bash
# The start of init.sh and reconfig.sh. The pod with ordinal N - 1 is the member with id N.
set -euo pipefail

# A Secret that was made from a file often ends with a line break. The shell would not take it as part of the password.
SUPER_PASSWORD=$(tr -d '\r\n' <<<"${SUPER_PASSWORD:-}")

host() { echo "$STATEFUL_SET-$(($1 - 1)).$PEER_DOMAIN"; }
# member ID [ROLE]
member() { echo "server.$1=$(host "$1"):2888:3888:${2:-participant}$CLIENT_ADDRESS"; }

# as_super COMMAND ID...: runs a command of the shell on one of these members. CLIENT_JVMFLAGS names the certificates.
as_super() {
    local id servers=
    for id in "${@:2}"; do servers+="${servers:+,}$(host "$id"):$TLS_PORT"; done
    ZOO_AUTH="digest:super:$SUPER_PASSWORD" timeout 30 zoo-server shell -q --tls --session-timeout 10s --server "$servers" <<<"$1"
}
