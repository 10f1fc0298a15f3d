//! An in-process S3 server and TLS proxy for tests.

pub mod s3;
pub mod tls;
