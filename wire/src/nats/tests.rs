//! Operations, messages and headers against known bytes. Also keeps the seeds of the fuzz target current.

use super::{Error, Headers, Message, Next, Operation, fields, lines, next};
use crate::sasl::LOGIN_BYTES_MAX;
use crate::testing::check_seed;

const PAYLOAD_MAX: usize = 100;

#[test]
fn an_operation_is_read_once_it_is_whole() {
    let plain = Message { subject: "a.b", payload: b"x\r\n", ..Message::default() };
    let full = Message { reply: "r", headers: b"NATS/1.0\r\nk: v\r\n\r\n", ..plain };
    for (name, bytes, operation) in [
        ("connect", "connect  {\"a\": 1}\r\n", Operation::Connect("{\"a\": 1}")),
        ("ping", "Ping\n", Operation::Ping),
        ("publish", "PUB a.b 3\r\nx\r\n\r\n", Operation::Publish(plain)),
        ("headers", "HPUB\ta.b  r 18 21\r\nNATS/1.0\r\nk: v\r\n\r\nx\r\n\r\n", Operation::Publish(full)),
        ("group", "SUB a.> g 7\r\n", Operation::Subscribe { subject: "a.>", group: Some("g"), sid: "7" }),
        ("unsubscribe", "UNSUB 7 2\r\n", Operation::Unsubscribe { sid: "7", after: Some(2) }),
    ] {
        let bytes = bytes.as_bytes();
        check_seed("nats", name, bytes);
        assert_eq!(next(&[bytes, b"PING"].concat(), PAYLOAD_MAX), Ok(Next::Whole(operation, bytes.len())));
        for cut in 0..bytes.len() {
            let is_waiting = matches!(next(&bytes[..cut], PAYLOAD_MAX), Ok(Next::Needs(more)) if more > cut);
            assert!(is_waiting, "{name} at {cut}");
        }
    }
}

#[test]
fn malformed_and_oversized_operations_are_rejected() {
    for (name, bytes, error) in [
        ("http", "GET / HTTP/1.1\r\n", Error::Unknown),
        ("long", "PUB a 18446744073709551615\r\n", Error::LongPayload),
        ("negative", "PUB a -1\r\n", Error::Malformed),
        ("words", "PUB a b c d e f 1\r\n", Error::Malformed),
        ("overrun", "PUB a 1\r\nxy\r\n", Error::Malformed),
        ("header-bytes", "HPUB a 9 1\r\nx\r\n", Error::Malformed),
        ("no-block", "HPUB a 1 1\r\nx\r\n", Error::Malformed),
    ] {
        check_seed("nats", &format!("killer-{name}"), bytes.as_bytes());
        assert_eq!(next(bytes.as_bytes(), PAYLOAD_MAX), Err(error), "{name}");
    }
    assert_eq!(next(&[b'x'; 4_096], PAYLOAD_MAX), Err(Error::LongLine));
}

#[test]
fn only_connect_has_room_for_a_token() {
    let options = "x".repeat(LOGIN_BYTES_MAX - "CONNECT \r\n".len());
    let longest = format!("CONNECT {options}\r\n");
    assert_eq!(next(longest.as_bytes(), PAYLOAD_MAX), Ok(Next::Whole(Operation::Connect(&options), longest.len())));
    for line in [format!("CONNECT x{options}\r\n"), format!("SUB {options} 1\r\n")] {
        assert_eq!(next(line.as_bytes(), PAYLOAD_MAX), Err(Error::LongLine));
    }
}

#[test]
fn a_header_cannot_end_its_line_or_its_block() {
    let headers = Headers::default().with("a", "1\r\n\r\nb: 2").with("c: d", "3").with("e", "").build();
    assert_eq!(fields(&headers).collect::<Vec<_>>(), [(&b"a"[..], &b"1    b: 2"[..]), (b"e", b"")]);
    assert!(Headers::default().build().is_empty());

    let mut out = Vec::new();
    let headers = Headers::status("503").build();
    Message { subject: "a", headers: &headers, ..Message::default() }.put(&mut out, "1");
    Message { subject: "a", reply: "r", headers: b"", payload: &[b'x'; 10] }.put(&mut out, "2");
    assert_eq!(out, b"HMSG a 1 16 16\r\nNATS/1.0 503\r\n\r\n\r\nMSG a 2 r 10\r\nxxxxxxxxxx\r\n");
}

#[test]
fn the_lines_of_a_block_build_it_again() {
    let rebuilt = |block: &str| {
        let built = lines(block.as_bytes()).fold(Headers::default(), |all, (name, value)| all.with_line(name, value));
        String::from_utf8(built.build()).expect("text")
    };
    let odd = "NATS/1.0\r\n a b :  1 \r\n: 2\r\nno colon\r\n\r\nü: 3:\r\r\nempty: \r\n\r\n";
    assert_eq!(rebuilt(odd), odd);
    assert_eq!(rebuilt("NATS/1.0 503\r\na:1\nb:\r\n\r\n"), "NATS/1.0\r\na: 1\r\nb: \r\n\r\n");
    assert_eq!([rebuilt(""), rebuilt("NATS/1.0\r\n\r\n")], ["", ""]);
    assert_eq!(Headers::default().with_line(b"a\n", Some(b"\nb: 2")).build(), b"NATS/1.0\r\na :  b: 2\r\n\r\n");
}
