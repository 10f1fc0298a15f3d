//! Compares all cached Backups and BackupJobs with their Artifact objects to catch up on missed events.
//!
//! Runs when a replica becomes leader and whenever the cache finishes syncing. Objects that are up to date
//! cause no API request. Existing objects are queued before deletions.

use super::jobs::{is_unexplained, run_fact};
use super::{Item, PLATFORM, backup_fact, due};
use crate::quota::Account;
use crate::quota::cache::Kind;
use holdfast_core::quota::State;
use holdfast_core::quota::runs::{self, Phase, ResultLookup};
use holdfast_core::quota::tenancy::nearest_living_ancestor;
use holdfast_core::quota::transitions;
use std::collections::BTreeSet;
use std::sync::Arc;

/// UIDs of recorded Backups that no longer exist. Empty until Backups have synced.
pub fn gone_backups(account: &Account) -> BTreeSet<Arc<str>> {
    if !account.cache.is_synced(&Kind::Backup) {
        return BTreeSet::new();
    }
    let is_there = |uid: &str| account.cache.has_backup(uid);
    let gone = account
        .book
        .read(|ledger| transitions::gone_since(ledger, is_there));
    gone.into_iter().map(Arc::from).collect()
}

/// Queues every item whose record is out of date and returns their number.
pub fn first_look(account: &Account) -> usize {
    let now = account.clock.now();
    account.arrears.looks(now);
    let mut owed = 0;
    let mut owe = |item: Item| {
        let namespace = account.namespace_of(&item);
        account.arrears.owe_first(&item, namespace);
        account.items.add(item);
        owed += 1;
    };
    for view in account.cache.backups() {
        let fact = backup_fact(account, &view);
        if account
            .book
            .read(|ledger| !transitions::backup_seen(ledger, &fact, now).is_empty())
        {
            owe(Item::Backup(Arc::clone(&view.uid)));
        }
    }
    for view in account.cache.jobs() {
        let fact = run_fact(account, &view, ResultLookup::NotLooked);
        let (changes, in_flight) = account.book.read(|ledger| {
            let recorded = ledger
                .get(&view.uid)
                .is_some_and(|run| run.state == State::InFlight);
            (!runs::run_seen(PLATFORM, ledger, &fact, now).is_empty(), recorded)
        });
        let unexplained = fact.phase == Phase::Succeeded && is_unexplained(account, &view, now);
        if changes || (in_flight && fact.phase == Phase::Succeeded) || unexplained {
            owe(Item::Job(Arc::clone(&view.uid)));
        }
    }
    for uid in gone_backups(account) {
        owe(Item::Backup(uid));
    }
    if account.cache.is_synced(&Kind::Job) {
        for uid in account.book.read(|ledger| {
            let mut gone = runs::runs_gone_since(ledger, |uid| account.cache.has_job(uid));
            gone.retain(|uid| runs::run_gone(PLATFORM, ledger, uid, None, now).is_some());
            gone
        }) {
            owe(Item::Job(uid.into()));
        }
    }
    let with_records: BTreeSet<String> = account
        .book
        .read(|ledger| ledger.namespaces().map(str::to_owned).collect());
    for name in &with_records {
        let Some(view) = account.cache.namespace(name) else {
            continue;
        };
        if account
            .book
            .read(|ledger| !transitions::namespace_seen(ledger, name, &view.uid).is_empty())
        {
            owe(Item::Namespace(name.clone()));
        }
    }
    due(account).into_iter().for_each(|name| owe(Item::Record(name)));
    account.arrears.looked();
    let live = account.cache.namespaces();
    for namespace in with_records
        .into_iter()
        .chain(account.cache.namespaces_with_quotas())
    {
        if !live.contains(&namespace)
            && let Some(heir) = nearest_living_ancestor(&namespace, &live)
        {
            account.touch(heir.to_owned());
        }
        account.touch(namespace);
    }
    owed
}
