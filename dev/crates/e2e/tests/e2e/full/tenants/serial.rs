//! Tests that objects with out-of-range timestamps or invalid UTF-8 stop no other work, also after a restart.

use super::{User, with};
use anyhow::{Result, ensure};
use holdfast_api::{conditions, names};
use holdfast_e2e::scenario::{DATA_PVC, POLICY, REPOSITORY};
use holdfast_e2e::{kill, objects};
use serde_json::{Value, json};

/// Valid for the API server, but out of range for `jiff`.
const OUT_OF_RANGE: &str = "9999-12-31T23:59:59Z";

async fn create_malformed_objects(outsider: &User) -> Result<()> {
    let namespace = &outsider.namespace;
    let mut job = objects::shell_job(namespace, "poison", &outsider.lab.tools_image, &[], "true");
    job["spec"]["suspend"] = json!(true);
    for mut object in [
        job,
        objects::snapshot(namespace, "poison", "poison"),
        objects::policy(namespace, "poison", REPOSITORY, DATA_PVC, None),
        objects::schedule(namespace, "poison", "poison", false, None),
        json!({ "apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": { "name": "kopiur-leader" } }),
    ] {
        object["metadata"]["labels"] = json!({ names::MANAGED_BY_LABEL: names::MANAGED_BY });
        object["metadata"]["managedFields"] = json!([{
            "manager": "x", "operation": "Update", "apiVersion": object["apiVersion"], "time": OUT_OF_RANGE,
            "fieldsType": "FieldsV1", "fieldsV1": { "f:metadata": { "f:labels": { "f:x": {} } } },
        }]);
        outsider.create(&object).await?;
    }
    let stored = outsider
        .run("get kopiasnap poison -o json --show-managed-fields")
        .await?;
    ensure!(stored.contains(OUT_OF_RANGE), "{stored}");
    Ok(())
}

/// Creates a Lease with the byte 0xff in its `managedFields`. Without `--raw`, kubectl would replace the byte.
async fn create_lease_with_invalid_utf8(outsider: &User) -> Result<String> {
    let lease = json!({
        "apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
        "metadata": { "name": names::LEADER_LEASE, "managedFields": [{
            "manager": "x", "operation": "Update", "apiVersion": "coordination.k8s.io/v1",
            "fieldsType": "FieldsV1", "fieldsV1": { "f:metadata": { "f:labels": { "f:BYTE": {} } } },
        }] },
    });
    let body = lease.to_string().replace("BYTE", r"$(printf '\377')");
    let path = format!(
        "/apis/coordination.k8s.io/v1/namespaces/{}/leases",
        outsider.namespace
    );
    outsider
        .run(&format!("create --raw {path} -f - <<END\n{body}\nEND"))
        .await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn undecodable_objects_block_nothing_after_a_restart() -> Result<()> {
    with("decode", async |victim, tenant| {
        let lab = &victim.lab;
        let outsider = User::outsider(&victim.lab).await?;
        let (_, members) = victim.seeded("nightly", "Retain", 4).await?;
        create_malformed_objects(&outsider).await?;
        create_lease_with_invalid_utf8(&outsider).await?;
        // Specs are bounded, so only a status can make a whole Snapshot undecodable.
        let admin = User::admin(lab, &victim.namespace);
        let broken = &members[0];
        let status = format!("kopiasnap/{} --subresource=status", broken.name);
        let end_time = |time: Value| json!({ "status": { "timing": { "endTime": time } } });
        admin.patch(&status, end_time(json!(OUT_OF_RANGE))).await?;
        tenant
            .run(&format!("delete kopiasnap {} --wait=false", broken.name))
            .await?;
        admin
            .run("delete events --field-selector=reason=UndecodableObject")
            .await?;

        User::admin(lab, names::OPERATOR_NAMESPACE)
            .run("rollout restart deployment/holdfast-operator")
            .await?;
        kill::rolled_out(lab).await?;
        victim.back_up("after-restart", POLICY).await?;
        let events = victim.event_messages("UndecodableObject").await?;
        ensure!(
            events.iter().any(|note| note.contains(&broken.name)),
            "{events:?}"
        );
        victim.delete(&members[1].name).await?;
        victim.gone(&members[1].name).await?;
        // Together with the undecodable Snapshot, two more reach the threshold.
        victim.delete_each(&members[2..]).await?;
        victim
            .repository_condition(conditions::MASS_DELETION_HELD, |c| c.status == "True")
            .await?;
        ensure!(victim.count().await? == 4);

        admin.patch(&status, end_time(Value::Null)).await?;
        outsider.end().await
    })
    .await
}
