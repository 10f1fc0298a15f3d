//! Chooses the CPU and memory of a repository's Jobs (`spec.moverDefaults.resources`).

use anyhow::Result;
use holdfast_api::RepositorySpec;
use holdfast_api::mover::MoverResources;
use holdfast_quota_core::amount;
use k8s_openapi::api::core::v1::{LimitRange, ResourceQuota};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use crate::client::connect::Connection;
use crate::client::patch::MergePatch;
use crate::client::{failure, objects};

const MI: i64 = 1 << 20;

/// A compute resource. Amounts are in millicores or in MiB.
struct Compute {
    name: &'static str,
    suffix: &'static str,
    /// The size of one unit of the amounts, in thousandths of a core or a byte.
    millis: i64,
    /// Small, so that a mover fits on the node of its application.
    request: i64,
    /// The limit to suggest if a ResourceQuota requires one, and the least that it is lowered to for a small quota.
    limit: i64,
    min_limit: i64,
}

const RESOURCES: [Compute; 2] = [
    Compute {
        name: "cpu",
        suffix: "m",
        millis: 1,
        request: 50,
        limit: 1000,
        min_limit: 100,
    },
    // The limits follow `docs/movers.md#choose-a-memory-limit`.
    Compute {
        name: "memory",
        suffix: "Mi",
        millis: MI * 1000,
        request: 128,
        limit: 1024,
        min_limit: 512,
    },
];

impl Compute {
    fn quantity(&self, amount: i64) -> IntOrString {
        IntOrString::String(format!("{amount}{}", self.suffix))
    }

    fn amount(&self, quantity: &str) -> Option<i64> {
        Some(amount::millis(quantity).ok()? / self.millis)
    }

    /// A limit that leaves room for a second Job, such as a health probe, if the quotas allow that.
    fn limit_within(&self, quotas: &[&ResourceQuota]) -> i64 {
        let key = format!("limits.{}", self.name);
        let free = quotas.iter().filter_map(|quota| {
            let hard = quota.spec.as_ref()?.hard.as_ref()?.get(&key)?;
            let used = quota
                .status
                .as_ref()
                .and_then(|status| status.used.as_ref()?.get(&key));
            let used = used.and_then(|used| self.amount(&used.0)).unwrap_or(0);
            Some(self.amount(&hard.0)?.saturating_sub(used))
        });
        let free = free.min().unwrap_or(i64::MAX);

        (free / 2)
            .clamp(self.min_limit, self.limit)
            .min(free.max(self.request))
    }
}

/// Small requests for each resource that none of the LimitRanges supplies. `None` if they supply all.
pub fn requests(ranges: &[LimitRange]) -> Option<MoverResources> {
    let items = ranges
        .iter()
        .flat_map(|range| &range.spec)
        .flat_map(|spec| &spec.limits);
    // The API server derives `defaultRequest` from a container's `default`, `max` or `min`.
    let supplied: Vec<_> = items.flat_map(|item| &item.default_request).collect();

    let mut resources = MoverResources::default();
    for resource in &RESOURCES {
        if !supplied.iter().any(|all| all.contains_key(resource.name)) {
            let requests = resources.requests.get_or_insert_default();
            requests.insert(resource.name.to_owned(), resource.quantity(resource.request));
        }
    }

    resources.requests.is_some().then_some(resources)
}

/// Sets the [`requests`] of a new repository whose Jobs run in one namespace or (`None`) in any.
///
/// # Errors
/// If listing the LimitRanges fails for another reason than a missing permission.
pub async fn set_requests(
    connection: &Connection,
    namespace: Option<&str>,
    spec: &mut RepositorySpec,
) -> Result<()> {
    let ranges = match objects::list(connection, namespace, None).await {
        Err(error) if failure::is_forbidden(&error) => Vec::new(),
        listed => listed?,
    };

    if let Some(resources) = requests(&ranges) {
        spec.mover_defaults.get_or_insert_default().resources = Some(resources);
    }
    Ok(())
}

/// The patch of a repository that gives its Jobs the requests and limits which a ResourceQuota requires. `None` unless
/// `message` quotes such a rejection of a pod, and the repository still lacks a value. `quotas` are those of the pod's namespace.
///
/// The message only selects among fixed names, because a tenant may have written it.
pub fn quota_remedy(
    message: &str,
    repository: Option<&RepositorySpec>,
    quotas: &[&ResourceQuota],
) -> Option<MergePatch> {
    let (_, rejection) = message.split_once("failed quota: ")?;
    let (_, missing) = rejection.split_once("must specify ")?;
    patch_for_quota(|key| missing.contains(key), repository, quotas)
}

