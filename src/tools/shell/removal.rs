//! The shell command `deleteall`.

use std::num::NonZeroUsize;

use zoo_runtime::client::{Client, ConnectionState, Error, ErrorCode, ErrorKind, Stat};

use super::answer::Answer;
use super::context::Context;
use super::failure::Failure;
use super::input::until_signal;
use super::options::Parsed;
use super::walk::{Listed, list};
use crate::common::copy::{is_same_znode, listed};
use crate::common::units::count_in;

/// Deletes a subtree: atomically if the server can, and in batches if it cannot or if `-b` is given.
pub(super) fn delete_all(context: &Context<'_>, parsed: &Parsed) -> Result<Answer, Failure> {
    let (client, top) = (context.client, &parsed.words[0]);
    let batch_len = parsed.value("b").map(batch_len).transpose()?;
    // As in zkCli, a missing znode is an error.
    let (_, before) = client.get_nullable(top)?;
    until_signal(client, || delete(client, top, batch_len, &before))
}

fn delete(client: &Client, top: &str, batch_len: Option<NonZeroUsize>, before: &Stat) -> Result<Answer, Failure> {
    let deleted = batch_len.map_or_else(|| client.delete_recursive(top), |len| client.delete_in_batches(top, len));
    let Err(error) = deleted else { return Ok(Answer::default()) };
    if client.state() == ConnectionState::Closed {
        return Err(format!("Any part of {top} may be left.").into());
    }
    // No request is repeated, because the znodes that exist by now may be another client's new ones.
    let left = match left(client, top, before) {
        Err(failure) if failure.code == Some(ErrorCode::NO_NODE) => return Ok(Answer::default()),
        Err(failure) => format!("Any part of {top} may be left. It cannot be listed: {}", failure.message),
        Ok(left) => left,
    };
    let cause = cause(error);
    Err(Failure { message: format!("{left}\n{}", cause.message), ..cause })
}

fn batch_len(text: &str) -> Result<NonZeroUsize, Failure> {
    let len = text.parse().or_else(|_| count_in(1..=u32::MAX)(text).map(i64::from));
    let len = len.map_err(|_| Failure::from("-b argument must be an int value"))?;
    Ok(usize::try_from(len).ok().and_then(NonZeroUsize::new).unwrap_or(NonZeroUsize::MIN))
}

fn left(client: &Client, top: &str, before: &Stat) -> Result<String, Failure> {
    client.retry(|| client.sync(top))?;
    let all = list(client, top)?;
    let heading = match all.first().and_then(|it| it.stat) {
        Some(now) if !is_same_znode(before, &now) => {
            format!("Another client has created {top} again. These znodes are left")
        }
        _ => "These znodes are left".to_owned(),
    };
    Ok(listed(&heading, all.iter().map(Listed::with_hidden)))
}

fn cause(error: Error) -> Failure {
    match error.kind() {
        ErrorKind::Code(_) if error.operation().starts_with("multi") => {
            format!("{error}\nFailed to delete some node(s) in the subtree!").into()
        }
        _ => error.into(),
    }
}
