//! Tests deleting a namespace whose repository is elsewhere. By default the data is kept. With
//! `onNamespaceDelete: Delete` it is deleted, subject to the mass-deletion threshold.

use anyhow::{Context, Result, ensure};
use holdfast_api::{ClusterRepository, Repository, conditions, names};
use holdfast_e2e::deletions::uids;
use holdfast_e2e::jobs::Watch;
use holdfast_e2e::scenario::{
    DATA_PVC, POLICY, REPOSITORY, SECRET, Scenario, VAULT_PVC, approve_command, describe_condition,
    remove_namespace, shell, suffix,
};
use holdfast_e2e::seed::{self, Location, Member, Set};
use holdfast_e2e::{Lab, Poll, TIMEOUT, count, objects, until};
use k8s_openapi::api::core::v1::{Namespace, PersistentVolumeClaim, Secret};
use kube::api::{Api, DeleteParams, Patch, PatchParams};
use serde_json::json;

/// Creates a namespace with scheduled Snapshots in an external repository.
pub async fn tenant(
    lab: &Lab,
    name: &str,
    repository: &str,
    location: &Location,
    claim: &str,
    count: usize,
) -> Result<(Scenario, Vec<Member>)> {
    let scenario = Scenario {
        lab: lab.clone(),
        namespace: name.to_owned(),
    };
    lab.create(objects::namespace(name, "e2e")).await?;
    let mut policy = objects::policy(name, POLICY, repository, claim, None);
    policy["spec"]["repository"] = json!({ "kind": location.kind, "name": repository });
    if location.kind == "Repository" {
        policy["spec"]["repository"]["namespace"] = json!(location.namespace);
    }
    lab.create(policy).await?;
    let set = Set {
        namespace: name.to_owned(),
        repository: repository.to_owned(),
        location: location.clone(),
        policy: POLICY.to_owned(),
        claim: claim.to_owned(),
        schedule: "nightly".to_owned(),
        schedule_uid: scenario.schedule("nightly", "Retain").await?,
        on_schedule_delete: "Retain",
    };
    let members = seed::objects(lab, &set, count).await?;
    let taken = seed::snapshots(lab, &set, &members).await?;
    seed::record(lab, &set, &members, &taken).await?;
    Ok((scenario, members))
}

/// Deletes a namespace without waiting.
async fn tear_down(lab: &Lab, name: &str) -> Result<()> {
    let api: Api<Namespace> = Api::all(lab.client.clone());
    api.delete(name, &DeleteParams::default()).await?;
    Ok(())
}

