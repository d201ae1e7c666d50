//! Loads private keys and their certificates for the TLS library. If a key is unusable, the error explains why.
//!
//! Java's keytool omits the public key from EC private keys, as RFC 5915 allows. The TLS library requires the public
//! key. This module therefore takes the public key from the certificate, and re-encodes the private key with it.

use std::fmt;
use std::sync::Arc;

use bcder::encode::{self, PrimitiveContent, Values};
use bcder::{BitString, Mode, OctetString, Tag};
use bytes::Bytes;
use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use super::certificate::Certificate;
use super::crypto;
use super::der::{self, Algorithm};
use super::error::TlsError;
use super::trust::{Role, check_purpose};

const RSA: &str = "1.2.840.113549.1.1.1";
const RSASSA_PSS: &str = "1.2.840.113549.1.1.10";
const DSA: &str = "1.2.840.10040.4.1";
const EC: &str = "1.2.840.10045.2.1";
const ED25519: &str = "1.3.101.112";
const SECP256R1: &str = "1.2.840.10045.3.1.7";
const SECP384R1: &str = "1.3.132.0.34";
const SECP521R1: &str = "1.3.132.0.35";

/// The RSA key sizes, in bits, that the TLS library accepts for signing.
const RSA_BITS: std::ops::RangeInclusive<usize> = 2048..=8192;

/// A private key and its certificate chain, leaf first.
pub struct Identity {
    /// The private key, in PKCS#8, PKCS#1 or SEC1 format.
    pub key: PrivateKeyDer<'static>,
    /// The certificate chain. It is never empty.
    pub chain: Vec<CertificateDer<'static>>,
}

/// Leaves the private key out of the debug output.
impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Identity(with {} certificates)", self.chain.len())
    }
}

/// One or more private keys with their certificates. A handshake uses the first key that can sign with a scheme that
/// the peer supports.
#[derive(Clone, Debug)]
pub struct Keys(Vec<Arc<CertifiedKey>>);

impl Keys {
    /// Returns the usable keys and an error for each unusable one.
    ///
    /// # Errors
    /// The first key's error, if no key is usable.
    pub fn load(identities: Vec<Identity>) -> Result<(Self, Vec<TlsError>), TlsError> {
        let (mut usable, mut problems) = (Vec::new(), Vec::new());
        for identity in identities {
            match certified(identity) {
                Ok(key) => usable.push(Arc::new(key)),
                Err(problem) => problems.push(problem),
            }
        }
        if usable.is_empty() {
            return Err(problems.into_iter().next().unwrap_or(TlsError::NoKey));
        }
        Ok((Self(usable), problems))
    }

    /// The keys whose extended key usage allows `role`, or all if there is none. Java's key manager chooses likewise,
    /// so one store may hold a key for each direction.
    pub(super) fn for_role(&self, role: Role) -> Self {
        let suits = |key: &&Arc<CertifiedKey>| {
            Certificate::parse(&key.cert[0]).is_ok_and(|certificate| check_purpose(&certificate, role).is_ok())
        };
        let suitable: Vec<_> = self.0.iter().filter(suits).cloned().collect();
        if suitable.is_empty() { self.clone() } else { Self(suitable) }
    }

    /// The certificate chain of each key.
    pub(super) fn chains(&self) -> impl Iterator<Item = &[CertificateDer<'static>]> {
        self.0.iter().map(|key| &key.cert[..])
    }

    fn usable(&self, schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.0.iter().find(|key| key.key.choose_scheme(schemes).is_some()).cloned()
    }
}

impl ResolvesServerCert for Keys {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.usable(hello.signature_schemes())
    }
}

/// A client presents its certificate to every server that requests one, regardless of the CAs that the server lists.
impl ResolvesClientCert for Keys {
    fn resolve(&self, _: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.usable(schemes)
    }

    fn has_certs(&self) -> bool {
        true
    }
}

