//! Persistence of ensemble configurations that change at runtime. The files are next to zoo.cfg, as with Apache's
//! server, so either server can start from the other's files.
//!
//! | file | contents |
//! |---|---|
//! | `zoo.cfg` | the static settings, and `dynamicConfigFile=` with the path of the file below |
//! | `zoo.cfg.dynamic.<version>` | the committed configuration: `server.N`, `group.N`, `weight.N`; the version is hexadecimal |
//! | `zoo.cfg.dynamic.next` | a newer proposed configuration with its version; removed when it is committed |
//! | `zoo.cfg.bak` | a copy of zoo.cfg, made at a start as long as zoo.cfg itself lists the members |
//!
//! The server rewrites zoo.cfg when the first reconfiguration is committed. The rewrite removes the `server.N` lines
//! and the other membership lines. It also removes each client port for which this server's `server.N` line has an
//! address.
//!
//! The rewrite keeps all other lines. That includes the comments, which Apache would drop. If this server's own line had
//! a wildcard host, the rewrite adds `quorumListenOnAllIPs=true`, because the shared configuration names a real host.
//!
//! Each file is written under a temporary name, synced and renamed. The corresponding code in Apache is
//! `QuorumPeerConfig.writeDynamicConfig`, `editStaticConfig` and `backupOldConfig`.
//!
//! # Where zoo.cfg cannot be changed
//!
//! In containers, zoo.cfg is often in a read-only folder. The server then saves the two `zoo.cfg.dynamic.*` files in
//! `dataDir` instead, under the same names. At startup it looks in both folders, and uses the newer configuration.
//!
//! If zoo.cfg is a symbolic link, the server always saves a copy of the committed configuration in `dataDir`. The
//! reason is that the link's target may be replaced at any time. Kubernetes does this when it updates a ConfigMap.
//!
//! # An operator's edit
//!
//! A saved file must not overrule a later edit of the members. So `.next` and the files in `dataDir` also record the
//! list that zoo.cfg had when they were written ([`IN_ZOO_CFG`]). `members` compares that list with the current one.
//!
//! # A crash between two operations
//!
//! The order of the file operations guarantees that a restart finds every configuration that this server has
//! acknowledged, either as committed or as proposed.
//!
//! A server needs the addresses in its own `server.N` line to start. The committed configuration lacks that line if the
//! server has not joined yet, or was removed. A note then stores the line ([`NOT_A_MEMBER`]).
//!
//! # Notes
//!
//! A file next to zoo.cfg has exactly the lines that Apache writes, so its notes are in a file of their own ([`notes`]).
//! In `dataDir`, where Apache has no such files, they are comments.

mod copies;
mod notes;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use zoo_core::quorum::{Member, Membership};
use zoo_runtime::os::fs::files;
use zoo_runtime::server::options::ConfigStore;

use self::copies::Copies;
use super::error::Location;
use super::my_id::MY_ID;
use super::properties::{self, escaped};
use crate::text_file::{self, Charset};

/// Where reconfigurations save the membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfigFiles {
    /// The membership is saved in `dataDir`. This applies if there is no zoo.cfg, or if the command line lists the
    /// members.
    None,
    /// The membership is listed in this zoo.cfg. The first reconfiguration moves it to a dynamic file.
    Static(PathBuf),
    /// The membership is saved in a dynamic file, to which zoo.cfg points. This variant holds the path of zoo.cfg.
    Dynamic(PathBuf),
}

impl ConfigFiles {
    /// The zoo.cfg that a reconfiguration may rewrite.
    fn path(&self) -> Option<&Path> {
        match self {
            Self::None => None,
            Self::Static(file) | Self::Dynamic(file) => Some(file),
        }
    }
}

/// Prefix of a note on a dynamic file. The note stores this server's own `server.N` line while this server is not
/// in the configuration. The server still needs the addresses from that line at startup.
const NOT_A_MEMBER: &str = "# not a member: ";

/// Prefix of the notes on a dynamic file that hold a copy of zoo.cfg's member list, with its version. The copy
/// is made when the dynamic file is written. At startup, it shows whether the operator has edited the list since.
const IN_ZOO_CFG: &str = "# in zoo.cfg: ";

