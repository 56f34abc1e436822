//! One of each change of security. Applied in order, they fill every field of the section.
use model::controller::security::{
    Algorithm, Authority, Password, Presence, SaltedHash, ScramKeys, Secret, Security, SecurityChange, UserChange,
};

fn secret(text: &str) -> Secret {
    Secret(text.to_owned())
}

pub(super) fn changes() -> Vec<SecurityChange> {
    let keys = ScramKeys { iterations: 4_096, salt: "c2FsdA==".to_owned(), stored: secret("s"), server: secret("t") };
    let imported = Some(SaltedHash { algorithm: Algorithm::Sha512, hash: secret("h") });
    let password = Some(Password { scram: [(Algorithm::Sha256, keys.clone())].into(), is_one: true, imported });
    let tags = Some(["administrator".to_owned()].into());
    let authority = |name: &str| Authority { name: name.to_owned(), certificate: "c".to_owned(), key: secret("k") };
    vec![
        SecurityChange::PutUser(UserChange { name: "ann".to_owned(), expected: Presence::Absent, tags, password }),
        SecurityChange::SetKeys { name: "bob".to_owned(), algorithm: Algorithm::Sha512, keys: Some(keys) },
        SecurityChange::RemoveUser("bob".to_owned()),
        SecurityChange::FirstAuthority(authority("a")),
        SecurityChange::NextAuthority(authority("b")),
        SecurityChange::SwitchAuthority("b".to_owned()),
        SecurityChange::NextAuthority(authority("c")),
        SecurityChange::RequireTls(true),
        SecurityChange::RequireLogin(true),
    ]
}

pub(super) fn section() -> Security {
    let mut security = Security::default();
    for change in changes() {
        security.apply(change).unwrap();
    }
    security
}
