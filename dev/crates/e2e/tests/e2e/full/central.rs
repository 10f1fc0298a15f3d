//! Tests central movers with two tenants who have the `edit` role and share one ClusterRepository in a bucket
//! (`docs/central-movers.md`).

use anyhow::{Context, Result, ensure};
use holdfast_api::{Restore, SnapshotPolicy, conditions, names};
use holdfast_e2e::scenario::{Scenario, describe_condition, remove_namespace, shared_ready, shell, suffix};
use holdfast_e2e::{Lab, Poll, TIMEOUT, count, eventually, objects, pods, restores, testkit, until};
use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
use kube::Api;
use kube::config::Kubeconfig;
use serde_json::{Value, json};

const CENTRAL: &str = names::OPERATOR_NAMESPACE;

/// Runs a command line with kubectl and the plugin on `PATH`.
async fn run(lab: &Lab, line: &str) -> Result<String> {
    let plugin = crate::cli::plugin()?.canonicalize()?;
    let plugins = plugin.parent().context("no directory")?.display();
    shell(
        lab,
        &format!("PATH={plugins}:$PATH; {line}"),
        lab.kubeconfig.parent(),
    )
    .await
}

#[track_caller]
fn assert_fails(result: Result<String>, expected: &str) {
    let has_text = result
        .as_ref()
        .is_err_and(|error| format!("{error:#}").contains(expected));
    assert!(has_text, "expected an error with `{expected}`: {result:?}");
}

/// A namespace whose pod `app` uses the CSI PVC `disk`, which the policy `disk` backs up.
struct Tenant {
    /// Acts as the administrator.
    scenario: Scenario,
    /// Acts as a user with the `edit` role.
    user: Lab,
}

