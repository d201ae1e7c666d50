//! The context in which every shell command runs: the client and the screen.

use super::screen::Screen;
use crate::client::Client;

pub(super) struct Context<'a> {
    pub(super) client: &'a Client,
    pub(super) screen: &'a Screen,
}
