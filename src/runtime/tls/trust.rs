//! Verifies client certificates. Also verifies server certificates on behalf of a [`connector`](super::connector).
//!
//! The webpki crate does the verification. Existing trust stores rely on the behavior of Java's trust manager (PKIX),
//! so this module adds these rules to match it:
//!
//! - A certificate in the trust store is itself trusted while it is valid. This is the usual way to admit clients with
//!   self-signed certificates.
//! - A version 1 certificate, or one with the CA flag, is trusted if a CA in the trust store signed it directly. webpki
//!   rejects both, but `openssl x509 -req` and `openssl req -x509` make them by default.
//! - A non-CA certificate in the trust store cannot sign others. (webpki treats every trusted certificate as a CA.)
//!
//! With [`Revocation`], only a self-signed certificate in the trust store is exempt from the revocation check, because no
//! CA can revoke it.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{AlgorithmIdentifier, CertificateDer, SubjectPublicKeyInfoDer, TrustAnchor, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, ExtendedKeyPurpose, OtherError, PeerMisbehaved,
    SignatureScheme,
};
use webpki::{EndEntityCert, KeyUsage};

use super::certificate::{Certificate, unix_seconds};
use super::crypto;
use super::revocation::Revocation;

/// The size of all certificates of a peer, as in Java (`jdk.tls.maxHandshakeMessageSize`).
const CHAIN_BYTES_MAX: usize = 32 << 10;

/// How many of a peer's further certificates count. Java allows ten certificates in all.
const INTERMEDIATES_MAX: usize = 9;

/// How many of them may repeat the subject of an earlier one, as a cross-signed or renewed CA does.
const NAMESAKES_MAX: usize = 2;

/// The size of the trusted names that a server lists when it asks for a certificate. Java refuses a message of more than
/// 32 KiB. So a longer list is left out, which means "any CA" (RFC 8446, 4.2.4).
const HINT_BYTES_MAX: usize = 30 << 10;

/// How much of a stranger's name a message shows.
const NAME_CHARS_MAX: usize = 256;

/// The side of a connection that a certificate is presented for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The side that opens the connection (`clientAuth`).
    Client,
    /// The side that accepts it (`serverAuth`).
    Server,
}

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
        let [subject, issuer] = [found.subject_text(), found.issuer_text()]
            .map(|name| name.unwrap_or_default().chars().take(NAME_CHARS_MAX).collect::<String>());
        format!("{problem}; expected a valid certificate from a trusted CA, found {subject:?}, issued by {issuer:?}")
    })
}

