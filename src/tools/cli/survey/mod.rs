//! Asks the servers that an operator names, and then the other members of their ensemble.
//!
//! | file | purpose |
//! |---|---|
//! | this file | who is asked, and in which order |
//! | `ask` | one server's health, and what it knows about the ensemble |
//! | `admin` | runs an admin command on all members |

pub(super) mod admin;
mod ask;

use std::collections::BTreeMap;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use zoo_core::ids::ServerId;
use zoo_core::quorum::Membership;
use zoo_core::replica::message::ServingState;
use zoo_runtime::admin::health::{Health, State};
use zoo_runtime::admin::verdict::{self, Finding, Port};
use zoo_runtime::client::{ConnectString, HostPort};
use zoo_runtime::os::net::resolver;

use self::ask::{Miss, NEEDS_TLS, REFUSED, Server, TIMED_OUT};
use crate::common::connect::{ConnectArgs, Credentials, ServerArgs};
use crate::common::units::parse_timeout;

/// The options of the commands that ask all members.
#[derive(Args, Clone, Debug)]
pub(super) struct SurveyArgs {
    #[command(flatten)]
    pub(super) servers: ServerArgs,

    /// How long to wait for a response.
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = parse_timeout)]
    pub(super) timeout: Duration,

    #[command(flatten)]
    pub(super) connect: ConnectArgs,
}

impl SurveyArgs {
    /// Asks the named servers, through their admin ports if possible. The error means that the options are invalid.
    pub(super) fn ask(&self) -> Result<Survey, String> {
        let hosts = parse_hosts(&[self.servers.connect_string()])?;
        let mut survey = Survey::of(&hosts, self.connect.credentials()?, self.timeout);
        if self.servers.named().is_none() && survey.answers[0].report.is_err() {
            // The server on this machine may still be loading its data, or have only a TLS port for clients.
            let local = Survey::of(&parse_hosts(&["127.0.0.1:8080"])?, survey.credentials.clone(), self.timeout);
            if local.answers[0].report.as_ref().err().is_none_or(|miss| miss.texts().1 == NEEDS_TLS) {
                return Ok(local);
            }
        }
        survey.find_admin_ports(0);
        Ok(survey)
    }
}

/// What one address reported.
#[derive(Clone, Debug)]
pub(super) struct Answer {
    pub(super) address: HostPort,
    pub(super) id: Option<ServerId>,
    /// Whether the operator has named the address.
    pub(super) is_named: bool,
    /// The kind of port and the server's health.
    pub(super) report: Result<(Port, Health), Miss>,
    /// For a client port: the admin port that has given the report in its place, or why none has.
    admin: Option<Result<HostPort, String>>,
}

impl Answer {
    pub(super) const fn is_unknown(&self) -> bool {
        matches!(self.report, Err(Miss::Unknown(_)))
    }

    pub(super) fn health(&self) -> Option<&Health> {
        self.report.as_ref().ok().map(|(_, health)| health)
    }
}

/// Parses lists of addresses, and drops repeated ones.
fn parse_hosts(lists: &[impl AsRef<str>]) -> Result<Vec<HostPort>, String> {
    let mut hosts = Vec::new();
    for list in lists.iter().map(AsRef::as_ref) {
        if list.contains("://") {
            return Err("expected HOST:PORT, not a URL; use --tls for HTTPS, and --auth for a login".to_owned());
        }
        for host in ConnectString::parse(list).map_err(|error| error.kind().to_string())?.hosts {
            if !hosts.contains(&host) {
                hosts.push(host);
            }
        }
    }
    Ok(hosts)
}

/// The answers of some or all members. Each step asks in parallel, and ends within the timeout.
pub(super) struct Survey {
    pub(super) answers: Vec<Answer>,
    /// If it is known, then each member has an answer with its id.
    pub(super) membership: Option<Membership>,
    credentials: Credentials,
    timeout: Duration,
}

impl Survey {
    /// Asks these addresses.
    pub(super) fn of(addresses: &[HostPort], credentials: Credentials, timeout: Duration) -> Self {
        let mut survey = Self { answers: Vec::new(), membership: None, credentials, timeout };
        let reports = survey.in_parallel(addresses.iter().map(|address| (address, Server::ask)));
        for (address, report) in addresses.iter().cloned().zip(reports) {
            let id = report.as_ref().ok().and_then(|(_, health)| health.id);
            survey.answers.push(Answer { address, id, is_named: true, report, admin: None });
        }
        survey
    }

