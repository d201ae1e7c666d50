//! `backup history --follow`: prints each committed change once and in order, until it is stopped.

use std::thread;
use std::time::Duration;

use zoo_core::storage::archive::ArchiveError;

use super::HistoryArgs;
use super::changes::Changes;
use crate::cli::EXIT_CONFIG;
use crate::cli::backup::reader::{Opened, ReadError, Reader, Start, Tail};
use crate::cli::backup::server_folders::Folders;
use crate::cli::failure::Failure;
use crate::common::logging::print_error;
use crate::common::past::utc;

/// The pause after each look at the source.
const PAUSE: Duration = Duration::from_millis(200);

pub(super) fn run(args: &HistoryArgs, folders: Option<&Folders>) -> Result<(), Failure> {
    let start = args.after_zxid.map_or(Start::Since(args.since), Start::After);
    let opened = match folders.map(|folders| (folders, folders.config())) {
        None => Reader::of_archive(args.store.open(), args.timeline, start),
        Some((folders, Some(config))) => Reader::of_tail(folders, Tail::new(config, &args.connect)?, start),
        Some((_, None)) => {
            let problem = "a folder does not tell which of its writes are committed";
            return Err(Failure::new(EXIT_CONFIG, problem, Some(&args.store), Some("name the server's zoo.cfg")));
        }
    };
    let Opened { mut reader, tree, time, since } = opened.map_err(|error| error.failure(&args.store))?;
    let mut changes = Changes::new(&args.path, since, None, true, args.output);
    let first = reader.at();
    changes.begin(first, Some(tree));
    let mut is_away = false;
    let mut unchecked_since = args.since.filter(|_| first.0 > 0);
    loop {
        let read = reader.transactions(|record| changes.add_record(record));
        if let Some(begins) = time.or_else(|| changes.first_time())
            && unchecked_since.take().is_some_and(|since| since < begins)
        {
            print_error(format_args!("zoo-server: warning: this history begins only after {first} ({})", utc(begins)));
        }
        if !changes.show_position() {
            return Ok(());
        }
        match read {
            Ok(()) => is_away = false,
            Err(ReadError::Archive(ArchiveError::Store(error))) => {
                if !std::mem::replace(&mut is_away, true) {
                    print_error(format_args!(
                        "zoo-server: warning: {error}; the changes follow when the store is back"
                    ));
                }
            }
            Err(error) => return Err(error.failure(&args.store)),
        }
        thread::sleep(PAUSE);
    }
}
