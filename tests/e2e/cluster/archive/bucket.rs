//! The archive in a real S3 server: Garage, or MinIO with `FLOTILLA_S3=minio`.
//! node/s3 tests TLS, roles, redirects and a silent store against a mock.

use std::fs;
use std::process::Command;
use std::time::Duration;

use harness::s3::{BUCKET, KEY_ID, REGION, S3Server, SECRET_KEY};
use harness::{Servers, binary, clock, count, http};

use super::{Desk, KEY, POINTS, Store};
use crate::backup::{ok, records, run, started};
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

    fs::write(desk.directory.path().join("key"), WRONG_SECRET.repeat(4)).unwrap();
    refused(&servers, &verify, &["key"]);
}

/// Follows the recovery procedure of docs/backup.md. MinIO does not require the checksum that Amazon S3 requires.
#[test]
#[ignore = "test-long: needs minio and rclone"]
fn object_lock_preserves_an_archive_whose_objects_are_overwritten_and_deleted() {
    let _room = together();
    let store = S3Server::with_locked_bucket();
    let desk = Desk::new(&store);
    let source = started(desk.servers(1));
    ok(&source, "topic create ships -p 4", "");
    ok(&source, "archive on --every 1h", "");
    for lines in ["ketch\nsloop\n", "yawl\n"] {
        ok(&source, "topic produce ships", lines);
        desk.point(&source);
    }
    let original = records(&source, "ships");
    assert_eq!(original.len(), 3);
    drop(source);

    // The time is rounded down to a second, and must lie between the last upload and the first change.
    std::thread::sleep(Duration::from_secs(1));
    let before = String::from_utf8(Command::new("date").args(["-u", "+%FT%TZ"]).output().unwrap().stdout).unwrap();

    let target = started(Servers::new(1, &[]));
    let remote = store.place().replace("s3://", "store:");
    let rclone = |line: &str| {
        let output = store.rclone().args(line.split(' ')).current_dir(target.home.path()).output().unwrap();
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
        if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
    };
    let objects = || rclone(&format!("lsf --recursive --files-only {remote}")).unwrap();

    fs::write(target.home.path().join("junk"), "junk\n").unwrap();
    for object in objects().lines() {
        rclone(&format!("copyto junk {remote}/{object}")).unwrap();
    }
    refused(&target, &format!("archive verify {}", desk.place), &["damaged"]);
    rclone(&format!("delete {remote}")).unwrap();
    assert_eq!(objects(), "");
    // Without the lock, this command would delete the earlier versions.
    let error = rclone(&format!("backend cleanup-hidden {remote}")).unwrap_err();
    assert!(error.contains("WORM protected"), "{error}");

    rclone(&format!("copy --s3-version-at {} {remote} recovered", before.trim())).unwrap();
    // The marker can be older than the lock period, so a recovery must not depend on it.
    fs::remove_file(target.home.path().join("recovered/flotilla-archive.txt")).unwrap();
    let recovered = format!("recovered --key-file {}", desk.directory.path().join("key").display());
    ok(&target, &format!("archive verify {recovered}"), "");
    ok(&target, &format!("archive fetch {recovered} monday"), "");
    ok(&target, "restore monday --topic ships", "");
    assert_eq!(records(&target, "ships"), original);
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
