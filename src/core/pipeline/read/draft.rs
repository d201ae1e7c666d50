//! The frame of a long read, and the work that one slice may do on it.

/// Looking up a znode takes about as long as listing this many bytes.
pub(super) const LOOKUP_BYTES: usize = 128;

/// The size of a string's length, or of a vector's count.
pub(super) const LEN_BYTES: usize = 4;

/// A reply's frame during one slice. Positions count from the start of the frame.
pub(super) struct Draft<'o> {
    pub(super) out: &'o mut Vec<u8>,
    pub(super) start: usize,
    /// The slice ends when `out` has this length. Work without output lowers it.
    until: usize,
    /// The bytes that this slice has skipped or discarded. They count towards the limit of the reply. Otherwise a
    /// request could repeat a list that nothing passes, and keep its version for hours.
    pub(super) omitted: usize,
}

impl<'o> Draft<'o> {
    /// The frame begins at `start` in `out`. The slice does about `bytes` of work.
    pub(super) const fn new(out: &'o mut Vec<u8>, start: usize, bytes: usize) -> Self {
        Self { until: out.len().saturating_add(bytes), out, start, omitted: 0 }
    }

    pub(super) const fn len(&self) -> usize {
        self.out.len() - self.start
    }

    /// The work that is left in this slice.
    pub(super) const fn left(&self) -> usize {
        self.until.saturating_sub(self.out.len())
    }

    pub(super) const fn spend(&mut self, bytes: usize) {
        self.until = self.until.saturating_sub(bytes);
    }

    pub(super) const fn spend_on_lookup(&mut self, path: &str) {
        self.spend(LOOKUP_BYTES + path.len());
    }

    /// Discards the bytes from `at` on.
    pub(super) fn truncate(&mut self, at: usize) {
        let discarded = self.len() - at;
        self.out.truncate(self.start + at);
        self.omitted += discarded;
        self.spend(discarded);
    }
}
