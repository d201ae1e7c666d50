# shellcheck shell=sh
# The steps that the install scripts of the Debian package and of the RPM share. Both include this text.

create_user() {
    # The home must not be the data directory, because purging the package zookeeper deletes this user's home.
    getent group zookeeper >/dev/null || groupadd --system zookeeper
    getent passwd zookeeper >/dev/null || useradd --system --gid zookeeper --home-dir /nonexistent --no-create-home \
        --shell /usr/sbin/nologin --comment ZooKeeper zookeeper
}

# The operator may want to write myid before the first start. No package owns this directory, so none deletes it.
create_data_directory() {
    [ -e /var/lib/zoo-server ] || install -d -o zookeeper -g zookeeper -m 750 /var/lib/zoo-server
}

# Whether Apache ZooKeeper serves on this machine, or did so. Its clients must not reach a new, empty server.
is_apache_in_use() {
    [ -e /etc/init.d/zookeeper ] || [ -e /etc/systemd/system/zookeeper.service ] ||
        [ -e /var/lib/zookeeper/version-2 ] ||
        # A socket listens (0A) on port 2181 (0885).
        grep -Eqs ':0885 0+:0000 0A ' /proc/net/tcp /proc/net/tcp6
}

may_enable_service() {
    is_apache_in_use || return 0
    echo "zoo-server.service stays disabled, because this machine has another ZooKeeper server or its data."
    echo "To take over, see /usr/share/doc/zoo-server/guide/operate/migrate.md."
    return 1
}
