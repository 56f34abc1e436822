//! The golden logs about the rules that a log has from its upgrade on (ADR 027).

use model::stream::{Command, StreamLimits};

use super::replay::Log;

pub(super) fn upgrade(log: &mut Log<'_>) {
    log.set_limits(StreamLimits { messages: Some(4), ..StreamLimits::default() });
    log.produce(3);
    log.commands([Command::Upgrade]);
    log.produce(2);
    log.change_leader();
    log.commands([Command::Upgrade]);
}
