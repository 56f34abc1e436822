//! The requests of a recovery from a lost majority, and their responses.
use model::controller::recovery::{
    ForcedReplica, Installation, LogPosition, NodeSurvey, RecoveryRecord, StoredReplica,
};
use model::{GroupId, NodeId, ReplicaId};

use super::transactions::pin;
use crate::format20::messages::{RecoveryCall, RecoveryResponse};
use crate::golden_tests::reports::installation;
use crate::golden_tests::{check, variants};
use crate::rpc::recovery::{ClampedOffset, RecoveryStep, ResolvedTransaction, StepReport};

const GROUP: GroupId = GroupId(1024);
const LAST: LogPosition = LogPosition { term: 3, index: 300 };

fn replica(node: u32) -> ReplicaId {
    ReplicaId::new(NodeId(node), 1)
}

#[test]
fn peer_requests() {
    check("20/recovery-questions", |golden| {
        variants!(golden, RecoveryCall as RecoveryQuestion {
            Survey: RecoveryCall::Survey;
            Metadata: RecoveryCall::Metadata;
            Installation: RecoveryCall::Installation { token: u64::MAX };
            Ends: RecoveryCall::Ends;
            Step: RecoveryCall::Step { token: u64::MAX, step: RecoveryStep::Freeze };
        });
        variants!(golden, RecoveryStep {
            Freeze: RecoveryStep::Freeze;
            Install: RecoveryStep::Install { coordinator: NodeId(2) };
            Prepare: RecoveryStep::Prepare;
            Force: RecoveryStep::Force(vec![ForcedReplica { group: GROUP, replica: replica(2), term: 100_003 }]);
            Reconcile: RecoveryStep::Reconcile;
            Finish: RecoveryStep::Finish;
        });
    });
}

#[test]
fn answers() {
    let voters = vec![[replica(1), replica(2)].into(), [replica(2)].into()];
    let stored = StoredReplica { id: replica(2), term: 4, last: Some(LAST), voters, is_quarantined: true };
    let Installation { forced, emptied, unknown, .. } = installation();
    let record = RecoveryRecord { token: Some(u64::MAX), is_frozen: true, forced, emptied, unknown };
    let survey =
        NodeSurvey { heard: [NodeId(1)].into(), replicas: [(GROUP, stored)].into(), record, ..NodeSurvey::default() };

    let topic = "orders".to_owned();
    let offset = ClampedOffset { group: "readers".to_owned(), topic: topic.clone(), partition: 1, before: 9, after: 7 };
    let committed =
        ResolvedTransaction { id: Some("billing".to_owned()), topic: Some(topic), partition: Some(1), committed: true };
    let transactions = vec![committed, ResolvedTransaction::aborted("audit".to_owned())];
    let step = StepReport { led: [GROUP].into(), is_incomplete: true, offsets: vec![offset], transactions };

    check("20/recovery-answers", |golden| {
        variants!(golden, RecoveryResponse as RecoveryAnswer {
            Survey: RecoveryResponse::Survey(survey);
            Ends: RecoveryResponse::Ends([(GROUP, 300)].into());
            Step: RecoveryResponse::Step(step);
        });
    });
}
