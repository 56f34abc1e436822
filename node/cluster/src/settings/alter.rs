//! The entry point of a client's or an operator's change of configs.
//!
//! Stored changes must replay unchanged, so the controller does not check whether a change shortens the retention of a
//! sealed stream, or of one with `deny_purge`. This node checks it, and proposes only the other changes (ADR 080).
use model::controller::topology::check_retention;
use model::controller::{self, AlterConfigs, Command, ConfigResource, Image, IncrementalAlterConfigs, Outcome, Reply};

use super::ClusterSettings;
use crate::Error;
use crate::access::{Permit, Run};
use crate::base::image_with_protection;
use crate::metadata::outcome;

type ChangeResult = Result<(), controller::Error>;

impl ClusterSettings {
    /// Runs an `AlterConfigs` or `IncrementalAlterConfigs` command. The reply has a result for each of its resources.
    ///
    /// # Errors
    /// The controller cannot be reached. After a timeout, the changes may still have been made.
    pub async fn alter_configs(&self, command: Permit<Run, Command>) -> Result<Reply, Error> {
        let mut command = command.into_inner();
        let topics = topics_of(&command);
        let image = image_with_protection(&self.base, &topics).await?;
        let mut results = remove_forbidden(&image, &mut command);
        if results.iter().all(Result::is_ok) {
            return self.metadata.control(Permit::node(command)).await;
        }

        let mut version = image.version;
        if results.iter().any(Result::is_ok) {
            let reply = self.metadata.control(Permit::node(command)).await?;
            version = reply.version;
            let proposed = results.iter_mut().filter(|result| result.is_ok());
            for (result, decided) in proposed.zip(outcome::each(reply.outcome)?) {
                *result = decided;
            }
        }
        Ok(Reply { version, outcome: Outcome::Each(results) })
    }
}

fn topics_of(command: &Command) -> Vec<&str> {
    let mut topics = Vec::new();
    for resource in command.config_resources() {
        if let ConfigResource::Topic(name) = resource {
            topics.push(name.as_str());
        }
    }
    topics
}

/// Removes the changes that a stream's protection forbids. Returns a result for each change that `command` had.
fn remove_forbidden(image: &Image, command: &mut Command) -> Vec<ChangeResult> {
    let mut results = Vec::new();
    let mut is_allowed = |one_change: Command| {
        let result = check_retention(image, &one_change);
        let is_ok = result.is_ok();
        results.push(result);
        is_ok
    };
    match command {
        Command::AlterConfigs(alter) => alter.changes.retain(|change| {
            is_allowed(Command::AlterConfigs(AlterConfigs { changes: vec![change.clone()], validate_only: false }))
        }),
        Command::IncrementalAlterConfigs(alter) => alter.changes.retain(|change| {
            let changes = vec![change.clone()];
            is_allowed(Command::IncrementalAlterConfigs(IncrementalAlterConfigs { changes, validate_only: false }))
        }),
        _ => {}
    }
    results
}
