//! Claims, signatures and the caching of keys. The simulation and `tests/scenarios/oauth` check whole logins.
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use node_base::platform::issuers::{IssuerClient, IssuerRequest};
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use storage::engine::sim::SimDisk;

use super::key_cache::KeyCache;
use super::*;

/// A key set, and a token for each algorithm, signed by OpenSSL.
const SIGNED: &str = include_str!("signed.json");
const NOW_MS: i64 = 1_000_000;
const URL: &str = "https://issuer.test";

fn unsigned(header: &Value, claims: &Value) -> String {
    format!("{}.{}.", URL_SAFE_NO_PAD.encode(header.to_string()), URL_SAFE_NO_PAD.encode(claims.to_string()))
}

fn holds(claims: Value, check: impl Fn(&Jwt<'_>) -> bool) -> bool {
    let token = unsigned(&json!({"alg": "RS256"}), &claims);
    check(&Jwt::parse(token.as_bytes()).unwrap())
}

#[test]
fn unsupported_headers_and_oversized_tokens_are_rejected() {
    for header in [json!({"alg": "none"}), json!({"alg": "HS256"}), json!({"alg": "RS256", "crit": ["x"]}), json!([])] {
        assert!(Jwt::parse(unsigned(&header, &json!({})).as_bytes()).is_err(), "{header}");
    }
    let large = unsigned(&json!({"alg": "RS256"}), &json!({"groups": "g".repeat(13_000)}));
    assert_eq!(Jwt::parse(large.as_bytes()).err(), Some(TokenRejection::TooLarge));
    assert!(Jwt::has_shape(large.as_bytes()) && !Jwt::has_shape(b"an.odd.password"));
}

#[test]
fn a_lifetime_has_leeway_and_a_limit() {
    for (claims, is_valid) in [
        (json!({"exp": 970.5}), true),
        (json!({"exp": 970}), false),
        (json!({"exp": 87_430}), true),
        (json!({"exp": 87_431}), false),
        (json!({"exp": 1e300}), false),
        (json!({"exp": "2000"}), false),
        (json!({}), false),
        (json!({"exp": 2_000, "nbf": 1_030}), true),
        (json!({"exp": 2_000, "nbf": 1_031}), false),
        (json!({"exp": 2_000, "nbf": "0"}), false),
    ] {
        assert_eq!(holds(claims.clone(), |jwt| jwt.check_lifetime(NOW_MS).is_ok()), is_valid, "{claims}");
    }
}

#[test]
fn an_audience_matches_exactly_and_an_email_must_be_verified() {
    assert!(holds(json!({"aud": ["a", "b"]}), |jwt| jwt.is_for("b") && !jwt.is_for("c")));
    assert!(holds(json!({"aud": "ab"}), |jwt| jwt.is_for("ab") && !jwt.is_for("a")));
    assert!(holds(json!({"email": "a"}), |jwt| jwt.subject("email").is_err() && !jwt.is_for("")));
    assert!(holds(json!({"email": "a", "email_verified": "false"}), |jwt| jwt.subject("email").is_err()));
    assert!(holds(json!({"email": "a", "email_verified": true}), |jwt| jwt.subject("email") == Ok("a")));
}

#[test]
fn every_algorithm_verifies_and_no_changed_token_does() {
    let keys = Jwk::parse_set(SIGNED.as_bytes()).unwrap();
    assert_eq!(keys.len(), 3, "the key for encryption and the symmetric key are skipped");
    let verifies = |token: &[u8]| {
        let Ok(jwt) = Jwt::parse(token) else { return false };
        keys.iter().any(|key| key.public.verifies(jwt.algorithm, jwt.message, &jwt.signature))
    };

    let mut rng = SmallRng::seed_from_u64(1);
    let signed: Value = serde_json::from_str(SIGNED).unwrap();
    for token in signed["tokens"].as_array().unwrap() {
        let token = token.as_str().unwrap().as_bytes();
        assert!(verifies(token));
        for _ in 0..300 {
            let mut changed = token.to_vec();
            let at = rng.random_range(0..token.len());
            match rng.random_range(0..3_u8) {
                0 => changed[at] ^= 1_u8 << rng.random_range(0..8_u8),
                1 => changed.insert(at, token[rng.random_range(0..token.len())]),
                _ => changed.truncate(at),
            }
            assert!(!verifies(&changed), "{}", String::from_utf8_lossy(&changed));
        }
    }
}

#[test]
fn discovery_accepts_only_its_issuer_and_no_downgrade() {
    let accepts = |issuer: &str, keys: &str| {
        fetch::discovered_url(URL, json!({"issuer": issuer, "jwks_uri": keys}).to_string().as_bytes()).is_ok()
    };
    assert!(accepts(URL, "https://keys.test"));
    assert!(!accepts("https://other.test", "https://keys.test") && !accepts(URL, "http://localhost/keys"));
}

#[derive(Default)]
struct FakeIssuer {
    /// `None` while the issuer is down.
    key_id: Mutex<Option<&'static str>>,
    fetches: AtomicUsize,
}

impl IssuerClient for FakeIssuer {
    fn get<'a>(&'a self, _: IssuerRequest<'a>) -> BoxFuture<'a, io::Result<Vec<u8>>> {
        self.fetches.fetch_add(1, Ordering::Relaxed);
        let key_id = *self.key_id.lock();
        let set = key_id.map(|id| json!({"keys": [{"kid": id, "kty": "OKP", "crv": "Ed25519", "x": ""}]}).to_string());
        Box::pin(std::future::ready(set.map(String::into_bytes).ok_or_else(|| io::Error::other("down"))))
    }
}

#[tokio::test(start_paused = true)]
async fn keys_follow_a_rotation_and_outlast_an_outage_and_a_restart() {
    let sim_disk = SimDisk::new(1);
    let disk: Arc<dyn storage::Engine> = sim_disk.open();
    let settings = Issuer { url: URL.to_owned(), keys: Some(URL.to_owned()), ..Issuer::default() };
    let cache = KeyCache::load("pods", &settings, disk.as_ref()).unwrap();
    let issuer = FakeIssuer { key_id: Mutex::new(Some("old")), ..FakeIssuer::default() };

    let logins = async {
        sleep(Duration::from_secs(1)).await;
        for _ in 0..5 {
            assert!(matches!(cache.look_up(Some("none")).await, Err(TokenRejection::UnknownKey { .. })));
        }
        assert_eq!(issuer.fetches.load(Ordering::Relaxed), 2);

        sleep(Duration::from_secs(1)).await;
        *issuer.key_id.lock() = Some("new");
        assert!(matches!(cache.look_up(Some("new")).await, Err(TokenRejection::KeysUnavailable { .. })));
        sleep(Duration::from_secs(10)).await;
        assert!(cache.known(Some("old")).is_empty());

        *issuer.key_id.lock() = None;
        sleep(Duration::from_secs(3 * 3_600)).await;
        assert_eq!(cache.fault(), None);
        sleep(Duration::from_secs(2 * 3_600)).await;
        assert_eq!(cache.fault().as_deref(), Some("oauth.pods: down"));
        assert_eq!(cache.known(Some("new")).len(), 1);
    };
    tokio::select! {
        () = cache.keep_current(&issuer, &disk) => unreachable!("the loop has no end"),
        () = logins => {}
    }

    let stored = |settings: &Issuer| KeyCache::load("pods", settings, disk.as_ref()).unwrap().known(Some("new")).len();
    assert_eq!(stored(&settings), 1);
    assert_eq!(stored(&Issuer { keys: None, ..settings }), 0);
}
