//! Tests how StorageClasses and VolumeSnapshotClasses of real drivers are judged.

use holdfast_api::drivers::{DRIVERS, Fact, names_directory_after_pvc, shared_directory, snapshot_class};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt as _;
use kube::core::DynamicObject;
use serde_json::{Value, from_value, json};

const NFS: &str = "nfs.csi.k8s.io";
const LOCAL: &str = "rancher.io/local-path";
const SUBDIR: &str = "k8s-sigs.io/nfs-subdir-external-provisioner";
const RENAMED: &str = "example.com/nas";
const LONGHORN: &str = "driver.longhorn.io";

/// `shared`, `named` or `unique`.
fn judge(provisioner: &str, parameters: Value) -> &'static str {
    let class =
        json!({ "metadata": { "name": "nas" }, "provisioner": provisioner, "parameters": parameters });
    let class: StorageClass = from_value(class).unwrap();
    match (shared_directory(&class), names_directory_after_pvc(&class)) {
        (Some(cause), is_named) => {
            let mut keys = class.parameters.iter().flatten();
            assert!(keys.any(|(key, _)| cause.contains(&format!("parameter {key},"))));
            assert!(cause.starts_with("StorageClass nas ") && !is_named);
            "shared"
        }
        (None, true) => "named",
        (None, false) => "unique",
    }
}

