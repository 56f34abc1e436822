//! The frames of a hello, byte for byte, proofs included, in every format that a hello has had.
use std::fmt::Debug;

use futures::FutureExt;
use model::StoreId;
use serde::de::DeserializeOwned;

use super::*;
use crate::config::Secret;
use crate::golden_tests::{Golden, check, label, variants};
use crate::seams::formats::Formats;

/// A message as it is on the connection.
fn pin<T: Debug + Serialize + DeserializeOwned>((golden, format): (&mut Golden, u16), name: &str, message: &T) {
    let mut written = Vec::new();
    write(&mut written, format, message).now_or_never().expect("there is room").expect("the message fits");
    let stored = golden.bytes(&label(name), &written);
    let read: io::Result<T> = read(&mut &stored[..], format).now_or_never().expect("all is there");
    assert_eq!(format!("{:?}", read.expect("a message")), format!("{message:?}"), "{name}");
}

fn opening<O: OpeningFormat>(node: u32, lane: Lane) -> O {
    let hello = Hello {
        cluster: Some("flotilla-test".to_owned()),
        node: NodeId(node),
        store: StoreId(u64::MAX / 3),
        boot: 1 << 33,
        lane,
        address: format!("n{node}:9094"),
        synced: 70_000,
        formats: Formats { oldest: 14, newest: 300, storage: 2 },
    };
    Opening { hello, nonce: [node as u8; 32] }.into()
}

#[test]
fn lanes() {
    fn pin((golden, format): (&mut Golden, u16), name: &str, lane: &Lane) {
        match format {
            BASELINE => self::pin((golden, format), name, &opening::<Opening14>(1, *lane)),
            _ => self::pin((golden, format), name, &opening::<Opening>(1, *lane)),
        }
    }
    check("15/hello-lanes", |golden| {
        variants!((&mut *golden, HELLO), Lane {
            Append: Lane::Append;
            Control: Lane::Control;
            Bootstrap: Lane::Bootstrap;
            Queue: Lane::Queue;
            Snapshot: Lane::Snapshot;
            Subjects: Lane::Subjects;
            Probe: Lane::Probe;
            AppendBulk: Lane::AppendBulk;
            QueueBulk: Lane::QueueBulk;
        });
    });
    check("14/hello-lanes", |golden| {
        for lane in [Lane::Append, Lane::Control, Lane::Bootstrap, Lane::Queue] {
            pin((&mut *golden, BASELINE), &format!("Lane::{lane:?}"), &lane);
        }
    });
}

fn a_whole_talk_in<O: OpeningFormat + Debug>(golden: &mut Golden) {
    fn pin<O: OpeningFormat, T: Debug + Serialize + DeserializeOwned>(golden: &mut Golden, name: &str, message: &T) {
        self::pin((golden, O::FORMAT), name, message);
    }
    let (caller, called): (O, O) = (opening(1, Lane::Append), opening(2, Lane::Append));
    let (secret, openings) = (Secret::new("a shared secret"), transcript(&caller, &called));
    let mut stranger: Opening = caller.clone().into();
    (stranger.hello.cluster, stranger.hello.address) = (None, String::new());
    pin::<O, O>(golden, "Opening", &caller);
    pin::<O, O>(golden, "Opening of a stranger", &stranger.into());
    pin::<O, _>(golden, "Answer", &Answer::Ok((called, Proof::of(&secret, Side::Called, &openings))));
    pin::<O, _>(golden, "Proof", &Proof::of(&secret, Side::Caller, &openings));
    pin::<O, _>(golden, "Verdict", &Verdict::Ok(()));
    pin::<O, _>(golden, "Verdict, a stranger", &Verdict::Err(PeerRejection::Stranger("not registered".to_owned())));
    pin::<O, _>(golden, "Verdict, an old copy", &Verdict::Err(PeerRejection::OldCopy("an old copy".to_owned())));
    let rejection = FormatRejection("peer format 13 is not spoken here".to_owned());
    pin::<O, _>(golden, "Answer to another format", &Answer::<O>::Err(rejection));
    pin::<O, _>(golden, "Proof without a secret", &Proof::of(&Secret::default(), Side::Caller, &openings));
}

#[test]
fn a_whole_talk() {
    check("14/hello", a_whole_talk_in::<Opening14>);
    check("15/hello", a_whole_talk_in::<Opening>);
}

#[test]
fn starts_and_the_verdict_on_a_fork() {
    check("17/hello", |golden| {
        pin((&mut *golden, NAMED), "Starts", &vec![Start { boot: 1 << 33, synced: 70_000 }]);
        pin((&mut *golden, HELLO), "Verdict, forked", &Verdict::Err(PeerRejection::Forked("forked".to_owned())));
    });
}
