//! Real clients against a node that requires TLS and a login, and rejects what no rule allows. `run --login` has a
//! small program for each client, which sends one message and prints what it reads back; this file knows the words in
//! which each client fails.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use harness::{Servers, binary, feed, repository};
use serde_json::json;

#[derive(Clone, Copy)]
struct Login {
    user: &'static str,
    password: &'static str,
    mechanism: &'static str,
}

const PLAIN: Login = Login { user: "ann", password: "ann-knows-it", mechanism: "PLAIN" };
const SCRAM_256: Login = Login { mechanism: "SCRAM-SHA-256", ..PLAIN };
const SCRAM_512: Login = Login { mechanism: "SCRAM-SHA-512", ..PLAIN };

/// A user without a role, who may only what ACLs allow.
const BOB: Login = Login { user: "bob", password: "bob-knows-it", ..SCRAM_512 };

/// A user without a role, from RabbitMQ's definitions. The node is given only the hash of its password.
const MOVED: Login = Login { user: "moved", password: "test12", ..PLAIN };
const MOVED_HASH: &str = "kI3GCqW5JLMJa4iX1lo7X4D6XbYqlLgxIs30+P6tENUV2POR";

/// The exit code of `timeout`, under which each program runs.
const TIMED_OUT: i32 = 124;

struct Client {
    name: &'static str,
    login: Login,
    /// The version of TLS. librdkafka, Celery and lapin have no such option, and take 1.3.
    tls: &'static str,
    /// What the client says to a wrong password.
    password: &'static str,
    /// What the client says to a certificate of another CA than the one that it trusts.
    foreign: &'static str,
}

const OPENSSL: &str = "certificate verify failed";
const GO: &str = "x509: certificate signed by unknown authority";
const JAVA: &str = "PKIX path";
const NODE: &str = "unable to verify the first certificate";

const OF_KAFKA: [Client; 10] = [
    Client { name: "kafka-tools", login: SCRAM_256, tls: "1.3", password: "Authentication failed", foreign: JAVA },
    Client { name: "java", login: SCRAM_512, tls: "1.2", password: "SaslAuthenticationException", foreign: JAVA },
    Client { name: "kcat", login: SCRAM_256, tls: "1.3", password: "SASL authentication error", foreign: OPENSSL },
    Client { name: "confluent", login: MOVED, tls: "1.3", password: "code=_AUTHENTICATION", foreign: OPENSSL },
    Client { name: "kafka-python", login: SCRAM_512, tls: "1.3", password: "SaslAuthentication", foreign: OPENSSL },
    Client { name: "aiokafka", login: SCRAM_256, tls: "1.2", password: "Authentication failed", foreign: OPENSSL },
    Client { name: "kafka-go", login: PLAIN, tls: "1.2", password: "SASL Authentication Failed", foreign: GO },
    Client { name: "franz-go", login: SCRAM_512, tls: "1.3", password: "SASL_AUTHENTICATION_FAILED", foreign: GO },
    Client { name: "sarama", login: PLAIN, tls: "1.3", password: "SASL Authentication failed", foreign: GO },
    Client { name: "kafkajs", login: SCRAM_256, tls: "1.2", password: "SASLAuthenticationError", foreign: NODE },
];

const OF_AMQP: [Client; 7] = [
    Client { name: "rabbitmq-java", login: MOVED, tls: "1.3", password: "AuthenticationFailure", foreign: JAVA },
    Client { name: "pika", login: MOVED, tls: "1.2", password: "ProbableAuthenticationError", foreign: OPENSSL },
    Client { name: "celery", login: PLAIN, tls: "1.3", password: "AccessRefused", foreign: OPENSSL },
    Client { name: "amqp091-go", login: PLAIN, tls: "1.3", password: "username or password not allowed", foreign: GO },
    Client { name: "streadway", login: MOVED, tls: "1.2", password: "username or password not allowed", foreign: GO },
    Client { name: "amqplib", login: PLAIN, tls: "1.3", password: "403 (ACCESS-REFUSED)", foreign: NODE },
    Client { name: "lapin", login: PLAIN, tls: "1.3", password: "ACCESSREFUSED", foreign: "UnknownIssuer" },
];

/// One node with a CA of its own and the administrator `ann`.
struct Closed {
    servers: Servers,
    ca: PathBuf,
}

impl Closed {
    fn start(settings: &[&str]) -> Self {
        Self::of(Servers::new(1, settings))
    }

