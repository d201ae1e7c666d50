//! Configuration errors. Each gives the location, the key, the problem and how to fix it.

use std::fmt;
use std::path::PathBuf;

use thiserror::Error;

/// Where a setting was made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    /// A line of a file.
    Line {
        /// The path of the file, in the form in which it was given.
        file: PathBuf,
        /// The line number, starting at 1.
        line: usize,
    },
    /// A file as a whole.
    File(PathBuf),
    /// The command line.
    CommandLine,
    /// The server's JVM flags in this environment variable.
    Environment(&'static str),
    /// The JVM flags of a client, from the environment variable `CLIENT_JVMFLAGS` or `JVMFLAGS`.
    ClientEnvironment,
    /// Nowhere: the key has its default.
    Default,
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Line { file, line } => write!(f, "{}:{line}", file.display()),
            Self::File(file) => write!(f, "{}", file.display()),
            Self::CommandLine => f.write_str("command line"),
            Self::Environment(variable) => f.write_str(variable),
            Self::ClientEnvironment => f.write_str("CLIENT_JVMFLAGS or JVMFLAGS"),
            Self::Default => f.write_str("by default"),
        }
    }
}

/// Error categories, in the order in which loading encounters them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// A file cannot be read.
    Unreadable,
    /// A file is not a valid Java properties file.
    Syntax,
    /// A required key is missing.
    Missing,
    /// A value that its key does not allow.
    Value,
    /// Two settings that contradict each other.
    Conflict,
    /// A security setting that this server cannot enforce. Refusing to start is safer than running unprotected.
    Unprotected,
    /// A valid ensemble configuration that this version does not support.
    Ensemble,
}

/// Why the server cannot start with this configuration.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub struct ConfigError {
    /// The error category.
    pub kind: ErrorKind,
    /// The location, if there is one. For example, a missing key has no location if there is no configuration file.
    pub place: Option<Location>,
    /// The key at fault, as it was written.
    pub key: Option<String>,
    /// What is wrong.
    pub problem: String,
    /// How to fix the problem.
    pub advice: String,
}

impl ConfigError {
    /// Creates an error that has no location and no key yet.
    pub(super) fn new(kind: ErrorKind, problem: impl Into<String>, advice: impl Into<String>) -> Self {
        Self { kind, place: None, key: None, problem: problem.into(), advice: advice.into() }
    }

    pub(super) fn at(mut self, place: Option<Location>) -> Self {
        self.place = place;
        self
    }

    pub(super) fn key(mut self, key: impl Into<String>) -> Self {
        self.key = Some(key.into());
        self
    }
}

/// Formats the error as `place: key: problem; advice`.
impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(place) = &self.place {
            write!(f, "{place}: ")?;
        }
        if let Some(key) = &self.key {
            write!(f, "{key}: ")?;
        }
        write!(f, "{}; {}", self.problem, self.advice)
    }
}
