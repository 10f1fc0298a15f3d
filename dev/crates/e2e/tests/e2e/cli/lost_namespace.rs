//! Tests the recovery of a deleted namespace with only the storage and the password.

use super::User;
use anyhow::{Context as _, Result};
use holdfast_api::names;
use holdfast_e2e::scenario::{Scenario, remove_namespace, shell, suffix};
use holdfast_e2e::{Lab, objects, testkit};
use k8s_openapi::api::core::v1::Service;
use serde_json::json;
use std::net::{Ipv6Addr, SocketAddr};

/// Policy `wiki` backs up both.
const PVCS: [&str; 2] = ["index", "pages"];

async fn kubectl(scenario: &Scenario, arguments: &str) -> Result<String> {
    let line = format!("kubectl -n {} {arguments}", scenario.namespace);
    shell(&scenario.lab, &line, scenario.lab.kubeconfig.parent()).await
}

pub async fn create_namespace(scenario: &Scenario) -> Result<()> {
    scenario
        .lab
        .create(objects::namespace(&scenario.namespace, "e2e"))
        .await?;
    create_keys(&scenario.lab, &scenario.namespace, "keys").await
}

pub async fn create_keys(lab: &Lab, namespace: &str, name: &str) -> Result<()> {
    let mut keys = objects::secret(namespace, name, "");
    keys["stringData"] =
        json!({ "AWS_ACCESS_KEY_ID": testkit::KEYS.0, "AWS_SECRET_ACCESS_KEY": testkit::KEYS.1 });
    lab.create(keys).await?;
    Ok(())
}

async fn start_application(scenario: &Scenario) -> Result<()> {
    let Scenario { lab, namespace } = scenario;
    let mut job = objects::shell_job(
        namespace,
        "wiki",
        &lab.tools_image,
        &PVCS.map(str::to_owned),
        "sleep 3600",
    );
    let mut pod = job["spec"]["template"]["spec"].take();
    pod["restartPolicy"] = json!("Always");
    pod["terminationGracePeriodSeconds"] = json!(1);
    let labels = json!({ "app": "wiki" });
    let spec = json!({ "selector": { "matchLabels": labels }, "template": { "metadata": { "labels": labels }, "spec": pod } });
    lab.create(
        json!({ "apiVersion": "apps/v1", "kind": "Deployment", "metadata": job["metadata"], "spec": spec }),
    )
    .await?;
    kubectl(scenario, "rollout status deployment/wiki --timeout=5m")
        .await
        .map(drop)
}

/// Creates the PVCs and the application, as a Helm chart would, and writes `text` to each volume.
async fn install(scenario: &Scenario, text: &str) -> Result<()> {
    for pvc in PVCS {
        scenario
            .lab
            .create(objects::pvc(&scenario.namespace, pvc))
            .await?;
    }
    start_application(scenario).await?;
    write(scenario, text).await
}

async fn write(scenario: &Scenario, text: &str) -> Result<()> {
    let script = format!("for v in /volumes/*; do mkdir -p $v/en; echo {text} > $v/en/home; done");
    kubectl(scenario, &format!("exec deployment/wiki -- sh -ec '{script}'"))
        .await
        .map(drop)
}

async fn read(scenario: &Scenario) -> Result<String> {
    kubectl(scenario, "rollout status deployment/wiki --timeout=5m").await?;
    let texts = kubectl(scenario, "exec deployment/wiki -- sh -c 'cat /volumes/*/en/home'").await?;
    Ok(texts.trim().to_owned())
}

/// Backs up good data, and then rolls back bad data, so that the newest backups are safety backups.
async fn back_up_and_roll_back(scenario: &Scenario, user: &User) -> Result<()> {
    install(scenario, "good").await?;
    user.expect(
        "protect deployment/wiki --schedule @yearly --timeout 5m",
        0,
        "succeeded",
    )
    .await?;
    write(scenario, "bad").await?;
    user.expect("rollback wiki --yes --timeout 8m", 0, "")
        .await
        .map(drop)
}

/// Protects the application with `init`, loses the namespace, and creates an empty one.
async fn protect_and_lose(scenario: &Scenario, user: &User, init: &str) -> Result<()> {
    user.expect(init, 0, "The password is saved").await?;
    install(scenario, "good").await?;
    user.expect("protect deployment/wiki", 0, "succeeded").await?;
    let findings = user.expect("doctor", 0, "").await?;
    assert!(!findings.contains("StorageAtRisk"), "{findings}");

    remove_namespace(&scenario.lab, &scenario.namespace).await?;
    create_namespace(scenario).await
}