    /// Finds the admin ports of the client ports, from this answer on. They know the members, and may name clients and znodes.
    pub(super) fn find_admin_ports(&mut self, first: usize) {
        let is_brief = |answer: &Answer| matches!(answer.report, Ok((Port::Client, _)));
        let brief = self.answers[first..].iter().filter(|answer| is_brief(answer));
        let results = self.in_parallel(brief.map(|answer| (&answer.address, Server::find_admin_port)));
        for (answer, result) in self.answers[first..].iter_mut().filter(|answer| is_brief(answer)).zip(results) {
            answer.admin = Some(result.clone().map(|(port, _)| port));
            let Ok((_, health)) = result else { continue };
            match answer.id.filter(|_| !answer.is_named) {
                Some(id) => answer.report = checked(Ok((Port::Admin, health)), id),
                None => (answer.id, answer.report) = (health.id, Ok((Port::Admin, health))),
            }
        }
    }

    /// Finds and asks the members that have not answered.
    pub(super) fn complete(&mut self) {
        let Some((membership, mut ports)) = self.identify() else { return };
        // An earlier round may have followed a wrong list. Nobody must be told to start a server that only that list has.
        self.answers
            .retain(|answer| answer.is_named || answer.id.is_some_and(|id| membership.members.contains_key(&id)));
        let (known, mut jobs) = (self.answers.len(), Vec::new());
        for member in
            membership.members.values().filter(|member| self.answers.iter().all(|other| other.id != Some(member.id)))
        {
            jobs.push((member, ports.remove(&member.id).unwrap_or_default()));
        }
        // A name that does not resolve here says nothing about the member.
        let ask = |server: &Server| match resolver::lookup_blocking(&server.address.host, server.address.port) {
            Ok(_) => server.ask(),
            Err(_) => Err(Miss::Unknown("its name has no address here".to_owned())),
        };
        let is_new = |address: &&HostPort| self.answers.iter().all(|answer| answer.address != **address);
        let new: Vec<_> = jobs.iter().flat_map(|(_, ports)| ports).filter(is_new).collect();
        let reports = self.in_parallel(new.iter().map(|address| (*address, ask)));
        let reports: Vec<_> = new.into_iter().zip(reports).collect();
        for (member, ports) in &jobs {
            let mut found =
                reports.iter().filter(|(address, _)| ports.contains(address)).map(|(address, report)| Answer {
                    address: (*address).clone(),
                    id: Some(member.id),
                    is_named: false,
                    report: checked(report.clone(), member.id),
                    admin: None,
                });
            // If the only missing member has no known port, a named address that is out of service is taken for its own.
            let is_own = |answer: &Answer| match &ports[..] {
                [] => jobs.len() == 1 && answer.health().is_none_or(|health| !health.state.accepts_writes()),
                ports => {
                    ports.contains(&answer.address)
                        || answer.report.is_err() && is_alone_on(&membership, member.id, &answer.address.host)
                }
            };
            let named = self.answers.iter_mut().find(|answer| answer.id.is_none() && is_own(answer));
            if let Some(named) = named {
                named.id = Some(member.id);
                // The operator may have named a port that is closed, while the member answers on its other one.
                if let (Err(miss), Some(other)) = (&named.report, found.find(|answer| answer.report.is_ok())) {
                    let reason = format!("{}; the member answers at {}", miss.texts().1, other.address);
                    named.report = Err(Miss::Unknown(reason));
                    self.answers.push(other);
                }
            } else if let Some(answer) = found.clone().find(|answer| answer.report.is_ok()).or_else(|| found.next()) {
                self.answers.push(answer);
            } else {
                let address = member.addresses.first().map(|address| address.quorum.clone());
                let address = address.unwrap_or(HostPort { host: String::new(), port: 0 });
                let report = Err(Miss::Unknown("its client port and its admin port are unknown".to_owned()));
                self.answers.push(Answer { address, id: Some(member.id), is_named: false, report, admin: None });
            }
        }
        self.find_admin_ports(known);
        self.weigh(&membership);
        self.adopt(membership);
    }

