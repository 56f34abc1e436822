//! What an eavesdropper reads. Recording proxies stand before every port of a cluster of two nodes.

use std::net::SocketAddr;
use std::path::Path;

use harness::nats::{Message, Nats};
use harness::{Proxy, Servers, free_ports};
use serde_json::json;

use crate::amqp::Amqp;
use crate::curl::{Call, Who};
use crate::site::{SECRET, Site};
use crate::{nats, until};

/// The content of the messages that are sent through each protocol.
const WORDS: [&str; 4] = ["sent-by-kafka", "sent-by-amqp", "sent-by-http", "sent-by-nats"];
const RECORDS: usize = 500;

/// The proxy before the clients' ports: Kafka of both nodes, then AMQP, HTTP and NATS of node 1.
struct Protocols {
    proxy: Proxy,
    first_port: u16,
}

impl Protocols {
    fn before(site: &mut Site) -> Self {
        let node = site.node();
        let targets = [node.kafka(), site.servers.nodes[1].kafka(), node.amqp(), node.admin(), node.nats()];
        let first_port = free_ports(5);
        let pairs: Vec<(u16, u16)> = (first_port..).zip(targets.map(|target| target.port())).collect();
        let protocols = Self { proxy: Proxy::start(&pairs), first_port };
        for (index, node) in (0..).zip(&mut site.servers.nodes) {
            node.environment.insert("FLOTILLA__ADVERTISE__KAFKA", protocols.address(index).to_string());
        }
        protocols
    }

    fn address(&self, index: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], self.first_port + index))
    }
}

#[test]
fn a_capture_holds_the_messages_of_a_plain_cluster_and_none_once_it_is_encrypted() {
    let mut site = Site { servers: Servers::new(2, &[]).with_nats() };
    let protocols = Protocols::before(&mut site);
    site.restart();
    site.ok("queue declare jobs");
    for (way, capture) in capture_load(&site, &protocols, "plain", None) {
        assert_eq!(words_in(&capture), WORDS, "{way}");
    }

    site.set("FLOTILLA__CLUSTER__SECRET", SECRET);
    site.restart();
    let ca = site.init_tls();
    for (way, capture) in capture_load(&site, &protocols, "encrypted", Some(&ca)) {
        assert!(capture.len() > RECORDS * WORDS[0].len(), "the load goes past the proxy {way}");
        assert_eq!(words_in(&capture), [""; 0], "{way}");
    }
}

/// Writes and reads through every protocol, and returns the traffic meanwhile.
fn capture_load(site: &Site, protocols: &Protocols, topic: &str, ca: Option<&Path>) -> [(&'static str, Vec<u8>); 2] {
    protocols.proxy.record();
    site.servers.proxy.record();
    let [by_kafka, by_amqp, by_http, by_nats] = WORDS.map(|word| word.repeat(4));

    let options = format!("{topic} -b {} {}", protocols.address(0), if ca.is_some() { "--ca ca.pem" } else { "" });
    // Compression could hide the words even without encryption.
    site.ok(&format!("topic create -p 2 -r 2 --config=compression.type=uncompressed {options}"));
    site.ok_with(&format!("topic produce {options}"), &format!("{by_kafka}\n").repeat(RECORDS));

    let amqp =
        ca.map_or_else(|| Amqp::plain(protocols.address(2)), |ca| Amqp::encrypted(protocols.address(2), ca, None));
    assert_eq!(amqp.log_in("guest", "guest").unwrap().round_trip("jobs", &by_amqp).unwrap(), by_amqp);

    let who = ca.map_or_else(Who::default, |ca| Who::default().trusting(ca));
    let record = json!({ "value": by_http }).to_string();
    who.call(protocols.address(3), Call::new("POST", &format!("/v1/topics/{topic}/records"), &record)).expect(200);

    // The subscriber is at the other node, past the proxy for clients.
    let mut subscriber = Nats::anonymous(site.servers.nodes[1].nats()).unwrap();
    subscriber.subscribe("news");
    let protocol = protocols.address(4);
    let publisher = ca.map_or_else(|| Nats::plain(protocol).unwrap(), |ca| nats::encrypted(protocol, ca, None));
    let mut publisher = publisher.connect(json!({})).unwrap();
    until("a message has gone from node to node", || {
        publisher.publish(&Message::new("news", &by_nats));
        !subscriber.flush().unwrap().is_empty()
    });

    let read = site.ok(&format!("topic consume -e {options}"));
    assert_eq!((read.matches(&by_kafka).count(), read.matches(&by_http).count()), (RECORDS, 1));
    [("of clients", protocols.proxy.record()), ("between nodes", site.servers.proxy.record())]
}

fn words_in(capture: &[u8]) -> Vec<&'static str> {
    let text = String::from_utf8_lossy(capture);
    WORDS.into_iter().filter(|word| text.contains(word)).collect()
}
