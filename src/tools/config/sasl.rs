//! SASL for clients and between servers: the sections of the JAAS file, and the keys for Kerberos.
//!
//! As in Apache, a section with `Krb5LoginModule` selects GSSAPI. Any other section selects DIGEST-MD5, whatever its
//! login module is.

mod reload;

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use zoo_core::pipeline::auth::digest_md5::{Account, Users};
use zoo_runtime::client::sasl::Sasl;
use zoo_runtime::current::Current;
use zoo_runtime::os::net::kerberos::{self, Login};
use zoo_runtime::server::options::{Options, SaslOptions};
use zoo_runtime::server::peer_sasl::{Check, PeerSasl, Proof};
use zoo_runtime::server::principals::{IdRules, Rule};

pub(super) use self::reload::watch_passwords;
use super::error::{ConfigError, ErrorKind, Location};
use super::jaas::{self, LoginModule};
use super::key::{declare, key};
use super::notices::NoticeKind;
use super::settings::{Setting, Settings};
use crate::text_file::{self, Charset};

declare! {
    JAAS_FILE = key("java.security.auth.login.config").access().bare_flag();
    KRB5_CONF = key("java.security.krb5.conf").bare_flag();
    SECTION = key("sasl.serverconfig").or("Server").access();
    SUPER_PASSWORD = key("SASLAuthenticationProvider.superPassword").secret();
    RULES = key("security.auth_to_local").or("DEFAULT").access();
    REMOVE_HOST = key("kerberos.removeHostFromPrincipal").or("false").access();
    REMOVE_REALM = key("kerberos.removeRealmFromPrincipal").or("false").access();
    PEERS_ANSWER = key("quorum.auth.enableSasl").switch(true).file_only().for_ensemble();
    PEERS_DIAL = key("quorum.auth.learnerRequireSasl").switch(true).file_only();
    PEERS_REQUIRE = key("quorum.auth.serverRequireSasl").switch(true).file_only();
    DIALER_SECTION = key("quorum.auth.learner.saslLoginContext").or("QuorumLearner").access().file_only();
    ACCEPTOR_SECTION = key("quorum.auth.server.saslLoginContext").or("QuorumServer").access().file_only();
    PEER_SERVICE = key("quorum.auth.kerberos.servicePrincipal").or("zkquorum/localhost").access().file_only();
    REALM = key("server.realm");
}

const FILE_KEY: &str = JAAS_FILE.name;

const INSTALL: &str = "install libgssapi-krb5-2 or krb5-libs";

/// The prefix of the JAAS options that define users, as in `user_bob="secret"`.
const USER_PREFIX: &str = "user_";

/// The environment variable that names the configuration of MIT Kerberos.
pub const KRB5_CONFIG: &str = "KRB5_CONFIG";

/// The JAAS file.
struct Jaas {
    setting: Setting,
    path: PathBuf,
    sections: BTreeMap<String, Vec<LoginModule>>,
    /// False while the library would read the wrong Kerberos configuration.
    checks_keytabs: bool,
}

/// Call this after `quorum`. Returns the [pending configuration of Kerberos](pending_krb5_conf).
pub(super) fn read(settings: &mut Settings, options: &mut Options) -> Result<Option<PathBuf>, ConfigError> {
    let pending_krb5_conf = pending_krb5_conf(settings);
    let jaas = Jaas::read(settings, pending_krb5_conf.is_none())?;
    let (passwords, kerberos) = clients(settings, jaas.as_ref())?;
    let has_principals = kerberos.is_some() || passwords.iter().flatten().any(|(user, _)| user.contains('@'));
    let ids = id_rules(settings, has_principals)?;
    if let (Some(jaas), Some(passwords)) = (&jaas, &passwords)
        && let Some(user) = passwords.keys().find(|user| ids.needs_default_realm(user))
    {
        kerberos::check_installed().map_err(|error| {
            let problem = format!("the id of the user {user} depends on the default realm of Kerberos: {error}");
            jaas.setting.refuse(problem, format!("{INSTALL}, or map the user with a RULE in security.auth_to_local"))
        })?;
    }
    let peers = peers(settings, jaas.as_ref(), options.ensemble.is_some())?;
    if let Some(ensemble) = &mut options.ensemble {
        ensemble.peers.sasl = peers;
    }
    options.shard.sasl = (passwords.is_some() || kerberos.is_some()).then(|| SaslOptions {
        users: Current::new(Users::new(passwords.unwrap_or_default())),
        kerberos,
        ids,
    });
    Ok(pending_krb5_conf)
}

