//! Tests the Helm values `autoProtect`, from a new application to the recovery of its deleted namespace.

use anyhow::{Result, ensure};
use holdfast_e2e::scenario::{Scenario, suffix};
use holdfast_e2e::{Lab, objects, testkit};
use holdfast_pages::checkout;

use crate::reader::Reader;

const ENABLE: &str = "helm upgrade holdfast charts/holdfast -n holdfast-system --reuse-values --wait \
    --set autoProtect.repository=STORE,autoProtect.namespaceSelector.matchLabels.backup=STORE,autoProtect.gracePeriod=1s";

/// Selects the namespace last, so that no backup precedes the file that differs in each installation.
const DEPLOY: &str = "kubectl create namespace APP
kubectl apply -f wiki.yaml -n APP
kubectl rollout status deployment/wiki -n APP --timeout=5m
kubectl exec deployment/wiki -n APP -- sh -c 'head -c 100000 /dev/urandom > logo'
kubectl label namespace APP backup=STORE";

const CHECKSUMS: &str = "kubectl rollout status deployment/wiki -n APP --timeout=5m > /dev/null
kubectl exec deployment/wiki -n APP -- sha256sum home.md logo";

/// The CronJob runs every five minutes.
const AWAIT_BACKUP: &str = "kubectl wait kopiasp/wiki -n APP --for=create --timeout=11m
kubectl wait kopiasp/wiki -n APP --for=jsonpath={.status.lastSuccessfulSnapshot} --timeout=5m";

const RUN_NOW: &str = "kubectl create job STORE --from=cronjob/holdfast-auto-protect -n holdfast-system
kubectl wait job/STORE -n holdfast-system --for=condition=Complete --timeout=3m
kubectl logs job/STORE -n holdfast-system";

const RECOVER: &str =
    "kubectl holdfast restore --all -n APP --yes --original-gone --overwrite-pvc wiki --timeout 10m
kubectl get kopiasp/wiki kopiasched/wiki -n APP";

const CLEAN_UP: &str = "kubectl delete --ignore-not-found namespace APP STORE
kubectl delete --ignore-not-found -n holdfast-system kopiacrepo/STORE secret/STORE-password secret/STORE-credentials";

#[tokio::test]
#[ignore = "slow, needs cluster, helm"]
async fn new_application_is_backed_up_without_a_command_and_recovered_after_a_reinstallation() -> Result<()> {
    let lab = Lab::for_test().await?;
    let store = format!("auto-{}", suffix());
    let endpoint = testkit::s3(&lab, &store).await?;
    let mut reader = Reader::new(Scenario {
        lab: lab.clone(),
        namespace: store.clone(),
    })?;
    reader.replace("STORE", &store);
    reader.replace("APP", &format!("{store}-app"));
    let prepare = format!(
        "sed 's|busybox:.*|{}|' '{}/examples/wiki/wiki.yaml' > wiki.yaml
        kubectl holdfast init s3://my-bucket/auto --cluster=projection --name STORE --endpoint=http://{endpoint} --engine={:?} --timeout 5m",
        lab.tools_image,
        checkout()?.display(),
        objects::engine()
    );
    reader.save_values().await?;
    let result = async {
        for script in [prepare.as_str(), ENABLE, DEPLOY, AWAIT_BACKUP] {
            reader.run(script).await?;
        }
        let original = reader.run(CHECKSUMS).await?;
        reader.run("kubectl delete namespace APP --timeout=5m").await?;
        reader.run(DEPLOY).await?;
        let log = reader.run(RUN_NOW).await?;
        let policies = reader.run("kubectl get kopiasp -n APP -o name").await?;
        ensure!(log.contains("PVC wiki") && !policies.contains("wiki"), "{log}");
        reader.run(RECOVER).await?;
        ensure!(reader.run(CHECKSUMS).await? == original, "the files differ");
        Ok(())
    }
    .await;
    let (cleaned, reinstalled) = tokio::join!(reader.run(CLEAN_UP), reader.reinstall());
    result.and(cleaned).and(reinstalled)
}
