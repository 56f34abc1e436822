//! SASL and the credential APIs, request by request.
use std::time::Duration;

use bytes::Bytes;
use model::controller::security::{Role, SecurityChange, UserChange};
use node::access::{Caller, passwords};
use node::config::Security;
use wire::kafka::messages::alter_user_scram_credentials::{ScramCredentialDeletion, ScramCredentialUpsertion};
use wire::kafka::messages::describe_user_scram_credentials::UserName;
use wire::kafka::messages::{AlterUserScramCredentialsRequest, DescribeUserScramCredentialsRequest, MetadataRequest};
use wire::kafka::messages::{SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest};
use wire::kafka::{ApiKey, ErrorCode, Str, versions};
use wire::sasl::{Hash, Salting, scram};

use crate::support::client::Client;
use crate::support::node::{Node, start_secured, start_three};

/// This module and `acls` test them in every version.
pub const APIS: &[ApiKey] = &[
    ApiKey::SaslHandshake,
    ApiKey::SaslAuthenticate,
    ApiKey::DescribeUserScramCredentials,
    ApiKey::AlterUserScramCredentials,
    ApiKey::DescribeAcls,
    ApiKey::CreateAcls,
    ApiKey::DeleteAcls,
];
const WRONG: i16 = ErrorCode::SaslAuthenticationFailed.code();

pub async fn secure(node: &Node, change: SecurityChange) {
    node.running.handles().cluster.security().secure_one(&Caller::owner(), change).await.unwrap();
}

/// The user's password is `pencil`.
pub async fn add_user(node: &Node, name: &str, role: Option<Role>) {
    let tags = Some(role.iter().map(|role| role.tag().to_owned()).collect());
    let password = Some(passwords::keys_of("pencil").await.unwrap());
    secure(node, SecurityChange::PutUser(UserChange { name: name.to_owned(), tags, password, ..Default::default() }))
        .await;
}

/// A node that requires logins, with the administrator ann and the user bob.
async fn closed_node(security: Security) -> Node {
    let node = start_secured(security).await;
    add_user(&node, "ann", Some(Role::Admin)).await;
    add_user(&node, "bob", None).await;
    secure(&node, SecurityChange::RequireLogin(true)).await;
    node
}

impl Client {
    async fn handshake(&mut self, version: i16, mechanism: &'static str) -> i16 {
        let request = SaslHandshakeRequest { mechanism: Str::from_static(mechanism), ..Default::default() };
        self.call(version, &request).await.error_code
    }

    async fn authenticate(&mut self, version: i16, token: impl Into<Bytes>) -> SaslAuthenticateResponse {
        self.call(version, &SaslAuthenticateRequest { auth_bytes: token.into(), ..Default::default() }).await
    }

    pub async fn log_in(&mut self, name: &str, password: &str) -> SaslAuthenticateResponse {
        assert_eq!(self.handshake(1, "PLAIN").await, 0);
        self.authenticate(1, format!("\0{name}\0{password}")).await
    }

    /// Whether the node answers a login with the right password, instead of closing the connection.
    pub async fn try_log_in(&mut self, name: &str) -> bool {
        assert_eq!(self.handshake(1, "PLAIN").await, 0);
        let auth_bytes = format!("\0{name}\0pencil").into();
        self.send(1, &SaslAuthenticateRequest { auth_bytes, ..Default::default() }).await;
        self.frame().await.is_some()
    }

    /// Returns the server's first message, and the code of its last response. `forge` changes that first message.
    async fn scram(&mut self, name: &str, password: &str, forge: impl Fn(&str) -> String) -> (String, i16) {
        assert_eq!(self.handshake(1, "SCRAM-SHA-512").await, 0);
        let client = scram::Client::new(name, "nonce");
        let challenge = self.authenticate(2, client.message.clone()).await.auth_bytes;
        let challenge = String::from_utf8(challenge.to_vec()).unwrap();
        let answer = client.answer(Hash::Sha512, password.as_bytes(), forge(&challenge).as_bytes()).unwrap();

        let last = self.authenticate(0, answer.message).await;
        assert!(last.error_code != 0 || last.auth_bytes == answer.expected);
        (challenge, last.error_code)
    }