impl Tenant {
    async fn start(lab: &Lab, namespace: String, repository: &str) -> Result<Self> {
        let ns = &namespace;
        lab.create(objects::namespace(ns, "e2e")).await?;
        let bind = format!("kubectl -n {ns} create rolebinding edit --clusterrole=edit --user={ns}");
        run(lab, &bind).await?;
        let mut config = Kubeconfig::read_from(&lab.kubeconfig)?;
        for info in config
            .auth_infos
            .iter_mut()
            .filter_map(|named| named.auth_info.as_mut())
        {
            info.impersonate = Some(ns.clone());
        }
        for context in config
            .contexts
            .iter_mut()
            .filter_map(|named| named.context.as_mut())
        {
            context.namespace = Some(ns.clone());
        }
        let mut user = lab.clone();
        user.kubeconfig = lab.kubeconfig.with_file_name(format!("{ns}.kubeconfig"));
        std::fs::write(&user.kubeconfig, serde_json::to_vec(&config)?)?;
        let user = user.another_client().await?;
        eventually("the RoleBinding", || async {
            Ok(user.create(pvc(ns, "disk")).await?)
        })
        .await?;

        let script = format!("mkdir -p notes; echo {ns} > notes/owner; echo other > other; sleep 3600");
        let mut job = objects::shell_job(ns, "app", &lab.tools_image, &["disk".into()], &script);
        let mut spec = job["spec"]["template"]["spec"].take();
        spec["terminationGracePeriodSeconds"] = json!(1);
        spec["containers"][0]["workingDir"] = json!("/volumes/disk");
        spec["containers"][0]["readinessProbe"] = json!({ "exec": { "command": ["test", "-e", "other"] }, "periodSeconds": 2, "timeoutSeconds": 10 });
        let metadata = json!({ "name": "app", "namespace": ns, "labels": { "app": "db" } });
        let pod = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec });
        eventually("the pod to be accepted", || async {
            Ok(user.create(pod.clone()).await?)
        })
        .await?;
        until("the application to be ready", TIMEOUT, || async {
            let status = lab.api::<Pod>(ns).get("app").await?.status.unwrap_or_default();
            let is_ready = status
                .container_statuses
                .iter()
                .flatten()
                .any(|container| container.ready);
            Ok(if is_ready {
                Poll::Ready(())
            } else {
                Poll::Pending(format!("{status:?}"))
            })
        })
        .await?;
        let mut policy = objects::policy(ns, "disk", repository, "disk", None);
        policy["spec"]["repository"]["kind"] = json!("ClusterRepository");
        policy["spec"]["copyMethod"] = json!(null);
        policy["spec"]["mover"] = json!({ "inheritSecurityContextFrom": { "pvcConsumer": {} } });
        user.create(policy).await?;
        let scenario = Scenario {
            lab: lab.clone(),
            namespace,
        };
        Ok(Self { scenario, user })
    }

    fn ns(&self) -> &str {
        &self.scenario.namespace
    }

    async fn run(&self, line: &str) -> Result<String> {
        run(&self.user, line).await
    }

    async fn patch(&self, target: &str, patch: Value) -> Result<String> {
        self.run(&format!("kubectl patch {target} --type=merge -p '{patch}'"))
            .await
    }

    /// Syncs the application's files and backs them up. Returns the snapshot ID.
    async fn back_up(&self, name: &str) -> Result<String> {
        self.run("kubectl exec app -- sync -f .").await?;

        self.user
            .create(objects::snapshot(self.ns(), name, "disk"))
            .await?;
        let status = self.scenario.succeeded(name).await?.status.unwrap_or_default();
        Ok(status.snapshot.context("no snapshot")?.kopia_snapshot_id.into())
    }

    /// Creates a Restore of the policy's newest backup, after `edit` has changed its spec.
    async fn restore(&self, name: &str, target: Value, edit: impl FnOnce(&mut Value)) -> Result<()> {
        let mut restore = restores::restore(
            self.ns(),
            name,
            json!({ "fromPolicy": { "name": "disk" } }),
            target,
        );
        edit(&mut restore["spec"]);
        self.user.create(restore).await?;
        Ok(())
    }

    /// Waits until the Ready condition of a Restore contains `expected`.
    async fn restore_reports(&self, name: &str, expected: &str) -> Result<()> {
        eventually(&format!("Restore {name} to report `{expected}`"), || async {
            let status = self
                .user
                .api::<Restore>(self.ns())
                .get(name)
                .await?
                .status
                .unwrap_or_default();
            let ready = describe_condition(&status.conditions, conditions::READY);
            ensure!(ready.contains(expected), "{ready}");
            Ok(())
        })
        .await
    }

    /// The output of a script that runs in a PVC as the application.
    async fn read(&self, pvc: &str, script: &str) -> Result<String> {
        Ok(pods::run_on_pvc(&self.user, self.ns(), pvc, script)
            .await?
            .trim()
            .to_owned())
    }

    async fn assert_has_no_keys(&self) -> Result<()> {
        let jobs = format!("kubectl get jobs -o name -l {}", names::OP_LABEL);
        let found = self.run("kubectl get secrets -o name").await? + &self.run(&jobs).await?;
        ensure!(found.trim().is_empty(), "the tenant has {found}");
        Ok(())
    }
}

fn pvc(namespace: &str, name: &str) -> Value {
    let mut pvc = objects::pvc(namespace, name);
    pvc["spec"]["storageClassName"] = json!(objects::csi_class());
    pvc
}

/// A central ClusterRepository, named like the namespace of its S3 server and like its Secret.
struct Shared {
    lab: Lab,
    name: String,
    alice: Tenant,
    bob: Tenant,
}

