//! Single Kafka requests in plain text, written as words. Unlike a client, these never try again.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};

use crate::WAIT_TIMEOUT;
use crate::site::password_of;

/// SaslHandshake and SaslAuthenticate.
pub const LOGIN_KEYS: [i16; 2] = [17, 36];

/// One record with the value `x`: the batch's length and head, its CRC, and the rest.
const BATCH: &str = "69 0l 57 -1 2b -602492446 0h 0 -1l -1l -1l -1h -1 1 14b 0h 0b 1b 2b 120b 0b";

/// Whether the node tells an anonymous client its topics.
pub fn serves_strangers(address: SocketAddr) -> bool {
    Kafka::connect(address).send("3 v0 empty").receive().is_some()
}

/// Sets the level of node 1's root logger.
pub fn set_log_level(address: SocketAddr, level: &str) {
    assert_eq!(Kafka::connect(address).ask(&format!("44 v0 [8b \"1\" [root 0b {level}]] 0b")).code_after("i["), 0);
}

/// Replaces the word `ID:NAME` with the id of that topic, as the user `admin` learns it.
pub fn with_topic_id(address: SocketAddr, request: &str) -> String {
    let Some((before, rest)) = request.split_once("ID:") else { return request.to_owned() };
    let (name, after) = rest.split_once(' ').expect("a field after the id");
    let metadata = Kafka::log_in(address, "admin").ask(&format!("3 f10 [0l 0l {name};] 0b 0b 0b")).bytes;

    // The id follows the name.
    let at = metadata.windows(name.len()).rposition(|bytes| bytes == name.as_bytes()).expect("the topic") + name.len();
    let id = Vec::from_iter(metadata[at..at + 16].iter().map(|byte| format!("{byte}b")));
    format!("{before}{} {after}", id.join(" "))
}

pub struct Kafka {
    socket: TcpStream,
    is_flexible: bool,
}

/// A response without its header.
pub struct Response {
    pub bytes: Vec<u8>,
    is_flexible: bool,
}

impl Kafka {
    fn connect(address: SocketAddr) -> Self {
        let socket = TcpStream::connect(address).expect("the Kafka port");
        socket.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a timeout");
        Self { socket, is_flexible: false }
    }

    pub fn log_in(address: SocketAddr, user: &str) -> Self {
        let mut client = Self::connect(address);
        assert_eq!(client.ask("17 v1 PLAIN").code_after(""), 0);
        // The length of a string after two zeros is the length of bytes.
        assert_eq!(client.ask(&format!("36 v0 0h \0{user}\0{}", password_of(user))).code_after(""), 0, "{user}");
        client
    }

    /// The keys that ApiVersions advertises.
    pub fn keys(&mut self) -> Vec<i16> {
        self.ask("18 v0").bytes[6..].chunks(6).map(|api| i16::from_be_bytes([api[0], api[1]])).collect()
    }

    #[track_caller]
    pub fn ask(&mut self, request: &str) -> Response {
        self.send(request).receive().unwrap_or_else(|| panic!("the node closes the connection after {request:?}"))
    }

    /// `request` is the API's key, the version as `v1`, or as `f1` if it is flexible, and the fields.
    pub fn send(&mut self, request: &str) -> &mut Self {
        let (key, rest) = request.split_once(' ').expect("a key and a version");
        let (version, fields) = rest.split_once(' ').unwrap_or((rest, ""));
        self.is_flexible = version.starts_with('f');

        let tags = if self.is_flexible { ";" } else { "" };
        let mut bytes = encode(&format!("{key}h {}h 1 test", &version[1..]), false);
        bytes.extend(encode(&format!("{tags} {fields} {tags}"), self.is_flexible));
        self.socket.write_all(&[&(bytes.len() as u32).to_be_bytes()[..], &bytes].concat()).expect("a request");
        self
    }

    /// `None` if the node closes the connection instead of answering.
    pub fn receive(&mut self) -> Option<Response> {
        let mut length = [0; 4];
        if let Err(error) = self.socket.read_exact(&mut length) {
            assert_ne!(error.kind(), ErrorKind::WouldBlock, "neither answered nor closed");
            return None;
        }
        let mut bytes = vec![0; u32::from_be_bytes(length) as usize];
        self.socket.read_exact(&mut bytes).expect("a whole response");
        Some(Response { bytes: bytes.split_off(4 + usize::from(self.is_flexible)), is_flexible: self.is_flexible })
    }
}

impl Response {
    /// The error code after the fields in `before`: `h`, `i` and `l` are numbers of 2, 4 and 8 bytes, `s` is a string,
    /// and `[` enters an array.
    pub fn code_after(&self, before: &str) -> i16 {
        let mut rest = &self.bytes[..];
        for field in before.chars() {
            let width = match (field, self.is_flexible) {
                ('h', _) => 2,
                ('i', _) | ('[', false) => 4,
                ('l', _) => 8,
                ('[', true) => 1,
                ('s', true) => usize::from(rest[0]).max(1),
                ('s', false) => 2 + i16::from_be_bytes([rest[0], rest[1]]).max(0) as usize,
                _ => panic!("{field} in {before} is no field"),
            };
            rest = &rest[width..];
        }
        i16::from_be_bytes([rest[0], rest[1]])
    }
}

/// `7b`, `7h`, `7` and `7l` are numbers of 1, 2, 4 and 8 bytes. Brackets hold an array of one element; `empty` and
/// `null` are arrays too. `;` ends a flexible struct, and `-` is the null string. Other words are strings.
fn encode(fields: &str, is_flexible: bool) -> Vec<u8> {
    let length = |length: i64, width: usize| match is_flexible {
        true => vec![(length + 1) as u8],
        false => length.to_be_bytes()[8 - width..].to_vec(),
    };
    let number = |word: &str| {
        let with_width = |(suffix, width)| Some((word.strip_suffix(suffix)?.parse::<i64>().ok()?, width));
        let (number, width) = [("b", 1), ("h", 2), ("", 4), ("l", 8)].into_iter().find_map(with_width)?;
        Some(number.to_be_bytes()[8 - width..].to_vec())
    };
    let field = |word: &str| match word {
        "" => Vec::new(),
        "[" => length(1, 4),
        "empty" => length(0, 4),
        "null" => length(-1, 4),
        "-" => length(-1, 2),
        ";" => vec![0],
        "BATCH" => encode(BATCH, false),
        _ => number(word).unwrap_or_else(|| {
            let text = word.trim_matches('"');
            [length(text.len() as i64, 2), text.into()].concat()
        }),
    };
    fields.replace('[', " [ ").replace(']', " ").replace(';', " ; ").split(' ').flat_map(field).collect()
}