    /// Corrects the answers that cannot mean what they seem to.
    fn weigh(&mut self, membership: &Membership) {
        let is_working = |answer: &&Answer| answer.health().is_some_and(|health| health.state.accepts_writes());
        let working: Vec<_> = self.answers.iter().filter(is_working).cloned().collect();
        let leads = |answer: &&Answer| answer.health().is_some_and(|health| health.role == Some(ServingState::Leading));
        let epoch = |answer: &Answer| Some(answer.health()?.zxid?.epoch());
        let found_leader = working.iter().filter(leads).find(|answer| !answer.is_named).and_then(epoch);
        let answering = self.answers.iter().filter(|answer| answer.report.is_ok()).filter_map(|answer| answer.id);
        // A member works only within a quorum. So if no quorum answers, the fault is in the addresses or in the way to them.
        let is_cut_off = !working.is_empty() && !membership.contains_quorum(answering);
        let lacks_leader = !working.is_empty() && !working.iter().any(|answer| leads(&answer));
        for answer in &mut self.answers {
            let is_same_leader = leads(&&*answer) && found_leader.is_some() && epoch(answer) == found_leader;
            // Only a refusal shows that a server is down. Silence may mean that this machine is cut off from it.
            let is_followed =
                working.iter().filter_map(Answer::health).any(|it| it.leader.is_some() && it.leader == answer.id);
            let may_work = |reason: &str| is_cut_off || reason != REFUSED && (working.is_empty() || is_followed);
            match (&mut answer.report, answer.is_named) {
                (Err(Miss::Unreachable(reason)), false) if may_work(reason) => {
                    answer.report = Err(Miss::Unknown(std::mem::take(reason)));
                }
                (Ok((Port::Client, health)), _) if lacks_leader && health.state == State::NotServing => {
                    answer.report =
                        Err(Miss::Unknown("it does not serve, which may be due to leaderServes=no".to_owned()));
                }
                // A load balancer has passed `srvr` to the leader, and the question for the id to a member that follows it.
                (Ok((Port::Client, health)), true) if is_same_leader => health.role = Some(ServingState::Following),
                _ => {}
            }
        }
    }

    /// If no server answers, a silent one may be a single frozen member, or this machine may be cut off. Only a refusal
    /// shows that a server is down.
    pub(super) fn doubt_silence(&mut self) {
        if self.answers.iter().any(|answer| answer.report.is_ok()) {
            return;
        }
        for answer in &mut self.answers {
            answer.report = match &answer.report {
                Err(Miss::Unreachable(reason)) if reason == TIMED_OUT => {
                    Err(Miss::Unknown(format!("{reason}; it may be frozen, or cut off from this machine")))
                }
                Err(Miss::Unreachable(reason)) if reason != REFUSED => Err(Miss::Unknown(reason.clone())),
                _ => continue,
            };
        }
    }

    /// If the leader has all voters, a silent one may only be hidden from this machine. It may also have hung a moment
    /// ago, so this is too lenient for deciding whether another member can stop.
    pub(super) fn doubt_silent_voters(&mut self) {
        let has_all = |health: &Health| health.synced_voters.is_some() && health.synced_voters >= health.voters;
        if !self.answers.iter().filter_map(Answer::health).any(has_all) {
            return;
        }
        let membership = self.membership.as_ref();
        let is_voter = |answer: &Answer| membership.zip(answer.id).is_some_and(|(all, id)| all.is_participant(id));
        for answer in self.answers.iter_mut().filter(|answer| !answer.is_named && is_voter(answer)) {
            if let Err(Miss::Unreachable(reason)) = &answer.report
                && reason != REFUSED
            {
                answer.report = Err(Miss::Unknown(reason.clone()));
            }
        }
    }

    /// Gives the answers their ids. Returns the configuration, and the ports at which each member may be asked.
    fn identify(&mut self) -> Option<(Membership, BTreeMap<ServerId, Vec<HostPort>>)> {
        let jobs = self.answers.iter().map(|answer| {
            let (report, admin) = (answer.report.clone().ok(), answer.admin.clone());
            (&answer.address, move |server: &Server| {
                let report = report.ok_or_else(String::new)?;
                let view = match admin {
                    Some(Ok(port)) => {
                        server.at(port).ensemble(report.clone()).or_else(|| server.ensemble((Port::Client, report.1)))
                    }
                    _ => server.ensemble(report),
                };
                view.ok_or_else(String::new)
            })
        });
        let mut views = Vec::new();
        for (view, answer) in self.in_parallel(jobs).into_iter().zip(&mut self.answers) {
            let Ok(view) = view else { continue };
            answer.id = answer.id.or(view.id);
            // A server outside the quorum may have an old configuration, and an admin port knows more addresses.
            let rank = answer.report.as_ref().ok().map(|(port, health)| (health.role.is_some(), *port == Port::Admin));
            let leads = answer.health().is_some_and(|health| health.role == Some(ServingState::Leading));
            views.push(((view.membership.version, rank), leads, view));
        }
        let leaders = views.iter().filter(|(_, leads, _)| *leads).map(|(.., view)| view.membership.clone());
        let of_leader = leaders.max_by_key(|list| list.version);
        let (.., view) = views.into_iter().max_by_key(|(rank, ..)| *rank)?;
        // While the operator edits the lists in zoo.cfg, they differ in one version. The leader's decides on the quorum.
        let voters = |list: &Membership| list.participants().map(|member| member.id).collect::<Vec<_>>();
        let differs =
            |list: &Membership| list.version == view.membership.version && voters(list) != voters(&view.membership);
        Some((of_leader.filter(differs).unwrap_or(view.membership), view.ports))
    }

