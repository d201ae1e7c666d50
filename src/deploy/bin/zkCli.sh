#!/usr/bin/env bash
# Apache ZooKeeper's zkCli.sh: zkCli.sh [--config DIR] [-server HOST:PORT] [COMMAND]

ZOOBINDIR=$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")
# shellcheck source=src/deploy/bin/zkEnv.sh
. "$ZOOBINDIR/zkEnv.sh" || exit

# Scripts for zkCli rely on it to continue after a failure, such as a znode that exists.
exec zoo-server shell --keep-going "$@"
