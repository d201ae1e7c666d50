//! The properties with which Java itself restricts or redirects connections, and which this server cannot apply. They
//! come from JVM flags, and from the file that `java.security.properties` names.

use zoo_runtime::tls::acceptor::cipher_suites;

use super::error::{ConfigError, ErrorKind, Location};
use super::key::{declare, key};
use super::notices::NoticeKind;
use super::properties_file::read_properties;
use super::sasl::{self, JAAS_FILE};
use super::settings::{Setting, Settings};

declare! {
    FILE = key("java.security.properties").access().bare_flag();
}

/// The beginnings of the names of protocols and algorithms that no TLS port offers.
const NEVER_OFFERED: &[&str] = &[
    "SSL",
    "DTLS",
    "RC2",
    "RC4",
    "DES",
    "3DES",
    "MD2",
    "MD5",
    "DSA",
    "DH",
    "DIFFIEHELLMAN",
    "ANON",
    "NULL",
    "SHA1",
    "TLS_RSA_",
    "TLS_DH",
    "TLS_ECDH_",
    "RSA_PKCS1_SHA1",
    "ECDSA_SHA1",
    "INCLUDE JDK.DISABLED.NAMEDCURVES",
];

/// [Checks](check) the entries of the file, and names each in a notice.
pub(super) fn check_file(settings: &mut Settings) -> Result<(), ConfigError> {
    let file = settings.text(FILE).map(|setting| sasl::java_path(&setting.value));
    // Java also goes on without the file.
    let Some(file) = file.filter(|file| file.try_exists().unwrap_or(true)) else {
        if let Some(setting) = settings.text(FILE) {
            settings.adjusted(&setting, "ignored, because the file does not exist");
        }
        return Ok(());
    };
    for entry in read_properties(&file)?.0 {
        let place = Location::Line { file: file.clone(), line: entry.line };
        let property = Setting { key: entry.key, value: entry.value.trim().to_owned(), place };
        // A word without a value may be a password.
        if !property.value.is_empty() {
            settings.notice(NoticeKind::ApacheOnly, &property, explanation(&property.key));
        }
        check(&property, settings)?;
    }
    Ok(())
}

/// Why an ignored property is not needed. Empty if nobody would wonder.
pub(super) fn explanation(name: &str) -> &'static str {
    if name.starts_with("networkaddress.cache.") || name.starts_with("sun.net.inetaddr.") {
        "ignored, the server looks a name up for every connection, and uses an earlier answer only if that fails"
    } else {
        ""
    }
}

/// Fails if the server would be more open than Apache's, or would use other addresses, because it ignores `property`.
pub(super) fn check(property: &Setting, settings: &Settings) -> Result<(), ConfigError> {
    let is_set = |wanted: &str| settings.iter().any(|(name, it)| name == wanted && !it.value.is_empty());
    let has_tls = settings.iter().any(|(name, it)| name.ends_with("keyStore.location") && !it.value.is_empty());
    let (value, has_jaas) = (property.value.as_str(), is_set(JAAS_FILE.name));
    let (is_true, mut list) = (value.eq_ignore_ascii_case("true"), value.split(',').map(str::trim));
    let advice = match property.key.as_str() {
        "java.security.manager" if !matches!(value, "allow" | "disallow") => "use a firewall and a sandbox instead",
        _ if value.is_empty() => return Ok(()),
        "com.sun.net.ssl.checkRevocation" if is_true && !(is_set("ssl.crl") && is_set("ssl.quorum.crl")) => {
            "set both ssl.crl and ssl.quorum.crl to true or false in zoo.cfg"
        }
        "ocsp.enable" if has_tls && is_true => "use revocation lists instead: ssl.crl and ssl.quorum.crl",
        "jdk.tls.disabledAlgorithms" | "jdk.certpath.disabledAlgorithms" if has_tls && !list.all(is_never_offered) => {
            "keep only outdated algorithms in this list, and use ssl.enabledProtocols, ssl.ciphersuites and their \
             counterparts for the other ports"
        }
        "jdk.tls.client.protocols" if has_tls && !list.any(|name| name == "TLSv1.2") => {
            "use ssl.quorum.enabledProtocols instead"
        }
        "jdk.tls.client.cipherSuites" if has_tls => "use ssl.quorum.ciphersuites instead",
        "jdk.tls.namedGroups" | "jdk.tls.server.SignatureSchemes" | "jdk.tls.client.SignatureSchemes" if has_tls => {
            "remove it if X25519MLKEM768, X25519, P-256 and P-384, and signatures with SHA-2 or Ed25519 are acceptable"
        }
        // Every other port refuses to start without a trust store of its own.
        "javax.net.ssl.trustStore"
            if is_set("ssl.quorum.server.trustStore.location") && !is_set("ssl.quorum.trustStore.location") =>
        {
            "set ssl.quorum.trustStore.location"
        }
        "jdk.sasl.disabledMechanisms" if has_jaas && list.any(|name| matches!(name, "DIGEST-MD5" | "GSSAPI")) => {
            "remove it, and keep only the permitted login modules in the JAAS file"
        }
        "java.security.krb5.realm" | "java.security.krb5.kdc" if has_jaas => {
            "move it to the file that java.security.krb5.conf names"
        }
        "login.config.url.1" if !has_jaas => "name the file with java.security.auth.login.config",
        "socksProxyHost" => "remove it if the members can reach each other directly",
        "sun.net.spi.nameservice.provider.1" if value != "default" => {
            "use the system's resolver, or jdk.net.hosts.file"
        }
        _ => return Ok(()),
    };
    Err(property.error(ErrorKind::Unprotected, "has no effect without Java, but may protect the server", advice))
}

/// Whether an entry of Java's lists of disabled algorithms holds anyway.
fn is_never_offered(entry: &str) -> bool {
    let entry = entry.to_ascii_uppercase();
    match entry.split_whitespace().collect::<Vec<_>>()[..] {
        ["RSA", "KEYSIZE", "<", bits] => bits.parse().is_ok_and(|bits: u32| bits <= 2048),
        ["EC", "KEYSIZE", "<", bits] => bits.parse().is_ok_and(|bits: u32| bits <= 256),
        [] | ["TLSV1" | "TLSV1.1" | "ECDH"] => true,
        [name] if name.contains("CBC") || name.starts_with("TLS_") && !name.contains('*') => {
            !cipher_suites().contains(&entry)
        }
        _ => NEVER_OFFERED.iter().any(|start| entry.starts_with(start)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn javas_default_lists_hold_anyway() {
        let defaults = "SSLv3,TLSv1,TLSv1.1,DTLSv1.0,RC4,DES,MD5withRSA,DH keySize < 1024,EC keySize < 224,3DES_EDE_CBC,\
            anon,NULL,ECDH,TLS_RSA_*,SHA1 jdkCA & usage TLSServer,RSA keySize < 1024,include jdk.disabled.namedCurves";
        assert_eq!(defaults.split(',').find(|entry| !is_never_offered(entry)), None);
        for entry in ["TLSv1.2", "RSA keySize < 3072", "TLS_AES_128_GCM_SHA256", "TLS_ECDHE_*", "ECDHE", "secp256r1"] {
            assert!(!is_never_offered(entry), "{entry}");
        }
    }
}
