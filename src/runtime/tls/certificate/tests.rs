//! Parses the certificates in `tests/data/stores`, and compares the results with Java's.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::*;

fn certificate(name: &str) -> Vec<u8> {
    let path = format!("{}/../../tests/data/stores/{name}", env!("CARGO_MANIFEST_DIR"));
    let text = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{path}: {error}"));
    let body = text.split("-----BEGIN CERTIFICATE-----").nth(1).and_then(|rest| rest.split("-----END").next());
    STANDARD.decode(body.expect("a certificate").split_whitespace().collect::<String>()).expect("base64")
}

#[test]
fn subjects_are_formatted_as_in_java() {
    let listing =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/data/stores/subjects.txt")).unwrap();
    assert!(listing.lines().count() > 5);
    for line in listing.lines() {
        let (name, subject) = line.split_once('\t').expect("a name and a subject");
        let bytes = certificate(name);
        assert_eq!(Certificate::parse(&bytes).unwrap().subject_text().unwrap(), subject, "{name}");
    }
}

#[test]
fn version_and_ca_flag_are_parsed() {
    for (name, version, is_authority) in [
        ("ca.pem", 3, Some(true)),
        ("server.pem", 3, None),
        ("client_v1.pem", 1, None),
        ("client_self.pem", 3, Some(true)),
    ] {
        let bytes = certificate(name);
        let parts = Certificate::parse(&bytes).unwrap();
        assert_eq!((parts.version, parts.is_authority), (version, is_authority), "{name}");
        assert!(parts.valid.0 > 1_700_000_000 && parts.valid.1 - parts.valid.0 == 36_500 * 86_400, "{name}");
    }
}

#[test]
fn odd_certificates_have_the_values_that_java_reads() {
    let parse = |name| Certificate::parse(&certificate(name)).unwrap();
    assert_eq!(parse("odd_boolean.pem").is_authority, Some(true));
    let (start, end) = parse("odd_year_1.pem").valid;
    assert!(start < 0 && end == FOREVER);
}

#[test]
fn truncated_or_corrupted_certificates_cause_no_panic() {
    let bytes = certificate("client.pem");
    for len in 0..bytes.len() {
        assert!(Certificate::parse(&bytes[..len]).is_err());
    }
    assert!(Certificate::parse(&[&bytes[..], &[0]].concat()).is_err());
    for at in 0..bytes.len() {
        for bit in 0..8 {
            let mut changed = bytes.clone();
            changed[at] ^= 1 << bit;
            if let Ok(parts) = Certificate::parse(&changed) {
                let _ = parts.subject_text();
            }
        }
    }
}

#[test]
fn dates() {
    assert_eq!(seconds(Tag::UTC_TIME, b"700101000000Z"), Some(0));
    assert_eq!(seconds(Tag::UTC_TIME, b"240229235959Z"), Some(1_709_251_199));
    assert_eq!(seconds(Tag::UTC_TIME, b"491231235959Z"), Some(2_524_607_999));
    assert_eq!(seconds(Tag::UTC_TIME, b"500101000000Z"), Some(-631_152_000));
    assert_eq!(seconds(Tag::GENERALIZED_TIME, b"20500101000000Z"), Some(2_524_608_000));
    assert_eq!(seconds(Tag::GENERALIZED_TIME, b"99991231235959Z"), Some(FOREVER));
    for wrong in [&b""[..], b"Z", b"7001010000Z", b"700101000000", b"701301000000Z", b"7001010000x0Z"] {
        assert!(seconds(Tag::UTC_TIME, wrong).is_none(), "{wrong:?}");
    }
    assert!(seconds(Tag::INTEGER, b"700101000000Z").is_none());
}

#[test]
fn names_are_escaped_as_in_java() {
    let text = |value: &str| {
        let mut text = String::new();
        escape(value, &mut text);
        text
    };
    assert_eq!(text("a,b=c+d<e>f#g;h\"i\\j"), "a\\,b\\=c\\+d\\<e\\>f\\#g\\;h\\\"i\\\\j");
    assert_eq!(text("  a b "), "\\ \\ a b\\ ");
    assert_eq!(text(" "), "\\ ");
    assert_eq!(text("a\0b"), "a\\00b");
    assert_eq!(text(""), "");
    assert_eq!(text("\u{e9}\n"), "\u{e9}\n");
}
