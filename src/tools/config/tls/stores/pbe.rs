//! Decrypts password-protected keys and key stores. Supports PBES2 (RFC 8018) and the PKCS#12 schemes (RFC 7292,
//! appendices B and C), in the variants that keytool and OpenSSL write, including legacy ones.

use aes::cipher::block_padding::Pkcs7;
use aes::cipher::{BlockModeDecrypt, KeyIvInit};
use hmac::{Hmac, KeyInit, Mac};
use sha1::{Digest, Sha1};
use sha2::{Sha224, Sha256, Sha384, Sha512};
use zoo_runtime::tls::der::{self, Algorithm};

use super::StoreError;

/// The maximum iteration count for deriving a key from a password. More iterations would delay startup too much. The
/// limit is a hundred times the count that keytool uses.
const ROUNDS_MAX: u32 = 10_000_000;

const PBES2: &str = "1.2.840.113549.1.5.13";
const PBKDF2: &str = "1.2.840.113549.1.5.12";

/// Decrypts `data`.
pub(super) fn decrypt(algorithm: Algorithm, password: &str, data: &[u8]) -> Result<Vec<u8>, StoreError> {
    let Algorithm { oid: name, parameters } = algorithm;
    if name == PBES2 {
        return pbes2(&parameters, password, data);
    }
    let (salt, rounds) = der::decode_sequence(&parameters, |fields| Ok((der::octets(fields)?, fields.take_u32()?)))?;
    check_rounds(rounds)?;
    let derive = |purpose, len| derive::<Sha1>(&bmp(password), &salt, rounds, purpose, len, 64);
    let cipher = match name.as_str() {
        "1.2.840.113549.1.12.1.3" => Cipher::TripleDes,
        "1.2.840.113549.1.12.1.4" => {
            // Two-key Triple DES reuses the first key as the third.
            let mut key = derive(KEY, 16);
            key.extend_from_within(..8);
            return Cipher::TripleDes.decrypt(&key, &derive(IV, 8), data);
        }
        "1.2.840.113549.1.12.1.5" => Cipher::Rc2(128),
        "1.2.840.113549.1.12.1.6" => Cipher::Rc2(40),
        _ => return Err(StoreError::Cipher(name)),
    };
    cipher.decrypt(&derive(KEY, cipher.key_len()), &derive(IV, 8), data)
}

fn check_rounds(rounds: u32) -> Result<(), StoreError> {
    if (1..=ROUNDS_MAX).contains(&rounds) { Ok(()) } else { Err(StoreError::Malformed("iteration count out of range")) }
}

fn pbes2(parameters: &[u8], password: &str, data: &[u8]) -> Result<Vec<u8>, StoreError> {
    let (derivation, Algorithm { oid: name, parameters: iv }) =
        der::decode_sequence(parameters, |fields| Ok((Algorithm::read(fields)?, Algorithm::read(fields)?)))?;
    if derivation.oid != PBKDF2 {
        return Err(StoreError::Cipher(derivation.oid));
    }
    let (salt, rounds, prf) = der::decode_sequence(&derivation.parameters, |fields| {
        let (salt, rounds) = (der::octets(fields)?, fields.take_u32()?);
        // Skip the key length, which the cipher implies.
        fields.take_opt_u32()?;
        Ok((salt, rounds, fields.take_opt_sequence(Algorithm::read_fields)?))
    })?;
    check_rounds(rounds)?;
    let prf = prf.map_or_else(|| "1.2.840.113549.2.7".to_owned(), |prf| prf.oid);

    let cipher = match name.as_str() {
        "2.16.840.1.101.3.4.1.2" => Cipher::Aes(128),
        "2.16.840.1.101.3.4.1.22" => Cipher::Aes(192),
        "2.16.840.1.101.3.4.1.42" => Cipher::Aes(256),
        "1.2.840.113549.3.7" => Cipher::TripleDes,
        _ => return Err(StoreError::Cipher(name)),
    };
    let iv = der::decode(&iv, der::octets)?;

    let mut key = vec![0; cipher.key_len()];
    let password = password.as_bytes();
    match prf.as_str() {
        "1.2.840.113549.2.7" => pbkdf2::pbkdf2_hmac::<Sha1>(password, &salt, rounds, &mut key),
        "1.2.840.113549.2.8" => pbkdf2::pbkdf2_hmac::<Sha224>(password, &salt, rounds, &mut key),
        "1.2.840.113549.2.9" => pbkdf2::pbkdf2_hmac::<Sha256>(password, &salt, rounds, &mut key),
        "1.2.840.113549.2.10" => pbkdf2::pbkdf2_hmac::<Sha384>(password, &salt, rounds, &mut key),
        "1.2.840.113549.2.11" => pbkdf2::pbkdf2_hmac::<Sha512>(password, &salt, rounds, &mut key),
        _ => return Err(StoreError::Cipher(prf)),
    }
    cipher.decrypt(&key, &iv, data)
}

#[derive(Clone, Copy)]
enum Cipher {
    /// AES with this key length in bits.
    Aes(usize),
    TripleDes,
    /// RC2 with this key length in bits.
    Rc2(usize),
}

impl Cipher {
    const fn key_len(self) -> usize {
        match self {
            Self::Aes(bits) | Self::Rc2(bits) => bits / 8,
            Self::TripleDes => 24,
        }
    }

