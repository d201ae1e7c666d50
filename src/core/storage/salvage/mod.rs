//! What can be done with a directory that recovery has refused.
//!
//! An ensemble member needs no operator. It asks for the [`remedy`], calls [`set_aside`], and starts without records.
//! The protocol guide explains why no write is lost that way.
//!
//! [`repair`] instead fills the gaps in the log from other copies. It also works on files that were set aside.

mod aside;
mod rebuild;
mod remains;
mod source;
#[cfg(test)]
mod tests;

pub use self::aside::{Remedy, former_log_id, note_loss, note_lost_log, remedy, saved_epochs, set_aside};
pub use self::rebuild::{Filled, RepairError, RepairOptions, Repaired, repair};
pub use self::source::{LogCopy, Source};
