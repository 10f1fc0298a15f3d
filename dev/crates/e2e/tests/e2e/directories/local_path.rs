//! Tests Holdfast on the real local-path provisioner, which is the default storage of k3s and kind.

use std::fs;

use anyhow::{Result, ensure};
use holdfast_api::names;
use holdfast_e2e::restores::{ended, restore};
use holdfast_e2e::scenario::{DATA_PVC, POLICY, VAULT_PVC};
use holdfast_e2e::{Lab, Scenario, eventually, objects};
use serde_json::json;

use super::operations::{RECOVER, deploy, plugin, start_backup};
use super::run;
use super::storage::{Provisioner, Reclaim, Storage, Template, page};

#[tokio::test]
#[ignore = "slow, needs cluster, kopia, local-path"]
async fn shared_template_loses_no_files() -> Result<()> {
    run(Provisioner::LocalPath, Template::Shared).await
}

#[tokio::test]
#[ignore = "slow, needs cluster, kopia, local-path"]
async fn nested_template_loses_no_files() -> Result<()> {
    run(Provisioner::LocalPath, Template::Nested).await
}

#[tokio::test]
#[ignore = "slow, needs cluster, kopia, local-path"]
async fn named_template_works_and_leaks_nothing() -> Result<()> {
    run(Provisioner::LocalPath, Template::Named).await
}

#[tokio::test]
#[ignore = "slow, needs cluster, kopia, local-path"]
async fn default_directories_work_and_leak_nothing() -> Result<()> {
    run(Provisioner::LocalPath, Template::Default).await
}

/// A namespace with a repository, and one class.
async fn start(
    name: &str,
    provisioner: Provisioner,
    template: Template,
    reclaim: Reclaim,
) -> Result<Storage> {
    let scenario = Scenario::with_repository(&Lab::for_test().await?, name, None).await?;
    Storage::start(&scenario, provisioner, template, reclaim, &["class".into()]).await
}

/// Backs up the PVC `app-wiki`, deletes it, and returns the output of its recovery.
async fn lose_and_recover(scenario: &Scenario) -> Result<String> {
    start_backup(scenario, "wiki", "app-wiki", json!({})).await?;
    scenario.succeeded("wiki").await?;
    scenario.kubectl("delete pvc/app-wiki --timeout=5m").await?;
    plugin(scenario, RECOVER).await
}

