//! S3 servers and a TLS proxy for tests.

pub mod s3;
pub mod seaweed;
pub mod tls;