    /// Adds what a client port does not tell.
    fn adopt(&mut self, membership: Membership) {
        for Answer { id, report, .. } in &mut self.answers {
            if let Ok((_, health)) = report
                && id.is_some()
            {
                (health.id, health.voters) =
                    (*id, health.voters.or_else(|| Some(membership.participants().count() as u64)));
            }
        }
        self.membership = Some(membership);
    }

    /// The answers as a verdict needs them.
    pub(super) fn servers(&self) -> Vec<verdict::Server> {
        let server = |Answer { address, id, report, admin, .. }: &Answer| verdict::Server {
            name: address.to_string(),
            finding: match report.clone() {
                // The verdict needs the kind of the listed port, to see that two addresses can be one server.
                Ok((port, health)) => {
                    Finding::Reported(if admin.is_some() { Port::Client } else { port }, health.into())
                }
                Err(Miss::Unreachable(_)) => Finding::Unreachable,
                Err(Miss::Unknown(_)) => Finding::Unknown,
            },
            id: *id,
            is_voter: self
                .membership
                .iter()
                .flat_map(|all| all.members.values())
                .any(|member| Some(member.id) == *id && member.is_participant()),
            ..verdict::Server::default()
        };
        self.answers.iter().map(server).collect()
    }

    /// Runs each job with the server at its address.
    fn in_parallel<'a, T: Send + 'static, E: From<String> + Send + 'static>(
        &self,
        jobs: impl Iterator<Item = (&'a HostPort, impl FnOnce(&Server) -> Result<T, E> + Send + 'static)>,
    ) -> Vec<Result<T, E>> {
        self.in_parallel_for(self.timeout, jobs)
    }

    fn in_parallel_for<'a, T: Send + 'static, E: From<String> + Send + 'static>(
        &self,
        timeout: Duration,
        jobs: impl Iterator<Item = (&'a HostPort, impl FnOnce(&Server) -> Result<T, E> + Send + 'static)>,
    ) -> Vec<Result<T, E>> {
        let deadline = Instant::now() + timeout;
        let mut started = Vec::new();
        for (address, job) in jobs {
            let (sender, receiver) = mpsc::channel();
            let server = Server { address: address.clone(), credentials: self.credentials.clone(), timeout };
            // Never join this thread, because it may run past the deadline. The socket timeout does not limit a name
            // lookup, or a response that trickles in slowly.
            started.push(thread::Builder::new().spawn(move || sender.send(job(&server)).is_ok()).map(|_| receiver));
        }
        let finish = |receiver: std::io::Result<mpsc::Receiver<_>>| {
            let receiver = receiver.map_err(|error| format!("cannot start a thread: {error}"))?;
            let left = deadline.saturating_duration_since(Instant::now());
            receiver.recv_timeout(left).unwrap_or_else(|_| Err(TIMED_OUT.to_owned().into()))
        };
        started.into_iter().map(finish).collect()
    }
}

/// Whether `id` is the only member on `host`. Any port there is then taken for its own.
fn is_alone_on(membership: &Membership, id: ServerId, host: &str) -> bool {
    let there = membership.members.values().filter(|it| it.addresses.iter().any(|at| at.quorum.host == host));
    there.map(|member| member.id).eq([id])
}

/// A guessed port may belong to another server.
fn checked(report: Result<(Port, Health), Miss>, id: ServerId) -> Result<(Port, Health), Miss> {
    let (port, health) = report?;
    if health.role == Some(ServingState::Standalone) {
        return Err(Miss::Unknown("a standalone server answers at this address".to_owned()));
    }
    if health.id.is_some_and(|reported| reported != id) {
        return Err(Miss::Unknown("another server answers at this address".to_owned()));
    }
    Ok((port, health))
}
