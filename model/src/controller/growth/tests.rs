//! Which commands the controller admits. The tests of the rules apply their commands through [`counted`], which checks
//! that no command adds more bytes than the leader estimates.

use super::*;
use crate::controller::security::{Acl, Kind, Operation, SecurityChange};
use crate::controller::topology::{DEFAULT_VHOST, ExchangeSpec};
use crate::controller::{AlterConfigs, ControllerMachine, DeleteTopics, Reply, TopicRef};
use crate::exchange::{ArgValue, Args, Binding, Destination};
use crate::ids::TopicId;
use crate::limits::ARGUMENT_BYTES_MAX;
use crate::machine::{At, Out};

/// Bytes that clients have added: the image without nodes, config history, deleted topics and removed nodes.
fn wished(image: &Image) -> usize {
    let nodes: usize = image.nodes.values().map(|node| stored(&**node)).sum();
    let past = stored(&image.settings.changes) + image.deleted_bytes() + stored(&*image.retired);
    image.size().stored_bytes() - nodes - past
}

/// Applies a command, and asserts that the image grows by no more than the leader's estimate.
pub(in crate::controller) fn counted(
    machine: &mut ControllerMachine,
    at: At,
    command: Command,
    out: &mut Out,
) -> Reply {
    let before = machine.image();
    let most = wished(&before) + before.size().growth(&command);
    let said = format!("{command:?}");
    let reply = machine.apply(at, command, out);
    let bytes = wished(&machine.image());
    assert!(bytes <= most, "{bytes} bytes where {most} were counted for {said}");
    assert!(
        stored(&machine.snapshot()) <= machine.image().size().stored_bytes(),
        "something of the image is not counted"
    );
    reply
}

fn change(change: TopologyChange) -> Command {
    Command::Topology(Box::new(TopologyCommand { vhost: DEFAULT_VHOST.to_owned(), change }))
}

fn binding(number: usize) -> Binding {
    Binding {
        source: "amq.fanout".to_owned(),
        destination: Destination::Exchange("amq.topic".to_owned()),
        key: number.to_string(),
        arguments: (0..57).map(|number| (format!("{number:0255}"), ArgValue::Void)).collect::<Args>(),
    }
}

#[test]
fn a_full_image_rejects_what_grows_and_lets_the_rest_go_on() {
    let mut machine = ControllerMachine::new();
    let mut tally = Tally::default();
    let mut apply = |machine: &mut ControllerMachine, command: Command| {
        let growth = machine.image().size().admit(&command, &mut tally)?;
        let at = At { index: 1, term: 1, leader_ts: 0 };
        let reply = machine.apply(at, command, &mut Out::default());
        tally.landed(growth);
        Ok::<_, Outcome>(reply.outcome)
    };
    let done = Ok(Outcome::Topology(Ok(())));
    let mut bound = 0;
    let refused = loop {
        match apply(&mut machine, change(TopologyChange::Bind(binding(bound)))) {
            Ok(outcome) => assert_eq!(Ok(outcome), done),
            Err(refused) => break refused,
        }
        bound += 1;
    };
    assert!(
        matches!(&refused, Outcome::Topology(Err(TopologyError::Limit(why))) if why.contains("64 MiB")),
        "{refused:?}"
    );
    assert!((IMAGE_BYTES_MAX - machine.image().size().stored_bytes()) < 2 * ARGUMENT_BYTES_MAX, "{bound} bindings");
    assert_eq!(apply(&mut machine, change(TopologyChange::Bind(binding(0)))), done, "the binding exists already");
    let alter = |key: &str| {
        let configs = [(key.to_owned(), "0".repeat(ARGUMENT_BYTES_MAX))].into();
        Command::AlterConfigs(AlterConfigs { changes: vec![(ConfigResource::Cluster, configs)], validate_only: true })
    };
    assert!(apply(&mut machine, alter("log.retention.ms")).is_ok(), "a shorter retention frees the disks");
    let refused = apply(&mut machine, alter("log.roll.ms"));
    assert!(
        matches!(refused, Err(Outcome::Each(each)) if each[0].as_ref().is_err_and(|e| e.code == Code::PolicyViolation))
    );
    let (principal, host) = ("User:*".to_owned(), "*".to_owned());
    let name = "orders".to_owned();
    let deny =
        Acl { kind: Kind::Topic, is_prefix: false, name, principal, host, operation: Operation::All, is_deny: true };
    let revoke = Command::Secure(Named(vec![SecurityChange::AddAcl(deny)]));
    assert_eq!(apply(&mut machine, revoke), Ok(Outcome::Each(vec![Ok(())])), "a full cluster can still revoke");

    let delete = DeleteTopics { topics: vec![TopicRef::Id(TopicId::ZERO)] };
    assert!(apply(&mut machine, Command::DeleteTopics(delete)).is_ok());
    assert_eq!(apply(&mut machine, change(TopologyChange::Unbind(binding(0)))), done);
    assert_eq!(apply(&mut machine, change(TopologyChange::Bind(binding(bound)))), done, "there is room again");
    let spec = ExchangeSpec::default();
    assert_eq!(apply(&mut machine, change(TopologyChange::DeclareExchange { name: "e".to_owned(), spec })), done);
}
