//! Asks the servers that an operator names, and then the other members of their ensemble. It only collects the answers.
//!
//! | file | purpose |
//! |---|---|
//! | this file | who is asked, and in which order |
//! | `view` | what one server knows about its admin port and about the ensemble |
//! | `trial` | whether requests get through a member to its leader |
//! | `admin` | runs an admin command on all members |

pub(super) mod admin;
mod trial;
mod view;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use clap::Args;
use tokio::runtime::Runtime;
use zoo_core::ids::ServerId;
use zoo_core::quorum::{Member, Membership};
use zoo_core::replica::message::ServingState;
use zoo_runtime::admin::health::{Health, State, Warning};
use zoo_runtime::admin::verdict::{Answer, Miss, Port, Report, Seen};
use zoo_runtime::client::HostPort;

pub(super) use self::trial::Tried;
use self::view::{Server, parse_hosts};
use crate::common::connect::{ConnectArgs, Credentials, ServerArgs};
use crate::common::units::parse_timeout;
use crate::http::ask::{self, Target};

/// The default ports.
const CLIENT_PORT: u16 = 2181;
const ADMIN_PORT: u16 = 8080;

/// After a survey that has taken longer, the first reports are too old for a verdict.
const AGE_MAX: Duration = Duration::from_secs(1);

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
        let hosts = parse_hosts(&self.servers.connect_string())?;
        let mut survey = Survey::of(&hosts, self.connect.credentials()?, self.timeout)?;
        if self.servers.named().is_none() && survey.asked[0].answer.is_err() {
            // The server on this machine may still be loading its data, or have only a TLS port for clients.
            let port = HostPort { host: "127.0.0.1".to_owned(), port: ADMIN_PORT };
            let local = Survey::of(&[port], survey.credentials.clone(), self.timeout)?;
            if matches!(local.asked[0].answer, Ok(_) | Err(Miss::NeedsTls)) {
                return Ok(local);
            }
        }
        survey.find_admin_ports(0);
        Ok(survey)
    }
}

/// One address, and what it has answered.
#[derive(Clone, Debug)]
pub(super) struct Asked {
    pub(super) address: HostPort,
    /// The member that the configuration has at this address. Otherwise the id that the server has told.
    pub(super) id: Option<ServerId>,
    /// Whether the operator has named the address.
    pub(super) is_named: bool,
    pub(super) answer: Answer,
    /// For a client port: the admin port that has given the health in its place, or why none has.
    admin: Option<Result<HostPort, String>>,
    /// Whether it has let a session wait. Its own report would hide that.
    has_stalled: bool,
}

impl Asked {
    pub(super) fn health(&self) -> Option<&Health> {
        self.answer.as_ref().ok().map(|report| &report.health)
    }

    fn port(&self) -> Option<Port> {
        self.answer.as_ref().ok().map(|report| report.port)
    }

    /// The admin port of a server that has answered.
    fn admin_port(&self) -> Option<&HostPort> {
        if self.port()? == Port::Admin { Some(&self.address) } else { self.admin.as_ref()?.as_ref().ok() }
    }

    fn leads(&self) -> bool {
        self.health().is_some_and(|health| health.role == Some(ServingState::Leading))
    }

    fn is_at(&self, target: &Target) -> bool {
        let ports = [&target.admin, &target.client];
        ports.into_iter().flatten().any(|port| *port == self.address || Some(port) == self.admin_port())
    }
}

/// The answers of some or all members. Each step asks in parallel, and ends within the timeout.
pub(super) struct Survey {
    pub(super) asked: Vec<Asked>,
    /// If it is known, then each member has an answer with its id.
    pub(super) membership: Option<Membership>,
    credentials: Credentials,
    timeout: Duration,
    runtime: Runtime,
    begun: Instant,
}

impl Survey {
    /// Asks these addresses.
    pub(super) fn of(addresses: &[HostPort], credentials: Credentials, timeout: Duration) -> Result<Self, String> {
        let (runtime, begun) = (ask::runtime()?, Instant::now());
        let mut survey = Self { asked: Vec::new(), membership: None, credentials, timeout, runtime, begun };
        for (address, answer) in addresses.iter().cloned().zip(survey.ask_each(addresses)) {
            let id = answer.as_ref().ok().and_then(|report| report.health.id);
            survey.asked.push(Asked { address, id, is_named: true, answer, admin: None, has_stalled: false });
        }
        Ok(survey)
    }