/// Verifies a peer's certificate against the trust store, by the rules in the module documentation.
#[derive(Debug)]
pub struct Trust {
    pub(super) certificates: Vec<CertificateDer<'static>>,
    /// The certificates that may sign others.
    anchors: Vec<TrustAnchor<'static>>,
    /// The same certificates in the same order, with the fields that webpki does not keep.
    issuers: Vec<Certificate>,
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
        let (mut hints, mut anchors, mut issuers) = (Vec::new(), Vec::new(), Vec::new());
        for (at, certificate) in certificates.iter().enumerate() {
            let parts = Certificate::parse(certificate).map_err(|error| (at, error.to_string()))?;
            hints.push(DistinguishedName::from(parts.subject.to_vec()));
            if parts.may_sign() {
                let anchor = webpki::anchor_from_trusted_cert(certificate).map_err(|error| (at, error.to_string()))?;
                anchors.push(anchor.to_owned());
                issuers.push(parts);
            }
        }
        let hint_bytes: usize = hints.iter().map(|hint| size_of::<u16>() + hint.as_ref().len()).sum();
        if hint_bytes > HINT_BYTES_MAX {
            hints.clear();
        }
        let algorithms = provider.signature_verification_algorithms;
        Ok(Self { certificates, anchors, issuers, hints, algorithms, is_mandatory, revocation })
    }

    /// A verifier outside of any handshake. `None` if a certificate is invalid.
    pub fn of(trusted: Trusted) -> Option<Self> {
        Self::new(trusted, true, Arc::new(crypto::provider())).ok()
    }

    /// When the revocation list that expires first was issued, and when it expires, in Unix time. The lists of a CA that
    /// has left the trust store do not count.
    pub(super) fn first_list_to_expire(&self, own_chains: &[Vec<CertificateDer<'_>>]) -> Option<(i64, i64)> {
        let own: Vec<_> = own_chains.iter().flatten().flat_map(parse).collect();
        self.revocation.as_ref()?.first_to_expire(self.issuers.iter().chain(&own))
    }

    /// Whether this verifier accepts some of the certificates that `other` is meant for.
    pub(super) fn overlaps(&self, other: &Self) -> bool {
        let is_covered = |theirs: &Certificate| {
            self.issuers.iter().any(|issuer| issuer.key_info == theirs.key_info || theirs.is_signed_by(issuer))
        };
        other.certificates.iter().any(|it| self.certificates.contains(it) || parse(it).is_ok_and(|it| is_covered(&it)))
    }

    /// The CAs in the trust store that have signed none of these certificates.
    pub(super) fn other_authorities(&self, own: &[Certificate]) -> Vec<CertificateDer<'static>> {
        let is_other = |it: &Certificate| {
            it.is_authority == Some(true) && !own.iter().any(|certificate| certificate.is_signed_by(it))
        };
        self.certificates.iter().filter(|it| parse(it).is_ok_and(|it| is_other(&it))).cloned().collect()
    }

    /// Verifies a peer's chain, but not its host names. Anybody can make the server run this, so its work is bounded.
    pub(super) fn verify(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        role: Role,
        now: UnixTime,
    ) -> Result<(), Error> {
        let len = end_entity.len() + intermediates.iter().map(|each| each.len()).sum::<usize>();
        if len > CHAIN_BYTES_MAX {
            return Err(Error::General(format!(
                "expected certificates of at most {CHAIN_BYTES_MAX} bytes, found {len}"
            )));
        }
        let leaf = parse(end_entity)?;
        PRESENTED.set(Some(leaf.clone()));
        check_validity(&leaf, now)?;
        if self.certificates.contains(end_entity) && (self.revocation.is_none() || leaf.is_signed_by(&leaf)) {
            return Ok(());
        }
        check_purpose(&leaf, role)?;
        let issuers = if leaf.may_sign() {
            vec![self.direct_issuer(end_entity, &leaf)?.clone()]
        } else {
            self.issuers_of(end_entity, intermediates, role, now)?
        };
        // Only a trusted chain gets here, so no stranger can make the server download a URL.
        let Some(revocation) = &self.revocation else { return Ok(()) };
        revocation.check(&[vec![leaf], issuers].concat(), now)
    }

    /// The CA in the trust store that signed a certificate which webpki does not accept as a leaf.
    fn direct_issuer(&self, end_entity: &CertificateDer<'_>, leaf: &Certificate) -> Result<&Certificate, Error> {
        let mut all = self.issuers.iter().zip(&self.anchors);
        let (issuer, anchor) =
            all.find(|(issuer, _)| leaf.is_signed_by(issuer)).ok_or(CertificateError::UnknownIssuer)?;
        if leaf.version == 3 {
            // This rejects unknown critical extensions.
            EndEntityCert::try_from(end_entity).map_err(rejection)?;
            // Only webpki's search checks name constraints.
            if anchor.name_constraints.is_some() {
                return Err(rejection(webpki::Error::CaUsedAsEndEntity));
            }
        }
        Ok(issuer)
    }

    /// The path that webpki finds from the issuer of `end_entity` to a CA in the trust store.
    fn issuers_of(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        role: Role,
        now: UnixTime,
    ) -> Result<Vec<Certificate>, Error> {
        let (leaf, candidates) = (EndEntityCert::try_from(end_entity).map_err(rejection)?, candidates(intermediates));
        let usage = match role {
            Role::Client => KeyUsage::client_auth(),
            Role::Server => KeyUsage::server_auth(),
        };
        let path = leaf.verify_for_usage(self.algorithms.all, &self.anchors, &candidates, now, usage, None, None);
        let path = path.map_err(rejection)?;
        let mut all = self.issuers.iter().zip(&self.anchors);
        let (root, _) = all.find(|(_, anchor)| *anchor == path.anchor()).ok_or(CertificateError::UnknownIssuer)?;
        path.intermediate_certificates().map(|each| parse(&each.der())).chain([Ok(root.clone())]).collect()
    }

    /// The validity of the trust store's CA that signed `certificate` and expires last.
    pub(super) fn issuer_validity(&self, certificate: &Certificate) -> Option<(i64, i64)> {
        self.issuers
            .iter()
            .filter(|issuer| certificate.is_signed_by(issuer))
            .map(|issuer| issuer.valid)
            .max_by_key(|valid| valid.1)
    }
}