/// Like [`quota_remedy`], for every compute resource that the quotas limit. A LimitRange can make it unnecessary.
pub fn required_by(repository: Option<&RepositorySpec>, quotas: &[&ResourceQuota]) -> Option<MergePatch> {
    let limits = quotas
        .iter()
        .filter_map(|quota| quota.spec.as_ref()?.hard.as_ref());
    let keys: Vec<_> = limits.flat_map(|hard| hard.keys()).collect();
    patch_for_quota(
        |key| keys.iter().any(|limited| limited.ends_with(key)),
        repository,
        quotas,
    )
}

/// Returns the patch that adds the missing requests and limits to the repository's `moverDefaults`. `is_required`
/// returns whether pods must set a quota key, such as `cpu` or `limits.cpu`.
fn patch_for_quota(
    is_required: impl Fn(&str) -> bool,
    repository: Option<&RepositorySpec>,
    quotas: &[&ResourceQuota],
) -> Option<MergePatch> {
    let current = repository
        .and_then(|spec| spec.mover_defaults.as_ref()?.resources.clone())
        .unwrap_or_default();
    let current_requests = current.requests.unwrap_or_default();
    let current_limits = current.limits.unwrap_or_default();

    let mut resources = MoverResources::default();
    for resource in RESOURCES.iter().filter(|resource| is_required(resource.name)) {
        let request = match current_requests.get(resource.name) {
            Some(IntOrString::String(text)) => resource.amount(text),
            Some(IntOrString::Int(number)) => resource.amount(&number.to_string()),
            None => {
                let requests = resources.requests.get_or_insert_default();
                requests.insert(resource.name.to_owned(), resource.quantity(resource.request));
                None
            }
        };

        if is_required(&format!("limits.{}", resource.name)) && !current_limits.contains_key(resource.name) {
            let limit = resource.limit_within(quotas).max(request.unwrap_or(0));
            let limits = resources.limits.get_or_insert_default();
            limits.insert(resource.name.to_owned(), resource.quantity(limit));
        }
    }

    (resources != MoverResources::default()).then(|| {
        MergePatch::of_spec(&RepositorySpec::default(), |spec| {
            spec.mover_defaults.get_or_insert_default().resources = Some(resources);
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, from_value, json};

    #[test]
    fn movers_get_the_requests_that_no_limit_range_supplies() {
        for (item, expected) in [
            (
                json!({ "type": "PersistentVolumeClaim" }),
                json!({ "requests": { "cpu": "50m", "memory": "128Mi" } }),
            ),
            (
                json!({ "type": "Container", "defaultRequest": { "memory": "1Gi" } }),
                json!({ "requests": { "cpu": "50m" } }),
            ),
            (
                json!({ "type": "Container", "defaultRequest": { "cpu": "1", "memory": "1Gi" } }),
                Value::Null,
            ),
        ] {
            let range = from_value(json!({ "metadata": {}, "spec": { "limits": [item] } })).unwrap();
            assert_eq!(json!(requests(&[range])), expected);
        }
    }

    #[test]
    fn remedy_sets_what_the_quota_requires_and_fits_in_it() {
        let quota = json!({
            "metadata": {},
            "spec": { "hard": { "limits.cpu": "1", "limits.memory": "1Gi" } },
            "status": { "used": { "limits.cpu": "200m", "limits.memory": "640Mi" } },
        });
        let quota = from_value(quota).unwrap();
        let mut initialized = RepositorySpec::default();
        initialized.mover_defaults.get_or_insert_default().resources = requests(&[]);
        let limits = "limits.cpu for: mover; limits.memory for: mover";
        for (missing, repository, quotas, expected) in [
            (
                limits,
                Some(&initialized),
                &[&quota][..],
                json!({ "limits": { "cpu": "400m", "memory": "384Mi" } }),
            ),
            (
                "limits.memory for: mover",
                None,
                &[],
                json!({ "limits": { "memory": "1024Mi" }, "requests": { "memory": "128Mi" } }),
            ),
            (
                "cpu for: mover",
                None,
                &[],
                json!({ "requests": { "cpu": "50m" } }),
            ),
        ] {
            let message = format!(r#"pods "x" is forbidden: failed quota: q: must specify {missing}."#);
            let patch = quota_remedy(&message, repository, quotas);
            assert_eq!(
                json!(patch),
                json!({ "spec": { "moverDefaults": { "resources": expected } } })
            );
        }
        assert_eq!(
            quota_remedy("exceeded quota: q, requested: limits.cpu=1", None, &[]),
            None
        );
    }
}