fn certified(Identity { key, chain }: Identity) -> Result<CertifiedKey, TlsError> {
    let own = chain.first().ok_or_else(|| TlsError::Certificate("there is none".to_owned()))?;
    let own = Certificate::parse(own).map_err(|error| TlsError::Certificate(error.to_string()))?;
    if let Some(kind) = unsupported_kind(&own) {
        return Err(TlsError::KeyKind(kind));
    }
    let number = ec_number(&key);
    let is_curve = number.is_some();
    let key = number.map_or(key, |number| with_public_key(&number, &own));
    let wrong_key = || TlsError::Certificate("it belongs to another key".to_owned());
    let key = match crypto::provider().key_provider.load_private_key(key) {
        Ok(key) => key,
        // For an EC key, `with_public_key` has combined our private key with the certificate's public key. Loading
        // fails if the two are not a pair, so an error means that the certificate belongs to another key.
        Err(_) if is_curve => return Err(wrong_key()),
        Err(error) => return Err(TlsError::Key(error.to_string())),
    };
    if key.public_key().is_some_and(|public| public.as_ref() != own.key_info) {
        return Err(wrong_key());
    }
    Ok(CertifiedKey::new(chain, key))
}

/// Checks whether the TLS library can sign with the type of key in this certificate. If it cannot, returns a
/// description of that type, such as "a DSA key".
fn unsupported_kind(own: &Certificate) -> Option<String> {
    let name = der::decode(&own.key_algorithm, der::oid).ok()?;
    match name.as_str() {
        ED25519 => None,
        RSA => {
            let (modulus, _) =
                der::decode_sequence(&own.key, |key| Ok((der::primitive(key, Tag::INTEGER)?, der::rest(key)?))).ok()?;
            let bits = modulus.iter().skip_while(|byte| **byte == 0).count() * 8;
            (!RSA_BITS.contains(&bits)).then(|| format!("an RSA key of {bits} bits"))
        }
        EC => match der::decode(&own.key_algorithm, |fields| der::oid(fields).and_then(|_| der::oid(fields)))
            .ok()?
            .as_str()
        {
            SECP256R1 | SECP384R1 | SECP521R1 => None,
            curve => Some(format!("an EC key on the curve {curve}")),
        },
        RSASSA_PSS => Some("an RSASSA-PSS key".to_owned()),
        DSA => Some("a DSA key".to_owned()),
        _ => Some(format!("a key of the algorithm {name}")),
    }
}

/// The private scalar of an EC key; `None` for other kinds of keys.
fn ec_number(key: &PrivateKeyDer<'_>) -> Option<Bytes> {
    let inner = match key {
        PrivateKeyDer::Sec1(key) => Bytes::copy_from_slice(key.secret_sec1_der()),
        PrivateKeyDer::Pkcs8(key) => {
            let fields = der::decode_sequence(key.secret_pkcs8_der(), |key| {
                Ok((key.take_u32()?, Algorithm::read(key)?, der::octets(key)?, der::rest(key)?))
            });
            let (_version, algorithm, inner, _attributes) = fields.ok()?;
            (algorithm.oid == EC).then_some(inner)?
        }
        _ => return None,
    };
    let fields = der::decode_sequence(&inner, |key| Ok((key.take_u32()?, der::octets(key)?, der::rest(key)?)));
    fields.ok().map(|(_version, number, _optional)| number)
}

/// Encodes an EC key (RFC 5208 and 5915) from its private scalar and the certificate's public key.
fn with_public_key(number: &[u8], own: &Certificate) -> PrivateKeyDer<'static> {
    // The scalar must be as long as one coordinate of the public key, so pad it with leading zeros. The public key
    // consists of a one-byte prefix and two coordinates, so `len / 2` is the length of one coordinate.
    let mut secret = vec![0; (own.key.len() / 2).saturating_sub(number.len())];
    secret.extend_from_slice(number);
    let public = BitString::encode_slice(&own.key, 0).explicit(Tag::CTX_1);
    let key = encode::sequence((1_u8.encode(), OctetString::encode_slice(secret), public));
    let whole = encode::sequence((
        0_u8.encode(),
        encode::sequence(&own.key_algorithm),
        OctetString::encode_wrapped(Mode::Ber, key),
    ));
    // bcder writes BER with the shortest lengths, so the result is DER.
    PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(whole.to_captured(Mode::Ber).to_vec()))
}
