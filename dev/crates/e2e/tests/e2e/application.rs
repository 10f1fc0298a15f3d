//! Tests an application whose rows are in PostgreSQL, and whose files are on the PVC of another workload.

use crate::reader::{Reader, page};
use anyhow::{Context as _, Result, ensure};
use holdfast_e2e::scenario::{remove_namespace, suffix};
use holdfast_e2e::{Lab, Scenario, eventually, objects, testkit};
use serde_json::{Value, json};

const LIVE_CLASS: &str = "holdfast-hostpath";

const POSTGRES: &str = r#"
    if [ ! -e $PGDATA/PG_VERSION ]; then
        initdb --wal-segsize=1; echo "host all all all trust" >> $PGDATA/pg_hba.conf; sync -f $PGDATA
    fi
    chmod 700 $PGDATA; rm -f $PGDATA/postmaster.pid; exec postgres -c listen_addresses='*' -c jit=off"#;

/// Names never repeat, so a later upload cannot stand in for a lost one.
const WRITER: &str = r#"
    until psql -qc "CREATE TABLE IF NOT EXISTS uploads (name text)"; do sleep 1; done
    while :; do
        read name < /proc/sys/kernel/random/uuid
        echo $name > /uploads/$name; sync /uploads/$name /uploads
        psql -qc "INSERT INTO uploads VALUES ('$name')" || true
        sleep 0.5
    done"#;

/// Prints the number of rows, and of those without their file.
const COUNT: &str = r#"exec deployment/web -- sh -ec '
    names=$(psql -Atc "TABLE uploads"); rows=0; lacking=0
    for name in $names; do rows=$((rows + 1)); [ -s /uploads/$name ] || lacking=$((lacking + 1)); done
    echo $rows $lacking'"#;

/// A Deployment whose only container runs `script`, with the volume `data` at `path`.
fn workload(namespace: &str, name: &str, script: &str, path: &str) -> Value {
    let mut workload =
        objects::idle_deployment(namespace, name, "localhost/holdfast-databases:dev", "uploads");
    let pod = &mut workload["spec"]["template"]["spec"];
    pod["securityContext"] = objects::pod_security(999);
    pod["volumes"] = json!([
        { "name": "socket", "emptyDir": {} },
        { "name": "data", "persistentVolumeClaim": { "claimName": "uploads" } },
    ]);
    pod["containers"] = json!([{
        "name": name, "image": pod["containers"][0]["image"], "command": ["sh", "-ec", script],
        "env": [
            { "name": "PGDATA", "value": "/var/lib/postgresql/data/pgdata" },
            { "name": "PGHOST", "value": "postgres" },
            { "name": "PGUSER", "value": "postgres" },
            { "name": "PGCONNECT_TIMEOUT", "value": "3" },
        ],
        "securityContext": objects::container_security(),
        "volumeMounts": [{ "name": "data", "mountPath": path }, { "name": "socket", "mountPath": "/var/run/postgresql" }],
    }]);
    workload
}

fn stateful_set(namespace: &str, class: &str) -> Value {
    let mut set = workload(namespace, "postgres", POSTGRES, "/var/lib/postgresql/data");
    set["kind"] = json!("StatefulSet");
    set["spec"]["template"]["spec"]["volumes"] = json!([{ "name": "socket", "emptyDir": {} }]);
    let claim = pvc(namespace, "data", class)["spec"].take();
    set["spec"]["volumeClaimTemplates"] = json!([{ "metadata": { "name": "data" }, "spec": claim }]);
    set
}

async fn deploy(Scenario { lab, namespace }: &Scenario, class: &str) -> Result<()> {
    let set = stateful_set(namespace, class);
    let service = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": { "name": "postgres", "namespace": namespace },
        "spec": { "selector": { "app": "postgres" }, "ports": [{ "port": 5432 }] },
    });

    for object in [service, set, workload(namespace, "web", WRITER, "/uploads")] {
        lab.create(object).await?;
    }
    Ok(())
}

fn pvc(namespace: &str, name: &str, class: &str) -> Value {
    let mut pvc = objects::pvc(namespace, name);
    pvc["spec"]["storageClassName"] = json!(class);
    pvc
}

/// Waits until there are `more_than` rows, and returns their number. Fails if one lacks its file.
async fn rows(scenario: &Scenario, more_than: u64) -> Result<u64> {
    let (rows, lacking) = eventually("the application to add a row", || async {
        let output = scenario.kubectl(COUNT).await?;
        let (rows, lacking) = output.trim().split_once(' ').context("no counts")?;
        let counts: (u64, u64) = (rows.parse()?, lacking.parse()?);
        ensure!(counts.0 > more_than, "there are {rows} rows");
        Ok(counts)
    })
    .await?;
    println!("{}: {rows} rows, {lacking} without a file", scenario.namespace);
    ensure!(lacking == 0, "{lacking} of {rows} rows lack their file");
    Ok(rows)
}

