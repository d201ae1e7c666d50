//! Checks at startup that io_uring is usable, and tells the operator what to change if it is not.

use std::io;

use thiserror::Error;

/// Why io_uring cannot be used.
#[derive(Debug, Error)]
pub enum UringError {
    /// A security policy of the system forbids io_uring.
    #[error(
        "io_uring is forbidden here ({source}). {hint} The server needs the system calls io_uring_setup, io_uring_enter \
         and io_uring_register"
    )]
    Forbidden {
        /// The system's error.
        source: io::Error,
        /// Tells the operator which setting to change.
        hint: &'static str,
    },
    /// The kernel lacks io_uring or a required operation.
    #[error("this kernel's io_uring is too old or missing ({what}): Linux 5.10 or newer is needed")]
    TooOld {
        /// What is missing.
        what: String,
    },
    /// The limit of locked memory or open files is too low.
    #[error(
        "cannot create an io_uring: {source}. Raise this user's limits: locked memory (ulimit -l), open files (ulimit -n)"
    )]
    Limits {
        /// The system's error.
        source: io::Error,
    },
}

const SYSCTL: &str = "/proc/sys/kernel/io_uring_disabled";

impl UringError {
    /// Classifies an error of io_uring_setup.
    pub(crate) fn from_setup(source: io::Error) -> Self {
        match source.raw_os_error() {
            Some(libc::ENOSYS) => Self::Forbidden {
                source,
                hint: "Either the kernel is older than Linux 5.1, or a container's seccomp profile hides it: allow it there \
                       (docker run --security-opt seccomp=<profile that allows io_uring>).",
            },
            Some(libc::EPERM | libc::EACCES) => Self::Forbidden { source, hint: forbidden_hint() },
            _ => Self::Limits { source },
        }
    }
}

fn forbidden_hint() -> &'static str {
    match std::fs::read_to_string(SYSCTL).as_deref().map(str::trim) {
        Ok("1") => {
            "The sysctl kernel.io_uring_disabled is 1: set it to 0, or add this user's group to kernel.io_uring_group."
        }
        Ok("2") => "The sysctl kernel.io_uring_disabled is 2: set it to 0.",
        _ => {
            "A seccomp profile (containers) or a security module forbids it: allow it there \
             (docker run --security-opt seccomp=<profile that allows io_uring>)."
        }
    }
}

/// Creates a small ring and probes for the required operations.
pub fn check_io_uring() -> Result<(), UringError> {
    use io_uring::opcode;

    let ring = io_uring::IoUring::new(2).map_err(UringError::from_setup)?;
    let mut probe = io_uring::Probe::new();
    ring.submitter()
        .register_probe(&mut probe)
        .map_err(|error| UringError::TooOld { what: format!("it cannot be probed: {error}") })?;
    let wanted = [
        (opcode::PollAdd::CODE, "poll"),
        (opcode::Write::CODE, "write"),
        (opcode::Fsync::CODE, "fsync"),
        (opcode::Timeout::CODE, "timeout"),
        (opcode::AsyncCancel::CODE, "cancel"),
        (opcode::Recv::CODE, "recv"),
    ];
    match wanted.iter().find(|(code, _)| !probe.is_supported(*code)) {
        None => Ok(()),
        Some((_, name)) => Err(UringError::TooOld { what: format!("no {name}") }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rt::barrier::answer_for_kernel;

    #[test]
    fn setup_errors_name_the_restriction_to_lift() {
        let error = UringError::from_setup(io::Error::from_raw_os_error(libc::EPERM)).to_string();
        assert!(error.contains("io_uring_setup") && error.contains("seccomp"), "{error}");
        let error = UringError::from_setup(io::Error::from_raw_os_error(libc::ENOMEM)).to_string();
        assert!(error.contains("ulimit -l"), "{error}");
    }

    #[test]
    fn ring_and_executor_report_forbidden_io_uring_without_panicking() {
        for errno in [libc::EPERM, libc::ENOSYS] {
            std::thread::spawn(move || {
                // Imitate a container's seccomp profile.
                answer_for_kernel(libc::SYS_io_uring_setup, None, errno).expect("a filter is allowed");
                let folder = tempfile::tempdir().expect("a folder");
                let ring = crate::rt::ring::Ring::open(folder.path(), &crate::rt::ring::Options::default());
                let executor =
                    crate::rt::executor::spawn("forbidden", None, crate::rt::executor::Options::default(), || async {});
                for words in [ring.err().expect("refused").to_string(), executor.expect_err("refused").to_string()] {
                    assert!(words.contains("seccomp") && words.contains("io_uring is forbidden"), "{words}");
                }
            })
            .join()
            .expect("an error instead of a panic");
        }
    }

    #[test]
    fn this_machine_passes() {
        check_io_uring().expect("the tests need io_uring");
    }
}