#[test]
fn template_is_safe_only_with_a_name_in_the_syntax_of_its_driver() {
    #[rustfmt::skip]
    let cases = [
        (NFS, "share", "/export", "unique"),
        (NFS, "subDir", "", "unique"),
        (NFS, "subDir", "apps", "shared"),
        (NFS, "subDir", "${pvc.metadata.namespace}", "shared"),
        (NFS, "SUBDIR", "${pvc.metadata.namespace}", "shared"),
        (NFS, "subDir", "${.PVC.name}", "shared"),
        (NFS, "subdir", "${pvc.metadata.namespace}/${pvc.metadata.name}", "named"),
        (NFS, "subDir", "${pvc.metadata.name}-${pv.metadata.name}", "unique"),
        ("smb.csi.k8s.io", "subDir", "${pvc.metadata.namespace}", "shared"),
        ("nas.csi.example.com", "subDir", "${pvc.metadata.namespace}", "shared"),
        (LOCAL, "pathPattern", "", "shared"),
        (LOCAL, "pathPattern", "{{ .PVC.Namespace }}", "shared"),
        (LOCAL, "pathPattern", r#"{{ .PVC.Namespace }}/{{ index .PVC.Annotations "path" }}"#, "shared"),
        (LOCAL, "pathPattern", "{{ .PVC.Namespace }}/.PVC.Name", "shared"),
        (LOCAL, "pathPattern", "{{ slice .PVC.Name 0 4 }}", "shared"),
        (LOCAL, "pathPattern", r#"{{ printf "%.8s" .PVC.Name }}"#, "shared"),
        (LOCAL, "pathPattern", r#"{{ if eq .PVC.Name "a" }}a{{ else }}b{{ end }}"#, "shared"),
        (LOCAL, "pathPattern", "${.PVC.name}", "shared"),
        (LOCAL, "pathPattern", "{{ .PVC.Namespace }}/{{ .PVC.Name }}/", "named"),
        (LOCAL, "pathPattern", r#"{{- printf "%s-%s" .PVC.Namespace $.PVC.Name -}}"#, "named"),
        (LOCAL, "pathPattern", "{{.PVC.Name}}/{{.PVName}}", "unique"),
        (LOCAL, "pathpattern", "ignored", "unique"),
        (LOCAL, "subDir", "ignored", "unique"),
        (SUBDIR, "pathPattern", "", "unique"),
        (SUBDIR, "pathPattern", "${.PVC.namespace}/${.PVC.annotations.nfs.io/storage-path}", "shared"),
        (SUBDIR, "pathPattern", "{{ .PVC.Name }}", "shared"),
        (SUBDIR, "pathPattern", "${.PVC.namespace}-${.PVC.name}", "named"),
        (RENAMED, "pathPattern", "${.PVC.namespace}", "shared"),
        (RENAMED, "pathPattern", "${.pvc.name}", "shared"),
        (RENAMED, "pathPattern", "${.PVC.name}", "named"),
        (RENAMED, "pathPattern", "{{ .PVName }}", "unique"),
        (RENAMED, "shareName", "parent", "unique"),
        ("csi.juicefs.com", "pathPattern", "${.pvc.namespace}", "shared"),
        ("csi.juicefs.com", "pathPattern", "${.pvc.namespace}-${.pvc.name}", "named"),
        ("file.csi.azure.com", "sharename", "team", "shared"),
        ("file.csi.azure.com", "shareNamePrefix", "team", "unique"),
        ("blob.csi.azure.com", "containerName", "team", "shared"),
    ];
    for (provisioner, key, template, expected) in cases {
        let found = judge(provisioner, json!({ key: template }));
        assert_eq!(found, expected, "{provisioner} with {key}: {template}");
    }
}

#[test]
fn efs_appends_a_unique_suffix_unless_told_otherwise() {
    for (template, ensure, expected) in [
        ("${.PVC.namespace}", None, "unique"),
        ("${.PVC.namespace}", Some("true"), "unique"),
        ("${.PVC.namespace}", Some("False"), "shared"),
        ("", Some("false"), "shared"),
        ("${.PVC.name}", Some("false"), "named"),
        ("${.PV.name}", Some("false"), "unique"),
    ] {
        let mut parameters = json!({ "subPathPattern": template });
        if let Some(value) = ensure {
            parameters["ensureUniqueDirectory"] = json!(value);
        }
        assert_eq!(judge("efs.csi.aws.com", parameters), expected, "{template}");
    }
}

#[test]
fn template_is_the_first_fact_of_its_row() {
    let mut later = DRIVERS.iter().flat_map(|driver| driver.facts.iter().skip(1));
    assert!(!later.any(|fact| matches!(fact, Fact::Directory(..))));
}

#[test]
fn snapshot_class_is_the_only_or_default_one_that_takes_plain_snapshots() {
    // A name starts with its `type`, and a default class's ends in `*`.
    for (driver, names, wanted, expected) in [
        ("csi", &[][..], None, None),
        ("csi", &["bak"], None, Some("bak")),
        ("csi", &["bak", "snap"], None, None),
        ("csi", &["bak*", "snap"], None, Some("bak*")),
        ("csi", &["bak*", "snap*"], None, None),
        ("csi", &["bak*"], Some("foreign"), None),
        (LONGHORN, &["bak"], None, Some("bak")),
        (LONGHORN, &["bak-1", "bak*"], None, Some("bak*")),
        (LONGHORN, &["bak", "snap"], None, Some("snap")),
        (LONGHORN, &["bak*", "snap-1", "snap-2"], None, Some("snap-1")),
        (LONGHORN, &["bak", "snap-1", "snap*"], None, Some("snap*")),
        (LONGHORN, &["bak", "snap*"], Some("bak"), Some("bak")),
    ] {
        let class = |name: &str, driver: &str| -> DynamicObject {
            let default =
                json!({ "snapshot.storage.kubernetes.io/is-default-class": name.ends_with('*').to_string() });
            let parameters = json!({ "type": name.split(['-', '*']).next() });
            let metadata = json!({ "name": name, "annotations": default });
            from_value(json!({ "metadata": metadata, "driver": driver, "parameters": parameters })).unwrap()
        };
        let mut all = vec![class("foreign", "other")];
        all.extend(names.iter().map(|name| class(name, driver)));

        let chosen = snapshot_class(&all, driver, wanted).map(|class| class.name_any());
        assert_eq!(chosen.ok().as_deref(), expected, "{driver} {names:?}");
    }
}