/// The certificates from which webpki may build a path. It tries every order of those with the same subject, and parses
/// all of them again in each of up to 200,000 steps. These limits leave it a few dozen steps.
fn candidates<'a>(intermediates: &'a [CertificateDer<'_>]) -> Vec<CertificateDer<'a>> {
    let (mut kept, mut subjects, mut namesakes) = (Vec::new(), Vec::new(), 0);
    for certificate in intermediates.iter().take(INTERMEDIATES_MAX) {
        let Ok(parsed) = EndEntityCert::try_from(certificate) else { continue };
        let (subject, certificate) = (parsed.subject().to_vec(), CertificateDer::from(&certificate[..]));
        let is_namesake = subjects.contains(&subject);
        if !kept.contains(&certificate) && (!is_namesake || namesakes < NAMESAKES_MAX) {
            namesakes += usize::from(is_namesake);
            subjects.push(subject);
            kept.push(certificate);
        }
    }
    kept
}

pub(super) fn check_validity(certificate: &Certificate, now: UnixTime) -> Result<(), CertificateError> {
    let at = |seconds: i64| UnixTime::since_unix_epoch(Duration::from_secs(seconds.try_into().unwrap_or(0)));
    let (first, last) = certificate.valid;
    match unix_seconds(now) {
        seconds if seconds < first => Err(CertificateError::NotValidYetContext { time: now, not_before: at(first) }),
        seconds if seconds > last => Err(CertificateError::ExpiredContext { time: now, not_after: at(last) }),
        _ => Ok(()),
    }
}

pub(super) fn check_purpose(certificate: &Certificate, role: Role) -> Result<(), CertificateError> {
    let Some(purposes) = &certificate.purposes else { return Ok(()) };
    let required = match role {
        Role::Client => ExtendedKeyPurpose::ClientAuth,
        Role::Server => ExtendedKeyPurpose::ServerAuth,
    };
    let purposes = purposes.iter().map(|oid| match oid.as_str() {
        "1.3.6.1.5.5.7.3.1" => ExtendedKeyPurpose::ServerAuth,
        "1.3.6.1.5.5.7.3.2" => ExtendedKeyPurpose::ClientAuth,
        _ => ExtendedKeyPurpose::Other(oid.split('.').take(16).flat_map(str::parse).collect()),
    });
    if purposes.clone().any(|purpose| purpose == required) {
        return Ok(());
    }
    // The log shows them, and a stranger may have chosen thousands.
    Err(CertificateError::InvalidPurposeContext { required, presented: purposes.take(8).collect() })
}

/// The kind of the error decides which alert the peer gets.
fn rejection(error: webpki::Error) -> Error {
    Error::InvalidCertificate(match error {
        webpki::Error::UnknownIssuer => CertificateError::UnknownIssuer,
        webpki::Error::InvalidSignatureForPublicKey => CertificateError::BadSignature,
        webpki::Error::CertExpired { time, not_after } => CertificateError::ExpiredContext { time, not_after },
        webpki::Error::RequiredEkuNotFoundContext(_) => CertificateError::InvalidPurpose,
        other => CertificateError::Other(OtherError(Arc::new(other))),
    })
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
        self.verify(end_entity, intermediates, Role::Client, now).map(|()| ClientCertVerified::assertion())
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

#[cfg(test)]
mod tests;
