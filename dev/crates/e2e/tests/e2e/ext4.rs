//! Tests backups and rollbacks on storage with a journal, mount rules and slow copies: ext4 on a block device.

use crate::cli::User;
use crate::csi::restored;
use anyhow::{Context as _, Result, ensure};
use holdfast_api::{conditions, names};
use holdfast_e2e::scenario::{REPOSITORY, Scenario};
use holdfast_e2e::{Lab, eventually, objects};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::api::{Api, ObjectMeta};
use serde_json::{Value, json};

/// Writes a private file and syncs only that file, which leaves its metadata in the journal.
pub const WRITE_KEY: &str = "umask 077 && echo secret | dd of=key conv=fsync 2>/dev/null";
pub const READ_KEY: &str = "echo $(cat key) $(stat -c %a key)";
/// The output of [`READ_KEY`].
pub const KEY: &str = "secret 600";

/// A Deployment, a PVC and a SnapshotPolicy named `app`. The PVC's StorageClass is named after the namespace.
struct App {
    scenario: Scenario,
}

impl App {
    /// Adds `parameters` to those of the class `holdfast-ext4`. The policy has the default settings.
    async fn start(name: &str, parameters: &[(&str, &str)]) -> Result<Self> {
        let lab = Lab::for_test().await?;
        let scenario = Scenario::with_repository(&lab, name, None).await?;
        let ns = &scenario.namespace;

        let classes: Api<StorageClass> = Api::all(lab.client.clone());
        let mut class = classes.get("holdfast-ext4").await?;
        class.metadata = ObjectMeta {
            name: Some(ns.clone()),
            ..ObjectMeta::default()
        };
        for &(key, value) in parameters {
            class
                .parameters
                .get_or_insert_default()
                .insert(key.into(), value.into());
        }
        classes.create(&Default::default(), &class).await?;

        let mut pvc = objects::pvc(ns, "app");
        pvc["spec"]["storageClassName"] = json!(ns);
        lab.create(pvc).await?;

        let mut deployment = objects::idle_deployment(ns, "app", &lab.tools_image, "app");
        deployment["spec"]["template"]["spec"]["containers"][0]["workingDir"] = json!("/volumes/app");
        lab.create(deployment).await?;

        let mut policy = objects::policy(ns, "app", REPOSITORY, "app", None);
        policy["spec"]["copyMethod"] = Value::Null;
        lab.create(policy).await?;
        Ok(Self { scenario })
    }

    async fn configure(&self, spec: Value) -> Result<()> {
        let patch = json!({ "spec": spec });
        self.scenario
            .kubectl(&format!("patch kopiasp app --type=merge -p '{patch}'"))
            .await?;
        self.scenario.policies_observed().await
    }

    /// Runs a shell script in the application's volume.
    async fn exec(&self, script: &str) -> Result<String> {
        self.scenario
            .kubectl("rollout status deployment/app --timeout=5m")
            .await?;
        let output = self
            .scenario
            .kubectl(&format!("exec deployment/app -- sh -c '{script}'"))
            .await?;
        Ok(output.trim().to_owned())
    }

    /// Copies this machine's SQLite shell and its libraries into the volume. Returns the command that runs it.
    async fn install_sqlite(&self) -> Result<&'static str> {
        self.exec("mkdir bin").await?;
        let copy = format!(
            "program=$(command -v sqlite3) && tar -ch --transform 's,.*/,,' $program $(ldd $program | grep -o '/[^ ]*') \
             | kubectl -n {} exec -i deployment/app -- tar -x -C bin",
            self.scenario.namespace
        );
        self.scenario.shell(&copy).await?;
        self.exec("sync -f bin").await?;
        Ok("bin/ld-linux* --library-path bin bin/sqlite3")
    }

    /// Starts a backup, and returns its message once that contains `text`.
    async fn back_up_until(&self, name: &str, text: &str) -> Result<String> {
        let scenario = &self.scenario;
        scenario
            .lab
            .create(objects::snapshot(&scenario.namespace, name, "app"))
            .await?;
        let ready = scenario
            .snapshot_condition(name, conditions::READY, |ready| ready.message.contains(text))
            .await?;
        Ok(ready.message)
    }

    /// Waits until the temporary PVCs are gone, and removes the class and the namespace.
    async fn end(self) -> Result<()> {
        let scenario = self.scenario;
        eventually("the temporary copies to be deleted", || async {
            let pvcs = scenario.kubectl("get pvc -o name").await?;
            ensure!(!pvcs.contains(names::STAGE_PREFIX), "{pvcs}");
            Ok(())
        })
        .await?;

        scenario
            .kubectl(&format!("delete storageclass {}", scenario.namespace))
            .await?;
        scenario.end().await
    }
}

