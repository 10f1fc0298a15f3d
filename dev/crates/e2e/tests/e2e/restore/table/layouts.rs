//! The ways in which applications use Unix users, each as a Deployment with scripts that write its files.

use holdfast_e2e::objects;
use serde_json::{Value, json};

/// The name of the Deployment, its PVC and its policy.
pub const APP: &str = "app";
/// Prints the checksum of every file. The container `main` runs it when it starts.
pub const CHECKSUMS: &str = "find . -name lost+found -prune -o -type f -exec md5sum {} + | sort";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Layout {
    /// One non-root user with `fsGroup`, under the restricted Pod Security Standard.
    OwnUser,
    /// Root with the default capabilities, on storage without CSI.
    Root,
    /// Root, which can write only to its own files.
    RootWithoutCapabilities,
    /// Starts as root and writes as user 999, as PostgreSQL's image does.
    DropsRoot,
    /// Containers of the users 0, 1000 and 1883.
    SeveralUsers,
}

impl Layout {
    /// The name and user of each container. Each writes to the directory of its name, and `main` can read all files.
    pub fn containers(self) -> &'static [(&'static str, i64)] {
        match self {
            Self::OwnUser => &[("main", objects::APPLICATION)],
            Self::Root | Self::RootWithoutCapabilities | Self::DropsRoot => &[("main", 0)],
            Self::SeveralUsers => &[("main", 0), ("web", 1000), ("broker", 1883)],
        }
    }

    /// Prepares an empty volume. It runs only once, so that it cannot repair a bad restore.
    pub fn install_script(self) -> &'static str {
        match self {
            Self::OwnUser | Self::Root | Self::RootWithoutCapabilities => "mkdir main",
            Self::DropsRoot => "mkdir -p -m 700 main lost+found && chown 999:999 main",
            Self::SeveralUsers => "mkdir main web broker && chown 1000:1000 web && chown 1883:1883 broker",
        }
    }

    /// The shell with which the application writes.
    pub fn shell(self) -> &'static str {
        if self == Self::DropsRoot {
            "nsenter -S 999 -G 999 sh"
        } else {
            "sh"
        }
    }

    /// Whether a backup that does not run as root can read the application's private files.
    pub fn has_one_non_root_writer(self) -> bool {
        matches!(self, Self::OwnUser | Self::DropsRoot)
    }

    /// The PVC, whose size is not the default of a restore.
    pub fn pvc(self, namespace: &str) -> Value {
        let mut pvc = objects::pvc(namespace, APP);
        pvc["spec"]["resources"]["requests"]["storage"] = json!("2Gi");
        let class = if self == Self::Root {
            "holdfast-hostpath-wait"
        } else {
            objects::csi_class()
        };
        pvc["spec"]["storageClassName"] = json!(class);
        pvc
    }

    pub fn deployment(self, namespace: &str, image: &str) -> Value {
        let container = |&(name, user): &(&str, i64)| {
            let mut security = match self {
                Self::OwnUser | Self::RootWithoutCapabilities => objects::container_security(),
                Self::Root | Self::DropsRoot | Self::SeveralUsers => json!({}),
            };
            security["runAsUser"] = json!(user);
            security["runAsGroup"] = json!(user);
            json!({
                "name": name, "image": image, "imagePullPolicy": "IfNotPresent", "securityContext": security,
                "command": ["sh", "-c", format!("{CHECKSUMS}; exec sleep 7200")],
                "workingDir": "/data", "volumeMounts": [{ "name": "data", "mountPath": "/data" }],
            })
        };
        let labels = json!({ "app": APP });
        json!({
            "apiVersion": "apps/v1", "kind": "Deployment", "metadata": { "name": APP, "namespace": namespace },
            "spec": { "selector": { "matchLabels": labels }, "template": { "metadata": { "labels": labels }, "spec": {
                "terminationGracePeriodSeconds": 1,
                "securityContext": (self == Self::OwnUser).then(|| objects::pod_security(objects::APPLICATION)),
                "containers": self.containers().iter().map(container).collect::<Vec<_>>(),
                "volumes": [{ "name": "data", "persistentVolumeClaim": { "claimName": APP } }],
            } } },
        })
    }
}
