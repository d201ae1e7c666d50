//! Reads key stores and trust stores in the PKCS#12 format (RFC 7292), including Java's attribute that marks a
//! certificate as trusted.

use bcder::{Captured, OctetString, Tag};
use bytes::Bytes;
use rustls::pki_types::CertificateDer;
use zoo_runtime::tls::certificate::Certificate;
use zoo_runtime::tls::der::{self, Algorithm, Decoded, Reader};

use super::{Purpose, Store, StoreError, pbe};

const DATA: &str = "1.2.840.113549.1.7.1";
const ENCRYPTED_DATA: &str = "1.2.840.113549.1.7.6";
const KEY_BAG: &str = "1.2.840.113549.1.12.10.1.1";
const SHROUDED_KEY_BAG: &str = "1.2.840.113549.1.12.10.1.2";
const CERTIFICATE_BAG: &str = "1.2.840.113549.1.12.10.1.3";
const X509_CERTIFICATE: &str = "1.2.840.113549.1.9.22.1";
const LOCAL_KEY_ID: &str = "1.2.840.113549.1.9.21";
/// Oracle's attribute that lists the purposes for which a certificate is trusted.
const TRUSTED_KEY_USAGE: &str = "2.16.840.1.113894.746875.1.1";

/// The entries of a PKCS#12 file ("bags" in RFC 7292), grouped by type.
#[derive(Default)]
struct Bags {
    keys: Vec<KeyBag>,
    certificates: Vec<CertificateBag>,
}

struct KeyBag {
    /// The unencrypted private key, or `None` if the file is read as a trust store.
    key: Option<Vec<u8>>,
    id: Option<Bytes>,
}

struct CertificateBag {
    certificate: CertificateDer<'static>,
    id: Option<Bytes>,
    is_trusted: bool,
}

pub(super) fn decode(bytes: &[u8], password: &str, purpose: Purpose) -> Result<Store, StoreError> {
    let (version, (kind, content), mac) = der::decode_sequence(bytes, |file| {
        Ok((file.take_u32()?, file.take_sequence(typed_value)?, file.take_opt_sequence(der::rest)?))
    })?;
    if version != 3 {
        return Err(StoreError::Malformed("unknown version"));
    }
    if kind != DATA {
        return Err(StoreError::Malformed("it is signed, not protected by a password"));
    }
    let safe = der::decode(&content, der::octets)?;
    // Java also accepts a file without a MAC. Such a file is protected from tampering only by its file permissions.
    if let Some(mac) = mac {
        pbe::check_mac(&mac, password, &safe)?;
    }
    let mut bags = Bags::default();
    for (kind, content) in der::decode_sequence(&safe, |contents| der::sequences(contents, typed_value))? {
        match kind.as_str() {
            DATA => bags.read(&der::decode(&content, der::octets)?, password, purpose)?,
            ENCRYPTED_DATA => {
                let (algorithm, hidden) = der::decode_sequence(&content, encrypted_data)?;
                bags.read(&pbe::decrypt(algorithm, password, &hidden)?, password, purpose)?;
            }
            _ => return Err(StoreError::Cipher(kind)),
        }
    }
    Ok(bags.into_store())
}

/// Reads an object identifier and the value whose type it names. A ContentInfo and a bag both start like this.
fn typed_value(fields: &mut Reader<'_>) -> Decoded<(String, Captured)> {
    Ok((der::oid(fields)?, fields.take_constructed_if(Tag::CTX_0, der::rest)?))
}

/// Reads the fields of an EncryptedData (RFC 5652, section 8), and returns its algorithm and ciphertext.
fn encrypted_data(fields: &mut Reader<'_>) -> Decoded<(Algorithm, Bytes)> {
    let _version = fields.take_u32()?;
    let content = fields.take_sequence(|info| {
        der::oid(info)?;
        Ok((Algorithm::read(info)?, info.take_value_if(Tag::CTX_0, OctetString::from_content)?.into_bytes()))
    })?;
    let _attributes = der::rest(fields)?;
    Ok(content)
}

/// Reads a bag's attributes, and returns its key id and whether it is trusted.
fn attributes(set: &mut Reader<'_>) -> Decoded<(Option<Bytes>, bool)> {
    let (mut id, mut is_trusted) = (None, false);
    der::sequences(set, |attribute| {
        let name = der::oid(attribute)?;
        is_trusted |= name == TRUSTED_KEY_USAGE;
        attribute.take_set(|values| {
            if name == LOCAL_KEY_ID {
                id = Some(der::octets(values)?);
            }
            der::rest(values)
        })
    })?;
    Ok((id, is_trusted))
}

impl Bags {
    fn read(&mut self, safe: &[u8], password: &str, purpose: Purpose) -> Result<(), StoreError> {
        let bag = |bag: &mut Reader<'_>| Ok((typed_value(bag)?, bag.take_opt_set(attributes)?.unwrap_or_default()));
        for ((kind, value), (id, is_trusted)) in der::decode_sequence(safe, |bags| der::sequences(bags, bag))? {
            match kind.as_str() {
                KEY_BAG | SHROUDED_KEY_BAG if purpose == Purpose::Trust => self.keys.push(KeyBag { key: None, id }),
                KEY_BAG => {
                    self.keys.push(KeyBag { key: Some(der::decode(&value, |key| key.capture_one())?.to_vec()), id })
                }
                SHROUDED_KEY_BAG => self.keys.push(KeyBag { key: Some(pbe::decrypt_key(&value, password)?), id }),
                CERTIFICATE_BAG => {
                    let (format, bytes) = der::decode_sequence(&value, typed_value)?;
                    if format == X509_CERTIFICATE {
                        let certificate = CertificateDer::from(der::decode(&bytes, der::octets)?.to_vec());
                        self.certificates.push(CertificateBag { certificate, id, is_trusted });
                    }
                }
                // Revocation lists and secrets are of no use here.
                _ => {}
            }
        }
        Ok(())
    }

    /// Builds each key's certificate chain. The chain starts with the certificate that has the same id as the key. It
    /// continues from issuer to issuer, as long as the file contains the issuer's certificate.
    fn into_store(mut self) -> Store {
        let mut store = Store::default();
        for key in std::mem::take(&mut self.keys) {
            let own = self.certificates.iter().find(|bag| bag.id.is_some() && bag.id == key.id);
            let mut chain: Vec<CertificateDer<'static>> = own.map(|bag| bag.certificate.clone()).into_iter().collect();
            // This loop cannot run forever, because it adds each certificate to the chain at most once.
            while let Some(next) =
                chain.last().and_then(|last| self.issuer_of(last)).filter(|next| !chain.contains(next))
            {
                chain.push(next.clone());
            }
            store.add_key(key.key, chain);
        }
        store.trusted.extend(self.certificates.into_iter().filter(|bag| bag.is_trusted).map(|bag| bag.certificate));
        store
    }

    fn issuer_of(&self, certificate: &CertificateDer<'_>) -> Option<&CertificateDer<'static>> {
        let below = Certificate::parse(certificate).ok()?;
        self.certificates
            .iter()
            .map(|bag| &bag.certificate)
            .find(|above| Certificate::parse(above).is_ok_and(|above| above.subject == below.issuer))
    }
}
