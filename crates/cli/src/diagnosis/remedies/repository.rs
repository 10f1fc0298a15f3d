//! The commands for a repository that is damaged, was emptied, or that nobody maintains. None of them deletes data.

use holdfast_api::backend::Backend;
use holdfast_api::maintenance::{RepositoryMaintenance, TakeoverPolicy};
use holdfast_api::repository::Mode;
use holdfast_api::shared::RepositoryRef;
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_api::{
    Maintenance, MaintenanceSpec, RepositoryReplication, RepositorySpec, Snapshot, SnapshotPolicy,
};
use holdfast_api::{conditions as c, names};
use holdfast_core::command::Command;
use holdfast_core::reasons::Reason;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeSpec;
use kube::{Resource as _, ResourceExt as _};

use super::kubectl::{self, delete, describe, edit, patch};
use super::{Context, word_or};
use crate::client::any_object::AnyObject;
use crate::client::object_name::ObjectName;
use crate::client::patch::MergePatch;
use crate::diagnosis::Step;
use crate::diagnosis::inventory::Inventory;

const TAKEOVER_NOTE: &str = "only if the other client no longer exists";
pub const COPY_ADVICE: &str = "the off-site copy may hold the backups; see docs/replication.md";
const CHECK_STORAGE_NOTE: &str = "first check that spec.backend is right, and that the storage is mounted";
/// How many characters of a damaged repository's unique ID are in the name and location of its replacement.
const SUFFIX_LENGTH: usize = 6;

/// The command that takes over the maintenance of `repository`.
pub fn take_over(repository: &ObjectName) -> Step {
    let spec = RepositorySpec {
        maintenance: Some(RepositoryMaintenance::default()),
        ..RepositorySpec::default()
    };
    let force = MergePatch::of_spec(&spec, |spec| {
        spec.maintenance.get_or_insert_default().takeover_policy = Some(TakeoverPolicy::Force);
    });
    patch(repository, &force, TAKEOVER_NOTE)
}

/// When damage was last found in the repository. `None` unless damage is known.
fn damage_found_at(repository: &AnyObject) -> Option<Timestamp> {
    c::get(repository.conditions(), c::DAMAGE_FOUND).map(|found| found.last_transition_time.0)
}

/// Whether the repository is unusable for this reason.
fn has_failed_with(repository: &AnyObject, reason: Reason) -> bool {
    c::get(repository.conditions(), c::READY).is_some_and(|ready| ready.reason == reason)
}

/// Whether `reference`, in an object of `namespace`, names the repository.
fn refers_to(reference: &RepositoryRef, namespace: Option<&str>, repository: &AnyObject) -> bool {
    ObjectName::repository(reference, namespace) == repository.object_name()
}

fn uses(policy: &AnyObject, repository: &AnyObject) -> bool {
    let namespace = policy.meta().namespace.as_deref();
    let mut references = policy
        .get::<SnapshotPolicy>()
        .into_iter()
        .flat_map(|policy| policy.spec.repository_refs());
    references.any(|reference| refers_to(reference, namespace, repository))
}

/// A replication of `source` whose destination no repository object uses.
pub fn unconnected_copy<'a>(all: &'a Inventory, source: &AnyObject) -> Option<&'a RepositoryReplication> {
    all.iter::<RepositoryReplication>().find(|copy| {
        let mut repositories = all.objects.iter().filter_map(AnyObject::repository_spec);
        refers_to(&copy.spec.source_ref, copy.namespace().as_deref(), source)
            && !repositories.any(|spec| spec.backend.storage().overlaps(copy.spec.destination.storage()))
    })
}

fn verify(policy: &AnyObject, note: &str) -> Step {
    Step::new(Command::new("verify").object(&policy.object_name()), note)
}

fn policies_using<'a>(inventory: &'a Inventory, repository: &AnyObject) -> Vec<&'a AnyObject> {
    inventory
        .objects
        .iter()
        .filter(|policy| uses(policy, repository))
        .collect()
}

/// The policies whose backups nobody has checked since damage was found in the repository. Without any, the
/// repository's `DamageFound` condition only repeats other findings.
pub fn unverified_policies<'a>(inventory: &'a Inventory, repository: &AnyObject) -> Vec<&'a AnyObject> {
    let Some(found_at) = damage_found_at(repository) else {
        return Vec::new();
    };
    if repository.has_failed() {
        return Vec::new();
    }

    let mut policies = policies_using(inventory, repository);
    policies.retain(|policy| needs_verification(policy, found_at));
    policies
}

