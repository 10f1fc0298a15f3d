//! Checks that no command or advice destroys the volume of a PVC that was deleted while its pods run.

use serde_json::{Value, json};

use super::TestEnv;
use super::history::{RECOVER, create_pvc, files, protected};

const DATA: &str = "persistentvolumeclaims/data";
pub const ERROR: &str = "is being deleted, but its volume still has the newest data";

/// Writes a file that no backup has, and deletes PVC `data`, which Kubernetes keeps for its pods.
pub async fn delete_while_in_use(env: &TestEnv) {
    env.set_files("data", &[("newest", 1 << 30)]);
    env.put(
        DATA,
        json!({ "metadata": { "finalizers": ["kubernetes.io/pvc-protection"] } }),
    );
    env.delete(DATA);
    env.settle().await;
    env.take_steps();
}

/// Does what Kubernetes does once the last pod has stopped.
async fn finish_deletion(env: &TestEnv) {
    let volume = format!(
        "persistentvolumes/{}",
        env.get(DATA)["spec"]["volumeName"].as_str().unwrap()
    );
    env.put(&volume, json!({ "status": { "phase": "Released" } }));
    env.put(DATA, json!({ "metadata": { "finalizers": null } }));
    if !env.get(DATA).is_null() {
        env.delete(DATA);
    }
    env.settle().await;
}

/// Runs the first command that `doctor` prints, which must patch a PersistentVolume. Returns the volume's name.
async fn apply_first_remedy(env: &TestEnv) -> String {
    let report = env.run("doctor").await;
    report.assert_has("\n1 error, 0 warnings");
    let line = report
        .text
        .lines()
        .find_map(|line| line.strip_prefix("  $ "))
        .unwrap();
    let words = shell_words::split(line).unwrap();
    assert_eq!(words[..3], ["kubectl", "patch", "pv"], "{report}");

    let patch = serde_json::from_str(words.last().unwrap()).unwrap();
    env.put(&format!("persistentvolumes/{}", words[3]), patch);
    words[3].clone()
}

async fn assert_refused(env: &TestEnv, line: &str) {
    let output = env.run(line).await;
    assert_ne!(output.code, 0, "{output}");
    output
        .assert_has(ERROR)
        .assert_has("kubectl patch pv pvc-")
        .assert_has("ask a cluster administrator");
    assert!(!output.text.contains("PVC data: PVC data"), "{output}");
    assert!(!env.take_steps().contains("scale"), "{output}");
}

#[tokio::test(start_paused = true)]
async fn first_remedies_keep_the_newest_data() {
    let env = protected(&["data"]).await;
    delete_while_in_use(&env).await;
    env.run("status").await.assert_has("Terminating");
    apply_first_remedy(&env).await;
    finish_deletion(&env).await;

    for line in [
        "doctor",
        "restore --all",
        "restore wiki --dry-run",
        "rollback wiki",
    ] {
        env.run(line)
            .await
            .assert_has("The retained PersistentVolume pvc-");
    }
    let volume = apply_first_remedy(&env).await;
    env.put(
        &format!("persistentvolumes/{volume}"),
        json!({ "status": { "phase": "Available" } }),
    );
    for line in ["doctor", "restore --all"] {
        env.run(line)
            .await
            .assert_has("The retained PersistentVolume pvc-");
    }

    create_pvc(&env, "data", json!({ "volumeName": volume }));

    assert_eq!(env.findings("").await, [""; 0]);
    assert_eq!(files(&env, "data"), "newest");
    env.ok("backup wiki").await;
}

#[tokio::test(start_paused = true)]
async fn commands_refuse_only_what_endangers_the_volume() {
    let env = protected(&["data", "index"]).await;
    delete_while_in_use(&env).await;
    env.confine_to("shop");

    for line in [
        "doctor",
        "backup wiki",
        "backup pvc/data",
        "protect deployment/wiki",
        "restore pvc/data",
        "restore pvc/index --to data --path v1 --yes",
        RECOVER,
        "rollback wiki --yes",
        // These would stop the pods that keep the other PVC, or advise that.
        "rollback pvc/index --yes",
        "restore pvc/index --delete-extra --yes",
    ] {
        assert_refused(&env, line).await;
    }

    env.ok("protect --all --yes").await.assert_has(ERROR);
    env.ok("backup pvc/index").await;
    env.ok("restore pvc/data --to copy").await;
    assert_eq!([files(&env, "copy"), files(&env, "data")], ["v1", "newest"]);
}

#[tokio::test(start_paused = true)]
async fn selected_pvc_stays_with_its_policy() {
    let env = protected(&["data"]).await;
    let labels = json!({ "app": "wiki" });
    env.put(DATA, json!({ "metadata": { "labels": labels } }));
    let source = json!({ "pvcSelector": { "labelSelector": { "matchLabels": labels } } });
    env.put(
        "snapshotpolicies/wiki",
        json!({ "spec": { "sources": [source] } }),
    );
    env.settle().await;
    env.ok("backup wiki").await;
    delete_while_in_use(&env).await;

    for line in [
        "doctor",
        "backup wiki",
        "backup deployment/wiki",
        "rollback deployment/wiki --yes",
    ] {
        assert_refused(&env, line).await;
    }
    env.ok("restore deployment/wiki --to copy").await;
}

#[tokio::test(start_paused = true)]
async fn manifests_report_the_same_error() {
    let env = protected(&["data", "index"]).await;
    delete_while_in_use(&env).await;

    let restore = |name: &str, target: Value| {
        let source = json!({ "fromPolicy": { "name": "wiki", "sourcePath": "/pvc/data" } });
        env.put(
            &format!("restores/{name}"),
            json!({ "spec": { "source": source, "target": target } }),
        );
    };
    let backup = json!({ "policyRef": { "name": "wiki" }, "pvc": { "name": "data" } });
    env.put("snapshots/manual", json!({ "spec": backup }));
    env.settle().await;
    assert!(env.get("snapshots/manual")["status"].to_string().contains(ERROR));
    restore("existing", json!({ "pvcRef": { "name": "data" } }));
    restore("same-pod", json!({ "pvcRef": { "name": "index" } }));
    restore("new", json!({ "pvc": { "name": "data" } }));
    env.settle().await;

    for (name, phase) in [("existing", "Failed"), ("same-pod", "Failed"), ("new", "Pending")] {
        let status = env.get(&format!("restores/{name}"))["status"].take();
        assert!(
            status["phase"] == phase && status.to_string().contains(ERROR),
            "{name}: {status}"
        );
    }

    finish_deletion(&env).await;
    env.advance("2m").await;
    assert_eq!(files(&env, "data"), "v1");
}

#[tokio::test(start_paused = true)]
async fn intended_deletion_has_one_alarm_which_can_be_accepted_at_once() {
    let env = protected(&["data"]).await;
    delete_while_in_use(&env).await;
    assert_eq!(env.findings("").await, ["Error PvcMissing"]);

    env.ok("accept pvc/data").await;
    assert_eq!(env.findings("").await, [""; 0]);
    finish_deletion(&env).await;
    assert_eq!(env.findings("").await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn doctor_gives_the_next_step_once_the_volume_is_retained() {
    let env = protected(&["data"]).await;
    delete_while_in_use(&env).await;
    apply_first_remedy(&env).await;

    let report = env.run("doctor").await;
    report.assert_has(ERROR).assert_has("is retained");
    assert!(!report.text.contains("kubectl patch"), "{report}");
}
