//! `tls require` and `login require`: whom they list, whom they reject, and how they are undone.

use crate::amqp::{self, Amqp};
use crate::curl::Who;
use crate::site::{OWNER, Site, password_of};
use crate::{assert_has, kafka};

#[test]
fn requiring_tls_lists_plain_clients_first_and_the_node_token_undoes_it() {
    let site = Site::started(&[]);
    let node = site.node();
    assert_has(&site.fails(&format!("tls require --force {OWNER}")), "no certificate on node 1");
    let ca = site.init_tls();
    let encrypted = Who::default().trusting(&ca);
    let guest = |client: Amqp| client.log_in("guest", "guest");

    let mut kept = guest(Amqp::encrypted(node.amqp(), &ca, None)).unwrap();
    site.ok("queue declare jobs --ca ca.pem");
    assert_has(&site.as_owner("tls require --dry-run"), "would not reject any client");
    site.add_user("ann", "admin");
    assert_has(&site.fails("tls require --user ann"), "User:ann from 127.0.0.1, at the admin port");

    let plain = guest(Amqp::plain(node.amqp())).unwrap();
    assert!(kafka::serves_strangers(node.kafka()));
    site.get(&Who::default(), "/metrics").expect(200);
    assert_lists_every_protocol(&site, "tls");

    site.as_owner("tls require --force");
    assert_has(&plain.end(), "requires TLS");
    assert_eq!(kept.round_trip("jobs", "job").unwrap(), "job");
    assert_eq!(amqp::rejection(guest(Amqp::plain(node.amqp()))), amqp::DROPPED);
    assert!(!kafka::serves_strangers(node.kafka()));
    assert_has(&site.fails("queue ls"), "requires TLS");
    site.get(&Who::default(), "/readyz").expect(200);
    site.ok("topic ls --ca ca.pem");
    let metrics = site.get(&encrypted, "/metrics").body;
    for protocol in ["kafka", "amqp", "admin"] {
        assert_has(&metrics, &format!("flotilla_access_refused_total{{listener=\"{protocol}\"}} "));
    }

    site.as_owner("tls require --off");
    assert!(kafka::serves_strangers(node.kafka()));
    guest(Amqp::plain(node.amqp())).unwrap();
    site.ok("queue ls");
}

#[test]
fn requiring_logins_lists_strangers_first_and_the_node_token_ends_a_lock_out() {
    let mut site = Site::started(&[]);
    let node = site.node();
    site.add_user("ann", "admin");
    let log_in = |name, password: &str| Amqp::plain(node.amqp()).log_in(name, password);

    let mut kept = log_in("ann", &password_of("ann")).unwrap();
    site.ok("queue declare jobs --user ann");
    site.ok("topic ls --user ann");
    site.get(&Who::default(), "/console/console.css").expect(200);
    assert_has(&site.ok("login require --dry-run --user ann"), "would not reject any client");

    let guest = log_in("guest", "guest").unwrap();
    assert!(kafka::serves_strangers(node.kafka()));
    site.get(&Who::default(), "/metrics").expect(200);
    assert_lists_every_protocol(&site, "login");

    site.ok("login require --force --user ann");
    assert_has(&guest.end(), "authentication is required");
    assert_eq!(kept.round_trip("jobs", "job").unwrap(), "job");
    assert_has(&amqp::rejection(log_in("guest", "guest")), "Login was refused");
    assert!(!kafka::serves_strangers(node.kafka()));
    assert_has(&site.fails("queue ls"), "authenticate with --user");

    // The last administrator leaves. A restart forgets no switch, and ends the old token.
    site.ok("user rm ann --user ann");
    let old_token = Who::token(&site.token());
    site.restart();
    assert!(!kafka::serves_strangers(site.node().kafka()));
    site.fails("login require --off --user ann");
    assert_has(&site.get(&old_token, "/v1/users").expect(401).body, "the token is invalid");

    site.add_user("bob", "admin");
    site.ok("login require --off --user bob");
    assert!(kafka::serves_strangers(site.node().kafka()));
    site.ok("queue ls");
}

/// Neither a dry run nor a rejected one throws the switch.
fn assert_lists_every_protocol(site: &Site, switch: &str) {
    for option in ["--dry-run", ""] {
        let listed = site.fails(&format!("{switch} require {option} {OWNER}"));
        assert_has(&listed, "guest of amqp.users from 127.0.0.1, at the amqp port of node 1");
        assert_has(&listed, "ANONYMOUS from 127.0.0.1, at the kafka port of node 1");
        assert_has(&listed, "ANONYMOUS from 127.0.0.1, at the admin port of node 1");
    }
    assert!(kafka::serves_strangers(site.node().kafka()));
}
