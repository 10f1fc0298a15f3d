//! Identifies the policy, PVC and repository of a Snapshot.

use holdfast_api::Snapshot;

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
    pub fn of(snapshot: &'a Snapshot) -> Self {
        let spec = &snapshot.spec;
        let resolved = snapshot
            .status
            .as_ref()
            .and_then(|status| status.resolved.as_ref());
        // Kopiur records `namespace/name`.
        let pvc = resolved.and_then(|resolved| resolved.sources.first()?.pvc.rsplit('/').next());
        let repository = resolved.and_then(|resolved| resolved.repository.as_ref());
        Self {
            namespace: snapshot.metadata.namespace.as_deref(),
            policy: spec.policy_ref.as_ref().map(|policy| policy.name.as_str()),
            pvc: pvc.or(spec.pvc.as_ref().map(|pvc| pvc.name.as_str())),
            repository: repository
                .or(spec.repository.as_ref())
                .map(|repository| repository.name.as_str()),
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
        known.collect::<Vec<_>>().join(", ")
    }
}
