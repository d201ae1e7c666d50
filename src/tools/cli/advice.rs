//! Advice for the operator when the server fails to start.

use std::fmt::Display;
use std::io;

use zoo_core::storage::StorageError;
use zoo_core::storage::disk::DiskError;
use zoo_runtime::rt::listener::BindError;
use zoo_runtime::rt::ring::OpenError;
use zoo_runtime::server::node::StartError;

use super::failure::Failure;
use super::summary::folders;
use super::{EXIT_ADMIN_PORT, EXIT_DATA, EXIT_FAILED};
use crate::config::{Config, READ_ONLY_ADVICE};
use crate::http::{self, Interface};

/// Returns the message and exit code for a failed start.
pub(super) fn start_failed(error: &StartError, config: &Config) -> Failure {
    let (code, place, advice) = match error {
        StartError::Bind(error) => (EXIT_FAILED, None, Some(bind(error).to_owned())),
        StartError::Folder(OpenError::Backend(_)) | StartError::Executor(_) | StartError::Thread(_) => {
            (EXIT_FAILED, None, None)
        }
        // No location is added, because these errors already name the folder.
        StartError::Folder(error) => (EXIT_DATA, None, folder(error).map(str::to_owned)),
        StartError::Storage(error) => (EXIT_DATA, Some(folders(config)), Some(storage(error, config))),
    };
    Failure::new(code, error, place.as_ref().map(|place| place as &dyn Display), advice.as_deref())
}

/// Returns the message and exit code for an HTTP interface that failed to start.
pub(super) fn http_failed(error: &http::StartError) -> Failure {
    let (code, advice) = match error {
        http::StartError::Bind(Interface::Admin, BindError::InUse { .. }) => {
            (EXIT_ADMIN_PORT, Some("set admin.serverPort to a free port, or set admin.enableServer=false"))
        }
        http::StartError::Bind(Interface::Metrics, BindError::InUse { .. }) => {
            (EXIT_FAILED, Some("set metricsProvider.httpPort to a free port, and likewise httpsPort"))
        }
        http::StartError::Bind(Interface::Admin, error) => (EXIT_ADMIN_PORT, Some(bind(error))),
        http::StartError::Bind(Interface::Metrics, error) => (EXIT_FAILED, Some(bind(error))),
        http::StartError::Thread(_) => (EXIT_FAILED, None),
    };
    Failure::new(code, error, None, advice)
}

fn bind(error: &BindError) -> &'static str {
    match error {
        BindError::InUse { .. } => {
            "stop the process that uses the port, or set another port (clientPort, secureClientPort or server.N)"
        }
        BindError::Forbidden { .. } => {
            "use a port of 1024 or higher, or give the server the capability CAP_NET_BIND_SERVICE"
        }
        BindError::NoSuchAddress { .. } => "use an address of this machine, or 0.0.0.0 for all interfaces",
        BindError::Name { .. } => "use an address of this machine, or a host name that resolves to one",
        BindError::Other { .. } => "set another address or port",
    }
}

fn folder(error: &OpenError) -> Option<&'static str> {
    match error {
        OpenError::Locked { .. } => Some("stop that server, or set another dataDir (and dataLogDir)"),
        OpenError::Folder { source, .. } => Some(match source.kind() {
            io::ErrorKind::PermissionDenied => {
                "let the server's user read and write the folder and every file in it (chown -R)"
            }
            io::ErrorKind::ReadOnlyFilesystem => READ_ONLY_ADVICE,
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => "free up disk space",
            _ => "check that the server's user can read and write the folder, and check the kernel log (dmesg)",
        }),
        OpenError::SelfTestFailed { .. } => Some("replace the disk, or set another dataDir (and dataLogDir)"),
        // No advice is added, because the messages of these errors already include it.
        OpenError::Backend(_) | OpenError::Misplaced { .. } => None,
    }
}

fn storage(error: &StorageError, config: &Config) -> String {
    match error {
        StorageError::Disk(DiskError::Full { .. }) => return "free up disk space".to_owned(),
        StorageError::Disk(_) => return "check the kernel log (dmesg) for disk errors".to_owned(),
        _ => {}
    }
    let (log, snapshots) = (config.storage.data_log_dir.display(), config.storage.data_dir.display());
    let mut text = format!(
        "nothing was changed; `zoo-server log verify {log}` and `zoo-server snapshot verify {snapshots}` show \
         which files are intact. "
    );
    text += match &config.quorum {
        None => {
            "`zoo-server repair ZOO_CFG --from COPY` fills a damaged log from an archive or a copy of the folder. \
             Otherwise restore the data from a backup, with `zoo-server backup restore` or by hand"
        }
        Some(_) => {
            "Run `zoo-server discard ZOO_CFG`: the member then gets all data from the others if they have a quorum. If \
             only this member has the data, run `zoo-server repair ZOO_CFG --from COPY`"
        }
    };
    if !config.storage.force_sync {
        text += ". With forceSync=no, a power failure can cause this; acknowledged writes after the damage are lost";
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Machine, Source, load};

    #[test]
    fn advice_depends_on_the_storage_error_and_the_configuration() {
        let config = |more: &[(&str, &str)]| {
            let settings = [("dataDir", "/d")];
            let settings = settings.iter().chain(more);
            let settings: Vec<_> = settings.map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
            load(&Source::Default, &settings, &Machine::with_cores([0])).unwrap()
        };
        let damaged = StorageError::damaged("log.0000000000000001", 8192, "its checksum is wrong");
        let text = storage(&damaged, &config(&[]));
        assert!(text.contains("zoo-server log verify /d`") && text.contains("from a backup"), "{text}");
        assert!(!text.contains("forceSync"), "{text}");
        let text = storage(&damaged, &config(&[("forceSync", "no")]));
        assert!(text.contains("With forceSync=no, a power failure can cause this"), "{text}");
        let full = StorageError::Disk(DiskError::Full { file: "log.0000000000000001".to_owned() });
        assert_eq!(storage(&full, &config(&[])), "free up disk space");
    }
}
