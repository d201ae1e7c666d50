//! Performs the user's actions. Each returns when the ensemble has reacted, so a script needs no pauses.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::json;
use zoo_core::replica::message::ServingState;
use zoo_runtime::admin::health::{Health, State};
use zoo_runtime::client::{self, Acl, AclList, Client, Id, Perms};

use super::POLL_PERIOD;
use super::action::{Action, Report, Target, Verb};
use super::layout::Layout;
use super::member::Member;
use crate::common::columns::aligned;
use crate::common::logging::print_error;

/// How long a start or an election may take.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// How long a clean shutdown may take. The member is then killed.
const STOP_WAIT_MAX: Duration = Duration::from_secs(20);

pub(super) struct Ensemble<'a> {
    layout: &'a Layout,
    running: BTreeMap<u16, Member>,
    is_signaled: &'a AtomicBool,
}

impl<'a> Ensemble<'a> {
    pub(super) const fn new(layout: &'a Layout, is_signaled: &'a AtomicBool) -> Self {
        Self { layout, running: BTreeMap::new(), is_signaled }
    }

    /// Starts all members, and makes this machine their administrator.
    pub(super) fn launch(&mut self) -> Result<(), String> {
        self.start(&Vec::from_iter(self.layout.ids()))?;
        if let Err(error) = self.grant_administration() {
            print_error(format_args!("zoo-server: `limit` and `transfer` need the super user's login: {error}"));
        }
        // Each member checks its own copy of the ACL.
        let newest = self.layout.ids().filter_map(|id| self.health(id)?.zxid).max();
        self.layout.ids().try_for_each(|id| self.wait_for_member(id, |health| health.zxid >= newest))
    }

    /// With an entry of its own in the ACL of `/`, an address needs no password. An ACL that the user has set stays.
    fn grant_administration(&self) -> Result<(), client::Error> {
        let client = Client::connect(&self.layout.connect_string())?;
        if client.get_acl("/")?.1.aversion == 0 {
            let entries = [Id::anyone(), Id::new("ip", "127.0.0.1")].map(|id| Acl { perms: Perms::ALL, id });
            client.set_acl("/", &AclList::from_entries(entries.iter()), Some(0))?;
        }
        client.close();
        Ok(())
    }

    /// Returns the text to print.
    pub(super) fn perform(&mut self, Action { verb, targets }: &Action) -> Result<Report, String> {
        let mut ids = self.resolve(targets)?;
        ids.retain(|id| *verb == Verb::Restart || self.running.contains_key(id) != (*verb == Verb::Start));
        let done = match verb {
            Verb::List => return Ok(self.table()),
            Verb::Env => return Ok(self.layout.exports()),
            Verb::Quit => unreachable!("the owner of the ensemble ends it"),
            Verb::Kill => {
                self.running.retain(|id, _| !ids.contains(id));
                "killed"
            }
            Verb::Stop => self.stop(&ids).map(|()| "stopped")?,
            Verb::Start => self.start(&ids).map(|()| "started")?,
            Verb::Restart => self.stop(&ids).and_then(|()| self.start(&ids)).map(|()| "restarted")?,
        };
        let done = match &ids[..] {
            [] => "nothing to do".to_owned(),
            [id] => format!("{done} member {id}"),
            _ => format!("{done} members {}", Vec::from_iter(ids.iter().map(u16::to_string)).join(", ")),
        };
        let leader = self.leader().map_err(|problem| format!("{done}, but {problem}"))?;
        let text = match leader {
            Some(leader) => format!("{done}; member {leader} leads\n"),
            None => format!("{done}; no quorum, with {} of {} running\n", self.running.len(), self.layout.members),
        };
        Ok(Report { text, json: json!({ "changed": ids, "leader": leader }) })
    }

    fn resolve(&mut self, targets: &[Target]) -> Result<Vec<u16>, String> {
        let mut ids = BTreeSet::new();
        for target in targets {
            ids.extend(match *target {
                Target::All => self.layout.ids(),
                Target::Leader => self.leader()?.map(|id| id..=id).ok_or("no member leads; start more members")?,
                Target::Member(id) if self.layout.ids().contains(&id) => id..=id,
                Target::Member(id) => {
                    return Err(format!("there is no member {id}; the ids are 1 to {}", self.layout.members));
                }
            });
        }
        Ok(Vec::from_iter(ids))
    }

