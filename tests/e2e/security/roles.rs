//! Every kind of caller at every route of the admin port, against the table in `roles.txt`.

use std::collections::BTreeSet;
use std::fs;

use harness::repository;
use serde_json::json;

use crate::curl::{Answer, Call, NO_ANSWER, Who};
use crate::site::{Site, password_of, text_below};

/// Each role, with the groups of the table that it may use beside `anybody`.
const ROLES: [(&str, &str); 6] = [
    ("none", ""),
    ("management", "management"),
    ("policymaker", "management policymaker"),
    ("viewer", "management viewer"),
    ("operator", ALL_BUT_ADMIN),
    ("admin", ALL),
];
const ALL_BUT_ADMIN: &str = "management policymaker viewer operator";
const ALL_BUT_SECURITY: &str = "management policymaker viewer operator admin";
const ALL: &str = "management policymaker viewer operator admin security";

pub struct Row {
    pub group: &'static str,
    pub is_held: bool,
    pub method: &'static str,
    pub path: String,
}

impl Row {
    /// Names what does not exist and sends no valid body, so that an admitted call destroys nothing.
    pub fn harmless_call(&self) -> Call {
        Call::new(self.method, &self.path_with(|_| "99"), if self.method == "GET" { "" } else { "[" })
    }

    /// The path with a value for each parameter.
    pub fn path_with(&self, value_of: impl Fn(&str) -> &'static str) -> String {
        let fill = |segment| if str::starts_with(segment, '{') { value_of(segment) } else { segment };
        self.path.split('/').map(fill).collect::<Vec<_>>().join("/")
    }

    pub fn is_api(&self) -> bool {
        self.path.starts_with("/api/")
    }

    /// Whether the route reads messages or changes something, and is open to others than administrators.
    pub fn asks_for_permissions(&self) -> bool {
        self.is_held && self.is_in(ALL_BUT_ADMIN)
    }

    fn is_in(&self, groups: &str) -> bool {
        self.group == "anybody" || groups.split(' ').any(|group| group == self.group)
    }
}

pub fn table() -> Vec<Row> {
    let mut rows = Vec::new();
    let mut heading = "";
    for line in include_str!("roles.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if line.starts_with('[') {
            heading = line.trim_matches(['[', ']']);
            continue;
        }
        let (method, paths) = line.split_once(' ').expect("a method and its paths");
        for path in paths.split(' ') {
            let path = if path.starts_with('/') { path.to_owned() } else { format!("/console/{path}") };
            rows.push(Row {
                group: heading.trim_end_matches(" held"),
                is_held: heading.ends_with("held"),
                method,
                path,
            });
        }
    }
    rows
}

#[test]
fn every_route_and_page_admits_exactly_the_roles_of_its_row() {
    let site = Site::started(&[&format!("amqp.users=filed:{}", password_of("filed"))]);
    let anonymous = Who::default();
    let owner = Who::token(&site.token());
    for (role, _) in ROLES {
        let user = json!({ "name": role, "role": role, "password": password_of(role) });
        site.send(&owner, "POST", "/v1/users", &user.to_string()).expect(200);
    }
    let listed: BTreeSet<String> = table().iter().map(|row| format!("{} {}", row.method, row.path)).collect();
    let unlisted: Vec<String> = served(&site).into_iter().filter(|route| !listed.contains(route)).collect();
    assert!(unlisted.is_empty(), "tests/e2e/security/roles.txt lacks {unlisted:#?}");

    // An open cluster wants a login only for /api and for security. Elsewhere a wrong one counts as none.
    let is_open = |row: &Row| row.is_in(ALL_BUT_SECURITY) && !row.is_api();
    check(&site, &anonymous, 401, is_open);
    check(&site, &Who::token("the-token-of-a-proxy"), 401, is_open);
    check(&site, &Who::user("filed"), 401, |row| row.is_in(ALL_BUT_SECURITY));
    check(&site, &Who::user("viewer"), 403, |row| row.is_in("management viewer"));

    site.as_owner("login require --force");
    check(&site, &anonymous, 401, |row| row.is_in(""));
    for wrong in [Who::user("filed"), Who::token("the-token-of-a-proxy")] {
        check(&site, &wrong, 401, |row| matches!(&*row.path, "/livez" | "/readyz"));
    }
    site.get(&anonymous.login("admin", "wrong"), "/v1/topics").expect(401);
    for (role, groups) in ROLES {
        check(&site, &Who::user(role), 403, |row| row.is_in(groups));
    }
    check(&site, &owner, 403, |row| row.is_in(ALL));

    // In a closed cluster too, the role is enough for all that `permissions.txt` need not list.
    site.as_owner("acl mode closed --force");
    let rows: Vec<Row> = table().into_iter().filter(|row| !row.asks_for_permissions()).collect();
    check_rows(&site, &rows, &Who::user("viewer"), 403, |row| row.is_in("management viewer"));
    check_rows(&site, &rows, &Who::user("admin"), 403, |row| row.is_in(ALL));
}