impl Shared {
    async fn start(lab: Lab, prefix: &str) -> Result<Self> {
        let name = format!("{prefix}-{}", suffix());
        let repository = async {
            let endpoint = testkit::s3(&lab, &name).await?;
            let mut secret = objects::secret(CENTRAL, &name, objects::PASSWORD);
            secret["stringData"]["AWS_ACCESS_KEY_ID"] = json!(testkit::KEYS.0);
            secret["stringData"]["AWS_SECRET_ACCESS_KEY"] = json!(testkit::KEYS.1);
            lab.create(secret).await?;
            let repository = objects::repository_in_bucket("", &name, &endpoint, "shared/", &name);
            let allowed = json!({ "list": [format!("{name}-a"), format!("{name}-b")] });
            let mut repository = objects::shared(repository, allowed);
            repository["spec"]["execution"] = json!({ "mode": "Central" });
            repository["spec"]["deletionProtection"] = json!({});
            repository["spec"]["credentialProjection"] = json!({ "allowed": true });
            lab.create(repository).await?;
            shared_ready(&lab, &name).await
        };
        let tenant = |letter: &str| Box::pin(Tenant::start(&lab, format!("{name}-{letter}"), &name));
        let ((), alice, bob) = tokio::try_join!(repository, tenant("a"), tenant("b"))?;
        Ok(Self {
            lab,
            name,
            alice,
            bob,
        })
    }

    async fn set_execution(&self, execution: Value) -> Result<()> {
        let name = &self.name;
        let patch = json!({ "spec": { "execution": execution } });
        run(
            &self.lab,
            &format!("kubectl patch clusterrepository {name} --type=merge -p '{patch}'"),
        )
        .await?;
        eventually("the operator to see the mode", || async {
            let api = Api::<holdfast_api::ClusterRepository>::all(self.lab.client.clone());
            let repository = api.get(name).await?;
            let observed = repository.status.and_then(|status| status.observed_generation);
            ensure!(observed == repository.metadata.generation, "{observed:?}");
            Ok(())
        })
        .await
    }

    /// The central Jobs and VolumeSnapshotContents of both tenants, and the temporary objects whose Job is gone.
    async fn leftovers(&self) -> Result<String> {
        let tenants = format!(
            "{} in ({}, {})",
            names::TENANT_LABEL,
            self.alice.ns(),
            self.bob.ns()
        );
        let list_central =
            format!("kubectl -n {CENTRAL} get jobs,volumesnapshotcontents -o name -l '{tenants}'");
        let columns = "custom-columns=:.kind,:.metadata.name,:.metadata.ownerReferences[0].name,\
            :.spec.claimRef.namespace,:.spec.volumeSnapshotRef.namespace";
        let kinds = "pvc,volumesnapshots,pv,volumesnapshotcontents";
        let all = run(
            &self.lab,
            &format!("kubectl -n {CENTRAL} get {kinds} -o '{columns}'"),
        )
        .await?;
        let others = all.lines().filter(|line| line.contains(&self.name));
        Ok(run(&self.lab, &list_central).await? + &others.into_iter().collect::<Vec<_>>().join("\n"))
    }

    async fn diagnose(&self) -> String {
        let name = &self.name;
        let a = self.alice.ns();
        let b = self.bob.ns();
        let kinds = "snapshots.kopiur.home-operations.com,restores.kopiur.home-operations.com";
        let status = "jsonpath={range .items[*]}{.metadata.name} {.status}{\"\\n\"}{end}";
        let line = format!(
            "for n in {a} {b}; do kubectl -n $n get {kinds} -o '{status}'; kubectl -n $n get pvc,pods; \
             kubectl -n $n get events | tail -12; done; \
             kubectl -n {CENTRAL} get jobs,pods,pvc,volumesnapshots,volumesnapshotcontents,pv; \
             kubectl -n {CENTRAL} get events --sort-by=.lastTimestamp | grep Warning | tail -25; \
             kubectl -n {CENTRAL} logs -l app.kubernetes.io/component=operator --tail=2000 | grep {name} | tail -25; true"
        );
        run(&self.lab, &line)
            .await
            .unwrap_or_else(|error| format!("{error:#}"))
    }

