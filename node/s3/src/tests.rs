//! The store against a server that answers by a script. Its connections are pipes in memory, so no socket is opened.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use node_base::config::ArchiveConfig;
use node_base::platform::{Listener, Net, ObjectError, ObjectStore, Stream, tls};
use parking_lot::Mutex;
use tempfile::NamedTempFile;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::time::{Instant, sleep};

use crate::bucket::BucketStore;
use crate::credentials::login;

const STORE: &str = "127.0.0.1:1";
const ROLES: &str = "127.0.0.1:2";
const CREDENTIALS: &str = "aws_access_key_id=id\naws_secret_access_key=swordfish\naws_session_token=swordtail";
/// An answer that never comes.
const SILENCE: &str = "";

#[derive(Clone, Default)]
struct Mock {
    /// One for each request. Once they are used up, the server closes its connections.
    answers: Arc<Mutex<VecDeque<String>>>,
    /// The heads, in lower case.
    requests: Arc<Mutex<Vec<String>>>,
    dialled: Arc<Mutex<Vec<String>>>,
    tls: Option<Arc<tls::Server>>,
    /// The pause after each 64 KiB of an upload.
    read_delay: Duration,
}

impl Net for Mock {
    fn bind<'a>(&'a self, _address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        unreachable!("a store does not listen")
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        self.dialled.lock().push(address.to_owned());
        let (near, far) = Stream::pair();
        tokio::spawn(self.clone().serve(far));
        Box::pin(std::future::ready(Ok(near)))
    }
}

impl Mock {
    fn answering(answers: &[String]) -> Self {
        Self { answers: Arc::new(Mutex::new(answers.iter().cloned().collect())), ..Self::default() }
    }

    async fn serve(self, mut stream: Stream) -> Option<()> {
        if let Some(server) = &self.tls {
            stream = Box::pin(server.accept(stream)).await.ok()?.0;
        }
        let mut stream = BufReader::new(stream);
        loop {
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                stream.read_line(&mut head).await.ok().filter(|bytes| *bytes > 0)?;
            }
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse::<usize>().ok());
            let mut body = vec![0; length.unwrap_or(0)];
            for chunk in body.chunks_mut(64 << 10) {
                stream.read_exact(chunk).await.ok()?;
                sleep(self.read_delay).await;
            }
            self.requests.lock().push(head.to_lowercase());

            let answer = self.answers.lock().pop_front()?;
            stream.write_all(answer.as_bytes()).await.ok()?;
            stream.flush().await.ok()?;
        }
    }

    fn store(&self) -> BucketStore {
        self.store_with(ArchiveConfig::default(), &[])
    }

    fn store_with(&self, mut config: ArchiveConfig, variables: &[(&str, String)]) -> BucketStore {
        let credentials = file(CREDENTIALS);
        config.credentials_file = config.credentials_file.or((!config.role).then(|| credentials.path().to_owned()));
        config.endpoint = config.endpoint.or(Some(format!("http://{STORE}")));
        let variable = |name: &str| variables.iter().find(|(key, _)| *key == name).map(|(_, value)| value.clone());
        BucketStore::new("ships", "prod", &config, login(&config, variable).unwrap(), Arc::new(self.clone())).unwrap()
    }

    fn request(&self, index: usize) -> String {
        self.requests.lock()[index].clone()
    }
}

fn file(text: &str) -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(file.path(), text).unwrap();
    file
}

/// `head` is the status, and may go on with headers.
fn answer(head: &str, body: &str) -> String {
    format!("HTTP/1.1 {head}\r\netag: \"1\"\r\ncontent-length: {}\r\n\r\n{body}", body.len())
}

/// Like Amazon's, it repeats the session token.
fn rejection(status: u16, code: &str, message: &str) -> String {
    let body =
        format!("<Error><Code>{code}</Code><Message>{message} swordtail</Message><Region>north</Region></Error>");
    answer(&format!("{status} No"), &body)
}

fn object(key: &str) -> String {
    format!("<Contents><Key>{key}</Key><Size>4</Size><LastModified>1970-01-01T00:00:02Z</LastModified></Contents>")
}

fn page(key: &str, more: &str) -> String {
    answer("200 OK", &format!("<ListBucketResult>{}{more}</ListBucketResult>", object(key)))
}

/// The words of a failed read, which hold no secret.
async fn failure(store: &BucketStore) -> String {
    let Err(ObjectError::Failed(words) | ObjectError::Unavailable(words)) = store.get("a", 0..1).await else {
        panic!("the read does not fail")
    };
    assert!(!words.contains("sword"), "{words}");
    words
}

