//! Lets a test give up if the machine lacks an optional facility. Several test binaries include this file.

use std::io::{self, Write};
use std::{env, thread};

/// Reports that the calling test checks nothing, because the machine lacks `need`. The test must then return.
///
/// # Panics
/// With `CI=true`, so that CI never loses a test unnoticed.
pub(crate) fn skip(need: &str) {
    assert!(env::var_os("CI").is_none_or(|ci| ci != "true"), "CI=true forbids skipping this test, which needs {need}");
    // The test harness would capture the output of `eprintln!`.
    let line = format!("skipped {}: needs {need}\n", thread::current().name().unwrap_or("a test"));
    io::stderr().write_all(line.as_bytes()).expect("stderr is open");
}