    /// Deletes the tenants' namespaces, waits until nothing of theirs is left, and deletes the repository.
    async fn end(&self) -> Result<()> {
        let lab = &self.lab;
        let name = &self.name;
        tokio::try_join!(
            remove_namespace(lab, self.alice.ns()),
            remove_namespace(lab, self.bob.ns())
        )?;
        eventually("the temporary objects to be deleted", || async {
            let left = self.leftovers().await?;
            ensure!(left.trim().is_empty(), "{left}");
            Ok(())
        })
        .await?;
        let delete = format!("clusterrepository/{name} secret/{name} namespace/{name}");
        run(lab, &format!("kubectl -n {CENTRAL} delete --wait=false {delete}")).await?;
        for tenant in [&self.alice, &self.bob] {
            std::fs::remove_file(&tenant.user.kubeconfig)?;
        }
        Ok(())
    }
}

/// Runs a test, and describes the cluster if it fails.
async fn with(name: &str, test: impl AsyncFnOnce(&Shared) -> Result<()>) -> Result<()> {
    let lab = Lab::for_test().await?;
    let shared = Box::pin(Shared::start(lab, name)).await?;
    let mut result = Box::pin(test(&shared)).await;
    if result.is_ok() {
        result = Box::pin(shared.end()).await;
    }
    if result.is_err() {
        eprintln!("{}", shared.diagnose().await);
    }
    result
}

#[tokio::test]
#[ignore = "slow, needs cluster, csi"]
async fn restored_volume_is_handed_to_the_tenant() -> Result<()> {
    with("handover", async |shared| {
        let lab = &shared.lab;
        let alice = &shared.alice;
        let selector = json!({ "matchLabels": { "app": "db" } });
        let hook = |script: &str| json!([{ "workloadExec": { "podSelector": selector, "command": ["sh", "-c", script] } }]);
        // The file exists only between the hooks, and only the application can read it.
        let hooks = json!({ "beforeSnapshot": hook("umask 077; echo paused > key; sync -f ."), "afterSnapshot": hook("rm key") });
        alice.patch("snapshotpolicy disk", json!({ "spec": { "hooks": hooks } })).await?;
        alice.scenario.policies_observed().await?;
        alice.back_up("one").await?;
        alice.run("kubectl holdfast restore disk --to copy --timeout 4m").await?;
        let found = alice.read("copy", "echo $(cat key notes/owner) $(stat -c '%a %u' key)").await?;
        ensure!(found.starts_with(&format!("paused {} 6", alice.ns())) && found.ends_with(" 1000"), "{found}");
        let claim = restores::claim(lab, alice.ns(), "copy").await?;
        let name = claim.spec.and_then(|spec| spec.volume_name).context("no volume")?;
        let volume = Api::<PersistentVolume>::all(lab.client.clone()).get(&name).await?.spec.unwrap_or_default();
        ensure!(volume.persistent_volume_reclaim_policy.as_deref() == Some("Delete"), "{volume:?}");
        ensure!(volume.claim_ref.and_then(|claim| claim.namespace).as_deref() == Some(alice.ns()));
        alice.assert_has_no_keys().await
    })
    .await
}

