//! Asks what a command would ask about the newest backup (`docs/design/history.md#restores-from-manifests`).

use super::newer;
use crate::cache::keys::ObjectKey;
use crate::restore::{destination::Target, facts::RestoreFacts};
use crate::{context::Context, provenance::is_accepted};
use holdfast_core::history::choice::{DoubtKind, choose};
use holdfast_core::history::{PvcHistory, Request};
use jiff::SignedDuration;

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

    let is_filled_too = |pvc: &&str| {
        let target = ObjectKey::new(facts.namespace(), *pvc);
        let age = |created_at| requested_at.duration_since(created_at);
        let created = ctx.cache.pvc(&target).filter(|pvc| pvc.is_bound);
        created.is_none_or(|pvc| age(pvc.volume.created_at) < SignedDuration::from_hours(1))
            && (*pvc != history.pvc && !ctx.cache.restores_into(&target).is_empty())
    };
    let policy = ctx.cache.policy(&key(request.policy?))?;
    let others = policy.reported_pvcs().into_iter().filter(is_filled_too);
    let others: Vec<_> = others.map(|pvc| newer::history(ctx, &key(pvc))).collect();
    let mut all: Vec<_> = others.iter().chain([history]).collect();
    all.retain(|history| !history.entries.is_empty());
    let choice = choose(&all, &request);

    let mut questions = Vec::new();
    for doubt in &choice.doubts {
        let pvc = key(&doubt.backup.pvc);
        let is_open = match (doubt.kind, ctx.cache.pvc(&pvc)) {
            (DoubtKind::Inconsistent, state) => state.is_none_or(|it| !it.accepts_inconsistency),
            _ => !is_accepted(ctx, &pvc, doubt.backup.started_at()),
        };
        let text = doubt.kind.describe(&pvc.name).filter(|_| is_open);
        questions.extend(text.map(|text| (text, doubt.alternative(&all, &choice.run))));
    }
    // Another tool's backups have no runs.
    let is_split = choice.is_mixed || choice.run.get(&history.pvc).is_none_or(|it| it.run != newest.run);
    if is_split && all.len() > 1 && newest.backup.provenance.is_some() {
        let text = format!("The policy's other PVCs have no backup from the run of {newest}.");
        questions.push((text, choice.run.clone()));
    }

    let questions = questions.into_iter().map(|(text, run)| {
        let other = run.get(&history.pvc).filter(|other| other.run != newest.run);
        text + &other.map_or(String::new(), |other| newer::offer(facts, &other.backup.name)) + " "
    });
    Some((questions.collect(), choice.good_note(&history.pvc)))
}
