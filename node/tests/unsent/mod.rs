//! A delivery that never leaves the node is not counted for NATS and Redis clients. A slow disk holds a take up,
//! as a lost majority does. The clients block the test's own thread, and the node runs on the runtime's others.
mod nats;
pub mod redis;

use std::time::Duration;

const SLOW_SYNC: Duration = Duration::from_millis(1_500);