    async fn is_served(&mut self) -> bool {
        self.send(1, &MetadataRequest::default()).await;
        self.frame().await.is_some()
    }
}

#[tokio::test]
async fn every_request_before_a_required_login_closes_the_connection() {
    let node = closed_node(Security::default()).await;
    let is_greeting = |key| matches!(key, ApiKey::ApiVersions | ApiKey::SaslHandshake | ApiKey::SaslAuthenticate);
    for api in versions::APIS.iter().filter(|api| !is_greeting(api.key)) {
        let head = [(api.key as i16).to_be_bytes(), api.min.to_be_bytes(), [0, 0], [0, 1], [0, 0]].concat();
        let mut client = Client::connect(node.kafka).await;
        client.raw(&[&74_u32.to_be_bytes()[..], &head, &[0; 64]].concat()).await.unwrap();
        assert!(client.is_closed().await, "{}", api.name);
    }

    let mut client = Client::connect(node.kafka).await;
    client.raw(&(1_u32 << 20).to_be_bytes()).await.unwrap();
    assert!(client.is_closed().await, "a stranger gets no memory for a large frame");
    let mut client = Client::connect(node.kafka).await;
    assert_eq!(client.authenticate(1, "\0ann\0pencil").await.error_code, ErrorCode::IllegalSaslState.code());
    assert!(client.is_closed().await);
}

#[tokio::test]
async fn each_mechanism_logs_in_and_an_unknown_one_leaves_the_connection_open() {
    let node = closed_node(Security::default()).await;
    let mut client = Client::connect(node.kafka).await;
    assert_eq!(client.handshake(1, "GSSAPI").await, ErrorCode::UnsupportedSaslMechanism.code());
    assert_eq!(client.scram("bob", "pencil", str::to_owned).await.1, 0);
    assert!(client.is_served().await);

    let mut bare = Client::connect(node.kafka).await;
    assert_eq!(bare.handshake(0, "PLAIN").await, 0);
    bare.raw(b"\0\0\0\x0b\0bob\0pencil").await.unwrap();
    assert_eq!(bare.frame().await, Some(Bytes::new()));
    assert!(bare.is_served().await);
}

#[tokio::test]
async fn a_wrong_password_an_unknown_name_and_another_nonce_look_alike() {
    let node = closed_node(Security::default()).await;
    let attempt = async |name, password, forge: fn(&str) -> String| {
        let mut client = Client::connect(node.kafka).await;
        let (challenge, code) = client.scram(name, password, forge).await;
        assert_eq!(code, WRONG, "{name}");
        assert!(client.is_closed().await);
        challenge.split_once(',').unwrap().1.to_owned()
    };
    let (known, unknown, again, _) = tokio::join!(
        attempt("bob", "pen", str::to_owned),
        attempt("eve", "pencil", str::to_owned),
        attempt("eve", "pen", str::to_owned),
        attempt("bob", "pencil", |challenge| challenge.replacen("nonce", "nonce2", 1)),
    );
    assert_eq!((unknown.len(), &unknown), (known.len(), &again));

    let mut client = Client::connect(node.kafka).await;
    assert_eq!(client.handshake(1, "PLAIN").await, 0);
    assert_eq!(client.authenticate(1, "ann\0bob\0pencil").await.error_code, WRONG, "bob does not act as ann");
    assert_eq!(Client::connect(node.kafka).await.log_in("guest", "guest").await.error_code, WRONG);
}

#[tokio::test]
async fn a_login_is_repeated_by_the_same_user_or_ends_with_its_lifetime() {
    let login_lifetime = Duration::from_secs(3);
    let node = closed_node(Security { login_lifetime, ..Security::default() }).await;
    let mut clients = Vec::new();
    for _ in 0..3 {
        let mut client = Client::connect(node.kafka).await;
        assert_eq!(client.log_in("bob", "pencil").await.session_lifetime_ms, 3_000);
        clients.push(client);
    }

    tokio::time::sleep(login_lifetime).await;
    assert!(!clients[0].is_served().await);
    assert_eq!(clients[1].log_in("ann", "pencil").await.error_code, WRONG);
    assert_eq!(clients[2].log_in("bob", "pencil").await.error_code, 0);
    assert!(clients[2].is_served().await);
}

