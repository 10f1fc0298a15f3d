//! Accidents that must lose no backup history. Unless a scenario waits for an expiry, it uses the default settings.

use crate::cli::User;
use crate::deletion::{failover, namespace_cascade};
use anyhow::{Result, ensure};
use holdfast_api::bin::Cause;
use holdfast_api::{ClusterRepository, DeletedSnapshot, Repository, SnapshotPolicy, conditions, names};
use holdfast_e2e::deletions::is_discovered;
use holdfast_e2e::jobs::Watch;
use holdfast_e2e::scenario::{DATA_PVC, POLICY, REPOSITORY, remove_namespace, shared_ready, suffix};
use holdfast_e2e::seed::{self, Location, Set};
use holdfast_e2e::{Lab, Scenario, TIMEOUT, count, eventually, none_left, objects, pods};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Secret};
use kube::ResourceExt;
use kube::api::Patch;
use serde_json::{Value, json};
use std::time::Duration;

/// Runs a test with this `spec.deletionProtection`, an administrator, and a user who has only the role `edit`.
async fn with(
    name: &str,
    protection: Value,
    test: impl AsyncFnOnce(&Scenario, &User, &User) -> Result<()>,
) -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_protection(&lab, name, protection).await?;
    let admin = User::new(&scenario)?;
    let editor = admin.with_role(&scenario, "editor", "edit").await?;
    Box::pin(test(&scenario, &admin, &editor)).await?;
    scenario.end().await
}

/// Waits for exactly `count` discovered Snapshots, and returns their names.
async fn discovered(scenario: &Scenario, count: usize) -> Result<Vec<String>> {
    eventually(&format!("{count} discovered Snapshots"), || async {
        let mut all = scenario.snapshots().await?;
        all.retain(|snapshot| is_discovered(snapshot) && snapshot.status.is_some());
        ensure!(all.len() == count, "{} are discovered", all.len());
        Ok(all.iter().map(ResourceExt::name_any).collect())
    })
    .await
}

