//! The shell command `watch`, which streams the events of a znode or a subtree.

use serde_json::{Map, Value, json};
use zoo_runtime::client::{AddWatchMode, ConnectionState, Event, WatchEvent, WatcherType};

use super::answer::Answer;
use super::context::Context;
use super::failure::Failure;
use super::input::{Inbox, Input, exit_code};
use super::options::Parsed;
use super::print;
use super::screen::Form;
use crate::common::copy::is_within;
use crate::common::units::count_in;

pub(super) fn watch(context: &Context<'_>, parsed: &Parsed) -> Result<Answer, Failure> {
    let [path] = parsed.exactly()?;
    let count = parsed.read("n", count_in(1..=u32::MAX))?;
    let (mode, kind) = match parsed.has("R") {
        true => (AddWatchMode::PersistentRecursive, WatcherType::PersistentRecursive),
        false => (AddWatchMode::Persistent, WatcherType::Persistent),
    };
    // A server accepts a watch on a znode that the client may not read, and then sends no events.
    context.client.exists(path)?;
    let inbox = Inbox::open()?;
    context.client.watch(path, mode)?;
    context.screen.notice(format!("Watching {path}"));
    let answer = stream(context, parsed, &inbox, count.map_or(u64::MAX, u64::from));
    // The last command needs no cleanup, which could wait for a server.
    if context.invocation.command.is_empty() {
        let _ = context.client.force_remove_watches(path, kind);
    } else {
        context.screen.set_shows_events(false);
    }
    answer
}

fn stream(context: &Context<'_>, parsed: &Parsed, inbox: &Inbox, mut left: u64) -> Result<Answer, Failure> {
    let (path, mut is_connected) = (&parsed.words[0], true);
    let is_watched = |event: &WatchEvent| event.path == *path || parsed.has("R") && is_within(path, &event.path);
    while left > 0 {
        let (text, object) = match inbox.next(None) {
            Some(Input::Signal(signal)) => return Ok(Answer::of(path).exit(exit_code(signal.number()))),
            Some(Input::Event(Event::Watch(event))) if is_watched(&event) => {
                left -= 1;
                describe(context, &event, parsed.has("d"))
            }
            Some(Input::Event(Event::Connection(state))) if !state.is_alive() => {
                return Err("The session has ended, so no further events would come.".into());
            }
            Some(Input::Event(Event::Connection(state))) if state.is_connected() != is_connected => {
                is_connected = !is_connected;
                let name = if state == ConnectionState::Connecting { "Disconnected" } else { "Reconnected" };
                (name.to_owned(), json!({ "event": name }))
            }
            Some(Input::Event(other @ Event::Watch(_))) => {
                context.screen.show_event(&other);
                continue;
            }
            _ => continue,
        };
        let screen = context.screen;
        let is_read = if screen.form() == Form::Json { screen.json(&object) } else { screen.line(&text) };
        if !is_read {
            break;
        }
    }
    Ok(Answer::of(path))
}

/// An event as text and as JSON. The data is read afterwards, so it may be newer, or gone.
fn describe(context: &Context<'_>, event: &WatchEvent, has_data: bool) -> (String, Value) {
    let (mut text, mut object) = (print::event_line(event), print::event_json(event));
    if has_data && let Ok((data, stat)) = context.client.get_nullable(&event.path) {
        // The quotes keep the event on one line.
        text = format!("{text} {}", json!(data.as_deref().map(String::from_utf8_lossy)));
        let more: Map<_, _> = Answer::default().data(data.as_deref()).stat(&stat, false).into_fields();
        more.into_iter().for_each(|(name, value)| object[name] = value);
    }
    (text, object)
}
