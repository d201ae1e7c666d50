//! Tests of the authentication and TLS settings.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use zoo_core::pipeline::auth::digest_md5::Users;
use zoo_runtime::current::Current;

use super::*;
use crate::config::{Config, Location, Machine, Source, Variables, load, load_with_environment};

fn store(name: &str) -> String {
    format!("{}/../../tests/data/stores/{name}", env!("CARGO_MANIFEST_DIR"))
}

fn config(settings: &[(&str, &str)]) -> Result<Config, ConfigError> {
    let settings: Vec<_> = settings.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
    load(&Source::Default, &settings, &Machine::with_cores([0]))
}

fn error(settings: &[(&str, &str)]) -> String {
    config(settings).err().unwrap_or_else(|| panic!("{settings:?} is accepted")).to_string()
}

const SASL: (&str, &str) = ("authProvider.1", "org.apache.zookeeper.server.auth.SASLAuthenticationProvider");

fn jaas(text: &str) -> (tempfile::TempDir, String) {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("jaas.conf");
    fs::write(&path, text).unwrap();
    (folder, path.display().to_string())
}

const USERS: &str =
    "Server { org.apache.zookeeper.server.auth.DigestLoginModule required user_super=\"s\" user_jack=\"j\"; };";

fn users(pairs: &[(&str, &str)]) -> Users {
    Users::new(pairs.iter().map(|(user, password)| ((*user).to_owned(), (*password).to_owned())).collect())
}

#[test]
fn tls_and_sasl_are_disabled_unless_configured() {
    let security = config(&[]).unwrap().http.clients;
    assert!(security.tls.is_none() && security.sasl_users.is_none() && !security.auth.sasl && !security.auth.x509);
    // A key store alone opens no port.
    let config = config(&[("ssl.keyStore.location", "/nowhere.jks")]).unwrap();
    assert!(config.http.clients.tls.is_none());
    assert!(config.notices.lines().iter().any(|line| line.contains("ignored without secureClientPort")));
}

#[test]
fn users_of_the_login_configuration() {
    let (_folder, path) = jaas(USERS);
    let key = "java.security.auth.login.config";
    let security = config(&[SASL, (key, &path)]).unwrap().http.clients;
    assert!(security.auth.sasl);
    assert_eq!(security.sasl_users.as_ref().map(Current::get), Some(users(&[("super", "s"), ("jack", "j")])));
    let with_password =
        config(&[(key, &path), ("SASLAuthenticationProvider.superPassword", "x")]).unwrap().http.clients;
    assert_eq!(with_password.sasl_users.as_ref().map(Current::get), Some(users(&[("super", "x"), ("jack", "j")])));
    assert!(!with_password.auth.sasl);
    // The JAAS file can also be given as a URL, or in a JVM flag.
    let url = format!("=file:{path}");
    assert!(config(&[(key, &url)]).unwrap().http.clients.sasl_users.is_some());
    let flags = format!("-Xmx1g -D{key}={path} -Dzookeeper.{}={}", SASL.0, SASL.1);
    let environment = Variables::from([("SERVER_JVMFLAGS".to_owned(), flags)]);
    let by_flags =
        load_with_environment(&Source::Default, &environment, &[], &Machine::with_cores([0])).unwrap().http.clients;
    assert!(by_flags.sasl_users.is_some() && by_flags.auth.sasl);
    // A file without the server's section has the same effect as no file.
    let (_folder, empty) = jaas("");
    assert!(config(&[(key, &empty)]).unwrap().http.clients.sasl_users.is_none());
    let other = config(&[(key, &path), ("zookeeper.sasl.serverconfig", "Other")]).unwrap();
    assert!(other.http.clients.sasl_users.is_none());
    assert!(other.notices.lines().iter().any(|line| line.contains("has no section Other")));
}

#[test]
fn unusable_jaas_configurations_are_rejected() {
    let key = "java.security.auth.login.config";
    assert!(error(&[(key, "/nowhere/jaas.conf")]).contains("/nowhere/jaas.conf cannot be read"));
    let (_folder, path) = jaas("Server {\n com.sun.security.auth.module.Krb5LoginModule required\n useKeyTab=true; };");
    let refused = error(&[(key, &path)]);
    assert!(refused.contains("has no principal") || refused.contains("cannot load libgssapi_krb5"), "{refused}");
    let (_folder, path) = jaas("Server {\n M required\n a=; };");
    let place = Some(Location::Line { file: PathBuf::from(&path), line: 3 });
    assert_eq!(config(&[(key, &path)]).unwrap_err().place, place);
}

