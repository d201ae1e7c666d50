//! The context in which every shell command runs: the client and the screen.

use zoo_runtime::client::Client;

use super::screen::Screen;

pub(super) struct Context<'a> {
    pub(super) client: &'a Client,
    pub(super) screen: &'a Screen,
}
