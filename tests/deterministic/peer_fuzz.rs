//! Runs the fuzz targets for DIGEST-MD5 and for the ports between servers with seeded input.

#[expect(unreachable_pub, reason = "a module of a library, too")]
#[path = "../fuzz/src/digest_md5.rs"]
mod digest_md5;
#[path = "../common/edits.rs"]
mod edits;
#[expect(unreachable_pub, reason = "a module of a library, too")]
#[path = "../fuzz/src/quorum.rs"]
mod quorum;

use proptest::prelude::*;
use zoo_core::pipeline::auth::digest_md5::{Account, DigestMd5, Service, Step, Users};

fn damaged(seeds: Vec<(String, Vec<u8>)>) -> impl Strategy<Value = Vec<u8>> {
    edits::damaged(seeds.into_iter().map(|(_, bytes)| bytes).collect())
}

#[test]
fn the_seeds_are_valid() {
    assert_eq!(digest_md5::seeds().iter().filter(|(_, seed)| digest_md5::run(seed)).count(), 6);
    assert_eq!(Vec::from_iter(quorum::seeds().iter().map(|(_, seed)| quorum::run(seed))), [5, 4, 0]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn a_damaged_login_proves_nothing_new(message in damaged(digest_md5::seeds())) {
        digest_md5::run(&message);
    }

    #[test]
    fn damaged_packets_are_read_consistently(bytes in damaged(quorum::seeds())) {
        quorum::run(&bytes);
    }

    #[test]
    fn any_name_and_password_can_log_in(user in "[ -~\u{e4}\u{20ac}\n]{0,12}", password in ".{0,12}", nonces: ([u8; 32], [u8; 32])) {
        let users = Users::new([(user.clone(), password.clone())].into());
        let mut server = DigestMd5::default();
        let Ok(Step::Challenge(challenge)) = server.evaluate(b"", &users, || nonces.0) else { panic!("no challenge") };
        let (response, token) = Account { user: user.clone(), password }.respond(Service::CLIENT, &challenge, nonces.1)?;
        prop_assert_eq!(server.evaluate(&response, &users, || nonces.0), Ok(Step::Proved { user, token }));
    }
}
