//! The places where an archive can be: a directory, or a prefix in a bucket of S3, Google Cloud or Azure.

mod bucket;
mod cloud;
mod download;
mod form;
mod slips;
mod transport;

use std::ffi::OsStr;
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;

use clap::builder::{TypedValueParser, ValueParserFactory};
use clap::error::ErrorKind;
use zoo_core::storage::archive::Store;
use zoo_runtime::os::fs::archive_folder::ArchiveFolder;

pub use cloud::Cloud;
pub use download::download;

/// The addresses of buckets, for messages.
pub const BUCKET_FORMS: &str = "s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX";

/// The address of an archive, as operators write it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    /// An absolute path.
    Folder(PathBuf),
    /// One of [`BUCKET_FORMS`].
    Bucket {
        /// The service that the scheme selects.
        cloud: Cloud,
        /// The name of the bucket, which Azure calls a container.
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
            Self::Bucket { cloud, bucket, prefix } => Arc::new(bucket::BucketStore::new(*cloud, bucket, prefix)),
        }
    }
}

impl FromStr for Location {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        slips::refuse(text)?;
        let folder =
            |path| std::path::absolute(path).map(Self::Folder).map_err(|error| format!("invalid path: {error}"));
        let (scheme, rest) = text.split_once(':').unwrap_or_default();
        match (Cloud::ALL.into_iter().find(|cloud| cloud.scheme() == scheme), rest.strip_prefix("//")) {
            (None, _) if !slips::is_remote(text) => folder(text),
            (None, Some(path)) if scheme == "file" && path.starts_with('/') => folder(path),
            (Some(_), Some(rest)) if rest.contains('?') => Err("the address of a store takes no query".to_owned()),
            (Some(cloud), Some(rest)) => {
                let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
                if !form::is_word(bucket) {
                    let prefix = cloud.prefix();
                    return Err(format!(
                        "invalid bucket name; credentials and the endpoint belong in {prefix}* variables"
                    ));
                }
                let prefix = object_store::path::Path::parse(prefix).map_err(|error| error.to_string())?;
                Ok(Self::Bucket { cloud, bucket: bucket.to_owned(), prefix: prefix.into() })
            }
            _ => Err(format!(
                "a store is a directory, {BUCKET_FORMS}; variables such as AWS_ENDPOINT_URL name its server"
            )),
        }
    }
}

/// Parses a store on the command line. Unlike clap's own parser, it does not repeat a wrong one, which may have a password.
#[derive(Clone, Copy, Debug)]
pub struct LocationParser;

impl TypedValueParser for LocationParser {
    type Value = Location;

    fn parse_ref(
        &self,
        command: &clap::Command,
        _: Option<&clap::Arg>,
        value: &OsStr,
    ) -> Result<Location, clap::Error> {
        let location = value.to_str().ok_or_else(|| "the address is not UTF-8".to_owned()).and_then(str::parse);
        location
            .map_err(|problem| command.clone().error(ErrorKind::ValueValidation, format!("invalid store: {problem}")))
    }
}

impl ValueParserFactory for Location {
    type Parser = LocationParser;

    fn value_parser() -> LocationParser {
        LocationParser
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Folder(path) => path.display().fmt(f),
            Self::Bucket { cloud, bucket, prefix } => write!(f, "{}://{bucket}/{prefix}", cloud.scheme()),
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
        for text in ["gs://b/x", "az://b/x"] {
            assert_eq!(text.parse::<Location>().unwrap().to_string(), text);
        }
        assert!(matches!("a".parse(), Ok(Location::Folder(path)) if path.is_absolute()));
        for text in [
            "",
            "s3:/b",
            "s3://",
            "s3://key:secret@b/x",
            "s3://b/../x",
            "https://b/x",
            "file://a",
            "gs:b",
            "az://c@secret/x",
            "S3:b/x",
            "s3//b/x",
            "file:/a",
            "user:secret@host:/a",
            "arn:aws:s3:::b",
            "AccountName=a;AccountKey=secret",
        ] {
            assert!(!text.parse::<Location>().unwrap_err().contains("secret"), "{text}");
        }
    }
}
