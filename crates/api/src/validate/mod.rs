//! The same refusals as in the API server, for objects that got past it (older definitions, a restored etcd).
//!
//! **Promises.** Specs are taken apart without `..`, so a new field does not compile unseen. An empty answer
//! means the operator acts on every field that is set.

mod backend;
mod maintenance;
mod mover;
mod policy;
mod repository;
mod restore;
mod schedule;

pub use maintenance::maintenance;
pub use policy::policy;
pub use repository::{cluster_repository, repository};
pub use restore::restore;
pub use schedule::{schedule, snapshot};

use crate::shared::{AdoptionMode, LabelOperator, LabelRequirement, LabelSelector, NotYet};
use crate::snapshot::FailurePolicy;
use crate::unsupported::Unsupported;

/// One refusal: begins with the field's path, ends with what to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal(pub String);

impl std::fmt::Display for Refusal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

#[derive(Default)]
struct Refusals(Vec<Refusal>);

impl Refusals {
    fn say(&mut self, text: impl Into<String>) {
        self.0.push(Refusal(text.into()));
    }

    /// Refuses a field of the table when it is set.
    fn not_yet(&mut self, table: &[Unsupported], path: &str, value: Option<&NotYet>) {
        if value.is_some() {
            self.not_supported(table, path);
        }
    }

    /// The same for one that is known to be set.
    fn not_supported(&mut self, table: &[Unsupported], path: &str) {
        match table.iter().find(|u| u.path() == path) {
            Some(row) => self.say(row.message()),
            None => self.say(format!(
                "{path} is not supported by this release: remove the field"
            )),
        }
    }
}

fn selector_into(no: &mut Refusals, path: &str, selector: &LabelSelector) {
    let LabelSelector {
        match_labels: _,
        match_expressions,
    } = selector;
    for LabelRequirement {
        key: _,
        operator,
        values,
    } in match_expressions
    {
        let needs = match operator {
            LabelOperator::In | LabelOperator::NotIn => true,
            LabelOperator::Exists | LabelOperator::DoesNotExist => false,
            LabelOperator::Unknown => {
                no.say(format!(
                    "{path}.matchExpressions[].operator has a value of a newer release: update Holdfast"
                ));
                continue;
            }
        };
        if needs == values.is_empty() {
            no.say(format!(
                "{path}.matchExpressions[].values is for operators In and NotIn, which need it"
            ));
        }
    }
}

fn adoption_into(no: &mut Refusals, at: &str, mode: Option<AdoptionMode>) {
    match mode {
        None | Some(AdoptionMode::Adopt | AdoptionMode::Ignore) => {}
        Some(AdoptionMode::Unknown) => {
            no.say(format!("{at} has a value of a newer release: update Holdfast"))
        }
    }
}

/// A reference that spells out a namespace: only the object's own. The definitions cannot compare the two. `own` is absent
/// where it is not known, as in a manifest that does not say it.
fn own_namespace_into(no: &mut Refusals, at: &str, named: Option<&str>, own: Option<&str>) {
    if let (Some(named), Some(own)) = (named, own)
        && named != own
    {
        no.say(format!(
            "{at}.namespace is {named}, and this object is in {own}: a reference to another namespace is not supported by this release, put the two into one"
        ));
    }
}

fn failure_policy_into(no: &mut Refusals, table: &[Unsupported], at: &str, policy: Option<&FailurePolicy>) {
    let Some(FailurePolicy {
        backoff_limit: _,
        active_deadline_seconds: _,
        pod_startup_deadline_seconds,
    }) = policy
    else {
        return;
    };
    let path = format!("{at}.podStartupDeadlineSeconds");
    no.not_yet(table, &path, pod_startup_deadline_seconds.as_ref());
}

