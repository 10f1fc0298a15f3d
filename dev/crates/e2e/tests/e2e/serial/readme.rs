//! Runs the README's commands with `dev/follow-docs.sh`, starting from the chart's default values.

use anyhow::Result;
use holdfast_api::names::{OPERATOR_NAMESPACE, UNPROTECTED_LABEL};
use holdfast_e2e::scenario::{Scenario, suffix};
use holdfast_e2e::{Lab, objects, testkit};

use crate::reader::{Reader, checkout};

/// Keeps only the images of the saved values.
const INSTALL_DEFAULTS: &str = "awk '/^[^ ]/ { keep = /^image:/ } keep' values.yaml |
    helm upgrade holdfast charts/holdfast -n holdfast-system --reset-values -f - --wait";

#[tokio::test]
#[ignore = "needs cluster, local-cluster, helm"]
async fn readme_works_from_init_to_the_recovery_of_deleted_namespaces() -> Result<()> {
    let lab = Lab::for_test().await?;
    let store = format!("readme-{}", suffix());
    let endpoint = testkit::s3(&lab, &store).await?;
    let reader = Reader::new(Scenario {
        lab: lab.clone(),
        namespace: store.clone(),
    })?;
    // A scenario that fails leaves its PVCs behind, which `protect --all -A` would include.
    let follow = format!(
        "kubectl label pvc --all -A --overwrite {UNPROTECTED_LABEL}=true
        {INSTALL_DEFAULTS}
        BUCKET={} BUSYBOX_IMAGE={} timeout 15m '{}/dev/follow-docs.sh' readme --endpoint=http://{endpoint} --engine={:?}",
        testkit::BUCKET,
        lab.tools_image,
        checkout()?.display(),
        objects::engine()
    );
    // Also after a failure, because later scenarios would find a ClusterRepository that allows every namespace.
    let clean_up = format!(
        "kubectl label pvc --all -A {UNPROTECTED_LABEL}-
        kubectl delete --ignore-not-found namespace shop blog {store}
        kubectl delete --ignore-not-found -n {OPERATOR_NAMESPACE} kopiacrepo/shared secret/shared-password secret/shared-credentials"
    );
    reader.save_values().await?;
    let followed = reader.run(&follow).await;
    let (cleaned, reinstalled) = tokio::join!(reader.run(&clean_up), reader.reinstall());
    followed.and(cleaned).and(reinstalled)
}
