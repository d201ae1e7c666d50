//! Runs an admin command on the members of an ensemble.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

use serde_json::{Value, json};
use zoo_core::ids::ServerId;
use zoo_runtime::admin::command::NOT_SERVING;
use zoo_runtime::admin::health::{Health, State};
use zoo_runtime::admin::verdict::{Scope, judge};
use zoo_runtime::client::HostPort;

use super::view::{NOT_CURRENT, Server};
use super::{Asked, Survey, SurveyArgs};
use crate::cli::failure::Failure;
use crate::cli::{EXIT_CONFIG, EXIT_FAILED};
use crate::common::columns::printable;
use crate::common::election;
use crate::common::logging::{print_error, print_text};
use crate::http::ask::{Call, Status};

/// The advice if a member cannot be asked.
pub(in crate::cli) const NAME_MEMBERS: &str = "name the running members with --server or ZOO_CONNECT. Name their admin ports if those are mapped, or differ in TLS";

/// A member whose admin port answers.
#[derive(Clone)]
pub(in crate::cli) struct Member {
    /// The address that was named or found.
    pub(in crate::cli) address: HostPort,
    pub(in crate::cli) health: Health,
    admin_port: HostPort,
}

/// Why a command has failed on one member.
#[derive(Clone)]
pub(in crate::cli) struct Rejection {
    pub(in crate::cli) kind: Kind,
    pub(in crate::cli) text: String,
    /// The member's response, or null.
    pub(in crate::cli) body: Value,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::cli) enum Kind {
    /// The operator lacks the right to the command.
    Denied,
    /// Another program has responded, such as Apache's server, or an earlier release.
    NoSuchCommand,
    /// The member has no leader.
    NotServing,
    Other,
}

/// The members of an ensemble, and the operator's credentials.
pub(in crate::cli) struct Members {
    survey: Survey,
    authorization: Option<String>,
    pub(in crate::cli) reached: Vec<Member>,
    /// The other addresses, each with the reason.
    pub(in crate::cli) missing: Vec<(HostPort, String)>,
}

impl Members {
    /// Finds the members. `needs_identity` says whether the command is only for administrators.
    pub(in crate::cli) fn find(args: &SurveyArgs, needs_identity: bool) -> Result<Self, Failure> {
        let invalid = |problem: String| Failure::new(EXIT_CONFIG, problem, None, None);
        if args.connect.kerberos || args.connect.kerberos_service.is_some() {
            return Err(invalid("an admin port takes no Kerberos ticket; use --auth or --cert".to_owned()));
        }
        let mut survey = args.ask().map_err(invalid)?;
        let authorization = survey.credentials.authorization(needs_identity).map_err(invalid)?;
        survey.complete();
        let (mut reached, mut missing) = (Vec::<Member>::new(), Vec::new());
        let verdict = judge(Scope::Ensemble(survey.membership.as_ref()), &survey.seen());
        for (asked, finding) in survey.asked.iter().zip(verdict.servers) {
            let Asked { address, id, admin, .. } = asked.clone();
            match (finding.note, asked.health().zip(asked.admin_port().cloned())) {
                (None, Some((health, admin_port))) => {
                    // Two names of one member must not double its load.
                    let is_same = |it: &Member| it.admin_port == admin_port || id.is_some() && it.health.id == id;
                    if !reached.iter().any(is_same) {
                        reached.push(Member { address, health: Health { id, ..health.clone() }, admin_port });
                    }
                }
                (note, _) => missing.push((address, note.or_else(|| admin?.err()).unwrap_or_default())),
            }
        }
        if let Some(member) = reached.iter().find(|member| survey.membership.is_none() && member.health.id.is_some()) {
            missing.push((member.address.clone(), "the other members could not be found".to_owned()));
        }
        Ok(Self { survey, authorization, reached, missing })
    }

