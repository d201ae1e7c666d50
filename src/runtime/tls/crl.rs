//! Parses a revocation list (RFC 5280, 5), and verifies it once, when it is loaded.
//!
//! webpki would verify the signature only in a handshake, after a forged list has replaced the real one. It also does
//! not tell which of two lists is newer, and rejects version 1, which `openssl ca` writes without a `crlnumber` file.

use std::collections::BTreeSet;

use bcder::Tag;
use bytes::Bytes;

use super::certificate::{
    Certificate, Signer, contents, each_extension, point_urls, rfc_2253, serial, signed_parts, time, whole,
};
use super::der::{self, Decoded, DerError, Reader};

// The object identifiers of extensions.
const NUMBER: &[u8] = &[0x55, 0x1d, 0x14];
const DELTA: &[u8] = &[0x55, 0x1d, 0x1b];
const SCOPE: &[u8] = &[0x55, 0x1d, 0x1c];

/// A list whose signature is verified.
#[derive(Debug, Default)]
pub(super) struct List {
    /// `thisUpdate`, in Unix time.
    pub(super) issued: i64,
    /// `nextUpdate`, in Unix time.
    pub(super) expires: i64,
    number: Bytes,
    /// The URLs under which the list is valid. `None` means all.
    urls: Option<Vec<String>>,
    omits_authorities: bool,
    omits_others: bool,
    pub(super) revoked: BTreeSet<Bytes>,
}

impl List {
    /// Fails unless `signer` has signed the list.
    pub(super) fn verify(bytes: &[u8], signer: &Signer) -> Result<Self, String> {
        let (signed, algorithm, signature) = signed_parts(bytes).map_err(|error| error.to_string())?;
        let expected = || rfc_2253(&signer.name).unwrap_or_default();
        if !signer.has_signed(&signed, &algorithm, &signature) {
            return Err(format!("expected a list that {:?} has signed, found another signature", expected()));
        }
        let (issuer, list) = der::decode_sequence(&signed, Self::read).map_err(|error| error.to_string())?;
        if issuer != signer.name {
            let found = rfc_2253(&issuer).unwrap_or_default();
            return Err(format!("expected a list of {:?}, found one of {found:?}", expected()));
        }
        Ok(list)
    }

    /// Reads the signed fields. Also returns the issuer.
    fn read(fields: &mut Reader<'_>) -> Decoded<(Bytes, Self)> {
        let (_version, _algorithm, issuer) = (fields.take_opt_u8()?, contents(fields)?, whole(fields)?);
        let mut list = Self { issued: time(fields)?, expires: time(fields)?, ..Self::default() };
        let entry = |entry: &mut Reader<'_>| {
            let (serial, _since) = (serial(entry)?, time(entry)?);
            entry.take_opt_sequence(|all| each_extension(all, |_, is_critical, _| skip(is_critical)))?;
            Ok(serial)
        };
        let entries = fields.take_opt_sequence(|entries| der::sequences(entries, entry))?;
        list.revoked = entries.into_iter().flatten().collect();
        fields.take_opt_constructed_if(Tag::CTX_0, |tagged| {
            tagged
                .take_sequence(|all| each_extension(all, |name, is_critical, value| list.add(name, is_critical, value)))
        })?;
        Ok((issuer, list))
    }

    fn add(&mut self, name: &[u8], is_critical: bool, value: &[u8]) -> Result<(), DerError> {
        match name {
            NUMBER => self.number = der::decode(value, serial)?,
            DELTA => return Err(DerError("delta lists are not supported".into())),
            SCOPE => der::decode_sequence(value, |scope| {
                self.urls = point_urls(scope)?;
                let mut flag = |tag| scope.take_opt_primitive_if(tag, |flag| flag.to_bool());
                self.omits_authorities = flag(Tag::CTX_1)? == Some(true);
                self.omits_others = flag(Tag::CTX_2)? == Some(true);
                if der::rest(scope)?.is_empty() {
                    return Ok(());
                }
                Err(scope.content_err("indirect lists and lists for some reasons only are not supported"))
            })?,
            _ => skip(is_critical)?,
        }
        Ok(())
    }

    /// Whether the list is for the certificates that name `urls`. A CA may divide its certificates among several lists.
    pub(super) fn is_for(&self, urls: &[String]) -> bool {
        self.urls.as_ref().is_none_or(|covered| covered.iter().any(|url| urls.contains(url)))
    }

    /// Whether the list leaves out all certificates of this kind.
    pub(super) fn omits(&self, certificate: &Certificate) -> bool {
        if certificate.is_authority == Some(true) { self.omits_authorities } else { self.omits_others }
    }

    /// The numbers decide only within one second, because a CA that has lost its counter starts again at 1.
    pub(super) fn is_older_than(&self, other: &Self) -> bool {
        (self.issued, self.number.len(), &self.number) < (other.issued, other.number.len(), &other.number)
    }
}

