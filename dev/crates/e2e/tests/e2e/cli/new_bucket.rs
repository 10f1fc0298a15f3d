//! Follows `docs/move-repository.md`. The new bucket is another prefix of the test bucket.

use crate::reader::{Reader, commands};
use anyhow::{Result, ensure};
use holdfast_api::repository::Engine;
use holdfast_e2e::scenario::{Scenario, remove_namespace, suffix};
use holdfast_e2e::{Lab, eventually, objects, pods, testkit};

const GUIDE: &str = "move-repository";
const BACKUP: &str = "kubectl holdfast backup wiki -n shop";

#[tokio::test]
#[ignore = "slow, needs cluster, storage-servers"]
async fn guide_moves_a_repository_to_another_bucket() -> Result<()> {
    let lab = Lab::for_test().await?;
    let namespace = format!("new-bucket-{}", suffix());
    let servers = format!("{namespace}-s3");
    let endpoint = testkit::s3(&lab, &servers).await?;
    lab.create(objects::namespace(&namespace, "e2e")).await?;
    lab.create(objects::pvc(&namespace, "wiki")).await?;
    let on_pvc = |pvc, script| pods::run_on_pvc(&lab, &namespace, pvc, script);
    on_pvc("wiki", "head -c 3000000 /dev/urandom > large").await?;

    let mut reader = Reader::new(Scenario {
        lab: lab.clone(),
        namespace: namespace.clone(),
    })?;
    let bucket = testkit::BUCKET;
    let destination = format!("bucket: {bucket}, prefix: moved/, endpoint: 'http://{endpoint}'");
    reader.replace("bucket: new-bucket, prefix: shop/", &destination);
    reader.replace("new-bucket/shop", &format!("{bucket}/moved"));
    reader.replace(r#""bucket":"new-bucket""#, r#""prefix":"moved/""#);
    reader.replace("purge policy/wiki", "purge policy/wiki --yes");

    let engine = objects::engine();
    reader
        .run(&format!(
            "kubectl holdfast init s3://my-bucket/shop --endpoint http://{endpoint} --engine {engine:?} -n shop
             kubectl holdfast protect wiki --schedule @yearly --yes -n shop
             first=$(kubectl get kopiasnap -o name -n shop)
             {BACKUP}
             kubectl delete $first -n shop"
        ))
        .await?;
    reader.scenario.binned(1).await?;

    let copy = if engine == Engine::Kopia {
        commands(GUIDE, "Copy a Kopia repository")?
    } else {
        let address = reader.forward(&servers, "archive", testkit::PORT).await?;
        format!(
            "unset AWS_CA_BUNDLE
             rclone config create s3 s3 provider=Other env_auth=true no_check_bucket=true endpoint=http://{address}\n{}",
            commands(GUIDE, "Copy a Restic repository")?
        )
    };
    reader.run(&copy).await?;
    reader.follow(GUIDE, "Switch to the copy").await?;
    reader.scenario.binned(0).await?;
    reader.follow(GUIDE, "Delete what was in the recycle bin").await?;
    eventually("the purge", || async {
        let left = reader.scenario.snapshots().await?.len();
        ensure!(left == 1, "{left} Snapshots");
        Ok(())
    })
    .await?;
    reader.scenario.binned(0).await?;

    reader
        .run("kubectl holdfast restore wiki --to restored -n shop")
        .await?;
    let sums = "sha256sum large";
    assert_eq!(on_pvc("restored", sums).await?, on_pvc("wiki", sums).await?);

    // The old location is now an outdated copy.
    let output = reader
        .run(&format!(
            r#"{BACKUP}
            kubectl patch kopiarepo/backups --type=merge -p '{{"spec":{{"backend":{{"s3":{{"prefix":"shop/"}}}}}}}}' -n shop
            ! kubectl holdfast verify wiki -n shop"#
        ))
        .await?;
    ensure!(output.contains("the repository lacks 1 backup"), "{output}");

    reader.scenario.end().await?;
    remove_namespace(&lab, &servers).await
}
