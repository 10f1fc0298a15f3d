//! Replays what real S3 servers, and kopia, said about common mistakes. The mover's test `s3_servers` records them.

use super::bucket;
use crate::conformance::password;
use crate::fake::{self, FakeKopia, recorded};
use crate::network::http;
use holdfast_engine::restic::Restic;
use holdfast_engine::{Engine, EngineError, Location};
use serde::Deserialize;
use std::fs;

#[derive(Deserialize)]
struct Recording {
    mistake: String,
    reason: String,
    remedy: String,
    /// The status and the body with which the server answered an upload, if the request reached it.
    response: Option<(u16, String)>,
    /// The kopia command that failed, such as `repository connect`. `None` if none ran.
    command: Option<String>,
    kopia: fake::Response,
}

fn recordings() -> impl Iterator<Item = Recording> {
    ["garage", "minio"].into_iter().flat_map(|server| {
        let path = format!(
            "{}/tests/fixtures/{server}-errors.json",
            env!("CARGO_MANIFEST_DIR")
        );
        serde_json::from_slice::<Vec<Recording>>(&fs::read(path).unwrap()).unwrap()
    })
}

impl Recording {
    fn serve(&self) -> Location {
        let response = self.response.clone().unwrap_or((400, String::new()));
        Location::S3(bucket(http(move |_| response.clone()), "repository", ""))
    }

    fn assert_explains(&self, error: &EngineError) {
        let Self {
            mistake,
            reason,
            remedy,
            ..
        } = self;
        let message = error.plain().map_or_else(|| error.to_string(), str::to_owned);

        // The reason of the class `Unreachable` is `BackendUnreachable`.
        assert!(
            reason.ends_with(&format!("{:?}", error.class())),
            "{mistake}: {error:?}"
        );
        assert!(message.contains(remedy), "{mistake}: {message}");
        assert!(!error.why().contains('<'), "{mistake}: {error}");
    }
}

#[test]
fn restic_explains_each_mistake() {
    for recording in recordings().filter(|recording| recording.response.is_some()) {
        let error = Restic.open(&recording.serve(), &password()).err().unwrap();

        recording.assert_explains(&error);
    }
}

#[test]
fn kopia_explains_each_mistake() {
    for recording in recordings() {
        let Some(command) = &recording.command else {
            continue;
        };
        let fake = FakeKopia::new();
        // Every command reports a refused upload in the same way.
        let command = command.replace("snapshot create", "snapshot delete");
        fake.responses(&command.replace(' ', "-"), std::slice::from_ref(&recording.kopia));
        fake.responses("snapshot-list", &[recorded("list")]);

        let at = recording.serve();
        let opened = match command.as_str() {
            "repository create" => fake.engine().initialize(&at, &password()),
            _ => fake.engine().open(&at, &password()),
        };
        let deletion = opened.and_then(|repository| {
            let listing = repository.list()?;
            repository.delete(std::slice::from_ref(&listing.snapshots[0].id))
        });

        recording.assert_explains(&deletion.unwrap_err());
    }
}
