//! Restores a PVC that a GitOps controller has pruned.

use serde_json::json;

use super::TestEnv;

const DATA: &str = "persistentvolumeclaims/data";

#[tokio::test(start_paused = true)]
async fn restored_pvc_keeps_its_tracking_label_and_is_not_pruned_again() {
    for tracking in ["app.kubernetes.io/instance", "argocd.argoproj.io/instance"] {
        let env = TestEnv::protected().await;
        let labels = json!({ tracking: "wiki", "applyset.kubernetes.io/part-of": "applyset-x-v1" });
        env.put(DATA, json!({ "metadata": { "labels": labels } }));
        env.ok("backup wiki").await;
        env.delete("deployments/wiki");
        env.delete(DATA);

        env.ok("restore --all --yes").await;

        let metadata = &env.get(DATA)["metadata"];
        assert_eq!(metadata["labels"], json!({ tracking: "wiki" }));
        assert_eq!(
            metadata["annotations"]["argocd.argoproj.io/sync-options"],
            "Prune=false,Delete=false"
        );
    }
}
