use super::capabilities::{CapabilitiesReport, Strategy, table};
use super::read::Cluster;
use super::report::{UsageSource, report};
use super::{permissions, render, write_off};
use crate::backups::quota::quota;
use crate::diagnosis::inventory::tests::condition;
use crate::fixtures::snapshot;
use crate::terminal::output::Output;
use crate::terminal::style::Style;
use holdfast_api::ledger::{Artifact, BackupStore};
use holdfast_api::names;
use holdfast_quota_core::Ledger;
use holdfast_quota_core::convert;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ResourceQuota;
use serde_json::{Value, json};
use std::collections::BTreeSet;

const MIB: i64 = 1 << 20;

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap()
}

fn artifact(name: &str, namespace: &str, state: &str, reason: &str, bytes: Option<i64>) -> Artifact {
    let mut value = json!({
        "apiVersion": "ledger.backups.cozystack.io/v1alpha1", "kind": "Artifact",
        "metadata": { "name": name, "resourceVersion": "7" },
        "spec": {
            "namespace": namespace,
            "strategy": { "apiGroup": names::STRATEGY_GROUP, "kind": "Etcd" },
            "baseUri": "s3://shared", "key": format!("{namespace}/{name}"),
            "applicationRef": { "kind": "Etcd", "name": "control" },
        },
        "status": {
            "state": state, "reason": reason,
            "sizeSource": if bytes.is_some() { "measured" } else { "unknown" },
            "capabilities": {},
            "listing": { "store": "shared", "lastStartedAt": "2026-01-02T00:00:00Z", "consecutiveMisses": 2 },
            "times": { "recordedAt": "2026-01-01T00:00:00Z" },
            "backups": if state == "Attributed" { json!([{ "uid": "u", "name": "b" }]) } else { json!([]) },
        },
    });
    if let Some(bytes) = bytes {
        value["status"]["sizeBytes"] = json!(bytes);
    }
    serde_json::from_value(value).unwrap()
}

fn ledger(artifacts: &[Artifact]) -> Ledger {
    Ledger::of(artifacts.iter().map(convert::record))
}

fn resource_quota(hard: Value, used: Value, breakdown: Option<&str>) -> ResourceQuota {
    let mut value = json!({
        "metadata": { "name": "cap", "namespace": "tenant-a" },
        "spec": { "hard": hard }, "status": { "used": used },
    });
    if let Some(breakdown) = breakdown {
        value["metadata"]["annotations"] = json!({ names::BREAKDOWN: breakdown });
    }
    serde_json::from_value(value).unwrap()
}

fn records() -> Vec<Artifact> {
    vec![
        artifact(
            "etcd-1",
            "tenant-a",
            "Attributed",
            "ReferencedByBackup",
            Some(10 * MIB),
        ),
        artifact(
            "etcd-2",
            "tenant-a",
            "Retained",
            "RetainedByDriver",
            Some(30 * MIB),
        ),
        artifact("etcd-3", "tenant-a", "Retained", "RetainedByDriver", None),
        artifact("etcd-4", "tenant-a", "Released", "NoLongerListed", Some(99 * MIB)),
        artifact(
            "etcd-5",
            "tenant-a-gone",
            "Retained",
            "RetainedByDriver",
            Some(5 * MIB),
        ),
        artifact("etcd-6", "elsewhere", "Retained", "PurgeFailed", Some(MIB)),
    ]
}

fn cluster() -> Cluster {
    let quotas = [resource_quota(
        json!({ names::QUOTA_SIZE: "40Mi", names::QUOTA_COUNT: "9", "pods": "3" }),
        json!({ names::QUOTA_SIZE: "45Mi", names::QUOTA_COUNT: "4" }),
        None,
    )];
    let store: BackupStore = serde_json::from_value(json!({
        "apiVersion": "ledger.backups.cozystack.io/v1alpha1", "kind": "BackupStore",
        "metadata": { "name": "shared" },
        "spec": {
            "bucket": "shared", "endpoint": "http://s3", "credentials": { "name": "keys" },
            "layout": { "path": "{namespace}/{artifact...}" },
        },
        "status": {
            "lastCompleteListing": {
                "startedAt": "2026-01-02T00:00:00Z", "completedAt": "2026-01-02T00:00:01Z",
                "objects": 1, "bytes": 7,
            },
            "unaccounted": [{ "namespace": "tenant-a", "objects": 1, "bytes": 7 }],
        },
    }))
    .unwrap();
    Cluster {
        ledger: Some(ledger(&records())),
        quotas: quotas.iter().filter_map(quota).collect(),
        live: Some(BTreeSet::from(["tenant-a".to_owned(), "elsewhere".to_owned()])),
        stores: Some(vec![store]),
        ..Cluster::default()
    }
}

