//! Selects one page of a long list.

use std::cmp::Ordering;

use serde_json::{Value, json};
use zoo_runtime::monitor::Filter;

use crate::http::exchange::{Request, parameter};

/// Rows per page.
const PAGE_ROWS: usize = 100;

/// Maximum length of a filter; longer ones are truncated. The limit bounds the cost of the search on the shards.
const FILTER_CHARS_MAX: usize = 256;

/// Maximum length of a path in a list; longer ones are truncated. Without this limit, each path could be as long as a
/// whole client request.
const PATH_BYTES_MAX: usize = 4096;

/// The parameters `filter` and `offset` of a request.
pub(super) struct Paging {
    /// Only rows that match it are listed.
    pub(super) filter: Filter,
    offset: usize,
}

impl Paging {
    pub(super) fn of(request: &Request) -> Self {
        let filter: String = parameter(request, "filter").unwrap_or_default().chars().take(FILTER_CHARS_MAX).collect();
        Self {
            filter: Filter::new(&filter),
            offset: parameter(request, "offset").and_then(|offset| offset.parse().ok()).unwrap_or(0),
        }
    }

    /// Selects the page that has the row with this index.
    pub(super) const fn turn_to(&mut self, index: usize) {
        self.offset = index / PAGE_ROWS * PAGE_ROWS;
    }

    /// Returns the requested page of `rows`, which the caller must already have filtered. If the offset is beyond the
    /// last row, returns the last page.
    ///
    /// The function takes linear time: it finds the page's rows by partitioning, and then sorts only those rows.
    pub(super) fn page<T>(
        &self,
        mut rows: Vec<T>,
        order: impl Fn(&T, &T) -> Ordering,
        json: impl Fn(&T) -> Value,
    ) -> Value {
        let total = rows.len();
        let offset = self.offset.min(total.saturating_sub(1) / PAGE_ROWS * PAGE_ROWS);
        if offset > 0 {
            rows.select_nth_unstable_by(offset, &order);
        }
        let mut page = &mut rows[offset..];
        if page.len() > PAGE_ROWS {
            page = page.select_nth_unstable_by(PAGE_ROWS, &order).0;
        }
        page.sort_unstable_by(&order);
        json!({ "total": total, "offset": offset, "step": PAGE_ROWS, "rows": page.iter().map(json).collect::<Vec<_>>() })
    }
}

/// Shortens a path or name for display in a list. A truncated result ends with an ellipsis.
pub(super) fn shortened(path: &str) -> String {
    let end = path.floor_char_boundary(PATH_BYTES_MAX);
    if end == path.len() { path.to_owned() } else { format!("{}…", &path[..end]) }
}
