//! The arguments that every command receives.

use super::screen::Screen;
use crate::client::Client;

pub(super) struct Context<'a> {
    pub(super) client: &'a Client,
    pub(super) screen: &'a Screen,
}
