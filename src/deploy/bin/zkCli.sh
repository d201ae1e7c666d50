#!/usr/bin/env bash
# Apache ZooKeeper's zkCli.sh: zkCli.sh [--config DIR] [-server HOST:PORT] [COMMAND]

ZOOBINDIR=$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")
zoo_is_client=1
# shellcheck source=src/deploy/bin/zkEnv.sh
. "$ZOOBINDIR/zkEnv.sh" || exit

# As in Bitnami's image, the shell logs in as ZOO_CLIENT_USER. The entrypoint writes this file.
jaas=${ZOOCFG%/*}/generated.jaas
if [[ -z $ZOO_AUTH && $CLIENT_JVMFLAGS != *auth.login.config* && " $* " != *" --"@(auth|jaas|kerberos)* && -r $jaas ]]; then
    CLIENT_JVMFLAGS+=" -Djava.security.auth.login.config=$jaas"
fi

# Scripts for zkCli rely on its output, and on it to continue after a failure, such as a znode that exists.
exec zoo-server shell --zkcli "$@"
