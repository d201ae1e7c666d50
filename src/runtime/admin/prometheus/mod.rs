//! The metrics for Prometheus. Apache's metric families keep their names, and this server's own are named `zoo_*`.
//!
//! | file | purpose |
//! |---|---|
//! | `family` | Prometheus's data model |
//! | `apache` | Apache's families |
//! | `window` | keeps earlier copies of Apache's summaries, so that quantiles cover only the last ten minutes |
//! | `own` | the `zoo_*` and `process_*` families |
//! | `health` | the `zoo_*` families of the server's health, which the alert rules read |
//! | `histogram` | converts latencies to classic and native histograms |
//! | `text`, `protobuf` | the two exposition formats |
//! | `format` | chooses between them |

mod apache;
mod family;
mod format;
mod health;
mod histogram;
mod own;
mod protobuf;
mod text;
mod window;

pub use family::Family;
pub use format::Format;
pub use own::{Disk, Learner, Process, Progress, ScrapeData, Voting};
pub use window::Window;

use zoo_core::time::Instant;

use super::Status;

/// All metric families, sorted by name. Prometheus expects counters never to decrease, but `srst` resets them. The
/// caller must therefore call [`undo_resets`](super::status::MonitorStatus::undo_resets) first.
pub fn families(status: &Status, data: &ScrapeData, window: &Window, now: Instant) -> Vec<Family> {
    let mut families = apache::families(status, data.role(), window.start(now));
    families.extend(own::families(status, data));
    families.extend(status.health.iter().flat_map(health::families));
    families.extend(status.health.iter().filter_map(apache::up));
    families.extend(status.health.iter().filter(|_| data.process.is_some()).flat_map(apache::heap));
    families.sort_unstable_by_key(|family| family.name);
    families
}

#[cfg(test)]
mod tests;
