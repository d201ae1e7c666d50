//! Finds the ensemble's members at startup. They can be listed in zoo.cfg, or in the dynamic configuration file that
//! zoo.cfg names. A reconfiguration may also have saved them in `dataDir` (see [`dynamic`]).
//!
//! The server uses the newest committed configuration. It also loads a newer proposed configuration, if there is one.
//!
//! A saved file never overrules an edit. It applies only while the operator's list is the one that the file has
//! recorded, or has the same members as the file. This also keeps a server whose volume was copied to another machine
//! away from the original ensemble.

use std::path::{Path, PathBuf};

use zoo_core::ids::ServerId;
use zoo_core::quorum::{Member, Membership};

use super::ensemble::{self, MemberLine, is_member_key};
use super::key::{declare, key};
use super::properties_file::read_properties;
use super::settings::Settings;
use super::{ConfigError, ConfigFiles, ErrorKind, Location, Notice, NoticeKind, dynamic};

declare! {
    RECONFIG = key("reconfigEnabled").or("false").access().file_only();
    DYNAMIC_FILE = key("dynamicConfigFile").file_only();
}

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
    /// The dynamic file that zoo.cfg names.
    pub(super) named_file: Option<PathBuf>,
    /// The base path of `file` if that is in `dataDir`. If so, the members in zoo.cfg are out of date.
    pub(super) in_data_dir: Option<PathBuf>,
    /// Whether any members are listed on the command line or in the environment.
    has_overrides: bool,
}

/// The members in zoo.cfg, in the dynamic file that it names, or on the command line.
struct OperatorList {
    members: Membership,
    /// Whether the list says that this server is not a member. It then only tells the server whom to ask, so a change
    /// is not an edit of the membership. The Helm chart writes such a list at every start.
    is_seeds: bool,
}

impl OperatorList {
    fn is_unedited_since(&self, file: &Path) -> bool {
        self.is_seeds || dynamic::recorded_list(file).is_some_and(|list| list.to_text() == self.members.to_text())
    }

    /// Reads the committed configuration from a `file` in `dataDir`. `None` if it would overrule an edit of this list.
    fn saved_unless_edited(
        &self,
        settings: &mut Settings,
        version: i64,
        file: &Path,
    ) -> Result<Option<Vec<MemberLine>>, ConfigError> {
        let lines = of_dynamic_file(file, Some(version))?;
        if self.is_seeds || ensemble::parse(&lines, true)?.agrees_with(&self.members) {
            return Ok(Some(lines));
        }
        let is_unedited = self.is_unedited_since(file);
        notice(settings, file, if is_unedited { UNEDITED } else { EDITED });
        Ok(is_unedited.then_some(lines))
    }
}

/// The notice for a saved file that wins against the operator's list.
const UNEDITED: &str = "the server uses the members in this file, because the list in zoo.cfg has not changed since it \
    was saved. To use zoo.cfg instead, stop all members and remove this file on each";

/// The notice for a saved file that loses against the operator's list.
const EDITED: &str = "ignored, because this file was not saved with the member list that zoo.cfg has now";

