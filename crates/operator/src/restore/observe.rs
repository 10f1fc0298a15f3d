//! Gathers the source, target PVCs and Jobs of a Restore, reading only what its current stage needs.

use super::job;
use super::pvcs::{self, Pvc};
use super::source::{self, Source};
use crate::cache::keys::{self, ObjectKey, RepositoryKey};
use crate::cache::views::{JobView, RepositoryView};
use crate::context::{Context, Error};
use crate::jobs::driver::completion::is_completing;
use crate::jobs::pod::privileged;
use crate::jobs::{self, Blocked, MoverJob, Owner, StartError, blocked};
use crate::repository_state::access;
use holdfast_api::Restore;
use holdfast_api::restore::{ResolvedRestore, RestorePhase, RestoreTarget};
use holdfast_api::workload::is_block;
use holdfast_core::identity::SourceIdentity;
use holdfast_core::reasons::Reason;
use jiff::Timestamp;
use std::sync::Arc;

#[derive(Debug, Clone)]
pub struct RestoreFacts {
    pub view: Arc<Restore>,
    pub spec_errors: Vec<String>,
    pub target: Target,
    /// Set until a snapshot is recorded.
    pub source: Option<Source>,
    /// The usable repository. Set only when the next step can need it.
    pub repository: Option<Result<Arc<RepositoryView>, Blocked>>,
    /// The namespace that owns the selected snapshot.
    pub owning_namespace: Option<String>,
    /// The Job of the current stage.
    pub job: Option<MoverJob>,
    /// Obsolete Jobs that still run or hold a volume.
    pub leftovers: Vec<Arc<JobView>>,
    /// The repository stored on the target PVC, if any.
    pub stored_repository: Option<RepositoryKey>,
    /// The operator's namespace, if the Jobs and the prime PVC are there.
    pub central: Option<String>,
    /// The temporary PVC that receives the data of a new PVC.
    pub prime_pvc: Option<Pvc>,
    /// A pod that uses the target PVC although the Restore needs it exclusively.
    pub conflicting_pod: Option<String>,
}

#[derive(Debug, Clone)]
pub enum Target {
    /// `spec.target.pvc`: the Restore creates the PVC.
    New(Option<Pvc>),
    /// `spec.target.pvcRef`.
    Existing(Option<Pvc>),
    /// `spec.target.populator`.
    Populate(Populate),
    /// Not read, because the Restore is finished, invalid or only browses.
    Unread,
}

/// The PVCs whose `dataSourceRef` names the Restore.
#[derive(Debug, Clone, Default)]
pub struct Populate {
    /// Oldest first.
    pub unbound: Vec<Pvc>,
    pub bound: Vec<Pvc>,
}

impl Populate {
    #[must_use]
    pub fn find(&self, uid: &str) -> Option<&Pvc> {
        self.unbound.iter().chain(&self.bound).find(|c| c.uid == uid)
    }
}

impl RestoreFacts {
    /// The repository of the selected snapshot, or else the repository to search.
    pub fn repository_key(&self) -> Option<RepositoryKey> {
        let namespace = ObjectKey::of(&*self.view).namespace;
        match (self.resolved(), &self.source) {
            (Some(resolved), _) => keys::resolve(resolved.repository.as_ref()?, &namespace),
            (None, Some(Source::Query(query))) => query.repository.clone(),
            _ => None,
        }
    }

    /// Whether the Restore has the target `browse`, and so writes nothing.
    #[must_use]
    pub fn browses(&self) -> bool {
        self.view.spec.target.browse.is_some()
    }

    /// Whether the Restore is a volume populator.
    #[must_use]
    pub fn populates(&self) -> bool {
        self.view.spec.target.populator.is_some()
    }

    /// Whether the files are written to a prime PVC, whose volume is then rebound to the target.
    #[must_use]
    pub fn rebinds(&self) -> bool {
        self.populates() || self.view.spec.target.pvc.is_some()
    }

    /// The name of the prime PVC of the current attempt. In the operator's namespace, it also differs between Restores.
    #[must_use]
    pub fn prime(&self) -> String {
        let name = job::prime(&self.view);
        match (&self.central, &self.view.metadata.uid) {
            (Some(_), Some(uid)) => format!("{name}-{}", jobs::short_hash(uid)),
            (_, _) => name,
        }
    }

    #[must_use]
    pub fn resolved(&self) -> Option<&ResolvedRestore> {
        self.view.status.as_ref()?.resolved.as_ref()
    }

    #[must_use]
    pub fn phase(&self) -> Option<RestorePhase> {
        self.view.status.as_ref()?.phase
    }

    /// The namespace of the Jobs and of the prime PVC.
    #[must_use]
    pub fn job_namespace(&self) -> String {
        self.central
            .clone()
            .unwrap_or_else(|| ObjectKey::of(&*self.view).namespace)
    }

    /// The recorded name of the prime PVC.
    #[must_use]
    pub fn recorded_prime(&self) -> Option<&str> {
        self.view.status.as_ref()?.target.as_ref()?.pvc_prime.as_deref()
    }

