//! Verifies client certificates. Also verifies server certificates on behalf of a [`connector`](super::connector).
//!
//! The webpki crate does the verification. Existing trust stores rely on the behavior of Java's trust manager (PKIX),
//! so this module adds three rules to match it:
//!
//! - A certificate in the trust store is itself trusted while it is valid. This is the usual way to admit clients with
//!   self-signed certificates.
//! - A version 1 certificate has no extensions that could restrict it. It is trusted if a CA in the trust store signed
//!   it directly. (webpki rejects certificates below version 3.)
//! - A non-CA certificate in the trust store cannot sign others. (webpki treats every trusted certificate as a CA.)
//!
//! With [`Revocation`], only a self-signed certificate in the trust store is exempt from the revocation check, because no
//! CA can revoke it.

use std::cell::Cell;
use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{AlgorithmIdentifier, CertificateDer, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, PeerMisbehaved, RootCertStore, SignatureScheme,
};

use super::certificate::Certificate;
use super::revocation::{Revocation, Verifiers};

/// The number of a peer's further certificates that the revocation check considers. It bounds the signature checks.
const INTERMEDIATES_MAX: usize = 8;

/// What a peer's certificate is verified against.
#[derive(Clone, Debug, Default)]
pub struct Trusted {
    /// The certificates of the trust store.
    pub certificates: Vec<CertificateDer<'static>>,
    /// The revocation lists, if they are checked.
    pub revocation: Option<Arc<Revocation>>,
}

impl From<Vec<CertificateDer<'static>>> for Trusted {
    fn from(certificates: Vec<CertificateDer<'static>>) -> Self {
        Self { certificates, revocation: None }
    }
}

thread_local! {
    /// The certificate that this thread has last begun to verify. rustls does not hand out one that it has rejected.
    static PRESENTED: Cell<Option<Certificate>> = const { Cell::new(None) };
}

/// Runs a step of a handshake. If it fails after the peer has presented a certificate, the error names that certificate.
pub fn naming_certificate<T>(step: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    PRESENTED.take();
    step().map_err(|problem| {
        let Some(found) = PRESENTED.take() else { return problem };
        let [subject, issuer] = [found.subject_text(), found.issuer_text()].map(Result::unwrap_or_default);
        format!("{problem}; expected a valid certificate from a trusted CA, found {subject:?}, issued by {issuer:?}")
    })
}

/// Verifies a peer's certificate against the trust store, by the rules in the module documentation.
#[derive(Debug)]
pub struct Trust {
    certificates: Vec<CertificateDer<'static>>,
    /// The certificates that may sign others.
    roots: Arc<RootCertStore>,
    /// The same certificates, for signatures that webpki cannot verify.
    issuers: Vec<Certificate>,
    /// The verifier for X.509 version 3 certificates. `None` if the trust store holds no CA.
    chains: Option<Arc<dyn ClientCertVerifier>>,
    hints: Vec<DistinguishedName>,
    algorithms: WebPkiSupportedAlgorithms,
    is_mandatory: bool,
    revocation: Option<Arc<Revocation>>,
}

