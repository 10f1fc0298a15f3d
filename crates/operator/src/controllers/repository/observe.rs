//! What the decision on a repository rests on.

use super::act::job_of;
use crate::cache::keys::ObjectKey;
use crate::cache::views::{JobView, RepositoryView};
use crate::context::{Context, Error};
use crate::controllers::maintenance::provided::Standing;
use crate::jobs::create::{SecretFact, secret};
use crate::jobs::needs::{self, Needs};
use crate::jobs::outcome::{JobFact, job_fact, waits_for_volumes};
use crate::jobs::short_hash;
use holdfast_api::names;
use holdfast_api::repository::{Engine, RepositorySpec};
use std::sync::Arc;

/// Facts about one repository object.
#[derive(Debug, Clone)]
pub struct Facts {
    /// The object.
    pub view: Arc<RepositoryView>,
    /// Where its Jobs run.
    pub place: String,
    /// The password Secret there.
    pub secret: SecretFact,
    /// What the backend needs there.
    pub needs: Needs,
    /// Hash of what a connection is made with.
    pub inputs: String,
    /// The bootstrap Job, if there is one.
    pub bootstrap: Option<JobFact>,
    /// Whether that one waits for its volumes.
    pub mounting: bool,
    /// The listing Job, if there is one.
    pub list: Option<JobFact>,
    /// Other objects over the same physical repository.
    pub shared_with: Vec<String>,
    /// Other objects one of which lies below the other's prefix, so that Kopia takes its folder for an object.
    pub overlaps: Vec<String>,
    /// Whether a Maintenance is of it.
    pub maintenance: Standing,
    /// Namespaces that may use a ClusterRepository.
    pub allowed_namespaces: Option<u32>,
}

/// The objects whose prefix overlaps with that of this one.
pub fn overlaps(ctx: &Context, view: &RepositoryView) -> Vec<String> {
    let overlapping = ctx
        .cache
        .repositories_that(|r| r.key != view.key && overlap(&view.spec, &r.spec));
    overlapping.iter().map(|r| r.key.to_string()).collect()
}

/// Gathers the facts; reads what a mover needs live.
pub async fn facts(
    ctx: &Context,
    view: Arc<RepositoryView>,
    overlaps: Vec<String>,
    maintenance: Standing,
) -> Result<Facts, Error> {
    let place = view.place(&ctx.settings.namespace).to_owned();
    let reference = &view.spec.encryption.password_secret_ref;
    let secret_fact = secret(ctx, &place, &reference.name, &reference.key).await?;
    let needs = needs::backend(ctx, &place, &place, &view).await?;
    let version = match &secret_fact {
        SecretFact::Usable(version) => version.as_str(),
        SecretFact::Missing | SecretFact::NoKey => "",
    };
    let backend = serde_json::to_string(&view.spec.backend).map_err(crate::jobs::build::BuildError::from)?;
    let mut inputs = format!(
        "{:?}|{backend}|{}|{}|{version}",
        view.spec.engine, reference.name, reference.key
    );
    if let Needs::Met(versions) = &needs {
        inputs.push_str(versions);
    }
    // What is to be changed in the repository is changed by connecting.
    if let Some(parameters) = &view.spec.parameters {
        inputs.push_str(&format!("{parameters:?}"));
    }
    let inputs = short_hash(&inputs);
    let queue = ctx.cache.queue_of(&view.key);
    let others = ctx
        .cache
        .repositories_of(&queue)
        .into_iter()
        .filter(|r| r.key != view.key);
    let shared_with = others.map(|r| r.key.to_string()).collect();
    let allowed_namespaces = view.allowed.as_ref().map(|allowed| {
        let n = ctx
            .cache
            .count_namespaces(|name, ns| super::super::snapshot::allows(allowed, name, &ns.labels));
        u32::try_from(n).unwrap_or(u32::MAX)
    });
    let bootstrap = own_job(ctx, &view, &place, names::OP_BOOTSTRAP).await?;
    let mounting = match &bootstrap {
        Some(job) => waits_for_volumes(&ctx.client, job).await?,
        None => false,
    };
    Ok(Facts {
        bootstrap,
        mounting,
        list: own_job(ctx, &view, &place, names::OP_LIST).await?,
        maintenance,
        view,
        place,
        secret: secret_fact,
        needs,
        inputs,
        shared_with,
        overlaps,
        allowed_namespaces,
    })
}

/// The Job of the repository that does this: of the name that it is to have, where its Jobs run, and controlled by a
/// Repository. A ClusterRepository's is in the operator's namespace, where only those who run the operator make Jobs.
async fn own_job(
    ctx: &Context,
    view: &RepositoryView,
    place: &str,
    op: &str,
) -> Result<Option<JobFact>, Error> {
    let named = ObjectKey::new(place, job_of(&view.key, op));
    let object = view
        .key
        .namespace()
        .map(|namespace| ObjectKey::new(namespace, view.key.name()));
    let is_its = |job: &JobView| {
        job.key() == named
            && object
                .as_ref()
                .is_none_or(|object| job.is_of(view.key.kind(), object, view.uid()))
    };
    job_fact(ctx, view.uid(), op, is_its).await
}

/// Whether two repositories lie in one bucket, one below the prefix of the other, and the outer one is Kopia's: it lists
/// by the beginning of names, and a folder is a name to it. Not two over one place.
#[must_use]
pub fn overlap(one: &RepositorySpec, other: &RepositorySpec) -> bool {
    let (Some(a), Some(b)) = (&one.backend.s3, &other.backend.s3) else {
        return false;
    };
    let below = |outer: &RepositorySpec, prefix: &str, inner: &str| {
        let lists_by_beginning = match outer.engine {
            // What a newer release knows may do so.
            Engine::Kopia | Engine::Unknown => true,
            Engine::Restic => false,
        };
        let rest = inner.strip_prefix(prefix);
        lists_by_beginning && rest.is_some_and(|rest| !rest.trim_matches('/').is_empty())
    };
    a.bucket == b.bucket
        && a.endpoint == b.endpoint
        && (below(one, &a.prefix, &b.prefix) || below(other, &b.prefix, &a.prefix))
}
