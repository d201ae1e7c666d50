# src/deploy/release builds this package. It unpacks the Debian package into the folder `files`, and defines the macros zoo_*.

# The binary is stripped already, and may be for another architecture.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none
# RHEL 8 reads this format, and accepts these digests in FIPS mode.
%global _binary_payload w6.xzdio
%global _binary_filedigest_algorithm 8
%global _buildhost localhost
%global use_source_date_epoch_as_buildtime 1
%global clamp_mtime_to_source_date_epoch 1

Name: zoo-server
Version: %{zoo_version}
Release: 1
Summary: %{zoo_summary}
License: Apache-2.0
%{?zoo_repository:URL: %{zoo_repository}}
%{?zoo_contact:Packager: %{zoo_contact}}
# SUSE and Red Hat have different names for the packages of these programs.
Requires(post): /usr/sbin/useradd /usr/sbin/groupadd coreutils grep
Recommends: libgssapi_krb5.so.2()(64bit)

%description
%(cat '%{_topdir}/description')

%install
cp -a '%{_topdir}/files/.' '%{buildroot}'
cd '%{buildroot}'
[ ! -d lib ] || mv lib usr
mv usr/share/zsh/vendor-completions usr/share/zsh/site-functions
rm usr/share/doc/zoo-server/copyright usr/share/doc/zoo-server/changelog.gz
install -m 644 '%{zoo_root}/LICENSE' usr/share/doc/zoo-server

%post
%(cat '%{zoo_root}/src/deploy/debian/setup.sh')

create_user && create_data_directory || exit
# $1 is 1 for an installation, and 2 for an upgrade.
if [ "$1" -eq 1 ] && command -v systemctl >/dev/null && may_enable_service; then
    systemctl --quiet enable zoo-server.service || true
fi
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload
    if systemctl --quiet is-enabled zoo-server.service || systemctl --quiet is-active zoo-server.service; then
        systemctl restart zoo-server.service || true
    fi
fi

%preun
# $1 is 0 for a removal, and 1 for an upgrade.
if [ "$1" -eq 0 ] && command -v systemctl >/dev/null; then
    [ ! -d /run/systemd/system ] || systemctl stop zoo-server.service || true
    systemctl --quiet disable zoo-server.service || true
fi

%postun
if [ "$1" -eq 0 ]; then
    [ ! -d /run/systemd/system ] || systemctl daemon-reload || true
    [ ! -d /var/lib/zoo-server ] || echo "The data in /var/lib/zoo-server was kept. Delete it if you no longer need it."
fi

%files
%dir /etc/zoo-server
%config(noreplace) /etc/zoo-server/zoo.cfg
%config(noreplace) /etc/default/zoo-server
/usr/bin/zoo-server
/usr/lib/systemd/system/zoo-server.service
/usr/share/bash-completion/completions/zoo-server
/usr/share/fish/vendor_completions.d/zoo-server.fish
/usr/share/man/man1/*
/usr/share/zoo-server
/usr/share/zsh/site-functions/_zoo-server
%dir /usr/share/doc/zoo-server
/usr/share/doc/zoo-server/guide
# Unlike other documents, licenses are also installed with --excludedocs.
%license /usr/share/doc/zoo-server/LICENSE
%license /usr/share/doc/zoo-server/zoo-server.*
