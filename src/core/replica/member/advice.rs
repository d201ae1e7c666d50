//! Builds the shell commands that log messages suggest to the operator.

use std::path::{Path, PathBuf};

use crate::ids::ServerId;
use crate::storage::engine::KEPT_SUFFIX;

/// The folders as readable text.
pub(super) fn names(folders: &[PathBuf]) -> String {
    folders.iter().map(|folder| folder.display().to_string()).collect::<Vec<_>>().join(", ")
}

/// A path, quoted for a shell if necessary.
fn quoted(path: &Path) -> String {
    let path = path.display().to_string();
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-".contains(&byte);
    if path.bytes().all(is_plain) { path } else { format!("'{}'", path.replace('\'', r"'\''")) }
}

/// Builds a shell command that recovers this member's old data after the leader's snapshot has replaced that data. The
/// command copies the old files, kept as `*.replaced`, to a new folder. Returns the `dataDir` value for using the
/// copies, and the command.
///
/// The command uses no double quotes. The log would escape them, and the operator could then not paste the command.
fn restore_command(folders: &[PathBuf]) -> Option<(PathBuf, String)> {
    let first = folders.first()?;
    let data_dir = first.parent()?.join("restored");
    let target = quoted(&data_dir.join(first.file_name()?));
    let folders = folders.iter().map(|folder| quoted(&folder.join(""))).collect::<Vec<_>>().join(" ");
    let copy = format!("find {folders} -maxdepth 1 -name '*{KEPT_SUFFIX}' -exec cp {{}} {target} ';'");
    let rename = format!("for f in *{KEPT_SUFFIX}; do mv $f ${{f%{KEPT_SUFFIX}}}; done");
    let command = format!("mkdir -p {target} && {copy} && (cd {target} && {rename})");
    Some((data_dir, command))
}

/// Tells the operator that the leader's snapshot replaces this member's data. The line says that the old files are
/// kept, and explains how to inspect them.
pub(super) fn log_kept_files(folders: &[PathBuf]) {
    let Some((data_dir, command)) = restore_command(folders) else { return };
    tracing::info!(
        target: "ensemble",
        folder = names(folders), command, copies_to = %data_dir.display(),
        "replacing this member's data with the leader's snapshot; no action is needed if it was only behind. The old \
         files are kept as *.replaced until two more snapshots are written or the disk is full. To inspect them, copy \
         them with the command shown here, then start a standalone server with the `copies_to` path as its dataDir"
    );
}

pub(super) fn log_unlisted(leader: ServerId) {
    tracing::warn!(
        target: "ensemble",
        leader = leader.0,
        "no voter lists this server, so it waits and gets no data. To add it, run reconfig, or restart a voter with this \
         server's line in its zoo.cfg"
    );
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::process::Command;

    use super::*;

    fn paths(folders: &[&str]) -> Vec<PathBuf> {
        folders.iter().map(PathBuf::from).collect()
    }

    #[test]
    fn the_log_shows_a_command_without_escapes() {
        let folders = paths(&["/my data/zoo-1", "/log/zoo-1"]);
        let command = restore_command(&folders).unwrap().1;
        assert_eq!(format!("{command:?}"), format!("\"{command}\""));
    }

    #[test]
    fn a_shell_restores_what_was_replaced_under_its_old_names() {
        let dir = tempfile::tempdir().unwrap();
        let folders = ["it's data/zoo-1", "log/zoo-1", "empty/zoo-1"].map(|name| dir.path().join(name));
        folders.iter().for_each(|folder| fs::create_dir_all(folder).unwrap());
        fs::write(folders[0].join("snapshot.0000000000000005.replaced"), "old").unwrap();
        fs::write(folders[0].join("snapshot.0000000100000005"), "new").unwrap();
        fs::write(folders[1].join("log.0000000000000001.replaced"), "old").unwrap();
        let (data_dir, command) = restore_command(&folders).unwrap();
        assert_eq!(data_dir, dir.path().join("it's data/restored"));
        let output = Command::new("sh").args(["-c", &command]).output().unwrap();
        assert!(output.status.success() && output.stderr.is_empty(), "{command}: {output:?}");
        let mut files: Vec<_> = fs::read_dir(data_dir.join("zoo-1"))
            .unwrap()
            .map(|entry| entry.unwrap())
            .map(|entry| (entry.file_name().into_string().unwrap(), fs::read_to_string(entry.path()).unwrap()))
            .collect();
        files.sort();
        let expected =
            ["log.0000000000000001", "snapshot.0000000000000005"].map(|name| (name.to_owned(), "old".to_owned()));
        assert_eq!(files, expected);
    }
}
