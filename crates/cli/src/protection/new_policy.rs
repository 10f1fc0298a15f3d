//! The parts of a new SnapshotPolicy that `protect` and `restore --all` choose in the same way.

use anyhow::Result;
use holdfast_api::policy::{PolicySource, PvcSelector, Retention};
use holdfast_api::restore::{FromPolicy, Populator};
use holdfast_api::shared::{LabelSelector, LocalRef};
use holdfast_api::source_options::{Compression, Files};
use holdfast_api::verification::Verification;
use holdfast_api::{Restore, RestoreSpec, SnapshotPolicy, SnapshotPolicySpec};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

use crate::backups::retention::short_name;
use crate::backups::runs;
use crate::client::objects;

/// The settings of a new policy that no flag changes.
pub fn fixed_settings() -> SnapshotPolicySpec {
    SnapshotPolicySpec {
        compression: Some(Compression {
            compressor: Some("zstd".to_owned()),
            ..Compression::default()
        }),
        // Kopiur and older operators would omit directories such as `.venv`.
        files: Some(Files {
            ignore_cache_dirs: Some(false),
            ..Files::default()
        }),
        verification: Some(Verification::weekly()),
        ..SnapshotPolicySpec::default()
    }
}

/// The values of `protect --keep` for these rules, such as `daily=7`.
pub fn keep_arguments(retention: &Retention) -> Vec<String> {
    let rules = retention.counts().into_iter().filter_map(|(field, count)| {
        let period = short_name(field);
        Some(format!("{period}={}", count?))
    });
    rules.collect()
}

/// The sources for `pvcs`. Uses each selector, so that later replicas are backed up too, unless it also matches another
/// one of `all` PVCs.
pub fn sources(
    selectors: impl IntoIterator<Item = LabelSelector>,
    pvcs: &[&PersistentVolumeClaim],
    all: &[PersistentVolumeClaim],
) -> Vec<PolicySource> {
    let mut named = pvcs.to_vec();
    let mut selected = Vec::new();
    for label_selector in selectors
        .into_iter()
        .filter(|selector| selects_only(selector, pvcs, all))
    {
        if named
            .extract_if(.., |pvc| label_selector.selects(pvc.labels()))
            .count()
            > 0
        {
            selected.push(PolicySource {
                pvc_selector: Some(PvcSelector {
                    label_selector,
                    namespace_selector: None,
                }),
                ..PolicySource::default()
            });
        }
    }

    let named = named.into_iter().map(|pvc| PolicySource {
        pvc: Some(LocalRef { name: pvc.name_any() }),
        ..PolicySource::default()
    });
    named.chain(selected).collect()
}

fn selects_only(
    selector: &LabelSelector,
    pvcs: &[&PersistentVolumeClaim],
    all: &[PersistentVolumeClaim],
) -> bool {
    let mut matching = all.iter().filter(|pvc| selector.selects(pvc.labels()));
    matching.all(|pvc| pvcs.contains(&pvc))
}

/// The Restore that fills the policy's PVCs when they are created again.
pub fn populator(policy: &SnapshotPolicy) -> Result<Restore> {
    let name = policy.name_any();
    let mut spec = RestoreSpec {
        repository: policy.spec.repositories.first().cloned(),
        credential_projection: policy.spec.credential_projection.clone(),
        ..RestoreSpec::default()
    };
    spec.source.from_policy = Some(FromPolicy {
        name: name.clone(),
        ..FromPolicy::default()
    });
    spec.target.populator = Some(Populator {});

    let restore = Restore {
        metadata: objects::metadata(&policy.namespace().unwrap_or_default(), &name),
        spec,
        status: None,
    };
    runs::validate(&restore)?;
    Ok(restore)
}
