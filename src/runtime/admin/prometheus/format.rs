//! Chooses the exposition format for a scrape.

use std::collections::BTreeSet;

use super::family::Family;
use super::{protobuf, text};

/// An exposition format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Format {
    /// The text format. It includes only the samples whose names are in the set, or all samples if the set is empty.
    Text(BTreeSet<String>),
    /// Protobuf, with native histograms.
    Protobuf,
}

impl Format {
    /// The format for a request with this `Accept` header and these `name[]` parameters.
    ///
    /// Each `name[]` parameter selects one sample, such as `fsynctime_sum`. Protobuf can only encode a summary as a
    /// whole, so a request with such parameters always gets the text format.
    pub fn negotiate(accept: &str, names: BTreeSet<String>) -> Self {
        let (mut protobuf, mut text) = (0.0_f32, 0.0_f32);
        for range in accept.split(',') {
            let mut parts = range.split(';').map(str::trim);
            let media_type = parts.next().unwrap_or_default();
            let has = |parameter| parts.clone().any(|part| part == parameter);
            let weight = parts.clone().find_map(|part| part.strip_prefix("q=")?.parse::<f32>().ok()).unwrap_or(1.0);
            match media_type {
                "application/vnd.google.protobuf"
                    if has("proto=io.prometheus.client.MetricFamily") && has("encoding=delimited") =>
                {
                    protobuf = protobuf.max(weight);
                }
                "text/plain" | "text/*" | "*/*" => text = text.max(weight),
                _ => {}
            }
        }
        if names.is_empty() && protobuf > 0.0 && protobuf >= text { Self::Protobuf } else { Self::Text(names) }
    }

    /// The value of the `Content-Type` header.
    pub const fn content_type(&self) -> &'static str {
        match self {
            Self::Text(_) => "text/plain; version=0.0.4; charset=utf-8",
            Self::Protobuf => {
                "application/vnd.google.protobuf; proto=io.prometheus.client.MetricFamily; encoding=delimited"
            }
        }
    }

    /// Encodes `families` as a response body in this format.
    pub fn encode(&self, families: &[Family]) -> Vec<u8> {
        match self {
            Self::Text(names) => text::encode(families, names).into_bytes(),
            Self::Protobuf => protobuf::encode(families),
        }
    }
}
