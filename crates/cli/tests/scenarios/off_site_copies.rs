//! Loses a namespace, and applies its manifests again. Some tests also lose its storage, so that only a copy survives.

use holdfast_api::names;
use holdfast_protocol::outcome::FailureClass;
use serde_json::{Value, json};

use super::{Fault, Op, TestEnv};

const NAS: &str = "repositories/nas";
const PVC: &str = "persistentvolumeclaims/data";
const REPLICATION: &str = "repositoryreplications/off-site";
const ADVICE: &str = "copy may hold";

/// Deletes the namespace, and applies its Secrets, its policy and a PVC with a populator. `repository` is a merge patch for
/// the spec of [`NAS`].
async fn apply_again(env: &TestEnv, repository: Value) {
    let mut spec = env.get(NAS)["spec"].take();
    json_patch::merge(&mut spec, &repository);
    let policy = env.get("snapshotpolicies/wiki")["spec"].take();
    let secrets = ["secrets/keys", "secrets/nas-password"].map(|key| (key, env.get(key)["data"].take()));

    env.delete("namespaces/shop");
    env.advance("10m").await;

    env.add_namespace("shop");
    for (key, data) in secrets {
        env.put(key, json!({ "data": data }));
    }
    env.put(NAS, json!({ "spec": spec }));
    env.put("snapshotpolicies/wiki", json!({ "spec": policy }));
    let spec = json!({ "source": { "fromPolicy": { "name": "wiki" } }, "target": { "populator": {} } });
    env.put("restores/wiki", json!({ "spec": spec }));
    let spec = json!({
        "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "10Gi" } },
        "dataSourceRef": { "apiGroup": names::GROUP, "kind": "Restore", "name": "wiki" },
    });
    env.put(PVC, json!({ "spec": spec }));
    env.advance("5m").await;
}

fn replicate_to(env: &TestEnv, destination: &Value) {
    let spec = json!({
        "sourceRef": { "name": "nas" }, "destination": destination, "schedule": { "cron": "0 4 1 6 *" },
    });
    env.put(REPLICATION, json!({ "spec": spec }));
}

/// A namespace whose repository is at an empty location, and whose backups are in the destination of [`REPLICATION`].
async fn with_only_the_copy(may_create: bool) -> TestEnv {
    let env = TestEnv::protected().await;
    let copy = env.get(NAS)["spec"]["backend"].take();
    let emptied =
        json!({ "backend": { "s3": { "bucket": "emptied" } }, "create": { "enabled": may_create } });
    apply_again(&env, emptied).await;
    replicate_to(&env, &copy);
    env.settle().await;
    env
}

#[tokio::test(start_paused = true)]
async fn missing_repository_leads_to_its_copy() {
    let env = with_only_the_copy(false).await;
    assert_eq!(env.get(PVC)["status"]["phase"], "Pending");

    let report = env.run("doctor").await;
    report.assert_has(ADVICE).assert_has("/off-site -n shop");
    assert!(!report.text.contains("or set spec.create.enabled"), "{report}");

    let copy = env.get(REPLICATION)["spec"]["destination"].take();
    env.put(NAS, json!({ "spec": { "backend": copy } }));
    env.advance("10m").await;
    assert!(env.files("data").contains_key("v1"));
    assert!(!env.run("doctor").await.text.contains(ADVICE));
}

/// Follows `docs/replication.md#if-a-new-repository-was-created`.
#[tokio::test(start_paused = true)]
async fn new_repository_leads_to_its_copy() {
    for has_new_backup in [false, true] {
        let env = with_only_the_copy(true).await;
        assert!(env.files("data").is_empty());
        if has_new_backup {
            env.set_files("data", &[("fresh", 1 << 30)]);
            env.ok("backup wiki").await;
        }
        env.run("doctor").await.assert_has(ADVICE);

        let password = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&password, "correct horse battery staple").unwrap();
        env.ok(&format!(
            "init s3://backups/holdfast --existing --name copy --credentials-secret keys --password-file {}",
            password.path().display()
        ))
        .await;
        let report = env.run("doctor").await;
        assert!(!report.text.contains("purge"), "{report}");

        env.ok("restore --all --yes --original-gone --overwrite-pvc data")
            .await;

        assert_eq!(env.files("data").into_keys().collect::<Vec<_>>(), ["v1"]);
        env.ok("backup wiki").await;
        let report = env.run("doctor").await;
        assert!(!report.text.contains(ADVICE) && report.code == 0, "{report}");
    }
}

#[tokio::test(start_paused = true)]
async fn emptied_repository_is_started_again_only_without_a_copy() {
    let env = TestEnv::protected().await;
    let mut copy = env.get(NAS)["spec"]["backend"].take();
    copy["s3"]["bucket"] = json!("off-site");
    replicate_to(&env, &copy);
    env.set_fault(
        Op::Connect,
        Fault::Fail(FailureClass::RepositoryNotInitialized, "no repository"),
    );
    env.advance("2h").await;

    let report = env.run("doctor").await;
    assert!(
        !report.assert_has(ADVICE).text.contains("replace --force"),
        "{report}"
    );

    env.delete(REPLICATION);
    env.run("doctor").await.assert_has("replace --force");
}

#[tokio::test(start_paused = true)]
async fn first_copy_of_an_old_repository_needs_no_advice() {
    let env = TestEnv::protected().await;
    env.advance("8d").await;
    let mut copy = env.get(NAS)["spec"]["backend"].take();
    copy["s3"]["bucket"] = json!("off-site");
    replicate_to(&env, &copy);

    assert!(!env.run("doctor").await.text.contains(ADVICE));
}