#[test]
fn enforced_auth_schemes_must_be_configured() {
    let (_folder, path) = jaas(USERS);
    let file = ("java.security.auth.login.config", path.as_str());
    assert!(error(&[("sessionRequireClientSASLAuth", "true")]).contains("sasl is not set up"));
    assert!(error(&[("sessionRequireClientSASLAuth", "true"), file]).contains("sasl is not set up"));
    let enforced = config(&[("sessionRequireClientSASLAuth", "true"), SASL, file]).unwrap();
    assert_eq!(enforced.http.clients.enforced_schemes, BTreeSet::from(["sasl".to_owned()]));
    let both = [("enforce.auth.enabled", "true"), ("enforce.auth.schemes", "sasl,digest")];
    assert!(error(&both).contains("does not have the authentication scheme \"sasl\""));
    assert!(config(&[both[0], both[1], SASL]).is_ok());
}

#[test]
fn super_users_are_read_and_unknown_auth_providers_are_refused() {
    let config = config(&[
        ("superUser", "a"),
        ("superUser.2", "b"),
        ("letAnySaslUserDoX", "any"),
        ("X509AuthenticationProvider.superUser", "CN=root"),
        ("authProvider.x509", "org.apache.zookeeper.server.auth.X509AuthenticationProvider"),
    ])
    .unwrap();
    let security = &config.http.clients;
    assert_eq!(security.auth.sasl_super_users, BTreeSet::from(["a".to_owned(), "b".to_owned()]));
    assert_eq!(security.auth.any_sasl_user.as_deref(), Some("any"));
    assert_eq!(security.auth.x509_super_user.as_deref(), Some("CN=root"));
    assert!(security.auth.x509 && !security.auth.sasl);
    assert!(error(&[("authProvider.2", "com.example.Own")]).contains("cannot load the Java class \"com.example.Own\""));
}

#[test]
fn tls_with_stores_of_all_types() {
    for (keys, trust) in [
        ("server_keytool.jks", "trust.jks"),
        ("server_misnamed.jks", "trust.p12"),
        ("server.p12", "trust.pem"),
        ("server.pem", "trust.pem"),
        ("server_encrypted.pem", "trust.jks"),
    ] {
        let (keys, trust) = (store(keys), store(trust));
        let config = config(&[
            ("secureClientPort", "0"),
            ("ssl.keyStore.location", &keys),
            ("ssl.keyStore.password", "apassword"),
            ("ssl.trustStore.location", &trust),
            ("ssl.trustStore.password", "apassword"),
        ])
        .unwrap_or_else(|error| panic!("{keys} {trust}: {error}"));
        let security = config.http.clients;
        assert!(security.auth.x509);
        assert!(config.server.secure_listen.is_some() && !config.server.shard.tls.unwrap().port_unification);
    }
}

#[test]
fn keys_that_cannot_be_used() {
    let with = |name| {
        let keys = store(name);
        config(&[
            ("secureClientPort", "0"),
            ("ssl.keyStore.location", &keys),
            ("ssl.keyStore.password", "apassword"),
            ("ssl.clientAuth", "none"),
        ])
    };
    let config = with("server_curves.jks").expect("both curves can be used");
    assert!(!config.notices.lines().iter().any(|line| line.contains("not used")));
    let config = with("server_dsa_and_ec.jks").expect("one of two can be used");
    let lines = config.notices.lines();
    assert!(lines.iter().any(|line| line.contains("not used") && line.contains("a DSA key")), "{lines:?}");
    assert!(
        with("server_pss.p12").unwrap_err().to_string().contains("an RSASSA-PSS key, which is not supported: use RSA")
    );
}

#[test]
fn store_password_can_come_from_a_file_and_store_type_from_a_setting() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("password");
    fs::write(&path, "apassword\n").unwrap();
    let path = path.display().to_string();
    let copy = folder.path().join("keys.store");
    fs::copy(store("server_keytool.jks"), &copy).unwrap();
    let copy = copy.display().to_string();
    let base =
        [("client.portUnification", "true"), ("ssl.clientAuth", "none"), ("ssl.keyStore.location", copy.as_str())];
    let with = |more: &[(&str, &str)]| config(&[&base, more].concat());
    let tls =
        with(&[("ssl.keyStore.type", "JKS"), ("ssl.keyStore.passwordPath", &path), ("ssl.keyStore.password", "no")]);
    assert!(tls.unwrap().server.shard.tls.is_some_and(|tls| tls.port_unification));
    let refused = |more: &[(&str, &str)]| with(more).unwrap_err().to_string();
    assert!(refused(&[]).contains("unknown store type"));
    assert!(refused(&[("ssl.keyStore.type", "JKS")]).contains("the password is wrong, or the file was changed"));
    assert!(refused(&[("ssl.keyStore.type", "BCFKS")]).contains("ssl.keyStore.type: unsupported store type \"BCFKS\""));
    let nowhere = ("ssl.keyStore.passwordPath", "/nowhere/p");
    assert!(refused(&[("ssl.keyStore.type", "JKS"), nowhere]).contains("/nowhere/p cannot be read"));
}

