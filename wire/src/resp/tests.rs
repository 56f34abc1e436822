//! Requests, replies and the table against known bytes. Also keeps the seeds of the fuzz target current.

use bytes::{Bytes, BytesMut};

use super::{COMMANDS, Command, Decoder, Error, Limits, Protocol, Reply, Verb, slot};
use crate::testing::check_seed;

const LIMITS: Limits = Limits { words: 16, word_bytes: 100, bytes: 1_000 };

/// Each request as its words, with `|` between them. The bytes arrive `step` at a time.
fn decode(bytes: &[u8], step: usize) -> Result<Vec<String>, Error> {
    let mut decoder = Decoder::default();
    let mut input = BytesMut::new();
    let mut requests = Vec::new();
    for some in bytes.chunks(step) {
        input.extend_from_slice(some);
        while let Some(request) = decoder.next(&mut input, LIMITS)? {
            requests.push(String::from_utf8_lossy(&request.words.join(&b'|')).into_owned());
        }
    }
    Ok(requests)
}

fn words(line: &'static str) -> Vec<Bytes> {
    line.split(' ').map(Bytes::from).collect()
}

#[test]
fn requests_are_the_same_however_their_bytes_are_cut() {
    let cases: [(&str, &str, &[&str]); 5] = [
        ("array", "*3\r\n$4\r\nECHO\r\n$0\r\n\r\n$4\r\na\r\nb\r\n", &["ECHO||a\r\nb"]),
        (
            "pipeline",
            "*1\r\n$4\r\nPING\r\nPING\r\n*2\r\n$4\r\nXLEN\r\n$1\r\nk\r\n*1\r\n$4",
            &["PING", "PING", "XLEN|k"],
        ),
        ("empty", "\r\n*0\r\n*-1\r\n  \nxinfo  stream k\n", &["xinfo|stream|k"]),
        ("quotes", "XADD k * \"a \\\"\\x41\\n\" 'it\\'s \\n' \"\"\r\n", &["XADD|k|*|a \"A\n|it's \\n|"]),
        ("read", "XREADGROUP GROUP g c COUNT 1 STREAMS a b > >\r\n", &["XREADGROUP|GROUP|g|c|COUNT|1|STREAMS|a|b|>|>"]),
    ];
    for (name, bytes, expected) in cases {
        check_seed("resp", name, bytes.as_bytes());
        for step in 1..=bytes.len() {
            assert_eq!(decode(bytes.as_bytes(), step).unwrap(), expected, "{name} by {step}");
        }
    }
}

#[test]
fn malformed_and_oversized_requests_are_rejected_before_their_bytes_come() {
    for (name, bytes, error) in [
        ("count", "*x\r\n", Error::Count),
        ("endless-count", "*11111111111111111111111111", Error::Count),
        ("many", "*9223372036854775807\r\n", Error::ManyWords(16)),
        ("negative", "*1\r\n$-1\r\n", Error::Length),
        ("long", "*1\r\n$9223372036854775807\r\n", Error::LongWord(100)),
        ("overrun", "*1\r\n$1\r\nab\r\n", Error::Length),
        ("nested", "*1\r\n*1\r\n", Error::NoBulk(b'*')),
        ("open-quote", "ECHO \"a\r\n", Error::Quotes),
        ("joined-quote", "ECHO 'a'b\r\n", Error::Quotes),
        ("http", "POST / HTTP/1.1\r\n", Error::Http),
    ] {
        check_seed("resp", &format!("killer-{name}"), bytes.as_bytes());
        assert_eq!(decode(bytes.as_bytes(), 1), Err(error), "{name}");
    }

    let word = format!("$100\r\n{}\r\n", "x".repeat(100));
    assert_eq!(decode(format!("*16\r\n{}$100\r\n", word.repeat(7)).as_bytes(), 7), Err(Error::LongRequest(1_000)));
    assert_eq!(decode(&vec![b'x'; 64 << 10], 1_000), Err(Error::LongLine));
}

#[test]
fn replies_have_the_bytes_of_their_version() {
    for (reply, resp2, resp3) in [
        (Reply::Null, "$-1\r\n", "_\r\n"),
        (Reply::NullArray, "*-1\r\n", "_\r\n"),
        (Reply::Text("a:1".to_owned()), "$3\r\na:1\r\n", "=7\r\ntxt:a:1\r\n"),
        (Reply::Map(vec![("a", Reply::Integer(-1))]), "*2\r\n$1\r\na\r\n:-1\r\n", "%1\r\n$1\r\na\r\n:-1\r\n"),
        (Reply::Push(vec![Reply::Null]), "*1\r\n$-1\r\n", ">1\r\n_\r\n"),
        (Reply::KeysOf(2), "*2\r\n", "%2\r\n"),
        (Reply::Key("k".into()), "*2\r\n$1\r\nk\r\n", "$1\r\nk\r\n"),
        (Reply::Error("ERR a\r\n+OK".to_owned()), "-ERR a  +OK\r\n", "-ERR a  +OK\r\n"),
    ] {
        for (protocol, expected) in [(Protocol::Resp2, resp2), (Protocol::Resp3, resp3)] {
            let mut out = Vec::new();
            reply.put(&mut out, protocol);
            assert_eq!(String::from_utf8(out).unwrap(), expected);
        }
    }
}

#[test]
fn every_command_is_found_by_its_name_in_any_case() {
    for command in COMMANDS {
        let mut words: Vec<Bytes> = command.name.split('|').map(|word| word.to_uppercase().into()).collect();
        words.resize(command.arity.unsigned_abs() as usize, "x".into());
        assert_eq!(Command::of(&words), Ok(command));
    }
    assert_eq!(Command::of(&words("Command")).unwrap().verb, Verb::Command);
}

#[test]
fn what_is_no_command_is_told_in_the_words_that_clients_expect() {
    for (line, text) in [
        ("SADD a b", "unknown command 'SADD', with args beginning with: 'a' 'b' "),
        ("xgroup|help", "unknown command 'xgroup|help', with args beginning with: "),
        ("client tracking on", "unknown subcommand 'tracking' of CLIENT"),
        ("XADD k * f", "wrong number of arguments for 'xadd' command"),
        ("XGROUP", "wrong number of arguments for 'xgroup' command"),
        ("XGROUP HELP me", "wrong number of arguments for 'xgroup|help' command"),
    ] {
        assert_eq!(Command::of(&words(line)).unwrap_err().to_string(), text);
    }
}

#[test]
fn keys_are_found_and_have_their_slots() {
    for (line, keys) in
        [("XINFO GROUPS k", "k"), ("DEL a b", "a b"), ("XREADGROUP GROUP streams c STREAMS a b > >", "a b")]
    {
        let request = words(line);
        assert_eq!(Command::of(&request).unwrap().keys_in(&request), words(keys));
    }

    assert_eq!(slot(b"123456789"), 0x31C3);
    assert_eq!(slot(b"a{123456789}{b}"), 0x31C3);
    assert_ne!(slot(b"{}{123456789}"), 0x31C3);
}
