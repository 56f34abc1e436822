//! SCRAM against the exchange of RFC 7677 and against itself. Also keeps the seeds of the fuzz target current.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::scram::{Challenge, Client, Greeting};
use super::{Bearer, Error, Hash, Keys, Plain, Salting};
use crate::testing::check_seed;

const SERVER_NONCE: &str = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";

fn salt() -> Vec<u8> {
    STANDARD.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap()
}

fn keys(hash: Hash) -> Keys {
    Keys::of(hash, &Salting::new(hash, b"pencil", &salt(), 4_096).finish())
}

fn challenge(client: &Client) -> Challenge {
    Greeting::read(client.message.as_bytes()).unwrap().challenge(SERVER_NONCE, &salt(), 4_096)
}

#[test]
fn the_exchange_of_the_rfc_has_its_proofs() {
    let client = Client::new("user", "rOprNGfwEbeRWgbNEkqO");
    let challenge = challenge(&client);
    let answer = client.answer(Hash::Sha256, b"pencil", challenge.message.as_bytes()).unwrap();
    let keys = keys(Hash::Sha256);

    assert_eq!(STANDARD.encode(&keys.stored), "WG5d8oPm3OtcPnkdi4Uo7BkeZkBFzpcXkuLmtbsT4qY=");
    assert!(answer.message.ends_with(",p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="));
    assert_eq!(answer.expected, "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
    assert_eq!(challenge.check(Hash::Sha256, &keys, answer.message.as_bytes()), Ok(answer.expected));

    check_seed("sasl", "greeting", client.message.as_bytes());
    check_seed("sasl", "answer", answer.message.as_bytes());
}

#[test]
fn another_password_nonce_or_header_is_rejected() {
    for hash in [Hash::Sha256, Hash::Sha512] {
        let client = Client::new("a,b=c", "mine");
        let (challenge, keys) = (challenge(&client), keys(hash));
        assert_eq!(challenge.greeting.name, "a,b=c");
        let answer = |password: &[u8], to: &str| client.answer(hash, password, to.as_bytes()).unwrap().message;
        let check = |answer: String| challenge.check(hash, &keys, answer.as_bytes()).map(drop);

        let right = answer(b"pencil", &challenge.message);
        assert_eq!(check(right.clone()), Ok(()));
        assert_eq!(check(right.replace("c=biws", "c=eSws")), Err(Error::Malformed));
        assert_eq!(check(answer(b"pen", &challenge.message)), Err(Error::Proof));
        let replayed = challenge.message.replace(SERVER_NONCE, "earlier");
        assert_eq!(check(answer(b"pencil", &replayed)), Err(Error::Nonce));
    }
}

#[test]
fn a_greeting_that_asks_for_more_than_a_login_is_rejected() {
    for (seed, greeting, error) in [
        ("token", "n,,n=ann,r=1,tokenauth=true", Some(Error::Unsupported)),
        ("binding", "p=tls-unique,,n=ann,r=1", Some(Error::Unsupported)),
        ("other", "n,a=bob,n=ann,r=1", Some(Error::OtherIdentity)),
        ("itself", "y,a=ann,n=ann,r=1,x=y", None),
        ("escape", "n,,n=a=2,r=1", Some(Error::Malformed)),
        ("nameless", "n,,n=,r=1", Some(Error::Malformed)),
    ] {
        assert_eq!(Greeting::read(greeting.as_bytes()).err(), error, "{greeting}");
        check_seed("sasl", seed, greeting.as_bytes());
    }
}

#[test]
fn a_client_rejects_a_foreign_nonce_and_endless_work() {
    let answer = |challenge: &str| Client::new("ann", "mine").answer(Hash::Sha256, b"", challenge.as_bytes()).err();
    assert_eq!(answer("r=other,s=c2FsdA==,i=4096"), Some(Error::Nonce));
    assert_eq!(answer("r=mine1,s=c2FsdA==,i=4000000000"), Some(Error::Malformed));
    assert_eq!(answer("r=mine1,s=c2FsdA==,i=1"), Some(Error::Malformed));
}

#[test]
fn plain_has_exactly_three_parts() {
    let plain = Plain { identity: b"", name: b"ann", password: b"secret" };
    assert!(Plain::read(&plain.write()).is_ok_and(|read| read == plain));
    for malformed in [&b"ann\0secret"[..], b"\0ann\0secret\0more", b""] {
        assert_eq!(Plain::read(malformed).err(), Some(Error::Malformed));
    }
    check_seed("sasl", "plain", &plain.write());
}

#[test]
fn a_bearer_token_is_found_among_extensions() {
    let written = Bearer { token: "a.b.c" }.write();
    for message in [&written[..], b"n,a=ann,\x01host=node1\x01auth=bearer  a.b.c\x01trace=1\x01\x01"] {
        assert_eq!(Bearer::read(message).map(|bearer| bearer.token), Ok("a.b.c"));
    }
    for malformed in [
        Bearer::ACKNOWLEDGEMENT,
        b"n,,\x01\x01",
        b"n,,\x01auth=Bearer a.b.c\x01",
        b"n,,\x01auth=Basic a.b.c\x01\x01",
        b"p=tls-unique,,\x01auth=Bearer a.b.c\x01\x01",
    ] {
        assert_eq!(Bearer::read(malformed).err(), Some(Error::Malformed));
    }
    check_seed("sasl", "bearer", &written);
}