/// The login of a built-in client in this section of the JAAS file. `None` if there is no such section.
pub(super) fn client_login(
    settings: &mut Settings,
    section: &str,
    service: String,
) -> Result<Option<Sasl>, ConfigError> {
    let jaas = Jaas::read(settings, false)?.filter(|jaas| jaas.sections.contains_key(section));
    let Some(jaas) = jaas else { return Ok(None) };
    Ok(Some(match jaas.login(section)? {
        Some(login) => Sasl::Ticket { login, service },
        None => Sasl::Password(jaas.account(section)?),
    }))
}

/// `java.security.krb5.conf`, if [`KRB5_CONFIG`] does not name it yet. The library reads only the environment, so the
/// process must start again with that variable.
pub(super) fn pending_krb5_conf(settings: &mut Settings) -> Option<PathBuf> {
    let setting = settings.text(KRB5_CONF)?;
    if let Err(error) = fs::File::open(&setting.value) {
        // Distributions pass this flag to every Java process, whether it uses Kerberos or not.
        settings.adjusted(&setting, format!("{} cannot be read, so Kerberos has no settings: {error}", setting.value));
    }
    std::env::var_os(KRB5_CONFIG).is_none_or(|path| path != *setting.value).then(|| setting.value.into())
}

type Passwords = BTreeMap<String, String>;

fn clients(settings: &mut Settings, jaas: Option<&Jaas>) -> Result<(Option<Passwords>, Option<Login>), ConfigError> {
    let section = settings.text(SECTION);
    let super_password = settings.text(SUPER_PASSWORD);
    let Some(jaas) = jaas else {
        if let Some(section) = section {
            let text = format!("{FILE_KEY} does not name the file with this section: SASL is not offered to clients");
            settings.notice(NoticeKind::Different, &section, text);
        }
        return Ok((None, None));
    };
    let (name, path) = (&settings.get(SECTION).value, jaas.path.display());
    if !jaas.sections.contains_key(name) {
        let text = format!("{path} has no section {name}: SASL is not offered to clients");
        settings.notice(NoticeKind::Different, &jaas.setting, text);
        return Ok((None, None));
    }
    if let Some(login) = jaas.acceptor(name)? {
        return Ok((None, Some(login)));
    }
    let mut passwords = jaas.passwords(name)?;
    if let (Some(own), Some(password)) = (passwords.get_mut("super"), super_password) {
        *own = password.value;
    }
    if passwords.is_empty() {
        let text = format!("section {name} of {path} has no {USER_PREFIX}...: every SASL login will fail");
        settings.notice(NoticeKind::Different, &jaas.setting, text);
    }
    Ok((Some(passwords), None))
}

fn id_rules(settings: &mut Settings, has_principals: bool) -> Result<IdRules, ConfigError> {
    let setting = settings.get(RULES);
    let rules = Rule::parse_all(&setting.value)
        .map_err(|problem| setting.refuse(problem, "write DEFAULT or RULE:[n:format](regex)s/from/to/g"))?;
    let mut is_true = |key| {
        // Unlike most flags, Apache compares these with their case.
        let setting = settings.text(key).filter(|setting| setting.value != "false");
        if let Some(setting) = setting.as_ref().filter(|setting| setting.value != "true") {
            settings.adjusted(setting, format!("\"{}\" is treated as false, as in Apache's server", setting.value));
        }
        setting.is_some_and(|setting| setting.value == "true")
    };
    Ok(IdRules {
        rules,
        default_realm: has_principals.then(kerberos::default_realm).flatten(),
        remove_host: is_true(REMOVE_HOST),
        remove_realm: is_true(REMOVE_REALM),
    })
}