#[tokio::test]
#[ignore = "needs cluster, csi, sqlite"]
async fn backup_has_every_row_and_file_that_the_application_synced() -> Result<()> {
    let app = App::start("journal", &[]).await?;
    let sqlite = app.install_sqlite().await?;
    let create = format!(r#"{sqlite} db "create table t(x)""#);
    let commit_rows = format!(r#"yes "insert into t values (randomblob(2000));" | head -100 | {sqlite} db"#);
    app.exec(&format!("{create} && {commit_rows} && {WRITE_KEY}"))
        .await?;

    app.scenario.back_up("one", "app").await?;

    let check = format!(r#"{sqlite} db "pragma integrity_check; select count(*) from t"; {READ_KEY}"#);
    assert_eq!(
        restored(&app.scenario, "one", &check).await?,
        format!("ok\n100\n{KEY}")
    );
    app.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster, csi, kopia"]
async fn clone_is_complete_and_keeps_modes_with_a_cache_on_a_fresh_pvc() -> Result<()> {
    let app = App::start("clone-cache", &[]).await?;
    let cache = json!({ "storageClassName": "holdfast-ext4", "capacity": "1Gi" });
    app.configure(json!({ "copyMethod": "Clone", "mover": { "cache": cache } }))
        .await?;
    app.exec(WRITE_KEY).await?;

    app.scenario.back_up("one", "app").await?;

    assert_eq!(restored(&app.scenario, "one", READ_KEY).await?, KEY);
    app.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster, csi, kopia"]
async fn cache_gives_its_quota_to_the_temporary_pvc() -> Result<()> {
    let app = App::start("cache-quota", &[]).await?;
    let scenario = &app.scenario;
    let class = &scenario.namespace;
    let cache = json!({ "mode": "Persistent", "storageClassName": class, "capacity": "1Gi" });
    app.configure(json!({ "mover": { "cache": cache } })).await?;
    app.exec(WRITE_KEY).await?;

    let of_class = format!("{class}.storageclass.storage.k8s.io/requests.storage");
    let resources = ["persistentvolumeclaims", "requests.storage", &of_class];
    for (number, resource) in resources.into_iter().enumerate() {
        scenario.back_up(&format!("cached-{number}"), "app").await?;
        let pvcs = eventually("the temporary copy to be deleted", || async {
            let pvcs = scenario.kubectl("get pvc -o name").await?;
            ensure!(!pvcs.contains(names::STAGE_PREFIX), "{pvcs}");
            Ok(pvcs)
        })
        .await?;
        assert!(pvcs.contains(names::CACHE_PREFIX), "{pvcs}");

        limit_to_usage(scenario, resource).await?;
        scenario.back_up(&format!("limited-{number}"), "app").await?;

        let pvcs = scenario.kubectl("get pvc -o name").await?;
        assert!(!pvcs.contains(names::CACHE_PREFIX), "{resource}: {pvcs}");
        scenario.kubectl("delete quota full").await?;
    }

    assert_eq!(restored(scenario, "limited-2", READ_KEY).await?, KEY);
    app.end().await
}

/// Creates the ResourceQuota `full`, which allows as much of `resource` as the namespace uses.
async fn limit_to_usage(scenario: &Scenario, resource: &str) -> Result<()> {
    scenario
        .kubectl(&format!("create quota full --hard={resource}=0"))
        .await?;
    let status_of = async |field: &str| -> Result<Value> {
        let quota: Value = serde_json::from_str(&scenario.kubectl("get quota full -o json").await?)?;
        let amounts = &quota["status"][field];
        ensure!(amounts[resource].is_string(), "{quota}");
        Ok(amounts.clone())
    };

    let used = eventually("the quota's usage", || status_of("used")).await?;
    let patch = json!({ "spec": { "hard": used } });
    scenario
        .kubectl(&format!("patch quota full --type=merge -p '{patch}'"))
        .await?;

    eventually("the new limit", || async {
        ensure!(status_of("hard").await? == used);
        Ok(())
    })
    .await
}

#[tokio::test]
#[ignore = "slow, needs cluster, csi"]
async fn refused_read_only_mount_leaves_no_pod_and_its_remedy_changes_no_file() -> Result<()> {
    const LIST: &str = r#"stat -c "%n %a %u %g %Z" . key"#;
    let app = App::start("live-mount", &[]).await?;
    app.configure(json!({ "copyMethod": "Direct" })).await?;
    app.exec(WRITE_KEY).await?;

    let message = app.back_up_until("one", "FailedMount").await?;

    // A pod that still waited, or a retry, would mount the device read-only as soon as the application has stopped.
    let selector = format!("{}={}", names::OP_LABEL, names::OP_BACKUP);
    app.scenario.kubectl("scale deployment/app --replicas=0").await?;
    app.scenario
        .snapshot_condition("one", conditions::READY, |ready| {
            ready.message.contains("The retry waits")
        })
        .await?;
    eventually("the backup's pod to be deleted", || async {
        let pods = app
            .scenario
            .kubectl(&format!("get pods -l {selector} -o name"))
            .await?;
        ensure!(pods.trim().is_empty(), "{pods}");
        Ok(())
    })
    .await?;

    app.scenario.kubectl("scale deployment/app --replicas=1").await?;
    let before = app.exec(&format!("touch writable && {LIST}")).await?;

    let command = message.split('`').find(|part| part.starts_with("kubectl patch"));
    app.scenario.shell(command.context(message.clone())?).await?;
    app.scenario.succeeded("one").await?;
    assert_eq!(app.exec(LIST).await?, before);

    // The same pod is rejected if a mutating webhook adds an fsGroup.
    let pod = app
        .scenario
        .kubectl(&format!("get pods -l {selector} -o jsonpath='{{.items[0]}}'"))
        .await?;
    let mut pod: Value = serde_json::from_str(&pod)?;
    pod["metadata"]["name"] = json!("mutated");
    pod["metadata"]["resourceVersion"] = Value::Null;
    pod["spec"]["securityContext"]["fsGroup"] = json!(2000);
    let rejection = app.scenario.lab.rejection(pod).await?.unwrap_or_default();
    ensure!(rejection.contains(names::ALLOWED_FS_GROUP), "{rejection}");

    assert_eq!(restored(&app.scenario, "one", READ_KEY).await?, KEY);
    app.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster, csi"]
async fn volume_that_allows_one_pod_is_rolled_back_after_the_application_is_stopped() -> Result<()> {
    const MOUNT_ERROR: &str = "device already mounted";
    const ROLL_BACK: &str = "rollback app --yes --timeout 10m";
    let app = App::start("one-pod", &[("singlePod", "true")]).await?;
    app.configure(json!({ "copyMethod": "Direct" })).await?;
    app.exec(WRITE_KEY).await?;

    let message = app.back_up_until("one", MOUNT_ERROR).await?;
    ensure!(message.contains("copyMethod: Snapshot"), "{message}");
    app.configure(json!({ "copyMethod": "Snapshot" })).await?;
    app.scenario.succeeded("one").await?;
    app.exec("echo changed > key").await?;

    let user = User::new(&app.scenario)?;
    user.follow_remedy(&app.scenario, ROLL_BACK, MOUNT_ERROR).await?;
    user.expect(ROLL_BACK, 0, "was rolled back").await?;

    app.scenario.kubectl("scale deployment/app --replicas=1").await?;
    assert_eq!(app.exec(READ_KEY).await?, KEY);
    app.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster, csi"]
async fn copy_that_outlasts_the_startup_deadline_is_awaited() -> Result<()> {
    let app = App::start("slow-copy", &[("copyDelay", "16m")]).await?;
    app.exec(WRITE_KEY).await?;

    app.back_up_until("one", "the copy is in progress").await?;
    app.scenario
        .succeeded_within("one", std::time::Duration::from_mins(30))
        .await?;

    assert_eq!(restored(&app.scenario, "one", READ_KEY).await?, KEY);
    app.end().await
}
