//! Attacks on backups by a tenant who has only the built-in `edit` role in one namespace (`docs/security.md`).
//! Results are checked by counting the snapshots in the repository's storage.

mod history;
mod outsider;
mod serial;

use anyhow::{Result, ensure};
use holdfast_e2e::scenario::{remove_namespace, shell, suffix};
use holdfast_e2e::{Lab, Poll, Scenario, objects, until};
use serde_json::{Value, json};
use std::time::Duration;

/// Runs kubectl in one namespace.
struct User {
    lab: Lab,
    namespace: String,
    flags: String,
}

impl User {
    fn admin(lab: &Lab, namespace: &str) -> Self {
        Self {
            lab: lab.clone(),
            namespace: namespace.to_owned(),
            flags: format!("-n {namespace}"),
        }
    }

    /// A user whose only permission is this ClusterRole in this namespace.
    async fn with_role(lab: &Lab, namespace: &str, role: &str) -> Result<Self> {
        let mut user = Self::admin(lab, namespace);
        let name = format!("{role}-{namespace}");
        user.run(&format!(
            "create rolebinding {role} --clusterrole={role} --user={name}"
        ))
        .await?;
        user.flags += &format!(" --as={name}");
        until("the RoleBinding", Duration::from_secs(60), || async {
            user.run("auth can-i patch snapshotpolicies")
                .await
                .map(Poll::Ready)
        })
        .await?;
        Ok(user)
    }

    /// A tenant in a new namespace that has no repository.
    async fn outsider(lab: &Lab) -> Result<Self> {
        let namespace = format!("outsider-{}", suffix());
        lab.create(objects::namespace(&namespace, "e2e")).await?;
        Self::with_role(lab, &namespace, "edit").await
    }

    async fn run(&self, arguments: &str) -> Result<String> {
        let line = format!("kubectl {} {arguments}", self.flags);
        shell(&self.lab, &line, self.lab.kubeconfig.parent()).await
    }

    /// Returns the UID.
    async fn create(&self, object: &Value) -> Result<String> {
        self.run(&format!(
            "create --validate=false -o jsonpath={{.metadata.uid}} -f - <<'END'\n{object}\nEND"
        ))
        .await
    }

    async fn patch(&self, target: &str, patch: Value) -> Result<String> {
        self.run(&format!("patch {target} --type=merge -p '{patch}'"))
            .await
    }

    async fn end(self) -> Result<()> {
        remove_namespace(&self.lab, &self.namespace).await
    }
}

fn forbidden(result: Result<String>) -> Result<()> {
    ensure!(
        result
            .as_ref()
            .is_err_and(|error| error.to_string().contains("Forbidden")),
        "{result:?}"
    );
    Ok(())
}

/// Runs a test with a repository of threshold 3 without a recycle bin, and a tenant in its namespace.
async fn with(name: &str, test: impl AsyncFnOnce(&Scenario, &User) -> Result<()>) -> Result<()> {
    with_protection(name, json!({ "threshold": 3, "recoveryWindow": 0 }), test).await
}

/// Like [`with`], with this `spec.deletionProtection`.
async fn with_protection(
    name: &str,
    protection: Value,
    test: impl AsyncFnOnce(&Scenario, &User) -> Result<()>,
) -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_protection(&lab, &format!("tenant-{name}"), protection).await?;
    let tenant = User::with_role(&lab, &scenario.namespace, "edit").await?;
    Box::pin(test(&scenario, &tenant)).await?;
    scenario.end().await
}
