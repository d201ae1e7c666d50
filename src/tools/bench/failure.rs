//! Why a command of `bench` has no result.

#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    /// The command line or a file is invalid.
    #[error("{0}")]
    Usage(String),
    /// The run could not start or was aborted.
    #[error("{0}")]
    Run(String),
}

impl From<String> for Failure {
    fn from(words: String) -> Self {
        Self::Run(words)
    }
}