#[tokio::test]
#[ignore = "needs cluster"]
async fn cascade_to_cluster_repository_is_opt_in() -> Result<()> {
    let lab = Lab::for_test().await?;
    let location = Location {
        kind: "ClusterRepository",
        namespace: names::OPERATOR_NAMESPACE.to_owned(),
    };
    let ns = &location.namespace;
    let id = suffix();
    let repository = format!("all-{id}");
    let vault = format!("vault-{id}");
    let data = format!("data-{id}");
    let kept = format!("kept-{id}");
    let few = format!("few-{id}");
    let many = format!("many-{id}");
    for claim in [&vault, &data] {
        lab.create(objects::pvc(ns, claim)).await?;
    }
    lab.create(objects::secret(ns, &repository, "correct horse battery staple"))
        .await?;
    Scenario::fill(&lab, ns, &data).await?;
    let object = objects::repository(ns, &repository, &vault, &repository, Some(3));
    let allowed = json!({ "list": [kept, few, many] });
    lab.create(objects::shared(object, allowed)).await?;
    let api: Api<ClusterRepository> = Api::all(lab.client.clone());
    let condition = async |kind: &str, wanted: &dyn Fn(&str, Option<i64>, &str) -> bool| {
        until(&format!("{kind} of the ClusterRepository"), TIMEOUT, || async {
            let list = api.get(&repository).await?.status.unwrap_or_default().conditions;
            Ok(match conditions::get(&list, kind) {
                Some(c) if wanted(&c.status, c.observed_generation, &c.message) => {
                    Poll::Ready(c.message.clone())
                }
                Some(_) | None => Poll::Pending(describe_condition(&list, kind)),
            })
        })
        .await
    };
    condition(conditions::READY, &|status, _, _| status == "True").await?;
    let watch = Watch::start(&lab.client, ns).await?;
    let (_, stay) = tenant(&lab, &kept, &repository, &location, &data, 2).await?;
    let (_, gone) = tenant(&lab, &few, &repository, &location, &data, 2).await?;
    let (held, wave) = tenant(&lab, &many, &repository, &location, &data, 4).await?;
    ensure!(count::files(&lab, ns, &vault).await? == 8);

    // By default the data is kept.
    remove_namespace(&lab, &kept).await?;
    assert_eq!(count::files(&lab, ns, &vault).await?, 8);
    assert!(
        watch.with_member_of(&uids(&stay)).is_empty(),
        "a delete Job existed"
    );

    let delete = Patch::Merge(json!({ "spec": { "onNamespaceDelete": "Delete" } }));
    let edited = api.patch(&repository, &PatchParams::default(), &delete).await?;
    condition(conditions::READY, &|status, generation, _| {
        status == "True" && generation == edited.metadata.generation
    })
    .await?;
    // Two are below the threshold.
    remove_namespace(&lab, &few).await?;
    assert_eq!(count::files(&lab, ns, &vault).await?, 6);
    let jobs = watch.with_member_of(&uids(&gone));
    assert_eq!(jobs.len(), 1);
    assert_eq!(jobs[0].members, uids(&gone));

    // Four are not.
    tear_down(&lab, &many).await?;
    held.held(&wave).await?;
    let reported = condition(conditions::MASS_DELETION_HELD, &|status, _, message| {
        status == "True"
            && message.contains("4 held for approval")
            && message.contains(&format!("{many} (4)"))
    })
    .await?;
    assert!(
        watch.with_member_of(&uids(&wave)).is_empty(),
        "a delete Job existed"
    );
    assert_eq!(count::files(&lab, ns, &vault).await?, 6);
    shell(&lab, &approve_command(&reported)?, lab.kubeconfig.parent()).await?;
    remove_namespace(&lab, &many).await?;
    assert_eq!(count::files(&lab, ns, &vault).await?, 2);
    let jobs = watch.with_member_of(&uids(&wave));
    assert_eq!(jobs.len(), 1);
    assert_eq!(jobs[0].members, uids(&wave));

    api.delete(&repository, &DeleteParams::default()).await?;
    let secrets: Api<Secret> = lab.api(ns);
    secrets.delete(&repository, &DeleteParams::default()).await?;
    let claims: Api<PersistentVolumeClaim> = lab.api(ns);
    for claim in [&vault, &data] {
        claims.delete(claim, &DeleteParams::default()).await?;
    }
    Ok(())
}

/// New backups to a Repository in another namespace are rejected, but existing ones can be deleted.
#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn cascade_to_repository_in_another_namespace_is_opt_in() -> Result<()> {
    let lab = Lab::for_test().await?;
    let main = Scenario::with_repository(&lab, "elsewhere", Some(3)).await?;
    let ns = &main.namespace;
    let repositories: Api<Repository> = lab.api(ns);
    let watch = Watch::start(&lab.client, ns).await?;
    let location = Location::repository(ns);

    // By default the data is kept.
    let kept = format!("kept-{}", suffix());
    tenant(&lab, &kept, REPOSITORY, &location, DATA_PVC, 2).await?;
    remove_namespace(&lab, &kept).await?;
    assert_eq!(main.count().await?, 2);
    assert!(watch.all().is_empty(), "a delete Job existed");

    let delete = Patch::Merge(json!({ "spec": { "onNamespaceDelete": "Delete" } }));
    repositories
        .patch(REPOSITORY, &PatchParams::default(), &delete)
        .await?;
    let name = format!("guest-{}", suffix());
    let (guest, members) = tenant(&lab, &name, REPOSITORY, &location, DATA_PVC, 2).await?;
    lab.create(objects::secret(&name, SECRET, "correct horse battery staple"))
        .await?;
    lab.create(objects::pvc(&name, VAULT_PVC)).await?;
    lab.create(objects::snapshot(&name, "refused", POLICY)).await?;
    let reported = guest
        .snapshot_condition("refused", conditions::READY, |c| {
            c.reason == "NamespaceNotAllowed"
        })
        .await?;
    assert!(
        reported
            .message
            .contains("can only be used from its own namespace"),
        "{}",
        reported.message
    );

    remove_namespace(&lab, &name).await?;
    assert_eq!(main.count().await?, 2);
    let jobs = watch.all();
    assert_eq!(jobs.len(), 1);
    assert_eq!(jobs[0].members, uids(&members));
    main.end().await.context("the repository's own namespace")
}
