#!/bin/bash
# The entrypoint of the image. It writes zoo.cfg and myid from the environment, and then runs its arguments.
#
# It understands three styles: those of the official image, of Confluent's and of Bitnami's. The file of a style
# translates its variables into settings. All styles are translated, because real Compose files mix their variables.
# The container's own style only decides the defaults and the user.
# shellcheck disable=SC2154 # the parts share their variables

# With -f, `4lw.commands.whitelist=*` in ZOO_CFG_EXTRA is not a file name pattern.
set -efu

PARTS=$(dirname "$(readlink -f "$0")")/entrypoint
for part in settings variables official confluent bitnami bitnami-auth volumes files; do
    # shellcheck source=/dev/null
    . "$PARTS/$part.sh"
done

say() { echo "docker-entrypoint.sh: $*" >&2; }

# The exit codes are the server's: 2 for the configuration, 3 for the data directory.
fail() {
    say "${*:2}"
    exit "$1"
}

# Sets `user`, `group` and the option of setpriv for further groups. Bitnami's volumes and secrets belong to 1001.
choose_user() {
    user=1000 group=1000 groups=--init-groups
    if [[ $style == bitnami || $place == bitnami ]]; then user=1001 group=0 groups=--keep-groups; fi
}

# Gives the volumes to the server's user, and runs this script again as that user.
drop_root() {
    give_volumes_away
    local switch=(setpriv --reuid "$user" --regid "$group" "$groups")
    "${switch[@]}" true || fail 2 "cannot switch to the user $user; start the container with --user $user:$group"
    HOME=~zookeeper exec "${switch[@]}" "$0" "$@"
}

# Read the secrets first, because only root may be allowed to.
read_files AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY GOOGLE_SERVICE_ACCOUNT_KEY \
    AZURE_STORAGE_ACCOUNT_KEY AZURE_STORAGE_SAS_TOKEN AZURE_CLIENT_SECRET "${BITNAMI_VARIABLES[@]}"
translate_confluent
translate_bitnami
translate_official
choose_volumes
choose_user
if [[ $UID == 0 && (${1:-} == zkServer.sh || ${1:-} == zoo-server) ]]; then drop_root "$@"; fi

check_other_variables
check_template
check_volumes
"${style}_defaults"
write_config
write_id "$@"
if [[ ${1:-} == zkServer.sh && ${2:-} == start* || ${1:-} == zoo-server && ${2:-} == run ]]; then
    check_image_style
    protect_new_tree
fi

# A command can name /conf/zoo.cfg, even if a read-only root has sent the file elsewhere.
command=()
for word; do
    if [[ $word == "$ZOO_CONF_DIR/zoo.cfg" ]]; then command+=("$config"); else command+=("$word"); fi
done
exec "${command[@]}"
