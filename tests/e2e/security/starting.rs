//! A node that is not a member yet, and a process that must never become one.

use std::thread::scope;

use harness::nats::Nats;
use harness::{PORTS, Server, Servers, free_ports, http};

use crate::amqp::{self, Amqp};
use crate::curl::{Call, Who};
use crate::roles::{Row, table};
use crate::site::{OWNER, SECRET, Site};
use crate::{assert_has, kafka, until};

#[test]
fn a_starting_node_serves_no_messages_and_no_changes_and_keeps_its_switches() {
    let mut site = Site { servers: Servers::at(free_ports(3 * PORTS), 3, 2, &[]).with_nats() };
    site.set("FLOTILLA__CLUSTER__SECRET", SECRET);
    start_founders(&mut site);
    site.add_user("ann", "admin");
    assert!(kafka::serves_strangers(site.node().kafka()));
    site.fails(&format!("user ls --admin {} {OWNER}", site.servers.nodes[1].admin()));

    // Node 3 has an empty directory, and node 1 an old one that says "open". Neither can know what holds today.
    leave_node_1_alone(&mut site);
    site.servers.start(3);
    http::ask(site.servers.node(3).admin(), "/livez");
    scope(|threads| {
        for node in [&site.servers.nodes[0], &site.servers.nodes[2]] {
            threads.spawn(|| holds_every_request_for_more_than_a_look(node));
            threads.spawn(|| assert!(!kafka::serves_strangers(node.kafka())));
            threads.spawn(|| amqp::rejection(Amqp::plain(node.amqp()).log_in("guest", "guest")));
            threads.spawn(|| assert!(Nats::anonymous(node.nats()).is_err()));
        }
    });
    site.get(&Who::default(), "/v1/topics").expect(200);

    site.servers.node(3).kill();
    start_founders(&mut site);
    site.as_owner("login require --force");
    site.servers.node(3).environment.clear();
    site.servers.start(3);
    until("node 3 is refused", || site.servers.node(3).said(0).contains("different secrets"));
    assert_eq!(members(&site), 2);

    site.servers.node(1).environment.clear();
    leave_node_1_alone(&mut site);
    for path in ["/v1/topics", "/metrics", "/", "/console/queues"] {
        site.get(&Who::default(), path).expect(401);
    }
    site.get(&Who::token(&site.token()), "/v1/topics").expect(200);
    until("node 1 says what it lacks", || site.get(&Who::default(), "/readyz").body.contains("need cluster.secret"));
    // The user may have been added while this node was away, so the answer is not final.
    site.get(&Who::user("bob"), "/v1/topics").expect(503);
}

#[test]
fn a_lone_node_without_a_secret_lets_nobody_join_while_it_requires_logins() {
    let mut site = Site { servers: Servers::at(free_ports(2 * PORTS), 2, 1, &[]) };
    site.servers.start(1);
    until("node 1 is ready", || is_ready(site.node()));
    site.as_owner("login require");
    site.servers.start(2);
    until("node 2 is refused", || site.servers.node(2).said(0).contains("all its nodes need cluster.secret"));
    assert_eq!(members(&site), 1);

    site.as_owner("login require --off");
    until("node 2 joins", || is_ready(site.servers.node(2)));
    assert_has(&site.fails(&format!("login require --force {OWNER}")), "set cluster.secret");
}

fn holds_every_request_for_more_than_a_look(node: &Server) {
    let rows: Vec<Row> = table().into_iter().filter(|row| row.is_held).collect();
    let calls: Vec<Call> = rows.iter().map(Row::harmless_call).collect();
    let answers = Who::default().login("guest", "guest").call_all(node.admin(), &calls);
    for (call, answer) in calls.iter().zip(answers) {
        let is_held = answer.status == 503 && answer.body.contains("has not caught up");
        assert!(is_held, "node {}: {call:?}: {answer:?}", node.id);
    }
}

fn start_founders(site: &mut Site) {
    for id in [1, 2] {
        if !site.servers.node(id).is_running() {
            site.servers.start(id);
        }
    }
    until("the founders are ready", || site.servers.nodes[..2].iter().all(is_ready));
}

fn leave_node_1_alone(site: &mut Site) {
    let old_token = site.token();
    site.servers.nodes.iter_mut().for_each(Server::kill);
    site.servers.start(1);
    until("node 1 has a new token", || {
        let file = site.read("node-1/admin.token");
        file.ends_with('\n') && !file.contains(&old_token)
    });
}

fn is_ready(node: &Server) -> bool {
    matches!(http::get(node.admin(), "/readyz"), Some((200, _)))
}

fn members(site: &Site) -> usize {
    site.get(&Who::token(&site.token()), "/v1/nodes").json().as_array().expect("a list of nodes").len()
}
