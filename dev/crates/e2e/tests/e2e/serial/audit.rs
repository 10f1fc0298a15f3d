//! Tests that the operator learns who deletes backups from a real API server (`docs/design/deletion.md#who-deleted`).
//!
//! The scenarios run alone, because the operator disables its webhook while that is slow or unreachable.

use anyhow::{Context as _, Result, ensure};
use holdfast_api::conditions;
use holdfast_api::names::{self, OPERATOR_NAMESPACE};
use holdfast_e2e::kill::{self, Leader, Leaders};
use holdfast_e2e::scenario::{DATA_PVC, REPOSITORY, approve_command, remove_namespace, suffix};
use holdfast_e2e::seed::{Location, Member};
use holdfast_e2e::{Lab, Scenario, TIMEOUT, eventually, objects, tier};
use serde_json::json;
use std::time::{Duration, Instant};

use crate::cli::User;
use crate::deletion::namespace_cascade::tenant;

const CONFIGURATION: &str = "validatingwebhookconfiguration/holdfast-audit";

/// Lets alice, bob and mallory edit the namespace, and carol approve.
async fn add_users(scenario: &Scenario) -> Result<()> {
    scenario
        .kubectl("create rolebinding editors --clusterrole=edit --user=alice --user=bob --user=mallory")
        .await?;
    scenario
        .kubectl("create rolebinding approvers --clusterrole=holdfast-approver --user=carol")
        .await?;
    scenario.lab.records_users(TIMEOUT).await
}

async fn delete_as(scenario: &Scenario, user: &str, members: &[Member]) -> Result<String> {
    let names: Vec<_> = members.iter().map(|member| member.name.as_str()).collect();
    scenario
        .kubectl(&format!(
            "delete kopiasnap {} --wait=false --as={user}",
            names.join(" ")
        ))
        .await
}

async fn leader(lab: &Lab) -> Result<Leader> {
    Leaders::start(lab).other_than(None).await
}

async fn operator_log(scenario: &Scenario) -> Result<String> {
    let selector = "app.kubernetes.io/component=operator";
    scenario
        .shell(&format!(
            "kubectl -n {OPERATOR_NAMESPACE} logs -l {selector} --tail=-1"
        ))
        .await
}

/// Waits until the operator has logged `count` audit lines about the namespace that have each of the parts.
async fn expect_lines(scenario: &Scenario, count: usize, parts: &[&str]) -> Result<()> {
    eventually(&format!("{count} audit lines with {parts:?}"), || async {
        let text = operator_log(scenario).await?;
        let mut lines: Vec<_> = text.lines().filter(|line| line.contains(" audit ")).collect();
        lines.retain(|line| line.contains(&scenario.namespace));
        let matching = lines
            .iter()
            .filter(|line| parts.iter().all(|part| line.contains(part)));
        ensure!(matching.count() == count, "{lines:#?}");
        Ok(())
    })
    .await
}

/// Posts a review to the webhook's port, as any pod could, which claims that `user` deletes the Snapshot.
async fn post_review(scenario: &Scenario, path: &str, user: &str, member: &Member) -> Result<String> {
    let review = json!({ "request": {
        "uid": "1", "dryRun": false, "userInfo": { "username": user }, "oldObject": { "metadata": { "uid": member.uid } },
    } });
    let pod = leader(&scenario.lab).await?.pod;
    let url = format!("/api/v1/namespaces/{OPERATOR_NAMESPACE}/pods/https:{pod}:9443/proxy{path}");
    scenario
        .shell(&format!("echo '{review}' | kubectl create --raw {url} -f -"))
        .await
}