/// The line in zoo.cfg that takes the place of a wildcard host.
const LISTEN_ON_ALL: &str = "quorumListenOnAllIPs=true";

/// Base name of the dynamic files if the server has no zoo.cfg.
const NAME_DEFAULT: &str = "zoo.cfg";

/// Saves one server's committed and proposed configurations in dynamic files.
#[derive(Debug)]
pub(super) struct DynamicFiles {
    /// The path of zoo.cfg, or `None` if reconfigurations must not change that file.
    static_file: Option<PathBuf>,
    /// The base path of the dynamic files in `dataDir`, for example `<dataDir>/zoo.cfg`. Each file's path is this path
    /// plus a suffix.
    in_data_dir: PathBuf,
    /// The list that the copy in `dataDir` records if zoo.cfg is a symbolic link. It is the operator's last list, not
    /// one that the server has written, because a new target of the link would have that list again.
    in_link_target: Option<Membership>,
    /// The result of [`has_wildcard`] at startup.
    has_wildcard: bool,
    /// The file that zoo.cfg named at startup.
    named_file: Option<PathBuf>,
    saved: Mutex<Saved>,
}

/// Describes the configurations that are saved on disk. `committed` is the version of the committed configuration, and
/// `last_seen` is the version of the proposed one. `own` is this server's `server.N` line, from the newest
/// configuration that lists this server.
#[derive(Debug)]
struct Saved {
    own: Member,
    committed: i64,
    last_seen: Option<i64>,
    /// The members in zoo.cfg, or in the dynamic file that it names.
    in_zoo_cfg: Option<Membership>,
    copies: Copies,
}

impl Saved {
    /// Whether `committed` replaces a hand-written list that names this server, and changes that list.
    fn overrules_zoo_cfg(&self, committed: &Membership) -> bool {
        let differs = |list: &Membership| list.members.contains_key(&self.own.id) && !list.agrees_with(committed);
        self.committed == 0 && self.in_zoo_cfg.as_ref().is_some_and(differs)
    }
}

