//! Runs a tenant's commands on a cluster whose chart does not list the tenant in `rbac.pluginUsers`.

use super::TestEnv;

#[tokio::test(start_paused = true)]
async fn tenant_without_cluster_wide_permissions_restores_and_is_told_what_is_missing() {
    let env = TestEnv::protected().await;
    env.confine_to("shop");
    for (verb, plural) in [
        ("get", "storageclasses"),
        ("list", "storageclasses"),
        ("list", "volumesnapshotclasses"),
    ] {
        env.forbid(verb, plural);
    }

    for line in ["backup wiki", "restore wiki --to copy", "rollback wiki --yes"] {
        env.ok(line).await;
    }
    for line in ["status", "doctor"] {
        env.run(line).await.assert_has("rbac.pluginUsers");
    }
}