    /// Finds the admin ports of the client ports, from this answer on. They know the members, and may name clients and znodes.
    pub(super) fn find_admin_ports(&mut self, first: usize) {
        let is_brief = |asked: &Asked| asked.port() == Some(Port::Client);
        let brief = self.asked[first..].iter().filter(|asked| is_brief(asked));
        let results = self.in_parallel(self.timeout, brief.map(|asked| self.server(&asked.address).find_admin_port()));
        for (asked, result) in self.asked[first..].iter_mut().filter(|asked| is_brief(asked)).zip(results) {
            let result = result.unwrap_or_else(|miss| Err(miss.to_string()));
            asked.admin = Some(result.clone().map(|(port, _)| port));
            if let (Ok(report), Ok((_, health))) = (&mut asked.answer, result) {
                report.health = health;
            }
        }
    }

    /// A server that is starting or full of connections answers only on its admin port. If its client port has the usual
    /// number, so may that one. Its report counts only if it explains the miss.
    pub(super) fn explain_closed_ports(&mut self) {
        let is_closed =
            |it: &Asked| it.address.port == CLIENT_PORT && matches!(it.answer, Err(Miss::Refused | Miss::Closed));
        let admin_port = |it: &Asked| HostPort { port: ADMIN_PORT, ..it.address.clone() };
        let ports = Vec::from_iter(self.asked.iter().filter(|it| is_closed(it)).map(admin_port));
        let answers = self.ask_each(&ports);
        for (asked, answer) in self.asked.iter_mut().filter(|it| is_closed(it)).zip(answers) {
            let Ok(report) = answer else { continue };
            let explains = match asked.answer {
                Err(Miss::Refused) => report.health.state == State::Starting,
                _ => report.health.warnings.contains(&Warning::ConnectionsFull),
            };
            if explains {
                (asked.id, asked.admin) = (report.health.id, Some(Ok(admin_port(asked))));
                asked.answer = Ok(Box::new(Report { port: Port::Client, ..*report }));
            }
        }
    }

    /// Finds and asks the members that have not answered.
    pub(super) fn complete(&mut self) {
        let Some((membership, targets)) = self.identify() else { return };
        // An earlier round may have followed a wrong list. Nobody must be told to start a server that only that list has.
        self.asked.retain(|asked| asked.is_named || asked.id.is_some_and(|id| membership.members.contains_key(&id)));
        // A server with a wrong `myid` must not stand in for the member whose id it has.
        for asked in &mut self.asked {
            let is_listed = asked.id.and_then(|id| targets.get(&id)).is_some_and(|target| asked.is_at(target));
            let listed = targets.iter().find(|(_, target)| !is_listed && asked.is_at(target));
            let has_told = asked.health().is_some_and(|health| health.id.is_some());
            asked.id = listed.filter(|_| has_told).map(|(id, _)| *id).or(asked.id);
        }
        let is_missing = |member: &&Member| self.asked.iter().all(|asked| asked.id != Some(member.id));
        let target_of = |member: &Member| targets.get(&member.id).cloned().unwrap_or_default();
        let missing: Vec<_> = membership.members.values().filter(is_missing).map(|it| (it, target_of(it))).collect();
        let ports = missing.iter().flat_map(|(_, target)| [&target.admin, &target.client]).flatten().cloned();
        let new = Vec::from_iter(ports.filter(|port| self.asked.iter().all(|asked| asked.address != *port)));
        let (known, answers) = (self.asked.len(), self.ask_each(&new));
        let answer_at = |port: &Option<HostPort>| {
            let position = new.iter().position(|address| Some(address) == port.as_ref());
            position.map_or(Err(Miss::NoPort), |position| answers[position].clone())
        };
        for (member, target) in &missing {
            let (answer, port) = Target::choose(member.id, answer_at(&target.admin), answer_at(&target.client));
            let quorum_port = member.addresses.first().map(|address| &address.quorum);
            let address = target.address(port).or(quorum_port).cloned();
            let address = address.unwrap_or(HostPort { host: String::new(), port: 0 });
            // If the only missing member has no known port, a named address that is out of service is taken for its own.
            let is_own = |asked: &Asked| match (&target.admin, &target.client) {
                (None, None) => missing.len() == 1 && asked.health().is_none_or(|it| !it.state.accepts_writes()),
                _ => {
                    asked.is_at(target) || asked.answer.is_err() && is_alone_on(&membership, member.id, &asked.address)
                }
            };
            let mut named = self.asked.iter_mut().find(|asked| asked.id.is_none() && is_own(asked));
            named.iter_mut().for_each(|named| named.id = Some(member.id));
            // The operator may have named a port that is closed, while the member answers on its other one.
            if named.is_none_or(|named| named.answer.is_err() && answer.is_ok()) {
                self.asked.push(Asked {
                    address,
                    id: Some(member.id),
                    is_named: false,
                    answer,
                    admin: None,
                    has_stalled: false,
                });
            }
        }
        self.find_admin_ports(known);
        self.membership = Some(membership);
    }