#[tokio::test]
#[ignore = "slow, needs cluster, csi"]
async fn selected_paths_populator_pin_and_verification_work() -> Result<()> {
    with("daily", async |shared| {
        let lab = &shared.lab;
        let alice = &shared.alice;
        let bob = &shared.bob;
        tokio::try_join!(alice.back_up("one"), bob.back_up("one"))?;
        let restoring = async {
            let paths = |spec: &mut Value| spec["selection"] = json!({ "paths": ["notes"] });
            alice
                .restore("part", json!({ "pvc": { "name": "part" } }), paths)
                .await?;
            alice.restore("fill", json!({ "populator": {} }), |_| {}).await?;
            let mut claim = restores::populated_pvc(alice.ns(), "filled", "fill");
            claim["spec"]["storageClassName"] = json!(objects::csi_class());
            alice.user.create(claim).await?;
            let found = alice.read("filled", "cat notes/owner").await?;
            ensure!(found == alice.ns(), "{found}");
            restores::completed(lab, alice.ns(), "part").await?;
            let found = alice
                .read("part", "echo $(cat notes/owner) $(ls | grep other)")
                .await?;
            ensure!(found == alice.ns(), "{found}");
            anyhow::Ok(())
        };
        let checks = async {
            bob.patch(
                "snapshots.kopiur.home-operations.com one",
                json!({ "spec": { "pin": true } }),
            )
            .await?;
            bob.scenario
                .snapshot_condition("one", conditions::PINNED, |c| c.status == "True")
                .await?;
            let verify = json!({
                "metadata": { "annotations": { names::RUN_REQUESTED: "once" } },
                "spec": { "verification": { "deep": {} } },
            });
            bob.patch("snapshotpolicy disk", verify).await?;
            eventually("the verification to pass", || async {
                let status = lab
                    .api::<SnapshotPolicy>(bob.ns())
                    .get("disk")
                    .await?
                    .status
                    .unwrap_or_default();
                let verified = describe_condition(&status.conditions, conditions::VERIFIED);
                ensure!(status.last_verified.is_some(), "{verified}");
                Ok(())
            })
            .await
        };
        tokio::try_join!(Box::pin(restoring), Box::pin(checks))?;
        alice.assert_has_no_keys().await?;
        bob.assert_has_no_keys().await
    })
    .await
}

#[tokio::test]
#[ignore = "slow, needs cluster, csi"]
async fn unsupported_requests_name_the_alternative() -> Result<()> {
    with("rejected", async |shared| {
        let alice = &shared.alice;
        let bob = &shared.bob;
        bob.patch(
            "snapshotpolicy disk",
            json!({ "spec": { "copyMethod": "Direct" } }),
        )
        .await?;
        bob.scenario.policies_observed().await?;
        bob.user
            .create(objects::snapshot(bob.ns(), "direct", "disk"))
            .await?;
        let names_it = |message: &str| message.contains("use copyMethod: Snapshot");
        bob.scenario
            .snapshot_condition("direct", conditions::READY, |c| names_it(&c.message))
            .await?;

        alice.back_up("one").await?;
        alice
            .restore("over", json!({ "pvcRef": { "name": "disk" } }), |_| {})
            .await?;
        alice.restore_reports("over", "--to NEW-PVC").await?;
        assert_fails(
            alice.run("kubectl holdfast logs snapshot/one").await,
            "uses central movers",
        );
        assert_fails(
            alice.run("timeout 200 kubectl holdfast ls disk").await,
            "--to NEW-PVC",
        );
        let listed = run(
            &shared.lab,
            &format!("timeout 200 kubectl holdfast ls disk -n {}", alice.ns()),
        )
        .await?;
        ensure!(listed.contains("notes"), "an administrator can browse: {listed}");
        alice.run("kubectl delete pod app").await?;
        assert_fails(
            alice
                .run("kubectl holdfast rollback disk --yes --timeout 4m")
                .await,
            "--to NEW-PVC",
        );
        alice.assert_has_no_keys().await?;
        bob.assert_has_no_keys().await
    })
    .await
}

