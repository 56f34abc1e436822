//! Who may do what in a closed cluster, in every protocol, against the table in `permissions.txt`.

use std::collections::BTreeSet;

use harness::nats::Message;
use harness::redis::send;
use harness::{Servers, feed};
use serde_json::json;

use crate::amqp::Amqp;
use crate::curl::{Call, Who};
use crate::kafka::{Kafka, LOGIN_KEYS, with_topic_id};
use crate::roles::{Row, table};
use crate::site::{Site, password_of, printed};
use crate::{nats, redis, until};

/// The body of the table's messages. No rejection may show it.
pub const MESSAGE: &str = "classified";
/// The roles that a user takes in turn, unless its name begins with a role.
const TURNS: [&str; 3] = ["none", "management", "operator"];
const FIXED_ROLES: [&str; 5] = ["management", "policymaker", "viewer", "operator", "admin"];
/// Kafka's codes for a partition or a group that has no leader yet.
const NOT_YET: [i16; 4] = [6, 14, 15, 16];

struct Case {
    line: &'static str,
    is_setup: bool,
    allowed: Vec<&'static str>,
    refused: Vec<&'static str>,
    protocol: &'static str,
    request: &'static str,
    /// The columns after the request.
    notes: Vec<&'static str>,
}

/// The response of a listener. A failure for another reason is neither served nor rejected.
pub struct Outcome {
    pub is_served: bool,
    pub is_refused: bool,
    pub text: String,
}

fn cases() -> Vec<Case> {
    let mut cases = Vec::new();
    let mut heading = "";
    for line in include_str!("permissions.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if line.starts_with('[') {
            heading = line.trim_matches(['[', ']']);
            continue;
        }
        cases.push(Case::new(heading, line));
    }
    cases
}

/// Sends a line in the words of `permissions.txt`, for a listener other than the console.
pub fn send_as(site: &Site, user: &str, line: &'static str) -> Outcome {
    Case::new("", line).send(site, user).remove(0)
}

