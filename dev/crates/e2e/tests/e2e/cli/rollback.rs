//! Tests `rollback` and `restore` on the volumes of a running Deployment.

use std::path::PathBuf;
use std::process::Stdio;

use anyhow::{Context as _, Result, ensure};
use holdfast_api::names;
use holdfast_e2e::scenario::{REPOSITORY, SECRET, Scenario, shell, suffix};
use holdfast_e2e::{Lab, eventually, objects, restores};
use serde_json::{Value, json};

use super::{User, plugin};

const ROLL_BACK: &str = "rollback app --yes --timeout 10m";

/// A Deployment and a policy, both named `app`, and a user with the role `edit`.
struct App {
    scenario: Scenario,
    tenant: User,
    /// The Deployment's pod template, which mounts the PVCs under `/volumes`.
    template: Value,
}

impl App {
    async fn new(name: &str, pvcs: &[&str]) -> Result<Self> {
        let scenario = Scenario {
            lab: Lab::for_test().await?,
            namespace: format!("{name}-{}", suffix()),
        };
        let Scenario { lab, namespace: ns } = &scenario;
        lab.create(objects::namespace(ns, "e2e")).await?;
        for pvc in pvcs.iter().chain(&["vault"]) {
            lab.create(objects::pvc(ns, pvc)).await?;
        }
        lab.create(objects::secret(ns, SECRET, objects::PASSWORD)).await?;
        lab.create(objects::repository(ns, REPOSITORY, "vault", SECRET, None))
            .await?;
        let mut policy = objects::policy(ns, "app", REPOSITORY, pvcs[0], None);
        policy["spec"]["sources"] = pvcs.iter().map(|pvc| json!({ "pvc": { "name": pvc } })).collect();
        policy["spec"]["groupBy"] = json!("None");
        lab.create(policy).await?;
        let pvcs = Vec::from_iter(pvcs.iter().map(|pvc| (*pvc).to_owned()));
        let mut template =
            objects::shell_job(ns, "app", &lab.tools_image, &pvcs, "sleep 3600")["spec"]["template"].take();
        template["metadata"] = json!({ "labels": { "app": "app" } });
        template["spec"]["restartPolicy"] = json!("Always");
        template["spec"]["terminationGracePeriodSeconds"] = json!(1);
        template["spec"]["containers"][0]["workingDir"] = json!("/volumes");
        let tenant = User::new(&scenario)?
            .with_role(&scenario, "tenant", "edit")
            .await?;
        let app = Self {
            scenario,
            tenant,
            template,
        };
        app.deploy().await?;
        app.scenario.repository_ready().await?;
        Ok(app)
    }

    /// Creates or updates the Deployment.
    async fn deploy(&self) -> Result<()> {
        let selector = json!({ "matchLabels": { "app": "app" } });
        let spec =
            json!({ "selector": selector, "strategy": { "type": "Recreate" }, "template": self.template });
        self.apply("apps/v1", "Deployment", spec).await
    }

    async fn apply(&self, version: &str, kind: &str, spec: Value) -> Result<()> {
        let object =
            json!({ "apiVersion": version, "kind": kind, "metadata": { "name": "app" }, "spec": spec });
        self.kubectl(&format!("apply -f - <<'END'\n{object}\nEND"))
            .await
            .map(drop)
    }

    async fn shell(&self, line: &str) -> Result<String> {
        let lab = &self.scenario.lab;
        let line = line.replace("kubectl holdfast", &plugin()?.to_string_lossy());
        shell(lab, &line, lab.kubeconfig.parent()).await
    }

    async fn kubectl(&self, arguments: &str) -> Result<String> {
        self.shell(&format!("kubectl -n {} {arguments}", self.scenario.namespace))
            .await
    }

    async fn exec(&self, script: &str) -> Result<String> {
        self.kubectl("rollout status deployment/app --timeout=5m").await?;
        self.kubectl(&format!("exec deployment/app -- sh -c '{script}'"))
            .await
    }

    async fn back_up(&self) -> Result<()> {
        self.tenant
            .expect("backup app --timeout 8m", 0, "succeeded")
            .await
            .map(drop)
    }

    /// Increases whenever the Deployment is scaled.
    async fn generation(&self) -> Result<u32> {
        Ok(self
            .kubectl("get deployment/app -o jsonpath={.metadata.generation}")
            .await?
            .parse()?)
    }

