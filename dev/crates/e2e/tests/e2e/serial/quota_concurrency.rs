//! Tests that the quota webhook admits at most one of 200 concurrent BackupJobs when the quota has room for
//! one, even if the leader is killed meanwhile.
//!
//! A lost response may have been an admission, so the test also counts the objects that exist afterwards.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use futures::future::{join_all, try_join_all};
use holdfast_api::names;
use holdfast_e2e::cozystack::{self, Admission, SIZED, Tenant};
use holdfast_e2e::kill::Leaders;
use holdfast_e2e::{Lab, Poll, TIMEOUT, tier, until};
use serde_json::json;

const CLIENTS: usize = 50;
const JOBS: usize = 200;

/// The round in which the leader is killed.
const KILLED: usize = 1;

#[tokio::test]
#[ignore = "needs cluster"]
async fn concurrent_requests_never_exceed_the_quota() -> Result<()> {
    let lab = Lab::for_test().await?;
    cozystack::install(&lab.client).await?;
    cozystack::class(&lab).await?;
    let leaders = Leaders::start(&lab);
    let labs = try_join_all((0..CLIENTS).map(|_| lab.another_client())).await?;
    let mut tenants = Vec::new();
    for round in 0..tier::size(2, 5) {
        // No driver runs, so an admitted BackupJob keeps counting.
        let tenant = Tenant::new(&lab, "tenant-busy", json!({ names::QUOTA_COUNT: "1" })).await?;
        // The other rounds start without waiting for the selectors, because a running operator checks every namespace.
        if round == KILLED {
            tenant.until_fails_closed().await?;
        }
        let admitted = AtomicUsize::new(0);
        let unanswered = AtomicUsize::new(0);
        let sent = AtomicUsize::new(0);
        let sent_after = AtomicUsize::new(0);
        // Each client sends at least one request after the kill.
        let dead = AtomicBool::new(false);
        let clients = labs.iter().enumerate().map(|(client, lab)| {
            let tenant = Tenant {
                lab: lab.clone(),
                ..tenant.clone()
            };
            let admitted = &admitted;
            let unanswered = &unanswered;
            let dead = &dead;
            let sent = &sent;
            let sent_after = &sent_after;
            async move {
                let (mut turn, mut after): (usize, usize) = (0, 0);
                while turn < JOBS / CLIENTS || (round == KILLED && after == 0) {
                    turn += 1;
                    sent.fetch_add(1, Ordering::Relaxed);
                    if dead.load(Ordering::Relaxed) {
                        after += 1;
                        sent_after.fetch_add(1, Ordering::Relaxed);
                    }
                    let name = format!("job-{client}-{turn}");
                    match tenant.request(&name, SIZED, &name, 1).await {
                        Ok(Admission::Admitted(_)) => {
                            admitted.fetch_add(1, Ordering::Relaxed);
                        }
                        Ok(Admission::Rejected(_)) => {}
                        // Without a leader, the webhook's failure policy rejects the request.
                        Err(_) => {
                            unanswered.fetch_add(1, Ordering::Relaxed);
                        }
                    }
                }
            }
        });
        let request = join_all(clients);
        if round == KILLED {
            let leader = leaders.other_than(None).await?;
            let kill = async {
                tokio::time::sleep(Duration::from_millis(150)).await;
                let killed = leader.kill(&lab).await;
                dead.store(true, Ordering::Relaxed);
                killed
            };
            let (_, killed) = tokio::join!(request, kill);
            killed?;
        } else {
            request.await;
        }
        let count = admitted.load(Ordering::Relaxed);
        let lost = unanswered.load(Ordering::Relaxed);
        let sent = sent.into_inner();
        let sent_after = sent_after.into_inner();
        println!(
            "round {round}: {sent} requests, {count} admitted, {lost} errors, {sent_after} sent \
             after the kill"
        );
        ensure!(sent >= JOBS, "only {sent} requests were sent");
        let existing = tenant.jobs().await?;
        ensure!(existing.len() <= 1, "a quota of 1 was exceeded: {existing:?}");
        ensure!(count <= 1, "{count} were admitted with a quota of 1");
        if round != KILLED {
            ensure!(count == 1, "no BackupJob was admitted");
        }
        // The limit also holds after the failover.
        until("the leader to enforce the quota", TIMEOUT, || async {
            Ok(match tenant.request("after", SIZED, "after", 1).await {
                Ok(Admission::Rejected(why)) if why.contains("exceeded quota") => Poll::Ready(()),
                Ok(Admission::Admitted(_)) if count == 0 => Poll::Ready(()),
                Ok(Admission::Admitted(_)) => {
                    anyhow::bail!("a second BackupJob was admitted in round {round}")
                }
                Ok(Admission::Rejected(why)) => Poll::Pending(why),
                Err(error) => Poll::Pending(error.to_string()),
            })
        })
        .await?;
        let existing = tenant.jobs().await?;
        ensure!(existing.len() == 1, "round {round} ended with {existing:?}");
        tenants.push(tenant);
    }
    try_join_all(tenants.into_iter().map(Tenant::end)).await?;
    Ok(())
}
