//! The requests and responses between `flotilla migrate` and the admin port of any node.
//!
//! | route | request | response |
//! | --- | --- | --- |
//! | `GET /v1/migrations` | | [`MigrationList`] |
//! | `POST /v1/migrations/{name}` | [`MigrationRequest`] | the [`Migration`], or null if it has ended |
//! | `POST /v1/migrations/{name}/progress` | [`ProgressRequest`] | `{}` |
//! | `POST /v1/migrations/{name}/steps` | the bytes of [`encode_steps`] | a [`StepResult`] for each step |
//!
//! The status of an error is 404 for an unknown migration, 409 for a concurrent change, 412 for an outdated epoch, and
//! 422 if a rule forbids the request. After 503 the outcome is unknown, and repeating the request completes it. A
//! repeated compare-and-set of a note fails with 409 if the first attempt succeeded.

use bytes::Bytes;
use model::controller::migrations::{Migration, MigrationSource, NoteChange, RunReport, Side};
use node_delivery::mirrors::{MirrorError, MirrorStatus, MirrorStep};
use serde::{Deserialize, Serialize};

/// The largest body of a request.
pub const STEPS_BYTES_MAX: usize = model::limits::ENTRY_BYTES_MAX;

/// The controller's leader has confirmed that this list is current.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MigrationList {
    /// The cluster's time, which gives the age of a report.
    pub now_ms: i64,
    pub migrations: Vec<Migration>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MigrationRequest {
    /// If set, the migration must have this epoch.
    pub epoch: Option<u64>,
    pub action: MigrationAction,
    /// These notes change atomically with the action.
    #[serde(default)]
    pub notes: Vec<NoteChange>,
}

impl From<MigrationAction> for MigrationRequest {
    fn from(action: MigrationAction) -> Self {
        Self { epoch: None, action, notes: Vec::new() }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum MigrationAction {
    /// Creates the migration, or raises its epoch. Rejects a source with another identity.
    Start(MigrationSource),
    /// Adds existing topics or streams. A topic that the migration already has is only aligned.
    Add(Vec<JoiningTopic>),
    /// Makes the partitions of all topics follow the recorded sides. This completes an interrupted request, and
    /// includes new partitions.
    Align,
    /// Records one side for the whole set, and then aligns the topics. See [`Side::leads_to`] for the order of sides.
    ///
    /// A mirror goes to `Flotilla` only if it is verified up to its end. A topic goes to `Returned` only if it is
    /// copied back up to its end. `copies_back` applies only to `Flotilla`.
    Decide { topics: Vec<String>, groups: Vec<String>, side: Side, copies_back: bool },
    /// Deletes topics whose side is `Source` or `Returned`, and fails if any has another side. `None` means all topics,
    /// and also ends the migration.
    Abort { topics: Option<Vec<String>> },
    /// Ends the migration and makes its topics ordinary. Without `force`, their side must be `Flotilla`.
    Finish { force: bool },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JoiningTopic {
    /// The name of the topic in this cluster. For a stream, this is the name of the stream's topic.
    pub name: String,
    /// `Source` makes an unused topic a mirror. `Flotilla` holds the records of any topic for the copy back.
    pub side: Side,
}

/// A frequent change, which the audit log omits.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ProgressRequest {
    /// If set, the migration must have this epoch.
    pub epoch: Option<u64>,
    pub notes: Vec<NoteChange>,
    /// The heartbeat of `flotilla migrate run`.
    pub report: Option<RunReport>,
}

/// The steps of one partition run in order, even after one has failed. Different partitions run concurrently.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionStep {
    pub topic: String,
    pub partition: i32,
    /// Carries [`Migration::epoch`]. Of the changes, only `Trim`, `Remove`, `Verified` and `CopiedBack` are allowed,
    /// because a partition's phase follows from a [`MigrationAction`].
    pub step: MirrorStep,
}

pub type StepResult = Result<MirrorStatus, MirrorError>;

/// Encodes the body of a request for steps.
pub fn encode_steps(steps: &[PartitionStep]) -> Bytes {
    storage::codec::encode(steps)
}

pub fn decode_steps(body: &[u8]) -> Option<Vec<PartitionStep>> {
    storage::codec::decode(body, STEPS_BYTES_MAX).ok()
}