/// `reads` is what `protect` must choose for the storage `class`.
async fn roll_back_and_recover(class: &str, reads: &str) -> Result<()> {
    let lab = Lab::for_test().await?;
    let namespace = format!("uploads-{}", suffix());
    let store = format!("{namespace}-s3");
    let endpoint = testkit::s3(&lab, &store).await?;
    let init = format!(
        "kubectl holdfast init s3://my-bucket/application --endpoint http://{} --engine {:?} -n shop",
        endpoint.trim_start_matches("http://"),
        objects::engine()
    );
    let reader = Reader::new(Scenario { lab, namespace })?;
    let scenario @ Scenario { lab, namespace } = &reader.scenario;

    lab.create(objects::namespace(namespace, "e2e")).await?;
    lab.create(pvc(namespace, "uploads", class)).await?;
    deploy(scenario, class).await?;
    reader.run(&init).await?;
    let mut backed_up = rows(scenario, 0).await?;
    let output = reader
        .run("kubectl holdfast protect statefulset/postgres deployment/web -n shop")
        .await?;
    ensure!(output.contains(reads) && !output.contains("separate"), "{output}");

    for _ in 0..10 {
        let output = reader
            .run("kubectl holdfast rollback postgres --yes -n shop")
            .await?;
        ensure!(!output.to_lowercase().contains("warning"), "{output}");
        backed_up = rows(scenario, backed_up).await?;
        reader.run("kubectl holdfast backup postgres -n shop").await?;
    }
    let kinds = scenario
        .kubectl("get kopiasnap -o jsonpath={..stats.database}")
        .await?;
    ensure!(kinds.contains("Server") && !kinds.contains("Embedded"), "{kinds}");

    remove_namespace(lab, namespace).await?;
    lab.create(objects::namespace(namespace, "e2e")).await?;
    let recover = "kubectl holdfast restore --all --original-gone --yes -n shop";
    let output = reader.run(&format!("{init} --existing; {recover}")).await?;
    ensure!(output.contains("2 restored"), "{output}");
    deploy(scenario, class).await?;
    // The writer alone would take minutes to add as many rows.
    let recovered = rows(scenario, 0).await?;
    ensure!(recovered >= backed_up, "it has {recovered} of {backed_up} rows");

    remove_namespace(lab, namespace).await?;
    remove_namespace(lab, &store).await
}

#[tokio::test]
#[ignore = "slow, needs cluster, databases"]
async fn no_row_lacks_its_file_on_live_volumes() -> Result<()> {
    roll_back_and_recover(LIVE_CLASS, "the live volume").await
}

#[tokio::test]
#[ignore = "slow, needs cluster, csi, databases"]
async fn no_row_lacks_its_file_with_volume_snapshots() -> Result<()> {
    roll_back_and_recover(objects::csi_class(), "a point-in-time VolumeSnapshot").await
}

#[tokio::test]
#[ignore = "slow, needs cluster, databases"]
async fn running_stateful_set_gets_a_claim_template_for_its_dump() -> Result<()> {
    let reader = Reader::new(Scenario::bare(&Lab::for_test().await?, "claim").await?)?;
    let scenario @ Scenario { lab, namespace } = &reader.scenario;
    lab.create(pvc(namespace, "uploads", LIVE_CLASS)).await?;
    deploy(scenario, LIVE_CLASS).await?;
    let earlier = rows(scenario, 5).await?;

    let mut set = stateful_set(namespace, LIVE_CLASS);
    let templates = &mut set["spec"]["volumeClaimTemplates"];
    *templates = json!([templates[0], { "metadata": { "name": "dump" }, "spec": templates[0]["spec"] }]);
    let mounts = &mut set["spec"]["template"]["spec"]["containers"][0]["volumeMounts"];
    *mounts = json!([mounts[0], mounts[1], { "name": "dump", "mountPath": "/dump" }]);

    // The steps of "Back up a dump".
    scenario
        .kubectl("delete statefulset postgres --cascade=orphan")
        .await?;
    lab.create(set).await?;
    scenario
        .kubectl("delete pod postgres-0 --ignore-not-found")
        .await?;
    eventually("the dump", || {
        scenario.kubectl("exec postgres-0 -- pg_dumpall --file=/dump/dump.sql")
    })
    .await?;
    let kept = rows(scenario, 0).await?;
    ensure!(kept >= earlier, "it has {kept} of {earlier} rows");
    reader.scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn copy_with_a_name_prefix_refers_only_to_its_own_objects() -> Result<()> {
    let reader = Reader::new(Scenario::bare(&Lab::for_test().await?, "prefix").await?)?;
    let guide = page("gitops")?;
    let mut blocks = guide.section("Rename objects with Kustomize");
    let references = &blocks.next().context("the guide has no configuration")?.text;
    let mut claim = objects::pvc(&reader.scenario.namespace, "data");
    claim["spec"]["dataSourceRef"] =
        json!({ "apiGroup": holdfast_api::names::GROUP, "kind": "Restore", "name": "data" });

    let output = reader
        .run(&format!(
            "cat > holdfast-names.yaml <<'EOF'\n{references}EOF
            echo '{claim}' > pvc.yaml
            echo '{{namePrefix: copy-, configurations: [holdfast-names.yaml], resources: [pvc.yaml, repository.yaml, backups.yaml]}}' > kustomization.yaml
            kubectl holdfast init s3://my-bucket/shop -n shop --dry-run -o yaml > repository.yaml 2> /dev/null
            kubectl holdfast protect data --repository backups -n shop --dry-run -o yaml > backups.yaml 2> /dev/null
            kubectl kustomize . | grep ' name: '"
        ))
        .await?;
    // The seven objects, and the seven references between them.
    ensure!(
        output.lines().count() == 14 && output.lines().all(|line| line.contains("name: copy-")),
        "{output}"
    );
    reader.scenario.end().await
}
