//! Downloads a small file, such as a revocation list, with the archive's HTTP client.

use std::error::Error;
use std::time::Duration;

use hyper::header::LOCATION;
use object_store::ClientOptions;
use object_store::client::{HttpConnector, HttpRequestBody};
use tokio::time::timeout;
use url::Url;

use super::transport::Connector;

const LEN_MAX: usize = 16 << 20;
const TIME_MAX: Duration = Duration::from_secs(10);
const REDIRECTS_MAX: usize = 3;

/// Returns the body at an `http` or `https` URL. The calling thread blocks.
///
/// # Errors
/// If the request fails or takes too long, or if the body is too large.
pub fn download(url: &str) -> Result<Vec<u8>, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| error.to_string())?;
    let result = runtime.block_on(async { timeout(TIME_MAX, get(url)).await });
    // A hanging DNS lookup must not block the caller.
    runtime.shutdown_background();
    result.map_err(|_| "no response in time".to_owned())?.map_err(|error| {
        let cause = std::iter::successors(Some(&*error), |&error| error.source()).last();
        cause.map(ToString::to_string).unwrap_or_default()
    })
}

async fn get(url: &str) -> Result<Vec<u8>, Box<dyn Error>> {
    let client =
        Connector { response_len_max: LEN_MAX, prefix: "" }.connect(&ClientOptions::new().with_allow_http(true))?;
    let mut url = Url::parse(url)?;
    for _ in 0..=REDIRECTS_MAX {
        let response = client.execute(hyper::Request::get(url.as_str()).body(HttpRequestBody::empty())?).await?;
        let status = response.status();
        match response.headers().get(LOCATION) {
            Some(next) if status.is_redirection() => url = url.join(next.to_str()?)?,
            _ if status.is_success() => return Ok(response.into_body().bytes().await?.into()),
            _ => return Err(format!("HTTP status {status}").into()),
        }
    }
    Err("too many redirects".into())
}
