//! Brings about the situations that pages describe in `given` comments, on a real cluster.

use anyhow::{Result, bail};

use crate::Shell;
use crate::shell::READER_KUBECONFIG;

/// Prints the owner and the checksum of each file.
const LIST_FILES: &str =
    r#"find . -name lost+found -prune -o -type f -exec stat -c "%u %n" {} \; -exec sha256sum {} \; | sort"#;

const BACK_UP: &str = "kubectl holdfast backup wiki -n shop";

/// The command that runs `script` on the volume of the sample application in `namespace`.
fn in_wiki(namespace: &str, script: &str) -> String {
    format!(
        "kubectl rollout status deployment/wiki -n {namespace} --timeout=5m > /dev/null
        kubectl exec deployment/wiki -n {namespace} -- sh -ec '{script}'"
    )
}

pub fn arrange(shell: &Shell, situation: &str) -> Result<()> {
    match situation {
        "the wiki has a file that it cannot create again" => add_files(shell, "shop"),
        "the wiki is defaced" => shell.run(&in_wiki("shop", "echo defaced > home.md; mv images/logo spam")),
        "home.md was downloaded, and the wiki has its files back" => {
            shell.run("grep -x welcome home.md")?;
            compare_files(shell, "shop")
        }
        "the cluster is lost" => lose_cluster(shell),
        "the quota has its usage" => shell.run(
            r"kubectl wait quota/backups -n shop --timeout=5m --for=jsonpath='{.status.used.backups\.cozystack\.io/count}'",
        ),
        "home.md has changed between two backups" => {
            protect(shell, "true")?;
            shell.run(&in_wiki("shop", "echo opening hours >> home.md; echo soon > news.md; sync"))?;
            shell.run(BACK_UP)
        }
        "three backups of 20, 20 and 25 MiB, and a quota" => {
            protect(shell, "mkdir images; head -c 20971520 /dev/urandom > images/a; sync")?;
            shell.run("kubectl create quota backups -n shop --hard=backups.cozystack.io/size=10Gi,backups.cozystack.io/count=50")?;
            shell.run(BACK_UP)?;
            shell.run(&in_wiki("shop", "head -c 5242880 /dev/urandom > images/b; sync"))?;
            shell.run(BACK_UP)?;
            arrange(shell, "the quota has its usage")
        }
        "the reader is a member of shop-team" => impersonate(shell, "shop-team"),
        "home.md is overwritten" => {
            shell.run(&format!("{} > shop.files", in_wiki("shop", LIST_FILES)))?;
            shell.run(&in_wiki("shop", "echo defaced > home.md; sync"))
        }
        "the wiki is protected, and has a restore test, a Restore and a deleted backup" => use_for_a_while(shell),
        "shop is deleted" => shell.run("kubectl delete namespace shop"),
        _ => bail!("the situation is unknown: add it to {}", file!()),
    }
}

fn deploy(shell: &Shell, namespace: &str) -> Result<()> {
    shell.run(&format!(
        "kubectl create namespace {namespace}; kubectl apply -f examples/wiki/ -n {namespace}"
    ))
}

/// Deploys the wiki, runs `script` on its volume, and protects it.
fn protect(shell: &Shell, script: &str) -> Result<()> {
    deploy(shell, "shop")?;
    shell.run(&in_wiki("shop", script))?;
    shell.run(
        "kubectl holdfast init s3://my-bucket/shop -n shop; kubectl holdfast protect deployment/wiki -n shop",
    )
}

/// Runs all later commands as a user who has only the permissions of `group`.
fn impersonate(shell: &Shell, group: &str) -> Result<()> {
    shell.run(&format!(
        r"kubectl config view --minify --flatten | sed 's/^  user:$/&\n    as: alice\n    as-groups: [{group}]/' > {READER_KUBECONFIG}"
    ))?;
    shell.run("kubectl auth whoami | grep alice")
}