#[tokio::test]
async fn four_plain_requests_share_one_connection() {
    let mock = Mock::answering(&[
        answer("200 OK", ""),
        answer("206 Partial\r\ncontent-range: bytes 1-2/3", "bc"),
        page("prod/g/a", "<NextContinuationToken>next</NextContinuationToken>"),
        page("prod/g/b", ""),
        answer("204 Deleted", ""),
    ]);
    let store = mock.store();
    store.put("g/a", Bytes::from_static(b"abc")).await.unwrap();
    assert_eq!(store.get("g/a", 1..u64::MAX).await.unwrap(), "bc");
    let listed = store.list("g/").await.unwrap();
    let listed: Vec<_> = listed.iter().map(|object| (object.name.as_str(), object.bytes, object.written_ms)).collect();
    assert_eq!(listed, [("g/a", 4, 2_000), ("g/b", 4, 2_000)]);
    store.delete("g/a").await.unwrap();

    let put = mock.request(0);
    assert!(put.starts_with("put /ships/prod/g/a ") && put.contains(&format!("host: {STORE}\r\n")), "{put}");
    assert!(put.contains("x-amz-content-sha256: ba7816bf8f01cfea") && !put.contains("chunked"), "{put}");
    assert!(mock.request(3).starts_with("get /ships?continuation-token=next&list-type=2&prefix=prod%2fg%2f "));
    assert!(mock.request(4).starts_with("delete /ships/prod/g/a "));
    assert_eq!(*mock.dialled.lock(), [STORE]);
}

