//! The settings of SASL between servers (`quorum.auth.*`).

use std::collections::BTreeSet;

use zoo_core::pipeline::auth::digest_md5::{Account, Users};
use zoo_core::quorum::{Member, Membership};
use zoo_core::text;

use super::principals::Principal;
use crate::current::Current;
use crate::os::net::kerberos::{Accepted, Acceptor, Initiator, Login};

/// SASL between servers. A server with these settings answers every dialer that starts SASL.
#[derive(Clone, Debug)]
pub struct PeerSasl {
    /// How this server proves its identity. `None` if it dials without SASL (`learnerRequireSasl`).
    pub proof: Option<Proof>,
    /// How this server checks a dialer.
    pub check: Check,
    /// Whether dialers without SASL are rejected (`serverRequireSasl`).
    pub is_required: bool,
}

impl PeerSasl {
    /// Logs the member `own` in to itself, as it would to a member with the same settings. This may ask the KDC.
    ///
    /// # Errors
    /// Why that member would reject it.
    pub fn log_in_to_self(&self, own: &Member, members: &Membership) -> Result<(), String> {
        match (&self.proof, &self.check) {
            (None, _) => Ok(()),
            (Some(Proof::Password(account)), Check::Password(users)) => {
                check_own_password(&account.get(), &users.get())
            }
            (Some(Proof::Ticket { login, service }), Check::Ticket { login: keys, own: principals }) => {
                let address = own.addresses.last().map(|last| &last.quorum).filter(|last| !last.is_wildcard());
                let service = match address {
                    Some(address) => with_host(service, &address.host.to_lowercase()),
                    None => keys.principal.clone().unwrap_or_default(),
                };
                let principal = show_ticket(login, &service, keys)
                    .map_err(|error| format!("a ticket for {service} does not work: {error}"))?;
                let addresses = members.members.values().chain([own]).flat_map(|member| &member.addresses);
                let hosts = addresses.flat_map(|it| [it.quorum.host.clone(), it.election.host.clone()]).collect();
                // The others may know a member under a name that its own line does not tell.
                address.map_or(Ok(()), |_| authorize(&principal, principals, &hosts))
            }
            _ => Err("one JAAS section uses Kerberos, and the other a password".to_owned()),
        }
    }

    /// The dialer's user, if this server would not admit it. That works only if each member lists just the others.
    pub fn unlisted_user(&self) -> Option<String> {
        let (Some(Proof::Password(account)), Check::Password(users)) = (&self.proof, &self.check) else { return None };
        Some(account.get().user).filter(|user| !users.get().contains(user))
    }

    /// The seconds that the dialer's ticket has left, if no keytab renews it. 0 if there is no ticket.
    pub fn ticket_lifetime(&self) -> Option<u32> {
        match &self.proof {
            Some(Proof::Ticket { login, .. }) if login.keytab.is_none() => Some(login.lifetime().unwrap_or(0)),
            _ => None,
        }
    }
}

/// Checks that a member with these `users` would not refuse the password of this `account`.
///
/// # Errors
/// If it would. Each member may have a user of its own, which only the others list.
pub fn check_own_password(Account { user, password }: &Account, users: &Users) -> Result<(), String> {
    let is_wrong = users.contains(user) && !users.has_password(user, password);
    if is_wrong { Err(format!("the two JAAS sections have different passwords for {user:?}")) } else { Ok(()) }
}

/// Runs both sides of an exchange. Returns the principal that the acceptor sees.
fn show_ticket(login: &Login, service: &str, keys: &Login) -> Result<String, Box<dyn std::error::Error>> {
    let (initiator, token) = Initiator::start(login, service)?;
    if let Accepted::Challenge(acceptor, offer) = Acceptor::default().step(keys, &token)?
        && let Accepted::Proved { principal, .. } = acceptor.step(keys, &initiator.choose(&offer)?)?
    {
        return Ok(principal);
    }
    Err("the exchange takes unexpected steps".into())
}

/// Admits only a principal that differs from one of `own` in nothing but its host, which must be a member's.
pub(super) fn authorize(principal: &str, own: &[String], hosts: &BTreeSet<String>) -> Result<(), String> {
    let own = || own.iter().filter_map(|text| Principal::parse(text));
    if let Some(Principal { name, host: Some(host), realm }) = Principal::parse(principal)
        && hosts.contains(host)
        && own().any(|principal| (principal.name, principal.realm) == (name, realm))
    {
        return Ok(());
    }
    let expected: BTreeSet<_> = own().map(|principal| format!("{}/HOST@{}", principal.name, principal.realm)).collect();
    let (expected, hosts) = (text::list(expected), text::list(hosts));
    Err(format!("expected a principal among {expected} with HOST among {hosts}, found {principal:?}"))
}

pub(super) fn with_host(service: &str, host: &str) -> String {
    match service.split_once("/_HOST") {
        Some((name, realm)) if realm.is_empty() || realm.starts_with('@') => format!("{name}/{host}{realm}"),
        _ => service.to_owned(),
    }
}

/// The dialer's credentials.
#[derive(Clone, Debug)]
pub enum Proof {
    /// DIGEST-MD5.
    Password(Current<Account>),
    /// GSSAPI.
    Ticket {
        /// The dialer's principal and keys.
        login: Login,
        /// The acceptor's principal. `_HOST` as its second component stands for the acceptor's host.
        service: String,
    },
}

/// The acceptor's credentials.
#[derive(Clone, Debug)]
pub enum Check {
    /// DIGEST-MD5.
    Password(Current<Users>),
    /// GSSAPI.
    Ticket {
        /// The acceptor's principal and keys.
        login: Login,
        /// This server's full principals. A dialer must have the service and the realm of one of them.
        own: Vec<String>,
    },
}