/// The path of zoo.cfg with `suffix` appended.
fn beside(static_file: &Path, suffix: &str) -> PathBuf {
    let mut name = static_file.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// Returns the base path for dynamic configuration files that cannot be written next to zoo.cfg. The base path is
/// `dataDir` plus the file name of zoo.cfg, for example `/data/zoo.cfg`. The caller appends a suffix to it, as in
/// `/data/zoo.cfg.dynamic.next`.
pub(super) fn in_data_dir(data_dir: &Path, static_file: Option<&Path>) -> PathBuf {
    data_dir.join(static_file.and_then(Path::file_name).unwrap_or_else(|| NAME_DEFAULT.as_ref()))
}

/// The path of the file that holds the proposed configuration.
pub(super) fn next_file(static_file: &Path) -> PathBuf {
    beside(static_file, ".dynamic.next")
}

/// The path of the file that holds the committed configuration with this version.
fn committed_file(static_file: &Path, version: i64) -> PathBuf {
    beside(static_file, &format!(".dynamic.{version:x}"))
}

/// Lists the dynamic configuration files in the folder of `static_file`, each with the version from its file name.
pub(super) fn versions(static_file: &Path) -> Vec<(i64, PathBuf)> {
    let prefix = beside(Path::new(static_file.file_name().unwrap_or_default()), ".dynamic.");
    let entries = fs::read_dir(folder_of(static_file)).into_iter().flatten().flatten();
    let version = |path: PathBuf| {
        let name = path.file_name()?.to_str()?;
        let version = i64::from_str_radix(name.strip_prefix(prefix.to_str()?)?, 16).ok()?;
        Some((version, path))
    };
    entries.filter_map(|entry| version(entry.path())).collect()
}

/// The list that zoo.cfg had when this dynamic file was written. `None` if the file does not say, as with Apache's.
pub(super) fn recorded_list(file: &Path) -> Option<Membership> {
    let text = read_with_notes(file)?;
    let lines: Vec<&str> = text.lines().filter_map(|line| line.strip_prefix(IN_ZOO_CFG)).collect();
    Membership::parse_text(&lines.join("\n")).ok().filter(|_| !lines.is_empty())
}

fn read_with_notes(file: &Path) -> Option<String> {
    Some(read(file).ok()? + &notes::current(file).and_then(|notes| read(&notes).ok()).unwrap_or_default())
}

/// Writes a file next to zoo.cfg. Each line of `notes` begins with a line break.
fn write_with_notes(file: &Path, text: &str, notes: &[u8]) -> Result<(), String> {
    let content = text_file::encode(text);
    if !notes.is_empty() {
        write(&notes::path(file, &content), notes)?;
    }
    write(file, &content).inspect(|()| notes::remove_outdated(file))
}

/// `text`, followed by the notes that [`recorded_list`] reads.
fn with_list(text: &str, in_zoo_cfg: Option<&Membership>) -> Vec<u8> {
    let list = in_zoo_cfg.map(Membership::to_text).unwrap_or_default();
    text_file::encode(&list.lines().fold(text.to_owned(), |text, line| text + "\n" + IN_ZOO_CFG + line))
}

/// Records the current list in the files in `dataDir` from which the server has started. The operator may have changed
/// the list to agree with them. A later return to the old list would otherwise not look like an edit.
pub(super) fn record_list(in_data_dir: &Path, version: i64, in_zoo_cfg: &Membership) -> Result<(), String> {
    for file in [next_file(in_data_dir), committed_file(in_data_dir, version)] {
        if recorded_list(&file).is_some_and(|list| list.to_text() != in_zoo_cfg.to_text()) {
            let text = read(&file)?;
            let lines: Vec<&str> = text.lines().filter(|line| !line.starts_with(IN_ZOO_CFG)).collect();
            write(&file, &with_list(&lines.join("\n"), Some(in_zoo_cfg)))?;
        }
    }
    Ok(())
}

/// Returns the key and value of this server's own `server.N` line, if a note on the dynamic file stores that line.
/// The file has such a note (`# not a member:`) only while this server is not part of the configuration.
pub(super) fn own_line(file: &Path) -> Option<(String, String)> {
    let text = read_with_notes(file)?;
    let (key, value) = text.lines().find_map(|line| line.strip_prefix(NOT_A_MEMBER))?.split_once('=')?;
    Some((key.to_owned(), value.to_owned()))
}

impl DynamicFiles {
    /// Creates the store at startup. `committed` is the committed configuration, and `last_seen` is the proposed one.
    /// `own` is this server's `server.N` line, taken from one of the two. If neither lists this server, the line comes
    /// from an earlier configuration.
    pub(super) fn new(
        files: &ConfigFiles,
        data_dir: &Path,
        own: Member,
        committed: &Membership,
        last_seen: Option<&Membership>,
        in_zoo_cfg: Option<&Membership>,
    ) -> Self {
        let static_file = files.path().map(Path::to_owned);
        let last_seen = last_seen.map(|last_seen| last_seen.version);
        let has_wildcard = has_wildcard(&own, in_zoo_cfg);
        let saved = Saved {
            own,
            committed: committed.version,
            last_seen,
            in_zoo_cfg: in_zoo_cfg.cloned(),
            copies: Copies::default(),
        };
        let in_data_dir = in_data_dir(data_dir, static_file.as_deref());
        let in_link_target =
            recorded_list(&committed_file(&in_data_dir, committed.version)).or_else(|| in_zoo_cfg.cloned());
        Self { static_file, in_data_dir, in_link_target, has_wildcard, named_file: None, saved: Mutex::new(saved) }
    }

    /// Takes the copies for [`ConfigStore::restore_lost`]. zoo.cfg names `named_file`.
    pub(super) fn with_copies(mut self, named_file: Option<PathBuf>) -> Self {
        self.named_file = named_file;
        self.take_copies(&mut self.saved());
        self
    }

    fn saved(&self) -> MutexGuard<'_, Saved> {
        self.saved.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn take_copies(&self, saved: &mut Saved) {
        let places = || self.static_file.iter().chain([&self.in_data_dir]);
        let committed = places().map(|place| committed_file(place, saved.committed));
        let next = places().map(|place| next_file(place)).filter(|_| saved.last_seen.is_some());
        // Once zoo.cfg names a later file, the operator may remove this one.
        let is_replaced = self.static_file.iter().any(|place| committed_file(place, saved.committed).exists());
        let files: Vec<_> = committed.chain(next).chain(self.named_file.clone().filter(|_| !is_replaced)).collect();
        let notes: Vec<_> = files.iter().filter_map(|file| notes::current(file)).collect();
        saved.copies.take(notes.into_iter().chain(files).chain([self.in_data_dir.with_file_name(MY_ID)]));
    }

    fn save_last_seen(&self, last_seen: &Membership, saved: &Saved) -> Result<(), String> {
        let (text, list) = (lines_of(last_seen, true), saved.in_zoo_cfg.as_ref());
        let save = |static_file: &Path, is_zoo_cfg| {
            let file = next_file(static_file);
            if is_zoo_cfg {
                write_with_notes(&file, &text, &with_list("", list))
            } else {
                write(&file, &with_list(&text, list))
            }
        };
        self.save_somewhere(save).map(drop)
    }

    /// Removes the file of the proposed configuration. A failure is only logged, because a leftover file does little
    /// harm. At worst, the server loads the outdated proposal at its next start. It then requires a quorum in both the
    /// committed and the proposed configuration, until it learns which one applies.
    fn forget_last_seen(&self) {
        for static_file in self.static_file.iter().chain([&self.in_data_dir]) {
            let file = next_file(static_file);
            // On a read-only file system, removing a missing file fails with EROFS.
            if !file.exists() {
                continue;
            }
            match remove(&file) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    tracing::warn!(
                        target: "ensemble",
                        file = %file.display(), %error,
                        "cannot remove an outdated reconfig file; the server may load it at the next start. Delete \
                         the file manually"
                    );
                }
                _ => notes::remove_outdated(&file),
            }
        }
    }

    fn save_committed(&self, membership: &Membership, saved: &mut Saved) -> Result<(), String> {
        let Saved { own, in_zoo_cfg, .. } = saved;
        let is_member = membership.members.get(&own.id).map(|member| own.clone_from(member)).is_some();
        let note = if is_member { String::new() } else { format!("\n{NOT_A_MEMBER}server.{}={own}", own.id.0) };
        let lines = lines_of(membership, false);
        let text = format!("{lines}{note}");
        let dynamic = |static_file: &Path| committed_file(static_file, membership.version);
        let unchanged = self.save_somewhere(|static_file, is_zoo_cfg| {
            let file = dynamic(static_file);
            if !is_zoo_cfg {
                return write(&file, &with_list(&text, in_zoo_cfg.as_ref()));
            }
            write_with_notes(&file, &lines, &text_file::encode(&note))?;
            point_to(static_file, &file, is_member.then_some(&*own), self.has_wildcard)
        })?;
        if unchanged.is_none() {
            *in_zoo_cfg = Some(membership.clone());
        }
        let copy = dynamic(&self.in_data_dir);
        if let Some(reason) = unchanged {
            tracing::warn!(
                target: "ensemble",
                file = %copy.display(), reason,
                "cannot save the dynamic configuration next to zoo.cfg, saved it in dataDir instead; the server will \
                 read it from there on restart"
            );
        } else if self.static_file.as_deref().is_some_and(Path::is_symlink)
            && let Err(error) = write(&copy, &with_list(&text, self.in_link_target.as_ref()))
        {
            tracing::warn!(
                target: "ensemble",
                %error,
                "cannot back up the dynamic configuration file to dataDir. Its only copy is in the folder that the \
                 zoo.cfg symlink points into; do not replace that folder"
            );
        }
        let real = |file: &Path| fs::canonicalize(folder_of(file)).ok();
        let is_beside = self.static_file.as_deref().is_some_and(|file| real(file) == real(&self.in_data_dir));
        // A file with a higher version is from before an edit. It would hide the new file at the next start.
        let needed = [Some(membership.version), in_zoo_cfg.as_ref().map(|list| list.version)];
        let others = versions(&self.in_data_dir).into_iter().filter(|(version, _)| !needed.contains(&Some(*version)));
        for (_, file) in others.filter(|_| !is_beside) {
            // After a failure, the next start reports the file if it is in the way.
            let _ = remove(&file);
        }
        Ok(())
    }

    /// Calls `save` to write into the folder of zoo.cfg. If that fails, calls `save` again to write into `dataDir`.
    /// Returns `Ok(None)` if the first attempt succeeded. After a fallback to `dataDir`, returns `Ok(Some(reason))`
    /// with the reason for the fallback.
    ///
    /// The second argument of `save` says whether `save` may change zoo.cfg. It is true only for the first attempt.
    fn save_somewhere(&self, save: impl Fn(&Path, bool) -> Result<(), String>) -> Result<Option<String>, String> {
        let reason = match self.static_file.as_deref().map(|zoo_cfg| save(zoo_cfg, true)) {
            Some(Ok(())) => return Ok(None),
            Some(Err(reason)) => reason,
            None => "zoo.cfg does not define the members".to_owned(),
        };
        save(&self.in_data_dir, false).map_err(|error| format!("{reason}; {error}"))?;
        Ok(Some(reason))
    }
}

