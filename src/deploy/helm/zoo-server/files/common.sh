# The start of init.sh and reconfig.sh. The pod with ordinal N - 1 is the member with id N.
set -euo pipefail

host() { echo "$STATEFUL_SET-$(($1 - 1)).$PEER_DOMAIN"; }
member() { echo "server.$1=$(host "$1"):2888:3888:participant;2181"; }

# as_super COMMAND ID...: runs a command of the shell on one of these members.
as_super() {
    local id servers=
    for id in "${@:2}"; do servers+="${servers:+,}$(host "$id"):2181"; done
    printf 'addauth digest super:%s\n%s\n' "${SUPER_PASSWORD:-}" "$1" |
        timeout 30 zoo-server shell -q -timeout 10000 -server "$servers"
}
