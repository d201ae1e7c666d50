//! An ensemble member: its roles, the transitions between them, and the state that outlives them.
//!
//! ```text
//!  Settling ──storage is idle──▶ Looking ──election ends──▶ Leading or Following
//!     ▲ ▲                           │                                │
//!     │ └──configuration not saved──┘                                │
//!     └────────────────────────────steps down────────────────────────┘
//! ```
//!
//! Each role (`looking`, `leading`, `following`) owns the data that is dropped when the role ends. It borrows
//! everything else through a [`Context`](context::Context). A role never switches to the next role itself. Instead, it
//! returns [`StepDown`](context::StepDown), and `transitions` makes the switch. This ensures that no code of the old
//! role runs afterwards.
//!
//! Start reading at the modules `state` and `events`.

mod abstention;
mod advice;
mod backoff;
mod buffers;
mod carryover;
mod configurations;
mod context;
mod disk;
mod events;
mod following;
mod forwarding;
mod full_disk;
mod hanging_disk;
mod kept;
mod leading;
mod lease;
mod looking;
mod options;
mod outbox;
mod preference;
mod rebuild;
mod reconfig_common;
mod role;
mod state;
mod stats;
mod transitions;
mod trust;
mod waiting;

pub use options::EnsembleOptions;
pub(super) use state::Member;

#[cfg(test)]
mod tests;
