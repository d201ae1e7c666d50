//! Tests crafted chains and revocation lists.

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, CrlDistributionPoint,
    CrlIssuingDistributionPoint, CrlScope, CustomExtension, DnType, ExtendedKeyUsagePurpose, GeneralSubtree, IsCa,
    KeyIdMethod, KeyPair, KeyUsagePurpose, NameConstraints, RevokedCertParams, date_time_ymd,
};

use super::*;

type Holder = CertifiedIssuer<'static, KeyPair>;

const URL: &str = "http://ca.test/list";
const SERIAL: u64 = 0x80;

fn named(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.serial_number = Some(SERIAL.into());
    params.crl_distribution_points = vec![CrlDistributionPoint { uris: vec![URL.to_owned()] }];
    params
}

fn authority(name: &str) -> CertificateParams {
    let mut params = named(name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

fn root(params: CertificateParams) -> Holder {
    Holder::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

fn issue(params: CertificateParams, issuer: &Holder) -> Holder {
    Holder::signed_by(params, KeyPair::generate().unwrap(), issuer).unwrap()
}

fn trusting(root: &Holder, revocation: Option<Arc<Revocation>>) -> Trust {
    let trusted = Trusted { certificates: vec![root.der().clone()], revocation };
    Trust::new(trusted, true, Arc::new(crypto::provider())).unwrap()
}

/// The middle of a year.
fn during(year: i32) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_secs(date_time_ymd(year, 7, 1).unix_timestamp().unsigned_abs()))
}

/// The error in the year 2030, or "accepted".
fn outcome(trust: &Trust, chain: &[&Holder]) -> String {
    let chain: Vec<_> = chain.iter().map(|holder| holder.der().clone()).collect();
    let result = trust.verify(&chain[0], &chain[1..], Role::Client, during(2030));
    result.map_or_else(|error| error.to_string(), |()| "accepted".to_owned())
}

#[track_caller]
fn assert_outcome(trust: &Trust, chain: &[&Holder], expected: &str) {
    let found = outcome(trust, chain);
    assert!(found.contains(expected), "{found}");
}

#[test]
fn a_crafted_chain_leaves_webpki_few_paths() {
    let trust = trusting(&root(authority("root")), None);
    let maze: Vec<_> = (0..40).map(|_| root(authority("maze"))).collect();
    let leaf = issue(named("leaf"), &maze[0]);
    let encoded: Vec<_> = maze.iter().map(|holder| holder.der().clone()).collect();
    assert_eq!(candidates(&encoded).len(), 1 + NAMESAKES_MAX);
    // The error would be another one if webpki had used up its steps.
    assert_outcome(&trust, &[&leaf].into_iter().chain(&maze).collect::<Vec<_>>(), "UnknownIssuer");

    let different: Vec<_> = (0..20).map(|number| root(authority(&number.to_string())).der().clone()).collect();
    assert_eq!(candidates(&different).len(), INTERMEDIATES_MAX);
    assert_outcome(&trust, &[&root(named(&"x".repeat(CHAIN_BYTES_MAX / 2)))], "at most 32768 bytes");
}

#[test]
fn a_chain_may_be_unordered_and_cross_signed() {
    let (old, new) = (root(authority("old")), root(authority("new")));
    let middle = issue(authority("middle"), &old);
    let same_key = KeyPair::from_pem(&middle.key().serialize_pem()).unwrap();
    let crossed = Holder::signed_by(authority("middle"), same_key, &new).unwrap();
    let leaf = issue(named("leaf"), &middle);
    for trusted in [&old, &new] {
        assert_outcome(
            &trusting(trusted, None),
            &[&leaf, &leaf, &old, &middle, &middle, &middle, &crossed],
            "accepted",
        );
    }
}

#[test]
fn a_leaf_with_the_ca_flag_gets_the_checks_of_other_leaves() {
    let own = root(authority("root"));
    let with = |change: fn(&mut CertificateParams)| {
        let mut params = authority("leaf");
        change(&mut params);
        issue(params, &own)
    };
    let trust = trusting(&own, None);
    assert_outcome(&trust, &[&with(|_| {})], "accepted");
    assert_outcome(&trust, &[&with(|leaf| leaf.not_after = date_time_ymd(2029, 1, 1))], "expired");
    let for_servers = with(|leaf| leaf.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth]);
    assert_outcome(&trust, &[&for_servers], "for client authentication");
    let odd = with(|leaf| {
        leaf.custom_extensions = vec![CustomExtension::from_oid_content(&[1, 2, 3], vec![5, 0])];
        leaf.custom_extensions[0].set_criticality(true);
    });
    assert_outcome(&trust, &[&odd], "UnsupportedCriticalExtension");
    assert_outcome(&trust, &[&issue(authority("leaf"), &root(authority("root")))], "UnknownIssuer");

    let mut limited = authority("limited");
    let permitted_subtrees = vec![GeneralSubtree::DnsName("a.test".to_owned())];
    limited.name_constraints = Some(NameConstraints { permitted_subtrees, excluded_subtrees: Vec::new() });
    let limited = root(limited);
    assert_outcome(&trusting(&limited, None), &[&issue(authority("leaf"), &limited)], "CaUsedAsEndEntity");
}

