//! The archive's store in an S3 bucket.
#![forbid(unsafe_code)]