fn peers(settings: &mut Settings, jaas: Option<&Jaas>, is_member: bool) -> Result<Option<PeerSasl>, ConfigError> {
    let [learner, server, service] =
        [DIALER_SECTION, ACCEPTOR_SECTION, PEER_SERVICE].map(|key| settings.get(key).value);
    let service = with_realm(settings, service);
    let (answers, requires, dials) =
        (settings.boolean(PEERS_ANSWER)?, settings.boolean(PEERS_REQUIRE)?, settings.boolean(PEERS_DIAL)?);
    // Apache's server rejects the same three combinations.
    let conflict = match (answers, requires, dials) {
        (false, true, _) => Some((PEERS_REQUIRE, PEERS_ANSWER.name)),
        (false, _, true) => Some((PEERS_DIAL, PEERS_ANSWER.name)),
        (true, true, false) => Some((PEERS_REQUIRE, PEERS_DIAL.name)),
        _ => None,
    };
    if let Some((key, without)) = conflict {
        let problem = format!("is true while {without} is not");
        return Err(settings.get(key).error(ErrorKind::Conflict, problem, format!("set {without}=true")));
    }
    if !answers || !is_member {
        return Ok(None);
    }
    let enabled = settings.get(PEERS_ANSWER);
    let advice = format!("set {FILE_KEY} to a file with the sections {server} and {learner}");
    let jaas = jaas.ok_or_else(|| enabled.refuse("needs a JAAS file", advice))?;
    let proof = match jaas.login(&learner)? {
        Some(login) => Proof::Ticket { login, service },
        None => Proof::Password(Current::new(jaas.account(&learner)?)),
    };
    let check = match jaas.acceptor(&server)? {
        Some(login) => Check::Ticket { own: own_principals(&login, &proof), login },
        None => Check::Password(Current::new(Users::new(jaas.passwords(&server)?))),
    };
    let fips = settings.iter().find(|(key, setting)| *key == "fips-mode" && setting.value.eq_ignore_ascii_case("true"));
    if let Some((_, fips)) = fips.filter(|_| matches!(check, Check::Password(_)) || matches!(proof, Proof::Password(_)))
    {
        return Err(fips.refuse("forbids DIGEST-MD5 between servers", "set it to false, or use Kerberos"));
    }
    Ok(Some(PeerSasl { proof: dials.then_some(proof), check, is_required: requires }))
}

/// Adds `server.realm` to a principal that has no realm.
pub(super) fn with_realm(settings: &mut Settings, principal: String) -> String {
    match settings.text(REALM).filter(|_| !principal.contains('@')) {
        Some(realm) => format!("{principal}@{}", realm.value),
        None => principal,
    }
}

/// The principals of both quorum sections, with their realms.
fn own_principals(acceptor: &Login, proof: &Proof) -> Vec<String> {
    let dialer = match proof {
        Proof::Ticket { login, .. } => login.principal.as_ref(),
        Proof::Password(_) => None,
    };
    let full = |name: &String| match kerberos::default_realm() {
        Some(realm) if !name.contains('@') => format!("{name}@{realm}"),
        _ => name.clone(),
    };
    acceptor.principal.iter().chain(dialer).map(full).collect()
}

/// Java allows a `file:` URL, and a leading `=`, which means "use only this file".
pub(super) fn java_path(value: &str) -> PathBuf {
    let path = value.trim_start_matches('=');
    path.strip_prefix("file://").or_else(|| path.strip_prefix("file:")).unwrap_or(path).into()
}

