//! The shell commands `getAcl` and `setAcl`, for one znode or a subtree.

use std::collections::BTreeSet;

use serde_json::Value;
use zoo_runtime::client::bulk::set_acls;
use zoo_runtime::client::walk::{Order, Plan, join};
use zoo_runtime::client::{AclList, Client, Error, ErrorCode, Stat};

use super::answer::Answer;
use super::context::Context;
use super::failure::{Failure, keeper_message};
use super::input::until_signal;
use super::options::Parsed;
use super::print;
use super::screen::Form;
use super::walk::{Listed, depth, list, visit_all};
use crate::common::copy::{counter_of, is_fatal, is_same_znode, listed};
use crate::common::parallel::BATCH_LEN;
use crate::common::progress::ProgressLine;
use crate::common::units::counted;

const UNCHANGED: &str = "Nothing was changed.";

pub(super) fn parse(context: &Context<'_>, text: &str) -> AclList<'static> {
    let mut is_valid = true;
    let entries = print::parse_acl(text, |complaint| {
        is_valid = false;
        context.screen.print_error(complaint);
    });
    // The server refuses an empty ACL. zkCli sends the valid part, which can lock the owner out.
    AclList::from_entries(entries.iter().take(if is_valid { usize::MAX } else { 0 }))
}

pub(super) fn get(context: &Context<'_>, parsed: &Parsed) -> Result<Answer, Failure> {
    let (client, top) = (context.client, &parsed.words[0]);
    if !parsed.has("R") {
        let (entries, stat) = client.get_acl(top)?;
        return Ok(Answer::of(top).acl(&entries).stat(&stat, parsed.has("s")));
    }
    let (mut objects, mut code) = (Vec::new(), 0);
    visit_all(client, top, Plan { reads_acls: true, ..Plan::new(Order::BreadthFirst) }, |visit| {
        let path = &visit.path;
        if let Some((entries, stat)) = &visit.acl {
            let answer = Answer::of(path).line(path).acl(entries).stat(stat, parsed.has("s"));
            match context.screen.form() {
                Form::Text => context.screen.answer(&answer),
                Form::Json => objects.push(Value::from(answer.into_fields())),
            }
        }
        // ADMIN shows a znode's ACL, but not its children.
        context.screen.print_error(match (visit.stat(), &visit.acl) {
            (Ok(_), _) | (_, Some((_, Stat { num_children: 0, .. }))) => return Ok(()),
            (Err(error), Some(_)) if error.code() == Some(ErrorCode::NO_AUTH) => {
                format!("Insufficient permission to list the children of {path}")
            }
            (Err(error), _) => Failure::from(error).message,
        });
        code = 1;
        Ok(())
    })?;
    Ok(Answer::of(top).field("znodes", objects).exit(code))
}

pub(super) fn set(context: &Context<'_>, parsed: &Parsed) -> Result<Answer, Failure> {
    let (client, top) = (context.client, &parsed.words[0]);
    let (acl, version) = (parse(context, &parsed.words[1]), parsed.number("v")?);
    if !parsed.has("R") {
        let stat = client.set_acl(top, &acl, version)?;
        return Ok(Answer::of(top).stat(&stat, parsed.has("s")));
    }
    until_signal(client, || set_all(client, top, acl, version)).map(|changed| Answer::of(top).field("changed", changed))
}

/// Returns the number of changed znodes.
fn set_all(client: &Client, top: &str, acl: AclList<'static>, version: Option<i32>) -> Result<usize, Failure> {
    let mut change = Change { client, acl, version, changed: 0, left: Vec::new(), causes: Vec::new() };
    let first = list(client, top).map_err(|it| match it.code {
        None | Some(ErrorCode::NO_NODE) if client.state().is_alive() => it,
        _ => Failure { message: format!("{UNCHANGED}\n{}", it.message), ..it },
    });
    let mut open = vec![first?];
    while let Some(znodes) = open.pop() {
        for path in change.apply(&znodes) {
            match list(client, &path) {
                Err(failure) if failure.code == Some(ErrorCode::NO_NODE) => {}
                Err(failure) => change.leave(Listed { path, stat: None }.with_hidden(), failure),
                Ok(znodes) => open.push(znodes),
            }
        }
    }
    change.finish()
}

/// A run of `setAcl -R`.
struct Change<'a> {
    client: &'a Client,
    acl: AclList<'static>,
    version: Option<i32>,
    changed: usize,
    /// One line for each place that is not known to have the ACL.
    left: Vec<String>,
    causes: Vec<Failure>,
}