#[tokio::test]
async fn a_switch_and_the_removal_of_a_user_end_idle_connections() {
    let node = start_secured(Security::default()).await;
    add_user(&node, "bob", None).await;
    let (mut anonymous, mut bob) = (Client::connect(node.kafka).await, Client::connect(node.kafka).await);
    bob.log_in("bob", "pencil").await;
    assert!(anonymous.is_served().await && bob.is_served().await);

    secure(&node, SecurityChange::RequireLogin(true)).await;
    assert!(anonymous.is_closed().await && bob.is_served().await);
    secure(&node, SecurityChange::RemoveUser("bob".to_owned())).await;
    assert!(bob.is_closed().await);
}

#[tokio::test]
async fn a_node_that_cannot_know_of_a_new_user_gives_no_final_answer() {
    let mut nodes = start_three().await;
    add_user(&nodes[0], "bob", None).await;
    let alone = nodes.pop().unwrap();
    assert_eq!(Client::connect(alone.kafka).await.log_in("eve", "pencil").await.error_code, WRONG);
    for node in nodes {
        node.running.kill().await;
    }

    let mut client = Client::connect(alone.kafka).await;
    assert_eq!(client.handshake(1, "PLAIN").await, 0);
    client.send(1, &SaslAuthenticateRequest { auth_bytes: "\0eve\0pencil".into(), ..Default::default() }).await;
    assert!(client.end().await.is_err(), "a reset, which clients retry");
    assert_eq!(Client::connect(alone.kafka).await.log_in("bob", "pencil").await.error_code, 0);
}

fn upsertion(name: &'static str, mechanism: i8, iterations: i32) -> ScramCredentialUpsertion {
    let salted_password = Salting::new(Hash::Sha512, b"new", b"salt", 4_096).finish().into();
    let (name, salt) = (Str::from_static(name), Bytes::from("salt"));
    ScramCredentialUpsertion { name, mechanism, iterations, salt, salted_password, ..Default::default() }
}

#[tokio::test]
async fn only_an_administrator_sets_credentials_and_each_gets_kafkas_code() {
    let node = closed_node(Security::default()).await;
    let request = AlterUserScramCredentialsRequest {
        deletions: vec![ScramCredentialDeletion {
            name: Str::from_static("absent"),
            mechanism: 1,
            ..Default::default()
        }],
        upsertions: [("bob", 2, 4_096), ("few", 2, 100), ("md5", 9, 4_096), ("twice", 2, 4_096), ("twice", 2, 4_096)]
            .map(|(name, mechanism, iterations)| upsertion(name, mechanism, iterations))
            .into(),
        ..Default::default()
    };
    let codes_for = async |name| {
        let mut client = Client::connect(node.kafka).await;
        client.log_in(name, "pencil").await;
        client.call(0, &request).await.results.iter().map(|result| result.error_code).collect::<Vec<_>>()
    };
    assert_eq!(codes_for("bob").await, [31, 31, 93, 33, 92]);
    assert_eq!(codes_for("ann").await, [91, 0, 93, 33, 92]);

    assert_eq!(Client::connect(node.kafka).await.log_in("bob", "pencil").await.error_code, WRONG);
    let mut client = Client::connect(node.kafka).await;
    assert_eq!(client.scram("bob", "new", str::to_owned).await.1, 0);

    let mut client = Client::connect(node.kafka).await;
    client.log_in("ann", "pencil").await;
    let users =
        ["bob", "eve", "ann", "ann"].map(|name| UserName { name: Str::from_static(name), ..Default::default() });
    let request = DescribeUserScramCredentialsRequest { users: Some(users.into()), ..Default::default() };
    let results = client.call(0, &request).await.results;
    let described: Vec<_> = results.iter().map(|one| (one.error_code, one.credential_infos.len())).collect();
    assert_eq!(described, [(92, 0), (0, 1), (91, 0)]);
}
