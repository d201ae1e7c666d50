//! The ports and files of the members. Each has an ordinary `zoo.cfg`, so commands such as `repair` work on it.

use std::net::{Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::{fs, io};

use serde_json::json;
use zoo_runtime::os::net::listener::HeldPort;

use super::action::Report;
use crate::cli::failure::Failure;
use crate::cli::{EXIT_CONFIG, EXIT_DATA, EXIT_FAILED, configure};
use crate::config::Source;
use crate::config::properties::escaped;

/// How far a member's other ports are from its client port.
const ADMIN: u16 = 10;
const QUORUM: u16 = 20;
const ELECTION: u16 = 30;

const DEFAULTS: [(&str, &str); 10] = [
    ("tickTime", "2000"),
    ("initLimit", "10"),
    ("syncLimit", "5"),
    ("4lw.commands.whitelist", "*"),
    ("admin.console.write", "true"),
    ("admin.serverAddress", "127.0.0.1"),
    ("zoo.backup.interval", "1s"),
    // All clients share one address, and all members share the cores and the disk.
    ("maxClientCnxns", "0"),
    ("zoo.pin", "false"),
    ("preAllocSize", "32768"),
];

/// The beginnings of keys that must differ between the members, would leave loopback, or would hide the members' health.
const RESERVED: [&str; 12] = [
    "admin.enableServer",
    "admin.forceHttps",
    "admin.server",
    "clientPort",
    "dataDir",
    "dataLogDir",
    "dynamicConfigFile",
    "metricsProvider.className",
    "observerMasterPort",
    "quorumListenOnAllIPs",
    "secureClientPort",
    "server.",
];

pub(super) struct Layout {
    pub(super) folder: PathBuf,
    pub(super) members: u16,
    pub(super) first_port: u16,
}

impl Layout {
    pub(super) const fn ids(&self) -> RangeInclusive<u16> {
        1..=self.members
    }

    pub(super) fn client(&self, id: u16) -> SocketAddr {
        self.address(id, 0)
    }

    pub(super) fn admin(&self, id: u16) -> SocketAddr {
        self.address(id, ADMIN)
    }

    fn address(&self, id: u16, offset: u16) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.first_port + offset + id - 1).into()
    }

    pub(super) fn folder_of(&self, id: u16) -> PathBuf {
        self.folder.join(format!("member{id}"))
    }

    pub(super) fn config_of(&self, id: u16) -> PathBuf {
        self.folder_of(id).join("zoo.cfg")
    }

    pub(super) fn connect_string(&self) -> String {
        Vec::from_iter(self.ids().map(|id| self.client(id).to_string())).join(",")
    }

    /// The commands that name this ensemble in a shell.
    pub(super) fn exports(&self) -> Report {
        let (connect, folder) = (self.connect_string(), self.folder.to_string_lossy());
        let text = format!("export ZOO_CONNECT={connect}\nexport ZOO_DEV_DIR='{}'\n", folder.replace('\'', r"'\''"));
        Report { text, json: json!({ "ZOO_CONNECT": connect, "ZOO_DEV_DIR": folder }) }
    }

    pub(super) fn check_ports(&self) -> Result<(), Failure> {
        self.ids().try_for_each(|id| self.check_ports_of(id)).map_err(|problem| {
            let other = if (1024..60_000).contains(&self.first_port) { self.first_port + 100 } else { 2181 };
            let advice = format!("free that port, or choose others, as with --port {other}");
            Failure::new(EXIT_FAILED, problem, None, Some(&advice))
        })
    }

    /// The member itself would run without its admin port, and another server could then answer in its place.
    pub(super) fn check_ports_of(&self, id: u16) -> Result<(), String> {
        for offset in [0, ADMIN, QUORUM, ELECTION] {
            HeldPort::bind(self.address(id, offset), 1)
                .map_err(|error| format!("cannot start member {id}: {error}"))?;
        }
        Ok(())
    }

    /// Writes and checks the members' configurations. It replaces only those of an ensemble with the same members.
    pub(super) fn write(&self, settings: &[(String, String)]) -> Result<(), Failure> {
        let is_reserved = |key: &str| RESERVED.iter().any(|start| plain(key).starts_with(start));
        if let Some((key, _)) = settings.iter().find(|(key, _)| is_reserved(key)) {
            let problem = format!("cannot set {key}: `zoo-server dev` chooses the members' ports and folders");
            let advice = "use --port and --dir, or write a zoo.cfg for `zoo-server run`";
            return Err(Failure::new(EXIT_CONFIG, problem, None, Some(advice)));
        }
        let is_foreign = |file: &PathBuf| fs::read(file).is_ok_and(|old| !old.starts_with(self.heading().as_bytes()));
        if let Some(file) = self.ids().map(|id| self.config_of(id)).find(is_foreign) {
            let problem = format!("{} belongs to another ensemble", file.display());
            let advice = "use another --dir, or the --members and --port of the first start";
            return Err(Failure::new(EXIT_CONFIG, problem, None, Some(advice)));
        }
        self.ids().try_for_each(|id| self.write_member(id, settings)).map_err(|error| {
            let problem = format!("cannot write to {}: {error}", self.folder.display());
            Failure::new(EXIT_DATA, problem, None, Some("choose another folder with --dir"))
        })?;
        if !settings.is_empty() {
            configure::log_notices(&configure::load(&Source::File(self.config_of(1)), settings)?);
        }
        Ok(())
    }

    fn heading(&self) -> String {
        format!("# `zoo-server dev --members {} --port {}` overwrites this file.\n", self.members, self.first_port)
    }

    fn write_member(&self, id: u16, settings: &[(String, String)]) -> io::Result<()> {
        let consoles = Vec::from_iter(self.ids().map(|id| format!("{id}=http://{}", self.admin(id))));
        let own = [
            ("dataDir", self.folder_of(id).display().to_string()),
            ("zoo.backup.store", self.folder.join("archive").display().to_string()),
            ("admin.serverPort", self.admin(id).port().to_string()),
            ("admin.console.members", consoles.join(",")),
        ];
        let defaults = own.iter().map(|(key, value)| (*key, value.as_str())).chain(DEFAULTS);
        let defaults = defaults.filter(|(key, _)| settings.iter().all(|(other, _)| plain(other) != *key));
        let mut text = self.heading();
        for (key, value) in defaults.chain(settings.iter().map(|(key, value)| (key.as_str(), value.as_str()))) {
            text += &format!("{}={}\n", escaped(key), escaped(value));
        }
        for id in self.ids() {
            let (quorum, election) = (self.address(id, QUORUM), self.address(id, ELECTION).port());
            text += &format!("server.{id}={quorum}:{election};{}\n", self.client(id));
        }
        fs::create_dir_all(self.folder_of(id))?;
        fs::write(self.folder_of(id).join("myid"), format!("{id}\n"))?;
        fs::write(self.config_of(id), text)
    }
}

fn plain(key: &str) -> &str {
    key.trim().trim_start_matches("zookeeper.")
}