/// Whether the policy has backups that are not known to be damaged, and were not verified since damage was `found_at`.
fn needs_verification(policy: &AnyObject, found_at: Timestamp) -> bool {
    let Some(status) = policy
        .get::<SnapshotPolicy>()
        .and_then(|policy| policy.status.as_ref())
    else {
        return false;
    };

    let verified = c::get(policy.conditions(), c::VERIFIED);
    let is_damaged = verified.is_some_and(|verified| verified.reason == Reason::SnapshotsDamaged);
    !is_damaged
        && status.last_successful_snapshot.is_some()
        && status.last_verified.is_none_or(|time| time < found_at)
}

impl Context<'_> {
    pub(super) fn retain_volume(&self) -> Step {
        let pvc = word_or(self.storage().pvc_name(), "NAME");
        let namespace = self.namespace;
        let volume = format!("pv $(kubectl get pvc {pvc} -n {namespace} -o jsonpath={{.spec.volumeName}})");
        let retain = MergePatch::of_spec(&PersistentVolumeSpec::default(), |spec| {
            spec.persistent_volume_reclaim_policy = Some("Retain".to_owned());
        });
        patch(volume, &retain, "keeps the volume")
    }

    pub(super) fn enable_maintenance(&self) -> Step {
        let enable = MergePatch::of_spec(&RepositorySpec::default(), |spec| {
            spec.maintenance = Some(RepositoryMaintenance {
                enabled: true,
                ..Default::default()
            });
        });
        patch(
            &self.this,
            &enable,
            "only if no other client maintains the repository",
        )
    }

    pub(super) fn remove_maintenance(&self) -> Vec<Step> {
        let list = format!("kubectl get maintenances.{} -A", names::GROUP);
        vec![
            Step::new(list, "each repository needs exactly one, in its own namespace"),
            delete(&self.this, "keeps all backups"),
        ]
    }

    /// Whether `object` is a Maintenance that a user created, and that reports the problem or is for the repository that does.
    fn is_unmanaged_maintenance(&self, object: &AnyObject) -> bool {
        object.get::<Maintenance>().is_some_and(|maintenance| {
            let namespace = maintenance.metadata.namespace.as_deref();
            !maintenance.is_managed()
                && (object.object_name() == self.this
                    || refers_to(&maintenance.spec.repository, namespace, self.object))
        })
    }

    /// The operator reverts a change to the Maintenance that it created, so the repository is patched instead.
    pub(super) fn force_takeover(&self) -> Step {
        let mut objects = self.index.inventory.objects.iter();
        let Some(maintenance) = objects.find(|object| self.is_unmanaged_maintenance(object)) else {
            return take_over(&self.repository);
        };

        let force = MergePatch::of_spec(&MaintenanceSpec::default(), |spec| {
            spec.ownership.get_or_insert_default().takeover_policy = TakeoverPolicy::Force;
        });
        patch(maintenance.object_name(), &force, TAKEOVER_NOTE)
    }

    /// Only the repository's own finding offers to start again, because the storage may be back since a run failed. It does
    /// not while a copy may have the backups.
    pub(super) fn create_repository(&self) -> Vec<Step> {
        let repository = &self.repository;
        if let Some(copy) = unconnected_copy(self.index.inventory, self.object) {
            let show = describe(ObjectName::of(copy), COPY_ADVICE);
            let switch = edit(
                repository,
                "set spec.backend to that destination, if it has backups",
            );
            return vec![describe(repository, CHECK_STORAGE_NOTE), show, switch];
        }

        let status = self.repository_object().and_then(AnyObject::repository_status);
        let Some(unique_id) = status.and_then(|status| status.unique_id.as_ref()) else {
            let note = "correct spec.engine or spec.backend, such as the last slash of a prefix, or set spec.create.enabled for a new repository";
            return vec![edit(repository, note)];
        };
        if !self.object.is_repository() {
            return vec![describe(repository, "fix the repository first")];
        }

        let scope = kubectl::scope(self.this.namespace.as_deref());
        let lost = format!(
            r#"kubectl get kopiasnap {scope} -o jsonpath='{{range .items[?(@.status.resolved.uniqueId=="{}")]}}{{.metadata.name}} -n {{.metadata.namespace}}{{"\n"}}{{end}}' | xargs -r -L1"#,
            word_or(Some(unique_id), "UNIQUE-ID")
        );
        let keep = MergePatch::annotation(names::SKIP_SNAPSHOT_CLEANUP, true);
        let fresh = copy(
            repository,
            &MergePatch::of_spec(&RepositorySpec::default(), allow_creation),
        );

        vec![
            describe(repository, CHECK_STORAGE_NOTE),
            Step::new(
                format!("{lost} kubectl patch kopiasnap --type=merge -p '{keep}'"),
                "only if the backups are gone for good, and no off-site copy has them",
            ),
            Step::new(
                format!("{lost} kubectl delete kopiasnap"),
                "removes their objects, and nothing from the storage",
            ),
            Step::new(
                format!("{fresh} | kubectl replace --force -f -"),
                "starts a new repository in the same place",
            ),
        ]
    }

    /// A backup repairs what the PVC still has. Once that has been tried, only a new repository ends the damage.
    pub(super) fn repair_damage(&self) -> Vec<Step> {
        if self.object.is_repository() {
            let unverified = unverified_policies(self.index.inventory, self.object);
            if !unverified.is_empty() {
                let note = "reads all of its backups";
                return unverified
                    .into_iter()
                    .map(|policy| verify(policy, note))
                    .collect();
            }
            return self
                .start_new_repository(self.object, &policies_using(self.index.inventory, self.object));
        }

        let Some(policy) = self.index.get(&self.policy) else {
            return self.read_logs();
        };

        let mut all = self
            .index
            .inventory
            .objects
            .iter()
            .filter(|object| object.is_repository());
        if let Some(repository) = all.find(|repository| self.is_beyond_repair(policy, repository)) {
            return self.start_new_repository(repository, &[policy]);
        }

        let backup = Command::new("backup").object(&policy.object_name());
        vec![
            Step::new(backup, "uploads the damaged data that the PVC still has"),
            verify(policy, "clears this error if that has repaired every backup"),
        ]
    }

    /// Whether the policy uses the repository, and another backup would not end its damage.
    fn is_beyond_repair(&self, policy: &AnyObject, repository: &AnyObject) -> bool {
        uses(policy, repository)
            && (has_failed_with(repository, Reason::SnapshotsDamaged)
                || self.repair_has_failed(policy, repository))
    }

    /// Whether a backup of the policy failed because of the repository's damage, or damage was found again after it.
    fn repair_has_failed(&self, policy: &AnyObject, repository: &AnyObject) -> bool {
        let Some(found_at) = damage_found_at(repository) else {
            return false;
        };

        let first_found_at = c::get(policy.conditions(), c::VERIFIED)
            .filter(|verified| verified.reason == Reason::SnapshotsDamaged)
            .map(|verified| verified.last_transition_time.0);

        let namespace = policy.meta().namespace.as_deref();
        let mut backups = self.index.inventory.objects.iter().filter(|object| {
            object.kind.is::<Snapshot>()
                && object.meta().namespace.as_deref() == namespace
                && object.policy_name() == policy.meta().name.as_deref()
                && object
                    .repository_ref()
                    .is_some_and(|used| refers_to(used, namespace, repository))
        });

        backups.any(|backup| {
            let is_later = backup
                .started()
                .zip(first_found_at)
                .is_some_and(|(started, found)| started >= found);
            if backup
                .failure()
                .is_some_and(|failure| failure.class == Reason::SnapshotsDamaged)
            {
                return is_later || backup.object_name() == self.this;
            }

            is_later
                && backup.snapshot_phase() == Some(SnapshotPhase::Succeeded)
                && backup.started().is_none_or(|started| started < found_at)
        })
    }

    /// Copies the repository object to a location next to its own, and moves the policies there.
    fn start_new_repository(&self, old: &AnyObject, policies: &[&AnyObject]) -> Vec<Step> {
        let from = old.object_name();
        let unique_id = old
            .repository_status()
            .and_then(|status| status.unique_id.as_ref());
        let Some((spec, unique_id)) = old.repository_spec().zip(unique_id) else {
            return vec![edit(
                &from,
                "set spec.backend to an intact copy or to an empty location",
            )];
        };
        if policies.is_empty() {
            return vec![delete(&from, "if no policy uses it. The storage keeps its data")];
        }

        // Every policy of the repository gets the same new one, and no other object has its name.
        let suffix: String = unique_id
            .chars()
            .filter(char::is_ascii_alphanumeric)
            .take(SUFFIX_LENGTH)
            .collect();
        let name = format!("{}-{}", old.name_any(), suffix.to_lowercase());
        let namespace = old.meta().namespace.as_deref();
        let to = ObjectName::with_kind(&old.kind.name, names::GROUP, namespace, &name);

        let mut without_creation = spec.clone();
        without_creation.create = None;
        let changes = MergePatch::of_spec(&without_creation, |spec| {
            allow_creation(spec);
            relocate(&mut spec.backend, &suffix);
        });
        let renamed = changes.into_copy_named(&name);

        let note = "starts a new repository and keeps the old one. Record the new location, because a recovery needs it";
        let mut commands = vec![Step::new(
            format!("{} | kubectl apply -f -", copy(&from, &renamed)),
            note,
        )];

        for policy in policies {
            let Some(SnapshotPolicy { spec, .. }) = policy.get() else {
                continue;
            };
            let argument = policy.object_name();
            let moved = MergePatch::of_spec(spec, |spec| {
                for reference in spec.repository.iter_mut().chain(&mut spec.repositories) {
                    if refers_to(reference, policy.meta().namespace.as_deref(), old) {
                        reference.name.clone_from(&name);
                    }
                }
            });

            commands.push(once_ready(&to, patch(&argument, &moved, "")));
            commands.push(Command::new("backup").object(&argument).into());
            commands.push(verify(policy, "clears this error"));
        }

        // Other namespaces may use a ClusterRepository, and this user may not see their policies.
        if namespace.is_some() && policies.len() == policies_using(self.index.inventory, old).len() {
            let read_only =
                MergePatch::of_spec(&RepositorySpec::default(), |spec| spec.mode = Mode::ReadOnly);
            let stop = patch(&from, &read_only, "stops the old repository's maintenance");
            commands.push(once_ready(&to, stop));
        }

        commands
    }
}

