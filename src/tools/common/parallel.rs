//! Sends the requests for many znodes at once.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use zoo_runtime::client::Error;

use super::progress::ProgressLine;

/// The number of requests in flight. Each needs a thread, because the client blocks.
const THREADS_MAX: usize = 16;

/// The number of znodes between two looks at the progress.
pub(crate) const BATCH_LEN: usize = 1024;

/// Maps the items, and keeps their order. Each thread stops at its first error.
pub(crate) fn in_parallel<T: Sync, U: Send, E: Send>(
    items: &[T],
    map: impl Fn(&T) -> Result<U, E> + Sync,
) -> Result<Vec<U>, E> {
    thread::scope(|scope| {
        let parts = items.chunks(items.len().div_ceil(THREADS_MAX).max(1));
        let threads: Vec<_> = parts.map(|part| scope.spawn(|| part.iter().map(&map).collect())).collect();
        let parts = threads.into_iter().map(|thread| thread.join().expect("the thread does not panic"));
        Ok(parts.collect::<Result<Vec<Vec<U>>, E>>()?.into_iter().flatten().collect())
    })
}

/// Like [`in_parallel`], for many znodes. It shows the progress.
pub(crate) fn each<T: Sync, U: Send>(
    what: &str,
    items: &[T],
    map: impl Fn(&T) -> Result<U, Error> + Sync,
) -> Result<Vec<U>, Error> {
    let (mut line, mut all) = (ProgressLine::new(), Vec::new());
    for batch in items.chunks(BATCH_LEN) {
        line.show(|| format!("{what}: {} of {} znodes", all.len(), items.len()));
        all.extend(in_parallel(batch, &map)?);
    }
    Ok(all)
}

/// Like [`each`], for writes, whose results matter after an error too. Once a result `stops` the work, the items that
/// have not been started get `None`.
pub(crate) fn each_until<T: Sync, U: Send>(
    what: &str,
    items: &[T],
    write: impl Fn(&T) -> U + Sync,
    stops: impl Fn(&U) -> bool + Sync,
) -> Vec<Option<U>> {
    let is_stopped = AtomicBool::new(false);
    let results = each(what, items, |item| {
        let result = (!is_stopped.load(Ordering::Relaxed)).then(|| write(item));
        is_stopped.fetch_or(result.as_ref().is_some_and(&stops), Ordering::Relaxed);
        Ok(result)
    });
    results.expect("no item fails")
}
