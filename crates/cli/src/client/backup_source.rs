//! Identifies the policy, PVC and repository of a Snapshot that has not been decoded.

use jiff::Timestamp;
use kube::ResourceExt as _;
use kube::api::DynamicObject;

/// The names that the successive backups of one PVC to one repository share. A Snapshot that has not started may name
/// neither a PVC nor a repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
pub struct BackupSource<'a> {
    pub namespace: Option<&'a str>,
    pub policy: Option<&'a str>,
    pub pvc: Option<&'a str>,
    pub repository: Option<&'a str>,
}

impl<'a> BackupSource<'a> {
    /// Reads the names from a Snapshot's status, or else from its spec.
    pub fn of(snapshot: &'a DynamicObject) -> Self {
        let spec = &snapshot.data["spec"];
        let resolved = &snapshot.data["status"]["resolved"];
        let pvc = resolved["sources"][0]["pvc"].as_str();
        let repository = resolved["repository"]["name"].as_str();
        Self {
            namespace: snapshot.metadata.namespace.as_deref(),
            policy: spec["policyRef"]["name"].as_str(),
            // Kopiur records `namespace/name`.
            pvc: pvc
                .and_then(|pvc| pvc.rsplit('/').next())
                .or(spec["pvc"]["name"].as_str()),
            repository: repository.or(spec["repository"]["name"].as_str()),
        }
    }

    /// This source, and copies of it that omit the PVC, the repository or both, as a Snapshot that has not started may.
    pub fn with_partial_forms(self) -> [Self; 4] {
        let without_pvc = Self { pvc: None, ..self };
        let without_repository = |source| Self {
            repository: None,
            ..source
        };
        [
            self,
            without_pvc,
            without_repository(self),
            without_repository(without_pvc),
        ]
    }

    /// Formats the source for a message, such as `PVC db, policy app, repository vault`.
    pub fn describe(self) -> String {
        let names = [
            ("PVC", self.pvc),
            ("policy", self.policy.or(Some("<none>"))),
            ("repository", self.repository),
        ];
        let known = names
            .into_iter()
            .filter_map(|(kind, name)| Some(format!("{kind} {}", name?)));
        Vec::from_iter(known).join(", ")
    }
}

/// The start of a backup or restore, or else the creation of the object.
pub fn started(object: &DynamicObject) -> Option<Timestamp> {
    let recorded = object.data["status"]["timing"]["startTime"].as_str();
    recorded
        .and_then(|time| time.parse().ok())
        .or(object.creation_timestamp().map(|time| time.0))
}
