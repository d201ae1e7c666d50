//! A client's TLS configuration: the servers that it trusts and the certificate that it presents.
//!
//! Verification follows Java's rules, because existing trust stores rely on them:
//!
//! - Server certificates are verified by the same rules as client certificates (see [`Trust`]). For example, a
//!   certificate that is in the trust store is trusted directly.
//! - The certificate must contain the server's host name. If it has no subject alternative names, its common name is
//!   compared instead.

use std::fmt;
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::{
    AlertDescription, CertificateError, ClientConfig, ClientConnection, DigitallySignedStruct, Error, ServerConnection,
    SignatureScheme,
};

use super::acceptor::{Acceptor, Protocol, limited_provider, served_provider};
use super::error::TlsError;
use super::keys::Keys;
use super::names::Names;
use super::trust::{Role, Trust, Trusted};
use crate::current::Current;

/// Whether a server's certificate must match the host name that the client connects to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HostNames {
    /// The certificate must be valid for the host name.
    Checked,
    /// Any name is accepted (`ssl.hostnameVerification=false`).
    Ignored,
}

/// The TLS configuration of a client. `zoo_server::client::TlsBuilder` builds one. Cheap to clone.
#[derive(Clone)]
pub struct Connector {
    config: Current<Arc<ClientConfig>>,
    names: HostNames,
}

impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Connector(..)")
    }
}

impl Connector {
    /// Creates a connector that verifies servers against `trusted`, and presents `keys` if a server requests a
    /// certificate. `suites` restricts the cipher suites, as for an [`Acceptor`](super::Acceptor).
    ///
    /// # Errors
    /// If a setting is missing or unusable.
    #[doc(hidden)]
    pub fn new(
        keys: Option<Keys>,
        trusted: impl Into<Trusted>,
        names: HostNames,
        protocols: &[Protocol],
        suites: Option<&[String]>,
    ) -> Result<Self, TlsError> {
        let trusted = trusted.into();
        if trusted.certificates.is_empty() {
            return Err(TlsError::NoServerTrusted);
        }
        let provider = limited_provider(served_provider(), suites)?;
        let versions: Vec<_> = protocols.iter().map(|protocol| protocol.version()).collect();
        let builder = ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&versions)
            .map_err(|_| TlsError::NoProtocol)?;
        let trust = Trust::new(trusted, true, provider).map_err(|(at, problem)| TlsError::Trusted(at + 1, problem))?;
        let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(Servers { trust, names }));
        let mut config = match keys {
            Some(keys) => builder.with_client_cert_resolver(Arc::new(keys.for_role(Role::Client))),
            None => builder.with_no_client_auth(),
        };
        config.resumption = Resumption::disabled();
        Ok(Self { config: Current::new(Arc::new(config)), names })
    }

    /// A client with the keys and the settings of a port, for the same port of another server. It trusts the port's own
    /// certificates too, and checks neither names nor revocation.
    #[doc(hidden)]
    pub fn like(port: &Acceptor) -> Option<Self> {
        let (keys, mut trusted, protocols, suites) = port.settings();
        trusted.extend(keys.chains().flatten().cloned());
        Self::new(Some(port.client_keys()), trusted, HostNames::Ignored, &protocols, Some(&suites)).ok()
    }

    /// Makes this connector and its clones use the keys and the trust store of `newer`.
    #[doc(hidden)]
    pub fn replace(&self, newer: &Self) {
        self.config.set(newer.config());
    }

    /// The rustls configuration, for callers that run the TLS connection themselves.
    #[doc(hidden)]
    pub fn config(&self) -> Arc<ClientConfig> {
        self.config.get()
    }

    /// Why `acceptor` cannot even answer this connector's first message, as with a key that suits no cipher suite.
    #[doc(hidden)]
    pub fn mismatch_with(&self, acceptor: &Acceptor) -> Option<String> {
        let (mut hello, name) = (Vec::new(), self.name("localhost").ok()?);
        ClientConnection::new(self.config(), name).ok()?.write_tls(&mut hello).ok()?;
        let mut server = ServerConnection::new(acceptor.config()).ok()?;
        server.read_tls(&mut &hello[..]).ok()?;
        server.process_new_packets().err().map(|error| error.to_string())
    }

    /// The name that the server's certificate must have.
    ///
    /// # Errors
    /// If no certificate can have that name.
    #[doc(hidden)]
    pub fn name(&self, host: &str) -> Result<ServerName<'static>, String> {
        match ServerName::try_from(host.to_owned()) {
            Ok(name) => Ok(name),
            // The host name is invalid, but this connector does not check host names. Use a placeholder IP address,
            // which rustls does not send as SNI.
            Err(_) if self.names == HostNames::Ignored => Ok(ServerName::from(std::net::IpAddr::from([0; 4]))),
            Err(_) => Err(format!("{host} is not a valid host name for a certificate")),
        }
    }
}

/// The verifier of servers' certificates.
#[derive(Debug)]
struct Servers {
    trust: Trust,
    names: HostNames,
}

impl ServerCertVerifier for Servers {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.trust.verify(end_entity, intermediates, Role::Server, now)?;
        if self.names == HostNames::Checked {
            check_name(end_entity, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.trust.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.trust.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.trust.supported_verify_schemes()
    }
}

/// Fails unless the certificate is valid for the server name `name` (Apache's `ZKHostnameVerifier`).
fn check_name(certificate: &CertificateDer<'_>, name: &ServerName<'_>) -> Result<(), Error> {
    let names = Names::of(certificate).ok_or(CertificateError::BadEncoding)?;
    if names.matches(&name.to_str()) {
        return Ok(());
    }
    Err(CertificateError::NotValidForNameContext { expected: name.to_owned(), presented: vec![names.to_string()] }
        .into())
}

/// Describes the end of a connection in a client's handshake.
pub const CLOSED_IN_HANDSHAKE: &str = "the server closed the connection in the TLS handshake: it may expect no TLS on this port, or have too many connections";

/// Describes a client's TLS error for the user.
pub fn explain(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(CertificateError::NotValidForNameContext { expected, presented }) => {
            format!("the server's certificate is for {}, not for {}", presented.join(", "), expected.to_str())
        }
        Error::InvalidCertificate(CertificateError::UnknownIssuer) => {
            "the server's certificate is not trusted: no certificate of the trust store signed it".to_owned()
        }
        Error::InvalidCertificate(problem) => format!("the server's certificate is not trusted: {problem}"),
        Error::InvalidMessage(_) => "the server does not speak TLS on this port".to_owned(),
        Error::AlertReceived(AlertDescription::CertificateRequired) => {
            "the server requires a client certificate".to_owned()
        }
        Error::AlertReceived(AlertDescription::UnknownCA) => {
            "the server does not trust the CA of the client's certificate (UnknownCA)".to_owned()
        }
        Error::AlertReceived(AlertDescription::HandshakeFailure) => {
            "the server refused the TLS connection: HandshakeFailure. Its log says why; it may require a client \
             certificate, or lack a valid revocation list"
                .to_owned()
        }
        Error::AlertReceived(alert) => format!("the server refused the TLS connection: {alert:?}"),
        _ => error.to_string(),
    }
}