fn skip(is_critical: bool) -> Result<(), DerError> {
    if is_critical { Err(DerError("unsupported critical extension".into())) } else { Ok(()) }
}

#[cfg(test)]
#[path = "../../../tests/common/edits.rs"]
mod edits;

#[cfg(test)]
mod tests {
    use proptest::collection::btree_set;
    use proptest::prelude::*;
    use rcgen::{
        CertificateParams, CertificateRevocationListParams, CrlDistributionPoint, CrlIssuingDistributionPoint,
        CrlScope, Issuer, KeyIdMethod, KeyPair, PKCS_ED25519, RevocationReason, RevokedCertParams, date_time_ymd,
    };

    use super::edits::damaged;
    use super::*;

    const URL: &str = "http://ca.example/list";

    /// A list of these serial numbers, and its signer. Ed25519 gives every signature the same length.
    fn signed(serials: &BTreeSet<u64>, year: i32) -> (Vec<u8>, Signer) {
        let key = KeyPair::generate_for(&PKCS_ED25519).unwrap();
        let authority = CertificateParams::default();
        let signer = Signer::of(&Certificate::parse(authority.self_signed(&key).unwrap().der()).unwrap());
        let this_update = date_time_ymd(year, 1, 1);
        let revoked = |serial: &u64| RevokedCertParams {
            serial_number: (*serial).into(),
            revocation_time: this_update,
            reason_code: serial.is_multiple_of(2).then_some(RevocationReason::KeyCompromise),
            invalidity_date: None,
        };
        let distribution_point = CrlDistributionPoint { uris: vec![URL.to_owned()] };
        let scope = CrlIssuingDistributionPoint { distribution_point, scope: Some(CrlScope::UserCertsOnly) };
        let list = CertificateRevocationListParams {
            this_update,
            next_update: date_time_ymd(year + 1, 1, 1),
            crl_number: 7.into(),
            issuing_distribution_point: Some(scope),
            revoked_certs: serials.iter().map(revoked).collect(),
            key_identifier_method: KeyIdMethod::PreSpecified(vec![1; 20]),
        };
        (list.signed_by(&Issuer::new(authority, key)).unwrap().der().to_vec(), signer)
    }

    proptest! {
        /// From 2050 on, a time has another format.
        #[test]
        fn a_list_is_read_as_written(serials in btree_set(prop_oneof![1..300_u64, any::<u64>()], 0..8), year in 2040..2060) {
            let (bytes, signer) = signed(&serials, year);
            let list = List::verify(&bytes, &signer).unwrap();
            let number = |serial: &Bytes| serial.iter().fold(0, |number, byte| number << 8 | u64::from(*byte));
            prop_assert_eq!(list.revoked.iter().map(number).collect::<BTreeSet<_>>(), serials);
            prop_assert_eq!(list.issued, date_time_ymd(year, 1, 1).unix_timestamp());
            prop_assert!(list.is_for(&[URL.to_owned()]) && !list.is_for(&[]) && list.omits_authorities);
        }
    }

    #[test]
    fn a_damaged_list_is_refused_or_says_the_same() {
        let (bytes, signer) = signed(&BTreeSet::from([2, 129, u64::MAX]), 2049);
        let expected = format!("{:?}", List::verify(&bytes, &signer).unwrap());
        let fields = signed_parts(&bytes).unwrap().0.to_vec();
        proptest!(ProptestConfig::with_cases(3000), |(list in damaged(vec![bytes]), fields in damaged(vec![fields]))| {
            if let Ok(list) = List::verify(&list, &signer) {
                prop_assert_eq!(&format!("{list:?}"), &expected);
            }
            // A CA could sign any bytes.
            if let Ok((_, list)) = der::decode_sequence(&fields, List::read) {
                prop_assert!(list.revoked.iter().map(Bytes::len).sum::<usize>() < fields.len());
            }
        });
    }
}