#[tokio::test]
async fn only_the_stores_own_word_makes_an_object_missing_or_short() {
    let missing = rejection(404, "NoSuchKey", "");
    let store = Mock::answering(&[missing.clone(), missing, rejection(416, "InvalidRange", "")]).store();
    assert!(matches!(store.get("a", 0..1).await, Err(ObjectError::Missing(name)) if name == "a"));
    store.delete("a").await.unwrap();
    assert_eq!(store.get("a", 9..10).await.unwrap(), "");

    let store = Mock::answering(&[answer("404 No", "<html>"), rejection(404, "NoSuchBucket", "")]).store();
    assert!(failure(&store).await.contains("404 without an S3 error code; check archive.endpoint"));
    assert!(store.delete("a").await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_rejection_names_its_code_and_what_to_mend() {
    for (status, code, message, advice) in [
        (403, "SignatureDoesNotMatch", "", "archive.credentials_file"),
        (400, "ExpiredToken", "", "archive.credentials_file"),
        (404, "NoSuchBucket", "", "archive.to"),
        (400, "AuthorizationHeaderMalformed", "", "set archive.region to north"),
        (403, "RequestTimeTooSkewed", "", "clock"),
        (400, "InvalidRequest", "Bad request: Date is too old", "clock"),
        (403, "AccessDenied", "Forbidden: Bucket size quota is reached", "free up space"),
        (507, "XMinioStorageFull", "", "free up space"),
        (503, "SlowDown", "", "overloaded"),
    ] {
        let words = failure(&Mock::answering(&vec![rejection(status, code, message); 5]).store()).await;
        assert!(
            words.starts_with(&format!("cannot read s3://ships/prod/a: the server returned HTTP {status} {code}")),
            "{words}"
        );
        assert!(words.contains(advice), "{words}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_busy_or_silent_store_is_asked_again_but_not_for_ever() {
    let cut = "HTTP/1.1 200 OK\r\ncontent-length: 99999999999\r\n\r\nabc".to_owned();
    let mock = Mock::answering(&[rejection(503, "SlowDown", ""), SILENCE.to_owned(), cut, answer("200 OK", "")]);
    mock.store().put("a", vec![0; 100_000].into()).await.unwrap();
    assert_eq!(mock.requests.lock().len(), 4);

    assert!(failure(&Mock::answering(&vec![SILENCE.to_owned(); 9]).store()).await.contains("did not respond"));
    assert!(failure(&Mock::default().store()).await.contains(&format!("the connection to {STORE} failed")));
}

#[tokio::test(start_paused = true)]
async fn an_upload_times_out_only_when_it_stops_making_progress() {
    for (delay_seconds, succeeds, minutes) in [(1, true, 2), (3_600, false, 1)] {
        let mock = Mock { read_delay: Duration::from_secs(delay_seconds), ..Mock::answering(&[answer("200 OK", "")]) };
        let began = Instant::now();
        assert_eq!(mock.store().put("a", vec![0; 8 << 20].into()).await.is_ok(), succeeds);
        // `object_store` limits its retries by the real clock, so the number of attempts differs from production.
        let attempts = mock.dialled.lock().len() as u64;
        assert_eq!(began.elapsed().as_secs() / attempts / 60, minutes);
    }
}

#[tokio::test(start_paused = true)]
async fn temporary_failures_are_told_from_permanent_ones() {
    for (response, is_temporary) in [
        (rejection(503, "SlowDown", ""), true),
        (rejection(400, "RequestTimeout", ""), true),
        (rejection(409, "OperationAborted", ""), true),
        (rejection(400, "ExpiredToken", ""), true),
        (rejection(200, "InternalError", ""), true),
        (answer("206 Partial\r\ncontent-range: bytes 0-2/3", "ab"), true),
        (rejection(403, "InvalidAccessKeyId", ""), false),
        (rejection(404, "NoSuchBucket", ""), false),
        (rejection(507, "XMinioStorageFull", ""), false),
    ] {
        let error = Mock::answering(&vec![response; 5]).store().get("a", 0..999).await.unwrap_err();
        assert_eq!(matches!(error, ObjectError::Unavailable(_)), is_temporary, "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_broken_page_is_requested_again_and_an_endless_listing_fails() {
    let first = page("prod/a", "<NextContinuationToken>next</NextContinuationToken>");
    for body in ["<Error><Code>InternalError</Code></Error>", "<html></html>", "<ListBucketResult>", ""] {
        let store = Mock::answering(&[first.clone(), answer("200 OK", body), page("prod/b", "")]).store();
        assert_eq!(store.list("").await.unwrap().len(), 2, "{body}");
    }
    let store = Mock::answering(&[first.clone(), first]).store();
    assert!(store.list("").await.unwrap_err().to_string().contains("repeats a page"));
}

#[tokio::test]
async fn uploads_have_a_checksum_header_if_the_bucket_may_need_it() {
    let plain = answer("200 OK", "");
    let versioned = answer("200 OK\r\nx-amz-version-id: 1", "");
    let (unsupported, required) = (rejection(501, "NotImplemented", ""), rejection(400, "InvalidRequest", ""));
    for (responses, expected) in [
        ([&versioned, &unsupported, &versioned, &versioned], [true, true, false, false]),
        ([&plain, &required, &versioned, &versioned], [true, false, true, true]),
    ] {
        let mock = Mock::answering(&responses.map(String::clone));
        let store = mock.store();
        for _ in 0..3 {
            store.put("a", Bytes::from_static(b"abc")).await.unwrap();
        }
        let has_checksum = |index: usize| mock.request(index).contains("x-amz-checksum-sha256: ungwv48bz+pbqude");
        assert_eq!([0, 1, 2, 3].map(has_checksum), expected);
    }
}

#[tokio::test]
async fn each_request_uses_the_last_complete_credentials_file() {
    let credentials = file(CREDENTIALS);
    let mock = Mock::answering(&vec![answer("204 Deleted", ""); 2]);
    let config = ArchiveConfig { credentials_file: Some(credentials.path().to_owned()), ..ArchiveConfig::default() };
    let store = mock.store_with(config, &[]);
    for (index, text) in ["aws_access_key_id=new\naws_secret_access_key=b", ""].into_iter().enumerate() {
        std::fs::write(credentials.path(), text).unwrap();
        store.delete("a").await.unwrap();
        assert!(mock.request(index).contains("credential=new/"));
    }
}

#[tokio::test]
async fn concurrent_requests_reuse_their_connections() {
    let mock = Mock::answering(&vec![answer("204 Deleted", ""); 24]);
    let store = mock.store();
    for _ in 0..3 {
        futures::future::try_join_all((0..8).map(|_| store.delete("a"))).await.unwrap();
    }
    assert_eq!(mock.dialled.lock().len(), 8);
}

#[tokio::test]
async fn a_redirect_is_not_followed() {
    let head = format!("307 Moved\r\nlocation: http://{ROLES}/\r\nx-amz-bucket-region: north");
    let mock = Mock::answering(&[answer(&head, "")]);
    assert!(failure(&mock.store()).await.contains("set archive.region to north"));
    assert_eq!(*mock.dialled.lock(), [STORE]);
}

#[tokio::test]
async fn foreign_names_stop_no_listing_and_a_cut_listing_is_rejected() {
    let odd = ["prod//a", "prod/../a", "prod/a&#x1;", "prod/a/"].map(object).concat();
    let cut = "<IsTruncated>true</IsTruncated>";
    let first = page("prod//b", &format!("{odd}{cut}<NextContinuationToken>a/b+=</NextContinuationToken>"));
    let store = Mock::answering(&[first, page("prod/b", &odd), page("prod/b", cut)]).store();

    let listed = store.list("").await.unwrap();
    assert!(matches!(&listed[..], [only] if only.name == "b"), "{listed:?}");
    assert!(store.list("").await.unwrap_err().to_string().contains("truncated listing"));
}

#[tokio::test]
async fn a_whole_object_is_taken_only_for_a_range_that_covers_it() {
    let store = Mock::answering(&vec![answer("200 OK", "abc"); 3]).store();
    assert_eq!(store.get("a", 0..9).await.unwrap(), "abc");
    assert!(store.get("a", 1..9).await.is_err() && store.get("a", 0..2).await.is_err());
}

#[tokio::test]
async fn a_role_gets_its_key_once_from_the_metadata_service() {
    let key = r#"{"AccessKeyId":"role","SecretAccessKey":"s","Token":"t","Expiration":"2200-01-01T00:00:00Z"}"#;
    let mock = Mock::answering(&["session", "writer", key, "", ""].map(|body| answer("200 OK", body)));
    let variables =
        [("AWS_EC2_METADATA_SERVICE_ENDPOINT", format!("http://{ROLES}/")), ("AWS_ACCESS_KEY_ID", "other".to_owned())];
    let store = mock.store_with(ArchiveConfig { role: true, ..ArchiveConfig::default() }, &variables);
    for _ in 0..2 {
        store.delete("a").await.unwrap();
    }
    assert!(mock.request(0).starts_with("put /latest/api/token ") && mock.request(4).contains("credential=role/"));
    assert_eq!(*mock.dialled.lock(), [ROLES, STORE]);
}

#[tokio::test]
async fn a_rejected_role_is_named_without_its_token() {
    let token = file("swordfish");
    let variables = [
        ("AWS_WEB_IDENTITY_TOKEN_FILE", token.path().display().to_string()),
        ("AWS_ROLE_ARN", "writer".to_owned()),
        ("AWS_ENDPOINT_URL_STS", format!("http://{ROLES}")),
    ];
    let mock = Mock::answering(&[rejection(400, "InvalidIdentityToken", "swordfish")]);
    let words = failure(&mock.store_with(ArchiveConfig { role: true, ..ArchiveConfig::default() }, &variables)).await;
    assert!(words.starts_with("archive.role") && words.contains("400 InvalidIdentityToken"), "{words}");
    assert!(mock.request(0).contains("webidentitytoken=swordfish"));
}

#[tokio::test]
async fn a_store_must_show_a_certificate_of_the_given_ca() {
    let valid_ms = 0..4_000_000_000_000;
    let [own, other] = ["own", "other"].map(|name| tls::new_authority(name.to_owned(), valid_ms.clone()).unwrap());
    let identity = tls::issue(&own, &["127.0.0.1".to_owned()], valid_ms).unwrap();
    let server = Arc::new(tls::Server::new(&identity, None).unwrap());
    let mock = Mock { tls: Some(server), ..Mock::answering(&[answer("200 OK", "")]) };
    let trusting = |ca: &NamedTempFile| {
        let endpoint = Some(format!("https://{STORE}"));
        mock.store_with(ArchiveConfig { endpoint, ca: Some(ca.path().to_owned()), ..ArchiveConfig::default() }, &[])
    };

    let [own, other, empty] = [own.certificate.as_str(), other.certificate.as_str(), ""].map(file);
    for ca in [&other, &empty] {
        assert!(failure(&trusting(ca)).await.contains("check archive.ca"));
    }
    assert!(mock.requests.lock().is_empty());
    trusting(&own).put("a", vec![0; 100_000].into()).await.unwrap();
}

#[test]
fn a_setting_that_would_lead_elsewhere_is_rejected() {
    let credentials = file(CREDENTIALS);
    for (bucket, region, endpoint, words) in [
        ("a#b", "north", "http://127.0.0.1:1", "archive.to"),
        ("a/b&c", "north", "http://127.0.0.1:1", "the prefix"),
        ("a", "north/", "http://127.0.0.1:1", "archive.region"),
        ("a", "north", "http://127.0.0.1:port", "archive.endpoint"),
        ("a", "north", "http://me:swordfish@127.0.0.1:1", "archive.endpoint"),
    ] {
        let config = ArchiveConfig {
            to: Some(format!("s3://{bucket}").parse().unwrap()),
            region: Some(region.to_owned()),
            endpoint: Some(endpoint.to_owned()),
            credentials_file: Some(credentials.path().to_owned()),
            ..ArchiveConfig::default()
        };
        let rejection = crate::open(&config).err().unwrap().to_string();
        assert!(rejection.contains(words) && !rejection.contains("swordfish"), "{rejection}");
    }
}