impl ConfigStore for DynamicFiles {
    fn save(&self, committed: &Membership, last_seen: Option<&Membership>) -> Result<(), String> {
        let mut saved = self.saved();
        // Save the proposed configuration (`last_seen`) before the committed one. If the server crashes between the two
        // writes, it then still knows both configurations when it restarts.
        let version = last_seen.map(|last_seen| last_seen.version);
        if let Some(last_seen) = last_seen
            && version != saved.last_seen
        {
            self.save_last_seen(last_seen, &saved)?;
            saved.last_seen = version;
        }
        if committed.version > saved.committed {
            let is_overruled = saved.overrules_zoo_cfg(committed);
            self.save_committed(committed, &mut saved)?;
            if is_overruled {
                tracing::warn!(
                    target: "ensemble",
                    members = %committed.to_text().replace('\n', " "),
                    "the ensemble's member list differs from the one in zoo.cfg, using the ensemble's. This is normal \
                     for a server that joins. To change the list, use reconfig, or stop all members and edit every \
                     zoo.cfg"
                );
            }
            saved.committed = committed.version;
        }
        if version.is_none() {
            self.forget_last_seen();
            saved.last_seen = None;
        }
        self.take_copies(&mut saved);
        Ok(())
    }

    fn restore_lost(&self) -> bool {
        self.saved().copies.restore(write)
    }
}

