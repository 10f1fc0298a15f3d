//! Tests the exchange of a pod's token for S3 keys, against a local STS endpoint and a local Pod Identity agent.

use super::kopia_restores::{assert_restores, open_for_direct_reads};
use super::{Kopia, SECRET, bucket, class, run_in_child, serve};
use crate::conformance::{Fixture, InDirectory, back_up, password};
use crate::network;
use holdfast_engine::kopia::{BlobTimes, Replica};
use holdfast_engine::restic::Restic;
use holdfast_engine::{Engine, ErrorClass, Location};
use holdfast_protocol::backend::BackendAccess;
use std::path::Path;
use std::{env, fs};

/// Set in the child process. Holds the path of the token, or nothing if the pod has no identity.
const CHILD: &str = "HOLDFAST_TEST_TOKEN_FILE";
const TOKEN: &str = "projected.token.signature";
const EXPIRATION: &str = "2099-01-01T00:00:00Z";

fn sts(request: &str) -> (u16, String) {
    let wanted = ["Action=AssumeRoleWithWebIdentity", "role%2Fbackups", TOKEN];
    if !wanted.iter().all(|part| request.contains(part)) {
        let error = "<ErrorResponse><Error><Code>InvalidIdentityToken</Code></Error></ErrorResponse>";
        return (400, error.to_owned());
    }
    let response = format!(
        "<AssumeRoleWithWebIdentityResponse xmlns=\"https://sts.amazonaws.com/doc/2011-06-15/\">\
         <AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>key-id</AccessKeyId>\
         <SecretAccessKey>{SECRET}</SecretAccessKey><SessionToken>session</SessionToken>\
         <Expiration>{EXPIRATION}</Expiration></Credentials></AssumeRoleWithWebIdentityResult>\
         </AssumeRoleWithWebIdentityResponse>"
    );
    (200, response)
}

fn agent(request: &str) -> (u16, String) {
    if !request.contains(TOKEN) {
        return (400, "InvalidToken".to_owned());
    }
    let keys = serde_json::json!({
        "AccessKeyId": "key-id", "SecretAccessKey": SECRET, "Token": "session", "Expiration": EXPIRATION,
    });
    (200, keys.to_string())
}

#[test]
fn restic_exchanges_the_token_for_keys() {
    token_is_exchanged_for_keys(None);
}

#[test]
#[ignore = "slow, needs kopia"]
fn kopia_exchanges_the_token_for_keys() {
    token_is_exchanged_for_keys(Some(Kopia::default()));
}

/// Each case runs in a child process with the environment that the EKS webhook gives a pod.
fn token_is_exchanged_for_keys(kopia: Option<Kopia>) {
    if let Some(token) = env::var_os(CHILD) {
        return in_pod(Path::new(&token), kopia);
    }
    let directory = tempfile::tempdir().unwrap();
    let [token, ca] = ["token", "ca.pem"].map(|name| directory.path().join(name).display().to_string());
    let (proxy, certificate) = network::impersonate("sts.eu-north-1.amazonaws.com", network::http(sts));
    fs::write(&ca, certificate).unwrap();
    let agent_url = format!("http://{}/v1/credentials", network::http(agent));
    for mut variables in [
        vec![(CHILD, "")],
        vec![
            (CHILD, token.as_str()),
            ("AWS_ROLE_ARN", "arn:aws:iam::123456789012:role/backups"),
            ("AWS_WEB_IDENTITY_TOKEN_FILE", token.as_str()),
        ],
        vec![
            (CHILD, token.as_str()),
            ("AWS_CONTAINER_CREDENTIALS_FULL_URI", agent_url.as_str()),
            ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", token.as_str()),
        ],
    ] {
        variables.extend([
            ("HTTPS_PROXY", proxy.as_str()),
            ("SSL_CERT_FILE", ca.as_str()),
            ("AWS_REGION", "eu-north-1"),
        ]);
        run_in_child(&variables);
    }
}

fn in_pod(token: &Path, kopia: Option<Kopia>) {
    let fixture = Fixture::new();
    fs::create_dir(fixture.repository()).unwrap();
    let server = serve(fixture.repository().parent().unwrap());
    let load = |prefix: &str| {
        let mut access = bucket(server, "repository", prefix).access;
        access.workload_identity = true;
        Location::load(&BackendAccess::S3(access), Path::new("/no/secret"))
    };
    let assert_refused = |expected: &str| {
        let (found, text) = class(load(""));
        assert_eq!(found, ErrorClass::CredentialsRefused, "{text}");
        assert!(text.contains(expected) && !text.contains("forged"), "{text}");
    };
    if token.as_os_str().is_empty() {
        return assert_refused("the pod has neither");
    }
    fs::write(token, "forged").unwrap();
    assert_refused("Invalid");
    fs::write(token, TOKEN).unwrap();

    // Listing the empty prefix needs valid keys, and is cheaper than creating a repository.
    let (found, text) = class(Restic.open(&load("restic/").unwrap(), &password()));
    assert_eq!(found, ErrorClass::NotInitialized, "{text}");
    let Some(kopia) = kopia else { return };
    let at = load("kopia/").unwrap();
    let mut repository = kopia.initialize(&at, &password()).unwrap();
    let snapshot = back_up(&fixture, repository.as_mut(), &["one"]).remove(0);
    let direct = open_for_direct_reads(kopia.clone(), &at);
    assert_restores(&fixture, direct.as_ref(), &snapshot);

    let source = &*repository.as_kopia().unwrap();
    let copy = fixture.repository().with_extension("copy");
    let replica = Replica::open(source, &copy.as_path().into()).unwrap();
    replica.copy(1, BlobTimes::Current).unwrap();
    let copied = kopia.connect(&copy, &password()).unwrap().list().unwrap();
    assert_eq!(copied.snapshots.len(), 1);
}
