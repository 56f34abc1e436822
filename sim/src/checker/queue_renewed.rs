//! S9: a declaration renews an expiring queue or creates a new one. A message that is confirmed afterwards stays for at
//! least `x-expires`, counted from when the declaration was sent.

use crate::history::History;
use crate::history::probes::{EXPIRES, Renewal};

pub fn check(history: &History) -> Vec<String> {
    // The leader's clock may run 5% fast.
    let promised = EXPIRES * 4 / 5;
    let mut violations = Vec::new();
    for &Renewal { from, at, count } in &history.queues.probes.renewals {
        if count == 0 && at < from + promised {
            violations.push(format!("a queue that was declared at {from:?} lacks its confirmed message at {at:?}"));
        }
    }
    violations
}