    /// Finds the members for a change that needs no leader, and may be the cure for the elections. Waits for one only if
    /// the list of members needs a session.
    pub(in crate::cli) fn find_for_change(args: &SurveyArgs) -> Result<Self, Failure> {
        election::outlast(
            election::WAIT_MAX,
            || Self::find(args, true),
            |found| found.as_ref().is_ok_and(|members| members.is_any_electing() && !members.are_listed()),
        )
    }

    /// Whether a member waits for a leader, or synchronizes with one.
    pub(in crate::cli) fn is_any_electing(&self) -> bool {
        use State::{Electing, LeaseOverdue, ReadOnly, Synchronizing};
        self.reached
            .iter()
            .any(|member| matches!(member.health.state, Electing | Synchronizing | ReadOnly | LeaseOverdue))
    }

    /// Whether that is so, and no other member has a leader either.
    pub(in crate::cli) fn are_all_electing(&self) -> bool {
        self.is_any_electing() && !self.reached.iter().any(|member| member.health.state.accepts_writes())
    }

    /// Whether the member with this id was asked in vain.
    pub(in crate::cli) fn is_silent(&self, id: ServerId) -> bool {
        self.survey.asked.iter().any(|asked| asked.id == Some(id) && asked.answer.is_err())
    }

    /// Whether the ensemble's list of members is known.
    const fn are_listed(&self) -> bool {
        self.survey.membership.is_some()
    }

    /// The address that was tried for the member with this id.
    pub(in crate::cli) fn address_of(&self, id: ServerId) -> Option<&HostPort> {
        self.survey.asked.iter().find(|asked| asked.id == Some(id)).map(|asked| &asked.address)
    }

    /// Asks a member for its health again.
    pub(in crate::cli) fn health(&self, member: &Member) -> Option<Health> {
        let Server { address, asker, .. } = self.survey.server(&member.admin_port);
        let job = async move { asker.ask_admin_port(&address).await };
        Some(self.survey.in_parallel(self.survey.timeout, std::iter::once(job)).pop()?.flatten().ok()?.health)
    }

    /// Fails with advice if any of these members has responded that the operator lacks the right to a command.
    pub(in crate::cli) fn check_rights(
        &self,
        asked: &[Member],
        responses: &[Result<Value, Rejection>],
    ) -> Result<(), Failure> {
        let problems = asked.iter().zip(responses).filter_map(|(member, own)| Some((member, own.as_ref().err()?)));
        let denials: Vec<_> = problems.filter(|(_, problem)| problem.kind == Kind::Denied).collect();
        let Some(&(member, problem)) = denials.first() else { return Ok(()) };
        // A denial may have the entry that its member would accept. The members may see different addresses of this machine.
        let entries = denials.iter().filter_map(|(_, own)| own.body["entry"].as_str());
        let entries = Vec::from_iter(entries.collect::<BTreeSet<_>>()).join(",");
        let advice = if entries.is_empty() || self.authorization.as_deref() != Some("ip") {
            "check the credentials. They must be the super user's, or have all permissions in the ACL of / if \
             admin.clientControl.enabled allows that. Without --auth and ZOO_AUTH, your certificate or address counts"
                .to_owned()
        } else {
            format!(
                "add {entries} to the ACL of /, or log in as the super user with --auth. Only if `getAcl /` shows nothing but \
                 world:anyone, run: zoo-server shell --server {} setAcl / world:anyone:cdrwa,{entries}",
                self.client_port(member).map_or_else(|| "HOST:CLIENT_PORT".to_owned(), |port| port.to_string())
            )
        };
        let problem = format!("nothing was changed: {}", problem.text.split(": log in").next().unwrap_or_default());
        Err(failure(EXIT_FAILED, &problem, Some(&member.address), &advice))
    }

    fn client_port(&self, member: &Member) -> Option<HostPort> {
        if member.address != member.admin_port {
            return Some(member.address.clone());
        }
        let configuration = self.run(std::slice::from_ref(member), "configuration", None).pop()?.ok()?;
        Some(HostPort { port: configuration["client_port"].as_u64()?.try_into().ok()?, ..member.address.clone() })
    }

