//! ACLs and grants: against a naive list, at their limits, and with what they end.

use std::net::IpAddr;

use super::*;
use crate::controller::security::{Acl, Asker, Authorization, Grant, GrantPlace, Kind, Operation, UserChange};
use crate::controller::topology::TopologyChange;
use crate::named::Named;
use crate::size::stored;

const NAMES: [&str; 7] = ["a", "ab", "abé", "abéc", "b", "*", "*a"];
const OPERATIONS: [Operation; 6] = {
    use Operation::*;
    [All, Read, Write, Describe, AlterConfigs, DescribeConfigs]
};

fn secure(machine: &mut ControllerMachine, change: SecurityChange) -> Result<(), Code> {
    let Outcome::Each(mut each) = apply(machine, Command::Secure(Named(vec![change]))).outcome else { panic!() };
    each.remove(0).map_err(|error| error.code)
}

fn acl(name: &str) -> Acl {
    let (principal, host) = ("User:ann".to_owned(), "*".to_owned());
    let name = name.to_owned();
    Acl { kind: Kind::Topic, is_prefix: false, name, principal, host, operation: Operation::Read, is_deny: false }
}

fn any_acl() -> impl Strategy<Value = Acl> {
    use proptest::sample::select;
    let place = (select(&[Kind::Topic, Kind::Group]), any::<bool>(), select(&NAMES));
    let who = (select(&["User:ann", "User:bob", "User:*", "Group:ann"]), select(&["*", "10.0.0.1", "::1"]));
    (place, who, select(&OPERATIONS), proptest::bool::weighted(0.3)).prop_map(|(place, who, operation, is_deny)| {
        let (principal, host) = (who.0.to_owned(), who.1.to_owned());
        Acl { kind: place.0, is_prefix: place.1, principal, host, operation, is_deny, ..acl(place.2) }
    })
}

/// Kafka's rules as its documentation states them, for ann at 10.0.0.1. `None`: no ACL applies.
fn naive(acls: &[Acl], operation: Operation, kind: Kind, name: &str) -> Option<bool> {
    let applies = |acl: &&Acl| {
        let is_named = if acl.is_prefix { name.starts_with(&acl.name) } else { [name, "*"].contains(&&*acl.name) };
        acl.kind == kind && is_named && ["User:ann", "User:*"].contains(&&*acl.principal) && acl.host != "::1"
    };
    let mut allowing = vec![operation, Operation::All];
    let denying = allowing.clone();
    match operation {
        Operation::Describe => allowing.extend([Operation::Read, Operation::Write]),
        Operation::DescribeConfigs => allowing.push(Operation::AlterConfigs),
        _ => {}
    }
    let has = |is_deny, operations: &[Operation]| {
        acls.iter().filter(applies).any(|acl| acl.is_deny == is_deny && operations.contains(&acl.operation))
    };
    if has(true, &denying) { Some(false) } else { has(false, &allowing).then_some(true) }
}

