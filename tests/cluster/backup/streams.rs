//! A restore has the streams of Redis' clients, with their groups and pending entries.

use harness::{Servers, redis};

use super::{ok, started};
use crate::together;

const FILL: &str = "XADD shop:eu 5-1 item book; XADD shop:eu 5-2 item lamp; XADD shop:eu * item desk; \
    XADD shop:eu * item sofa; XADD shop:eu * item rug; XADD shop:eu * item vase; \
    XGROUP CREATE shop:eu workers 0; XGROUP CREATE shop:eu late $; \
    XREADGROUP GROUP workers ann COUNT 4 STREAMS shop:eu >; XCLAIM shop:eu workers bob 0 5-2; \
    XACK shop:eu workers 5-1; XDEL shop:eu 5-2; XTRIM shop:eu MINID 5-2";
/// These show the times of deliveries, and no ages.
const SHOW: &str = "XINFO STREAM shop:eu FULL; XINFO GROUPS shop:eu; XPENDING shop:eu workers";

#[test]
fn a_restore_has_streams_groups_and_pending_entries() {
    let _room = together();
    let source = started(Servers::new(1, &[]).with_redis());
    redis::run(source.nodes[0].redis(), FILL);
    let shown = redis::run(source.nodes[0].redis(), SHOW);
    ok(&source, "backup copy", "");

    let restored = Servers::new(1, &[]).with_redis();
    ok(&source, &format!("restore copy {}", restored.home.path().display()), "");
    let restored = started(restored);
    let run = |commands| redis::run(restored.nodes[0].redis(), commands);
    assert_eq!(run(SHOW), shown);

    let items = |printed: String| {
        let all = ["book", "lamp", "desk", "sofa", "rug", "vase", "bed"];
        all.into_iter().filter(|item| printed.contains(item)).collect::<Vec<_>>()
    };
    run("XADD shop:eu * item bed");
    assert_eq!(items(run("XREADGROUP GROUP workers ann STREAMS shop:eu 0")), ["desk", "sofa"]);
    assert_eq!(items(run("XREADGROUP GROUP workers ann STREAMS shop:eu >")), ["rug", "vase", "bed"]);
    assert_eq!(items(run("XREADGROUP GROUP late ann STREAMS shop:eu >")), ["bed"]);
}