    /// Decrypts `data`. A wrong password nearly always causes invalid padding and thus an error. The padding can be
    /// valid by chance, so the caller must still validate the result.
    fn decrypt(self, key: &[u8], iv: &[u8], data: &[u8]) -> Result<Vec<u8>, StoreError> {
        fn cbc<C: KeyIvInit + BlockModeDecrypt>(key: &[u8], iv: &[u8], data: &[u8]) -> Result<Vec<u8>, StoreError> {
            let cipher = C::new_from_slices(key, iv).map_err(|_| StoreError::Malformed("wrong IV length"))?;
            cipher.decrypt_padded_vec::<Pkcs7>(data).map_err(|_| StoreError::Password)
        }
        match self {
            Self::Aes(128) => cbc::<cbc::Decryptor<aes::Aes128>>(key, iv, data),
            Self::Aes(192) => cbc::<cbc::Decryptor<aes::Aes192>>(key, iv, data),
            Self::Aes(_) => cbc::<cbc::Decryptor<aes::Aes256>>(key, iv, data),
            Self::TripleDes => cbc::<cbc::Decryptor<des::TdesEde3>>(key, iv, data),
            Self::Rc2(bits) => {
                use aes::cipher::InnerIvInit;
                let cipher = rc2::Rc2::new_with_eff_key_len(key, bits);
                let cipher = cbc::Decryptor::inner_iv_slice_init(cipher, iv)
                    .map_err(|_| StoreError::Malformed("wrong IV length"))?;
                cipher.decrypt_padded_vec::<Pkcs7>(data).map_err(|_| StoreError::Password)
            }
        }
    }
}

/// These ids tell the key derivation what to derive: a cipher key, an IV or a MAC key (RFC 7292, B.3).
const KEY: u8 = 1;
const IV: u8 = 2;
const MAC: u8 = 3;

/// Encodes a password for PKCS#12: zero-terminated UTF-16.
fn bmp(password: &str) -> Vec<u8> {
    password.encode_utf16().chain([0]).flat_map(u16::to_be_bytes).collect()
}

/// Key derivation of RFC 7292, B.2. `block` is the hash's block size in bytes.
fn derive<D: Digest>(password: &[u8], salt: &[u8], rounds: u32, purpose: u8, len: usize, block: usize) -> Vec<u8> {
    let fill =
        |text: &[u8]| -> Vec<u8> { text.iter().copied().cycle().take(text.len().div_ceil(block) * block).collect() };
    let mut input = fill(salt);
    input.extend(fill(password));
    let mut derived = Vec::new();
    loop {
        let mut hash = D::new().chain_update(vec![purpose; block]).chain_update(&input).finalize();
        for _ in 1..rounds {
            hash = D::digest(&hash);
        }
        derived.extend_from_slice(&hash);
        if derived.len() >= len {
            derived.truncate(len);
            return derived;
        }
        // Add `B + 1` to each input block, where `B` is the hash repeated to the block size.
        for chunk in input.chunks_mut(block) {
            let mut carry = 1;
            for (at, byte) in chunk.iter_mut().enumerate().rev() {
                let sum = u16::from(*byte) + u16::from(hash[at % hash.len()]) + carry;
                *byte = (sum & 0xff) as u8;
                carry = sum >> 8;
            }
        }
    }
}

/// Verifies the MAC of `content`. `mac` holds the fields of the file's MacData structure (PKCS#12).
pub(super) fn check_mac(mac: &[u8], password: &str, content: &[u8]) -> Result<(), StoreError> {
    let ((algorithm, expected), salt, rounds) = der::decode(mac, |fields| {
        let digest = fields.take_sequence(|digest| Ok((Algorithm::read(digest)?.oid, der::octets(digest)?)))?;
        Ok((digest, der::octets(fields)?, fields.take_opt_u32()?.unwrap_or(1)))
    })?;
    check_rounds(rounds)?;
    let mut passwords = vec![bmp(password)];
    if password.is_empty() {
        // Some tools encode an empty password without the terminating zero, so try that form too.
        passwords.push(Vec::new());
    }
    for password in passwords {
        macro_rules! verified {
            ($hash:ty, $len:literal, $block:literal) => {{
                let key = derive::<$hash>(&password, &salt, rounds, MAC, $len, $block);
                let mac = Hmac::<$hash>::new_from_slice(&key).expect("HMAC takes keys of any length");
                mac.chain_update(content).verify_slice(&expected).is_ok()
            }};
        }
        let is_right = match algorithm.as_str() {
            "1.3.14.3.2.26" => verified!(Sha1, 20, 64),
            "2.16.840.1.101.3.4.2.4" => verified!(Sha224, 28, 64),
            "2.16.840.1.101.3.4.2.1" => verified!(Sha256, 32, 64),
            "2.16.840.1.101.3.4.2.2" => verified!(Sha384, 48, 128),
            "2.16.840.1.101.3.4.2.3" => verified!(Sha512, 64, 128),
            _ => return Err(StoreError::Cipher(algorithm)),
        };
        if is_right {
            return Ok(());
        }
    }
    Err(StoreError::Password)
}

/// Decrypts an EncryptedPrivateKeyInfo to PKCS#8.
pub(super) fn decrypt_key(encrypted: &[u8], password: &str) -> Result<Vec<u8>, StoreError> {
    let (algorithm, data) = der::decode_sequence(encrypted, |key| Ok((Algorithm::read(key)?, der::octets(key)?)))?;
    let key = decrypt(algorithm, password, &data)?;
    // Reject a result that does not look like a key, because a wrong password may produce valid padding by chance.
    let fields = der::decode_sequence(&key, |key| Ok((key.take_u32()?, der::rest(key)?)));
    fields.map(|_| key).map_err(|_| StoreError::Password)
}