fn assert_agrees(machine: &ControllerMachine, list: &[Acl]) {
    let image = machine.image();
    let asker = Asker { user: "ann", address: "::ffff:10.0.0.1".parse::<IpAddr>().ok() };
    for kind in [Kind::Topic, Kind::Group] {
        for (name, operation) in NAMES.iter().chain(&["", "abx"]).flat_map(|name| OPERATIONS.map(|one| (name, one))) {
            let decided = image.security().rules.deciding(asker, operation, kind, name).map(|acl| !acl.is_deny);
            assert_eq!(decided, naive(list, operation, kind, name), "{operation:?} {kind:?} {name}");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn acls_decide_as_a_naive_list_does_over_removals_and_snapshots(
        steps in proptest::collection::vec((any_acl(), any::<Option<proptest::sample::Index>>(), any::<bool>()), 1..60),
    ) {
        let mut machine = cluster(1);
        let mut list: Vec<Acl> = Vec::new();
        for (acl, removed, restarts) in steps {
            assert_eq!(secure(&mut machine, SecurityChange::AddAcl(acl.clone())), Ok(()));
            list.push(acl);
            if let Some(gone) = removed.filter(|_| list.len() > 8).map(|index| index.get(&list).clone()) {
                list.retain(|other| *other != gone);
                assert_eq!(secure(&mut machine, SecurityChange::RemoveAcl(gone.clone())), Ok(()));
                assert_eq!(secure(&mut machine, SecurityChange::RemoveAcl(gone)), Err(Code::ResourceNotFound));
            }
            if restarts {
                let mut snapshot = machine.snapshot();
                let security = snapshot.security_mut();
                *security = serde_json::from_str(&serde_json::to_string(security).unwrap()).unwrap();
                machine = ControllerMachine::restore(snapshot);
            }
            assert_agrees(&machine, &list);
        }

        for gone in BTreeSet::from_iter(list) {
            assert_eq!(secure(&mut machine, SecurityChange::RemoveAcl(gone)), Ok(()));
        }
        assert_eq!(machine.image().security().rules, Default::default());
    }
}

#[test]
fn an_acl_that_could_never_match_is_rejected() {
    for bad in [
        acl(""),
        acl(&"n".repeat(256)),
        Acl { kind: Kind::Cluster, ..acl("mine") },
        Acl { kind: Kind::Queue, ..acl("jobs") },
        Acl { operation: Operation::Configure, ..acl("a") },
        Acl { principal: "ann".to_owned(), ..acl("a") },
        Acl { host: "db.example.com".to_owned(), ..acl("a") },
    ] {
        assert_eq!(secure(&mut cluster(1), SecurityChange::AddAcl(bad.clone())), Err(Code::InvalidRequest), "{bad}");
    }
}

fn add_user(name: &str) -> SecurityChange {
    SecurityChange::PutUser(UserChange { name: name.to_owned(), ..UserChange::default() })
}

#[test]
fn full_lists_reject_more_rules_and_can_still_revoke() {
    let mut security = security::Security::default();
    let grant = |vhost: usize| Grant { read: "r".repeat(1_024), ..Grant::of_everything("ann", &vhost.to_string()) };
    let code = |result: Result<(), Error>| result.map_err(|error| error.code);
    security.apply(add_user("ann")).unwrap();

    for number in 0..limits::RULES_MAX {
        security.apply(SecurityChange::AddAcl(acl(&format!("{number:05}")))).unwrap();
    }
    assert_eq!(code(security.apply(SecurityChange::AddAcl(acl("more")))), Err(Code::PolicyViolation));
    let granted = (0..).take_while(|vhost| security.apply(SecurityChange::PutGrant(grant(*vhost))).is_ok()).count();
    assert!(granted < limits::RULES_MAX && stored(&Named(&security.rules)) <= limits::RULES_BYTES_MAX + 100);

    security.apply(SecurityChange::PutGrant(Grant { read: String::new(), ..grant(0) })).unwrap();
    security.apply(SecurityChange::RemoveGrant(grant(1).place)).unwrap();
    security.apply(SecurityChange::RemoveAcl(acl("00000"))).unwrap();
    security.apply(SecurityChange::AddAcl(Acl { is_deny: true, ..acl("*") })).unwrap();
}

#[test]
fn grants_need_their_user_and_virtual_host_and_end_with_either() {
    let mut machine = cluster(1);
    let in_shop = |change| Command::Topology(Box::new(TopologyCommand { vhost: "shop".to_owned(), change }));
    let grant = |vhost| SecurityChange::PutGrant(Grant::of_everything("ann", vhost));
    let places = |machine: &ControllerMachine| -> Vec<GrantPlace> {
        machine.image().security().rules.grants().iter().map(|grant| grant.place.clone()).collect()
    };
    assert_eq!(secure(&mut machine, grant("/")), Err(Code::ResourceNotFound));
    secure(&mut machine, add_user("ann")).unwrap();
    assert_eq!(secure(&mut machine, grant("shop")), Err(Code::ResourceNotFound));

    apply(&mut machine, in_shop(TopologyChange::AddVhost));
    secure(&mut machine, grant("shop")).unwrap();
    secure(&mut machine, grant("/")).unwrap();
    let changes = machine.image().security().changes;
    apply(&mut machine, in_shop(TopologyChange::DropVhost));
    assert_eq!(places(&machine), [Grant::of_everything("ann", "/").place]);
    assert!(machine.image().security().changes > changes, "connections must look at their rights again");

    secure(&mut machine, SecurityChange::RemoveUser("ann".to_owned())).unwrap();
    assert_eq!(machine.image().security().rules, Default::default());
}

#[test]
fn closing_requires_logins_until_it_is_undone() {
    let mut machine = cluster(1);
    secure(&mut machine, SecurityChange::Authorize(Authorization::Closed)).unwrap();
    assert_eq!(secure(&mut machine, SecurityChange::RequireLogin(false)), Err(Code::PolicyViolation));
    assert!(machine.image().security().switches.requires_login());
    secure(&mut machine, SecurityChange::Authorize(Authorization::Watch)).unwrap();
    assert!(!machine.image().security().switches.requires_login());
}
