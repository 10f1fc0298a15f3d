//! What Holdfast knows about storage drivers. `cargo xtask generate` writes the table to `docs/sources.md`.

use crate::names;
use crate::policy::CopyMethod;
use Fact::*;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt as _;
use kube::core::DynamicObject;

/// The PVC annotations that choose a kind of volume, and never a directory. `volumeType` is local-path's.
pub const VOLUME_KIND_ANNOTATIONS: &[&str] = &["volumeType"];
const DEFAULT_CLASS: &str = "storageclass.kubernetes.io/is-default-class";
const DEFAULT_SNAPSHOT_CLASS: &str = "snapshot.storage.kubernetes.io/is-default-class";

/// A row of [`DRIVERS`].
pub struct Driver {
    /// The driver's usual name.
    pub name: &'static str,
    /// Text in the provisioner's name, to which installers often add a prefix.
    provisioners: &'static [&'static str],
    /// What the code acts on. A template comes first.
    pub facts: &'static [Fact],
    /// Markdown for the guide.
    pub advice: &'static str,
    /// Where the driver's code or documentation says so.
    pub source: &'static str,
}

/// A way in which a driver differs from block storage with snapshots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fact {
    /// This StorageClass parameter is a template for a volume's directory. Then come the tokens for the PVC's name, and
    /// those that are unique to a volume. A token without `$` is a field in a Go template.
    Directory(&'static str, &'static [&'static str], &'static [&'static str]),
    /// Installers choose the provisioner's name, so the template is also recognized under an unknown name.
    AnyName,
    /// The case of a parameter's name does not matter.
    IgnoresCase,
    /// An empty template means the parent of all volumes, not the default.
    EmptyIsRoot,
    /// The directory gets a unique suffix unless this StorageClass parameter is false.
    UniqueUnless(&'static str),
    /// This method copies the files of the live volume one by one, so its result is no point in time.
    FileByFile(CopyMethod),
    /// Only a VolumeSnapshotClass with this parameter and value takes a plain snapshot.
    SnapshotClassNeeds(&'static str, &'static str),
    /// A snapshot can be restored only if the StorageClass has this parameter and value.
    RestoreNeeds(&'static str, &'static str),
    /// The gRPC code `ResourceExhausted` means that the driver is busy with other copies, not that it lacks space.
    QueuesCopies,
}

const CSI_PVC: &[&str] = &["${pvc.metadata.name}"];
const CSI_PV: &[&str] = &["${pv.metadata.name}"];
const SNAPSHOT_BY_FILE: Fact = FileByFile(CopyMethod::Snapshot);
const CLONE_BY_FILE: Fact = FileByFile(CopyMethod::Clone);

/// The known drivers.
#[rustfmt::skip]
pub const DRIVERS: &[Driver] = &[
    Driver { name: "Amazon EBS, and other volumes that were migrated to CSI", provisioners: &[], facts: &[],
        advice: "`Direct` for a class with a `kubernetes.io/` provisioner, such as `gp2`. Kubernetes cannot copy its volumes",
        source: "kubernetes-csi/external-snapshotter: pkg/common-controller/snapshot_controller.go" },
    Driver { name: "Amazon EFS", provisioners: &["efs.csi.aws.com"],
        facts: &[Directory("subPathPattern", &["${.PVC.name}"], &["${.PV.name}"]), EmptyIsRoot, UniqueUnless("ensureUniqueDirectory")],
        advice: "`Direct`. The driver has no snapshots", source: "kubernetes-sigs/aws-efs-csi-driver: pkg/driver/controller.go" },
    Driver { name: "Azure Blob", provisioners: &["blob.csi.azure.com"], facts: &[Directory("containerName", CSI_PVC, CSI_PV), IgnoresCase, CLONE_BY_FILE],
        advice: "`Direct`. The driver has no snapshots", source: "kubernetes-sigs/blob-csi-driver: pkg/blob/controllerserver.go" },
    Driver { name: "Azure Files", provisioners: &["file.csi.azure.com"], facts: &[Directory("shareName", CSI_PVC, CSI_PV), IgnoresCase, CLONE_BY_FILE],
        advice: "`Snapshot`", source: "kubernetes-sigs/azurefile-csi-driver: pkg/azurefile/controllerserver.go" },
    Driver { name: "CephFS", provisioners: &["cephfs.csi.ceph.com"], facts: &[QueuesCopies],
        advice: "`Snapshot`, with `staging.accessModes: [ReadOnlyMany]`. Otherwise the driver copies all data, and a backup waits while it is busy with other copies",
        source: "ceph/ceph-csi: internal/cephfs/controllerserver.go" },
    Driver { name: "csi-driver-nfs", provisioners: &["nfs.csi.k8s.io"],
        facts: &[Directory("subDir", CSI_PVC, CSI_PV), AnyName, IgnoresCase, SNAPSHOT_BY_FILE, CLONE_BY_FILE],
        advice: "`Direct`. A snapshot is a `tar` archive of the live directory", source: "kubernetes-csi/csi-driver-nfs: pkg/nfs/controllerserver.go" },
    Driver { name: "csi-driver-smb", provisioners: &["smb.csi.k8s.io"], facts: &[Directory("subDir", CSI_PVC, CSI_PV), IgnoresCase, CLONE_BY_FILE],
        advice: "`Direct`. The driver has no snapshots", source: "kubernetes-csi/csi-driver-smb: pkg/smb/controllerserver.go" },
    Driver { name: "democratic-csi", provisioners: &["democratic-csi.nfs-client", "democratic-csi.smb-client", "democratic-csi.local-hostpath"],
        facts: &[SNAPSHOT_BY_FILE, CLONE_BY_FILE],
        advice: "`Snapshot` on ZFS. `Direct` for `nfs-client`, `smb-client` and `local-hostpath`, which alone copy file by file. Holdfast recognizes them by names like `org.democratic-csi.nfs-client`",
        source: "democratic-csi/democratic-csi: src/driver/controller-client-common/index.js" },
    Driver { name: "Hetzner Cloud", provisioners: &[], facts: &[],
        advice: "`Direct`, with `readOnly: false` in the source. The driver has no snapshots, and refuses a second, read-only mount", source: "hetznercloud/csi-driver: internal/volumes/mount.go" },
    Driver { name: "JuiceFS", provisioners: &["juicefs"], facts: &[Directory("pathPattern", &["${.pvc.name}", "${.PVC.name}"], &[]), SNAPSHOT_BY_FILE],
        advice: "`Direct`", source: "juicedata/juicefs-csi-driver: pkg/driver/provisioner.go, pkg/juicefs/mount/builder/job.go" },
    Driver { name: "LINSTOR", provisioners: &[], facts: &[],
        advice: "`Snapshot`. The driver refuses a second, read-only mount", source: "piraeusdatastore/linstor-csi: pkg/client/linstor.go" },
    Driver { name: "local-path", provisioners: &["local-path"], facts: &[Directory("pathPattern", &[".PVC.Name"], &[".PVName", ".PVC.UID"]), AnyName, EmptyIsRoot],
        advice: "`Direct`. It is no CSI driver", source: "rancher/local-path-provisioner: provisioner.go" },
    Driver { name: "Longhorn", provisioners: &["driver.longhorn.io"], facts: &[SnapshotClassNeeds("type", "snap")],
        advice: "`Snapshot`, with a VolumeSnapshotClass that has `type: snap`. Any other class makes a remote backup, and leaves one of the 250 snapshots that a volume may have. A clone copies all data, while hooks keep the application paused",
        source: "longhorn/longhorn-manager: csi/controller_server.go" },
    Driver { name: "nfs-subdir-external-provisioner", provisioners: &["nfs-subdir"], facts: &[Directory("pathPattern", &["${.PVC.name}"], &[]), AnyName],
        advice: "`Direct`. It is no CSI driver", source: "kubernetes-sigs/nfs-subdir-external-provisioner: cmd/nfs-subdir-external-provisioner/provisioner.go" },
    Driver { name: "OpenEBS LVM", provisioners: &["local.csi.openebs.io"], facts: &[RestoreNeeds("thinProvision", "yes")],
        advice: "`Snapshot` with `thinProvision: \"yes\"` and no `snapSize`, because only thin snapshots can be restored. Otherwise `Direct`, which needs `shared: \"yes\"`. Without that, stop the application before a rollback",
        source: "openebs/lvm-localpv: pkg/lvm/mount.go; OpenEBS documentation: Volume Restore" },
    Driver { name: "OpenEBS ZFS", provisioners: &[], facts: &[],
        advice: "`Snapshot`. Stop the application before a rollback, because by default only one pod may mount a volume", source: "openebs/zfs-localpv: pkg/zfs/mount.go" },
    Driver { name: "TopoLVM", provisioners: &[], facts: &[],
        advice: "`Snapshot` for thin volumes. Thick volumes have no snapshots, and need `Direct` with `readOnly: false`, because the driver refuses a second, read-only mount",
        source: "topolvm/topolvm: docs/limitations.md" },
];

/// The driver of a dynamically provisioned PVC. Empty for any other PVC.
#[must_use]
pub fn provisioner(pvc: &PersistentVolumeClaim) -> &str {
    let name = pvc.annotations().get(names::STORAGE_PROVISIONER);
    name.map_or("", String::as_str)
}

/// What is known about the driver with this provisioner name.
#[must_use]
pub fn facts(provisioner: &str) -> &'static [Fact] {
    let is_named = |driver: &&Driver| driver.provisioners.iter().any(|name| provisioner.contains(name));
    DRIVERS.iter().find(is_named).map_or(&[], |driver| driver.facts)
}

/// Whether the PVC's driver copies the live files one by one for this method.
#[must_use]
pub fn is_file_by_file(pvc: &PersistentVolumeClaim, method: CopyMethod) -> bool {
    facts(provisioner(pvc)).contains(&FileByFile(method))
}

/// Why a temporary copy in this class would get no volume or could not be mounted, as a clause.
#[must_use]
pub fn unusable_copy(class: &StorageClass) -> Option<String> {
    let name = class.name_any();
    let mut parameters = class.parameters.iter().flatten();
    for fact in facts(&class.provisioner) {
        if let RestoreNeeds(key, value) = fact
            && !parameters
                .clone()
                .any(|(k, v)| k.eq_ignore_ascii_case(key) && v == value)
        {
            return Some(format!(
                "StorageClass {name} cannot restore a snapshot without `{key}: {value}`"
            ));
        }
    }

    // Kubernetes' CSI provisioner fills in these templates for every driver.
    let (key, _) = parameters.find(|(key, value)| {
        key.ends_with("-secret-name")
            && !key.contains("expand")
            && value.replace("${pvc.namespace}", "").contains("${")
    })?;
    Some(format!(
        "StorageClass {name} needs a Secret for each PVC ({key}), which a temporary copy lacks"
    ))
}

/// What the directory of a new volume is named after, from the least to the most specific.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Naming {
    Shared,
    Pvc,
    Volume,
}

/// The class's template parameter, if it has one, and what it names a directory after.
fn naming(class: &StorageClass) -> Option<(Naming, &str)> {
    let known = facts(&class.provisioner);
    let candidates = DRIVERS.iter().map(|driver| driver.facts);
    let candidates = candidates.filter(|facts| match known {
        [] => facts.contains(&AnyName),
        known => *facts == known,
    });

    // A template has the syntax of one driver, so the others see a constant.
    let templates = class.parameters.iter().flatten().filter_map(|(key, template)| {
        let namings = candidates
            .clone()
            .filter_map(|facts| read(facts, class, key, template));
        Some((namings.max()?, key.as_str()))
    });
    templates.min()
}

/// How a driver with these facts reads a parameter. `None` if that is not its template.
fn read(facts: &[Fact], class: &StorageClass, key: &str, template: &str) -> Option<Naming> {
    let &[Directory(parameter, pvc, unique), ..] = facts else {
        return None;
    };
    if key != parameter && !(facts.contains(&IgnoresCase) && key.eq_ignore_ascii_case(parameter)) {
        return None;
    }

    let is_false = |value: &String| ["0", "f", "false"].contains(&value.to_lowercase().as_str());
    let is_off = |key: &str| {
        class
            .parameters
            .as_ref()
            .and_then(|all| all.get(key))
            .is_some_and(is_false)
    };
    let has_suffix = facts
        .iter()
        .any(|fact| matches!(fact, UniqueUnless(key) if !is_off(key)));
    let is_default = template.is_empty() && !facts.contains(&EmptyIsRoot);
    let has = |tokens: &[&str]| tokens.iter().any(|token| prints(template, token));

    Some(if has_suffix || is_default || has(unique) {
        Naming::Volume
    } else if has(pvc) {
        Naming::Pvc
    } else {
        Naming::Shared
    })
}

/// Whether the template puts the token's whole value into the path.
fn prints(template: &str, token: &str) -> bool {
    if token.starts_with('$') {
        return template.contains(token);
    }

    let mut actions = template
        .split("{{")
        .skip(1)
        .filter_map(|rest| rest.split_once("}}"));
    actions.any(|(action, _)| {
        let mut words = action.split(|c: char| !c.is_alphanumeric() && c != '.');
        // `printf` cuts a value with a verb such as `%.8s`.
        words.clone().any(|word| word == token)
            && !action.contains("%.")
            && !words.any(|word| ["if", "slice", "len"].contains(&word))
    })
}

/// Why Holdfast must create no PVC in this class, as a clause. `None` if the class is not known to be unsafe.
#[must_use]
pub fn shared_directory(class: &StorageClass) -> Option<String> {
    let (_, parameter) = naming(class).filter(|(naming, _)| *naming == Naming::Shared)?;
    Some(format!(
        "StorageClass {} takes each volume's directory from its parameter {parameter}, which can give a new PVC the \
         directory of another PVC",
        class.name_any()
    ))
}

/// Whether a PVC that is re-created in this class gets the directory of the earlier PVC with its name.
#[must_use]
pub fn names_directory_after_pvc(class: &StorageClass) -> bool {
    naming(class).is_some_and(|(naming, _)| naming == Naming::Pvc)
}

/// The class of a new PVC that names none. Kubernetes uses the newest of several defaults.
#[must_use]
pub fn default_class(all: &[StorageClass]) -> Option<&StorageClass> {
    let defaults = all.iter().filter(|class| is_true(*class, DEFAULT_CLASS));
    defaults.max_by_key(|class| class.creation_timestamp())
}

fn is_true(class: &impl kube::Resource, annotation: &str) -> bool {
    class
        .annotations()
        .get(annotation)
        .is_some_and(|value| value == "true")
}

/// The parameter that a VolumeSnapshotClass lacks to take a plain snapshot, as `KEY: VALUE`.
#[must_use]
pub fn missing_parameter(class: &DynamicObject) -> Option<String> {
    facts(class.data["driver"].as_str()?).iter().find_map(|fact| {
        let SnapshotClassNeeds(key, value) = *fact else {
            return None;
        };
        (class.data["parameters"][key] != value).then(|| format!("{key}: {value}"))
    })
}

/// The driver's VolumeSnapshotClass with the `wanted` name, or else its only or default class. A class that takes plain
/// snapshots is preferred to a default that does not.
///
/// # Errors
/// What the driver lacks, such as `no VolumeSnapshotClass`.
pub fn snapshot_class<'a>(
    all: &'a [DynamicObject],
    driver: &str,
    wanted: Option<&str>,
) -> Result<&'a DynamicObject, String> {
    let own = all.iter().filter(|class| class.data["driver"] == driver);
    if let Some(name) = wanted {
        let found = own.clone().find(|class| class.name_any() == name);
        return found.ok_or_else(|| format!("no VolumeSnapshotClass {name}"));
    }

    let (plain, others): (Vec<_>, Vec<_>) = own.clone().partition(|class| missing_parameter(class).is_none());
    let defaults: Vec<_> = own
        .filter(|class| is_true(*class, DEFAULT_SNAPSHOT_CLASS))
        .collect();
    match (&plain[..], &others[..], &defaults[..]) {
        ([], [], _) => Err("no VolumeSnapshotClass".to_owned()),
        ([first, ..], _, [default]) if missing_parameter(default).is_some() => Ok(first),
        ([only], _, _) | ([], [only], _) | (_, _, [only]) => Ok(only),
        _ => Err("no single default VolumeSnapshotClass".to_owned()),
    }
}