impl Change<'_> {
    /// Changes children before their parents. The new ACL may shut this client out, and a top that looks closed must not
    /// hide open znodes after an interruption. Returns the children that the list has missed.
    fn apply(&mut self, znodes: &[Listed]) -> Vec<String> {
        let known: BTreeSet<_> = znodes.iter().map(|it| it.path.as_str()).collect();
        let (mut missed, mut is_stopped, mut line) = (Vec::new(), false, ProgressLine::new());
        let levels = znodes.chunk_by(|one, other| depth(&one.path) == depth(&other.path)).rev();
        for batch in levels.flat_map(|level| level.chunks(BATCH_LEN)) {
            line.show(|| format!("setting ACLs: {} znodes", self.changed));
            let paths: Vec<_> = batch.iter().filter(|_| !is_stopped).map(|it| it.path.as_str()).collect();
            let mut first_tries = set_acls(self.client, &paths, &self.acl, self.version).into_iter();
            for znode @ Listed { path, stat } in batch {
                let first_try = first_tries.next().filter(|it| !(is_stopped && it.as_ref().is_err_and(concerns_all)));
                let result = first_try.map(|first_try| self.settle(znode, first_try));
                match result.map(|result| result.map(|stat| self.unseen_children(znode, stat.as_ref()))) {
                    None => self.left.push(znode.with_hidden()),
                    Some(Err(error)) if error.code() == Some(ErrorCode::NO_NODE) => {}
                    Some(Err(error)) if concerns_all(&error) => {
                        self.left.push(znode.with_hidden());
                        self.causes.extend((!std::mem::replace(&mut is_stopped, true)).then(|| error.into()));
                    }
                    Some(Err(error)) => self.leave(znode.with_hidden(), refusal(error)),
                    Some(Ok(Err(error))) => {
                        self.changed += 1;
                        let which = if stat.is_some() { "the znodes that are new" } else { "all" };
                        self.leave(format!("{which} below {path}"), refusal(error));
                    }
                    Some(Ok(Ok(names))) => {
                        self.changed += 1;
                        missed.extend(names.iter().map(|name| join(path, name)).filter(|it| !known.contains(&**it)));
                    }
                }
            }
        }
        if is_stopped {
            self.left.extend(missed.drain(..).map(|path| Listed { path, stat: None }.with_hidden()));
        }
        missed
    }

    /// Repeats a first try if the connection was lost. Returns the new stat, unless it was lost too.
    fn settle(&self, Listed { path, stat }: &Listed, first_try: Result<Stat, Error>) -> Result<Option<Stat>, Error> {
        let write = || self.client.set_acl(path, &self.acl, self.version).map(Some);
        let refused = match first_try.map(Some) {
            Err(error) if error.is_connection_loss() => match self.client.retry(write) {
                Err(error) if matches!(error.code(), Some(ErrorCode::NO_AUTH | ErrorCode::BAD_VERSION)) => error,
                repeated => return repeated,
            },
            written => return written,
        };
        // The first try may be the reason. It is if the ACL has changed since the list.
        match (stat, self.client.retry(|| self.client.get_acl(path))) {
            (Some(before), Ok((_, now))) if now.aversion != before.aversion => Ok(Some(now)),
            (Some(_), Err(error)) if error.code() == Some(ErrorCode::NO_AUTH) => Ok(None),
            _ => Err(refused),
        }
    }

    /// Lists the children again if they were hidden, or if one has been created meanwhile.
    fn unseen_children(&self, znode: &Listed, now: Option<&Stat>) -> Result<Vec<String>, Error> {
        let may_have_more = |now: &Stat| {
            let is_as_listed = |then: &Stat| is_same_znode(then, now) && counter_of(then) == counter_of(now);
            now.num_children > 0 && !znode.stat.as_ref().is_some_and(is_as_listed)
        };
        if !now.is_some_and(may_have_more) {
            return Ok(Vec::new());
        }
        match self.client.retry(|| self.client.children(&znode.path)) {
            Err(error) if error.code() == Some(ErrorCode::NO_NODE) => Ok(Vec::new()),
            children => children,
        }
    }

    fn leave(&mut self, place: String, cause: Failure) {
        self.left.push(place);
        self.causes.push(cause);
    }

    fn finish(mut self) -> Result<usize, Failure> {
        let Some(code) = self.causes.first().map(|cause| cause.code) else { return Ok(self.changed) };
        self.left.sort_unstable();
        let left = match code {
            Some(ErrorCode::INVALID_ACL) if self.changed == 0 => UNCHANGED.to_owned(),
            _ => listed(
                &format!("Changed {}. These may still have their old ACL", counted(self.changed, "znode")),
                self.left,
            ),
        };
        let lines: Vec<_> = [left].into_iter().chain(self.causes.into_iter().map(|cause| cause.message)).collect();
        Err(Failure { code, ..lines.join("\n").into() })
    }
}

fn concerns_all(error: &Error) -> bool {
    is_fatal(error) || error.code() == Some(ErrorCode::INVALID_ACL)
}

/// zkCli's words for a znode that `setAcl -R` skips.
fn refusal(error: Error) -> Failure {
    match error.code() {
        Some(code) => Failure { message: keeper_message(code, error.path()), ..error.into() },
        None => error.into(),
    }
}