    /// The PVC that ends up with the data, if it exists.
    #[must_use]
    pub fn target_pvc(&self) -> Option<&Pvc> {
        match &self.target {
            Target::New(pvc) | Target::Existing(pvc) => pvc.as_ref(),
            Target::Populate(populate) => populate.find(self.populating_uid()?),
            Target::Unread => None,
        }
    }

    /// Whether `pvc` claims to have been created by this Restore.
    #[must_use]
    pub fn created(&self, pvc: &Pvc) -> bool {
        pvc.created_by == self.view.metadata.uid
    }

    /// Whether the selected snapshot is of a PVC with `volumeMode: Block`.
    #[must_use]
    pub fn reads_block_volume(&self) -> bool {
        self.resolved()
            .and_then(|resolved| resolved.volume.as_ref()?.volume_mode.as_deref())
            == Some("Block")
    }

    /// Whether the target PVC has or will have `volumeMode: Block`.
    #[must_use]
    pub fn targets_block_volume(&self) -> bool {
        self.target_pvc()
            .map_or_else(|| self.reads_block_volume(), |pvc| is_block(&pvc.object))
    }

    /// UID of the PVC being populated.
    #[must_use]
    pub fn populating_uid(&self) -> Option<&str> {
        let target = self.view.status.as_ref()?.target.as_ref()?;
        target.pvc_ref.as_ref()?.uid.as_deref()
    }

    /// The recorded PersistentVolume that holds the restored data.
    #[must_use]
    pub fn volume(&self) -> Option<&str> {
        self.view.status.as_ref()?.target.as_ref()?.volume.as_deref()
    }

    /// Whether the spec changed since the status was written.
    #[must_use]
    pub fn is_edited(&self) -> bool {
        let observed = self.view.status.as_ref().and_then(|s| s.observed_generation);
        observed.is_some() && observed != self.view.metadata.generation
    }

    #[must_use]
    pub fn has_ended(&self) -> bool {
        match self.phase() {
            Some(RestorePhase::Completed | RestorePhase::Failed | RestorePhase::Unknown) => true,
            Some(RestorePhase::Pending | RestorePhase::Resolving | RestorePhase::Restoring) | None => false,
        }
    }

    /// Whether all files have been written.
    #[must_use]
    pub fn is_written(&self) -> bool {
        job::is_written(&self.view)
    }
}

pub async fn facts(ctx: &Context, view: Arc<Restore>) -> Result<RestoreFacts, Error> {
    let spec_errors: Vec<String> =
        holdfast_api::validate::restore(&view.spec, view.metadata.namespace.as_deref())
            .iter()
            .map(ToString::to_string)
            .collect();
    let mut facts = RestoreFacts {
        view,
        spec_errors,
        target: Target::Unread,
        source: None,
        repository: None,
        owning_namespace: None,
        job: None,
        leftovers: Vec::new(),
        stored_repository: None,
        central: None,
        prime_pvc: None,
        conflicting_pod: None,
    };
    facts.leftovers = Box::pin(leftovers(ctx, &facts)).await?;
    if !facts.spec_errors.is_empty() || (facts.has_ended() && !facts.populates()) {
        return Ok(facts);
    }
    facts.target = target(ctx, &facts).await?;
    if facts.has_ended() || (facts.populates() && facts.populating_uid().is_none()) {
        return Ok(facts);
    }
    let now = ctx.clock.now();
    let namespace = ObjectKey::of(facts.view.as_ref()).namespace;
    let target_names = target_names(&facts.view);
    let stored_repository = |view: &RepositoryView| {
        target_names
            .iter()
            .any(|name| pvcs::stores_repository(view, &namespace, name))
    };
    facts.stored_repository = ctx
        .cache
        .repositories_matching(stored_repository)
        .first()
        .map(|view| view.key.clone());
    let owner = Owner::of(&*facts.view);
    let name = job::current(&facts.view);
    facts.job = owner.find(ctx, None, Some(&name)).await?;
    if facts.resolved().is_none() {
        facts.source = Some(source::source(ctx, &facts.view, now).await?);
    }
    observe_repository(ctx, &mut facts).await?;
    facts.central = super::central::namespace(ctx, &facts);
    if let Some(prime) = facts.recorded_prime() {
        facts.prime_pvc = Box::pin(pvcs::get(ctx, &facts.job_namespace(), prime)).await?;
    }
    facts.conflicting_pod = Box::pin(super::exclusive::conflicting_pod(ctx, &facts)).await?;
    Ok(facts)
}

async fn observe_repository(ctx: &Context, facts: &mut RestoreFacts) -> Result<(), Error> {
    let needed = match (facts.resolved(), &facts.source) {
        (Some(resolved), _) => resolved.kopia_snapshot_id.is_some() && facts.job.is_none(),
        (None, Some(Source::Query(_))) => facts.job.is_none(),
        _ => false,
    };
    if !needed || facts.is_written() {
        return Ok(());
    }
    let repository = match usable_repository(ctx, facts).await {
        Ok(view) => Ok(view),
        Err(StartError::Blocked(blocked)) => Err(blocked),
        Err(StartError::Failed(error)) => return Err(error),
    };
    if let (Ok(view), Some(identity)) = (&repository, facts.resolved().and_then(|r| r.identity.clone())) {
        let named = SourceIdentity {
            username: identity.username,
            hostname: identity.hostname,
        };
        let recorded = source::is_recorded(&ctx.cache, &facts.view, view, &named);
        facts.owning_namespace = Some(source::owning_namespace(&ctx.cache, view, &named, recorded));
    }
    facts.repository = Some(repository);
    Ok(())
}