/// Makes the command wait until the repository is ready.
fn once_ready(repository: &ObjectName, step: Step) -> Step {
    Step {
        line: format!(
            "kubectl wait {repository} --for=condition=Ready --timeout=5m && {}",
            step.line
        ),
        ..step
    }
}

/// The start of a pipeline that prints the object with the changes.
fn copy(object: &ObjectName, changes: &MergePatch) -> String {
    format!("kubectl get {object} -o json | kubectl patch --local -f - --type=merge -p '{changes}' -o json")
}

fn allow_creation(spec: &mut RepositorySpec) {
    spec.create.get_or_insert_default().enabled = true;
}

/// Changes the last directory of the location. The root of a bucket or volume has no room next to it, and gets a
/// placeholder, as does a location that is not safe to paste.
fn relocate(backend: &mut Backend, suffix: &str) {
    if let Some(s3) = &mut backend.s3 {
        relocate_in_bucket(&mut s3.bucket, &mut s3.prefix, suffix);
    } else if let Some(gcs) = &mut backend.gcs {
        relocate_in_bucket(&mut gcs.bucket, &mut gcs.prefix, suffix);
    } else if let Some(azure) = &mut backend.azure {
        relocate_in_bucket(&mut azure.container, &mut azure.prefix, suffix);
    } else if let Some(sftp) = &mut backend.sftp {
        sftp.path = sibling(&sftp.path, suffix).unwrap_or_else(|| "NEW-PATH".to_owned());
    } else if let Some(web_dav) = &mut backend.web_dav {
        // kopia does not create a collection.
        "NEW-URL".clone_into(&mut web_dav.url);
    } else if let Some(filesystem) = &mut backend.filesystem {
        if let Some(next) = sibling(&filesystem.path, suffix) {
            filesystem.path = next;
        } else if let Some(pvc) = &mut filesystem.volume.pvc {
            "NEW-PVC".clone_into(&mut pvc.name);
        } else if let Some(nfs) = &mut filesystem.volume.nfs {
            "NEW-EXPORT".clone_into(&mut nfs.path);
        }
    }
}