/// This server's own `server.N` entry. It normally comes from the committed configuration. If that configuration does
/// not list this server, the entry comes from the proposed configuration or from a note on the dynamic file.
#[derive(Clone, Debug)]
pub(super) struct Own {
    pub(super) member: Member,
    pub(super) line: MemberLine,
    /// Whether the ports in zoo.cfg override the client addresses in `line`. This is true if `line` does not come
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
    ) -> Result<Self, ConfigError> {
        let has_overrides = lines.iter().any(|line| line.place == Location::CommandLine);
        let (committed, file) = of_zoo_cfg(settings, lines)?;
        // Ignore errors in the membership lines here. They are reported later, when the ensemble is parsed again.
        let in_zoo_cfg = ensemble::parse(&committed, true).ok().filter(|members| !members.members.is_empty());
        let mut read = Self {
            committed,
            in_zoo_cfg: in_zoo_cfg.clone(),
            named_file: file.clone(),
            file,
            has_overrides,
            ..Self::default()
        };
        let is_enabled = settings.boolean(RECONFIG)?;
        let Some(members) = in_zoo_cfg else { return Ok(read) };
        let list = OperatorList { members, is_seeds: read.file.as_deref().and_then(dynamic::own_line).is_some() };
        let in_data_dir = dynamic::in_data_dir(data_dir, zoo_cfg);
        let newer = dynamic::versions(&in_data_dir).into_iter().max().filter(|newest| newest.0 > list.members.version);
        if !is_enabled {
            let text = "ignored because reconfigEnabled is false, although this file has newer members than zoo.cfg";
            newer.iter().for_each(|(_, file)| notice(settings, file, text));
            return Ok(read);
        }
        if let Some((version, file)) = &newer
            && let Some(saved) = list.saved_unless_edited(settings, *version, file)?
        {
            read.committed = saved;
            read.file = Some(file.clone());
            read.in_data_dir = Some(in_data_dir.clone());
        }
        // A save writes `.next` first, and may then move zoo.cfg on to a later version. Apache records no list, and
        // reads `.next` only if zoo.cfg names a dynamic file.
        let is_from_earlier_version = |file: &Path| {
            newer.is_none() && dynamic::recorded_list(file).map_or(0, |list| list.version) < list.members.version
        };
        let applies =
            |file: &Path| read.is_in_data_dir() || list.is_unedited_since(file) || is_from_earlier_version(file);
        read.proposed = proposed(settings, &read.committed, zoo_cfg.into_iter().chain([&*in_data_dir]), applies)?;
        Ok(read)
    }

    /// The proposed configuration, if there is one that is newer than the committed one.
    pub(super) fn last_seen(&self, multi_address: bool) -> Result<Option<Membership>, ConfigError> {
        if self.proposed.is_empty() { Ok(None) } else { ensemble::parse(&self.proposed, multi_address).map(Some) }
    }

    /// This server's own `server.N` line. Normally it is in the committed configuration. While a reconfiguration is
    /// adding the server, only the proposed configuration has the line. Before the server is added and after it is
    /// removed, the line is kept in a note on the dynamic file.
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
        self.in_data_dir.is_some()
    }

    /// Whether the committed configuration is from a dynamic file, in `dataDir` or elsewhere.
    pub(super) const fn is_dynamic(&self) -> bool {
        self.file.is_some()
    }

    /// Returns the files in which the server saves the member list after a reconfiguration. If the command line lists
    /// members, the server leaves zoo.cfg unchanged and saves the list in `dataDir` instead. The reason is that a
    /// rewritten zoo.cfg would contradict the command line at the next start.
    pub(super) fn files(&self, settings: &mut Settings, zoo_cfg: Option<&Path>) -> ConfigFiles {
        match (zoo_cfg.map(Path::to_owned), settings.text(DYNAMIC_FILE)) {
            (Some(file), None) if !self.has_overrides => ConfigFiles::Static(file),
            (Some(file), Some(dynamic))
                if !matches!(dynamic.place, Location::CommandLine | Location::Environment(_)) =>
            {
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
    settings.text(ensemble::VERSION);
    let Some(dynamic) = settings.text(DYNAMIC_FILE) else { return Ok((last, None)) };
    if let Some(line) = last.iter().find(|line| line.key != "version") {
        return Err(ConfigError::new(
            ErrorKind::Conflict,
            "cannot be combined with dynamicConfigFile",
            format!(
                "to change the members, delete the line dynamicConfigFile; to keep those in {}, delete this line",
                dynamic.value
            ),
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

fn notice(settings: &mut Settings, file: &Path, text: &str) {
    settings.notices.push(Notice {
        kind: NoticeKind::Different,
        key: "server.N".to_owned(),
        place: Some(Location::File(file.to_owned())),
        text: text.to_owned(),
    });
}

/// Returns the newest proposed configuration that `applies`, if it is newer than the committed one.
///
/// Ignores the proposal that gives a hand-written list its first version, because it changes no members. That version
/// is a zxid with counter 0.
fn proposed<'a>(
    settings: &mut Settings,
    committed: &[MemberLine],
    places: impl Iterator<Item = &'a Path>,
    applies: impl Fn(&Path) -> bool,
) -> Result<Vec<MemberLine>, ConfigError> {
    let committed_version = ensemble::version_of(committed)?;
    let mut newest = (committed_version, Vec::new());
    let mut files: Vec<_> = places.map(dynamic::next_file).filter(|file| file.exists()).collect();
    files.dedup();
    for file in files {
        let (entries, _) = read_properties(&file)?;
        let lines = entries.into_iter().map(|entry| MemberLine {
            key: entry.key.trim().to_owned(),
            value: entry.value.trim().to_owned(),
            place: Location::Line { file: file.clone(), line: entry.line },
        });
        let lines: Vec<_> = lines.filter(|line| is_member_key(&line.key)).collect();
        let version = ensemble::version_of(&lines)?;
        let is_change = Membership::is_reconfiguration(version);
        if version <= newest.0 || committed_version == 0 && !is_change {
            continue;
        }
        if !applies(&file) {
            notice(settings, &file, EDITED);
            continue;
        }
        if is_change {
            let text = "a reconfiguration is pending, so an election also needs a quorum of these members";
            notice(settings, &file, text);
        }
        newest = (version, lines);
    }
    Ok(newest.1)
}
