//! Tests the mass-deletion breaker: deletions are held once they reach the threshold, and stay held until a
//! user runs the command shown in the repository's condition.

use anyhow::Result;
use holdfast_api::conditions;
use holdfast_e2e::deletions::uids;
use holdfast_e2e::jobs::Watch;
use holdfast_e2e::scenario::{Scenario, approve_command, shell};
use holdfast_e2e::{Lab, Poll, TIMEOUT, until};
use k8s_openapi::api::events::v1::Event;
use kube::api::{Api, ListParams};
use std::collections::BTreeSet;
use std::time::Duration;

#[tokio::test]
#[ignore = "both-engines, needs cluster"]
async fn deletions_are_held_until_acknowledged() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_repository(&lab, "holds", Some(3)).await?;
    let watch = Watch::start(&lab.client, &scenario.namespace).await?;
    let (_, members) = scenario.seeded("nightly", "Retain", 5).await?;
    scenario.delete_each(&members).await?;
    scenario.held(&members).await?;
    let reported = scenario
        .repository_condition(conditions::MASS_DELETION_HELD, |c| {
            c.status == "True" && c.message.contains("5 held")
        })
        .await?;
    assert!(
        reported.message.contains("the threshold is 3"),
        "{}",
        reported.message
    );
    scenario.events("SnapshotDeletionHeld", &uids(&members)).await?;

    // Skipping three leaves two, which stay held although they are below the threshold.
    for member in &members[..3] {
        scenario.skip(&member.name).await?;
    }
    scenario.held(&members[3..]).await?;
    tokio::time::sleep(scenario.lab.timers.batch_window + Duration::from_secs(5)).await;
    scenario.held(&members[3..]).await?;
    assert!(
        watch.all().is_empty(),
        "a delete Job existed while the wave was held"
    );
    let reported = scenario
        .repository_condition(conditions::MASS_DELETION_HELD, |c| {
            c.status == "True" && c.message.contains("2 held")
        })
        .await?;

    // An invalid timestamp is ignored and reported.
    scenario.acknowledge("yes").await?;
    let events: Api<Event> = lab.api(&scenario.namespace);
    let invalid = ListParams::default().fields("reason=InvalidMassDeletionAck");
    until("the event InvalidMassDeletionAck", TIMEOUT, || async {
        let seen = events.list(&invalid).await?.items.len();
        Ok(if seen > 0 {
            Poll::Ready(())
        } else {
            Poll::Pending("none".into())
        })
    })
    .await?;
    scenario.held(&members[3..]).await?;

    shell(
        &lab,
        &approve_command(&reported.message)?,
        lab.kubeconfig.parent(),
    )
    .await?;
    scenario.left(&[]).await?;
    let batches = watch.all();
    let carried: BTreeSet<String> = batches.iter().flat_map(|b| b.members.clone()).collect();
    assert_eq!(carried, uids(&members[3..]));
    assert_eq!(
        scenario.count().await?,
        3,
        "only the skipped snapshots must remain"
    );
    scenario
        .repository_condition(conditions::MASS_DELETION_HELD, |c| c.status == "False")
        .await?;
    scenario.end().await
}
