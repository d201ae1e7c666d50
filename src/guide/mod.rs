//! Guides for operators and maintainers.
//!
//! Operators start with [`operating`] or [`migrating`]. Maintainers start with [`architecture`].

// Each guide ends with link definitions that point to Markdown files, which rustdoc cannot follow. `links.txt` defines
// the same links with rustdoc paths. It comes before the guide's text, and Markdown uses the first definition of a link.

#[doc = include_str!("links.txt")]
#[doc = include_str!("applications.md")]
pub mod applications {}

#[doc = include_str!("links.txt")]
#[doc = include_str!("architecture.md")]
pub mod architecture {}

#[doc = include_str!("links.txt")]
#[doc = include_str!("backup.md")]
pub mod backup {}

#[doc = include_str!("links.txt")]
#[doc = include_str!("changelog.md")]
pub mod changelog {}

#[doc = include_str!("links.txt")]
#[doc = include_str!("compatibility.md")]
pub mod compatibility {}

#[doc = include_str!("links.txt")]
#[doc = include_str!("configuration.md")]
pub mod configuration {}

#[doc = include_str!("links.txt")]
#[doc = include_str!("contributing.md")]
pub mod contributing {}

#[doc = include_str!("links.txt")]
#[doc = include_str!("deployment.md")]
pub mod deployment {}

#[doc = include_str!("links.txt")]
#[doc = include_str!("ensembles.md")]
pub mod ensembles {}

#[doc = include_str!("links.txt")]
#[doc = include_str!("installing.md")]
pub mod installing {}

#[doc = include_str!("links.txt")]
#[doc = include_str!("migrating.md")]
pub mod migrating {}

#[doc = include_str!("links.txt")]
#[doc = include_str!("monitoring.md")]
pub mod monitoring {}

#[doc = include_str!("links.txt")]
#[doc = include_str!("operating.md")]
pub mod operating {}

#[doc = include_str!("links.txt")]
#[doc = include_str!("protocol.md")]
pub mod protocol {}

#[doc = include_str!("links.txt")]
#[doc = include_str!("security.md")]
pub mod security {}

#[doc = include_str!("links.txt")]
#[doc = include_str!("storage.md")]
pub mod storage {}

#[doc = include_str!("links.txt")]
#[doc = include_str!("testing.md")]
pub mod testing {}

#[doc = include_str!("links.txt")]
#[doc = include_str!("upgrading.md")]
pub mod upgrading {}

// Runs the README's Rust example as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../../README.md")]
pub mod readme {}