impl Jaas {
    fn read(settings: &mut Settings, checks_keytabs: bool) -> Result<Option<Self>, ConfigError> {
        let Some(setting) = settings.text(JAAS_FILE) else { return Ok(None) };
        let path = java_path(&setting.value);
        let text = text_file::read(&path, Charset::Utf8Lossy).map_err(|error| {
            let problem = format!("{} cannot be read: {error}", path.display());
            setting.refuse(problem, "use a text file that the server's user can read")
        })?;
        let sections = jaas::parse(&text, &|name| settings.property(name));
        let sections = sections.map_err(|error| {
            let place = Location::Line { file: path.clone(), line: error.line };
            ConfigError::new(ErrorKind::Syntax, error.to_string(), "use the syntax of JAAS login configuration files")
                .at(Some(place))
        })?;
        // Such a property has an effect after all.
        settings.notices.retain(|notice| !text.contains(&format!("${{{}}}", notice.key)) || !notice.text.is_empty());
        Ok(Some(Self { setting, path, sections, checks_keytabs }))
    }

    fn refuse(&self, section: &str, problem: &str, advice: &str) -> ConfigError {
        self.setting.refuse(format!("section {section} of {} {problem}", self.path.display()), advice)
    }

    fn modules(&self, section: &str) -> Result<&[LoginModule], ConfigError> {
        self.sections.get(section).map(Vec::as_slice).ok_or_else(|| self.refuse(section, "is missing", "add it"))
    }

    fn passwords(&self, section: &str) -> Result<Passwords, ConfigError> {
        let options = self.modules(section)?.iter().flat_map(|module| &module.options);
        Ok(options
            .filter_map(|(key, value)| Some((key.strip_prefix(USER_PREFIX)?.to_owned(), value.clone())))
            .collect())
    }

    fn account(&self, section: &str) -> Result<Account, ConfigError> {
        let modules = self.modules(section)?;
        let option = |key: &str| {
            let value = modules.iter().find_map(|module| module.options.get(key)).cloned();
            value.ok_or_else(|| self.refuse(section, &format!("has no {key}"), "set username and password"))
        };
        Ok(Account { user: option("username")?, password: option("password")? })
    }

    /// The section's Kerberos login, if it has one.
    fn login(&self, section: &str) -> Result<Option<Login>, ConfigError> {
        let module = self.modules(section)?.iter().find(|module| module.class.ends_with("Krb5LoginModule"));
        let Some(LoginModule { options, .. }) = module else { return Ok(None) };
        kerberos::check_installed()
            .map_err(|error| self.refuse(section, &format!("needs Kerberos: {error}"), INSTALL))?;
        let is_true = |key: &str| options.get(key).is_some_and(|value| value.eq_ignore_ascii_case("true"));
        let keytab = options.get("keyTab").map_or("/etc/krb5.keytab", |path| path.trim_start_matches("file:"));
        let login = Login {
            principal: options.get("principal").cloned(),
            keytab: is_true("useKeyTab").then(|| keytab.to_owned()),
            cache: options.get("ticketCache").cloned(),
        };
        match (&login.keytab, &login.principal) {
            (None, _) if !is_true("useTicketCache") => {
                Err(self.refuse(section, "has no keys", "set useKeyTab=true, keyTab and principal"))
            }
            (Some(_), None) => Err(self.refuse(section, "has no principal", "set principal")),
            (Some(_), Some(_)) if self.checks_keytabs => match login.check_keytab() {
                Ok(()) => Ok(Some(login)),
                Err(error) => Err(self.refuse(section, &format!("has no key: {error}"), "check keyTab and principal")),
            },
            _ => Ok(Some(login)),
        }
    }

    /// Like [`Self::login`], for the side that checks tickets.
    fn acceptor(&self, section: &str) -> Result<Option<Login>, ConfigError> {
        match self.login(section)? {
            Some(Login { keytab: None, .. }) => {
                Err(self.refuse(section, "cannot check tickets without a keytab", "set useKeyTab=true and keyTab"))
            }
            login => Ok(login),
        }
    }
}