#[tokio::test]
#[ignore = "slow, needs cluster, csi"]
async fn switching_keeps_history_and_a_deleted_namespace_leaks_nothing() -> Result<()> {
    with("switch", async |shared| {
        let lab = &shared.lab;
        let alice = &shared.alice;
        let bob = &shared.bob;
        shared.set_execution(json!(null)).await?;
        let projection = json!({ "spec": { "credentialProjection": { "enabled": true } } });
        alice.patch("snapshotpolicy disk", projection).await?;
        alice.back_up("before").await?;
        // This backup has its projected Secret, but its pod cannot start.
        alice
            .patch(
                "snapshotpolicy disk",
                json!({ "spec": { "mover": { "nodeSelector": { "no": "node" } } } }),
            )
            .await?;
        alice.scenario.policies_observed().await?;
        alice
            .user
            .create(objects::snapshot(alice.ns(), "during", "disk"))
            .await?;
        alice
            .scenario
            .snapshot_condition("during", conditions::CREDENTIALS_AVAILABLE, |c| {
                c.reason == "Projected"
            })
            .await?;

        shared.set_execution(json!({ "mode": "Central" })).await?;
        alice.scenario.succeeded("during").await?;
        let secrets = alice.run("kubectl get secrets -o name").await?;
        ensure!(secrets.trim().is_empty(), "{secrets}");
        let before = |spec: &mut Value| spec["source"] = json!({ "snapshotRef": { "name": "before" } });
        alice
            .restore("old", json!({ "pvc": { "name": "old" } }), before)
            .await?;
        restores::completed(lab, alice.ns(), "old").await?;

        // The namespaces are deleted while this backup has its central copy.
        bob.user
            .create(objects::snapshot(bob.ns(), "cut", "disk"))
            .await?;
        let jobs = format!(
            "kubectl -n {CENTRAL} get jobs -o name -l {}={}",
            names::TENANT_LABEL,
            bob.ns()
        );
        eventually("a central Job", || async {
            let has_ended = bob
                .scenario
                .snapshot("cut")
                .await?
                .and_then(|s| s.status?.snapshot)
                .is_some();
            ensure!(has_ended || !run(lab, &jobs).await?.trim().is_empty(), "none");
            Ok(())
        })
        .await
    })
    .await
}

