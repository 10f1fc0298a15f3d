//! Tests deleting a Snapshot after its dependencies: without the Repository the data is orphaned, and without
//! the Secret the deletion waits.

use super::with;
use anyhow::Result;
use holdfast_api::{Repository, conditions};
use holdfast_e2e::scenario::{POLICY, REPOSITORY, SECRET};
use holdfast_e2e::{Poll, TIMEOUT, objects, until};
use k8s_openapi::api::core::v1::Secret;
use kube::api::{Api, DeleteParams};

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn missing_repository_orphans_the_data() -> Result<()> {
    with("no-repository", Some(2), async |scenario, watch| {
        let (_, members) = scenario.seeded("nightly", "Delete", 3).await?;
        let repositories: Api<Repository> = scenario.lab.api(&scenario.namespace);
        repositories
            .delete(REPOSITORY, &DeleteParams::background())
            .await?;
        until("the repository to be gone", TIMEOUT, || async {
            Ok(match repositories.get_opt(REPOSITORY).await? {
                None => Poll::Ready(()),
                Some(_) => Poll::Pending("still exists".to_owned()),
            })
        })
        .await?;
        scenario.delete_each(&members).await?;
        scenario.left(&[]).await?;
        assert!(watch.all().is_empty(), "a delete Job existed");
        assert_eq!(scenario.count().await?, 3);
        let about = holdfast_e2e::deletions::uids(&members);
        for event in scenario.events("SnapshotOrphaned", &about).await? {
            let note = event.note.unwrap_or_default();
            assert!(
                note.contains("its Repository or ClusterRepository no longer exists"),
                "{note}"
            );
        }
        Ok(())
    })
    .await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn missing_secret_blocks_deletion_until_restored() -> Result<()> {
    with("no-secret-left", None, async |scenario, watch| {
        scenario.back_up("doomed", POLICY).await?;
        let secrets: Api<Secret> = scenario.lab.api(&scenario.namespace);
        secrets.delete(SECRET, &DeleteParams::default()).await?;
        scenario.delete("doomed").await?;
        let reported = scenario
            .repository_condition(conditions::DELETION_JOBS_FAILING, |c| c.status == "True")
            .await?;
        assert_eq!(reported.reason, "MissingCredentialsSecret");
        assert!(
            reported
                .message
                .contains(&format!("{}/{SECRET}", scenario.namespace)),
            "{}",
            reported.message
        );
        scenario
            .snapshot_condition("doomed", conditions::DELETION_BLOCKED, |c| {
                c.status == "True" && c.reason == "BackOff" && c.message.contains("DeletionJobsFailing")
            })
            .await?;
        scenario
            .wait_for_events(conditions::DELETION_JOBS_FAILING, 1)
            .await?;
        assert!(watch.all().is_empty(), "a delete Job existed");

        let secret = objects::secret(&scenario.namespace, SECRET, "correct horse battery staple");
        scenario.lab.create(secret).await?;
        scenario.gone("doomed").await?;
        assert_eq!(scenario.count().await?, 0);
        scenario
            .repository_condition(conditions::DELETION_JOBS_FAILING, |c| c.status == "False")
            .await?;
        Ok(())
    })
    .await
}
