//! SASL for clients and between servers: the sections of the JAAS file, and the keys for Kerberos.
//!
//! As in Apache, a section with `Krb5LoginModule` selects GSSAPI. Any other section selects DIGEST-MD5, whatever its
//! login module is.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use zoo_core::pipeline::auth::digest_md5::{Account, Users};
use zoo_runtime::rt::kerberos::{self, Login};
use zoo_runtime::server::peer_sasl::{Check, PeerSasl, Proof};
use zoo_runtime::server::principals::{IdRules, Rule};

use super::error::{ConfigError, ErrorKind, Location};
use super::jaas::{self, LoginModule};
use super::notices::NoticeKind;
use super::settings::{Setting, Settings};

const FILE_KEY: &str = "java.security.auth.login.config";

const INSTALL: &str = "install libgssapi-krb5-2 or krb5-libs";

/// The prefix of the JAAS options that define users, as in `user_bob="secret"`.
const USER_PREFIX: &str = "user_";

/// The environment variable that names the configuration of MIT Kerberos.
pub const KRB5_CONFIG: &str = "KRB5_CONFIG";

/// Kerberos for clients, and SASL between servers.
#[derive(Clone, Debug, Default)]
pub struct SaslConfig {
    /// The server's principal and keytab, if clients log in with Kerberos.
    pub kerberos: Option<Login>,
    /// How principals become `sasl` ids.
    pub ids: IdRules,
    /// SASL between servers (`quorum.auth.enableSasl`).
    pub peers: Option<PeerSasl>,
    /// `java.security.krb5.conf`, if [`KRB5_CONFIG`] does not name it yet. The library reads only the environment, so
    /// the process must start again with that variable, and load its configuration again.
    pub pending_krb5_conf: Option<PathBuf>,
}

/// The JAAS file.
struct Jaas {
    setting: Setting,
    path: PathBuf,
    sections: BTreeMap<String, Vec<LoginModule>>,
    /// False while the library would read the wrong Kerberos configuration.
    checks_keytabs: bool,
}

/// Returns the clients' passwords for DIGEST-MD5, and the other settings.
pub(super) fn load(settings: &mut Settings, is_member: bool) -> Result<(Option<Users>, SaslConfig), ConfigError> {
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
    let peers = peers(settings, jaas.as_ref(), is_member)?;
    Ok((passwords.map(Users::new), SaslConfig { kerberos, ids, peers, pending_krb5_conf }))
}

fn pending_krb5_conf(settings: &mut Settings) -> Option<PathBuf> {
    let setting = settings.text("java.security.krb5.conf")?;
    if let Err(error) = fs::File::open(&setting.value) {
        // Distributions pass this flag to every Java process, whether it uses Kerberos or not.
        settings.adjusted(&setting, format!("{} cannot be read, so Kerberos has no settings: {error}", setting.value));
    }
    std::env::var_os(KRB5_CONFIG).is_none_or(|path| path != *setting.value).then(|| setting.value.into())
}

type Passwords = BTreeMap<String, String>;

fn clients(settings: &mut Settings, jaas: Option<&Jaas>) -> Result<(Option<Passwords>, Option<Login>), ConfigError> {
    let section = settings.text("sasl.serverconfig");
    let super_password = settings.text("SASLAuthenticationProvider.superPassword");
    let Some(jaas) = jaas else {
        if let Some(section) = section {
            let text = format!("{FILE_KEY} does not name the file with this section: SASL is not offered to clients");
            settings.notice(NoticeKind::Different, &section, text);
        }
        return Ok((None, None));
    };
    let (name, path) = (section.as_ref().map_or("Server", |section| &section.value), jaas.path.display());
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
    let rules = match settings.text("security.auth_to_local") {
        None => Rule::parse_all("DEFAULT").expect("the default rule is valid"),
        Some(setting) => Rule::parse_all(&setting.value)
            .map_err(|problem| setting.refuse(problem, "write DEFAULT or RULE:[n:format](regex)s/from/to/g"))?,
    };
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
        remove_host: is_true("kerberos.removeHostFromPrincipal"),
        remove_realm: is_true("kerberos.removeRealmFromPrincipal"),
    })
}

fn peers(settings: &mut Settings, jaas: Option<&Jaas>, is_member: bool) -> Result<Option<PeerSasl>, ConfigError> {
    let mut text = |key, default: &str| settings.text(key).map_or_else(|| default.to_owned(), |setting| setting.value);
    let learner = text("quorum.auth.learner.saslLoginContext", "QuorumLearner");
    let server = text("quorum.auth.server.saslLoginContext", "QuorumServer");
    let mut service = text("quorum.auth.kerberos.servicePrincipal", "zkquorum/localhost");
    let realm = settings.text("server.realm").map(|realm| realm.value);
    if let Some(realm) = realm.or_else(|| settings.property("zookeeper.server.realm"))
        && !service.contains('@')
    {
        service = format!("{service}@{realm}");
    }
    if !settings.boolean("quorum.auth.enableSasl", false)? {
        return Ok(None);
    }
    let enabled = settings.text("quorum.auth.enableSasl").expect("it was just read as true");
    if !is_member {
        settings.notice(NoticeKind::EnsembleOnly, &enabled, "");
        return Ok(None);
    }
    let advice = format!("set {FILE_KEY} to a file with the sections {server} and {learner}");
    let jaas = jaas.ok_or_else(|| enabled.refuse("needs a JAAS file", advice))?;
    let proof = match jaas.login(&learner)? {
        Some(login) => Proof::Ticket { login, service },
        None => Proof::Password(jaas.account(&learner)?),
    };
    let check = match jaas.acceptor(&server)? {
        Some(login) => Check::Ticket { own: own_principals(&login, &proof), login },
        None => Check::Password(Users::new(jaas.passwords(&server)?)),
    };
    let fips = settings.iter().find(|(key, setting)| *key == "fips-mode" && setting.value.eq_ignore_ascii_case("true"));
    if let Some((_, fips)) = fips.filter(|_| matches!(check, Check::Password(_)) || matches!(proof, Proof::Password(_)))
    {
        return Err(fips.refuse("forbids DIGEST-MD5 between servers", "set it to false, or use Kerberos"));
    }
    Ok(Some(PeerSasl {
        proof: settings.boolean("quorum.auth.learnerRequireSasl", false)?.then_some(proof),
        check,
        is_required: settings.boolean("quorum.auth.serverRequireSasl", false)?,
    }))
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

impl Jaas {
    fn read(settings: &mut Settings, checks_keytabs: bool) -> Result<Option<Self>, ConfigError> {
        let Some(setting) = settings.text(FILE_KEY) else { return Ok(None) };
        // Java allows a `file:` URL, and a leading `=`, which means "use only this file".
        let path = setting.value.trim_start_matches('=');
        let path = PathBuf::from(path.strip_prefix("file://").or_else(|| path.strip_prefix("file:")).unwrap_or(path));
        let bytes = fs::read(&path).map_err(|error| {
            let problem = format!("{} cannot be read: {error}", path.display());
            setting.refuse(problem, "use a file that the server's user can read")
        })?;
        let sections = jaas::parse(&String::from_utf8_lossy(&bytes), &|name| settings.property(name));
        let sections = sections.map_err(|error| {
            let place = Location::Line { file: path.clone(), line: error.line };
            ConfigError::new(ErrorKind::Syntax, error.to_string(), "use the syntax of JAAS login configuration files")
                .at(Some(place))
        })?;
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
