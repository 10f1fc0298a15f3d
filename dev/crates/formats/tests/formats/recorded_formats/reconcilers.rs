//! Runs this version's reconcilers on the recorded objects and repositories.
//!
//! These tests check outcomes, such as which backups are kept. A migration may change how the operator stores them.

use holdfast_api::names;
use holdfast_operator::repository_state::batch_log::BatchLog;
use holdfast_protocol::JOB_SPEC_ANNOTATION;
use serde_json::{Value, json};

use super::installation::{Installation, repository};
use super::recording::{COZYSTACK, ENGINES, Recording, fields, items, name, parse, text};

fn is_true(object: &Value, condition: &str) -> bool {
    let mut conditions = items(&object["status"]["conditions"]).iter();
    conditions.any(|found| found["type"] == condition && found["status"] == "True")
}

/// The phase of a Snapshot, followed by what protects its backup.
fn describe(snapshot: &Value) -> String {
    let mut words = vec![text(&snapshot["status"]["phase"])];
    for (word, applies) in [
        ("held", is_true(snapshot, "DeletionHeld")),
        ("vanished", is_true(snapshot, "Vanished")),
        ("pinned", snapshot["status"]["pinned"] == true),
        (
            "safety",
            snapshot["metadata"]["annotations"][names::SAFETY_BACKUP].is_string(),
        ),
        ("retained", snapshot["spec"]["deletionPolicy"] == "Retain"),
    ] {
        words.extend(applies.then_some(word));
    }
    words.join(" ") + &by(&snapshot["status"]["deletion"])
}

/// Who deleted a Snapshot, if that is recorded.
fn by(deletion: &Value) -> String {
    let user = deletion["deletedBy"]["user"].as_str();
    user.map(|user| format!(", deleted by {user}"))
        .unwrap_or_default()
}

/// The name of the Snapshot that took the backup.
fn original_name(snapshot: &Value) -> &str {
    let original = snapshot["metadata"]["annotations"][names::ORIGINAL_NAME].as_str();
    original.unwrap_or(name(snapshot))
}

/// What the users of an engine's namespace can see.
fn outcome(installation: &Installation, engine: &str) -> Value {
    let mut outcome = json!({});
    for snapshot in installation.list("snapshots", engine) {
        let described = &mut outcome["backups"][original_name(&snapshot)];
        assert!(described.is_null(), "two Snapshots have one backup: {snapshot}");
        *described = json!(describe(&snapshot));
    }
    for entry in installation.list("deletedsnapshots", engine) {
        let spec = &entry["spec"];
        let described = format!("{} until {}", text(&spec["cause"]), text(&spec["expiresAt"]));
        outcome["bin"][text(&spec["snapshot"]["name"])] = json!(described + &by(&spec["snapshot"]));
    }
    for restore in installation.list("restores", engine) {
        if let Some(passed) = restore.pointer("/status/test/lastPassed/endTime") {
            outcome["passedTests"][name(&restore)] = passed.clone();
        }
    }

    let repository = installation.cluster.get(repository(engine));
    let policies = installation.list("snapshotpolicies", engine);
    let health = policies.iter().map(|policy| &policy["status"]["health"]);
    for pvc in health
        .chain([&repository["status"]["pvcHealth"]])
        .flat_map(|health| items(&health["pvcs"]))
    {
        let problems: Vec<_> = items(&pvc["problems"])
            .iter()
            .map(|problem| &problem["reason"])
            .collect();
        outcome["health"][text(&pvc["pvc"])] =
            json!({ "lastGood": pvc["lastGoodBackup"]["snapshot"], "problems": problems });
    }
    let conditions = ["Ready", "MassDeletionHeld", "JournalIncomplete"].into_iter();
    outcome["repository"] = conditions.filter(|kind| is_true(&repository, kind)).collect();
    outcome["listed"] = repository["status"]["storageStats"]["snapshotCount"].clone();
    outcome["usage"] = usage(installation, engine);
    outcome
}

fn usage(installation: &Installation, namespace: &str) -> Value {
    let quota = installation
        .cluster
        .get(&format!("resourcequotas/{namespace}/backups"));
    let breakdown = parse(text(&quota["metadata"]["annotations"][names::BREAKDOWN]));
    let used = &quota["status"]["used"];
    json!({
        "count": used[names::QUOTA_COUNT], "size": used[names::QUOTA_SIZE],
        "attributed": breakdown["attributed"], "retained": breakdown["retained"],
        "binned": breakdown["binned"], "safety": breakdown["safety"],
    })
}

/// Removes what the operator derives, so that an operator that ignores an object cannot seem to agree with it.
fn remove_conclusions(object: &mut Value) {
    if object["kind"] == "ResourceQuota" {
        object["status"]["used"] = json!({});
        object["metadata"]["annotations"] = json!({});
    }
    if let Some(Value::Array(conditions)) = object.pointer_mut("/status/conditions") {
        conditions.retain(|condition| condition["type"] != "DeletionHeld");
    }
    for pointer in ["/status/health/pvcs", "/status/pvcHealth/pvcs"] {
        let pvcs = object.pointer_mut(pointer).and_then(Value::as_array_mut);
        for pvc in pvcs.into_iter().flatten() {
            pvc["problems"] = json!([]);
            pvc["lastGoodBackup"] = Value::Null;
        }
    }
}