#[test]
fn unusable_tls_settings_are_rejected() {
    let (keys, trust) = (store("server.pem"), store("trust.pem"));
    let port = ("secureClientPort", "0");
    let keys = ("ssl.keyStore.location", keys.as_str());
    let trust = ("ssl.trustStore.location", trust.as_str());
    assert!(config(&[port, keys, trust]).is_ok());
    for (more, words) in [
        (&[][..], "secureClientPort: TLS needs a private key, and ssl.keyStore.location is not set"),
        (&[keys], "clients are asked for a certificate, and ssl.trustStore.location is not set"),
        (&[keys, trust, ("ssl.ocsp", "true")], "ssl.ocsp: OCSP is not supported"),
        (&[keys, trust, ("ssl.server.trustStore.location", "a.pem")], "ssl.server.trustStore.location: a.pem"),
        (&[keys, trust, ("ssl.context.supplier.class", "a.B")], "cannot load the Java class \"a.B\""),
        (&[keys, trust, ("ssl.authProvider", "own")], "cannot load the Java class \"own\""),
        (
            &[keys, trust, ("ssl.clientAuth", "maybe")],
            "ssl.clientAuth: \"maybe\" is not known; write none, want or need",
        ),
        (&[keys, trust, ("ssl.enabledProtocols", "TLSv1,TLSv1.1")], "none of \"TLSv1,TLSv1.1\" is supported"),
        (&[keys, trust, ("ssl.ciphersuites", "NULL")], "none of \"NULL\" is supported; choose from TLS_AES_256_GCM"),
    ] {
        let message = error(&[&[port], more].concat());
        assert!(message.contains(words), "{more:?}: {message}");
    }
    // A key store without a key is rejected, and so is an empty trust store.
    let no_key = store("ca.pem");
    assert!(error(&[port, ("ssl.keyStore.location", &no_key), trust]).contains("it holds no private key"));
    let empty = tempfile::Builder::new().suffix(".pem").tempfile().unwrap();
    let nobody = empty.path().display().to_string();
    assert!(error(&[port, keys, ("ssl.trustStore.location", &nobody)]).contains("no certificate is trusted"));
    assert!(config(&[port, keys, ("ssl.clientAuth", "NONE")]).is_ok());
    assert!(config(&[port, keys, trust, ("ssl.protocol", "TLSv1.2"), ("ssl.clientAuth", "want")]).is_ok());
    let partly = config(&[port, keys, trust, ("ssl.enabledProtocols", "TLSv1.1, TLSv1.3")]).unwrap();
    assert!(partly.notices.lines().iter().any(|line| line.contains("TLSv1.1 is not supported")));
    // These settings enable only TLS 1.3, but allow only a TLS 1.2 cipher suite. No protocol version is then usable.
    let apart = [("ssl.enabledProtocols", "TLSv1.3"), ("ssl.ciphersuites", "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256")];
    assert!(error(&[port, keys, trust, apart[0], apart[1]]).contains("none of the protocol versions"));
}

/// As in Apache, a server starts even if it requires SASL and has no users. It warns the operator that every client
/// will be rejected.
#[test]
fn sasl_without_users_starts_with_a_warning() {
    let locked_out = |more: &[(&str, &str)]| {
        let config = config(&[&[SASL], more].concat()).unwrap_or_else(|error| panic!("{more:?}: {error}"));
        assert!(config.http.clients.enforced_schemes.contains("sasl"), "{more:?}");
        config.notices.lines().iter().any(|line| line.contains("every client will be rejected"))
    };
    let (_folder, empty) = jaas("");
    assert!(locked_out(&[("sessionRequireClientSASLAuth", "true")]));
    assert!(locked_out(&[("sessionRequireClientSASLAuth", "true"), ("java.security.auth.login.config", &empty)]));
    let enforced = [("enforce.auth.enabled", "true"), ("enforce.auth.schemes", "sasl")];
    assert!(locked_out(&enforced));
    assert!(!locked_out(&[enforced[0], ("enforce.auth.schemes", "sasl,digest")]), "digest lets clients in");
    let section = config(&[("sasl.serverconfig", "X")]).unwrap();
    assert!(section.notices.lines().iter().any(|line| line.contains("SASL is not offered to clients")));
}

#[test]
fn apaches_ensemble_auth_scheme_is_configurable() {
    let provider = ("authProvider.1", "org.apache.zookeeper.server.auth.EnsembleAuthenticationProvider");
    let scheme = |more: &[(&str, &str)]| {
        let config = config(more).unwrap();
        assert_eq!(config.notices.lines(), Vec::<String>::new());
        config.http.clients.auth.ensemble
    };
    assert_eq!(scheme(&[]), EnsembleScheme::Unknown);
    assert_eq!(scheme(&[provider]), EnsembleScheme::AnyName);
    let names = EnsembleScheme::Named(["one", "two"].map(str::to_owned).into());
    assert_eq!(scheme(&[provider, ("ensembleAuthName", "one, two")]), names);
    assert!(names.is_other("ensemble", b"three") && !names.is_other("digest", b"three"));
    assert!(!names.is_other("ensemble", b"two") && !names.is_other("ensemble", b""));
}