async fn stored(scenario: &Scenario, count: u64) -> Result<()> {
    let found = scenario.count().await?;
    ensure!(
        found == count,
        "the repository has {found} snapshots, not {count}"
    );
    Ok(())
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn failover_turns_binned_snapshots_into_discovered_ones() -> Result<()> {
    with("bin-failover", json!({}), async |scenario, _, _| {
        let lab = &scenario.lab;
        let ns = &scenario.namespace;
        let watch = Watch::start(&lab.client, ns).await?;
        lab.create(objects::pvc(ns, failover::COPY_PVC)).await?;
        tokio::try_join!(scenario.back_up("one", POLICY), scenario.back_up("two", POLICY))?;
        let backend =
            json!({ "filesystem": { "path": "/", "volume": { "pvc": { "name": failover::COPY_PVC } } } });
        failover::copy_repository(scenario, &backend).await?;
        tokio::try_join!(scenario.delete("one"), scenario.delete("two"))?;
        scenario.binned(2).await?;
        scenario.left(&[]).await?;

        let patch = Patch::Merge(json!({ "spec": { "backend": backend } }));
        lab.api::<Repository>(ns)
            .patch(REPOSITORY, &Default::default(), &patch)
            .await?;
        scenario.binned(0).await?;
        discovered(scenario, 2).await?;
        assert_eq!(count::files(lab, ns, failover::COPY_PVC).await?, 2);
        assert!(watch.all().is_empty(), "a delete Job existed");
        stored(scenario, 2).await
    })
    .await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn retention_edit_over_three_pvcs_is_held_and_comes_back_pinned() -> Result<()> {
    with("bin-edit", json!({}), async |scenario, _, editor| {
        let lab = &scenario.lab;
        let ns = &scenario.namespace;
        let claims = [DATA_PVC, "second", "third"];
        for claim in &claims[1..] {
            lab.create(objects::pvc(ns, claim)).await?;
            Scenario::fill(lab, ns, claim).await?;
        }
        let sources = claims.map(|claim| json!({ "pvc": { "name": claim } }));
        let patch = Patch::Merge(json!({ "spec": { "groupBy": "None", "sources": sources } }));
        lab.api::<SnapshotPolicy>(ns)
            .patch(POLICY, &Default::default(), &patch)
            .await?;
        for claim in claims {
            let set = Set {
                claim: claim.into(),
                ..scenario.set(claim, "Retain").await?
            };
            let members = seed::objects(lab, &set, 7).await?;
            let taken = seed::snapshots(lab, &set, &members).await?;
            seed::record(lab, &set, &members, &taken).await?;
            scenario.backdate(&members).await?;
        }
        scenario.set_retention(json!({ "keepDaily": 7 })).await?;

        scenario.set_retention(json!({ "keepDaily": 1 })).await?;
        scenario
            .binned_where(18, |entry| {
                entry.spec.cause == Cause::RetentionChange && entry.hold().is_some()
            })
            .await?;
        scenario
            .repository_condition(conditions::EXPIRY_HELD, |c| c.status == "True")
            .await?;
        stored(scenario, 21).await?;
        editor.expect("doctor", 6, "ExpiryHeld").await?;

        editor.expect("undelete data", 0, "18 came back pinned").await?;
        scenario.binned(0).await?;
        scenario.managed(21).await?;
        scenario
            .repository_condition(conditions::EXPIRY_HELD, |c| c.status == "False")
            .await?;
        // Pinning rewrites a snapshot, so a count during a pin Job may see both versions.
        eventually("21 stored snapshots", || stored(scenario, 21)).await
    })
    .await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn slow_deletions_do_not_expire_until_approved() -> Result<()> {
    const WINDOW: Duration = Duration::from_secs(60);
    let protection = json!({ "recoveryWindow": format!("{}s", WINDOW.as_secs()) });
    with("bin-slow", protection, async |scenario, admin, editor| {
        let (_, members) = scenario.seeded("nightly", "Retain", 14).await?;
        scenario.backdate(&members).await?;
        for (group, total) in members.chunks(9).zip([9, 14]) {
            scenario.delete_each(group).await?;
            scenario.binned(total).await?;
            for member in group {
                scenario.gone(&member.name).await?;
            }
        }
        scenario.binned_where(14, |entry| entry.hold().is_some()).await?;
        scenario
            .repository_condition(conditions::EXPIRY_HELD, |c| c.status == "True")
            .await?;
        tokio::time::sleep(WINDOW + WINDOW / 4).await;
        scenario.binned(14).await?;
        stored(scenario, 14).await?;

        let approve = format!("approve repository/{REPOSITORY} --yes");
        editor.expect(&approve, 3, "holdfast-approver").await?;
        admin.expect(&approve, 0, "14 backups in the recycle bin").await?;
        scenario.binned(0).await?;
        stored(scenario, 0).await
    })
    .await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn history_of_a_replaced_schedule_is_reported_and_adopted_again() -> Result<()> {
    with("bin-cascade", json!({}), async |scenario, _, editor| {
        let policies = scenario
            .lab
            .api::<holdfast_api::SnapshotPolicy>(&scenario.namespace);
        let adoption = |mode: &str| Patch::Merge(json!({ "spec": { "adoption": mode } }));
        // Otherwise the policy could adopt the history before the plugin reports it.
        policies
            .patch(POLICY, &Default::default(), &adoption("Ignore"))
            .await?;
        scenario.seeded("nightly", "Retain", 12).await?;
        scenario.delete_schedule("nightly").await?;
        scenario.schedule("nightly", "Retain").await?;
        discovered(scenario, 12).await?;
        editor.expect("doctor -o wide", 0, "12 unmanaged backups").await?;
        editor.expect("status -o wide", 0, "DISCOVERED").await?;

        policies
            .patch(POLICY, &Default::default(), &adoption("Adopt"))
            .await?;
        scenario.managed(12).await?;
        discovered(scenario, 0).await?;
        stored(scenario, 12).await
    })
    .await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn namespace_deletion_does_not_wait_for_the_recovery_window() -> Result<()> {
    let lab = Lab::for_test().await?;
    let ns = names::OPERATOR_NAMESPACE;
    let id = suffix();
    let name = format!("bin-{id}");
    let data = format!("data-{id}");
    let tenant = format!("leaves-{id}");
    for claim in [&name, &data] {
        lab.create(objects::pvc(ns, claim)).await?;
    }
    lab.create(objects::secret(ns, &name, objects::PASSWORD)).await?;
    Scenario::fill(&lab, ns, &data).await?;
    let mut repository = objects::repository(ns, &name, &name, &name, None);
    repository["spec"]["deletionProtection"] = json!({});
    repository["spec"]["onNamespaceDelete"] = json!("Delete");
    lab.create(objects::shared(repository, json!({ "list": [tenant] })))
        .await?;
    shared_ready(&lab, &name).await?;
    let location = Location {
        kind: "ClusterRepository",
        namespace: ns.to_owned(),
    };
    namespace_cascade::tenant(&lab, &tenant, &name, &location, &data, 3).await?;

    remove_namespace(&lab, &tenant).await?;
    assert_eq!(count::files(&lab, ns, &name).await?, 3);
    let bin = lab.api::<DeletedSnapshot>(ns);
    let mut entries = bin.list(&Default::default()).await?.items;
    entries.retain(|entry| entry.spec.snapshot.namespace == tenant);
    let entries: Vec<_> = entries.iter().map(ResourceExt::name_any).collect();
    assert_eq!(entries.len(), 3, "{entries:?}");

    let admin = User::new(&Scenario {
        lab: lab.clone(),
        namespace: ns.to_owned(),
    })?;
    admin
        .expect(
            &format!("purge --yes {}", entries.join(" ")),
            0,
            "marked for deletion",
        )
        .await?;
    none_left(&bin, "the entries to be deleted", TIMEOUT, |name| {
        entries.iter().any(|entry| entry == name)
    })
    .await?;
    assert_eq!(count::files(&lab, ns, &name).await?, 0);

    kube::Api::<ClusterRepository>::all(lab.client.clone())
        .delete(&name, &Default::default())
        .await?;
    lab.api::<Secret>(ns).delete(&name, &Default::default()).await?;
    for claim in [&name, &data] {
        lab.api::<PersistentVolumeClaim>(ns)
            .delete(claim, &Default::default())
            .await?;
    }
    Ok(())
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn backup_names_the_snapshot_it_displaces_whose_files_can_be_restored() -> Result<()> {
    with("bin-second", json!({}), async |scenario, _, editor| {
        let on_volume = |script| pods::run_on_pvc(&scenario.lab, &scenario.namespace, DATA_PVC, script);
        scenario
            .set_retention(json!({ "keepDaily": 14, "keepWeekly": 8 }))
            .await?;
        editor
            .expect("backup data --name first --timeout 4m", 0, "succeeded")
            .await?;
        on_volume("rm notes/1.txt").await?;
        editor
            .expect(
                "backup data --name second --timeout 4m",
                0,
                "undelete snapshot/first",
            )
            .await?;
        scenario
            .binned_where(1, |entry| entry.spec.cause == Cause::Routine)
            .await?;
        scenario.gone("first").await?;
        stored(scenario, 2).await?;

        editor.expect("deletions", 0, "Routine").await?;
        editor
            .expect("ls first notes --timeout 4m", 0, "notes/1.txt")
            .await?;
        editor
            .expect(
                "restore first --path notes/1.txt --yes --timeout 5m",
                0,
                "succeeded",
            )
            .await?;
        assert_eq!(on_volume("tail -n1 notes/1.txt").await?.trim(), "400");
        editor
            .expect("undelete first", 0, "returned to policy data, pinned")
            .await?;
        scenario.managed(2).await.map(drop)
    })
    .await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn held_wave_is_undeleted_to_its_policy() -> Result<()> {
    with("bin-wave", json!({}), async |scenario, admin, editor| {
        let (_, members) = scenario.seeded("nightly", "Delete", 10).await?;
        scenario.delete_schedule("nightly").await?;
        scenario.held(&members).await?;
        let viewer = admin.with_role(scenario, "viewer", "view").await?;
        let undelete = format!("undelete repository/{REPOSITORY}");
        viewer.expect(&undelete, 5, "you may not patch snapshots").await?;

        editor.expect(&undelete, 0, "Undeleted 10 of 10").await?;
        scenario.managed(10).await?;
        scenario.binned(0).await?;
        scenario
            .repository_condition(conditions::MASS_DELETION_HELD, |c| c.status == "False")
            .await?;
        editor.expect(&undelete, 0, "Nothing to undelete").await?;
        stored(scenario, 10).await
    })
    .await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn approver_can_purge_a_retained_snapshot() -> Result<()> {
    with("bin-purge", json!({}), async |scenario, admin, editor| {
        tokio::try_join!(
            scenario.back_up("stays", POLICY),
            scenario.back_up("retained", POLICY)
        )?;
        scenario.skip("retained").await?;
        scenario.delete("retained").await?;
        let purge = format!("purge --yes {}", discovered(scenario, 1).await?[0]);
        editor.expect(&purge, 3, "holdfast-approver").await?;
        admin
            .expect("purge --yes stays", 1, "belongs to a policy")
            .await?;

        let approver = admin.with_role(scenario, "approver", "holdfast-approver").await?;
        approver.expect(&purge, 0, "marked for deletion").await?;
        eventually("the data to be deleted", || stored(scenario, 1)).await?;
        discovered(scenario, 0).await?;
        scenario.binned(0).await.map(drop)
    })
    .await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn snapshot_of_another_cluster_is_purged_only_once_that_cluster_is_replaced() -> Result<()> {
    with("bin-other", json!({}), async |scenario, admin, _| {
        let lab = &scenario.lab;
        let ns = &scenario.namespace;
        let mut other = lab.clone();
        other.cluster = "00000000-0000-4000-8000-000000000001".to_owned();
        // No policy of this cluster has the source, so nothing adopts the snapshot.
        let set = Set {
            policy: "elsewhere".into(),
            ..scenario.set("nightly", "Retain").await?
        };
        let member = seed::Member {
            name: "elsewhere".into(),
            uid: "00000000-0000-4000-8000-000000000002".into(),
        };
        seed::snapshots(&other, &set, &[member]).await?;
        let purge = async |code, text| {
            count::scan(lab, ns, REPOSITORY).await?;
            let command = format!("purge --yes {}", discovered(scenario, 1).await?[0]);
            admin.expect(&command, code, text).await.map(drop)
        };

        purge(1, "another cluster").await?;
        scenario.binned(0).await?;
        stored(scenario, 1).await?;

        let annotations = json!({ names::REPLACES_CLUSTERS: other.cluster });
        let patch = Patch::Merge(json!({ "metadata": { "annotations": annotations } }));
        lab.api::<Repository>(ns)
            .patch(REPOSITORY, &Default::default(), &patch)
            .await?;
        purge(0, "marked for deletion").await?;
        eventually("the data to be deleted", || stored(scenario, 0)).await
    })
    .await
}
