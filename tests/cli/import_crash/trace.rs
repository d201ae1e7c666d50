//! Stops the real binary at every system call of its main thread, and records the folders that a power cut could leave.
//!
//! A power cut may keep or lose the changes made to a file or folder since its last `fsync`. One image (a copy of the
//! folders) is recorded for every combination of kept and lost changes. A rename between two folders is one change.
//!
//! The images always keep the changes to the storage layer's files in `zoo-1`, because that layer syncs through
//! io_uring, which ptrace cannot see. The test on the simulated disk covers lost and torn writes to those files.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Length and first bytes of each file, and `None` for each folder.
pub(crate) type Image = BTreeMap<PathBuf, Option<(u64, Vec<u8>)>>;

/// An image holds only this many bytes of each file. The test data is shorter, and the rest of a log segment is zeros.
const CONTENT_MAX: u64 = 32 << 10;

#[derive(Clone, PartialEq)]
enum Node {
    Folder(BTreeMap<OsString, u64>),
    File(u64, Vec<u8>),
}

/// The current and the last synced state of every file and folder, keyed by inode number.
#[derive(Default)]
struct Model {
    current: BTreeMap<u64, Node>,
    synced: BTreeMap<u64, Node>,
    /// Keeps every file open, so that the file system cannot reuse its inode number.
    open: BTreeMap<u64, File>,
}

impl Model {
    fn scan(&mut self, path: &Path, is_storage: bool) -> io::Result<u64> {
        let file = File::open(path)?;
        let metadata = file.metadata()?;
        let (node, empty) = if metadata.is_dir() {
            let mut names = BTreeMap::new();
            for entry in fs::read_dir(path)? {
                let name = entry?.file_name();
                // Lock and probe files hold no data.
                if name.as_encoded_bytes().starts_with(b".zoo-server.") {
                    continue;
                }
                match self.scan(&path.join(&name), name == "zoo-1" || is_storage) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    inode => _ = names.insert(name, inode?),
                }
            }
            (Node::Folder(names), Node::Folder(BTreeMap::new()))
        } else {
            let mut bytes = Vec::with_capacity(CONTENT_MAX as usize);
            (&file).take(CONTENT_MAX).read_to_end(&mut bytes)?;
            (Node::File(metadata.len(), bytes), Node::File(0, Vec::new()))
        };
        let inode = metadata.ino();
        let synced = self.synced.entry(inode).or_insert(empty);
        if is_storage {
            synced.clone_from(&node);
        }
        self.current.insert(inode, node);
        self.open.insert(inode, file);
        Ok(inode)
    }

    /// The pairs of folders between which a file has moved, unless both are synced since.
    fn renames(&self) -> Vec<(u64, u64)> {
        let entries = |nodes: &BTreeMap<u64, Node>| -> BTreeSet<(u64, u64)> {
            let folders = nodes.iter().filter_map(|(inode, node)| match node {
                Node::Folder(names) => Some((*inode, names)),
                Node::File(..) => None,
            });
            folders.flat_map(|(folder, names)| names.values().map(move |file| (*file, folder))).collect()
        };
        let (before, now) = (entries(&self.synced), entries(&self.current));
        let target = |file: u64| now.range((file, 0)..=(file, u64::MAX)).next().map(|(_, folder)| *folder);
        before.difference(&now).filter_map(|(file, from)| Some((*from, target(*file)?))).collect()
    }

    fn images(&self, root: &Path, inode: u64) -> impl Iterator<Item = Image> {
        let dirty: Vec<_> = self.current.keys().filter(|inode| self.current[inode] != self.synced[inode]).collect();
        let (combinations, renames) = (0..1u32 << dirty.len(), self.renames());
        let is_lost = move |reverted: u32, inode| {
            dirty.iter().position(|other| **other == inode).is_some_and(|bit| reverted & (1 << bit) != 0)
        };
        let is_atomic = {
            let is_lost = is_lost.clone();
            move |reverted: &u32| renames.iter().all(|(from, to)| is_lost(*reverted, *from) == is_lost(*reverted, *to))
        };
        combinations.filter(is_atomic).map(move |reverted| {
            let (mut image, mut pending) = (Image::new(), vec![(root.to_owned(), inode)]);
            while let Some((path, inode)) = pending.pop() {
                let nodes = if is_lost(reverted, inode) { &self.synced } else { &self.current };
                match &nodes[&inode] {
                    Node::File(len, bytes) => image.insert(path, Some((*len, bytes.clone()))),
                    Node::Folder(names) => {
                        pending.extend(names.iter().map(|(name, inode)| (path.join(name), *inode)));
                        image.insert(path, None)
                    }
                };
            }
            image
        })
    }
}

/// The number and the first argument of the system call at which a process is stopped.
fn system_call(pid: i32) -> (libc::c_long, u64) {
    let text = fs::read_to_string(format!("/proc/{pid}/syscall")).expect("a stopped process");
    let words: Vec<_> = text.split_whitespace().collect();
    (words[0].parse().expect("a number"), u64::from_str_radix(&words[1][2..], 16).expect("a number"))
}

/// The current state of a folder.
pub(crate) fn image(root: &Path) -> Image {
    let mut model = Model::default();
    let inode = model.scan(root, true).expect("scanned");
    model.images(root, inode).next().expect("nothing is unsynced")
}

/// Runs the command until it exits or opens a port. Returns each distinct state (image) in which a power cut during
/// that run could leave the command's working directory. Fails if ptrace is forbidden.
pub(crate) fn power_cuts(mut command: Command) -> io::Result<BTreeSet<Image>> {
    const READ_ONLY: [libc::c_long; 6] =
        [libc::SYS_read, libc::SYS_pread64, libc::SYS_statx, libc::SYS_getdents64, libc::SYS_close, libc::SYS_fcntl];
    let root = command.get_current_dir().expect("a working directory").to_owned();
    let mut model = Model::default();
    let inode = model.scan(&root, false).expect("scanned");
    model.synced.clone_from(&model.current);
    // SAFETY: the closure makes one system call without pointers, which is allowed between fork and exec.
    unsafe {
        command.pre_exec(|| match libc::ptrace(libc::PTRACE_TRACEME, 0, 0usize, 0usize) {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        });
    }
    let mut child = command.spawn()?;
    let pid = child.id().cast_signed();
    let mut images = BTreeSet::new();
    loop {
        let mut status = 0;
        // SAFETY: `status` is valid for the call.
        assert_eq!(unsafe { libc::waitpid(pid, &raw mut status, 0) }, pid);
        assert!(libc::WIFSTOPPED(status) && libc::WSTOPSIG(status) == libc::SIGTRAP, "status {status:#x}");
        let (call, argument) = system_call(pid);
        if !READ_ONLY.contains(&call) {
            model.scan(&root, false).expect("scanned");
            images.extend(model.images(&root, inode));
        }
        match call {
            libc::SYS_fsync | libc::SYS_fdatasync => {
                let inode = fs::metadata(format!("/proc/{pid}/fd/{argument}")).expect("an open file").ino();
                model.synced.extend(model.current.get(&inode).map(|node| (inode, node.clone())));
            }
            libc::SYS_listen | libc::SYS_exit_group => {
                child.kill().expect("killed");
                let output = child.wait_with_output().expect("ended");
                assert!(call == libc::SYS_listen || argument == 0, "{output:?}");
                return Ok(images);
            }
            _ => {}
        }
        // SAFETY: this request takes no pointers, and the process is our stopped child.
        assert_eq!(unsafe { libc::ptrace(libc::PTRACE_SYSCALL, pid, 0usize, 0usize) }, 0);
    }
}