/// A degraded or suspended repository can still be restored from.
async fn usable_repository(ctx: &Context, facts: &RestoreFacts) -> Result<Arc<RepositoryView>, StartError> {
    let key = ObjectKey::of(&*facts.view);
    if let Some(message) = source::missing_consent(ctx, &facts.view).await? {
        return Err(blocked(Reason::RestoreNotAllowed, message));
    }
    let view = access::find(&ctx.cache, facts.repository_key().as_ref())?;
    access::check_namespace(&ctx.cache, &view, &key.namespace)?;
    if !access::is_initialized(&view) {
        let message = format!(
            "{} has never connected or has failed. Check its conditions.",
            view.key
        );
        return Err(blocked(Reason::RepositoryNotReady, message));
    }
    jobs::check_prerequisites(ctx, &view, &key.namespace, job::projects_credentials(&facts.view)).await?;
    if job::is_privileged(&facts.view) {
        privileged::check(ctx, "Restore", &key, Reason::PrivilegedMoverNotPermitted).await?;
    }
    Ok(view)
}

async fn target(ctx: &Context, facts: &RestoreFacts) -> Result<Target, Error> {
    let restore = &facts.view;
    let namespace = ObjectKey::of(restore.as_ref()).namespace;
    let RestoreTarget {
        pvc: new_pvc,
        pvc_ref,
        browse,
        populator: _,   // The remaining case.
        stream_exec: _, // Unsupported.
    } = &restore.spec.target;
    if browse.is_some() {
        return Ok(Target::Unread);
    }
    if let Some(new) = new_pvc {
        return Ok(Target::New(pvcs::get(ctx, &namespace, &new.name).await?));
    }
    if let Some(existing) = pvc_ref {
        return Ok(Target::Existing(
            pvcs::get(ctx, &namespace, &existing.name).await?,
        ));
    }
    let mut populate = Populate::default();
    let others = ctx.cache.restores_in(&namespace);
    for mut pvc in pvcs::requesting(ctx, restore).await? {
        if pvc.volume.is_some() {
            pvc.was_restored = others
                .iter()
                .any(|other| super::populator::has_filled(other, &pvc));
            populate.bound.push(pvc);
        } else {
            pvc.waits_for_consumer = pvcs::waits_for_consumer(ctx, &pvc).await?;
            pvc.lacks_source =
                source::lacks_source(&ctx.cache, restore, pvc.source_pvc().unwrap_or(&pvc.name));
            populate.unbound.push(pvc);
        }
    }
    Ok(Target::Populate(populate))
}

/// The name of the application's PVC, if the Restore populates a copy of it under another name.
pub(super) fn source_pvc(restore: &Restore) -> Option<&str> {
    restore.status.as_ref()?.target.as_ref()?.source_pvc.as_deref()
}

/// The names of the PVCs that receive the data.
pub(super) fn target_names(restore: &Restore) -> Vec<String> {
    let target = restore.status.as_ref().and_then(|s| s.target.as_ref());
    let populated = target.and_then(|t| t.pvc_ref.as_ref()).map(|c| c.name.clone());
    let populated = populated.filter(|_| restore.spec.target.populator.is_some());
    populated.into_iter().chain([job::target(restore)]).collect()
}

async fn leftovers(ctx: &Context, facts: &RestoreFacts) -> Result<Vec<Arc<JobView>>, Error> {
    let wanted = (!facts.has_ended()).then(|| job::current(&facts.view));
    let mut leftovers = Vec::new();
    for job in Owner::of(&*facts.view).jobs(ctx) {
        if super::central::is_left_over(ctx, &job, wanted.as_deref())
            || super::hand_over::is_left_over(facts, &job)
            || (job::is_left_over(&job, wanted.as_deref()) && !is_completing(ctx, &job).await?)
        {
            leftovers.push(job);
        }
    }
    Ok(leftovers)
}

/// The start of `waitTimeout`: the creation of the Restore or of the populated PVC, whichever is later.
#[must_use]
pub fn wait_start(facts: &RestoreFacts) -> Timestamp {
    let created = facts.view.metadata.creation_timestamp.as_ref();
    let created = created.map_or(Timestamp::UNIX_EPOCH, |t| t.0);
    match (&facts.target, facts.populating_uid()) {
        (Target::Populate(populate), Some(uid)) => {
            populate.find(uid).map_or(created, |pvc| pvc.created.max(created))
        }
        (Target::Populate(_) | Target::New(_) | Target::Existing(_) | Target::Unread, _) => created,
    }
}