/// A whole number above zero with a suffix that Kubernetes knows, or none.
fn is_size(text: &str) -> bool {
    let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let suffix = &text[digits.len()..];
    let known = ["", "Ki", "Mi", "Gi", "Ti", "Pi", "k", "M", "G", "T", "P"];
    known.contains(&suffix)
        && !digits.is_empty()
        && !digits.starts_with('0')
        && digits.bytes().all(|b| b.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy::SnapshotPolicySpec;
    use crate::repository::{ClusterRepositorySpec, RepositorySpec};
    use crate::unsupported::{self, Shape};
    use serde_json::{Value, json};

    /// Sets `path` in a valid object and returns what the validator says.
    pub(super) fn with(base: &Value, path: &str, value: Value) -> Value {
        let mut object = base.clone();
        let mut node = &mut object;
        for part in path.split('.').skip(1) {
            let (name, item) = (part.trim_end_matches("[]"), part.ends_with("[]"));
            if node.get(name).is_none() || node[name].is_null() {
                node[name] = json!({});
            }
            node = &mut node[name];
            if item {
                node = &mut node[0];
            }
        }
        *node = value;
        object
    }

    #[test]
    fn identities_and_copies_of_credentials_are_judged_by_their_words() {
        let said = |spec: Value| -> Vec<String> {
            let spec: SnapshotPolicySpec = serde_json::from_value(spec).expect("decodes");
            policy(&spec).into_iter().map(|refusal| refusal.0).collect()
        };
        let base = json!({
            "repository": { "kind": "ClusterRepository", "name": "r" }, "sources": [{ "pvc": { "name": "c" } }],
            "credentialProjection": { "enabled": true }, "identity": { "username": "Ops Team", "hostname": "shop.lab" },
        });
        assert_eq!(said(base.clone()), Vec::<String>::new());
        for (path, value, sentence) in [
            (
                "spec.identity.username",
                json!("a@b"),
                crate::crd::rules::USERNAME,
            ),
            (
                "spec.identity.hostname",
                json!("a\tb"),
                crate::crd::rules::HOSTNAME,
            ),
            (
                "spec.repository.kind",
                json!("Repository"),
                crate::crd::rules::PROJECTION,
            ),
        ] {
            assert_eq!(said(with(&base, path, value)), [sentence]);
        }
        let repository = |defaults: Value| -> Vec<String> {
            let spec = json!({
                "backend": { "filesystem": { "volume": { "pvc": { "name": "c" } } } },
                "encryption": { "passwordSecretRef": { "name": "s" } }, "identityDefaults": defaults,
            });
            let spec: RepositorySpec = serde_json::from_value(spec).expect("decodes");
            super::repository(&spec)
                .into_iter()
                .map(|refusal| refusal.0)
                .collect()
        };
        let good = json!({ "usernameExpr": "namespace + '-' + policyName", "hostnameExpr": "namespace" });
        assert_eq!(repository(good), Vec::<String>::new());
        // Where it does nothing it is refused: a host name is said by an expression, and none names it.
        for (username, hostname, does) in [
            (None, None, true),
            (Some("policyName"), None, true),
            (None, Some("namespace + '.' + cluster"), true),
            (Some("policyName + cluster"), Some("namespace"), true),
            (None, Some("namespace"), false),
            (Some("labels.cluster"), Some("'cluster'"), false),
        ] {
            let defaults = json!({ "usernameExpr": username, "hostnameExpr": hostname, "cluster": "lab" });
            let said = repository(defaults.clone());
            let refused = said
                .iter()
                .any(|no| no.starts_with("spec.identityDefaults.cluster has no effect"));
            assert_eq!(
                (said.len(), refused),
                if does { (0, false) } else { (1, true) },
                "{said:?}"
            );
            let cluster: ClusterRepositorySpec = serde_json::from_value(json!({
                "backend": { "filesystem": { "volume": { "pvc": { "name": "c" } } } },
                "encryption": { "passwordSecretRef": { "name": "s", "namespace": "n" } },
                "identityDefaults": defaults, "allowedNamespaces": { "list": ["a"] },
            }))
            .expect("decodes");
            assert_eq!(
                super::cluster_repository(&cluster),
                [],
                "there it says which host names are a namespace's"
            );
        }
        assert_eq!(
            repository(json!({ "cluster": "Lab.one" })),
            [crate::crd::rules::CLUSTER]
        );
        let bad = repository(json!({ "usernameExpr": "namespace +", "hostnameExpr": "host" }));
        assert!(
            bad[0].starts_with("spec.identityDefaults.hostnameExpr names host"),
            "{bad:?}"
        );
        assert!(
            bad[1].starts_with("spec.identityDefaults.usernameExpr is not CEL"),
            "{bad:?}"
        );
    }

    fn check<T: serde::de::DeserializeOwned>(
        base: &Value,
        table: &[Unsupported],
        validate: impl Fn(&T) -> Vec<Refusal>,
    ) {
        let good: T = serde_json::from_value(base.clone()).expect("valid");
        assert_eq!(validate(&good), vec![], "the base object must be accepted");
        for row in table {
            let mut base = base.clone();
            if row.parent.starts_with("spec.backend.s3") {
                base["backend"] = json!({ "s3": { "bucket": "b", "auth": {} } });
            }
            if row.field == "timezone" {
                base = with(&base, row.parent, json!({ "cron": "0 3 * * *" }));
            }
            let value = match row.shape {
                Shape::Object => json!({ "x": 1 }),
                Shape::Objects => json!([{ "x": 1 }]),
                Shape::Strings => json!(["x"]),
                Shape::String => json!("x"),
                Shape::Integer => json!(1),
                Shape::Boolean => json!(true),
            };
            let bad: T = serde_json::from_value(with(&base, &row.path(), value)).expect("decodes");
            assert_eq!(validate(&bad), vec![Refusal(row.message())], "{}", row.path());
        }
    }

    #[test]
    fn every_row_of_the_table_is_refused_by_its_name() {
        let repo = json!({
            "engine": "Kopia",
            "backend": {"filesystem": {"path": "/", "volume": {"pvc": {"name": "repo"}}}},
            "encryption": {"passwordSecretRef": {"name": "s"}},
        });
        check(&repo, unsupported::REPOSITORY, repository);
        let mut cluster = repo;
        cluster["encryption"]["passwordSecretRef"]["namespace"] = json!("holdfast-system");
        cluster["allowedNamespaces"] = json!({"selector": {"matchLabels": {"a": "b"}}});
        check(&cluster, unsupported::REPOSITORY, cluster_repository);
        check(&cluster, unsupported::CLUSTER_REPOSITORY, cluster_repository);
        let p = json!({"repository": {"name": "r"}, "sources": [{"pvc": {"name": "data"}}]});
        check(&p, unsupported::POLICY, policy);
        let s = json!({"policyRef": {"name": "p"}, "schedule": {"cron": "0 * * * *"}});
        check(&s, unsupported::SCHEDULE, |s| schedule(s, None));
        check(&json!({"policyRef": {"name": "p"}}), unsupported::SNAPSHOT, |s| {
            snapshot(s, None)
        });
        let m = json!({ "repository": { "name": "r" } });
        check(&m, unsupported::MAINTENANCE, maintenance);
        for (base, other) in [
            (restore_from("snapshotRef", "pvcRef"), ["fromPolicy", "pvcRef"]),
            (restore_from("fromPolicy", "pvcRef"), ["snapshotRef", "pvcRef"]),
            (restore_from("identity", "populator"), ["Ref", "fromPolicy"]),
        ] {
            let rows = unsupported::RESTORE.iter().copied();
            let rows = rows.filter(|row| {
                let in_other = other.iter().any(|o| row.parent.contains(o));
                !in_other || row.parent == "spec.target.pvcRef" && base["target"]["pvcRef"].is_object()
            });
            let rows: Vec<Unsupported> = rows.collect();
            check(&base, &rows, |r| restore(r, None));
        }
    }

    /// A Restore that is accepted.
    pub(super) fn restore_from(source: &str, target: &str) -> Value {
        let mut spec = match source {
            "snapshotRef" => json!({ "source": { "snapshotRef": { "name": "s" } } }),
            "fromPolicy" => json!({ "source": { "fromPolicy": { "name": "p" } } }),
            _ => json!({
                "source": { "identity": { "username": "p", "hostname": "n" } },
                "repository": { "name": "r" },
            }),
        };
        spec["target"] = match target {
            "pvc" => json!({ "pvc": { "name": "c" } }),
            "pvcRef" => json!({ "pvcRef": { "name": "c" } }),
            _ => json!({ "populator": {} }),
        };
        spec
    }

    #[test]
    fn a_reference_may_spell_out_the_own_namespace_and_no_other() {
        let said = |kind: &str, spec: Value, own: Option<&str>| {
            let read = |spec| serde_json::from_value(spec).expect("decodes");
            let refusals = match kind {
                "Snapshot" => snapshot(&read(spec), own),
                "SnapshotSchedule" => schedule(&serde_json::from_value(spec).expect("decodes"), own),
                _ => restore(&serde_json::from_value(spec).expect("decodes"), own),
            };
            refusals.into_iter().map(|r| r.0).collect::<Vec<_>>()
        };
        let named = json!({ "name": "x", "namespace": "apps" });
        let to = json!({ "pvcRef": { "name": "x" } });
        for (kind, spec, at) in [
            ("Snapshot", json!({ "policyRef": named }), "spec.policyRef"),
            (
                "SnapshotSchedule",
                json!({ "policyRef": named, "schedule": { "cron": "0 3 * * *" } }),
                "spec.policyRef",
            ),
            (
                "Restore",
                json!({ "source": { "snapshotRef": named }, "target": to }),
                "spec.source.snapshotRef",
            ),
            (
                "Restore",
                json!({ "source": { "fromPolicy": named }, "target": to }),
                "spec.source.fromPolicy",
            ),
            (
                "Restore",
                json!({ "source": { "fromPolicy": { "name": "x" } }, "target": { "pvcRef": named } }),
                "spec.target.pvcRef",
            ),
        ] {
            assert_eq!(said(kind, spec.clone(), Some("apps")), [""; 0], "{at}");
            assert_eq!(said(kind, spec.clone(), None), [""; 0], "{at}");
            let refused = said(kind, spec, Some("shop"));
            assert!(
                refused[0].starts_with(&format!("{at}.namespace is apps")),
                "{refused:?}"
            );
        }
    }
}
