//! The permissions that each kind of log needs in each protocol, and the answers of `acl check`, against `kinds.txt`.

use harness::Servers;

use crate::assert_has;
use crate::curl::{Call, Who};
use crate::permissions::{MESSAGE, Outcome, send_as};
use crate::site::{OWNER, Site};

const USERS: [&str; 5] = ["none", "grant", "acl", "both", "denied"];

/// A column of the table.
struct Log {
    vhost: &'static str,
    name: &'static str,
    topic: &'static str,
    making: &'static str,
}

struct Row {
    cells: Vec<&'static str>,
    question: &'static str,
    request: &'static str,
    is_deletion: bool,
}

fn lines_below(heading: &str) -> impl Iterator<Item = &'static str> + use<> {
    let (_, rest) = include_str!("kinds.txt").split_once(&format!("\n[{heading}]\n")).expect(heading);
    rest.lines().take_while(|line| !line.is_empty()).filter(|line| !line.starts_with('#'))
}

fn columns<const N: usize>(line: &'static str) -> [&'static str; N] {
    line.splitn(N, '|').map(str::trim).collect::<Vec<_>>().try_into().expect(line)
}

/// The rows that write come first, so that the others find messages.
fn rows() -> Vec<Row> {
    let mut rows = Vec::new();
    for heading in ["write", "read", "delete"] {
        for [_protocol, cells, question, request] in lines_below(heading).map(columns::<4>) {
            let cells: Vec<&str> = cells.split_whitespace().collect();
            assert_eq!(cells.len(), lines_below("logs").count(), "the cells of {request}");
            rows.push(Row { cells, question, request, is_deletion: heading == "delete" });
        }
    }
    rows
}

fn closed_site() -> Site {
    let mut site = Site { servers: Servers::new(1, &[]).with_redis().with_nats() };
    site.restart();
    site.as_owner("acl mode closed");
    site.add_user("admin", "admin");
    site.ok("vhost add shop --user admin");

    for user in USERS {
        site.add_user(user, "operator");
        site.as_owner(&format!("acl allow {user} write --transactional-id till"));
        site.as_owner(&format!("acl allow {user} read --group till"));
        let names = if matches!(user, "none" | "acl") { r"^amq\.nats$" } else { ".*" };
        for vhost in ["/", "shop"] {
            site.as_owner(&format!(
                "user grant {user} --vhost {vhost} --configure {names} --write {names} --read {names}"
            ));
        }
    }
    // This makes the coordinators.
    send_as(&site, "admin", "kafka FindCoordinator 10 v1 till 1b | after i");
    site
}

#[test]
fn each_protocol_and_acl_check_guard_each_kind_of_log_as_the_table_says() {
    let site = closed_site();
    let rows = rows();

    let mut wrong = Vec::new();
    for (column, [_kind, vhost, name, topic, making]) in lines_below("logs").map(columns::<5>).enumerate() {
        let log = Log { vhost, name, topic, making };
        log.make(&site);
        for user in ["acl", "both", "denied"] {
            site.as_owner(&log.fill(&format!("acl allow {user} read,write,delete --topic KEY")));
        }
        site.as_owner(&log.fill("acl deny denied read,write,delete --topic TOPIC"));

        for row in rows.iter().filter(|row| row.cells[column] != "-") {
            wrong.extend(log.wrong_answers(&site, row, row.cells[column]));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));

    // The table asks the route, which is faster than the command.
    assert_has(&site.as_owner("acl check both read --queue SALES --vhost shop"), "allowed: ");
    assert_has(&site.fails(&format!("acl check grant read --queue SALES --vhost shop {OWNER}")), "refused: ");

    let rule = "none read --streams-of shop";
    let is_served = || send_as(&site, "none", "redis XRANGE queue-SALES-f56a0ca697a2c443 - +").is_served;
    site.as_owner(&format!("acl allow {rule}"));
    assert_has(&site.as_owner("acl ls none"), "streams-of");
    assert_has(&site.as_owner("acl check none read --topic SALES --vhost shop"), "the streams of vhost 'shop'");
    assert!(is_served());
    site.as_owner(&format!("acl rm {rule}"));
    assert!(!is_served());
    assert_has(&site.as_owner("acl allow none read --streams-of shpo"), "there is no virtual host \"shpo\"");
}

impl Log {
    fn fill(&self, text: &str) -> String {
        let key = if self.vhost == "/" { self.name } else { self.topic };
        text.replace("/VHOST/", &format!("/{}/", self.vhost.replace('/', "%2F")))
            .replace("VHOST", self.vhost)
            .replace("LOG", self.name)
            .replace("TOPIC", self.topic)
            .replace("KEY", key)
    }

    fn send(&self, site: &Site, user: &str, request: &str) -> Outcome {
        send_as(site, user, self.fill(&format!("{request} | vhost VHOST")).leak())
    }

    fn make(&self, site: &Site) {
        let outcome = self.send(site, "admin", self.making);
        assert!(outcome.is_served, "{} is not made: {}", self.name, outcome.text);
    }

    /// Whether `acl check` allows it, for each of [`USERS`].
    fn check(&self, site: &Site, question: &str) -> Vec<bool> {
        let query = self.fill(&question.replace(" --key ", "&key=").replace(" --", "&kind=").replace(' ', "&name="));
        let path = |user| format!("/v1/acls/check?user={user}&vhost={}&operation={query}", self.vhost);
        let calls = USERS.map(|user| Call::new("GET", &path(user), ""));
        let answers = Who::token(&site.token()).call_all(site.node().admin(), &calls);
        answers.into_iter().map(|answer| answer.expect(200).json()["allowed"] == true).collect()
    }

    fn wrong_answers(&self, site: &Site, row: &Row, cell: &str) -> Vec<String> {
        let allowed: &[&str] = match cell.trim_end_matches('*') {
            "grant" => &["grant", "both"],
            "acl" => &["acl", "both"],
            "both" => &["both"],
            "more" => &[],
            other => panic!("{other} is no word of the table"),
        };

        let mut wrong = Vec::new();
        for (user, check_allows) in USERS.into_iter().zip(self.check(site, row.question)) {
            let is_allowed = allowed.contains(&user);
            let expected = if is_allowed { "allowed" } else { "refused" };
            if check_allows != is_allowed {
                wrong.push(format!("{user} should be {expected}: acl check {}", self.fill(row.question)));
            }

            let Outcome { is_served, is_refused, text } = self.send(site, user, row.request);
            let is_right = match is_allowed {
                true if cell.ends_with('*') => !is_refused,
                true => is_served,
                false => is_refused && !text.contains(MESSAGE),
            };
            if !is_right {
                wrong.push(format!("{user} should be {expected}: {}\n    {text:.500}", self.fill(row.request)));
            }
            if is_served && row.is_deletion {
                self.make(site);
            }
        }
        wrong
    }
}