async fn scan_and_compare(recording: &Recording) {
    let installation = Installation::start(recording).await;
    for engine in ENGINES {
        installation.annotate(repository(engine), names::SCAN_REQUESTED_AT, "after the upgrade");
    }
    installation.cluster.settle().await;
    installation.cluster.advance("20m").await;

    let mut outcomes: Value = ENGINES
        .map(|engine| (engine, outcome(&installation, engine)))
        .into_iter()
        .collect();
    if recording.of_kind("Backup").next().is_some() {
        outcomes[COZYSTACK] = usage(&installation, COZYSTACK);
    }
    recording.assert_is("/outcome", &outcomes);
    installation.stop().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "needs kopia"]
async fn same_backups_holds_exemptions_and_usage_result() {
    for mut recording in Recording::all() {
        scan_and_compare(&recording).await;
        recording.objects.iter_mut().for_each(remove_conclusions);
        scan_and_compare(&recording).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "needs kopia"]
async fn recreated_policy_gets_its_exemption_and_deletion_policy_back() {
    for recording in Recording::all() {
        let installation = Installation::start(&recording).await;
        for engine in ENGINES {
            let photos = installation
                .cluster
                .get(&format!("snapshotpolicies/{engine}/photos"));
            let mut spec = photos["spec"].clone();
            spec["sources"][0]["pvc"]["name"] = json!("notes");
            installation.cluster.put(
                &format!("snapshotpolicies/{engine}/notes"),
                json!({ "spec": spec }),
            );
        }
        installation.cluster.settle().await;
        installation.cluster.advance("20m").await;

        for engine in ENGINES {
            recording.assert_has("/adopted", &outcome(&installation, engine));
        }
        installation.stop().await;
    }
}

fn records<'a>(objects: impl IntoIterator<Item = &'a Value>, kind: &str) -> Vec<&'a Value> {
    let is_of_kind = |map: &&Value| map["metadata"]["labels"][names::RECORD_KIND_LABEL] == kind;
    objects.into_iter().filter(is_of_kind).collect()
}

/// The operator reads each of these records before it replaces it.
#[tokio::test(start_paused = true)]
#[ignore = "needs kopia"]
async fn acceptances_and_ledger_counts_are_written_again_with_every_key() {
    for recording in Recording::all() {
        let installation = Installation::start(&recording).await;
        let maps = installation.cluster.list("configmaps");
        let mut values = json!({});
        for kind in ["acceptances", "ledger"] {
            let (old, new) = (records(&recording.objects, kind)[0], records(&maps, kind)[0]);
            let [before, after] = [old, new].map(|map| &map["metadata"]["annotations"][names::WRITTEN_AT]);
            assert!(
                name(old) == name(new) && before != after,
                "{} was not written",
                name(old)
            );

            values[kind] = parse(text(&new["data"]["value"]));
            for (key, _) in fields(&parse(text(&old["data"]["value"]))) {
                assert!(values[kind].get(key).is_some(), "{} has lost {key}", name(old));
            }
        }
        recording.assert_has("/rewritten", &values);
        installation.stop().await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "needs kopia"]
async fn finished_deletions_are_still_known() {
    for recording in Recording::all() {
        let installation = Installation::start(&recording).await;
        let cluster = &installation.cluster;
        let mut known = json!({});
        for engine in ENGINES {
            let unique_id = cluster.get(repository(engine))["status"]["uniqueId"].take();
            let log = BatchLog::load(&installation.operator, &text(&unique_id).into())
                .await
                .unwrap();
            let deleted = log.deleted_before(cluster.now());
            let deleted = deleted.values();
            known[engine] = deleted
                .map(|deletion| json!({ "entry": deletion.entry, "confirmedAt": deletion.confirmed_at }))
                .collect();
        }

        // Without the log, only the replication's own record has the deletion.
        for map in records(&recording.objects, "batch") {
            cluster.delete(&format!("configmaps/{}/{}", names::OPERATOR_NAMESPACE, name(map)));
        }
        let now = cluster.now().to_string();
        installation.annotate("repositoryreplications/kopia/copy", names::RUN_REQUESTED, &now);
        cluster.settle().await;
        for job in cluster.list("jobs") {
            if job["metadata"]["labels"][names::OP_LABEL] == names::OP_REPLICATE {
                let spec = &job["spec"]["template"]["metadata"]["annotations"][JOB_SPEC_ANNOTATION];
                known["replication"] = parse(text(spec))["operation"]["replicate"].take();
            }
        }
        recording.assert_has("/deletions", &known);
        installation.stop().await;
    }
}