    fn start(&mut self, ids: &[u16]) -> Result<(), String> {
        for &id in ids {
            self.running.insert(id, Member::start(self.layout, id)?);
        }
        if self.has_majority() {
            self.wait_for_service().map(drop)
        } else {
            ids.iter().try_for_each(|id| self.wait_for_member(*id, |health| health.state != State::Starting))
        }
    }

    pub(super) fn stop(&mut self, ids: &[u16]) -> Result<(), String> {
        let mut stopping = Vec::from_iter(ids.iter().filter_map(|id| self.running.remove_entry(id)));
        stopping.iter_mut().for_each(|(_, member)| member.process.terminate());
        let begun = Instant::now();
        for (id, member) in &mut stopping {
            while member.process.status().is_none() && begun.elapsed() < STOP_WAIT_MAX {
                thread::sleep(POLL_PERIOD);
            }
            if !member.process.status().is_some_and(|status| status.success()) {
                return Err(format!("member {id} has not stopped cleanly. {}", member.log_tail()));
            }
        }
        Ok(())
    }

    /// Fails once for each member that has ended without an action.
    pub(super) fn check_running(&mut self) -> Result<(), String> {
        let ended = |(id, member): (&u16, &mut Member)| Some((*id, member.process.status()?, member.log_tail()));
        let Some((id, status, log)) = self.running.iter_mut().find_map(ended) else { return Ok(()) };
        self.running.remove(&id);
        Err(format!("member {id} has ended with {status}. {log}"))
    }

    pub(super) fn table(&self) -> Report {
        let mut members = Vec::new();
        let mut rows = vec![["MEMBER", "ROLE", "CLIENTS", "CONSOLE", "PID"].map(str::to_owned).to_vec()];
        for id in self.layout.ids() {
            let pid = self.running.get(&id).map(|member| member.process.id());
            let role = match self.health(id) {
                Some(health) => health.role.map_or_else(|| health.state.name(), ServingState::name),
                None if pid.is_some() => "unresponsive",
                None => "down",
            };
            let (client, console) = (self.layout.client(id).to_string(), format!("http://{}/", self.layout.admin(id)));
            members.push(json!({ "id": id, "role": role, "clients": client, "console": console, "pid": pid }));
            let pid = pid.map(|pid| pid.to_string()).unwrap_or_default();
            rows.push(vec![id.to_string(), role.to_owned(), client, console, pid]);
        }
        Report { text: aligned(&rows).join("\n") + "\n", json: json!({ "members": members }) }
    }

    fn health(&self, id: u16) -> Option<Health> {
        self.running.get(&id)?.health()
    }

    fn has_majority(&self) -> bool {
        self.running.len() > usize::from(self.layout.members / 2)
    }

    fn leader(&mut self) -> Result<Option<u16>, String> {
        // `zoo-server recover` can turn the last member into a standalone server.
        let is_alone = |id| self.health(id).is_some_and(|health| health.role == Some(ServingState::Standalone));
        (self.has_majority() || self.layout.ids().any(is_alone)).then(|| self.wait_for_service()).transpose()
    }

    /// Waits until all running members serve, and one of them leads. Returns that member.
    fn wait_for_service(&mut self) -> Result<u16, String> {
        self.wait(|this| {
            let mut leader = None;
            for &id in this.running.keys() {
                let role = this.check_member(id, |health| health.state.accepts_writes())?.role;
                if matches!(role, Some(ServingState::Leading | ServingState::Standalone)) {
                    leader = Some(id);
                }
            }
            leader.ok_or_else(|| "no member leads".to_owned())
        })
    }

    fn wait_for_member(&mut self, id: u16, is_ready: impl Fn(&Health) -> bool) -> Result<(), String> {
        self.wait(|this| this.check_member(id, &is_ready).map(drop))
    }

    fn check_member(&self, id: u16, is_ready: impl Fn(&Health) -> bool) -> Result<Health, String> {
        let health = self.health(id).ok_or_else(|| format!("member {id} does not respond"))?;
        if is_ready(&health) { Ok(health) } else { Err(format!("member {id} is not ready: {}", health.reason())) }
    }

    /// Repeats `attempt` until it succeeds, the time is up, a signal arrives or a member ends.
    fn wait<T>(&mut self, attempt: impl Fn(&Self) -> Result<T, String>) -> Result<T, String> {
        let begun = Instant::now();
        loop {
            self.check_running()?;
            let result = attempt(self);
            if result.is_ok() || begun.elapsed() > WAIT_MAX || self.is_signaled.load(Ordering::Relaxed) {
                return result;
            }
            thread::sleep(POLL_PERIOD);
        }
    }
}
