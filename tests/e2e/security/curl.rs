//! Requests to an admin port by curl: with a login, a token or a certificate, plain or encrypted, and many at once.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::WAIT_TIMEOUT;
use crate::site::password_of;

/// The status where no response came, such as after a failed TLS handshake.
pub const NO_ANSWER: u16 = 0;

/// A client, as lines of curl's configuration. The default is anonymous and plain.
#[derive(Clone, Debug, Default)]
pub struct Who(String);

#[derive(Clone, Debug)]
pub struct Call {
    pub method: String,
    pub path: String,
    body: String,
}

#[derive(Debug)]
pub struct Answer {
    pub status: u16,
    pub body: String,
}

impl Call {
    pub fn new(method: &str, path: &str, body: &str) -> Self {
        Self { method: method.to_owned(), path: path.to_owned(), body: body.to_owned() }
    }
}

impl Answer {
    #[track_caller]
    pub fn expect(self, status: u16) -> Self {
        assert_eq!(self.status, status, "{}", self.body);
        self
    }

    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|_| panic!("no JSON: {self:?}"))
    }
}

impl Who {
    pub fn user(name: &str) -> Self {
        Self::default().login(name, &password_of(name))
    }

    pub fn token(token: &str) -> Self {
        Self(format!("header = \"Authorization: Bearer {token}\"\n"))
    }

    pub fn login(&self, name: &str, password: &str) -> Self {
        Self(format!("{}user = \"{name}:{password}\"\n", self.0))
    }

    /// Speaks TLS, and trusts only `ca`.
    pub fn trusting(&self, ca: &Path) -> Self {
        Self(format!("{}cacert = {ca:?}\n", self.0))
    }

    /// Shows the certificate in `file`, which also holds its key.
    pub fn showing(&self, file: &Path) -> Self {
        Self(format!("{}cert = {file:?}\n", self.0))
    }

    pub fn call(&self, admin: SocketAddr, call: Call) -> Answer {
        self.call_all(admin, &[call]).remove(0)
    }

    /// Sends the calls side by side, and returns the answers in the order of the calls.
    pub fn call_all(&self, admin: SocketAddr, calls: &[Call]) -> Vec<Answer> {
        let bodies = tempfile::tempdir().expect("a temporary folder");
        let file = |number: usize| bodies.path().join(number.to_string());
        let request = |(number, call): (usize, &Call)| {
            let output = format!("output = {:?}\nwrite-out = \"{number} %{{http_code}}\\n\"\n", file(number));
            self.configuration(admin, call) + &output
        };
        let requests: Vec<String> = calls.iter().enumerate().map(request).collect();

        let mut curl = Command::new("curl");
        curl.args("--disable --silent --parallel --parallel-immediate --parallel-max 100 --config -".split(' '));
        let printed = String::from_utf8(harness::feed(&mut curl, &requests.join("next\n")).stdout).expect("figures");

        let answer = |number: usize| {
            let status = printed.lines().find_map(|line| line.strip_prefix(&format!("{number} "))?.parse().ok());
            let body = String::from_utf8_lossy(&std::fs::read(file(number)).unwrap_or_default()).into_owned();
            Answer { status: status.expect("curl reports every call"), body }
        };
        (0..calls.len()).map(answer).collect()
    }

    fn configuration(&self, admin: SocketAddr, call: &Call) -> String {
        let Call { method, path, body } = call;
        let scheme = if self.0.contains("cacert") { "https" } else { "http" };
        let mut lines = format!("{}url = \"{scheme}://{admin}{path}\"\nrequest = {method}\n", self.0);
        lines += &format!("noproxy = *\nmax-time = {}\nheader = \"HX-Request: true\"\n", WAIT_TIMEOUT.as_secs());
        if !body.is_empty() {
            // The console's forms are the only bodies that are not JSON.
            let kind = if body.starts_with("step=") { "x-www-form-urlencoded" } else { "json" };
            lines += &format!("header = \"Content-Type: application/{kind}\"\ndata-raw = {body:?}\n");
        }
        lines
    }
}
