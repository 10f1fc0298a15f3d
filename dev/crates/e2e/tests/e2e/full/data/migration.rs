//! Runs the manifest and the commands of the guide for users of VolSync and K8up.

use super::{TIMEOUT, checksums, host_program, job_with_program, sh};
use anyhow::{Context, Result};
use holdfast_e2e::scenario::{self, DATA_PVC, Scenario};
use holdfast_e2e::{Lab, count, objects, pods, testkit};
use serde_json::json;

#[tokio::test]
#[ignore = "slow, needs cluster, restic, local-cluster"]
async fn backups_of_volsync_and_k8up_stay_restorable() -> Result<()> {
    let lab = Lab::for_test().await?;
    let s = Scenario::bare(&lab, "from-restic").await?;
    let namespace = &s.namespace;
    let server = format!("{namespace}-s3");
    let endpoint = testkit::s3(&lab, &server).await?;
    let (id, key) = testkit::KEYS;
    let setup = format!("set -e; export AWS_ACCESS_KEY_ID={id} AWS_SECRET_ACCESS_KEY={key}");
    let password = objects::PASSWORD;
    let url = format!("s3:http://{endpoint}/{}/restic", testkit::BUCKET);
    let mut secret = objects::secret(namespace, "restic-config", password);
    secret["stringData"] = json!({
        "RESTIC_REPOSITORY": url, "RESTIC_PASSWORD": password, "AWS_ACCESS_KEY_ID": id, "AWS_SECRET_ACCESS_KEY": key,
    });
    lab.create(secret).await?;

    // The arguments of each tool's mover. For K8up, the directory `notes` stands for a PVC.
    let script = format!(
        "{setup} RESTIC_REPOSITORY={url} RESTIC_PASSWORD='{password}' RESTIC_CACHE_DIR=/tmp/cache
         /program init
         /program backup --host {namespace} /data/notes
         cd /data
         /program backup --host volsync --exclude=lost+found ."
    );
    let restic = host_program("restic")?;
    let job = job_with_program(&s, restic, &[DATA_PVC], &script).await?;
    pods::run(&lab, job, TIMEOUT).await?;

    let guide = crate::reader::page("migrate-from-volsync-or-k8up")?;
    let localize = |text: &str| {
        text.replace("shop", namespace)
            .replace("wiki", DATA_PVC)
            .replace("my-bucket", testkit::BUCKET)
            .replace("minio.minio:9000", &endpoint)
    };
    let blocks: Vec<_> = guide.blocks.iter().map(|block| localize(&block.text)).collect();
    let blocks: Vec<_> = blocks.iter().map(String::as_str).collect();
    let [manifest, list, restore, protect] = blocks[..].try_into().context("four code blocks")?;
    let plugin = crate::cli::plugin()?;
    let run = async |lines: &str| {
        let lines = lines.replace("kubectl holdfast", &plugin.to_string_lossy());
        scenario::shell(&lab, &format!("{setup}\n{lines}"), lab.kubeconfig.parent()).await
    };

    run(&format!("kubectl apply -f - <<EOF\n{manifest}EOF")).await?;
    assert_eq!(count::scan(&lab, namespace, "old").await?, 2);
    let listed = run(list).await?;
    run(protect).await?;
    for (path, pvc) in [(" /data ", "volsync"), (" /data/notes ", "k8up")] {
        let row = listed
            .lines()
            .find(|row| row.contains(path) && !row.contains("<none>"));
        let name = row
            .and_then(|row| row.split(' ').next())
            .with_context(|| listed.clone())?;
        run(&restore.replace("restored", pvc).replace("NAME", name)).await?;
    }
    assert_eq!(checksums(&s, "volsync").await?, checksums(&s, DATA_PVC).await?);
    assert_eq!(
        sh(&s, "k8up", "sha256sum *.txt").await?,
        sh(&s, DATA_PVC, "cd notes && sha256sum *.txt").await?
    );
    s.end().await?;
    scenario::remove_namespace(&lab, &server).await
}
