//! The copies from which a repair takes records. None is trusted: the CRC chain of the damaged log decides.

use super::remains::{Remains, Span, SpanReader};
use crate::ids::Zxid;
use crate::storage::damaged::SUFFIX;
use crate::storage::disk::{Disk, DiskError};

/// A copy of some records of the history.
pub trait Source {
    /// How messages refer to this copy.
    fn name(&self) -> &str;

    /// Passes the records that follow the zxid `after` to `take`, in order, until it returns `false`. The copy may lack
    /// any of them.
    ///
    /// # Errors
    /// A description of the problem, if the copy cannot be read.
    fn read(&mut self, after: Zxid, take: &mut dyn FnMut(Zxid, &[u8]) -> bool) -> Result<(), String>;
}

/// The log in another directory: another member's, or a copy of this server's. It may be damaged too, or in use.
pub struct LogCopy<D> {
    name: String,
    disk: D,
    remains: Remains,
    /// The spans, and the zxid that they were searched back to.
    spans: Option<(Zxid, Vec<Span>)>,
    reader: SpanReader,
}

impl<D: Disk> LogCopy<D> {
    /// Returns a copy for the log in a directory, and one for a log that was set aside there, as far as they exist.
    /// `open` gives access to the directory.
    ///
    /// # Errors
    /// If the directory cannot be read.
    pub fn find(name: &str, open: impl Fn() -> D) -> Result<Vec<Self>, DiskError> {
        let mut found = Vec::new();
        for (suffix, name) in [("", name.to_owned()), (SUFFIX, format!("{name}/*{SUFFIX}"))] {
            let mut disk = open();
            let remains = Remains::read(&mut disk, suffix)?;
            if remains.has_segments() {
                found.push(Self { name, disk, remains, spans: None, reader: SpanReader::default() });
            }
        }
        Ok(found)
    }

    fn try_read(&mut self, after: Zxid, take: &mut dyn FnMut(Zxid, &[u8]) -> bool) -> Result<(), DiskError> {
        let (_, spans) = match &mut self.spans {
            Some(known) if known.0 <= after => known,
            spans => spans.insert((after, self.remains.spans_after(&mut self.disk, after)?)),
        };
        for &span in &spans[spans.partition_point(|span| span.after.zxid <= after)..] {
            let Some(frame) = self.reader.frame(&mut self.disk, &self.remains, span)? else { continue };
            if !frame.records().all(|record| record.zxid <= after || take(record.zxid, record.payload)) {
                break;
            }
        }
        Ok(())
    }
}

impl<D: Disk> Source for LogCopy<D> {
    fn name(&self) -> &str {
        &self.name
    }

    fn read(&mut self, after: Zxid, take: &mut dyn FnMut(Zxid, &[u8]) -> bool) -> Result<(), String> {
        self.try_read(after, take).map_err(|error| error.to_string())
    }
}
