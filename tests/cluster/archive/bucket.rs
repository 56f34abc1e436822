//! The archive in a real S3 server: Garage, or MinIO with `FLOTILLA_S3=minio`.
//! node/s3 tests TLS, roles, redirects and a silent store against a mock.

use std::fs;
use std::process::Command;

use harness::s3::{BUCKET, KEY_ID, REGION, S3Server, SECRET_KEY};
use harness::{Servers, binary, clock, count, http};

use super::{Desk, KEY, POINTS, Store};
use crate::backup::{ok, run, started};
use crate::together;

const WRONG_SECRET: &str = "swordfish";

impl Store for S3Server {
    fn place(&self) -> String {
        format!("s3://{BUCKET}/prod/eu")
    }

    fn settings(&self) -> Vec<(&'static str, String)> {
        let credentials = self.credentials_file().display().to_string();
        vec![("endpoint", self.endpoint()), ("region", REGION.to_owned()), ("credentials_file", credentials)]
    }

    fn kill(&mut self) {
        S3Server::kill(self);
    }

    fn start(&mut self) {
        S3Server::start(self);
    }

    /// The short run takes the point after the store's death, and the last.
    fn restores(&self, mark: usize) -> bool {
        mark == 6 || mark >= count(POINTS - 1, 0)
    }
}

#[test]
#[ignore = "test-all: needs garage"]
fn ten_points_under_load_return_from_a_bucket() {
    let _room = together();
    super::points_under_load(&mut S3Server::with_empty_bucket());
}

#[test]
#[ignore = "test-all: needs garage"]
fn a_wrong_key_region_bucket_or_clock_is_named_and_no_secret_is_shown() {
    let _room = together();
    let store = S3Server::with_empty_bucket();
    let desk = Desk::new(&store);
    let mut servers = started(desk.servers(1));

    // The node reads the credentials anew each time, so it needs no restart.
    let [bad_id, bad_secret] =
        if store.is_minio { ["InvalidAccessKeyId", "SignatureDoesNotMatch"] } else { ["AccessDenied"; 2] };
    store.write_credentials(&KEY_ID.replace('0', "f"), SECRET_KEY);
    refused(&servers, "archive on --every 1h", &[bad_id, "archive.credentials_file"]);
    store.write_credentials(KEY_ID, SECRET_KEY);
    ok(&servers, "archive on --every 1h", "");
    desk.point(&servers);

    store.write_credentials(KEY_ID, WRONG_SECRET);
    ok(&servers, "topic create ships", "");
    refused(&servers, "archive now", &[bad_secret, "archive.credentials_file"]);
    for page in ["/v1/archive", "/v1/health"] {
        assert_no_secret(&http::ask(servers.nodes[0].admin(), page).1);
    }
    store.write_credentials(KEY_ID, SECRET_KEY);
    desk.point(&servers);

    let verify = format!("archive verify {}", desk.place);
    ok(&servers, &verify, "");
    refused(&servers, &verify.replace(REGION, "south"), &["AuthorizationHeaderMalformed", "--region to harbour"]);
    refused(&servers, &verify.replace("s3://archive", "s3://other"), &["NoSuchBucket", "correct the archive location"]);
    servers.node(1).stop();
    assert_no_secret(&servers.nodes[0].said(0));

    // Garage takes requests that are up to a day old.
    clock::turn(&mut servers, &[1], -2 * 86_400);
    let late = Command::new(binary()).args(verify.split(' ')).envs(&servers.nodes[0].environment).output().unwrap();
    assert!(String::from_utf8_lossy(&late.stderr).contains("synchronize the clocks"), "{late:?}");

    fs::write(desk.folder.path().join("key"), WRONG_SECRET.repeat(4)).unwrap();
    refused(&servers, &verify, &["key"]);
}

fn refused(servers: &Servers, line: &str, words: &[&str]) {
    let done = run(servers, line, "");
    let said = done.output + &done.errors;
    assert!(done.code == 1 && words.iter().all(|word| said.contains(word)), "{line}: {said}");
    assert_no_secret(&said);
}

fn assert_no_secret(text: &str) {
    assert!([SECRET_KEY, WRONG_SECRET, KEY].iter().all(|secret| !text.contains(secret)), "{text}");
}
