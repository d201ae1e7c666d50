//! Limits the memory of responses that clients have not read yet.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};
use hyper::StatusCode;
use hyper::header::RETRY_AFTER;

use super::exchange::{Body, Response, WithHeader, error_text};

/// The server refuses new large responses while the unsent ones total at least this many bytes. The last response that
/// is admitted may take the total above this limit.
const UNSENT_BYTES_MAX: usize = 32 << 20;

/// Responses up to this size are exempt from `UNSENT_BYTES_MAX`. This way, slow readers of large responses cannot block
/// health checks and metrics. The connection limit bounds the total memory of the exempt responses.
const SMALL_BYTES_MAX: usize = 256 << 10;

/// Counts the total bytes of all unsent large responses.
#[derive(Debug, Default)]
pub(super) struct Budget(Arc<AtomicUsize>);

/// A body that counts towards the budget until it is sent or its connection is closed.
struct Counted {
    bytes: Bytes,
    unsent: Arc<AtomicUsize>,
}

impl Budget {
    /// Prepares a response for sending. Replaces a large one with an error if the budget is used up.
    pub(super) fn admit(&self, response: Response) -> hyper::Response<UnsyncBoxBody<Bytes, io::Error>> {
        let is_large = matches!(response.body(), Body::Whole(bytes) if bytes.len() > SMALL_BYTES_MAX);
        let response = if is_large && self.0.load(Ordering::Relaxed) >= UNSENT_BYTES_MAX {
            error_text(StatusCode::SERVICE_UNAVAILABLE, "too many large responses are waiting to be read, try again")
                .with_header(RETRY_AFTER, "1")
        } else {
            response
        };
        response.map(|body| match body {
            Body::Stream(stream) => stream,
            Body::Whole(bytes) => Full::new(self.count(bytes)).map_err(|never| match never {}).boxed_unsync(),
        })
    }

    fn count(&self, bytes: Bytes) -> Bytes {
        if bytes.len() <= SMALL_BYTES_MAX {
            return bytes;
        }
        self.0.fetch_add(bytes.len(), Ordering::Relaxed);
        Bytes::from_owner(Counted { bytes, unsent: self.0.clone() })
    }
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.unsent.fetch_sub(self.bytes.len(), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::super::exchange::{TEXT, whole};
    use super::*;

    #[test]
    fn large_responses_are_refused_until_earlier_ones_are_sent() {
        let budget = Budget::default();
        let admit = |len: usize| budget.admit(whole(StatusCode::OK, TEXT, vec![0; len]));
        let unsent = admit(2 * UNSENT_BYTES_MAX);
        assert_eq!(unsent.status(), StatusCode::OK, "one response may exceed the limit");
        assert_eq!(admit(SMALL_BYTES_MAX + 1).status(), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(admit(SMALL_BYTES_MAX).status(), StatusCode::OK);
        drop(unsent);
        assert_eq!(admit(SMALL_BYTES_MAX + 1).status(), StatusCode::OK);
    }
}