/// Whether the operator has given this server a wildcard host, in its current line or in the one in zoo.cfg.
pub(super) fn has_wildcard(own: &Member, in_zoo_cfg: Option<&Membership>) -> bool {
    own.has_wildcard() || in_zoo_cfg.and_then(|members| members.members.get(&own.id)).is_some_and(Member::has_wildcard)
}

/// Edits zoo.cfg so that it names `dynamic` as its dynamic configuration file. `own` is this server's `server.N` line
/// in `dynamic`.
fn point_to(static_file: &Path, dynamic: &Path, own: Option<&Member>, has_wildcard: bool) -> Result<(), String> {
    let erase = Erase {
        client: own.is_some_and(|member| member.client.is_some()),
        secure_client: own.is_some_and(|member| member.secure_client.is_some()),
    };
    let place = Location::File(static_file.to_owned());
    let mut text = read(static_file)?;
    if has_wildcard && !natural_lines(&text).iter().any(|line| line.trim_ascii() == LISTEN_ON_ALL) {
        text.push_str(&format!("\n# This server's server.N line had a wildcard address.\n{LISTEN_ON_ALL}\n"));
    }
    let dynamic = fs::canonicalize(dynamic).map_err(|error| format!("{}: {error}", dynamic.display()))?;
    let edited = edit_static(&text, &dynamic, erase).map_err(|error| format!("{place}: {error}"))?;
    write(static_file, &text_file::encode(&edited))
}

/// The client port lines to remove from zoo.cfg, because the dynamic configuration replaces them.
#[derive(Clone, Copy)]
struct Erase {
    client: bool,
    secure_client: bool,
}

impl Erase {
    fn erases(self, key: &str) -> bool {
        ["server.", "group", "weight", "dynamicConfigFile", "peerType"].iter().any(|prefix| key.starts_with(prefix))
            && !matches!(key, "server.principal" | "server.realm")
            || self.client && matches!(key, "clientPort" | "clientPortAddress")
            || self.secure_client && matches!(key, "secureClientPort" | "secureClientPortAddress")
    }
}

