//! The places where an archive can be: a directory, or a prefix in an S3 bucket.

mod download;
mod s3;
mod transport;

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;

use zoo_core::storage::archive::Store;
use zoo_runtime::rt::archive_folder::ArchiveFolder;

pub use download::download;

/// The address of an archive, as operators write it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    /// An absolute path.
    Folder(PathBuf),
    /// `s3://BUCKET/PREFIX`.
    S3 {
        /// The bucket's name.
        bucket: String,
        /// It has no slash at either end, and may be empty.
        prefix: String,
    },
}

impl Location {
    /// Sends no request and touches no file, so any problem shows at the first use.
    pub fn open(&self) -> Arc<dyn Store> {
        match self {
            Self::Folder(path) => Arc::new(ArchiveFolder::new(path)),
            Self::S3 { bucket, prefix } => Arc::new(s3::S3Store::new(bucket, prefix)),
        }
    }
}

impl FromStr for Location {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let folder =
            |path| std::path::absolute(path).map(Self::Folder).map_err(|error| format!("invalid path: {error}"));
        match text.split_once("://") {
            None if text.starts_with("s3:") => Err("write an S3 address as s3://BUCKET/PREFIX".to_owned()),
            None => folder(text),
            Some(("file", path)) if path.starts_with('/') => folder(path),
            Some(("s3", rest)) if rest.contains('?') => Err("an S3 address takes no query".to_owned()),
            Some(("s3", rest)) => {
                let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
                if bucket.is_empty() || !bucket.chars().all(|it| it.is_ascii_alphanumeric() || ".-_".contains(it)) {
                    return Err(
                        "invalid bucket name; credentials and the endpoint belong in AWS_* variables".to_owned()
                    );
                }
                let prefix = object_store::path::Path::parse(prefix).map_err(|error| error.to_string())?;
                Ok(Self::S3 { bucket: bucket.to_owned(), prefix: prefix.into() })
            }
            Some(_) => {
                Err("a store is a directory or s3://BUCKET/PREFIX; AWS_ENDPOINT_URL names its server".to_owned())
            }
        }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Folder(path) => path.display().fmt(f),
            Self::S3 { bucket, prefix } => write!(f, "s3://{bucket}/{prefix}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses() {
        for (text, shown) in [("/a", "/a"), ("file:///a", "/a"), ("s3://b", "s3://b/"), ("s3://b/x/y/", "s3://b/x/y")] {
            assert_eq!(text.parse::<Location>().unwrap().to_string(), shown);
        }
        assert!(matches!("a".parse(), Ok(Location::Folder(path)) if path.is_absolute()));
        for text in ["", "s3:/b", "s3://", "s3://key:secret@b/x", "s3://b/../x", "https://b/x", "file://a"] {
            assert!(!text.parse::<Location>().unwrap_err().contains("secret"), "{text}");
        }
    }
}