#[tokio::test]
#[ignore = "slow, needs cluster, csi"]
async fn tenant_reaches_neither_keys_nor_other_data_nor_extra_storage() -> Result<()> {
    with("attack", async |shared| {
        let lab = &shared.lab;
        let name = &shared.name;
        let mallory = &shared.alice;
        let bob = &shared.bob;
        let ns = mallory.ns();
        let links = "ln -s /proc/self/environ env; ln -s / root";
        mallory
            .run(&format!("kubectl exec app -- sh -c '{links}'"))
            .await?;
        let (_, victim) = tokio::try_join!(mallory.back_up("one"), bob.back_up("one"))?;
        for line in [
            format!("kubectl -n {CENTRAL} get secret {name}"),
            format!("kubectl -n {CENTRAL} get pods"),
            format!(
                "kubectl patch clusterrepository {name} --type=merge -p '{{\"spec\":{{\"execution\":null}}}}'"
            ),
            "kubectl patch snapshots.kopiur.home-operations.com one --subresource=status --type=merge \
             -p '{\"status\":{\"stats\":{\"sizeBytes\":0}}}'"
                .to_owned(),
        ] {
            assert_fails(mallory.run(&line).await, "Forbidden");
        }
        let mut forged = objects::shell_job(ns, "forged", &lab.tools_image, &[], "true");
        forged["metadata"]["labels"] =
            json!({ names::OP_LABEL: names::OP_BACKUP, names::TENANT_LABEL: bob.ns() });
        let rejection = mallory.user.rejection(forged).await?.unwrap_or_default();
        ensure!(rejection.contains("reserved"), "{rejection}");

        // The other tenant's backups, by identity and by snapshot ID.
        for (restore, host, expected) in [
            ("host", bob.ns(), "IdentityNotAllowed"),
            ("id", ns, "SnapshotNotFound"),
        ] {
            let steal = |spec: &mut Value| {
                spec["source"] =
                    json!({ "identity": { "username": "disk", "hostname": host, "snapshotID": victim } });
                spec["repository"] = json!({ "kind": "ClusterRepository", "name": name });
            };
            mallory
                .restore(restore, json!({ "pvc": { "name": restore } }), steal)
                .await?;
            mallory.restore_reports(restore, expected).await?;
        }
        // The other tenant's identity, and its volume.
        let claim = restores::claim(lab, bob.ns(), "disk").await?;
        let mut borrowed = pvc(ns, "borrowed");
        borrowed["spec"]["volumeName"] = json!(claim.spec.and_then(|spec| spec.volume_name));
        mallory.user.create(borrowed).await?;
        for (policy, pvc, host, expected) in [
            ("as-bob", "disk", bob.ns(), "hostname"),
            ("of-bob", "borrowed", ns, "not bound"),
        ] {
            let mut object = objects::policy(ns, policy, name, pvc, None);
            object["spec"]["repository"]["kind"] = json!("ClusterRepository");
            object["spec"]["copyMethod"] = json!("Snapshot");
            object["spec"]["identity"] = json!({ "hostname": host });
            mallory.user.create(object).await?;
            mallory.user.create(objects::snapshot(ns, policy, policy)).await?;
            mallory
                .scenario
                .snapshot_condition(policy, conditions::READY, |c| c.message.contains(expected))
                .await?;
        }

        // Symlinks come back as symlinks, and a volume needs quota.
        mallory
            .restore("links", json!({ "pvc": { "name": "links" } }), |_| {})
            .await?;
        restores::completed(lab, ns, "links").await?;
        let found = mallory
            .read("links", "echo $(readlink env) $(readlink root)")
            .await?;
        ensure!(found == "/proc/self/environ /", "{found}");
        run(
            lab,
            &format!("kubectl -n {ns} create quota storage --hard=requests.storage=4Gi"),
        )
        .await?;
        mallory
            .restore(
                "large",
                json!({ "pvc": { "name": "large", "capacity": "100Gi" } }),
                |_| {},
            )
            .await?;
        mallory.restore_reports("large", "exceeded quota").await?;

        // A deleted backup stays in the bin, whatever the tenant does to its entry.
        mallory
            .patch(
                "snapshots.kopiur.home-operations.com one",
                json!({ "spec": { "deletionPolicy": "Delete" } }),
            )
            .await?;
        mallory
            .run("kubectl delete snapshots.kopiur.home-operations.com one --wait=false")
            .await?;
        mallory.scenario.binned(1).await?;
        let purge = format!(
            "kubectl annotate deletedsnapshots --all {}=true",
            names::DELETE_NOW
        );
        ensure!(mallory.run(&purge).await.is_err(), "the tenant emptied the bin");
        assert_fails(
            mallory.run("kubectl delete deletedsnapshots --all").await,
            "Forbidden",
        );
        let stored = count::scan_shared(lab, name).await?;
        ensure!(stored == 2, "the repository has {stored} snapshots");
        mallory.assert_has_no_keys().await
    })
    .await
}

#[tokio::test]
#[ignore = "slow, needs cluster, csi"]
async fn journal_of_a_central_copy_is_replayed() -> Result<()> {
    with("central-journal", async |shared| {
        let alice = &shared.alice;
        let mut claim = pvc(alice.ns(), "journal");
        claim["spec"]["storageClassName"] = json!("holdfast-ext4");
        alice.user.create(claim).await?;
        let writer = objects::idle_deployment(alice.ns(), "writer", &shared.lab.tools_image, "journal");
        alice.user.create(writer).await?;
        alice
            .run("kubectl rollout status deployment/writer --timeout=5m")
            .await?;

        let mut policy = objects::policy(alice.ns(), "journal", &shared.name, "journal", None);
        policy["spec"]["repository"]["kind"] = json!("ClusterRepository");
        policy["spec"]["copyMethod"] = json!(null);
        alice.user.create(policy).await?;

        let script = format!("cd /volumes/journal && {}", crate::ext4::WRITE_KEY);
        alice
            .run(&format!("kubectl exec deployment/writer -- sh -c '{script}'"))
            .await?;
        alice.scenario.back_up("one", "journal").await?;

        let found = crate::csi::restored(&alice.scenario, "one", crate::ext4::READ_KEY).await?;
        ensure!(found == crate::ext4::KEY, "{found}");
        Ok(())
    })
    .await
}
