//! Finds the ensemble's members at startup. They can be listed in zoo.cfg, or in the dynamic configuration file that
//! zoo.cfg names. A reconfiguration may also have saved them in `dataDir` (see [`dynamic`]).
//!
//! The server uses the newest committed configuration. It also loads a newer proposed configuration, if there is one.

use std::path::{Path, PathBuf};

use zoo_core::ids::ServerId;
use zoo_core::quorum::{Member, Membership};

use super::ensemble::{self, MemberLine, is_member_key};
use super::properties_file::read_properties;
use super::settings::Settings;
use super::{ConfigError, ConfigFiles, ErrorKind, Location, Notice, NoticeKind, dynamic};

/// The membership lines from the configuration files.
#[derive(Clone, Debug, Default)]
pub(super) struct MemberLines {
    /// The committed configuration.
    pub(super) committed: Vec<MemberLine>,
    /// A newer proposed configuration, if there is one.
    pub(super) proposed: Vec<MemberLine>,
    /// The members in zoo.cfg, or in the dynamic file that it names.
    pub(super) in_zoo_cfg: Option<Membership>,
    /// The dynamic file that `committed` is from.
    file: Option<PathBuf>,
    /// Whether `file` is in `dataDir`. If so, the members in zoo.cfg are out of date.
    is_in_data_dir: bool,
    /// Whether any members are listed on the command line or in the environment.
    has_overrides: bool,
}

/// This server's own `server.N` entry. It normally comes from the committed configuration. If that configuration does
/// not list this server, the entry comes from the proposed configuration or from a comment in the dynamic file.
#[derive(Clone, Debug)]
pub(super) struct Own {
    pub(super) member: Member,
    pub(super) line: MemberLine,
    /// Whether `clientPort` in zoo.cfg overrides the client address in `line`. This is true if `line` does not come
    /// from the committed configuration, for example while this server is joining. The two addresses may then differ,
    /// because zoo.cfg is updated only when a configuration is committed.
    pub(super) defers_to_client_port: bool,
}

impl MemberLines {
    /// Reads the ensemble's membership. Uses the membership `lines` from zoo.cfg and the command line, unless a dynamic
    /// configuration file overrides them.
    pub(super) fn read(
        settings: &mut Settings,
        lines: Vec<MemberLine>,
        data_dir: &Path,
        zoo_cfg: Option<&Path>,
        my_id: Option<i64>,
    ) -> Result<Self, ConfigError> {
        let has_overrides =
            lines.iter().any(|line| matches!(line.place, Location::CommandLine | Location::Environment));
        let (committed, file) = of_zoo_cfg(settings, lines)?;
        // Ignore errors in the membership lines here. They are reported later, when the ensemble is parsed again.
        let in_zoo_cfg = ensemble::parse(&committed, true).ok().filter(|members| !members.members.is_empty());
        let mut read = Self { committed, in_zoo_cfg, file, has_overrides, ..Self::default() };
        let in_data_dir = dynamic::in_data_dir(data_dir, zoo_cfg);
        let is_enabled = settings.boolean("reconfigEnabled", false)?;
        let is_foreign = |file: &Path| read.is_foreign(file, my_id);
        let is_next_foreign = is_foreign(&dynamic::next_file(&in_data_dir));
        let version = ensemble::version_of(&read.committed)?;
        if !read.committed.is_empty()
            && let Some((newer, file)) = saved_in_data_dir(settings, &in_data_dir, version, is_enabled, is_foreign)
        {
            settings.notices.push(Notice {
                kind: NoticeKind::Different,
                key: "server.N".to_owned(),
                place: Some(Location::File(file.clone())),
                text: format!(
                    "the server uses the members in this file, which has a newer version than zoo.cfg. If zoo.cfg \
                     lists the current members, add the line version={newer:x} after the server.N lines in zoo.cfg \
                     to use them instead"
                ),
            });
            read.committed = of_dynamic_file(&file, Some(newer))?;
            (read.file, read.is_in_data_dir) = (Some(file), true);
        }
        if is_enabled {
            let places = zoo_cfg.into_iter().chain((!is_next_foreign).then_some(in_data_dir.as_path()));
            read.proposed = proposed(&read.committed, places)?;
        }
        Ok(read)
    }

