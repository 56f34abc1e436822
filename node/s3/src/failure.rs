//! Why a request failed, and what to mend.
//! Never quotes an error of `object_store` or a body: those repeat the request, with its session token.

use std::error::Error;

use node_base::platform::ObjectError;
use object_store::RetryError;

pub const CHECK_ENDPOINT: &str = "check archive.endpoint, and that the S3 server is running";
const CHECK_LOGIN: &str = "check the access key of archive.credentials_file or the role, and that it has \
    permission to list, read, write and delete objects in the archive location";
/// These codes have a 4xx status, but say that the request was disturbed, not that it is wrong.
const DISTURBED: [&str; 6] = [
    "RequestTimeout",
    "OperationAborted",
    "IncompleteBody",
    "BadDigest",
    "XAmzContentSHA256Mismatch",
    "XAmzContentChecksumMismatch",
];
/// Longer than any code or region.
const WORD_BYTES_MAX: usize = 48;

#[derive(Clone, Debug, thiserror::Error)]
#[error("{cause}; {advice}")]
pub struct Failure {
    pub cause: String,
    advice: String,
    /// S3's name for the error, if the store gave one.
    pub code: Option<String>,
    pub status: Option<u16>,
    pub is_temporary: bool,
}

impl Failure {
    pub fn new(cause: impl Into<String>, advice: impl Into<String>) -> Self {
        Self { cause: cause.into(), advice: advice.into(), code: None, status: None, is_temporary: false }
    }

    pub fn temporary(cause: impl Into<String>) -> Self {
        Self { is_temporary: true, ..Self::new(cause, CHECK_ENDPOINT) }
    }

    pub fn is_disturbed(&self) -> bool {
        self.code.as_deref().is_some_and(|code| DISTURBED.contains(&code))
    }

    pub fn error(&self, message: String) -> ObjectError {
        if self.is_temporary { ObjectError::Unavailable(message) } else { ObjectError::Failed(message) }
    }

    pub fn of(error: &object_store::Error) -> Self {
        if let Some(failure) = find::<Self>(error) {
            return failure.clone();
        }
        match find::<RetryError>(error).and_then(|rejection| Some((rejection.status()?, rejection.body()?))) {
            Some((status, body)) => Self::rejection(status.as_u16(), body),
            None => Self::temporary("no valid response from the server"),
        }
    }

    pub fn rejection(status: u16, body: &str) -> Self {
        let code = element(body, "Code").filter(|code| is_word(code));
        // Garage has no codes of its own for a wrong clock and a full bucket.
        let is_skewed = code == Some("RequestTimeTooSkewed") || body.contains("Date is too old");
        let is_full = code.is_some_and(|code| code.contains("Quota")) || body.contains("quota is reached");
        let advice = match (status, code.unwrap_or_default()) {
            _ if is_skewed => "synchronize the clocks of this machine and the S3 server".to_owned(),
            _ if is_full || status == 507 => "free up space on the S3 server, or raise the bucket's quota".to_owned(),
            (_, "NoSuchBucket" | "InvalidBucketName") => "create the bucket, or correct archive.to".to_owned(),
            (_, "AuthorizationHeaderMalformed" | "IllegalLocationConstraintException")
            | (_, "InvalidRegion" | "InvalidRegionName") => region_advice(element(body, "Region")),
            (401 | 403, _) | (_, "ExpiredToken" | "InvalidToken") => CHECK_LOGIN.to_owned(),
            (408 | 429 | 500.., _) => "the S3 server is overloaded or failing; see its log".to_owned(),
            _ => CHECK_ENDPOINT.to_owned(),
        };
        let cause = format!("the server returned HTTP {status} {}", code.unwrap_or("without an S3 error code"));
        let is_busy = matches!(status, 200 | 408 | 429 | 500..) && !matches!(status, 501 | 507) && !is_full;
        // The program that renews a session token may be late.
        let is_temporary = is_busy || code.is_some_and(|code| code == "ExpiredToken" || DISTURBED.contains(&code));
        Self { cause, advice, code: code.map(str::to_owned), status: Some(status), is_temporary }
    }
}

/// `region` is the one that the store names.
pub fn region_advice(region: Option<&str>) -> String {
    match region.filter(|region| is_word(region)) {
        Some(region) => format!("set archive.region to {region}"),
        None => "check archive.region and archive.endpoint".to_owned(),
    }
}

fn find<'a, T: Error + 'static>(mut error: &'a (dyn Error + 'static)) -> Option<&'a T> {
    while !error.is::<T>() {
        error = error.source()?;
    }
    error.downcast_ref()
}

/// The text of the first XML element of this name, unless it is empty.
pub fn element<'a>(body: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = body.split_once(&format!("<{name}>"))?;
    rest.split('<').next().filter(|text| !text.is_empty())
}

fn is_word(text: &str) -> bool {
    (1..=WORD_BYTES_MAX).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
}