/// A list that is valid from the start of `year` until 2040.
fn list(year: i32, number: u64, serials: &[u64]) -> CertificateRevocationListParams {
    let this_update = date_time_ymd(year, 1, 1);
    let entry = |serial: &u64| RevokedCertParams {
        serial_number: (*serial).into(),
        revocation_time: this_update,
        reason_code: Some(rcgen::RevocationReason::KeyCompromise),
        invalidity_date: None,
    };
    CertificateRevocationListParams {
        this_update,
        next_update: date_time_ymd(2040, 1, 1),
        crl_number: number.into(),
        issuing_distribution_point: None,
        revoked_certs: serials.iter().map(entry).collect(),
        key_identifier_method: KeyIdMethod::Sha256,
    }
}

fn scoped(url: &str, scope: CrlScope) -> CertificateRevocationListParams {
    let distribution_point = CrlDistributionPoint { uris: vec![url.to_owned()] };
    let issuing_distribution_point = Some(CrlIssuingDistributionPoint { distribution_point, scope: Some(scope) });
    CertificateRevocationListParams { issuing_distribution_point, ..list(2030, 1, &[]) }
}

/// Offers a list for each request in the year 2030. Returns the errors.
fn offer(revocation: &Revocation, list: &CertificateRevocationListParams, signer: &Holder) -> Vec<String> {
    let list = list.signed_by(signer).unwrap();
    revocation.requests().iter().filter_map(|each| revocation.provide(each, list.der(), during(2030)).err()).collect()
}

#[test]
fn only_a_newer_list_of_the_same_ca_replaces_a_list() {
    let (own, revocation) = (root(authority("root")), Arc::new(Revocation::default()));
    let (trust, leaf) = (trusting(&own, Some(revocation.clone())), issue(named("leaf"), &own));
    let forger = root(authority("root"));
    assert_outcome(&trust, &[&issue(named("stranger"), &forger)], "BadSignature");
    assert!(revocation.requests().is_empty());
    assert_outcome(&trust, &[&leaf], "not loaded yet");
    assert!(offer(&revocation, &list(2029, 256, &[1, SERIAL]), &own).is_empty());

    let same_key = KeyPair::from_pem(&own.key().serialize_pem()).unwrap();
    let renamed = Holder::self_signed(authority("renamed"), same_key).unwrap();
    let expired = CertificateRevocationListParams { next_update: date_time_ymd(2030, 2, 1), ..list(2030, 300, &[]) };
    for (list, signer, expected) in [
        (list(2030, 300, &[]), &forger, "another signature"),
        (list(2030, 300, &[]), &renamed, "found one of \"CN=renamed\""),
        (list(2028, 300, &[]), &own, "older"),
        (list(2029, 255, &[]), &own, "older"),
        (list(2031, 300, &[]), &own, "not valid yet"),
        (expired, &own, "expired"),
        (scoped("http://ca.test/other", CrlScope::UserCertsOnly), &own, "other certificates"),
    ] {
        let errors = offer(&revocation, &list, signer);
        assert!(errors.concat().contains(expected), "{expected}: {errors:?}");
        assert_outcome(&trust, &[&leaf], "Revoked");
    }
    assert!(offer(&revocation, &scoped(URL, CrlScope::CaCertsOnly), &own).is_empty());
    assert_outcome(&trust, &[&leaf], "another kind of certificate");
    assert!(offer(&revocation, &scoped(URL, CrlScope::UserCertsOnly), &own).is_empty());
    assert_outcome(&trust, &[&leaf], "accepted");
    let later = trust.verify(leaf.der(), &[], Role::Server, during(2040));
    assert!(later.is_err_and(|error| error.to_string().contains("its list has expired")));
}

#[test]
fn each_certificate_of_a_path_needs_the_list_of_its_own_ca() {
    let (own, revocation) = (root(authority("root")), Arc::new(Revocation::default()));
    let (trust, middle) = (trusting(&own, Some(revocation.clone())), issue(authority("middle"), &own));
    let chain = [&issue(named("leaf"), &middle), &middle];
    assert_outcome(&trust, &chain, "not loaded yet");
    assert_eq!(offer(&revocation, &list(2029, 1, &[]), &middle).len(), 1);
    assert_outcome(&trust, &chain, "CN=middle");
    offer(&revocation, &list(2029, 1, &[]), &own);
    assert_outcome(&trust, &chain, "accepted");
    offer(&revocation, &list(2029, 2, &[SERIAL]), &own);
    assert_outcome(&trust, &chain, "Revoked");

    let mut limited = authority("limited");
    limited.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    let limited = issue(limited, &own);
    assert_outcome(&trust, &[&issue(named("leaf"), &limited), &limited], "lacks cRLSign");
}