fn check(site: &Site, who: &Who, rejection: u16, admits: impl Fn(&Row) -> bool) {
    check_rows(site, &table(), who, rejection, admits);
}

/// As in RabbitMQ, `/api` rejects with 401 whatever the reason.
fn check_rows(site: &Site, rows: &[Row], who: &Who, rejection: u16, admits: impl Fn(&Row) -> bool) {
    let calls: Vec<Call> = rows.iter().map(Row::harmless_call).collect();

    let mut wrong = Vec::new();
    for (row, answer) in rows.iter().zip(who.call_all(site.node().admin(), &calls)) {
        let is_right = match admits(row) {
            true => has_reached_its_handler(&answer),
            false => answer.status == if row.is_api() { 401 } else { rejection },
        };
        if !is_right {
            wrong.push(format!(
                "{} {} of [{}]: {} {:.100}",
                row.method, row.path, row.group, answer.status, answer.body
            ));
        }
    }
    assert!(wrong.is_empty(), "{who:?}: {wrong:#?}");
}

fn has_reached_its_handler(answer: &Answer) -> bool {
    let is_unknown = ["no such page", "has no endpoint", "is no page"].iter().any(|words| answer.body.contains(words));
    !is_unknown && ![NO_ANSWER, 401, 403, 405].contains(&answer.status)
}

/// The routes of the OpenAPI document. `/api` and the console have no document, so their routes come from the source.
fn served(site: &Site) -> Vec<String> {
    let mut routes = Vec::new();
    let document = site.get(&Who::default(), "/v1/openapi.json").json();
    for (path, methods) in document["paths"].as_object().expect("paths") {
        let methods = methods.as_object().expect("methods").keys();
        routes.extend(methods.map(|method| format!("{} {path}", method.to_uppercase())));
    }

    let source = repository().join("node");
    let read = |file: &str| fs::read_to_string(source.join(file)).expect(file);
    for (path, handlers) in quoted_after(".route(", &read("admin/src/management.rs")) {
        let methods = ["get", "put", "post", "delete"].into_iter().filter(|one| handlers.contains(&format!("{one}(")));
        routes.extend(methods.map(|method| format!("{} {path}", method.to_uppercase())));
    }
    for (page, _) in quoted_after(" page(", &read("console/src/pages.rs")) {
        routes.push(if page.is_empty() { "GET /".to_owned() } else { format!("GET /console/{page}") });
    }
    for (action, _) in quoted_after(" name: ", &text_below(&source.join("console/src/actions"))) {
        routes.push(format!("POST /console/{action}"));
    }
    routes
}

/// Each string literal that follows `marker`, with the rest of its line up to the next marker.
fn quoted_after<'a>(marker: &str, source: &'a str) -> Vec<(&'a str, &'a str)> {
    let literal = |rest: &'a str| rest.trim_start().strip_prefix('"')?.lines().next()?.split_once('"');
    let found: Vec<_> = source.split(marker).skip(1).filter_map(literal).collect();
    assert!(found.len() > 10, "the source no longer names its routes after {marker:?}");
    found
}