#[test]
fn namespace_report_has_breakdown_limits_and_inherited_usage() {
    let report = report(&cluster(), Some("tenant-a"));
    let [entry] = report.namespaces.as_slice() else {
        panic!("{:?}", report.namespaces);
    };
    assert_eq!(entry.source, UsageSource::Ledger);
    assert_eq!(entry.used_bytes, 45 * MIB);
    assert_eq!(entry.used_count, 4);
    assert_eq!((entry.hard_bytes, entry.hard_count), (Some(40 * MIB), Some(9)));
    assert_eq!(entry.parts.attributed, 10 * MIB);
    assert_eq!(entry.parts.retained, 35 * MIB);
    assert_eq!(entry.parts.stranded, 5 * MIB);
    assert_eq!(entry.parts.unreported, 1);
    assert_eq!(entry.parts.unaccounted, Some(7));
    let largest: Vec<&str> = entry.largest.iter().map(|item| item.name.as_str()).collect();
    assert_eq!(largest, ["etcd-2", "etcd-1", "etcd-5", "etcd-3"]);
    let text = render::text(&report, Some("tenant-a"), Output::Wide, at(0), Style::PLAIN);
    for part in [
        "45.0 MiB",
        "The limit is reached",
        "ask an administrator to delete old data",
    ] {
        assert!(text.contains(part), "{part} is not in {text}");
    }
    assert!(!text.contains('\u{1b}'), "{text}");
}

#[test]
fn details_fit_100_columns_and_leave_the_breakdown_to_wide() {
    let long = format!("tenant-{}", "x".repeat(56));
    let mut all = records();
    for n in 0..3 {
        all.push(artifact(
            &format!("foundationdb-{n:016}"),
            &long,
            "Retained",
            "RetainedByDriver",
            Some(1023 * MIB),
        ));
    }
    let mut cluster = Cluster {
        ledger: Some(ledger(&all)),
        notes: vec!["a note ".repeat(30)],
        ..cluster()
    };
    cluster.stores.as_mut().unwrap()[0]
        .status
        .as_mut()
        .unwrap()
        .last_error = Some("an error ".repeat(30));
    for only in [None, Some("tenant-a"), Some(&*long)] {
        let text = render::text(&report(&cluster, only), only, Output::Table, at(0), Style::PLAIN);
        let text = crate::terminal::wrap::to_width(&text, 100);
        // As in kubectl, a row of the main table stays on one line.
        let mut below = text.lines().skip_while(|line| !line.is_empty());
        assert!(below.all(|line| line.chars().count() <= 100), "{text}");
        assert_eq!(text.contains("Etcd/control"), only.is_some(), "{text}");
        assert!(
            text.contains("LIMIT") && !text.contains("RETAINED") && !text.contains("breakdown"),
            "{text}"
        );
    }
}

#[test]
fn namespace_omitted_from_store_status_is_unknown_not_zero() {
    let mut cluster = cluster();
    let store = &mut cluster.stores.as_mut().unwrap()[0];
    store.status.as_mut().unwrap().unaccounted_other = Some(holdfast_api::ledger::UnaccountedOther {
        objects: 3,
        bytes: 30,
    });
    let report = report(&cluster, None);
    let of = |name: &str| {
        let entry = report
            .namespaces
            .iter()
            .find(|entry| entry.namespace == name)
            .unwrap();
        entry.parts.unaccounted
    };
    assert_eq!((of("tenant-a"), of("elsewhere")), (Some(7), None));
    assert_eq!(
        report.stores[0].unaccounted, 37,
        "the total includes omitted namespaces"
    );
    let json: Value = serde_json::to_value(&report).unwrap();
    assert!(json["namespaces"][0]["unaccounted"].is_null(), "{json}");
    let text = render::text(
        &super::report::report(&cluster, Some("elsewhere")),
        Some("elsewhere"),
        Output::Wide,
        at(0),
        Style::PLAIN,
    );
    assert!(text.contains("not measured"), "{text}");
    assert!(text.contains("Backups of PVCs are counted only after"), "{text}");
}