#[tokio::test]
#[ignore = "slow, needs cluster, local-path"]
async fn rollback_works_with_a_repository_on_the_same_storage() -> Result<()> {
    let scenario = Scenario::bare(&Lab::for_test().await?, "k3s").await?;
    let storage = Storage::start(
        &scenario,
        Provisioner::LocalPath,
        Template::Default,
        Reclaim::Delete,
        &["class".into()],
    )
    .await?;
    let class = &storage.classes[0];
    let mut vault = objects::pvc(&scenario.namespace, &format!("{VAULT_PVC}-local"));
    vault["spec"]["storageClassName"] = json!(class.name);
    scenario.lab.create(vault).await?;
    let init = format!(
        "init pvc://{VAULT_PVC}-local --engine {:?} --timeout 5m",
        objects::engine()
    );
    plugin(&scenario, &init).await?;

    let directory = storage
        .create_with_files(class, storage.pvc(class, "wiki"))
        .await?;
    deploy(&scenario, "app-wiki").await?;
    plugin(
        &scenario,
        "protect deployment/wiki --schedule @yearly --timeout 5m",
    )
    .await?;
    fs::write(directory.join("app-wiki/page"), "damaged")?;
    plugin(&scenario, "rollback wiki --yes --timeout 8m").await?;

    assert_eq!(page(&directory, "app-wiki")?, "app-wiki");
    assert_eq!(storage.settled_volumes().await?.len(), 2);
    assert_eq!(fs::read_dir(&class.root)?.count(), 2);
    storage.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster, local-path"]
async fn tenant_protects_one_of_two_nested_applications() -> Result<()> {
    let storage = start(
        "two-apps",
        Provisioner::LocalPath,
        Template::Nested,
        Reclaim::Retain,
    )
    .await?;
    let (scenario, class) = (&storage.scenario, &storage.classes[0]);
    let wiki = storage
        .create_with_files(class, storage.pvc(class, "wiki"))
        .await?;
    let blog = storage
        .create_with_files(class, storage.pvc(class, "blog"))
        .await?;
    deploy(scenario, "app-wiki").await?;

    let protect = "protect deployment/wiki --schedule @yearly --timeout 5m";
    let tenant = crate::cli::User::new(scenario)?
        .with_role(scenario, "tenant", "edit")
        .await?;
    let refusal = tenant
        .expect(&format!("{protect} --test true"), 1, "pathPattern")
        .await;
    scenario
        .kubectl("delete cronjob --all --cascade=foreground")
        .await?;
    storage.await_reclaim().await?;
    let volumes = storage.settled_volumes().await?;
    assert_eq!(page(&wiki, "app-wiki")?, "app-wiki");
    assert_eq!(page(&blog, "app-blog")?, "app-blog");
    assert_eq!(volumes.len(), 2);
    refusal?;

    tenant.expect(protect, 0, "").await?;
    tenant.expect("backup wiki --timeout 5m", 0, "succeeded").await?;
    let settings = "get kopiasp/wiki -o jsonpath={.spec.copyMethod}{.spec.mover.cache}";
    assert_eq!(scenario.kubectl(settings).await?, "Direct");
    storage.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster, local-path"]
async fn operator_refuses_a_restore_test_that_was_moved_to_a_shared_class() -> Result<()> {
    let storage = start(
        "moved-test",
        Provisioner::LocalPath,
        Template::Shared,
        Reclaim::Retain,
    )
    .await?;
    let (scenario, class) = (&storage.scenario, &storage.classes[0]);
    let blog = storage
        .create_with_files(class, storage.pvc(class, "blog"))
        .await?;
    deploy(scenario, DATA_PVC).await?;
    scenario.kubectl(&format!("delete kopiasp/{POLICY}")).await?;
    plugin(
        scenario,
        "protect deployment/wiki --schedule @yearly --test true --timeout 5m",
    )
    .await?;

    let edit = format!("sed s/holdfast-hostpath/{}/ | kubectl replace -f -", class.name);
    scenario
        .kubectl(&format!("get cronjob/wiki-restore-test -o json | {edit}"))
        .await?;
    let result = plugin(scenario, "verify wiki --timeout 5m").await;
    storage.await_reclaim().await?;
    let volumes = storage.settled_volumes().await?;
    assert_eq!(page(&blog, "app-blog")?, "app-blog");
    assert_eq!(volumes.len(), 1);
    assert!(
        result
            .as_ref()
            .is_err_and(|error| error.to_string().contains("pathPattern")),
        "{result:?}"
    );
    storage.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster, local-path"]
async fn recovery_names_its_directory_if_the_old_one_remains() -> Result<()> {
    let storage = start(
        "outlived",
        Provisioner::LocalPath,
        Template::Named,
        Reclaim::Retain,
    )
    .await?;
    let class = &storage.classes[0];
    let old = storage
        .create_with_files(class, storage.pvc(class, "wiki"))
        .await?;

    let output = lose_and_recover(&storage.scenario).await?;
    let new = storage.directory(class, "app-wiki").await?;
    assert_eq!(page(&old, "app-wiki")?, "app-wiki");
    assert_eq!(page(&new, "app-wiki")?, "app-wiki");
    let name = new.file_name().unwrap_or_default().to_string_lossy().into_owned();
    storage.end().await?;
    let output = output.split_whitespace().collect::<Vec<_>>().join(" ");
    ensure!(output.contains(&name) && output.contains("old files"), "{output}");
    Ok(())
}

#[tokio::test]
#[ignore = "slow, needs cluster, local-path"]
async fn recovered_pvc_keeps_its_type_of_volume() -> Result<()> {
    let storage = start(
        "volume-type",
        Provisioner::LocalPath,
        Template::Default,
        Reclaim::Delete,
    )
    .await?;
    let class = &storage.classes[0];
    let mut pvc = storage.pvc(class, "wiki");
    pvc["metadata"]["annotations"]["volumeType"] = json!("local");
    storage.create_with_files(class, pvc).await?;

    lose_and_recover(&storage.scenario).await?;
    let volume = storage.volume("app-wiki").await?;
    assert_eq!(
        page(&storage.directory_of(class, &volume)?, "app-wiki")?,
        "app-wiki"
    );
    let get = "get pvc/app-wiki -o jsonpath={.metadata.annotations.volumeType},{.metadata.annotations.path}";
    let annotations = storage.scenario.kubectl(get).await?;
    storage.end().await?;
    assert_eq!(
        annotations, "local,",
        "an annotation that chooses a directory must not come back"
    );
    assert!(json!(volume.spec)["local"].is_object(), "{volume:?}");
    Ok(())
}

#[tokio::test]
#[ignore = "slow, needs cluster, local-path"]
async fn ignored_selector_is_not_advised_again() -> Result<()> {
    let provisioner = Provisioner::LocalPathOnSharedFileSystem;
    let storage = start("no-selector", provisioner, Template::Default, Reclaim::Delete).await?;
    let scenario = &storage.scenario;
    let Scenario { lab, namespace } = scenario;
    scenario.back_up("one", POLICY).await?;

    let source = json!({ "fromPolicy": { "name": POLICY } });
    lab.create(restore(namespace, "wiki", source, json!({ "populator": {} })))
        .await?;
    let mut pvc = objects::pvc(namespace, "pages");
    pvc["spec"]["storageClassName"] = json!(storage.classes[0].name);
    pvc["spec"]["dataSourceRef"] = json!({ "apiGroup": names::GROUP, "kind": "Restore", "name": "wiki" });
    pvc["spec"]["selector"] = json!({ "matchLabels": { "holdfast": "none" } });
    lab.create(pvc).await?;
    deploy(scenario, "pages").await?;
    ended(lab, namespace, "wiki").await?;

    let findings = eventually("doctor to report the empty PVC", || async {
        let findings = plugin(scenario, "doctor")
            .await
            .unwrap_or_else(|error| error.to_string());
        ensure!(findings.contains("dataSourceRef"), "{findings}");
        Ok(findings.split_whitespace().collect::<Vec<_>>().join(" "))
    })
    .await?;
    storage.end().await?;
    ensure!(
        findings.contains("rollback") && !findings.contains("matchLabels"),
        "{findings}"
    );
    Ok(())
}

#[tokio::test]
#[ignore = "slow, needs cluster, local-path"]
async fn restore_into_an_existing_pvc_leaves_the_application_alone() -> Result<()> {
    let storage = start(
        "existing",
        Provisioner::LocalPath,
        Template::Shared,
        Reclaim::Retain,
    )
    .await?;
    let (scenario, class) = (&storage.scenario, &storage.classes[0]);
    let directory = storage
        .create_with_files(class, storage.pvc(class, "wiki"))
        .await?;
    start_backup(scenario, "wiki", "app-wiki", json!({})).await?;
    scenario.succeeded("wiki").await?;
    let file = directory.join("app-wiki/page");
    fs::write(&file, "newer")?;

    // The PVC gets its volume with the first Job, so only the second restore can see the directory in advance.
    let mut copy = objects::pvc(&scenario.namespace, "copy");
    copy["spec"]["storageClassName"] = json!(class.name);
    scenario.lab.create(copy).await?;
    for _ in 0..2 {
        scenario.kubectl("delete kopiarestore --all --timeout=5m").await?;
        let result = plugin(scenario, "restore wiki --to copy --overwrite --yes --timeout 5m").await;
        let output = result.unwrap_or_else(|error| error.to_string());
        ensure!(
            output.contains("PVC app-wiki") && output.contains("approve"),
            "{output}"
        );
        assert_eq!(fs::read_to_string(&file)?, "newer");
    }

    let name = scenario
        .kubectl("get kopiarestore -o jsonpath={.items[0].metadata.name}")
        .await?;
    plugin(scenario, &format!("approve restore/{name} --yes")).await?;
    ended(&scenario.lab, &scenario.namespace, &name).await?;
    assert_eq!(fs::read_to_string(&file)?, "app-wiki");
    storage.end().await
}
