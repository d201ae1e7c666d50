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
}

impl Trust {
    /// Creates a `Trust` from the certificates of a trust store. If `is_mandatory` is true, a client must present a
    /// certificate.
    ///
    /// # Errors
    /// Fails if a certificate is invalid. The error contains the certificate's index and the reason.
    pub fn new(
        certificates: Vec<CertificateDer<'static>>,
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
        Ok(Self { certificates, roots, issuers, chains, hints, algorithms, is_mandatory })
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
        self.issuers.iter().any(|issuer| {
            issuer.subject == certificate.issuer
                && self.is_signature(
                    issuer,
                    &certificate.signature_algorithm,
                    &certificate.signed,
                    &certificate.signature,
                )
        })
    }

    fn is_signature(&self, by: &Certificate, algorithm: &[u8], message: &[u8], signature: &[u8]) -> bool {
        self.algorithms.all.iter().any(|candidate| {
            is_same(candidate.signature_alg_id(), algorithm)
                && is_same(candidate.public_key_alg_id(), &by.key_algorithm)
                && candidate.verify_signature(&by.key, message, signature).is_ok()
        })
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
        if self.vouches_directly(end_entity, now)? {
            return Ok(ClientCertVerified::assertion());
        }
        match &self.chains {
            Some(chains) => chains.verify_client_cert(end_entity, intermediates, now),
            None => Err(CertificateError::UnknownIssuer.into()),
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