#[test]
fn all_namespaces_report_includes_stores() {
    let report = report(&cluster(), None);
    let names: Vec<&str> = report
        .namespaces
        .iter()
        .map(|entry| entry.namespace.as_str())
        .collect();
    assert_eq!(names, ["elsewhere", "tenant-a", "tenant-a-gone"]);
    let text = render::text(&report, None, Output::Wide, at(0), Style::PLAIN);
    assert!(text.contains("tenant-a-gone (no such namespace)"), "{text}");
    assert!(text.contains("STORE"), "{text}");
    let json: Value = serde_json::to_value(&report).unwrap();
    assert_eq!(json["namespaces"][1]["retained"], 35 * MIB);
}

#[test]
fn user_without_artifact_access_sees_published_usage() {
    let breakdown = r#"{"attributed":10,"retained":20,"pendingPurge":5,"unreported":2,"unaccounted":1,
        "consumers":[{"name":"Postgres/shop","bytes":30,"count":4}]}"#;
    let published = resource_quota(
        json!({ names::QUOTA_SIZE: "40" }),
        json!({ names::QUOTA_SIZE: "30" }),
        Some(breakdown),
    );
    let cluster = Cluster {
        quotas: vec![quota(&published).unwrap()],
        ..Cluster::default()
    };
    let report = report(&cluster, Some("tenant-a"));
    let entry = &report.namespaces[0];
    assert_eq!(entry.source, UsageSource::Breakdown);
    assert_eq!((entry.used_bytes, entry.hard_bytes), (30, Some(40)));
    assert_eq!((entry.parts.retained, entry.parts.unreported), (20, 2));
    assert!(
        render::text(&report, Some("tenant-a"), Output::Table, at(0), Style::PLAIN).contains("Postgres/shop")
    );
    assert!(entry.largest.is_empty());
}

#[test]
fn tenant_sees_whether_the_limit_is_enforced() {
    for (enforced, expected) in [
        (true, ["Limits are enforced", "do not run"]),
        (false, ["Limits are not enforced", "Backups still run"]),
    ] {
        let published = holdfast_quota_core::publish::Published {
            enforced,
            ..Default::default()
        };
        let full = json!({ names::QUOTA_COUNT: "2" });
        let object = resource_quota(full.clone(), full, Some(&published.breakdown()));
        let cluster = Cluster {
            quotas: vec![quota(&object).unwrap()],
            ..Cluster::default()
        };
        let only = Some("tenant-a");
        let text = render::text(&report(&cluster, only), only, Output::Table, at(0), Style::PLAIN);
        assert!(expected.iter().all(|part| text.contains(part)), "{text}");
    }
}

#[test]
fn limit_is_not_reached_while_admission_lets_backups_run() {
    let waiting = snapshot("waiting", |s| {
        s["metadata"]["namespace"] = json!("tenant-a");
        s["status"] = json!({ "conditions": [condition("Ready", "False", "QuotaExceeded", "")] });
    });
    for (binned, safety, waiting, is_reached) in [
        (12, 0, None, false),
        (3, 3, None, false),
        (5, 0, None, true),
        (12, 0, Some(waiting), true),
    ] {
        let breakdown = json!({ "binned": binned, "safety": safety, "logical": 15, "enforced": true });
        let published = resource_quota(
            json!({ names::QUOTA_SIZE: "10" }),
            json!({ names::QUOTA_SIZE: "15" }),
            Some(&breakdown.to_string()),
        );
        let cluster = Cluster {
            quotas: vec![quota(&published).unwrap()],
            snapshots: waiting.into_iter().collect(),
            ..Cluster::default()
        };

        let only = Some("tenant-a");
        let text = render::text(&report(&cluster, only), only, Output::Table, at(0), Style::PLAIN);
        assert_eq!(text.contains("do not run"), is_reached, "{text}");
        assert_eq!(text.contains("Backups of PVCs still run"), !is_reached, "{text}");
    }
}

#[test]
fn deleted_backup_is_explained_before_any_advice_to_delete_more() {
    let advice = report(&cluster(), Some("tenant-a")).namespaces.remove(0).advice;

    assert!(advice[0].text.contains("until two listings"), "{advice:?}");
    assert!(
        advice[1].text.contains("kubectl annotate backupstore"),
        "{advice:?}"
    );
    assert!(!advice[0].is_command && advice[1].is_command, "{advice:?}");
}

fn advice(cluster: &Cluster) -> String {
    json!(report(cluster, Some("tenant-a")).namespaces[0].advice).to_string()
}

#[test]
fn no_listing_is_promised_without_a_backup_store() {
    let cluster = Cluster {
        stores: Some(Vec::new()),
        ..cluster()
    };
    let advice = advice(&cluster);

    assert!(
        advice.contains("no BackupStore") && !advice.contains("hours"),
        "{advice}"
    );
}