    fn of(mut servers: Servers) -> Self {
        servers.start_all();
        servers.ready_within(Duration::from_secs(60));
        let closed = Self { ca: servers.home.path().join("ca.pem"), servers };

        closed.as_owner(&["user", "add", PLAIN.user, "--role", "admin", "--password-stdin"], PLAIN.password);
        closed.as_owner(&["cluster", "config", "set", "group.initial.rebalance.delay.ms=0"], "");
        closed.as_owner(&["tls", "init"], "");
        std::fs::write(&closed.ca, closed.as_owner(&["tls", "ca"], "")).expect("the CA can be written");
        closed.as_owner(&["tls", "require", "--force"], "");
        closed.as_owner(&["acl", "mode", "closed", "--force"], "");
        closed
    }

    fn as_owner(&self, arguments: &[&str], input: &str) -> String {
        let token = self.servers.nodes[0].data.join("admin.token");
        succeeds(Command::new(binary()).args(arguments).arg("--token-file").arg(token), input)
    }

    fn create_topic(&self, name: &str) {
        let mut command = Command::new(binary());
        command.args(["topic", "create", name, "--partitions", "1"]);
        succeeds(self.aim(&mut command, SCRAM_256), "");
    }

    fn import_moved_user(&self) {
        let user = json!({ "name": MOVED.user, "password_hash": MOVED_HASH, "tags": [] });
        let own = "^(rabbitmq-java|pika|streadway|amq\\.default)$";
        let permission = json!({ "user": MOVED.user, "vhost": "/", "configure": own, "write": own, "read": own });
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--fail-with-body", "--max-time", "60", "--data-binary", "@-", "--cacert"])
            .arg(&self.ca);
        curl.arg("--user").arg(format!("{}:{}", PLAIN.user, PLAIN.password));
        curl.arg(format!("https://{}/api/definitions", self.servers.nodes[0].admin()));
        succeeds(&mut curl, &json!({ "users": [user], "permissions": [permission] }).to_string());
        self.as_owner(&["acl", "allow", MOVED.user, "read,write", "--topic", "confluent", "--group", "confluent"], "");
    }

    fn client(&self, name: &str, login: Login) -> Command {
        let mut command = Command::new(repository().join("tests/clients/run"));
        self.aim(command.args(["--login", name]), login);
        command
    }

    fn aim<'a>(&self, command: &'a mut Command, login: Login) -> &'a mut Command {
        let Login { user, password, mechanism } = login;
        command.env("FLOTILLA_BOOTSTRAP", self.servers.bootstrap());
        command.env("FLOTILLA_AMQP", format!("amqps://{user}:{password}@{}/%2f", self.servers.nodes[0].amqp()));
        command.env("FLOTILLA_USER", user).env("FLOTILLA_PASSWORD", password).env("FLOTILLA_MECHANISM", mechanism);
        command.env("FLOTILLA_CA", &self.ca).env("FLOTILLA_TLS", "1.3")
    }
}

/// Returns the command's output.
fn succeeds(command: &mut Command, input: &str) -> String {
    let output = feed(command, input);
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{command:?}: {said}{}", String::from_utf8_lossy(&output.stderr));
    said
}

fn fails(command: &mut Command, words: &str) {
    let output = feed(command, "");
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert_ne!(output.status.code(), Some(TIMED_OUT), "{command:?} hangs: {said}");
    assert!(!output.status.success() && said.contains(words), "{command:?} must fail with {words:?}: {said}");
}

fn logs_in_and_is_rejected(client: &Client, node: &Closed, other: &Closed) {
    let run = |login| {
        let mut command = node.client(client.name, login);
        command.env("FLOTILLA_TLS", client.tls);
        command
    };
    assert_eq!(succeeds(&mut run(client.login), ""), "hello\n", "{}", client.name);
    fails(&mut run(Login { password: "wrong", ..client.login }), client.password);
    fails(run(client.login).env("FLOTILLA_CA", &other.ca), client.foreign);
}

fn kafka_configs_manages_a_credential(node: &Closed) {
    let configs = |arguments: &[&str]| {
        let mut command = node.client("kafka-configs", PLAIN);
        succeeds(command.args(["--entity-type", "users", "--entity-name", BOB.user]).args(arguments), "")
    };

    configs(&["--alter", "--add-config", &format!("SCRAM-SHA-512=[iterations=8192,password={}]", BOB.password)]);
    let described = configs(&["--describe"]);
    assert!(described.contains("SCRAM-SHA-512=iterations=8192"), "{described}");
    node.as_owner(&["acl", "allow", BOB.user, "read,write", "--topic", "kcat"], "");
    assert_eq!(succeeds(&mut node.client("kcat", BOB), ""), "hello\n");

    configs(&["--alter", "--delete-config", "SCRAM-SHA-512"]);
    fails(&mut node.client("kcat", BOB), "SASL authentication error");
}