#[test]
fn every_protocol_of_a_closed_cluster_answers_as_the_table_says() {
    let cases = cases();
    let users: BTreeSet<&str> =
        cases.iter().flat_map(|case| case.allowed.iter().chain(&case.refused)).copied().collect();
    let fixed_role = |user: &str| FIXED_ROLES.into_iter().find(|role| user.starts_with(role));
    let mut site = Site { servers: Servers::new(1, &["redis.flush=true"]).with_redis().with_nats() };
    site.restart();
    site.as_owner("acl mode closed");
    post_each(&site, &users, |user| {
        let role = fixed_role(user).unwrap_or("none");
        ("/v1/users".to_owned(), json!({ "name": user, "role": role, "password": password_of(user) }))
    });
    post_each(&site, &users, |user| ("/v1/grants".to_owned(), json!({ "user": user })));
    assert_complete(&site, &cases);

    let mut wrong: Vec<String> = cases.iter().filter(|case| case.is_setup).flat_map(|case| case.run(&site)).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    let changing = users.iter().copied().filter(|user| fixed_role(user).is_none()).collect();
    for role in TURNS {
        post_each(&site, &changing, |user| (format!("/v1/users/{user}"), json!({ "role": role })));
        wrong
            .extend(cases.iter().filter(|case| !case.is_setup && case.role() == role).flat_map(|case| case.run(&site)));
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

fn post_each(site: &Site, users: &BTreeSet<&str>, request: impl Fn(&str) -> (String, serde_json::Value)) {
    let call = |user: &&str| {
        let (path, body) = request(user);
        Call::new("POST", &path, &body.to_string())
    };
    let calls: Vec<Call> = users.iter().map(call).collect();
    for answer in Who::token(&site.token()).call_all(site.node().admin(), &calls) {
        answer.expect(200);
    }
}

/// A Kafka API and a command of Redis need a case with a user without permissions, and a route one with a user who is
/// rejected.
fn assert_complete(site: &Site, cases: &[Case]) {
    let tried = || cases.iter().filter(|case| !case.allowed.is_empty());
    let has_key = |key: &i16| {
        let is_of_key =
            |case: &&Case| case.protocol == "kafka" && case.request.split(' ').nth(1) == Some(&key.to_string());
        tried().filter(is_of_key).any(|case| case.allowed.contains(&"none") || case.refused.contains(&"none"))
    };
    let mut keys = Kafka::log_in(site.node().kafka(), "none").keys();
    keys.retain(|key| !LOGIN_KEYS.contains(key) && !has_key(key));
    assert!(keys.is_empty(), "tests/e2e/security/permissions.txt lacks the Kafka APIs {keys:?}");

    let by_none = || cases.iter().filter(|case| case.allowed.contains(&"none") || case.refused.contains(&"none"));
    let sent = || by_none().filter(|case| case.protocol == "redis").flat_map(|case| case.request.split("; "));
    let mut commands = redis::commands(site);
    // redis-cli keeps QUIT to itself.
    commands.retain(|name| name != "QUIT");
    commands.retain(|name| !sent().any(|command| format!("{command} ").starts_with(&format!("{name} "))));
    assert!(commands.is_empty(), "tests/e2e/security/permissions.txt lacks Redis' commands {commands:?}");

    let calls: Vec<Call> = tried().filter(|case| !case.refused.is_empty()).flat_map(Case::calls).collect();
    let is_lacking = |row: &Row| row.asks_for_permissions() && !calls.iter().any(|call| is_route_of(row, call));
    let routes: Vec<String> =
        table().into_iter().filter(is_lacking).map(|row| format!("{} {}", row.method, row.path)).collect();
    assert!(routes.is_empty(), "tests/e2e/security/permissions.txt lacks {routes:#?}");
}

fn is_route_of(row: &Row, call: &Call) -> bool {
    let wanted: Vec<&str> = row.path.split('/').collect();
    let given: Vec<&str> = call.path.split('?').next().unwrap_or_default().split('/').collect();
    row.method == call.method
        && wanted.len() == given.len()
        && wanted.iter().zip(given).all(|(wanted, given)| wanted.starts_with('{') || *wanted == given)
}

impl Case {
    fn new(heading: &'static str, line: &'static str) -> Self {
        let (allowed, refused) = heading.split_once('/').unwrap_or(("admin", ""));
        let mut columns = line.split(" |").map(str::trim);
        let (protocol, request) = columns.next().and_then(|first| first.split_once(' ')).expect("a door and a request");
        let [allowed, refused] = [allowed, refused].map(|users| users.split_whitespace().collect());
        Self { line, is_setup: heading == "setup", allowed, refused, protocol, request, notes: columns.collect() }
    }

    fn role(&self) -> &'static str {
        match self.protocol {
            "kafka" | "amqp" | "redis" | "nats" => "none",
            _ if self.request.starts_with("/api/") => "management",
            _ => "operator",
        }
    }

    /// The rest of the column that begins with `word`.
    fn note(&self, word: &str) -> Option<&'static str> {
        self.notes.iter().find_map(|note| note.strip_prefix(word)).map(str::trim)
    }

    fn vhost(&self) -> &'static str {
        self.note("vhost").unwrap_or("/")
    }

    /// Returns the wrong answers. The rejected users go first, so that they meet what the allowed ones then change.
    fn run(&self, site: &Site) -> Vec<String> {
        let mut wrong = Vec::new();
        for user in self.refused.iter().chain(&self.allowed) {
            let is_allowed = self.allowed.contains(user);
            for Outcome { is_served, is_refused, text } in self.send(site, user) {
                let is_right = match self.note("shows") {
                    Some(part) => text.contains(part) == is_allowed,
                    None if is_allowed => is_served,
                    None => is_refused && !text.contains(MESSAGE),
                };
                if !is_right {
                    let expected = if is_allowed { "allowed" } else { "refused" };
                    // What the console has to say follows its frame.
                    let text = text.split_once("<main").map_or(&*text, |(_, main)| main).escape_debug().to_string();
                    wrong.push(format!("{user} should be {expected}: {}\n    {text:.500}", self.line));
                }
            }
        }
        wrong
    }

    fn send(&self, site: &Site, user: &str) -> Vec<Outcome> {
        match self.protocol {
            "kafka" => vec![self.by_kafka(site, user)],
            "amqp" => vec![self.by_amqp(site, user)],
            "redis" if self.request.contains("SUBSCRIBE") => vec![self.by_subscriber(site, user)],
            "redis" => vec![self.by_redis(site, user)],
            "nats" => vec![self.by_nats(site, user)],
            "flotilla" => vec![self.by_command(site, user)],
            _ => self.calls().into_iter().map(|call| self.by_http(site, user, call)).collect(),
        }
    }

    fn by_kafka(&self, site: &Site, user: &str) -> Outcome {
        let (_name, request) = self.request.split_once(' ').expect("a name and a request");
        let request = &with_topic_id(site.node().kafka(), request);
        let mut client = Kafka::log_in(site.node().kafka(), user);
        let before = self.note("after").unwrap_or_default();
        let mut response = client.ask(request);
        until(self.line, || {
            let is_final = self.note("shows").is_some() || !NOT_YET.contains(&response.code_after(before));
            if !is_final {
                response = client.ask(request);
            }
            is_final
        });

        let code = response.code_after(before).to_string();
        Outcome {
            is_served: code == self.note("gives").unwrap_or("0"),
            is_refused: Some(&*code) == self.note("else"),
            text: format!("{code} in {}", String::from_utf8_lossy(&response.bytes)),
        }
    }

    fn by_amqp(&self, site: &Site, user: &str) -> Outcome {
        let vhost = self.request.strip_prefix("connection.open ");
        let answer = Amqp::enter(site.node().amqp(), user, vhost.unwrap_or(self.vhost()))
            .and_then(|mut client| if vhost.is_some() { Ok(Vec::new()) } else { client.run(self.request) });
        let text = answer.clone().err().unwrap_or_default();
        let code = if vhost.is_some() { "530" } else { "403" };
        let is_refused = text.starts_with(code) && text.contains(&format!("refused for user '{user}'"));
        Outcome { is_served: answer.is_ok(), is_refused, text }
    }

    /// Each command of the line must be served, or each rejected.
    fn by_redis(&self, site: &Site, user: &str) -> Outcome {
        let text = send(&mut redis::cli_of(site, user), &format!("{}; ECHO end", self.request));
        let errors: Vec<&str> = text.lines().filter_map(|line| Some(line.split_once("(error) ")?.1)).collect();
        let is_given = |error: &&str| self.note("gives").is_some_and(|start| error.starts_with(start));
        let rejections = errors.iter().filter(|error| error.starts_with("NOPERM ")).count();
        Outcome {
            is_served: errors.iter().all(is_given) && text.ends_with("\"end\"\n"),
            is_refused: rejections == self.request.split("; ").count(),
            text,
        }
    }

    fn by_subscriber(&self, site: &Site, user: &str) -> Outcome {
        let text = redis::rest_of(redis::subscriber(site, user, &format!("{}; QUIT", self.request)));
        let commands = self.request.split("; ").count();
        Outcome {
            is_served: text.matches("\n>3\r").count() == commands,
            is_refused: text.matches("\n-NOPERM ").count() == commands,
            text,
        }
    }

    fn by_nats(&self, site: &Site, user: &str) -> Outcome {
        let heard = self.hear_from_nats(site, user);
        let rejection = match self.request.split(' ').next() {
            Some("CONNECT") => nats::VIOLATION,
            Some("SUB") => "Permissions Violation for Subscription",
            _ => "Permissions Violation for Publish",
        };
        let is_fine = |answer: &Message| answer.status().is_empty() && answer.json()["error"].is_null();
        let is_refused = match &heard {
            Ok(answers) => answers.iter().any(|answer| answer.json()["error"]["code"] == 403),
            Err(error) => error.starts_with(rejection),
        };
        let is_served = heard.as_ref().is_ok_and(|answers| answers.iter().all(is_fine));
        Outcome { is_served, is_refused, text: format!("{heard:?}") }
    }

    fn hear_from_nats(&self, site: &Site, user: &str) -> Result<Vec<Message>, String> {
        let (verb, rest) = self.request.split_once(' ').expect("a verb and its words");
        let vhost = if verb == "CONNECT" { rest } else { self.vhost() };
        let mut client = nats::enter(site.node(), &format!("{vhost}:{user}"))?;

        let (subject, body) = rest.split_once(' ').unwrap_or((rest, ""));
        let mut message = Message::new(subject, body).replying_to(self.note("reply").unwrap_or_default());
        if let Some(header) = self.note("header") {
            message = message.with_headers(header);
        }
        match verb {
            "CONNECT" => {}
            "SUB" => client.subscribe(rest),
            "PUB" => client.publish(&message),
            "ASK" if message.reply.is_empty() => return Ok(vec![client.request(message)?]),
            "ASK" => {
                client.subscribe(&message.reply);
                client.publish(&message);
                return Ok(vec![client.receive()?]);
            }
            other => panic!("{other} is no verb of the table"),
        }

        if let Some(subject) = self.note("sent") {
            client.flush()?;
            let mut admin = nats::enter(site.node(), "admin").expect("a login");
            admin.publish(&Message::new(subject, MESSAGE));
            admin.flush().expect("a publish");
        }
        client.flush()
    }

    fn by_command(&self, site: &Site, user: &str) -> Outcome {
        let output = feed(&mut site.command(&format!("{} --user {user}", self.request)), &format!("{MESSAGE}\n"));
        let text = printed(&output);
        let is_served = output.status.success();
        Outcome { is_served, is_refused: !is_served && names_a_rejection(&text), text }
    }

    fn by_http(&self, site: &Site, user: &str, call: Call) -> Outcome {
        let rejection = if call.path.starts_with("/api/") { 401 } else { 403 };
        let answer = Who::user(user).call(site.node().admin(), call);
        let is_given = self.note("gives") == Some(&answer.status.to_string());
        Outcome {
            is_served: is_given || (200..300).contains(&answer.status),
            is_refused: answer.status == rejection,
            text: format!("{} {}", answer.status, answer.body),
        }
    }

    /// An action of the console is planned, then confirmed.
    fn calls(&self) -> Vec<Call> {
        let (path, body) = self.request.split_once(' ').unwrap_or((self.request, ""));
        match self.protocol {
            "kafka" | "amqp" | "redis" | "nats" | "flotilla" => Vec::new(),
            "console" => {
                ["step=plan", "step=do"].map(|step| Call::new("POST", &format!("/console/{path}"), step)).into()
            }
            "GET" => vec![Call::new("GET", path, "")],
            method => vec![Call::new(method, path, if body.is_empty() { "{}" } else { body })],
        }
    }
}

fn names_a_rejection(printed: &str) -> bool {
    ["refused for user", "AUTHORIZATION_FAILED", "the role"].iter().any(|words| printed.contains(words))
}
