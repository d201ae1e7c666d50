//! An ensemble member: its roles, the transitions between them, and the state that outlives them.
//!
//! ```text
//!  Settling ──storage is idle──▶ Looking ──election ends──▶ Leading or Following
//!     ▲ ▲                           │                                │
//!     │ └──configuration not saved──┘                                │
//!     └────────────────────────────steps down────────────────────────┘
//! ```
//!
//! A role owns the data that ends with it (`looking`, `leading`, `following`). It borrows everything else as a
//! [`Context`](context::Context). A role never replaces itself. It returns [`StepDown`](context::StepDown), so no code
//! of that role runs afterwards, and `transitions` makes the change.
//!
//! Start reading at `state` and `events`.

mod advice;
mod backoff;
mod configurations;
mod context;
mod disk;
mod doubt;
mod events;
mod following;
mod full_disk;
mod handover;
mod leading;
mod lease;
mod looking;
mod options;
mod reconfiguring;
mod refusal;
mod replacing;
mod role;
mod state;
mod stats;
mod transitions;

pub use options::EnsembleOptions;
pub(super) use state::Member;

#[cfg(test)]
mod tests;
