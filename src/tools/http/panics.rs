//! Confines a panic in an HTTP handler to its request. Handlers change no data of the server themselves, so the server
//! can go on. A panic in a task that must keep running, such as an accept loop, still ends the process.

use std::cell::Cell;
use std::panic::AssertUnwindSafe;

use futures_lite::FutureExt;
use zoo_runtime::server::inspector::Unavailable;

use super::exchange::{Response, unavailable};

thread_local! {
    static SURVIVES: Cell<bool> = const { Cell::new(false) };
}

/// Whether a panic on the calling thread fails only an HTTP request. The process's panic hook must then return.
pub fn survives_panic() -> bool {
    SURVIVES.get()
}

pub(super) fn set_survives_panic(survives: bool) {
    SURVIVES.set(survives);
}

/// Runs a handler, and responds with status 500 if it panics.
pub(super) async fn contain(handler: impl Future<Output = Response>) -> Response {
    AssertUnwindSafe(handler).catch_unwind().await.unwrap_or_else(|_| unavailable(Unavailable::Failed))
}