async fn forged_review_is_refused(scenario: &Scenario, victim: &Member, control: &Member) -> Result<()> {
    let get_path = format!("get {CONFIGURATION} -o jsonpath={{.webhooks[1].clientConfig.service.path}}");
    let denied = scenario
        .kubectl(&format!("{get_path} --as=mallory"))
        .await
        .err()
        .context("the request was not refused")?;
    ensure!(format!("{denied:#}").contains("Forbidden"), "{denied:#}");

    for path in ["/v1/audit/".to_owned(), format!("/v1/audit/{:032}", 0)] {
        let refused = post_review(scenario, &path, "framed", victim)
            .await
            .err()
            .context("the request was not refused")?;
        // The server can close the connection before the API server's proxy has sent the body.
        let refused = format!("{refused:#}");
        ensure!(
            refused.contains("NotFound") || refused.contains("ServiceUnavailable"),
            "{refused}"
        );
    }
    // Only the path was missing.
    let path = scenario.kubectl(&get_path).await?;
    ensure!(
        post_review(scenario, &path, "alice", control)
            .await?
            .contains(r#""allowed":true"#)
    );
    Ok(())
}

/// Has another webhook reject mallory's request to delete the Snapshot.
async fn request_is_rejected(scenario: &Scenario, member: &Member) -> Result<()> {
    let name = &scenario.namespace;
    scenario.lab.create(json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration",
        "metadata": { "name": name },
        "webhooks": [{
            "name": "closed.example.org", "clientConfig": { "url": "https://127.0.0.1:1" }, "failurePolicy": "Fail",
            "admissionReviewVersions": ["v1"], "sideEffects": "None",
            "rules": [{ "apiGroups": [names::GROUP], "apiVersions": ["*"], "operations": ["DELETE"], "resources": ["snapshots"] }],
            "matchConditions": [{ "name": "mallory", "expression": "request.userInfo.username == 'mallory'" }],
        }],
    }))
    .await?;
    let delete = format!("delete kopiasnap {} --wait=false --as=mallory", member.name);
    eventually("the other webhook to reject", || async {
        ensure!(
            scenario
                .kubectl(&format!("{delete} --dry-run=server"))
                .await
                .is_err()
        );
        Ok(())
    })
    .await?;

    let rejected = scenario.kubectl(&delete).await;
    scenario
        .kubectl(&format!("delete validatingwebhookconfiguration {name}"))
        .await?;
    ensure!(
        format!("{:#}", rejected.err().context("the request was not refused")?)
            .contains("closed.example.org")
    );
    Ok(())
}