/// Returns the contents of zoo.cfg with the member lines removed and the path of the dynamic file added.
fn edit_static(text: &str, dynamic: &Path, erase: Erase) -> Result<String, properties::MalformedEscape> {
    let mut edited = without_members(text, erase)?;
    edited.push_str(&format!("dynamicConfigFile={}\n", escaped(&dynamic.to_string_lossy())));
    Ok(edited)
}

/// Replaces the member lines of zoo.cfg. Keeps all other lines.
pub(super) fn list_in_static(static_file: &Path, membership: &Membership) -> Result<(), String> {
    let place = Location::File(static_file.to_owned());
    let erase = Erase { client: false, secure_client: false };
    let mut edited = without_members(&read(static_file)?, erase).map_err(|error| format!("{place}: {error}"))?;
    edited.push_str(&format!("{}\n", lines_of(membership, false)));
    write(static_file, &text_file::encode(&edited))
}

/// Returns the contents of zoo.cfg without the member lines. The last line is complete.
fn without_members(text: &str, erase: Erase) -> Result<String, properties::MalformedEscape> {
    let mut lines = natural_lines(text);
    for entry in properties::parse(text)? {
        if erase.erases(entry.key.trim()) {
            for line in lines.iter_mut().take(entry.last_line).skip(entry.line - 1) {
                *line = "";
            }
        }
    }
    let mut edited = lines.concat();
    if !edited.is_empty() && !edited.ends_with(['\n', '\r']) {
        edited.push('\n');
    }
    Ok(edited)
}

/// Splits a file into lines, keeping the line endings.
fn natural_lines(mut text: &str) -> Vec<&str> {
    let mut lines = Vec::new();
    while let Some(end) = text.find(['\n', '\r']) {
        let len = end + if text[end..].starts_with("\r\n") { 2 } else { 1 };
        lines.push(&text[..len]);
        text = &text[len..];
    }
    if !text.is_empty() {
        lines.push(text);
    }
    lines
}

/// Formats a configuration as Apache does, with the lines in lexical order. `with_version` adds the `version=` line.
/// The `.next` file needs that line, because its name does not contain the version.
fn lines_of(membership: &Membership, with_version: bool) -> String {
    let text = membership.to_text();
    let mut lines: Vec<String> =
        text.lines().filter(|line| with_version || !line.starts_with("version=")).map(escaped).collect();
    lines.sort_unstable();
    lines.join("\n")
}

fn read(file: &Path) -> Result<String, String> {
    text_file::read(file, Charset::Latin1).map_err(|error| format!("{}: cannot be read: {error}", file.display()))
}

/// Replaces a file atomically and durably. Preserves symbolic links and permissions.
fn write(file: &Path, bytes: &[u8]) -> Result<(), String> {
    write_as(file, bytes, 0o666)
}

fn write_as(file: &Path, bytes: &[u8], mode: u32) -> Result<(), String> {
    files::replace(file, bytes, mode, proceed)
        .map_err(|error| format!("{}: cannot be written: {error}", file.display()))
}

/// Removes a file, durably.
fn remove(file: &Path) -> io::Result<()> {
    proceed().and_then(|()| files::remove(file))
}

fn folder_of(file: &Path) -> &Path {
    file.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or_else(|| Path::new("."))
}

/// Every file change asks here first, so that tests can simulate a crash between any two changes.
fn proceed() -> io::Result<()> {
    #[cfg(test)]
    tests::check_crash_point()?;
    Ok(())
}

/// Copies zoo.cfg before its member lines change. An earlier `zoo.cfg.bak` may be the operator's, so other contents go to
/// `zoo.cfg.bak.2` and so on.
pub(super) fn back_up(static_file: &Path) -> Result<(), String> {
    let bytes = fs::read(static_file).map_err(|error| format!("{}: cannot be read: {error}", static_file.display()))?;
    let numbered = (2..).map(|number: u32| format!(".bak.{number}"));
    for file in std::iter::once(".bak".to_owned()).chain(numbered).map(|end| beside(static_file, &end)) {
        if fs::symlink_metadata(&file).is_err() {
            // The file may have passwords.
            return write_as(&file, &bytes, 0o600);
        } else if fs::read(&file).is_ok_and(|present| present == bytes) {
            break;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
