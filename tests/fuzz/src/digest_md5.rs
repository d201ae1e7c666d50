//! Gives arbitrary bytes to both sides of DIGEST-MD5, which read them before any login.

use zoo_core::pipeline::auth::digest_md5::{
    Account, DigestMd5, MESSAGE_BYTES_MAX, NONCE_BYTES, Refused, Service, Step, Users, claimed_user,
};

const USERS: [(&str, &str); 3] = [("jack", "pw"), ("bj\u{f6}rn", "\u{20ac}"), ("q\"uo\\te", "x")];

fn users(suffix: &str) -> Users {
    Users::new(USERS.map(|(user, password)| (user.to_owned(), format!("{password}{suffix}"))).into())
}

fn account((user, password): (&str, &str)) -> Account {
    Account { user: user.to_owned(), password: password.to_owned() }
}

/// A server that has sent its challenge, and that challenge.
fn challenged(service: Service, nonce: u8) -> (DigestMd5, Vec<u8>) {
    let mut server = DigestMd5::default();
    match server.evaluate_for(service, b"", &Users::default(), || [nonce; NONCE_BYTES]) {
        Ok(Step::Challenge(challenge)) => (server, challenge),
        other => panic!("no challenge: {other:?}"),
    }
}

/// The user that a server accepts, if any.
fn accepted(service: Service, nonce: u8, users: &Users, response: &[u8]) -> Option<String> {
    let (mut server, _) = challenged(service, nonce);
    let step = server.evaluate_for(service, response, users, || panic!("a second challenge"));
    assert_eq!(server, DigestMd5::Over, "a client has one attempt");
    match step {
        Ok(Step::Proved { user, .. }) => Some(user),
        Ok(Step::Challenge(_)) => panic!("a second challenge"),
        Err(_) => None,
    }
}

/// Uses `message` as a response, and as a challenge. Returns whether it has logged in.
pub fn run(message: &[u8]) -> bool {
    let mut has_logged_in = false;
    for service in [Service::CLIENT, Service::QUORUM] {
        if let Some(user) = accepted(service, 1, &users(""), message) {
            assert!(!std::mem::replace(&mut has_logged_in, true), "one response is good for both services");
            assert_eq!(claimed_user(message), Some(user), "the limit on guesses counts another user");
            assert_eq!(accepted(service, 2, &users(""), message), None, "a response can be replayed");
            assert_eq!(accepted(service, 1, &users("!"), message), None, "the password does not matter");
        }
    }
    match account(USERS[2]).respond(Service::QUORUM, message, [3; NONCE_BYTES]) {
        // A challenge must not be able to add a directive to our response.
        Ok((response, _)) => {
            assert!(response.len() > MESSAGE_BYTES_MAX || claimed_user(&response).as_deref() == Some(USERS[2].0))
        }
        Err(refused) => assert!(matches!(refused, Refused::Malformed(_) | Refused::Missing("nonce")), "{refused}"),
    }
    has_logged_in
}

/// The challenges, and a right response of each user.
pub fn seeds() -> Vec<(String, Vec<u8>)> {
    let mut seeds = Vec::new();
    for service in [Service::CLIENT, Service::QUORUM] {
        let (_, challenge) = challenged(service, 1);
        let respond = |user| account(user).respond(service, &challenge, [3; NONCE_BYTES]).expect("our own challenge").0;
        seeds.extend(USERS.map(respond));
        seeds.push(challenge);
    }
    seeds.into_iter().enumerate().map(|(number, seed)| (number.to_string(), seed)).collect()
}