    /// Runs a command that must fail without scaling the Deployment, and returns its error output.
    async fn refused(&self, line: &str) -> Result<String> {
        let before = self.generation().await?;
        let output = self.tenant.run(&Vec::from_iter(line.split(' '))).await?;
        ensure!(
            output.code == Some(1) && output.err.contains("Nothing was changed"),
            "{}{}",
            output.out,
            output.err
        );
        ensure!(
            self.generation().await? == before,
            "the workload was stopped: {}",
            output.err
        );
        Ok(output.err)
    }

    /// The local volumes ignore their size, so this links an empty one to the memory-backed `emptyDir` of another pod.
    async fn limit_size(&self, pvc: &str, size: &str) -> Result<()> {
        let mut pod = self.template["spec"].clone();
        pod["volumes"] = json!([{ "name": "v0", "emptyDir": { "medium": "Memory", "sizeLimit": size } }]);
        self.apply("v1", "Pod", pod).await?;
        self.kubectl("wait pod/app --for=condition=Ready --timeout=5m")
            .await?;
        let uid = self.kubectl("get pod/app -o jsonpath={.metadata.uid}").await?;
        let directory = self.directory(pvc).await?;
        std::fs::remove_dir(&directory)?;
        let limited = format!("/var/lib/kubelet/pods/{uid}/volumes/kubernetes.io~empty-dir/v0");
        std::os::unix::fs::symlink(limited, directory)?;
        self.kubectl("rollout restart deployment/app").await.map(drop)
    }

    async fn directory(&self, pvc: &str) -> Result<PathBuf> {
        let Scenario { lab, namespace } = &self.scenario;
        restores::directory(lab, namespace, pvc)
            .await?
            .context("the volume is not on this machine")
    }
}

/// The first command that a message has on a line of its own.
fn remedy(message: &str) -> Result<&str> {
    let line = message.lines().find(|line| line.starts_with("    kubectl "));
    line.with_context(|| format!("no command in: {message}"))
}