    /// Runs the command on these members. `command` may have a query, and a `body` makes the request a `POST`.
    pub(in crate::cli) fn run(
        &self,
        members: &[Member],
        command: &str,
        body: Option<&Value>,
    ) -> Vec<Result<Value, Rejection>> {
        self.run_for(members, command, body, self.survey.timeout)
    }

    /// Like [`Self::run`], with its own `timeout`.
    pub(in crate::cli) fn run_for(
        &self,
        members: &[Member],
        command: &str,
        body: Option<&Value>,
        timeout: Duration,
    ) -> Vec<Result<Value, Rejection>> {
        let call = Call {
            path: format!("/commands/{command}"),
            authorization: self.authorization.clone(),
            body: body.cloned(),
        };
        let job = |member: &Member| {
            let credentials = self.survey.credentials.clone();
            let (server, call) = (Server::new(member.admin_port.clone(), credentials, timeout), call.clone());
            async move { server.asker.call(&server.address, &call).await }
        };
        let responses = self.survey.in_parallel(timeout, members.iter().map(job)).into_iter();
        let results = responses.map(|response| match response.flatten() {
            Ok((status, body)) => success(status, serde_json::from_slice(&body).unwrap_or_default()),
            Err(miss) => Err(Rejection { kind: Kind::Other, text: miss.to_string(), body: Value::Null }),
        });
        results.collect()
    }

    /// Makes a change on the members in `changing`, and prints what has happened. `result` says what each of them has
    /// afterwards. With `json`, the output is that object and the two lists of members.
    pub(in crate::cli) fn change(
        mut self,
        changing: &[Member],
        (command, body): (&str, &Value),
        result: &str,
        json: Option<Value>,
    ) -> ExitCode {
        let mut changed = Vec::new();
        for (member, response) in changing.iter().zip(self.run(changing, command, Some(body))) {
            match response {
                Ok(_) => changed.push(member),
                Err(problem) => self.missing.push((member.address.clone(), problem.text)),
            }
        }
        if let Some(mut object) = json {
            let entry = |member: &&Member| json!({ "address": member.address.to_string(), "id": member.health.id });
            (object["changed"], object["missing"]) = (changed.iter().map(entry).collect(), missing_json(&self.missing));
            print_text(&format!("{object:#}\n"));
        } else {
            changed.iter().for_each(|member| print_text(&format!("{}: {result}\n", member.address)));
        }
        for (address, reason) in &self.missing {
            print_error(printable(&[format!("zoo-server: {address} may lack the change: {reason}")]).trim_end());
        }
        ExitCode::from(if self.missing.is_empty() { 0 } else { EXIT_FAILED })
    }
}

/// The response to an admin command, unless it has an error. Apache's server gives two errors the status 200, so only its
/// texts tell them apart.
fn success(status: Status, body: Value) -> Result<Value, Rejection> {
    let (kind, text) = match body["error"].as_str() {
        None if body["command"].is_string() => return Ok(body),
        None => (Kind::NoSuchCommand, NOT_CURRENT),
        Some(error) if error.starts_with("Unknown command") => (Kind::NoSuchCommand, NOT_CURRENT),
        Some(NOT_SERVING) => (Kind::NotServing, NOT_SERVING),
        Some(error) if [Status::UNAUTHORIZED, Status::FORBIDDEN].contains(&status) => (Kind::Denied, error),
        Some(error) => (Kind::Other, error),
    };
    Err(Rejection { kind, text: text.to_owned(), body })
}

/// The members that could not be asked, for `--json`.
pub(in crate::cli) fn missing_json(missing: &[(HostPort, String)]) -> Value {
    missing.iter().map(|(address, reason)| json!({ "address": address.to_string(), "reason": reason })).collect()
}

/// A failure that quotes a server, whose text must not control the terminal.
pub(in crate::cli) fn failure(code: u8, problem: &str, place: Option<&HostPort>, advice: &str) -> Failure {
    let [problem, advice] = [problem, advice].map(|text| printable(&[text.to_owned()]));
    Failure::new(code, problem.trim_end(), place.map(|place| place as _), Some(advice.trim_end()))
}
