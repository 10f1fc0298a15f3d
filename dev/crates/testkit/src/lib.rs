//! An S3 server and a TLS proxy for tests.

pub mod s3;
pub mod script;
pub mod tls;