#[tokio::test]
#[ignore = "slow, needs cluster, local-cluster, sqlite"]
async fn backup_is_not_merged_with_the_write_ahead_log_of_a_crashed_database() -> Result<()> {
    let app = App::new("sqlite", &["db"]).await?;
    // SQLite gives its other files the owner of the database.
    app.exec("touch db/a.db").await?;
    let file = app.directory("db").await?.join("a.db");
    let sqlite = |arguments: &str| format!("sqlite3 {} {arguments}", file.display());
    let fill = "'pragma journal_mode = wal; create table t as select value from generate_series(1, 5000)'";
    app.shell(&sqlite(fill)).await?;
    app.back_up().await?;
    app.shell(&sqlite(
        "'.dbconfig no_ckpt_on_close on' 'delete from t where value > 7'",
    ))
    .await?;
    app.exec("test -s db/a.db-wal").await?;
    app.kubectl("scale deployment/app --replicas=0").await?;
    app.kubectl("wait pod -l app=app --for=delete --timeout=3m")
        .await?;

    let refusal = app.refused("restore app --yes --timeout 5m").await?;
    assert!(refusal.contains("--overwrite"), "{refusal}");
    app.shell(&format!("{} --yes --timeout 10m", remedy(&refusal)?))
        .await?;
    assert_eq!(
        app.shell(&sqlite("'pragma integrity_check; select count(*) from t'"))
            .await?,
        "ok\n5000\n"
    );
    app.scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster, local-cluster, kopia"]
async fn rollback_without_room_for_copies_of_hard_links_is_refused_before_the_stop() -> Result<()> {
    let app = App::new("no-room", &["small"]).await?;
    app.limit_size("small", "24Mi").await?;
    app.exec("cd small && for n in $(seq 7); do head -c 2097152 /dev/urandom > $n && ln $n $n.link; done")
        .await?;
    let files = app.exec("md5sum small/*").await?;
    app.back_up().await?;

    let refusal = app.refused(ROLL_BACK).await?;
    assert!(refusal.contains("Expand the PVC"), "{refusal}");
    assert_eq!(app.exec("md5sum small/*").await?, files);
    app.scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn rollback_that_needs_root_is_refused_before_the_stop_with_a_command_that_works() -> Result<()> {
    let mut app = App::new("needs-root", &["site"]).await?;
    restores::admit(&app.scenario.lab, &app.scenario.namespace, "baseline").await?;
    app.template["spec"]["securityContext"] = json!({ "runAsUser": 0 });
    app.template["spec"]["containers"][0]["securityContext"] = json!({});
    app.deploy().await?;
    app.exec("mkdir site/a && echo old > site/a/page && chmod 755 site site/a")
        .await?;
    app.back_up().await?;
    app.exec("echo new > site/a/page").await?;

    let refusal = app.refused(ROLL_BACK).await?;
    let mut quoted = refusal.split('`');
    app.shell(
        quoted
            .find(|part| part.starts_with("kubectl annotate"))
            .context(refusal.clone())?,
    )
    .await?;
    let output = app.tenant.run(&Vec::from_iter(ROLL_BACK.split(' '))).await?;
    assert!(
        output.code == Some(0) && !output.err.contains("warning"),
        "{}",
        output.err
    );
    assert_eq!(
        app.exec("cat site/a/page && stat -c %u site/a/page").await?,
        "old\n0\n"
    );
    app.scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn volumes_of_a_policy_return_to_one_run_with_one_stop_and_one_undo() -> Result<()> {
    let app = App::new("one-run", &["a", "b"]).await?;
    app.exec("echo 1 | tee a/n b/n").await?;
    app.back_up().await?;
    app.exec("echo 2 | tee a/n b/n").await?;

    let before = app.generation().await?;
    let output = app.tenant.expect(ROLL_BACK, 0, "To undo").await?;
    assert_eq!(app.exec("cat a/n b/n").await?, "1\n1\n");
    assert_eq!(app.generation().await?, before + 2);
    let (_, undo) = output.trim().rsplit_once(": ").context("no undo")?;
    app.shell(&format!("{undo} --no-safety-backup --yes --timeout 10m"))
        .await?;
    assert_eq!(app.exec("cat a/n b/n").await?, "2\n2\n");
    app.scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn restore_of_a_sub_path_file_names_the_pod_to_restart() -> Result<()> {
    let mut app = App::new("sub-path", &["config"]).await?;
    app.exec("echo old > config/app.ini").await?;
    app.back_up().await?;
    app.template["spec"]["containers"][0]["volumeMounts"] =
        json!([{ "name": "v0", "mountPath": "/volumes/app.ini", "subPath": "app.ini" }]);
    app.deploy().await?;
    app.exec("echo broken > app.ini").await?;

    let output = app
        .tenant
        .run(&["restore", "app", "--path=app.ini", "--yes", "--timeout=5m"])
        .await?;
    assert_eq!(output.code, Some(0), "{}", output.err);
    app.shell(remedy(&output.err)?).await?;
    assert_eq!(app.exec("cat app.ini").await?, "old\n");
    app.scenario.end().await
}

#[tokio::test]
#[ignore = "needs cluster"]
async fn rollback_names_a_cron_job_to_suspend_and_says_how_to_resume_after_ctrl_c() -> Result<()> {
    let app = App::new("interrupted", &["wiki"]).await?;
    app.exec("echo old > wiki/page").await?;
    app.back_up().await?;
    app.exec("echo new | tee wiki/page wiki/extra").await?;
    let mut pod = app.template["spec"].clone();
    pod["restartPolicy"] = json!("Never");
    let cron =
        json!({ "schedule": "0 0 29 2 *", "jobTemplate": { "spec": { "template": { "spec": pod } } } });
    app.apply("batch/v1", "CronJob", cron).await?;
    app.shell(remedy(&app.refused(ROLL_BACK).await?)?).await?;

    let mut command = app.tenant.command(&Vec::from_iter(ROLL_BACK.split(' ')));
    let child = command.stderr(Stdio::piped()).kill_on_drop(true).spawn()?;
    eventually("the workload to be stopped", || async {
        ensure!(
            app.kubectl("get deployment/app -o json")
                .await?
                .contains(names::ROLLBACK),
            "it is running"
        );
        Ok(())
    })
    .await?;
    app.shell(&format!(
        "kill -INT {}",
        child.id().context("the plugin has ended")?
    ))
    .await?;
    let message = String::from_utf8(child.wait_with_output().await?.stderr)?;
    assert!(message.contains("deployment/app stays stopped"), "{message}");
    app.shell(&format!("{} --yes --timeout 10m", remedy(&message)?))
        .await?;
    assert_eq!(app.exec("cat wiki/*").await?, "old\n");
    app.scenario.end().await
}