/// Protects the wiki, and leaves objects in `shop` that Velero must not restore.
fn use_for_a_while(shell: &Shell) -> Result<()> {
    deploy(shell, "shop")?;
    add_files(shell, "shop")?;
    shell.run(
        "kubectl holdfast init s3://my-bucket/shop -n shop
        kubectl holdfast protect deployment/wiki --test 'grep -q welcome /wiki/home.md' -n shop
        first=$(kubectl get kopiasnap -n shop -o name)
        kubectl holdfast rollback wiki -n shop
        kubectl holdfast backup wiki -n shop
        kubectl delete $first -n shop",
    )
}

/// Adds data that the application cannot create again, and records the files for [`compare_files`].
fn add_files(shell: &Shell, namespace: &str) -> Result<()> {
    let script = "umask 077; mkdir images; head -c 300000 /dev/urandom > images/logo";
    shell.run(&in_wiki(namespace, script))?;
    shell.run(&format!(
        "{} > {namespace}.files; grep -q images/logo {namespace}.files",
        in_wiki(namespace, LIST_FILES)
    ))
}

fn compare_files(shell: &Shell, namespace: &str) -> Result<()> {
    shell.run(&format!(
        "{} | diff {namespace}.files -",
        in_wiki(namespace, LIST_FILES)
    ))
}

/// Deletes `shop`. A second application, `blog`, is protected, lost and recovered with the commands for a whole cluster.
fn lose_cluster(shell: &Shell) -> Result<()> {
    deploy(shell, "blog")?;
    add_files(shell, "blog")?;
    shell.follow_section("docs/protect.md", "Protect the whole cluster")?;
    shell.follow_section("docs/protect.md", "Protect new PVCs automatically")?;

    shell.run(
        "kubectl delete namespace shop blog
        kubectl delete kopiacrepo/shared secret/shared-password secret/shared-credentials -n holdfast-system",
    )?;
    shell.follow_section("docs/disaster-recovery.md", "Recover all namespaces")
}

impl Shell {
    /// Follows the README, and checks that its recovery returns the files and the protection. The cluster needs the chart's
    /// default values, and all of its PVCs are protected afterwards.
    ///
    /// # Errors
    /// As [`Self::follow`], or if the recovery is incomplete.
    pub fn follow_readme(&self) -> Result<()> {
        self.follow("README.md")?;

        self.run("kubectl get cronjob/wiki-restore-test -n shop")?;
        for namespace in ["shop", "blog"] {
            self.run(&format!("kubectl apply -f examples/wiki/ -n {namespace}"))?;
            compare_files(self, namespace)?;
            self.run(&format!(
                "kubectl get kopiasp/wiki kopiasched/wiki -n {namespace}; kubectl holdfast doctor -n {namespace}"
            ))?;
        }
        Ok(())
    }

    /// Follows the guide for several teams, and checks that the team gets its data back but cannot weaken its protection.
    ///
    /// # Errors
    /// As [`Self::follow`], or if a check fails.
    pub fn follow_teams(&self) -> Result<()> {
        self.follow("docs/teams.md")?;

        self.run("grep -x welcome home.md; test -s shop-password.txt")?;
        compare_files(self, "shop")?;
        for request in ["patch kopiarepo", "acknowledge kopiarepo", "patch quota"] {
            self.run(&format!(
                r#"test "$(kubectl auth can-i {request} -n shop 2> /dev/null)" = no"#
            ))?;
        }
        Ok(())
    }

    /// Follows the guide for Velero, and checks that the files and the protection are back. Velero must be running.
    ///
    /// # Errors
    /// As [`Self::follow`], or if the recovery is incomplete.
    pub fn follow_velero(&self) -> Result<()> {
        self.follow("docs/velero.md")?;

        // Velero's commands exit with 0 even if the operation fails.
        self.run("kubectl wait backups.velero.io,restores.velero.io --all -A --for=jsonpath={.status.phase}=Completed")?;
        compare_files(self, "shop")?;
        self.run("kubectl get kopiasched/wiki cronjob/wiki-restore-test -n shop")?;
        self.run(BACK_UP)?;
        self.run("kubectl holdfast verify wiki -n shop")
    }
}