async fn recover(scenario: &Scenario, user: &User, init: &str) -> Result<()> {
    user.expect(init, 0, "restore --all").await?;
    user.expect("restore --all --yes --timeout 5m", 0, "").await?;
    start_application(scenario).await?;
    assert_eq!(read(scenario).await?, "good\ngood");
    Ok(())
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn default_setup_in_a_bucket_is_recovered_with_the_saved_password() -> Result<()> {
    let lab = Lab::for_test().await?;
    let store = format!("saved-s3-{}", suffix());
    let endpoint = testkit::s3(&lab, &store).await?;
    let namespace = format!("saved-{}", suffix());
    let scenario = Scenario { lab, namespace };
    let user = User::new(&scenario)?;
    let init = format!(
        "init s3://{}/wiki --endpoint http://{} --credentials-secret keys",
        testkit::BUCKET,
        endpoint.trim_start_matches("http://"),
    );
    create_namespace(&scenario).await?;

    protect_and_lose(&scenario, &user, &init).await?;
    recover(&scenario, &user, &init).await?;

    remove_namespace(&scenario.lab, &store).await?;
    scenario.end().await
}

#[tokio::test]
#[ignore = "needs cluster"]
async fn default_setup_on_a_pvc_is_recovered_with_the_printed_steps() -> Result<()> {
    let lab = Lab::for_test().await?;
    let namespace = format!("retained-{}", suffix());
    let scenario = Scenario { lab, namespace };
    let user = User::new(&scenario)?;
    create_namespace(&scenario).await?;
    scenario
        .lab
        .create(objects::pvc(&scenario.namespace, "vault"))
        .await?;

    protect_and_lose(&scenario, &user, "init pvc://vault").await?;
    let init = "init pvc://vault --existing";
    user.follow_remedy(&scenario, init, "may hold backups").await?;
    recover(&scenario, &user, init).await?;
    scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn two_commands_recover_a_namespace_without_its_safety_backups() -> Result<()> {
    let lab = Lab::for_test().await?;
    let store = format!("lost-s3-{}", suffix());
    let endpoint = testkit::s3(&lab, &store).await?;
    let namespace = format!("lost-{}", suffix());
    let scenario = Scenario { lab, namespace };
    let user = User::new(&scenario)?;
    let init = format!(
        "init s3://{}/wiki --endpoint http://{} --credentials-secret keys --engine {:?} --timeout 5m",
        testkit::BUCKET,
        endpoint.trim_start_matches("http://"),
        objects::engine()
    );
    let password = tempfile::NamedTempFile::new()?;
    std::fs::write(&password, objects::PASSWORD)?;
    let with_password = format!("{init} --password-file {}", password.path().display());
    create_namespace(&scenario).await?;
    user.expect(&with_password, 0, "is ready").await?;
    back_up_and_roll_back(&scenario, &user).await?;
    kubectl(
        &scenario,
        &format!("delete namespace {} --timeout=5m", scenario.namespace),
    )
    .await?;
    create_namespace(&scenario).await?;

    user.expect(&init, 1, "--existing --password-file").await?;
    user.expect(&format!("{with_password} --existing"), 0, "restore --all")
        .await?;
    let listed = user.expect("snapshots", 0, "Discovered").await?;
    assert_eq!(listed.matches("SafetyBackup").count(), 2, "{listed}");
    let findings = user.expect("doctor", 6, "restore --all").await?;
    assert!(
        !findings.contains("purge") && !findings.contains("quota"),
        "{findings}"
    );
    assert_eq!(user.expect("cat pages en/home", 0, "").await?, "good\n");
    user.expect("find pages home", 0, "en/home").await?;
    user.expect("cat pages home", 0, "good").await?;
    user.expect("restore pages --dry-run", 0, "created (dry run)")
        .await?;
    let plan = user.expect("restore --all --dry-run", 0, "index").await?;
    assert!(!plan.contains("No recorded run"), "{plan}");
    user.expect(
        "restore --all --at 2020-01-01 --yes",
        5,
        "PVC index, pages: No backup can be chosen",
    )
    .await?;
    user.expect("restore --all", 4, "rerun with --yes").await?;
    assert_eq!(kubectl(&scenario, "get pvc -o name").await?, "");

    let protect = "restore --all --yes --original-gone";
    user.expect("restore --all --yes --timeout 5m", 0, protect)
        .await?;
    assert_eq!(kubectl(&scenario, "get kopiasp,kopiasched -o name").await?, "");
    user.expect("restore --all", 0, "2 already present").await?;
    start_application(&scenario).await?;
    assert_eq!(read(&scenario).await?, "good\ngood");
    let findings = user.expect("doctor", 0, "BackupsStopped").await?;
    assert!(!findings.contains("purge"), "{findings}");
    user.expect(protect, 0, "Backups are scheduled again").await?;
    let cron = kubectl(&scenario, "get kopiasched/wiki -o jsonpath={.spec.schedule.cron}").await?;
    assert_eq!(cron.trim(), "@yearly");
    user.expect("doctor", 0, "No problems found").await?;
    user.expect("backup wiki --timeout 5m", 0, "succeeded").await?;
    let lab = scenario.lab.clone();
    scenario.end().await?;
    remove_namespace(&lab, &store).await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn application_that_was_deployed_first_gets_its_data_back() -> Result<()> {
    let lab = Lab::for_test().await?;
    let name = format!("early-s3-{}", suffix());
    let endpoint = testkit::s3(&lab, &name).await?;
    let namespace = format!("early-{}", suffix());
    let scenario = Scenario {
        lab: lab.clone(),
        namespace: namespace.clone(),
    };
    let user = User::new(&scenario)?;
    create_namespace(&scenario).await?;
    create_keys(&lab, names::OPERATOR_NAMESPACE, &name).await?;
    let init = format!(
        "init s3://{}/all --cluster=projection --name {name} --endpoint http://{} --credentials-secret {name} --engine {:?}",
        testkit::BUCKET,
        endpoint.trim_start_matches("http://"),
        objects::engine()
    );
    user.expect(&format!("{init} --wait=false"), 0, "").await?;
    let patch = json!({ "spec": { "allowedNamespaces": { "all": null, "list": [namespace] } } });
    kubectl(
        &scenario,
        &format!("patch kopiacrepo/{name} --type=merge -p '{patch}'"),
    )
    .await?;
    user.expect(&format!("{init} --timeout 5m"), 0, "").await?;
    install(&scenario, "good").await?;
    let protect = format!(
        "protect deployment/wiki --repository clusterrepository/{name} --schedule @yearly --timeout 5m"
    );
    user.expect(&protect, 0, "succeeded").await?;
    kubectl(&scenario, &format!("delete namespace {namespace} --timeout=5m")).await?;
    create_namespace(&scenario).await?;
    install(&scenario, "fresh").await?;

    let recover = format!("restore --all -A --repository {name} --yes --original-gone --timeout 8m");
    user.expect(&recover, 5, "0 restored, 0 already present, 2 left out")
        .await?;
    assert_eq!(read(&scenario).await?, "fresh\nfresh");
    let overwrite = format!("{recover} --overwrite-pvc {namespace}/index,{namespace}/pages");
    let output = user
        .expect(&overwrite, 0, "2 restored, 0 already present")
        .await?;
    assert_eq!(read(&scenario).await?, "good\ngood");
    user.expect(&recover, 0, "2 already present").await?;
    user.expect("doctor", 0, "No problems found").await?;
    user.expect("backup wiki --timeout 5m", 0, "succeeded").await?;
    user.expect(&format!("{} --yes", printed(&output, "rollback")?), 0, "")
        .await?;
    assert_eq!(read(&scenario).await?, "fresh\nfresh");

    scenario.end().await?;
    let delete = format!(
        "kubectl -n {} delete kopiacrepo/{name} secret/{name} secret/{name}-password",
        names::OPERATOR_NAMESPACE
    );
    shell(&lab, &delete, lab.kubeconfig.parent()).await?;
    remove_namespace(&lab, &name).await
}

/// The backup reaches the bucket by its name, and the recovery by its address.
#[tokio::test]
#[ignore = "needs cluster, ipv6"]
async fn namespace_is_backed_up_scanned_and_recovered_over_ipv6() -> Result<()> {
    let lab = Lab::for_test().await?;
    let store = format!("ipv6-s3-{}", suffix());
    let by_name = testkit::s3(&lab, &store).await?;
    let service = lab.api::<Service>(&store).get("archive").await?;
    let ip = service.spec.and_then(|spec| spec.cluster_ip).unwrap_or_default();
    let ip: Ipv6Addr = ip.parse().context("the cluster does not use IPv6")?;
    let by_address = SocketAddr::new(ip.into(), testkit::PORT);

    let scenario = Scenario {
        lab: lab.clone(),
        namespace: format!("ipv6-{}", suffix()),
    };
    let user = User::new(&scenario)?;
    let password = tempfile::NamedTempFile::new()?;
    std::fs::write(&password, objects::PASSWORD)?;
    let init = format!(
        "init s3://{}/wiki --credentials-secret keys --engine {:?} --password-file {} --timeout 5m",
        testkit::BUCKET,
        objects::engine(),
        password.path().display()
    );

    create_namespace(&scenario).await?;
    install(&scenario, "good").await?;
    user.expect(&format!("{init} --endpoint http://{by_name}"), 0, "is ready")
        .await?;
    user.expect(
        "protect deployment/wiki --schedule @yearly --timeout 5m",
        0,
        "succeeded",
    )
    .await?;

    kubectl(
        &scenario,
        &format!("delete namespace {} --timeout=5m", scenario.namespace),
    )
    .await?;
    create_namespace(&scenario).await?;

    user.expect(
        &format!("{init} --endpoint http://{by_address} --existing"),
        0,
        "restore --all",
    )
    .await?;
    user.expect("restore --all --yes --timeout 5m", 0, "2 restored")
        .await?;
    start_application(&scenario).await?;
    assert_eq!(read(&scenario).await?, "good\ngood");
    // A browse session listens on the loopback address of its pod.
    assert_eq!(user.expect("cat pages en/home", 0, "").await?, "good\n");

    scenario.end().await?;
    remove_namespace(&lab, &store).await
}

/// The arguments of the first command in `output` with this subcommand, with a timeout instead of a namespace.
fn printed(output: &str, subcommand: &str) -> Result<String> {
    let mut commands = output
        .lines()
        .filter_map(|line| line.split_once("kubectl holdfast ")?.1.split(" -n ").next());
    let found = commands.find(|line| line.starts_with(subcommand));
    Ok(format!(
        "{} --timeout 8m",
        found.with_context(|| format!("no {subcommand} command: {output}"))?
    ))
}