impl Trust {
    /// Creates a `Trust` from the certificates of a trust store. If `is_mandatory` is true, a client must present a
    /// certificate.
    ///
    /// # Errors
    /// Fails if a certificate is invalid. The error contains the certificate's index and the reason.
    pub fn new(
        Trusted { certificates, revocation }: Trusted,
        is_mandatory: bool,
        provider: Arc<CryptoProvider>,
    ) -> Result<Self, (usize, String)> {
        let mut roots = RootCertStore::empty();
        let (mut hints, mut issuers) = (Vec::new(), Vec::new());
        for (at, certificate) in certificates.iter().enumerate() {
            let parts = Certificate::parse(certificate).map_err(|error| (at, error.to_string()))?;
            hints.push(DistinguishedName::from(parts.subject.to_vec()));
            if parts.may_sign() {
                roots.add(certificate.clone()).map_err(|error| (at, error.to_string()))?;
                issuers.push(parts);
            }
        }
        let algorithms = provider.signature_verification_algorithms;
        let roots = Arc::new(roots);
        let chains = if roots.is_empty() {
            None
        } else {
            let builder = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider);
            Some(builder.build().map_err(|error| (0, error.to_string()))?)
        };
        Ok(Self { certificates, roots, issuers, chains, hints, algorithms, is_mandatory, revocation })
    }

    /// The CAs in the trust store.
    pub(super) fn roots(&self) -> &RootCertStore {
        &self.roots
    }

    /// Verifies two kinds of certificate that webpki cannot verify. The first kind is a certificate that is itself in
    /// the trust store. The second is a certificate in an older format than X.509 version 3. That older certificate
    /// must be signed directly by a CA in the trust store.
    ///
    /// Returns true if the certificate is accepted. Returns false if it is of neither kind. The caller must then verify
    /// it with webpki.
    ///
    /// # Errors
    /// Fails if a certificate of either kind is untrusted, or is not valid at `now`.
    pub(super) fn vouches_directly(&self, end_entity: &CertificateDer<'_>, now: UnixTime) -> Result<bool, Error> {
        let parts = parse(end_entity)?;
        PRESENTED.set(Some(parts.clone()));
        let is_known = self.certificates.contains(end_entity);
        if !is_known && parts.version == 3 {
            return Ok(false);
        }
        let seconds = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        if seconds < parts.valid.0 {
            return Err(CertificateError::NotValidYet.into());
        }
        if seconds > parts.valid.1 {
            return Err(CertificateError::Expired.into());
        }
        if is_known || self.is_signed_directly(&parts) { Ok(true) } else { Err(CertificateError::UnknownIssuer.into()) }
    }

    /// Whether a CA in the trust store signed this certificate directly.
    fn is_signed_directly(&self, certificate: &Certificate) -> bool {
        self.issuers.iter().any(|issuer| certificate.is_signed_by(issuer))
    }

    /// When the last of the trust store's CAs that signed `certificate` expires.
    pub(super) fn issuer_expiry(&self, certificate: &Certificate) -> Option<i64> {
        self.issuers.iter().filter(|issuer| certificate.is_signed_by(issuer)).map(|issuer| issuer.valid.1).max()
    }

    /// The verifiers with the revocation lists of a chain, or `None` if it needs no check. The chain must be trusted
    /// already, so that no stranger can make the server download a URL.
    pub(super) fn revocation_check(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> Result<Option<Verifiers>, Error> {
        let Some(revocation) = &self.revocation else { return Ok(None) };
        let mut last = parse(end_entity)?;
        if self.certificates.contains(end_entity) && last.is_signed_by(&last) {
            return Ok(None);
        }
        // The peer may have added any certificates, so only those with a line of signatures to the trust store count.
        let mut others: Vec<_> = intermediates.iter().take(INTERMEDIATES_MAX).flat_map(parse).collect();
        let mut path = Vec::new();
        while !self.is_signed_directly(&last) {
            let issuer = others.iter().position(|other| other.is_authority == Some(true) && last.is_signed_by(other));
            let issuer = others.remove(issuer.ok_or(CertificateError::UnknownIssuer)?);
            path.push(std::mem::replace(&mut last, issuer));
        }
        path.push(last);
        revocation.verifiers(&path).map(Some)
    }
}

fn is_same(known: AlgorithmIdentifier, found: &[u8]) -> bool {
    known.as_ref() == found
}

fn parse(certificate: &CertificateDer<'_>) -> Result<Certificate, Error> {
    Certificate::parse(certificate).map_err(|_| Error::InvalidCertificate(CertificateError::BadEncoding))
}

impl ClientCertVerifier for Trust {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    fn client_auth_mandatory(&self) -> bool {
        self.is_mandatory
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if !self.vouches_directly(end_entity, now)? {
            let chains = self.chains.as_ref().ok_or(CertificateError::UnknownIssuer)?;
            chains.verify_client_cert(end_entity, intermediates, now)?;
        }
        match self.revocation_check(end_entity, intermediates)? {
            Some(with_lists) => with_lists.clients.verify_client_cert(end_entity, intermediates, now),
            None => Ok(ClientCertVerified::assertion()),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let parts = parse(certificate)?;
        if parts.version == 3 {
            return verify_tls12_signature(message, certificate, signed, &self.algorithms);
        }
        let Some((_, candidates)) = self.algorithms.mapping.iter().find(|(scheme, _)| *scheme == signed.scheme) else {
            return Err(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme.into());
        };
        let is_good = candidates.iter().any(|candidate| {
            is_same(candidate.public_key_alg_id(), &parts.key_algorithm)
                && candidate.verify_signature(&parts.key, message, signed.signature()).is_ok()
        });
        if is_good { Ok(HandshakeSignatureValid::assertion()) } else { Err(CertificateError::BadSignature.into()) }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let parts = parse(certificate)?;
        if parts.version == 3 {
            return verify_tls13_signature(message, certificate, signed, &self.algorithms);
        }
        let key = SubjectPublicKeyInfoDer::from(&parts.key_info[..]);
        verify_tls13_signature_with_raw_key(message, &key, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