fn relocate_in_bucket(bucket: &mut String, prefix: &mut String, suffix: &str) {
    // kopia treats a prefix without a final slash as the start of a name, which would include its sibling.
    match sibling(prefix, suffix) {
        Some(next) if prefix.ends_with('/') => *prefix = next,
        Some(_) | None => "NEW-BUCKET".clone_into(bucket),
    }
}

/// Appends `suffix` to the last directory of `path`. `None` for the root, and for a path that is not safe to paste.
fn sibling(path: &str, suffix: &str) -> Option<String> {
    let directory = path.trim_end_matches('/');
    let is_safe = directory
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "/-_.:".contains(c));
    if directory.is_empty() || !is_safe {
        return None;
    }

    Some(format!("{directory}-{suffix}{}", &path[directory.len()..]))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::diagnosis::checks;
    use crate::diagnosis::inventory::Inventory;
    use crate::diagnosis::inventory::tests::{condition, now};

    fn condition_on(day: u8, kind: &str, status: &str, reason: &str) -> Value {
        let mut found = condition(kind, status, reason, "");
        found["lastTransitionTime"] = json!(format!("2026-03-{day:02}T12:00:00Z"));
        found
    }

    /// Policy `app` and its repository `vault`, each with one condition.
    fn inventory(prefix: &str, of_repository: Value, of_policy: Value) -> Inventory {
        let mut inventory = Inventory::default();
        let s3 = json!({ "bucket": "b", "prefix": prefix, "auth": { "secretRef": { "name": "keys" } } });
        let status = json!({ "uniqueId": "abcdef12", "conditions": [of_repository] });
        inventory.insert(
            "Repository",
            "vault",
            1,
            json!({ "backend": { "s3": s3 } }),
            status,
        );
        inventory.insert_policy(&["db"]);
        inventory.objects[1].edit(|policy| {
            policy["status"] = json!({ "lastSuccessfulSnapshot": now(), "conditions": [of_policy] });
        });
        inventory
    }

    fn commands(inventory: &Inventory, reason: &str) -> String {
        let findings = checks::all(inventory, now()).into_iter();
        let found = findings.filter(|finding| finding.reason.to_string() == reason);
        found
            .flat_map(|finding| finding.commands)
            .map(|step| step.to_string())
            .collect::<Vec<_>>()
            .join("\n")
    }

    #[test]
    fn new_repository_is_offered_only_after_a_backup_has_not_repaired_the_damage() {
        for (prefix, location) in [
            ("shop/", r#""prefix":"shop-abcdef/""#),
            ("", "NEW-BUCKET"),
            ("shop", "NEW-BUCKET"),
            ("a'evil/", "NEW-BUCKET"),
        ] {
            let found = condition_on(12, "DamageFound", "True", "SnapshotsDamaged");
            let mut inventory = inventory(
                prefix,
                found,
                condition_on(10, "Verified", "False", "SnapshotsDamaged"),
            );
            inventory.insert_backup("db", 9, true);
            let first = commands(&inventory, "SnapshotsDamaged");
            assert!(
                first.starts_with("kubectl holdfast backup ") && first.lines().count() == 2,
                "{first}"
            );
            assert_eq!(commands(&inventory, "DamageFound"), "");

            inventory.insert_backup("db", 11, true);
            let second = commands(&inventory, "SnapshotsDamaged");
            assert!(
                second.contains(location) && second.contains("/vault-abcdef "),
                "{second}"
            );
            assert!(!second.contains("delete") && !second.contains("evil"), "{second}");
        }
    }

    #[test]
    fn damage_that_a_restore_found_asks_for_a_verification() {
        let found = condition_on(12, "DamageFound", "True", "SnapshotsDamaged");
        let inventory = inventory("", found, condition_on(10, "Verified", "True", "Succeeded"));
        assert!(commands(&inventory, "DamageFound").starts_with("kubectl holdfast verify "));
    }

    #[test]
    fn takeover_patches_the_object_that_the_operator_does_not_revert() {
        let idle = condition_on(12, "MaintenanceConfigured", "False", "TakeoverRequired");
        let mut inventory = inventory("", idle, condition_on(10, "Ready", "True", "AsExpected"));
        let managed = commands(&inventory, "TakeoverRequired");
        assert!(
            managed.contains(r#"{"maintenance":{"takeoverPolicy":"Force"}}"#),
            "{managed}"
        );
        let spec = json!({ "repository": { "name": "vault" } });
        inventory.insert("Maintenance", "own", 1, spec, json!({}));
        let remedies = commands(&inventory, "TakeoverRequired");
        assert!(
            remedies.contains("/own ") && remedies.contains(r#"{"ownership":"#),
            "{remedies}"
        );
    }
}
