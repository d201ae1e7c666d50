//! Applies `java.security.krb5.conf`. MIT Kerberos takes this path only from the environment, and changing the
//! environment is unsound once threads run. So the process replaces itself, and keeps its id.

use std::env;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use super::logging;
use crate::config::KRB5_CONFIG;

/// Starts this program again with `path` as its Kerberos configuration. Returns only on failure, with the problem.
pub(super) fn restart_with(path: &Path) -> String {
    let mut arguments = env::args_os();
    let name = arguments.next().unwrap_or_default();
    let program = env::current_exe().unwrap_or_else(|_| name.clone().into());
    logging::flush();
    let error = Command::new(program).arg0(name).args(arguments).env(KRB5_CONFIG, path).exec();
    format!("cannot apply java.security.krb5.conf: {error}; set {KRB5_CONFIG}={} instead", path.display())
}
