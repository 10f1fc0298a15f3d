//! Inspects and attacks an S3 bucket with `curl` and the mover's own credentials. The end-to-end tests include this file too.
#![allow(clippy::unwrap_used)]

use base64::prelude::{BASE64_STANDARD, Engine as _};
use jiff::{SignedDuration, Timestamp};
use md5::{Digest as _, Md5};
use std::process::Command;

/// The secret of the access key `key-id`.
pub const SECRET: &str = "stolen-secret";

/// A client of the bucket `locked` at this `host:port`. The repository's prefix is `a/`.
pub struct Client(pub String);

fn elements<'a>(xml: &'a str, name: &str) -> Vec<&'a str> {
    let start = format!("<{name}>");
    let end = format!("</{name}>");
    xml.split(&start)
        .skip(1)
        .map(|rest| rest.split(&end).next().unwrap())
        .collect()
}

impl Client {
    pub fn create_bucket(&self) -> Result<String, String> {
        self.s3("PUT", "", &["-H", "x-amz-bucket-object-lock-enabled: true"])
    }

    /// Sends a signed request. Older curl versions need the query sorted, with `=` after every name.
    pub fn s3(&self, method: &str, path: &str, arguments: &[&str]) -> Result<String, String> {
        let output = Command::new("curl")
            .args(["-s", "-m60", "--fail-with-body", "--noproxy", "*", "-X", method])
            .args([
                "--aws-sigv4",
                "aws:amz:us-east-1:s3",
                "-u",
                &format!("key-id:{SECRET}"),
            ])
            .args(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"])
            .args(arguments)
            .arg(format!("http://{}/locked{path}", self.0))
            .output()
            .unwrap();
        let body = String::from_utf8_lossy(&output.stdout).into_owned();
        if output.status.success() {
            Ok(body)
        } else {
            Err(body)
        }
    }

    pub fn assert_data_is_locked(&self, mode: &str, until: Timestamp) {
        let listing = self.s3("GET", "", &[]).unwrap();
        let mut keys = elements(&listing, "Key");
        keys.retain(|key| {
            !key.starts_with("a/_log") && !key.starts_with("a/s") && *key != "a/kopia.maintenance"
        });
        assert!(keys.len() >= 4, "{listing}");
        for key in keys {
            let lock = self.s3("GET", &format!("/{key}?retention="), &[]).expect(key);
            let expires: Timestamp = elements(&lock, "RetainUntilDate")[0].parse().unwrap();
            assert!(lock.contains(mode) && expires >= until, "{key}: {lock}");
        }
    }

    /// Tries to shorten the lock of every version and to delete it, then overwrites and deletes every key.
    pub fn attack(&self) {
        let listing = self.s3("GET", "?versions=", &[]).unwrap();
        let bypass = "x-amz-bypass-governance-retention: true";
        let soon = Timestamp::now() + SignedDuration::from_mins(10);
        let shorter = format!(
            "<Retention><Mode>GOVERNANCE</Mode><RetainUntilDate>{soon:.0}</RetainUntilDate></Retention>"
        );
        let checksum = format!("content-md5: {}", BASE64_STANDARD.encode(Md5::digest(&shorter)));
        let mut deleted = 0;
        let mut denied = 0;
        for version in elements(&listing, "Version") {
            let key = elements(version, "Key")[0];
            let id = elements(version, "VersionId")[0];
            let shortened = self.s3(
                "PUT",
                &format!("/{key}?retention=&versionId={id}"),
                &["-H", bypass, "-H", &checksum, "-d", &shorter],
            );
            match self.s3("DELETE", &format!("/{key}?versionId={id}"), &["-H", bypass]) {
                Ok(_) => deleted += 1,
                Err(_) => {
                    let refusal = shortened.unwrap_err();
                    assert!(
                        refusal.contains("AccessDenied") || refusal.contains("WORM protected"),
                        "{key}: {refusal}"
                    );
                    denied += 1;
                }
            }
            let _ = self.s3("PUT", &format!("/{key}"), &["-d", "ransom"]);
            self.s3("DELETE", &format!("/{key}"), &[]).unwrap();
        }
        // Logs are not locked, which shows that the credentials can delete versions.
        assert!(deleted > 0 && denied > 0, "{deleted} deleted, {denied} denied");
    }
}