#[test]
fn deleted_run_of_an_undeclared_driver_names_strategy_kinds() {
    let mut stuck = json!(artifact(
        "job-1",
        "tenant-a",
        "Retained",
        "NoBackupRecorded",
        Some(40 * MIB)
    ));
    stuck["spec"]["strategy"]["kind"] = json!("Job");
    stuck["spec"]["baseUri"] = json!("job://tenant-a");
    stuck["status"]["listing"].take();
    let mut cluster = Cluster {
        ledger: Some(ledger(&[serde_json::from_value(stuck).unwrap()])),
        ..cluster()
    };
    for part in [
        "spec.layout.strategyKinds",
        "names: Job.",
        "kubectl edit backupstore shared",
    ] {
        assert!(advice(&cluster).contains(part), "{}", advice(&cluster));
    }
    cluster.stores.as_mut().unwrap()[0].spec.layout.strategy_kinds = vec!["Job".to_owned()];
    assert!(!advice(&cluster).contains("strategyKinds"));
    cluster.ledger = None;
    assert!(
        advice(&cluster).contains("strategyKinds"),
        "a tenant is told what to ask for"
    );
}

#[test]
fn unpublished_usage_is_unknown_not_zero() {
    let fresh = resource_quota(json!({ names::QUOTA_SIZE: "40" }), json!({}), None);
    let cluster = Cluster {
        quotas: vec![quota(&fresh).unwrap()],
        ..Cluster::default()
    };
    let report = report(&cluster, Some("tenant-a"));
    assert_eq!(report.namespaces[0].source, UsageSource::Unknown);
    let text = render::text(&report, Some("tenant-a"), Output::Wide, at(0), Style::PLAIN);
    assert!(text.contains("No backup usage has been published"), "{text}");
    assert!(text.contains('?'), "{text}");
}

#[test]
fn misconfigured_keys_produce_warnings() {
    let misconfigured = resource_quota(
        json!({ format!("requests.{}", names::QUOTA_SIZE): "40" }),
        json!({}),
        None,
    );
    assert!(quota(&resource_quota(json!({ "pods": "3" }), json!({}), None)).is_none());
    let cluster = Cluster {
        ledger: Some(Ledger::default()),
        quotas: vec![quota(&misconfigured).unwrap()],
        ..Cluster::default()
    };
    let report = report(&cluster, None);
    assert_eq!(report.namespaces[0].warnings.len(), 1);
    assert!(render::text(&report, None, Output::Wide, at(0), Style::PLAIN).contains("warning: tenant-a:"));
}

#[test]
fn write_off_accepts_only_unreferenced_artifacts() {
    let all = ledger(&records());
    let prompt = |names: &[&str]| {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        write_off::plan(&all, &names, "ada", at(9))
    };
    let plan = prompt(&["etcd-2", "etcd-2", "etcd-3", "etcd-4"]);
    assert!(plan.rejected.is_empty(), "{:?}", plan.rejected);
    assert_eq!(plan.write.len(), 2);
    assert_eq!(plan.already, ["etcd-4"]);
    let prompt_text = write_off::prompt_text(&plan.write);
    for part in [
        "2 quota records",
        "30.0 MiB and 1 of unknown size",
        "tenant-a",
        "not deleted",
    ] {
        assert!(prompt_text.contains(part), "{prompt_text}");
    }
    let plan = prompt(&["etcd-1", "etcd-9"]);
    assert!(plan.write.is_empty());
    assert!(
        plan.rejected[0].contains("delete the Backup first"),
        "{:?}",
        plan.rejected
    );
    assert!(
        plan.rejected[1].contains("quota record etcd-9 not found"),
        "{:?}",
        plan.rejected
    );
}

#[test]
fn write_off_patches_exactly_five_status_fields() {
    let before = records()[1].clone();
    let all = ledger(std::slice::from_ref(&before));
    let plan = write_off::plan(&all, &["etcd-2".to_owned()], "ada", at(9));
    let status = before.status.unwrap();
    let after = write_off::written_off_status(&status, &plan.write[0]);
    let patch = holdfast_api::diff::merge_patch(&status, &after).unwrap();
    assert_eq!(
        patch,
        json!({
            "state": "WrittenOff", "reason": "WrittenOff", "writtenOffBy": "ada",
            "message": "an administrator excluded this data from the quota",
            "times": { "releasedAt": "1970-01-01T00:00:09Z" },
        })
    );
}

