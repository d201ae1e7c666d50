//! Guides for operators and maintainers.
//!
//! Operators start with [`operating`] or [`migrating`]. Maintainers start with [`architecture`].

// The `#[doc]` lines below make the links between guides work in rustdoc. Each guide ends with link definitions that
// point to Markdown files, which rustdoc cannot follow. The `#[doc]` lines define the same links with rustdoc paths.
// These lines come before the guide's text, and Markdown uses the first definition of a link.

#[doc = "[configuration guide]: crate::guide::configuration"]
#[doc = ""]
#[doc = include_str!("architecture.md")]
pub mod architecture {}

#[doc = "[compatibility guide]: crate::guide::compatibility"]
#[doc = "[migration guide]: crate::guide::migrating"]
#[doc = "[monitoring guide]: crate::guide::monitoring"]
#[doc = ""]
#[doc = include_str!("changelog.md")]
pub mod changelog {}

#[doc = "[configuration guide]: crate::guide::configuration"]
#[doc = "[migration guide]: crate::guide::migrating"]
#[doc = "[operating guide]: crate::guide::operating"]
#[doc = ""]
#[doc = include_str!("compatibility.md")]
pub mod compatibility {}

#[doc = "[architecture guide]: crate::guide::architecture"]
#[doc = "[migration guide]: crate::guide::migrating"]
#[doc = "[monitoring guide]: crate::guide::monitoring"]
#[doc = "[operating guide]: crate::guide::operating"]
#[doc = ""]
#[doc = include_str!("configuration.md")]
pub mod configuration {}

#[doc = "[architecture guide]: crate::guide::architecture"]
#[doc = "[list of changes]: crate::guide::changelog"]
#[doc = "[compatibility guide]: crate::guide::compatibility"]
#[doc = "[configuration guide]: crate::guide::configuration"]
#[doc = "[monitoring guide]: crate::guide::monitoring"]
#[doc = "[operating guide]: crate::guide::operating"]
#[doc = ""]
#[doc = include_str!("contributing.md")]
pub mod contributing {}

#[doc = "[compatibility guide]: crate::guide::compatibility"]
#[doc = ""]
#[doc = include_str!("migrating.md")]
pub mod migrating {}

#[doc = "[compatibility guide]: crate::guide::compatibility"]
#[doc = "[configuration guide]: crate::guide::configuration"]
#[doc = "[operating guide]: crate::guide::operating"]
#[doc = ""]
#[doc = include_str!("monitoring.md")]
pub mod monitoring {}

#[doc = "[configuration guide]: crate::guide::configuration"]
#[doc = "[migration guide]: crate::guide::migrating"]
#[doc = "[monitoring guide]: crate::guide::monitoring"]
#[doc = ""]
#[doc = include_str!("operating.md")]
pub mod operating {}

// Runs the README's Rust example as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../../README.md")]
pub mod readme {}
