//! Asks what a command would ask about the newest backup (`docs/design/history.md#restores-from-manifests`).

use super::newer;
use crate::cache::keys::ObjectKey;
use crate::restore::destination::Target;
use crate::restore::facts::{NewerBackup, RestoreFacts};
use crate::{context::Context, provenance::is_accepted};
use holdfast_core::history::choice::{DoubtKind, choose};
use holdfast_core::history::{Grade, PvcHistory, Request};
use jiff::SignedDuration;

/// PVCs that are created within this time are restored together.
const SAME_TIME: SignedDuration = SignedDuration::from_hours(1);

/// Why the Restore must wait for a user, and the sentence about a good backup that is too old for that.
pub fn observe(
    ctx: &Context,
    facts: &RestoreFacts,
    history: &PvcHistory,
    mut request: Request<'_>,
) -> Option<(String, Option<String>)> {
    let key = |pvc: &str| ObjectKey::new(facts.source_namespace(), pvc);
    let newest = history.selectable(&request).pop();
    let newest = newest.filter(|_| newer::wants_newest(facts) && !facts.restore.spec.dry_run)?;
    let requested_at = Target::of(&facts.restore).requested_at(facts);
    // The other PVCs can get backups while this one waits, which must not end the wait.
    request.at = Some(requested_at.max(newest.data_time()));

    // The policy's other PVCs that are filled at the same time: those that wait, and the backups that the rest have got.
    let (mut others, mut restored) = (Vec::new(), Vec::new());
    let policy = ctx.cache.policy(&key(request.policy?))?;
    for pvc in policy
        .reported_pvcs()
        .into_iter()
        .filter(|pvc| *pvc != history.pvc)
    {
        let target = ObjectKey::new(facts.namespace(), pvc);
        let state = ctx.cache.pvc(&target);
        let bound = state.as_ref().filter(|it| it.is_bound).map(|it| &it.volume);
        if bound.is_some_and(|it| requested_at.duration_since(it.created_at) >= SAME_TIME) {
            continue;
        }

        if let Some(done) =
            bound.and_then(|it| it.provenance.restored.filter(|done| done.at >= it.created_at))
        {
            // A backup that was taken here after that restore belongs with the other PVC's present data.
            let is_local = newest.cluster.is_none() && facts.namespace() == facts.source_namespace();
            if is_local && newest.data_time() > done.at {
                continue;
            }
            let mut entries = newer::history(ctx, &key(pvc)).entries.into_iter();
            restored
                .extend(entries.find(|it| it.started_at().as_second() == done.backup_started_at.as_second()));
        } else if state.iter().any(|it| it.has_populator && !it.is_bound)
            || !ctx.cache.restores_into(&target).is_empty()
        {
            others.push(newer::history(ctx, &key(pvc)));
        }
    }
    let mut all: Vec<_> = others.iter().chain([history]).collect();
    all.retain(|history| !history.entries.is_empty());
    let choice = choose(&all, &request);

    let mut questions = Vec::new();
    for doubt in &choice.doubts {
        let pvc = key(&doubt.backup.pvc);
        let is_open = match (doubt.kind, ctx.cache.pvc(&pvc)) {
            (DoubtKind::Inconsistent, state) => {
                let chosen = choice.run.get(&pvc.name).map(|entry| &entry.backup.id);
                let views = ctx.cache.snapshots_of_pvc(&pvc, &Default::default());
                let view = views.iter().find(|view| view.snapshot_id() == chosen);
                view.is_none_or(|view| !view.doubts(state.as_deref()).is_empty())
            }
            _ => !is_accepted(ctx, &pvc, doubt.backup.started_at()),
        };
        let text = doubt.kind.describe(&pvc.name).filter(|_| is_open);
        questions.extend(text.map(|text| (text, doubt.alternative(&all, &choice.run))));
    }
    let mut common = choice.run.clone();
    let mut is_split =
        all.len() > 1 && (choice.is_mixed || common.get(&history.pvc).is_none_or(|it| it.run != newest.run));
    if let Some(other) = restored.iter().find(|other| other.run != newest.run) {
        let own = history
            .selectable(&request)
            .into_iter()
            .find(|it| it.run == other.run);
        common.extend(own.map(|own| (own.pvc.clone(), own.clone())));
        is_split = true;
    }
    // Another tool's backups have no runs.
    if is_split && newest.backup.provenance.is_some() {
        let text = format!("The policy's other PVCs do not get their data from the run of {newest}.");
        questions.push((text, common));
    }

    let questions = questions.into_iter().map(|(text, run)| {
        let other = run.get(&history.pvc).filter(|other| other.run != newest.run);
        let offer = other.map(|other| {
            if other.backup.standing.is_available_as(Grade::Partial) {
                newer::offer(facts, &other.backup.name)
            } else {
                format!(
                    " {}",
                    NewerBackup::of(ctx, other, facts.source_namespace()).description
                )
            }
        });
        text + &offer.unwrap_or_default() + " "
    });
    Some((questions.collect(), choice.good_note(&history.pvc)))
}
