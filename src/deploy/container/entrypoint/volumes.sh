# shellcheck shell=bash disable=SC2034,SC2154 # the parts share their variables
# Finds the data. Each style has its own place for it, and a server that looked in the wrong one would serve an empty tree.

# Tests move the other images' paths below this directory, and name their own table of mounts.
ROOT=${ENTRYPOINT_ROOT:-} MOUNTS=${ENTRYPOINT_MOUNTS:-/proc/self/mountinfo}
declare -A DATA_DIRS=([official]=$ZOO_DATA_DIR [confluent]=$ROOT/var/lib/zookeeper/data [bitnami]=$ROOT/bitnami/zookeeper/data)

log_dir_of() {
    case $1 in
        official) echo "${ZOO_DATA_LOG_DIR:-$ROOT/datalog}" ;;
        confluent) echo "$ROOT/var/lib/zookeeper/log" ;;
        bitnami) echo "${ZOO_DATA_LOG_DIR:-${DATA_DIRS[bitnami]}}" ;;
    esac
}

# A directory that this user cannot search may have data too.
has_data() { [[ -e $1/version-2 || -e $1/zoo-1 || (-d $1 && ! -x $1) ]]; }

# is_mounted DIRECTORY: succeeds if the operator has put it on a volume. The engine mounts a volume with a random name
# at each VOLUME of the image, and that one does not count.
is_mounted() {
    local source point nearest='' nearest_source
    while read -r _ _ _ source point _; do
        if [[ $point == "$ROOT"/?* && $1/ == "$point"/* && ${#point} -ge ${#nearest} ]]; then
            nearest=$point nearest_source=$source
        fi
    done <"$MOUNTS"
    [[ -n $nearest && ! $nearest_source =~ /[0-9a-f]{64}(/_data)?$ ]]
}

place_has_data() { has_data "${DATA_DIRS[$1]}"; }
place_is_named() { [[ $named_dir == "${DATA_DIRS[$1]}" || $named_dir -ef ${DATA_DIRS[$1]} ]]; }
place_is_mounted() {
    case $1 in
        confluent) [[ -d ${DATA_DIRS[$1]} ]] && { is_mounted "${DATA_DIRS[$1]}" || is_mounted "$(log_dir_of "$1")"; } ;;
        *) is_mounted "${DATA_DIRS[$1]}" ;;
    esac
}

# find_place TEST: sets `place` to the first one that passes. The style of the variables has the first try.
find_place() {
    for place in "$style" official confluent bitnami; do
        if "$1" "$place"; then return 0; fi
    done
    return 1
}

# Sets `place`, `data_dir` and `log_dir`. A volume says more about the style than variables, which may be leftovers.
choose_volumes() {
    named_dir=${lines[dataDir]:-}
    named_dir=${named_dir#*=}
    if has_own_config; then named_dir=$(value_in dataDir "$ZOO_CONF_DIR/zoo.cfg"); fi
    if find_place place_is_named || find_place place_has_data || find_place place_is_mounted; then
        if [[ $place != official ]] || place_is_mounted official; then style=$place; fi
    elif [[ $style == confluent && -d ${DATA_DIRS[confluent]} ]]; then
        place=confluent
    else
        place=official
    fi
    if has_official_servers; then style=official; fi
    data_dir=${DATA_DIRS[$place]} log_dir=$(log_dir_of "$place")
    default_lines "dataDir=$data_dir" "dataLogDir=$log_dir"
}

check_volumes() {
    local other in_use=${named_dir:-$data_dir}
    for other in "${DATA_DIRS[@]}"; do
        if [[ $other -ef $in_use ]] || ! has_data "$other"; then continue; fi
        if [[ -z $named_dir ]]; then
            fail 3 "both $in_use and $other hold data; start without the volume that you do not need, or set ZOO_CFG_EXTRA=dataDir=DIRECTORY"
        elif [[ $other != "$ZOO_DATA_DIR" ]] && ! has_data "$in_use"; then
            fail 3 "dataDir=$in_use is empty, but $other holds data; correct dataDir, or start without that volume"
        fi
        say "ignoring the data in $other, because dataDir is $in_use"
    done
    [[ $place == official || $ZOO_DATA_DIR == "$ROOT/data" || $ZOO_DATA_DIR -ef $data_dir ]] ||
        say "ZOO_DATA_DIR has no effect, because the volume is at $data_dir"
    [[ ${ZOO_DATA_LOG_DIR:-$log_dir} == "$log_dir" ]] || say "ZOO_DATA_LOG_DIR has no effect, because the log is in $log_dir"
    check_hidden_volume "$in_use"
    check_anonymous_volumes "$in_use"
}

# The image for Confluent's users has volumes below /var/lib/zookeeper. They cover what a volume at that path has there.
check_hidden_volume() {
    local parent=${DATA_DIRS[confluent]%/*}
    if [[ $1 -ef ${DATA_DIRS[confluent]} ]] && is_mounted "$parent" && ! is_mounted "${DATA_DIRS[confluent]}"; then
        local problem="an anonymous volume hides $1 in your volume at $parent; mount $parent/data and $parent/log themselves"
        # With Confluent's image, the data was hidden from that volume too.
        is_given ZOOKEEPER_CLIENT_PORT || is_given ZOOKEEPER_SECURE_CLIENT_PORT || has_data "$1" || fail 3 "$problem"
        say "$problem"
    fi
}

# Prints nothing if a mounted zoo.cfg sets no dataLogDir.
log_in_use() {
    local line=${lines[dataLogDir]:-dataLogDir=$log_dir}
    if has_own_config; then value_in dataLogDir "$ZOO_CONF_DIR/zoo.cfg"; else echo "${line#*=}"; fi
}

# check_anonymous_volumes DATA_DIR: an operator who has mounted a volume expects that the data outlives the container.
check_anonymous_volumes() {
    local other log parent=${DATA_DIRS[confluent]%/*}
    log=$(log_in_use)
    if ! is_mounted "$1"; then
        for other in "${DATA_DIRS[@]}"; do
            if is_mounted "$other"; then say "your volume at $other is not used; the data is in $1, and ends with the container"; fi
        done
    elif [[ -n $log ]] && ! is_mounted "$log"; then
        if [[ $log == "$parent"/* ]] && is_mounted "$parent" && ! has_data "$log"; then
            fail 3 "an anonymous volume hides $log in your volume at $parent; mount $log itself"
        fi
        say "$1 is on your volume, but the transaction log in $log ends with the container; mount a volume there too"
    fi
}

# The replaced image has anonymous volumes for the data and the log, and only the image of the same style inherits them.
check_image_style() {
    local folder tag=${place/official/default}
    if [[ $place != "$style" || $place == bitnami || $place == "${IMAGE_STYLE:-$place}" ]]; then return; fi
    for folder in "${named_dir:-$data_dir}" "$(log_in_use)"; do
        [[ -z $folder ]] || is_mounted "$folder" || has_data "$folder" ||
            fail 3 "this image has no volume at $folder, so it would miss the data of an earlier container;" \
                "use the $tag tag of the image, or mount a volume there"
    done
}

# A failure is not final: the files may be writable anyway, for example on NFS.
give_volumes_away() {
    mkdir -p "$data_dir" "$log_dir" "$ZOO_LOG_DIR" || true
    find -H "$data_dir" "$log_dir" "$ZOO_LOG_DIR" ! -uid "$user" -exec chown --no-dereference "$user" {} + ||
        say "cannot give all files to the user $user, continuing"
    # The image's own /conf belongs to 1000. With a read-only root, zoo.cfg goes elsewhere.
    is_mounted "$ZOO_CONF_DIR" || chown "$user" "$ZOO_CONF_DIR" 2>/dev/null || true
    # Only the archive's own directory changes hands, because it may hold very many files.
    if [[ ${ZOO_BACKUP_STORE:-} == /* ]]; then
        { mkdir -p "$ZOO_BACKUP_STORE" && chown "$user" "$ZOO_BACKUP_STORE"; } ||
            say "cannot give $ZOO_BACKUP_STORE to the user $user, continuing"
    fi
}