    /// Whether this dynamic configuration file in `dataDir` came with a volume that was copied from another machine.
    fn is_foreign(&self, file: &Path, my_id: Option<i64>) -> bool {
        let (Some(now), Some(my_id)) = (&self.in_zoo_cfg, my_id) else { return false };
        dynamic::is_foreign(file, ServerId(my_id), now)
    }

    /// The proposed configuration, if there is one that is newer than the committed one.
    pub(super) fn last_seen(&self, multi_address: bool) -> Result<Option<Membership>, ConfigError> {
        if self.proposed.is_empty() { Ok(None) } else { ensemble::parse(&self.proposed, multi_address).map(Some) }
    }

    /// This server's own `server.N` line. Normally it is in the committed configuration. While a reconfiguration is
    /// adding the server, only the proposed configuration has the line. Before the server is added and after it is
    /// removed, the line is kept in a comment of the dynamic file.
    pub(super) fn own(&self, my_id: i64, multi_address: bool) -> Result<Option<Own>, ConfigError> {
        let key = format!("server.{my_id}");
        let find = |lines: &[MemberLine]| lines.iter().find(|line| line.key == key).cloned();
        let is_committed = find(&self.committed);
        let comment = || {
            let file = self.file.as_ref()?;
            let (own, value) = dynamic::own_line(file)?;
            (own == key).then(|| MemberLine { key: own, value, place: Location::File(file.clone()) })
        };
        let defers_to_client_port = is_committed.is_none();
        let Some(line) = is_committed.or_else(|| find(&self.proposed)).or_else(comment) else { return Ok(None) };
        let member = ensemble::parse_member(ServerId(my_id), &line, multi_address)?;
        Ok(Some(Own { member, line, defers_to_client_port }))
    }

    /// Whether the committed configuration was saved in `dataDir` because zoo.cfg could not be updated. If so,
    /// `clientPort` in zoo.cfg may be outdated and contradict this server's `server.N` line.
    pub(super) const fn is_in_data_dir(&self) -> bool {
        self.is_in_data_dir
    }

    /// Returns the files in which the server saves the member list after a reconfiguration. If the command line lists
    /// members, the server leaves zoo.cfg unchanged and saves the list in `dataDir` instead. The reason is that a
    /// rewritten zoo.cfg would contradict the command line at the next start.
    pub(super) fn files(&self, settings: &mut Settings, zoo_cfg: Option<&Path>) -> ConfigFiles {
        match (zoo_cfg.map(Path::to_owned), settings.text("dynamicConfigFile")) {
            (Some(file), None) if !self.has_overrides => ConfigFiles::Static(file),
            (Some(file), Some(dynamic)) if !matches!(dynamic.place, Location::CommandLine | Location::Environment) => {
                ConfigFiles::Dynamic(file)
            }
            _ => ConfigFiles::None,
        }
    }
}

/// Returns the membership lines from zoo.cfg or from its `dynamicConfigFile`. If they come from the
/// `dynamicConfigFile`, also returns its path.
fn of_zoo_cfg(
    settings: &mut Settings,
    lines: Vec<MemberLine>,
) -> Result<(Vec<MemberLine>, Option<PathBuf>), ConfigError> {
    // If a key is repeated, the last value wins.
    let mut last: Vec<MemberLine> = Vec::new();
    for line in lines {
        last.retain(|earlier| earlier.key != line.key);
        last.push(line);
    }
    settings.text("version");
    let Some(dynamic) = settings.text("dynamicConfigFile") else { return Ok((last, None)) };
    if let Some(line) = last.iter().find(|line| line.key != "version") {
        return Err(ConfigError::new(
            ErrorKind::Conflict,
            "cannot be combined with dynamicConfigFile",
            format!("move it into {}", dynamic.value),
        )
        .key(&line.key)
        .at(Some(line.place.clone())));
    }
    // The file name ends with the version, in hexadecimal.
    let version = dynamic.value.rsplit_once('.').and_then(|(_, version)| i64::from_str_radix(version, 16).ok());
    let file = PathBuf::from(&dynamic.value);
    Ok((of_dynamic_file(&file, version)?, Some(file)))
}

