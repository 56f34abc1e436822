//! The console without a browser: the status of each kind of failure, and forms that read like the command line.
use serde_json::json;

use crate::cluster::admin::fetch;
use crate::cluster::inspecting::with_records;
use crate::cluster::sending::confirm;
use crate::cluster::v1::{V1, column};
use crate::cluster::world::{World, eventually};

#[tokio::test(flavor = "multi_thread")]
async fn a_page_fails_with_the_status_of_its_cause() {
    let world = World::new(1, 1);
    let nodes = with_records(&world).await;
    let v1 = V1::of(&nodes[0]).await;
    v1.expect(200, "POST /v1/queues", &json!({ "name": "q" })).await;
    v1.expect(200, "POST /v1/groups/g/reset", &json!({ "topic": "t", "position": "0" })).await;
    v1.get("/v1/queues/q/cursor").await;

    for (status, page, text) in [
        (200, "records?topic=t&from=-1", "2 records found"),
        (400, "records?topic=t&from=soon", "a time ago such as 2h"),
        (400, "create-topic?name=u&configs=retention.ms=1M&step=plan", "minutes or months"),
        (400, "create-queue?name=r&arguments=x-mesage-ttl=1h&step=plan", "did you mean x-message-ttl?"),
        (200, "create-queue?name=r&arguments=x-dead-letter-exchange=dead&step=plan", "dead letters are dropped"),
        (200, "set-policy?name=p&pattern=jobs*&arguments=max-length=5&step=plan", "* only repeats"),
        (400, "seek?queue=q&position=-5&step=plan", "Negative offsets are not supported"),
        (404, "record?topic=t&offset=5", "There is no record at offset 5"),
        (404, "tail?topic=t&partition=2", "There is no partition 2"),
        (404, "manual?page=docs/adr/README.md", "There is no manual page"),
        (404, "delete-group?group=none", "There is no group"),
        (409, "create-topic?name=t&step=plan", "already exists"),
        (409, "seek?queue=q&position=1&step=plan", "Offset 1 is past the end of queue q"),
        (409, "reset-group?group=g&position=6&step=plan", "Offset 6 is past the end of topic t"),
    ] {
        let (found, _, html) = fetch(nodes[0].addresses().admin, &format!("/console/{page}")).await;
        assert!(found == status && html.contains(text), "{page}: {found} {html}");
    }

    assert_eq!(confirm(nodes[0].addresses().admin, "seek?queue=q&position=1").await.0, 409);
    v1.rejects(409, "POST /v1/queues/q/seek", &json!({ "to": { "offset": 1 } }), "past the end of queue q").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn forms_take_units_and_find_a_binding_by_its_text() {
    let world = World::new(1, 1);
    let nodes = world.found().await;
    let admin = nodes[0].addresses().admin;
    let v1 = V1::of(&nodes[0]).await;

    assert_eq!(confirm(admin, "create-topic?name=t&configs=retention.ms=7d").await.0, 200);
    assert_eq!(confirm(admin, "configure-topic?topic=t&configs=retention.bytes=1KiB").await.0, 200);
    let image = nodes[0].handles().image();
    assert_eq!(
        json!(image.topic("t").unwrap().configs),
        json!({ "retention.bytes": "1024", "retention.ms": "604800000" })
    );

    assert_eq!(
        confirm(admin, "create-queue?name=q&arguments=x-message-ttl=1h%0Ax-dead-letter-exchange=5").await.0,
        200
    );
    let arguments = json!([{ "x-message-ttl": 3_600_000, "x-dead-letter-exchange": "5" }]);
    assert_eq!(column(&v1.get("/v1/queues").await, "/arguments"), arguments);

    let binding = json!({ "source": "amq.headers", "destination": "q", "arguments": { "id": "5", "price": 1.5 } });
    v1.expect(200, "POST /v1/bindings", &binding).await;
    let unbind = "unbind?exchange=amq.headers&destination=q&arguments=id=5%0Aprice=1.5";
    assert_eq!(confirm(admin, unbind).await.0, 200);
    assert_eq!(confirm(admin, unbind).await.0, 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn enabling_the_automation_shows_a_pending_rebalance_and_can_pin_the_partitions() {
    let world = World::new(2, 1);
    let nodes = with_records(&world).await;
    let admin = nodes[0].addresses().admin;
    assert_eq!(confirm(admin, "pause-automation").await.0, 200);
    let html = fetch(admin, "/console/enable-automation").await.2;
    assert!(html.contains("What will happen") && !html.contains("Disk use"), "{html}");

    let _newcomer = world.start(2).await;
    eventually("node 2 joins", || nodes[0].handles().image().nodes.len() == 2).await;
    let html = fetch(admin, "/console/enable-automation").await.2;
    assert!(html.contains("Disk use") && html.contains("Pin them"), "{html}");

    assert_eq!(confirm(admin, "enable-automation?placements=pin").await.0, 200);
    let automation = nodes[0].handles().cluster.automation();
    assert!(automation.report().await.enabled);
    assert_eq!(automation.pins().iter().filter(|(topic, _)| topic == "t").count(), 2);
}

/// The text of a page's content, without its tags and their attributes.
fn visible_text(html: &str) -> String {
    let content = html.split_once("<main").expect("a page of the console").1;
    content.split('<').filter_map(|piece| Some(piece.split_once('>')?.1)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_name_a_queue_and_its_virtual_host_instead_of_its_topic() {
    let world = World::new(1, 1);
    let nodes = world.found().await;
    let admin = nodes[0].addresses().admin;
    let v1 = V1::of(&nodes[0]).await;
    v1.expect(200, "POST /v1/vhosts", &json!({ "name": "shop" })).await;
    let queue = v1.expect(200, "POST /v1/queues", &json!({ "vhost": "shop", "name": "a:b" })).await;
    let topic = queue["topic"].as_str().unwrap();
    assert!(topic.starts_with("queue-a-b-"), "{topic}");

    v1.get("/v1/queues/a:b/cursor?vhost=shop").await;
    assert_eq!(confirm(admin, &format!("produce?topic={topic}&body=x")).await.0, 200);
    assert_eq!(confirm(admin, &format!("configure-topic?topic={topic}&configs=max.message.bytes=1MiB")).await.0, 200);
    v1.expect(200, "POST /v1/groups/g/reset", &json!({ "topic": topic, "position": "0" })).await;
    v1.expect(200, "POST /v1/cursors/a:b/audit?vhost=shop", &json!({})).await;

    for (page, expected) in [
        ("queue?vhost=shop&queue=a:b", "a:b in virtual host shop"),
        ("exchange?vhost=shop&exchange=amq.topic", "amq.topic in virtual host shop"),
        ("cursor?vhost=shop&stream=a:b&cursor=audit", "a:b in virtual host shop · audit"),
        ("topic?topic=TOPIC", "Topic of queue a:b in virtual host shop"),
        ("search?find=b", "a:bqueueshop"),
        ("search?find=audit", "a:b in virtual host shop"),
        ("topics?q=a:b", "a:b in shop"),
        ("rafts?q=a:b", "queue a:b in shop"),
        ("group?group=g", "queue a:b in shop"),
        ("configs", "topic a:b in virtual host shop"),
        ("cursors?topic=TOPIC", "the consumers of queue a:b in virtual host shop"),
        ("records?topic=TOPIC", "Records of queue a:b in virtual host shop"),
        ("record?topic=TOPIC", "queue a:b in virtual host shop, offset 0"),
        ("produce?topic=TOPIC&step=plan", "partition 0 of queue a:b in virtual host shop"),
        ("reset-group?group=g&position=0&step=plan", "queue a:b in virtual host shop"),
    ] {
        let text = visible_text(&fetch(admin, &format!("/console/{}", page.replace("TOPIC", topic))).await.2);
        assert!(text.contains(expected), "{page}: {text}");

        let explains_the_name = page.starts_with("topic?") || page.starts_with("queue?");
        assert_eq!(text.matches(topic).count(), usize::from(explains_the_name), "{page}: {text}");
    }
}

/// A key that a form offers and its service does not know would be rejected, or would get a warning.
#[tokio::test(flavor = "multi_thread")]
async fn the_server_knows_every_key_that_a_form_offers() {
    let world = World::new(1, 1);
    let nodes = world.found().await;
    let admin = nodes[0].addresses().admin;
    let queue = json!({ "name": "q", "arguments": { "x-queue-type": "quorum" } });
    V1::of(&nodes[0]).await.expect(200, "POST /v1/queues", &queue).await;

    for form in ["create-queue?name=r", "set-policy?name=p", "create-exchange?name=e&type=direct", "publish?key=q"] {
        let html = fetch(admin, &format!("/console/{form}")).await.2;
        let inputs = html.split("<input name=\"").skip(1).filter_map(|rest| rest.split('"').next());
        let keys: Vec<_> = inputs.filter(|name| name.contains('.')).collect();
        assert!(keys.len() >= 4, "{form}: {html}");

        for key in keys {
            let plan = fetch(admin, &format!("/console/{form}&{key}=1&step=plan")).await.2;
            let is_unknown =
                ["no effect", "unknown key", "cannot be set", "Unknown message property"].map(|it| plan.contains(it));
            assert_eq!(is_unknown, [false; 4], "{key}: {plan}");
        }
    }
}