#[tokio::test]
#[ignore = "needs cluster"]
async fn wave_names_each_user_and_its_approver_but_no_impostor() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_repository(&lab, "audit", Some(3)).await?;
    let (_, members) = scenario.seeded("nightly", "Retain", 6).await?;
    let (wave, spared) = (&members[..5], &members[5]);
    add_users(&scenario).await?;

    forged_review_is_refused(&scenario, &wave[0], &wave[1]).await?;
    request_is_rejected(&scenario, &wave[4]).await?;
    request_is_rejected(&scenario, spared).await?;
    delete_as(&scenario, "alice", &wave[..2]).await?;
    delete_as(&scenario, "bob", &wave[2..]).await?;
    scenario.held(wave).await?;
    // Neither deleting a terminating Snapshot nor editing its status changes the name.
    delete_as(&scenario, "mallory", wave).await?;
    scenario
        .kubectl("create role status --verb=get,patch --resource=kopiasnap/status")
        .await?;
    scenario
        .kubectl("create rolebinding status --role=status --user=mallory")
        .await?;
    let edit = json!({ "status": { "deletion": { "deletedBy": { "user": "framed" } } } });
    let edit = format!(
        "patch kopiasnap {} --subresource=status --type=merge -p '{edit}' --as=mallory",
        wave[0].name
    );
    eventually("the admission policy to refuse", || async {
        let refused = format!("{:#}", scenario.kubectl(&edit).await.err().context("edited")?);
        ensure!(refused.contains("needs the verb prune"), "{refused}");
        Ok(())
    })
    .await?;

    let held = scenario
        .repository_condition(conditions::MASS_DELETION_HELD, |c| c.message.contains("5 held"))
        .await?;
    let user = User::new(&scenario)?;
    for part in [
        "alice deleted 2 Snapshots at",
        "bob deleted 2 Snapshots at",
        "An unknown user deleted 1 Snapshot at",
        "when several users asked for that",
    ] {
        ensure!(held.message.contains(part), "{}", held.message);
        user.expect("deletions", 0, part).await?;
    }

    let undelete = format!(
        "annotate kopiasnap {} {}=true --as=bob",
        wave[0].name,
        names::UNDELETE
    );
    scenario.kubectl(&undelete).await?;
    scenario.held(&wave[1..]).await?;
    scenario
        .shell(&format!("{} --as=carol", approve_command(&held.message)?))
        .await?;
    scenario.left(&[&wave[0].name, &spared.name]).await?;

    let (pvc, backup) = (&*format!(r#"pvc="{DATA_PVC}""#), r#"backup=""#);
    expect_lines(
        &scenario,
        1,
        &[r#"action="hold""#, "backup_time=20", "why_unknown=SeveralUsers"],
    )
    .await?;
    expect_lines(&scenario, 5, &[r#"action="hold""#, pvc, backup]).await?;
    expect_lines(&scenario, 1, &[r#"action="undeletion" user="bob""#, pvc, backup]).await?;
    expect_lines(&scenario, 4, &[r#"action="approval" user="carol""#, pvc, backup]).await?;
    expect_lines(
        &scenario,
        2,
        &[
            r#"action="deletion" user="bob""#,
            pvc,
            backup,
            r#"approved_by="carol""#,
        ],
    )
    .await?;
    expect_lines(&scenario, 0, &["mallory"]).await?;
    expect_lines(&scenario, 0, &["framed"]).await?;
    scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn bin_entry_names_its_deleter_and_the_log_who_purged_it() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_protection(&lab, "audit-bin", json!({ "threshold": 10 })).await?;
    scenario.seeded("nightly", "Retain", 2).await?;
    add_users(&scenario).await?;

    let group = format!("/apis/{}/namespaces/{}", names::API_VERSION, scenario.namespace);
    scenario
        .kubectl(&format!("delete --raw {group}/snapshots --as=alice"))
        .await?;
    let entries = scenario.binned(2).await?;
    assert_eq!(
        scenario
            .kubectl("get deletedsnapshots")
            .await?
            .matches("alice")
            .count(),
        2
    );

    let name = entries[0].metadata.name.as_deref().context("no name")?;
    scenario
        .kubectl(&format!(
            "annotate deletedsnapshot {name} {}=true --as=carol",
            names::DELETE_NOW
        ))
        .await?;
    expect_lines(
        &scenario,
        1,
        &[r#"action="deletion" user="alice""#, r#"approved_by="carol""#],
    )
    .await?;
    scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn namespace_deletion_names_its_user_after_a_restart_and_not_to_another_tenant() -> Result<()> {
    let lab = Lab::for_test().await?;
    let main = Scenario::with_repository(&lab, "audit-home", Some(3)).await?;
    main.kubectl(&format!(
        r#"patch kopiarepo {REPOSITORY} --type=merge -p '{{"spec":{{"onNamespaceDelete":"Delete"}}}}'"#
    ))
    .await?;
    let name = format!("audit-guest-{}", suffix());
    let (guest, members) = tenant(
        &lab,
        &name,
        REPOSITORY,
        &Location::repository(&main.namespace),
        DATA_PVC,
        4,
    )
    .await?;

    lab.records_users(TIMEOUT).await?;
    main.kubectl(&format!(
        "delete namespace {name} --wait=false --as=alice --as-group=system:masters"
    ))
    .await?;
    guest.held(&members).await?;
    expect_lines(&guest, 1, &[r#"user="alice" request="delete" kind="Namespace""#]).await?;

    main.shell(&format!(
        "kubectl -n {OPERATOR_NAMESPACE} rollout restart deployment/holdfast-operator"
    ))
    .await?;
    kill::rolled_out(&lab).await?;
    User::new(&guest)?
        .expect("deletions", 0, &format!("alice deleted namespace {name} at"))
        .await?;
    let held = main
        .repository_condition(conditions::MASS_DELETION_HELD, |c| c.message.contains("4 held"))
        .await?;
    ensure!(!held.message.contains("alice"), "{}", held.message);

    main.approve().await?;
    remove_namespace(&lab, &name).await?;
    expect_lines(
        &guest,
        4,
        &[r#"action="deletion" user="alice""#, r#"deleted_with="namespace "#],
    )
    .await?;
    main.end().await
}

/// If the unreachable webhook stayed enabled, each deletion would wait for its timeout of one second. Only ten would then
/// be pending at a time, which is below the threshold, so none would be held.
#[tokio::test]
#[ignore = "slow, needs cluster, local-cluster"]
async fn wave_is_held_while_the_port_of_the_webhook_drops_packets() -> Result<()> {
    let lab = Lab::for_test().await?;
    let timers =
        kill::operator_environment(&lab, &tier::TIMER_VARIABLES.map(|name| (name.to_owned(), None))).await?;
    let scenario = Scenario::with_repository(&lab, "audit-drop", Some(50)).await?;
    let (_, members) = scenario.seeded("nightly", "Retain", 100).await?;
    lab.records_users(TIMEOUT).await?;

    let pid = leader(&lab)
        .await?
        .process
        .context("the leader is not a local process")?;
    let rule = |action: &str| {
        format!("nsenter --target {pid} --net iptables {action} INPUT -p tcp --dport 9443 -j DROP")
    };
    let user = User::new(&scenario)?;
    scenario.shell(&rule("--insert")).await?;
    let result = async {
        scenario.kubectl("delete kopiasnap --all --wait=false").await?;
        scenario.held(&members).await?;
        eventually("doctor to name the port", || {
            user.expect("doctor", 6, "TCP port 9443")
        })
        .await
    }
    .await;
    scenario.shell(&rule("--delete")).await?;
    result?;
    assert_eq!(scenario.count().await?, 100);
    user.expect(
        "deletions",
        0,
        "while Holdfast's audit webhook received no requests",
    )
    .await?;

    lab.records_users(TIMEOUT).await?;
    eventually("the log to have the gap", || async {
        let log = operator_log(&scenario).await?;
        let (_, later) = log
            .split_once(r#"action="gap" cause="the API server does not reach"#)
            .context("no gap")?;
        ensure!(later.contains(r#"action="gap-end""#), "the gap has no end");
        Ok(())
    })
    .await?;
    ensure!(
        !scenario
            .kubectl(&format!("get {CONFIGURATION} -o yaml"))
            .await?
            .contains("TCP port")
    );
    kill::operator_environment(&lab, &timers).await?;
    scenario.end().await
}

/// Delays every write and dry run by 500 ms, with a mutating webhook that hangs up after that time. Those run before the
/// validating ones. Returns the webhook's configuration.
async fn slow_down_the_api_server(scenario: &Scenario) -> Result<String> {
    let name = &scenario.namespace;
    let job = objects::shell_job(
        name,
        "slow",
        "busybox:1.37",
        &[],
        "exec nc -ll -p 8443 -e /bin/sleep 0.5",
    );
    let metadata = json!({ "name": "slow", "namespace": name, "labels": { "app": "slow" } });
    let mut spec = job["spec"]["template"]["spec"].clone();
    spec["terminationGracePeriodSeconds"] = json!(0);
    scenario
        .lab
        .create(json!({ "apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec }))
        .await?;
    scenario
        .kubectl("wait pod/slow --for=condition=Ready --timeout=2m")
        .await?;
    scenario
        .kubectl("expose pod slow --port=443 --target-port=8443")
        .await?;

    scenario.lab.create(json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "MutatingWebhookConfiguration",
        "metadata": { "name": name },
        "webhooks": [{
            "name": "slow.example.org", "clientConfig": { "service": { "name": "slow", "namespace": name } },
            "failurePolicy": "Ignore", "timeoutSeconds": 2, "admissionReviewVersions": ["v1"], "sideEffects": "None",
            "rules": [{ "apiGroups": ["*"], "apiVersions": ["*"], "operations": ["*"], "resources": ["*/*"] }],
        }],
    }))
    .await?;
    Ok(format!("mutatingwebhookconfiguration/{name}"))
}

/// Only 20 of these deletions fit into a quiet window, so the wave is also held only if slow requests extend that window.
#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn wave_is_held_and_names_its_user_while_the_api_server_is_slow() -> Result<()> {
    let lab = Lab::for_test().await?;
    let timers =
        kill::operator_environment(&lab, &tier::TIMER_VARIABLES.map(|name| (name.to_owned(), None))).await?;
    let scenario = Scenario::with_repository(&lab, "audit-slow", Some(50)).await?;
    let (_, members) = scenario.seeded("nightly", "Retain", 300).await?;
    add_users(&scenario).await?;

    let configuration = slow_down_the_api_server(&scenario).await?;
    let result = async {
        // Lets several probes meet the delay.
        tokio::time::sleep(Duration::from_secs(15)).await;
        let start = Instant::now();
        for some in members.chunks(50) {
            delete_as(&scenario, "alice", some).await?;
        }
        ensure!(
            start.elapsed() >= Duration::from_millis(500) * 300,
            "the requests were not delayed"
        );
        scenario.held(&members).await?;
        scenario
            .repository_condition(conditions::MASS_DELETION_HELD, |c| c.message.contains("300 held"))
            .await
    }
    .await;
    scenario.kubectl(&format!("delete {configuration}")).await?;
    let held = result?;

    ensure!(
        held.message.contains("alice deleted 300 Snapshots"),
        "{}",
        held.message
    );
    expect_lines(
        &scenario,
        300,
        &[r#"action="hold" user="alice""#, "backup_time=20"],
    )
    .await?;
    assert_eq!(scenario.count().await?, 300);
    kill::operator_environment(&lab, &timers).await?;
    scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn operator_cannot_widen_its_webhook() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::bare(&lab, "audit-wide").await?;
    lab.records_users(TIMEOUT).await?;

    let operator = format!(
        "system:serviceaccount:{OPERATOR_NAMESPACE}:{}",
        names::OPERATOR_SERVICE_ACCOUNT
    );
    for (path, value) in [
        ("1/rules/3/resources", json!(["secrets"])),
        ("1/rules/0/apiGroups", json!(["*"])),
        ("1/failurePolicy", json!("Fail")),
        ("0/namespaceSelector", json!({})),
    ] {
        let patch = json!([{ "op": "replace", "path": format!("/webhooks/{path}"), "value": value }]);
        let command = format!("patch {CONFIGURATION} --type=json -p '{patch}' --dry-run=server");
        scenario.kubectl(&command).await?;
        // The group lets kubectl get the object first.
        let as_operator = format!("{command} --as={operator} --as-group=system:masters");
        let refused = format!(
            "{:#}",
            scenario
                .kubectl(&as_operator)
                .await
                .err()
                .context("the request was not refused")?
        );
        ensure!(refused.contains("may match only"), "{path}: {refused}");
    }
    scenario.end().await
}
