//! Adapts the valid responses that `object_store` rejects, and rejects the broken responses that it would accept.

use hyper::StatusCode;
use hyper::header::{CONTENT_RANGE, ETAG, HeaderValue};
use hyper::http::response::Parts;
use object_store::path::Path;

use crate::failure::{Failure, element};

/// Whether a name needs no escape in a listing, and `object_store` reads it as it stands. All of ours are so.
pub fn is_plain(name: &str) -> bool {
    let is_safe = |byte: u8| byte.is_ascii_alphanumeric() || b"/.-_=".contains(&byte);
    name.bytes().all(is_safe) && Path::parse(name).is_ok_and(|path| path.as_ref() == name)
}

/// Finds the temporary failures that `object_store` would not retry, or would even take for a success.
pub fn check_response(head: &Parts, body: &[u8]) -> Result<(), Failure> {
    let start = body.trim_ascii_start();
    if head.status == StatusCode::PARTIAL_CONTENT {
        // Without a Content-Length, a broken connection looks like the end of the body.
        if range_length(head).is_some_and(|length| length != body.len()) {
            return Err(Failure::temporary("the S3 server returned an incomplete response"));
        }
    } else if start.starts_with(b"<?xml") || start.starts_with(b"<Error") {
        let text = String::from_utf8_lossy(body);
        let failure = Failure::rejection(head.status.as_u16(), &text);
        if failure.is_disturbed() || (head.status.is_success() && text.contains("</Error>")) {
            return Err(failure);
        }
    }
    Ok(())
}

fn range_length(head: &Parts) -> Option<usize> {
    let (range, _) = head.headers.get(CONTENT_RANGE)?.to_str().ok()?.strip_prefix("bytes ")?.split_once('/')?;
    let (first, last) = range.split_once('-')?;
    last.parse::<usize>().ok()?.checked_sub(first.parse().ok()?)?.checked_add(1)
}

/// Leaves foreign names out of one page of a listing. A single one such as `a//b` would fail all of it.
pub fn plain_page(page: &str) -> Result<String, Failure> {
    // `object_store` reads any other XML document as an empty last page.
    if !page.contains("</ListBucketResult>") || page.contains("</Error>") {
        return Err(Failure::temporary("the S3 server returned an incomplete listing"));
    }
    if element(page, "IsTruncated") == Some("true") && element(page, "NextContinuationToken").is_none() {
        return Err(Failure::new(
            "the S3 server returned a truncated listing without a continuation token",
            "use a server that supports ListObjectsV2",
        ));
    }

    let parts = page.split_inclusive("</Contents>").map(|part| match part.split_once("<Contents>") {
        Some((before, object)) if element(object, "Key").is_some_and(|name| !is_plain(name)) => before,
        _ => part,
    });
    Ok(parts.collect())
}

/// Some stores answer 200 to a range that covers the whole object. `object_store` then checks that it did.
pub fn as_range(head: &mut Parts, bytes: usize) {
    // A page of some web server mostly has no ETag, and should not look like a damaged object.
    if head.status == StatusCode::OK
        && head.headers.contains_key(ETAG)
        && let Some(last) = bytes.checked_sub(1)
        && let Ok(whole) = HeaderValue::from_str(&format!("bytes 0-{last}/{bytes}"))
    {
        head.status = StatusCode::PARTIAL_CONTENT;
        head.headers.entry(CONTENT_RANGE).or_insert(whole);
    }
}