fn kafka_acls_adds_lists_and_removes(node: &Closed) {
    node.as_owner(&["user", "add", BOB.user, "--password-stdin"], BOB.password);
    node.create_topic("kcat");
    let acls = |arguments: &str| succeeds(node.client("kafka-acls", PLAIN).args(arguments.split(' ')), "");
    let produce = || node.client("kcat-producer", BOB);
    let consume = || node.client("kcat-member", BOB);
    fails(&mut produce(), "Topic authorization failed");

    let whose = "--allow-principal User:bob --topic kc --resource-pattern-type prefixed";
    acls(&format!("--add --producer {whose}"));
    succeeds(&mut produce(), "");
    fails(&mut consume(), "Group authorization failed");

    acls(&format!("--add --consumer --group kc {whose}"));
    assert_eq!(succeeds(&mut consume(), ""), "hello\n");

    // MATCH finds the rules for the prefixes of a name, and none of those that permissions.py makes meanwhile.
    let listed = acls("--list --topic kcat --resource-pattern-type match");
    let mut rules: Vec<&str> = listed.lines().map(str::trim).filter(|line| line.starts_with("(principal=")).collect();
    rules.sort_unstable();
    let rule = |operation| format!("(principal=User:bob, host=*, operation={operation}, permissionType=ALLOW)");
    assert_eq!(rules, ["CREATE", "DESCRIBE", "READ", "WRITE"].map(rule), "{listed}");

    acls(&format!("--remove --force --producer --consumer --group kc {whose}"));
    fails(&mut produce(), "Topic authorization failed");
    fails(&mut consume(), "authorization failed");
}

#[test]
#[ignore = "test-all: needs go, java and node"]
fn every_client_logs_in_over_tls_and_is_rejected_in_its_own_words() {
    let _turn = crate::turn();
    let node = &Closed::start(&[]);
    node.import_moved_user();
    OF_KAFKA.iter().for_each(|client| node.create_topic(client.name));

    // Logins expire only on the second node, since not every client can renew one. Its CA is the foreign one.
    let other = &Closed::start(&["login.lifetime=2s"]);
    other.create_topic("confluent");
    other.create_topic("java");

    // Side by side, since a rejected client mostly waits.
    std::thread::scope(|scope| {
        for lane in 0..3 {
            let clients = OF_KAFKA.iter().chain(&OF_AMQP).skip(lane).step_by(3);
            scope.spawn(move || clients.for_each(|client| logs_in_and_is_rejected(client, node, other)));
        }
        succeeds(other.client("confluent", SCRAM_512).arg("again"), "");
        succeeds(other.client("java", PLAIN).arg("again"), "");
        kafka_configs_manages_a_credential(node);
    });
}

#[test]
#[ignore = "test-all: needs java"]
fn clients_are_served_or_rejected_as_the_acls_say() {
    let _turn = crate::turn();
    let node = &Closed::start(&[]);
    let often = ["group.consumer.min.heartbeat.interval.ms=200", "group.consumer.heartbeat.interval.ms=200"];
    node.as_owner(&[&["cluster", "config", "set"], &often[..]].concat(), "");

    std::thread::scope(|scope| {
        scope.spawn(|| succeeds(&mut node.client("rights", SCRAM_256), ""));
        kafka_acls_adds_lists_and_removes(node);
    });
}

fn run_connect_examples(languages: &[&str]) {
    let _turn = crate::turn();
    let node = Closed::of(Servers::new(1, &[]).with_redis().with_nats());
    let mut command = Command::new(repository().join("tests/clients/run"));
    command.arg("--connect").args(languages).env("FLOTILLA_ADMIN", node.servers.nodes[0].admin().to_string());
    succeeds(node.aim(&mut command, SCRAM_256), "");
}

#[test]
#[ignore = "test-all: needs java and node"]
fn the_connect_page_has_working_scripts_for_a_secure_cluster() {
    run_connect_examples(&["Python", "JavaScript", "Shell"]);
}

#[test]
#[ignore = "test-long: needs go, java and node"]
fn the_connect_page_has_working_go_and_java_for_a_secure_cluster() {
    run_connect_examples(&["Go", "Java"]);
}
