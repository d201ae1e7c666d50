//! The server id, from the file `myid` in `dataDir`.

use std::io;
use std::path::Path;

use super::error::{ConfigError, ErrorKind, Location};
use crate::text_file::{self, Charset};

pub(super) const MY_ID: &str = "myid";

/// Reads the server id from the first line of `myid`. Returns `None` if the file is missing, because a standalone
/// server does not need it.
pub(super) fn read_my_id(data_dir: &Path) -> Result<Option<i64>, ConfigError> {
    let path = data_dir.join(MY_ID);
    let text = match text_file::read(&path, Charset::Utf8) {
        Ok(text) => text,
        // Treat these errors as a missing `myid`. If `dataDir` is not a folder, the start reports that later.
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::NotFound | io::ErrorKind::IsADirectory | io::ErrorKind::NotADirectory
            ) =>
        {
            return Ok(None);
        }
        Err(error) => {
            return Err(ConfigError::new(
                ErrorKind::Unreadable,
                format!("cannot be read: {error}"),
                "use a text file that the server's user can read",
            )
            .at(Some(Location::File(path))));
        }
    };
    let line = text.lines().next().unwrap_or_default().trim();
    line.parse().map(Some).map_err(|_| {
        let cause = text_file::slip(line).map(|slip| format!(", because it has {slip}")).unwrap_or_default();
        ConfigError::new(
            ErrorKind::Value,
            format!("\"{line}\" is not a server id{cause}"),
            "the file must contain only the N of this server's server.N line",
        )
        .at(Some(Location::File(path)))
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn my_id() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(read_my_id(dir.path()), Ok(None));
        fs::write(dir.path().join("myid"), "3\n").unwrap();
        assert_eq!(read_my_id(dir.path()), Ok(Some(3)));
        fs::write(dir.path().join("myid"), "three\n").unwrap();
        let error = read_my_id(dir.path()).unwrap_err().to_string();
        assert!(error.contains("myid: \"three\" is not a server id"), "{error}");
    }
}
