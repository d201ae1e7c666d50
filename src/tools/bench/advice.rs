//! Names the server's setting that may be in the way. A server that enforces a limit often just closes the connection.

use zoo_core::wire::error_code::ErrorCode;

use super::job::Job;
use super::workload::Workload;

/// An upper bound of the bytes of a write, without its data and `--root`.
const WRITE_OVERHEAD: u64 = 100;

/// No usable `jute.maxbuffer` refuses a shorter request.
const SHORT_REQUEST: u64 = 1000;

/// Takes the place of [`Advice::no_session`] if the server says that it does not serve.
pub(super) const NO_LEADER: &str = ". It has no leader, or leads with leaderServes=no: run `zoo-server status`";

/// Sentences to append to an error message. Each starts with a full stop, or is empty.
#[derive(Debug)]
pub(super) struct Advice {
    /// The server has closed a connection instead of granting a session.
    pub(super) no_session: String,
    /// The server has closed a connection instead of answering a request.
    pub(super) no_answer: String,
}

impl Advice {
    pub(super) fn new(job: &Job, servers: usize) -> Self {
        let args = &job.args;
        // One more is the control connection.
        let connections = job.connections().div_ceil(servers as u64) + 1;
        let option = if args.workload == Some(Workload::Watch) { "--watchers" } else { "--connections" };
        let no_session = format!(
            ". This run needs {connections} connections to it: raise the server's maxClientCnxns (default 60), or lower \
             {option}. Other causes are maxCnxns, connection_throttle_tokens, an election, and a wrong use of --tls"
        );
        let option = match args.workload.filter(|workload| workload.file().is_none()) {
            None => "the sizes in the load",
            Some(Workload::Multi) => "--data or --multi-ops",
            Some(_) => "--data",
        };
        let overhead = args.root.len() as u64 + u64::from(job.load.path_bytes) + WRITE_OVERHEAD;
        let len = job.load.znodes.iter().map(|group| group.request_bytes(overhead)).max().unwrap_or(0);
        let no_answer = match len {
            ..SHORT_REQUEST => String::new(),
            _ => format!(
                ". Requests have up to {len} bytes: if that exceeds the server's jute.maxbuffer (default 1048575), \
                 raise it, or lower {option}"
            ),
        };
        Self { no_session, no_answer }
    }
}

/// Like the fields of [`Advice`], for an error response.
pub(super) fn for_error(code: ErrorCode) -> &'static str {
    match code {
        ErrorCode::NO_AUTH => ". An ACL forbids it: log in with --auth, or choose another --root",
        ErrorCode::SESSION_CLOSED_REQUIRE_SASL_AUTH => {
            ". The server has enforce.auth.enabled or sessionRequireClientSASLAuth: log in with --auth"
        }
        ErrorCode::QUOTA_EXCEEDED => ". The server has enforceQuota: raise the quota, or choose another --root",
        ErrorCode::THROTTLED_OP => ". Raise the server's throttled_op_wait_time, or lower the load",
        ErrorCode::EPHEMERAL_ON_LOCAL_SESSION => ". Set localSessionsUpgradingEnabled=true on the server",
        _ => "",
    }
}