fn of_dynamic_file(file: &Path, version: Option<i64>) -> Result<Vec<MemberLine>, ConfigError> {
    let (entries, _) = read_properties(file)?;
    let mut lines = Vec::new();
    for entry in entries {
        let place = Location::Line { file: file.to_owned(), line: entry.line };
        let key = entry.key.trim().to_owned();
        if !is_member_key(&key) || key == "version" {
            return Err(ConfigError::new(
                ErrorKind::Value,
                "does not belong in a dynamic configuration file",
                "keep server.N, group.N and weight.N there, and everything else in zoo.cfg",
            )
            .key(key)
            .at(Some(place)));
        }
        lines.retain(|earlier: &MemberLine| earlier.key != key);
        lines.push(MemberLine { key, value: entry.value.trim().to_owned(), place });
    }
    if let Some(version) = version {
        let place = Location::File(file.to_owned());
        lines.push(MemberLine { key: "version".to_owned(), value: format!("{version:x}"), place });
    }
    Ok(lines)
}

/// Returns the newest usable dynamic configuration file in `dataDir` that is newer than `version`, the configuration
/// version of zoo.cfg. Adds a notice to `settings` if it has to skip a newer file, for example because reconfiguration
/// is disabled.
fn saved_in_data_dir(
    settings: &mut Settings,
    in_data_dir: &Path,
    version: i64,
    is_enabled: bool,
    is_foreign: impl Fn(&Path) -> bool,
) -> Option<(i64, PathBuf)> {
    let mut files = dynamic::versions(in_data_dir);
    files.retain(|(saved, _)| *saved > version);
    files.sort_unstable();
    while let Some((newest, file)) = files.pop() {
        let text = if !is_enabled {
            "ignored because reconfigEnabled is false, although this file has newer members than zoo.cfg"
        } else if is_foreign(&file) {
            "ignored because zoo.cfg had other addresses when this file was saved; remove it"
        } else {
            return Some((newest, file));
        };
        settings.notices.push(Notice {
            kind: NoticeKind::Different,
            key: "server.N".to_owned(),
            place: Some(Location::File(file)),
            text: text.to_owned(),
        });
        if !is_enabled {
            break;
        }
    }
    None
}

/// Returns the newest proposed configuration, if it is newer than the committed one.
///
/// Old Apache servers can leave behind a `.dynamic.next` file that does not come from a reconfiguration. Before
/// ZOOKEEPER-3829, they wrote this file at the start of an epoch, even without `reconfigEnabled`, and never removed it.
/// Such a leftover file changes no members. It can be recognized by its version, which is a zxid with counter 0.
///
/// If the committed configuration has no version, this function ignores such a leftover file. Otherwise, the file
/// counts as a normal proposed configuration.
fn proposed<'a>(
    committed: &[MemberLine],
    places: impl Iterator<Item = &'a Path>,
) -> Result<Vec<MemberLine>, ConfigError> {
    let committed_version = ensemble::version_of(committed)?;
    let mut newest = (committed_version, Vec::new());
    for file in places.map(dynamic::next_file).filter(|file| file.exists()) {
        let (entries, _) = read_properties(&file)?;
        let lines = entries.into_iter().map(|entry| MemberLine {
            key: entry.key.trim().to_owned(),
            value: entry.value.trim().to_owned(),
            place: Location::Line { file: file.clone(), line: entry.line },
        });
        let lines: Vec<_> = lines.filter(|line| is_member_key(&line.key)).collect();
        let version = ensemble::version_of(&lines)?;
        let is_change = committed_version != 0 || Membership::is_reconfiguration(version);
        if version > newest.0 && is_change {
            newest = (version, lines);
        }
    }
    Ok(newest.1)
}
