//! Tests `rollback` and `restore` on the volumes of a running Deployment.

mod first_reading;
mod lost_disk;
mod renamed_pvc;
mod scale_up;

use std::path::PathBuf;
use std::process::Stdio;

use anyhow::{Context as _, Result, ensure};
use holdfast_api::names;
use holdfast_e2e::scenario::{REPOSITORY, SECRET, Scenario, shell, suffix};
use holdfast_e2e::{Lab, TIMEOUT, eventually, objects, pods, restores};
use serde_json::{Value, json};
use tokio::process::Child;

use super::{User, plugin};
use crate::barrier;

const BACK_UP: &str = "backup app --timeout 8m";
const ROLL_BACK: &str = "rollback app --yes --timeout 10m";
const LOSE_PACK: &str = "find . -type f -size +1000k -exec rm -f {} +";

/// A Deployment and a policy, both named `app`, and a user with the role `edit`.
struct App {
    scenario: Scenario,
    tenant: User,
    /// The Deployment's pod template, which mounts the PVCs under `/volumes`.
    template: Value,
    /// The CSI class of the application's PVCs. Without one, they are local directories, which are backed up live.
    class: Option<&'static str>,
}

impl App {
    async fn new(name: &str, pvcs: &[&str]) -> Result<Self> {
        Self::with_class(name, pvcs, objects::selected_csi_class()).await
    }