    /// Replaces the reports if they have grown old while another server was waited for.
    pub(super) fn refresh(&mut self) {
        if self.asked.len() == 1 || self.begun.elapsed() < AGE_MAX {
            return;
        }
        let is_old = |asked: &Asked| asked.answer.is_ok() && !asked.has_stalled;
        let port = |asked: &Asked| asked.admin_port().unwrap_or(&asked.address).clone();
        let answers = self.ask_each(&Vec::from_iter(self.asked.iter().filter(|it| is_old(it)).map(port)));
        for (asked, answer) in self.asked.iter_mut().filter(|it| is_old(it)).zip(answers) {
            match (&mut asked.answer, answer) {
                (Ok(report), Ok(newer)) => (asked.id, report.health) = (asked.id.or(newer.health.id), newer.health),
                (old, newer) => *old = newer,
            }
        }
    }

    /// Gives the answers their ids. Returns the configuration, and the ports at which each member may be asked.
    fn identify(&mut self) -> Option<(Membership, BTreeMap<ServerId, Target>)> {
        let jobs = self.asked.iter().map(|asked| {
            let (server, admin) = (self.server(&asked.address), asked.admin_port().map(|port| self.server(port)));
            let report = asked.answer.clone().ok();
            async move {
                let report = report?;
                let by_admin = async { admin?.view_of_admin_port(&report.health).await }.await;
                if by_admin.is_some() || report.port == Port::Admin {
                    by_admin
                } else {
                    server.view(&report.health).await
                }
            }
        });
        let mut views = Vec::new();
        for (view, asked) in self.in_parallel(self.timeout, jobs).into_iter().zip(&mut self.asked) {
            let Ok(Some(view)) = view else { continue };
            asked.id = asked.id.or(view.id);
            // A server outside the quorum may have an old configuration, and an admin port knows more addresses.
            let rank = (asked.health().is_some_and(|health| health.role.is_some()), asked.admin_port().is_some());
            views.push(((view.membership.version, rank), asked.leads(), view));
        }
        let leaders = views.iter().filter(|(_, leads, _)| *leads).map(|(.., view)| view.membership.clone());
        let of_leader = leaders.max_by_key(|list| list.version);
        let (.., view) = views.into_iter().max_by_key(|(rank, ..)| *rank)?;
        // While the operator edits the lists in zoo.cfg, they differ in one version. The leader's decides on the quorum.
        let voters = |list: &Membership| list.participants().map(|member| member.id).collect::<Vec<_>>();
        let differs =
            |list: &Membership| list.version == view.membership.version && voters(list) != voters(&view.membership);
        Some((of_leader.filter(differs).unwrap_or(view.membership), view.targets))
    }

    /// The answers as a verdict needs them.
    pub(super) fn seen(&self) -> Vec<Seen> {
        let seen = |Asked { address, id, is_named, answer, .. }: &Asked| Seen {
            name: address.to_string(),
            id: *id,
            is_named: *is_named,
            answer: answer.clone(),
            is_in_contact: false,
            lag: None,
        };
        self.asked.iter().map(seen).collect()
    }

    fn server(&self, address: &HostPort) -> Server {
        Server::new(address.clone(), self.credentials.clone(), self.timeout)
    }

    fn ask_each(&self, addresses: &[HostPort]) -> Vec<Answer> {
        let jobs = addresses.iter().map(|address| self.server(address));
        let answers = self.in_parallel(self.timeout, jobs.map(|it| async move { it.asker.ask(&it.address).await }));
        answers.into_iter().map(Result::flatten).collect()
    }

    /// Runs the jobs at the same time. One that takes longer than `timeout` counts as silence.
    fn in_parallel<T: Send + 'static>(
        &self,
        timeout: Duration,
        jobs: impl Iterator<Item = impl Future<Output = T> + Send + 'static>,
    ) -> Vec<Result<T, Miss>> {
        self.runtime.block_on(async {
            let mut results = Vec::new();
            for task in Vec::from_iter(jobs.map(|job| tokio::spawn(tokio::time::timeout(timeout, job)))) {
                results.push(task.await.expect("asking does not panic").map_err(|_| Miss::Silent));
            }
            results
        })
    }
}

/// Whether `id` is the only member on the host of `address`. Any port there is then taken for its own.
fn is_alone_on(membership: &Membership, id: ServerId, address: &HostPort) -> bool {
    let there = membership.members.values().filter(|it| it.addresses.iter().any(|at| at.quorum.host == address.host));
    there.map(|member| member.id).eq([id])
}