#[test]
fn missing_permission_error_names_verb_resource_and_role() {
    let permission = permissions::Permission {
        verb: "patch",
        plural: "artifacts",
        subresource: Some("status"),
    };
    let text = permissions::missing("write off the quota record", "etcd-2", permission);
    assert!(
        text.contains("the verb patch on artifacts.ledger.backups.cozystack.io/status etcd-2"),
        "{text}"
    );
    assert!(text.contains("--clusterrole=holdfast-accountant"), "{text}");
}

#[test]
fn capabilities_report_shows_origin_and_errors() {
    let found = CapabilitiesReport {
        strategies: vec![
            Strategy::of(names::STRATEGY_GROUP, "Etcd", Some("daily"), None),
            Strategy::of(
                names::STRATEGY_GROUP,
                "Etcd",
                Some("good"),
                Some(r#"{"deletesData":true}"#),
            ),
            Strategy::of(
                names::STRATEGY_GROUP,
                "Etcd",
                Some("bad"),
                Some(r#"{"deletesData":"always"}"#),
            ),
            Strategy::of("example.org", "Mine", None, None),
        ],
        notes: Vec::new(),
    };
    let values: Vec<(bool, &str)> = found
        .strategies
        .iter()
        .map(|entry| (entry.capabilities.deletes_data, entry.source))
        .collect();
    assert_eq!(
        values,
        [
            (false, "builtIn"),
            (true, "annotation"),
            (false, "builtIn"),
            (false, "unknown")
        ]
    );
    let text = table(&found, Style::PLAIN);
    assert!(
        text.contains(
            "error: Etcd bad: ignoring invalid annotation ledger.backups.cozystack.io/capabilities"
        ),
        "{text}"
    );
    let json: Value = serde_json::to_value(&found).unwrap();
    assert_eq!(json["strategies"][1]["deletesData"], true);
}

#[test]
fn report_of_child_tenant_shows_the_limit_that_it_shares() {
    let key = "limits.backups.cozystack.io/size";
    let mut parent = resource_quota(json!({ key: "40" }), json!({ key: "30" }), Some("{}"));
    let mut child = resource_quota(json!({ "pods": "3" }), json!({}), None);
    parent.metadata.name = Some("tenant-quota".to_owned());
    child.metadata.name = Some("tenant-quota".to_owned());
    child.metadata.namespace = Some("tenant-a-dev".to_owned());
    let cluster = Cluster {
        quotas: [parent, child].iter().filter_map(quota).collect(),
        ..Cluster::default()
    };
    let all = report(&cluster, Some("tenant-a-dev")).namespaces;
    assert_eq!((all[0].used_bytes, all[0].hard_bytes), (30, Some(40)));
    assert!(all[0].warnings.is_empty());
    assert_eq!(all[1].shares_limits_of, ["tenant-a"]);
}

#[test]
fn child_tenant_that_cannot_read_its_parent_is_not_told_that_it_has_no_limit() {
    let cluster = Cluster {
        hidden_ancestors: vec!["tenant-a".to_owned()],
        ..Cluster::default()
    };
    let only = Some("tenant-a-dev");
    let text = render::text(&report(&cluster, only), only, Output::Wide, at(0), Style::PLAIN);
    assert!(
        text.contains("shares any backup limit of tenant-a") && !text.contains("no backup limit"),
        "{text}"
    );
}

#[test]
fn unaccounted_is_unknown_before_first_listing() {
    let mut cluster = cluster();
    cluster.stores.as_mut().unwrap()[0].status = Some(Default::default());
    assert_eq!(
        report(&cluster, Some("tenant-a")).namespaces[0].parts.unaccounted,
        None
    );
}

#[test]
fn write_off_selectors_match_unreferenced_backups_of_the_namespace() {
    #[derive(clap::Parser)]
    struct Command {
        #[command(flatten)]
        args: write_off::Args,
    }
    let now: Timestamp = "2026-01-03T00:00:00Z".parse().unwrap();
    let select = |line: &str| {
        let command = <Command as clap::Parser>::try_parse_from(
            ["write-off"].into_iter().chain(line.split_whitespace()),
        )
        .ok()?;
        Some(command.args.names(&ledger(&records()), "tenant-a", now).join(","))
    };
    for (line, expected) in [
        ("--all", Some("etcd-2,etcd-3")),
        (
            "--application control --strategy Etcd --older-than 47h",
            Some("etcd-2,etcd-3"),
        ),
        ("--application other", Some("")),
        ("--strategy CNPG", Some("")),
        ("--older-than 49h", Some("")),
        ("etcd-6", Some("etcd-6")),
        ("etcd-6 --all", None),
        ("", None),
        ("--yes", None),
    ] {
        assert_eq!(select(line).as_deref(), expected, "{line}");
    }
}