    async fn with_class(name: &str, pvcs: &[&str], class: Option<&'static str>) -> Result<Self> {
        let scenario = Scenario {
            lab: Lab::for_test().await?,
            namespace: format!("{name}-{}", suffix()),
        };
        let Scenario { lab, namespace: ns } = &scenario;
        lab.create(objects::namespace(ns, "e2e")).await?;
        for name in pvcs {
            lab.create(pvc_of_class(ns, name, class)).await?;
        }
        lab.create(objects::pvc(ns, "vault")).await?;
        lab.create(objects::secret(ns, SECRET, objects::PASSWORD)).await?;
        lab.create(objects::repository(ns, REPOSITORY, "vault", SECRET, None))
            .await?;
        let mut policy = objects::policy(ns, "app", REPOSITORY, pvcs[0], None);
        policy["spec"]["sources"] = pvcs.iter().map(|pvc| json!({ "pvc": { "name": pvc } })).collect();
        policy["spec"]["groupBy"] = json!("None");
        if class.is_some() {
            policy["spec"]["copyMethod"] = json!("Snapshot");
        }
        lab.create(policy).await?;
        let pvcs: Vec<_> = pvcs.iter().map(|pvc| (*pvc).to_owned()).collect();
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
            class,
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

    /// Makes the files part of the next VolumeSnapshot. A rollback's safety backup must not need this.
    async fn sync(&self) -> Result<()> {
        if self.class.is_some() {
            self.exec("sync -f *").await?;
        }
        Ok(())
    }

    /// Backs up the running application.
    async fn back_up(&self) -> Result<()> {
        self.sync().await?;
        self.tenant.expect(BACK_UP, 0, "succeeded").await.map(drop)
    }

    /// The objects that `kubectl get` finds with these arguments, as `kind/name`.
    async fn find(&self, arguments: &str) -> Result<Vec<String>> {
        let found = self.kubectl(&format!("get {arguments} -o name")).await?;
        Ok(found.lines().map(str::to_owned).collect())
    }

    /// Starts the plugin, and returns once `kubectl get` finds an object. Dropping the result kills the plugin.
    async fn run_until(&self, line: &str, object: &str) -> Result<Child> {
        let words: Vec<_> = line.split(' ').collect();
        let mut command = self.tenant.command(&words);
        let child = command
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        self.wait_for(object).await?;
        Ok(child)
    }

    async fn wait_for(&self, object: &str) -> Result<()> {
        eventually(object, || async {
            ensure!(!self.find(object).await?.is_empty(), "there is none");
            Ok(())
        })
        .await
    }

    /// Presses Ctrl-C, and returns the plugin's error output.
    async fn interrupt(&self, plugin: Child) -> Result<String> {
        let id = plugin.id().context("the plugin has ended")?;
        self.shell(&format!("kill -INT {id}")).await?;
        Ok(String::from_utf8(plugin.wait_with_output().await?.stderr)?)
    }

    async fn on_repository(&self, script: &str) -> Result<String> {
        pods::run_on_pvc(&self.scenario.lab, &self.scenario.namespace, "vault", script).await
    }

    /// Starts the application by hand, runs a script in it, and stops it again.
    async fn run_by_hand(&self, script: &str) -> Result<()> {
        self.kubectl("scale deployment/app --replicas=1").await?;
        self.exec(script).await?;
        self.kubectl("scale deployment/app --replicas=0").await.map(drop)
    }

    /// Runs the command in the line of a rollback's output that starts with `advice`.
    async fn undo(&self, output: &str, advice: &str) -> Result<()> {
        let line = output.lines().find(|line| line.starts_with(advice));
        let (_, command) = line
            .and_then(|line| line.rsplit_once(": "))
            .context(output.to_owned())?;
        self.shell(&format!("{command} --no-safety-backup --yes --timeout 10m"))
            .await
            .map(drop)
    }

    /// Increases whenever the Deployment is scaled or annotated.
    async fn generation(&self) -> Result<u32> {
        Ok(self
            .kubectl("get deployment/app -o jsonpath={.metadata.generation}")
            .await?
            .parse()?)
    }

    /// Runs a command that must fail without scaling the Deployment, and returns its error output.
    async fn refused(&self, line: &str) -> Result<String> {
        let before = self.generation().await?;
        let output = self.tenant.run(&line.split(' ').collect::<Vec<_>>()).await?;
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

fn pvc_of_class(namespace: &str, name: &str, class: Option<&str>) -> Value {
    let mut pvc = objects::pvc(namespace, name);
    pvc["spec"]["storageClassName"] = json!(class);
    pvc
}

/// The first command that a message has on a line of its own.
fn remedy(message: &str) -> Result<&str> {
    let line = message.lines().find(|line| line.starts_with("    kubectl "));
    line.with_context(|| format!("no command in: {message}"))
}

#[tokio::test]
#[ignore = "slow, needs cluster, local-cluster, sqlite"]
async fn backup_is_not_merged_with_the_write_ahead_log_of_a_crashed_database() -> Result<()> {
    let app = App::with_class("sqlite", &["db"], None).await?;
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
async fn rollback_restores_hard_links_whose_copies_would_not_fit() -> Result<()> {
    let app = App::with_class("no-room", &["small"], None).await?;
    app.limit_size("small", "24Mi").await?;
    app.exec("cd small && for n in $(seq 7); do head -c 2097152 /dev/urandom > $n && ln $n $n.link; done")
        .await?;
    app.back_up().await?;
    let files = app.exec("md5sum small/*").await?;
    app.exec("rm small/*.link").await?;

    app.tenant.expect(ROLL_BACK, 0, "To undo").await?;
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
    let output = app.tenant.run(&ROLL_BACK.split(' ').collect::<Vec<_>>()).await?;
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
    // The stop, the record of the first write, and the start.
    assert_eq!(app.generation().await?, before + 3);
    app.undo(&output, "To undo").await?;
    assert_eq!(app.exec("cat a/n b/n").await?, "2\n2\n");
    let found = app
        .tenant
        .expect("find app n -o json", 0, r#""pvc": "a""#)
        .await?;
    assert!(found.contains(r#""pvc": "b""#), "{found}");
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
async fn rollback_names_a_cron_job_to_suspend_and_says_how_to_finish_after_ctrl_c() -> Result<()> {
    let mut app = App::new("interrupted", &["wiki"]).await?;

    // A pod that is slow to stop keeps the rollback from finishing before the signal. Later pods stop at once.
    let script = format!(
        "trap 'if test -e /dev/shm/slow; then {}; fi; exit 0' TERM; sleep 3600 & wait",
        barrier::WAIT
    );
    app.template["spec"]["containers"][0]["command"] = json!(["sh", "-c", script]);
    app.template["spec"]["terminationGracePeriodSeconds"] = json!(TIMEOUT.as_secs());
    app.deploy().await?;
    let slow_pod = app.exec("touch /dev/shm/slow && printf %s $HOSTNAME").await?;

    app.exec("echo old > wiki/page").await?;
    app.back_up().await?;
    app.exec("echo new | tee wiki/page wiki/extra").await?;
    let mut pod = app.template["spec"].clone();
    pod["restartPolicy"] = json!("Never");
    let cron =
        json!({ "schedule": "0 0 29 2 *", "jobTemplate": { "spec": { "template": { "spec": pod } } } });
    app.apply("batch/v1", "CronJob", cron).await?;
    app.shell(remedy(&app.refused(ROLL_BACK).await?)?).await?;

    let mut command = app.tenant.command(&ROLL_BACK.split(' ').collect::<Vec<_>>());
    let child = command.stderr(Stdio::piped()).kill_on_drop(true).spawn()?;
    barrier::reached(&app.scenario, &slow_pod).await?;
    let message = app.interrupt(child).await?;
    assert!(message.contains("deployment/app stays stopped"), "{message}");
    barrier::release(&app.scenario, &slow_pod).await?;

    // A scheduled backup stores the unwanted files meanwhile.
    app.tenant.expect(BACK_UP, 0, "succeeded").await?;
    app.shell(&format!("{} --yes --timeout 10m", remedy(&message)?))
        .await?;
    assert_eq!(app.exec("cat $(find wiki -type f | sort)").await?, "old\n");
    app.scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn rollback_writes_only_the_file_that_differs_although_its_size_and_time_are_the_same() -> Result<()> {
    let app = App::new("only-changes", &["wiki"]).await?;
    let write = |text| format!("echo {text} > wiki/page && touch -t 202001010000 wiki/page");
    let inode = app
        .exec("echo same > wiki/other && stat -c %i wiki/other")
        .await?;
    app.exec(&write("old")).await?;
    app.back_up().await?;
    app.exec(&write("new")).await?;
    let output = app.tenant.expect(ROLL_BACK, 0, "To undo").await?;
    assert_eq!(app.exec("cat wiki/page").await?, "old\n");
    assert_eq!(app.exec("stat -c %i wiki/other").await?, inode);
    app.undo(&output, "To undo").await?;
    assert_eq!(app.exec("cat wiki/page").await?, "new\n");
    app.scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn finished_rollback_stays_finished_after_a_rollout_is_undone() -> Result<()> {
    let app = App::new("rollout-undo", &["wiki"]).await?;
    app.exec("echo old > wiki/page").await?;
    app.back_up().await?;
    app.tenant.expect(ROLL_BACK, 0, "To undo").await?;
    for verb in ["status", "restart", "status", "undo"] {
        app.kubectl(&format!("rollout {verb} deployment/app")).await?;
    }
    let report = app.tenant.run(&["doctor"]).await?;
    assert!(
        !report.out.is_empty() && !report.out.contains("RollbackUnfinished"),
        "{}{}",
        report.out,
        report.err
    );
    app.scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn missing_pack_neither_breaks_the_undo_nor_stops_the_application() -> Result<()> {
    let app = App::new("missing-pack", &["wiki"]).await?;
    app.exec("echo old > wiki/page").await?;
    app.sync().await?;
    app.tenant
        .expect("backup app --name first --timeout 8m", 0, "succeeded")
        .await?;
    let files = app
        .exec("head -c 3000000 /dev/urandom > wiki/large && md5sum $(find wiki -type f | sort)")
        .await?;
    app.back_up().await?;
    app.on_repository(LOSE_PACK).await?;
    let output = app
        .tenant
        .expect("rollback snapshot/first --yes --timeout 10m", 0, "To undo")
        .await?;
    app.undo(&output, "To undo").await?;
    assert_eq!(app.exec("md5sum $(find wiki -type f | sort)").await?, files);

    app.on_repository(LOSE_PACK).await?;
    let refusal = app.refused(ROLL_BACK).await?;
    assert!(refusal.contains("damaged"), "{refusal}");
    assert_eq!(app.exec("md5sum $(find wiki -type f | sort)").await?, files);
    app.scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn missing_pack_is_found_while_the_application_has_its_volume_exclusively() -> Result<()> {
    let app = App::new("one-pod", &["wiki"]).await?;
    app.exec("head -c 3000000 /dev/urandom > wiki/large").await?;
    app.back_up().await?;
    app.kubectl("delete deployment/app pvc/wiki --timeout=5m").await?;
    let mut pvc = pvc_of_class(&app.scenario.namespace, "wiki", app.class);
    pvc["spec"]["accessModes"] = json!(["ReadWriteOncePod"]);
    app.scenario.lab.create(pvc).await?;
    app.deploy().await?;
    app.exec("true").await?;
    app.on_repository(LOSE_PACK).await?;
    let refusal = app.refused(ROLL_BACK).await?;
    assert!(refusal.contains("damaged"), "{refusal}");
    app.scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster, csi"]
async fn application_can_use_its_files_after_its_user_has_changed() -> Result<()> {
    const USE_FILES: &str =
        "cat wiki/private/key && echo new | tee wiki/private/key wiki/private/more > wiki/top";
    // The kubelet applies `fsGroup` only to a CSI volume.
    let mut app = App::with_class("new-user", &["wiki"], Some(objects::csi_class())).await?;
    let run_as = |app: &mut App, id: u32| {
        let pod = &mut app.template["spec"]["securityContext"];
        for field in ["runAsUser", "runAsGroup", "fsGroup"] {
            pod[field] = json!(id);
        }
        pod["fsGroupChangePolicy"] = json!("OnRootMismatch");
    };
    run_as(&mut app, 568);
    app.deploy().await?;
    app.exec("umask 077 && mkdir wiki/private && echo old > wiki/private/key")
        .await?;
    app.back_up().await?;
    run_as(&mut app, 1000);
    app.deploy().await?;
    app.exec(USE_FILES).await?;

    let output = app.tenant.run(&ROLL_BACK.split(' ').collect::<Vec<_>>()).await?;
    assert!(
        output.code == Some(0) && output.err.contains("Owners change"),
        "{}",
        output.err
    );
    assert_eq!(app.exec(USE_FILES).await?, "old\n");

    app.kubectl("scale deployment/app --replicas=0").await?;
    app.kubectl("delete pvc/wiki --timeout=5m").await?;
    app.tenant
        .expect("restore app --timeout 8m", 0, "Owners change")
        .await?;
    app.kubectl("scale deployment/app --replicas=1").await?;
    assert_eq!(app.exec(USE_FILES).await?, "old\n");
    app.scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn backups_stay_usable_after_the_policy_has_moved_to_another_repository() -> Result<()> {
    let app = App::new("moved", &["wiki"]).await?;
    let Scenario { lab, namespace } = &app.scenario;
    app.exec("echo old > wiki/page").await?;
    app.back_up().await?;
    let before = jiff::Timestamp::now();
    lab.create(objects::pvc(namespace, "second")).await?;
    lab.create(objects::repository(namespace, "second", "second", SECRET, None))
        .await?;
    app.kubectl(r#"patch kopiasp/app --type=merge -p '{"spec":{"repository":{"name":"second"}}}'"#)
        .await?;
    app.exec("mv wiki/page wiki/renamed").await?;
    app.back_up().await?;

    app.tenant.expect("find app page", 0, "page").await?;
    app.tenant.expect("diff app", 0, "renamed").await?;
    app.tenant
        .expect(&format!("cat app page --at {before}"), 0, "old")
        .await?;
    app.tenant
        .expect(&format!("{ROLL_BACK} --at {before}"), 0, "To undo")
        .await?;
    assert_eq!(app.exec("ls wiki | grep -v lost+found").await?, "page\n");
    app.scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn interrupted_restore_says_that_it_continues_and_how_to_cancel_it() -> Result<()> {
    let app = App::new("continues", &["wiki"]).await?;
    app.exec("echo old > wiki/page").await?;
    app.back_up().await?;
    app.kubectl(&format!("delete secret/{SECRET}")).await?;
    let plugin = app
        .run_until("restore app --path page --yes", "kopiarestore")
        .await?;
    let message = app.interrupt(plugin).await?;
    assert!(message.contains("The Restore continues"), "{message}");
    app.shell(remedy(&message)?).await?;
    assert!(app.find("kopiarestore").await?.is_empty());
    let secret = objects::secret(&app.scenario.namespace, SECRET, objects::PASSWORD);
    app.scenario.lab.create(secret).await?;
    app.scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn file_written_after_an_interrupted_rollback_is_in_the_next_safety_backup() -> Result<()> {
    let app = App::new("own-safety", &["wiki"]).await?;
    app.exec("echo 1 > wiki/page").await?;
    app.back_up().await?;
    let oldest = app.find("kopiasnap").await?.remove(0);
    let (_, oldest) = oldest.split_once('/').context("no name")?;
    app.exec("echo 2 > wiki/page").await?;
    app.back_up().await?;
    let safety_backups = format!("kopiasnap -l {}", names::ROLLBACK);
    drop(app.run_until(ROLL_BACK, &safety_backups).await?);
    app.kubectl(&format!(
        "wait {safety_backups} --for=condition=Ready --timeout=5m"
    ))
    .await?;
    app.run_by_hand("echo precious > wiki/new").await?;

    let line = format!("rollback snapshot/{oldest} --yes --timeout 10m");
    let output = app.tenant.expect(&line, 0, "To undo").await?;
    assert_eq!(app.exec("cat $(find wiki -type f | sort)").await?, "1\n");
    app.undo(&output, "To undo").await?;
    assert_eq!(
        app.exec("cat $(find wiki -type f | sort)").await?,
        "precious\n2\n"
    );
    app.scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn repeated_rollback_restores_again_although_the_killed_ones_restore_has_finished() -> Result<()> {
    let app = App::new("repeated", &["wiki"]).await?;
    app.exec("echo old > wiki/page").await?;
    app.back_up().await?;
    app.exec("echo first > wiki/page").await?;
    let restores = format!("kopiarestore -l {}", names::ROLLBACK);
    let rollback = app.run_until(ROLL_BACK, "leases").await?;
    // The dry run has the same label, and is gone once the Lease exists.
    app.wait_for(&restores).await?;
    drop(rollback);
    app.kubectl(&format!("wait {restores} --for=condition=Ready --timeout=5m"))
        .await?;
    app.run_by_hand("echo second > wiki/page").await?;

    let output = app.tenant.expect(ROLL_BACK, 0, "was rolled back").await?;
    assert_eq!(app.exec("cat wiki/page").await?, "old\n");
    app.undo(&output, "To return").await?;
    assert_eq!(app.exec("cat wiki/page").await?, "first\n");
    app.scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn rollback_cancels_a_dead_ones_restore_and_marks_its_backup_of_the_half_restored_volume() -> Result<()>
{
    let app = App::new("half-restored", &["wiki"]).await?;
    app.exec("echo old > wiki/page").await?;
    app.back_up().await?;
    // What a killed rollback leaves if a user then starts the application: a marker, and a Restore that waits.
    app.exec("echo new > wiki/page && touch wiki/.holdfast-restore-x")
        .await?;
    let spec = json!({
        "source": { "fromPolicy": { "name": "app" } },
        "target": { "pvcRef": { "name": "wiki" } },
        "options": { "enableFileDeletion": true },
    });
    app.apply(names::API_VERSION, "Restore", spec).await?;
    app.kubectl(&format!("label kopiarestore/app {}=dead", names::ROLLBACK))
        .await?;

    let output = app
        .tenant
        .expect(ROLL_BACK, 0, "back to the partly restored files")
        .await?;
    assert_eq!(
        app.exec("ls -A wiki | grep -v lost+found && cat wiki/page")
            .await?,
        "page\nold\n"
    );
    assert!(app.kubectl("get kopiarestore/app").await.is_err());
    app.tenant
        .expect("snapshots", 0, "SafetyBackup,Incomplete")
        .await?;
    app.undo(&output, "To undo").await?;
    assert_eq!(app.exec("cat wiki/page").await?, "new\n");
    app.scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn second_rollback_is_refused_and_second_recovery_waits() -> Result<()> {
    let app = App::new("at-once", &["wiki"]).await?;
    app.exec("echo old > wiki/page").await?;
    app.back_up().await?;
    app.exec("echo new > wiki/page").await?;
    let first = app.run_until(ROLL_BACK, "leases").await?;
    app.tenant.expect(ROLL_BACK, 1, "another rollback of").await?;
    let first = first.wait_with_output().await?;
    assert!(first.status.success(), "{first:?}");
    assert_eq!(app.exec("cat wiki/page").await?, "old\n");
    assert!(app.find("leases").await?.is_empty());

    app.kubectl("delete deployment/app pvc/wiki --timeout=5m").await?;
    let recover = || app.tenant.expect("restore --all --yes --timeout 10m", 0, "");
    tokio::try_join!(recover(), recover())?;
    app.deploy().await?;
    assert_eq!(app.exec("cat wiki/page").await?, "old\n");
    app.scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn check_of_a_killed_plugin_is_removed() -> Result<()> {
    let app = App::new("killed-check", &["wiki"]).await?;
    app.exec("echo old > wiki/page").await?;
    app.back_up().await?;
    drop(app.run_until(ROLL_BACK, "kopiarestore").await?);
    let check = app.find("kopiarestore").await?.concat();
    assert!(check.contains("/check-"), "{check}");
    app.kubectl(&format!("wait {check} --for=delete --timeout=5m"))
        .await?;
    app.scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster, kopia"]
async fn uploaded_ignore_file_is_named_and_neither_excludes_files_nor_stops_a_rollback() -> Result<()> {
    let app = App::new("ignore-file", &["wiki"]).await?;
    app.exec("mkdir wiki/a && echo x.dat > wiki/a/.kopiaignore && touch wiki/a/x.dat")
        .await?;
    app.back_up().await?;
    app.tenant.expect("doctor", 0, "a/.kopiaignore").await?;

    app.exec("rm wiki/a/x.dat").await?;
    app.tenant.expect(ROLL_BACK, 0, "was rolled back").await?;
    app.exec("test -e wiki/a/x.dat").await?;
    app.scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn lost_data_is_an_error_until_it_is_rolled_back_or_accepted() -> Result<()> {
    let app = App::new("loss", &["wiki"]).await?;
    let Scenario { lab, namespace } = &app.scenario;
    let doctor = async |code, text: &str| eventually(text, || app.tenant.expect("doctor", code, text)).await;
    let paste = async |findings: &str, command: &str, flags: &str| {
        let mut lines = findings.lines().filter_map(|line| line.split_once("$ "));
        let (_, line) = lines
            .find(|(_, line)| line.contains(command))
            .context(findings.to_owned())?;
        app.shell(&format!("{} {flags}", line.split('#').next().unwrap_or_default()))
            .await
    };
    let delete_pvc = async || {
        app.kubectl("delete deployment/app --cascade=foreground --timeout=5m")
            .await?;
        app.kubectl("delete pvc/wiki --timeout=5m").await
    };
    app.exec("head -c 102400 /dev/urandom > wiki/page").await?;
    app.back_up().await?;

    delete_pvc().await?;
    lab.create(pvc_of_class(namespace, "wiki", app.class)).await?;
    app.deploy().await?;
    let findings = doctor(6, "PvcRecreated").await?;
    ensure!(paste(&findings, "holdfast ls", "").await?.contains("page"));
    app.exec("true").await?;
    app.back_up().await?;
    let findings = doctor(6, "PvcRecreated").await?;
    paste(&findings, "holdfast rollback", "--yes --timeout 10m").await?;
    app.tenant.expect("doctor", 0, "").await?;
    app.tenant.expect("status", 0, "100.0 KiB").await?;

    app.exec("rm wiki/page").await?;
    app.back_up().await?;
    let findings = doctor(6, "SourceShrank").await?;
    ensure!(paste(&findings, "holdfast diff", "").await?.contains("page"));
    let backups = app.find("kopiasnap").await?;
    paste(&findings, "holdfast accept", "").await?;
    app.tenant.expect("doctor", 0, "").await?;
    assert_eq!(app.find("kopiasnap").await?, backups);

    app.kubectl("delete kopiasp/app --timeout=5m").await?;
    app.tenant.expect("accept wiki", 0, "stays unprotected").await?;
    let findings = eventually("the scan", || {
        app.tenant.expect("doctor -o wide", 0, "unmanaged backups")
    })
    .await?;
    ensure!(!findings.contains("BackupsStopped"), "{findings}");
    delete_pvc().await?;
    let findings = app.tenant.expect("doctor", 0, "").await?;
    ensure!(!findings.contains("PvcMissing"), "{findings}");
    app.scenario.end().await
}

/// Helm 4 applies on the server without forcing conflicts.
#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn rollback_leaves_no_conflict_for_server_side_apply() -> Result<()> {
    let app = App::new("rollback-apply", &["data"]).await?;
    let apply = |replicas: u8, flags: &str| {
        let object = json!({
            "apiVersion": "apps/v1", "kind": "Deployment", "metadata": { "name": "app" },
            "spec": { "replicas": replicas, "selector": { "matchLabels": { "app": "app" } }, "template": app.template },
        });
        format!("apply --server-side --field-manager=helm {flags} -f - <<'END'\n{object}\nEND")
    };
    app.kubectl("delete deployment/app --cascade=foreground").await?;
    app.kubectl(&apply(1, "")).await?;
    app.exec("echo old > data/page").await?;
    app.back_up().await?;

    let safety_backups = format!("kopiasnap -l {}", holdfast_api::names::ROLLBACK);
    drop(app.run_until(ROLL_BACK, &safety_backups).await?);
    app.kubectl(&apply(2, "--dry-run=server")).await?;

    app.tenant.expect(ROLL_BACK, 0, "was rolled back").await?;
    app.kubectl(&apply(2, "--dry-run=server")).await?;

    // The plugin relies on this owner to recognize a workload that Flux would start again.
    let owners =
        "get deployment/app -o jsonpath='{.metadata.managedFields[?(@.manager==\"helm\")].fieldsV1}'";
    let owned = app.kubectl(owners).await?;
    ensure!(owned.contains("f:replicas"), "{owned}");
    Ok(())
}
