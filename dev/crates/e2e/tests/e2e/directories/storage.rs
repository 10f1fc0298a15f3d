//! StorageClasses whose volumes are directories of this machine, and the provisioners that serve them.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context as _, Result, ensure};
use holdfast_e2e::scenario::remove_namespace;
use holdfast_e2e::{Poll, Scenario, TIMEOUT, objects, restores, until};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::ResourceExt as _;
use kube::api::{Api, ListParams, Patch, PatchParams};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::process::{Child, Command};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Provisioner {
    /// The real local-path provisioner. Holdfast knows its parameter `pathPattern`.
    LocalPath,
    /// The same with `sharedFileSystemPath`, which makes it ignore the selector of a PVC.
    LocalPathOnSharedFileSystem,
    /// The test driver with its parameter `folder`. A volume's handle shows the directory.
    Unknown,
    /// The same with a handle that does not show the directory.
    Opaque,
}

/// How a class chooses the directory of a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Template {
    /// The default of local-path, which has the PV's name.
    Default,
    /// The namespace and the PVC's name.
    Named,
    /// The namespace, so that all its PVCs get one directory.
    Shared,
    /// The namespace, and a value that only an application's PVC has. Any other PVC gets the parent directory.
    Nested,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reclaim {
    Retain,
    Delete,
}

/// A StorageClass with a directory of its own.
pub struct Class {
    pub name: String,
    pub template: Template,
    pub root: PathBuf,
}

/// The classes of one scenario.
pub struct Storage {
    pub scenario: Scenario,
    pub provisioner: Provisioner,
    pub classes: Vec<Class>,
    node: String,
    local_path: Option<Child>,
    root: TempDir,
}

impl Storage {
    /// Creates a class for each of `names`.
    pub async fn start(
        scenario: &Scenario,
        provisioner: Provisioner,
        template: Template,
        reclaim: Reclaim,
        names: &[String],
    ) -> Result<Self> {
        // The node shares this directory with the machine.
        let root = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
        let class = |name| Class {
            name: format!("{}-{name}", scenario.namespace),
            template,
            root: root.path().join(name),
        };
        let node = "get nodes -o jsonpath={.items[0].metadata.name}";
        let mut this = Self {
            scenario: scenario.clone(),
            provisioner,
            classes: names.iter().map(class).collect(),
            node: scenario.kubectl(node).await?,
            local_path: None,
            root,
        };

        for class in &this.classes {
            fs::create_dir(&class.root)?;
            let mut manifest = this.class_manifest(class);
            manifest["apiVersion"] = json!("storage.k8s.io/v1");
            manifest["kind"] = json!("StorageClass");
            manifest["metadata"] = json!({ "name": class.name, "labels": { "test": scenario.namespace } });
            manifest["reclaimPolicy"] = json!(format!("{reclaim:?}"));
            scenario.lab.create(manifest).await?;
        }
        if this.is_local_path() {
            this.local_path = Some(this.start_local_path().await?);
        }
        Ok(this)
    }

    pub fn is_local_path(&self) -> bool {
        match self.provisioner {
            Provisioner::LocalPath | Provisioner::LocalPathOnSharedFileSystem => true,
            Provisioner::Unknown | Provisioner::Opaque => false,
        }
    }

    /// Each scenario runs its own local-path provisioner. This is its name, and that of its namespace.
    fn local_path_name(&self) -> String {
        format!("{}-local-path", self.scenario.namespace)
    }

    fn class_manifest(&self, class: &Class) -> Value {
        if !self.is_local_path() {
            let folder = match class.template {
                Template::Default | Template::Named => "<namespace>/<claim>",
                Template::Shared => "<namespace>",
                Template::Nested => "<namespace>/<app>",
            };
            let opaque = (self.provisioner == Provisioner::Opaque).to_string();
            let parameters = json!({ "share": class.root, "folder": folder, "opaqueHandle": opaque });
            return json!({ "provisioner": "btrfs.holdfast.test", "parameters": parameters });
        }

        let unchecked = |pattern| json!({ "pathPattern": pattern, "allowUnsafePathPattern": "true" });
        let mut parameters = match class.template {
            Template::Default => json!({}),
            Template::Named => json!({ "pathPattern": "{{ .PVC.Namespace }}/{{ .PVC.Name }}/" }),
            Template::Shared => unchecked("{{ .PVC.Namespace }}"),
            Template::Nested => unchecked(r#"{{ .PVC.Namespace }}/{{ index .PVC.Annotations "path" }}"#),
        };
        parameters["nodePath"] = json!(class.root);
        json!({
            // The form of the name that the provisioner's chart chooses.
            "provisioner": format!("cluster.local/{}-provisioner", self.local_path_name()),
            "volumeBindingMode": "WaitForFirstConsumer", "parameters": parameters,
        })
    }

    async fn start_local_path(&self) -> Result<Child> {
        let lab = &self.scenario.lab;
        let namespace = self.local_path_name();
        let paths: Vec<_> = self.classes.iter().map(|class| &class.root).collect();
        let config = if self.provisioner == Provisioner::LocalPathOnSharedFileSystem {
            json!({ "sharedFileSystemPath": self.root.path() })
        } else {
            json!({ "nodePathMap": [{ "node": self.node, "paths": paths }] })
        };
        let helper = json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "helper-pod" },
            "spec": { "containers": [{
                "name": "helper-pod", "image": lab.tools_image, "imagePullPolicy": "IfNotPresent",
                "securityContext": { "runAsUser": 0 },
            }] },
        });
        for object in [
            json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": namespace } }),
            json!({ "apiVersion": "v1", "kind": "ServiceAccount", "metadata": { "name": "helper", "namespace": namespace } }),
            json!({
                "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": "local-path-config", "namespace": namespace },
                "data": {
                    "config.json": config.to_string(), "helperPod.yaml": helper.to_string(),
                    "setup": r#"mkdir -m 0777 -p "$VOL_DIR""#, "teardown": r#"rm -rf "$VOL_DIR""#,
                },
            }),
        ] {
            lab.create(object).await?;
        }

        Command::new("local-path-provisioner")
            .args([
                "start",
                "--service-account-name=helper",
                "--namespace",
                &namespace,
            ])
            .arg(format!(
                "--provisioner-name=cluster.local/{namespace}-provisioner"
            ))
            // The image's default user is not root.
            .arg("--allow-unsafe-helper-pod-template")
            // No flag turns the health server off, or limits it to loopback. It only logs that this port is invalid.
            .arg("--health-port=-1")
            .env("KUBECONFIG", &lab.kubeconfig)
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .context("cannot start the local-path provisioner")
    }

    /// The PVC `app-NAME` of an application. It needs no pod to get a volume, and a nested template gives it the directory `name`.
    pub fn pvc(&self, class: &Class, name: &str) -> Value {
        let mut pvc = objects::pvc(&self.scenario.namespace, &format!("app-{name}"));
        pvc["spec"]["storageClassName"] = json!(class.name);
        if self.is_local_path() {
            pvc["metadata"]["annotations"] =
                json!({ "path": name, "volume.kubernetes.io/selected-node": self.node });
        }
        pvc
    }

    /// Creates a [`Self::pvc`] and writes the file `NAME/page` to it. Returns its directory.
    pub async fn create_with_files(&self, class: &Class, pvc: Value) -> Result<PathBuf> {
        let name = self.scenario.lab.create(pvc).await?.name_any();
        let directory = self.directory(class, &name).await?;
        let page = directory.join(&name).join("page");
        fs::create_dir(directory.join(&name))?;
        fs::write(&page, &name)?;

        let owner = Some(u32::try_from(objects::APPLICATION)?);
        for (path, mode) in [(&directory.join(&name), 0o755), (&page, 0o644)] {
            std::os::unix::fs::chown(path, owner, owner)?;
            fs::set_permissions(path, fs::Permissions::from_mode(mode))?;
        }
        Ok(directory)
    }

    /// Waits until a PVC is bound, and returns its volume.
    pub async fn volume(&self, pvc: &str) -> Result<PersistentVolume> {
        let Scenario { lab, namespace } = &self.scenario;
        let name = restores::claim(lab, namespace, pvc)
            .await?
            .spec
            .and_then(|spec| spec.volume_name);
        Ok(Api::all(lab.client.clone())
            .get(&name.context("the PVC has no volume")?)
            .await?)
    }

    /// Waits until a PVC is bound, and returns its directory.
    pub async fn directory(&self, class: &Class, pvc: &str) -> Result<PathBuf> {
        self.directory_of(class, &self.volume(pvc).await?)
    }

    pub fn directory_of(&self, class: &Class, volume: &PersistentVolume) -> Result<PathBuf> {
        let spec = json!(volume.spec);
        if let Some(path) = spec["hostPath"]["path"]
            .as_str()
            .or(spec["local"]["path"].as_str())
        {
            return Ok(path.into());
        }

        let first_pvc = spec["csi"]["volumeAttributes"]["csi.storage.k8s.io/pvc/name"].as_str();
        let first_pvc = first_pvc.context("the volume has no directory")?;
        Ok(class
            .root
            .join(&self.scenario.namespace)
            .join(match class.template {
                Template::Default | Template::Named => first_pvc,
                Template::Shared => "",
                Template::Nested => first_pvc.strip_prefix("app-").unwrap_or_default(),
            }))
    }

    pub async fn pvcs(&self) -> Result<Vec<PersistentVolumeClaim>> {
        let api = self.scenario.lab.api(&self.scenario.namespace);
        Ok(api.list(&ListParams::default()).await?.items)
    }

    /// The PersistentVolumes of all classes of the scenario.
    pub async fn volumes(&self) -> Result<Vec<PersistentVolume>> {
        let api = Api::<PersistentVolume>::all(self.scenario.lab.client.clone());
        let mut volumes = api.list(&ListParams::default()).await?.items;
        volumes.retain(|volume| self.classes.iter().any(|class| class.has(volume)));
        Ok(volumes)
    }

    /// Waits until the provisioner has deleted every volume that it is going to delete, and returns the others.
    pub async fn settled_volumes(&self) -> Result<Vec<PersistentVolume>> {
        until(
            "the provisioner to delete the released volumes",
            TIMEOUT,
            || async {
                let pvcs = self.pvcs().await?;
                let volumes = self.volumes().await?;
                for volume in &volumes {
                    let claim = volume
                        .spec
                        .as_ref()
                        .and_then(|spec| spec.claim_ref.as_ref()?.uid.clone());
                    let is_claimed = pvcs.iter().any(|pvc| pvc.uid() == claim);
                    ensure!(is_claimed || is_retained(volume), "{} remains", volume.name_any());
                }
                Ok(Poll::Ready(volumes))
            },
        )
        .await
    }

    /// Keeps the directory of a PVC when the PVC is deleted, and returns the name of its volume.
    pub async fn retain(&self, pvc: &str) -> Result<String> {
        let name = self.volume(pvc).await?.name_any();
        let patch = json!({ "spec": { "persistentVolumeReclaimPolicy": "Retain" } });
        let api = Api::<PersistentVolume>::all(self.scenario.lab.client.clone());
        api.patch(&name, &PatchParams::default(), &Patch::Merge(patch))
            .await?;
        Ok(name)
    }

    /// Waits until the operator has looked for retained volumes to reclaim. It does so every hour, and after the deletion
    /// of a restore's temporary PVC, so this abandons such a PVC in the default class.
    pub async fn await_reclaim(&self) -> Result<()> {
        let scenario = &self.scenario;
        let pvc = format!("{}abandoned", holdfast_api::names::PRIME_PREFIX);
        scenario
            .lab
            .create(objects::pvc(&scenario.namespace, &pvc))
            .await?;
        let volume = self.retain(&pvc).await?;
        scenario.kubectl(&format!("delete pvc/{pvc}")).await?;
        scenario
            .kubectl(&format!("wait --for=delete pv/{volume} --timeout=5m"))
            .await
            .map(drop)
    }

    /// Removes the scenario's namespace, and then the volumes, the classes and the provisioner.
    pub async fn end(self) -> Result<()> {
        let Scenario { lab, namespace } = &self.scenario;
        remove_namespace(lab, namespace).await?;

        let volumes = self.settled_volumes().await?;
        let names: Vec<_> = volumes.iter().map(|volume| volume.name_any()).collect();
        if !names.is_empty() {
            self.scenario
                .kubectl(&format!("delete pv {} --wait=false", names.join(" ")))
                .await?;
        }
        self.scenario
            .kubectl(&format!("delete storageclass -l test={namespace} --wait=false"))
            .await?;
        if self.local_path.is_some() {
            self.scenario
                .kubectl(&format!(
                    "delete namespace {} --wait=false",
                    self.local_path_name()
                ))
                .await?;
        }
        Ok(())
    }
}

impl Class {
    pub fn has(&self, volume: &PersistentVolume) -> bool {
        volume
            .spec
            .iter()
            .any(|spec| spec.storage_class_name.as_ref() == Some(&self.name))
    }
}

pub fn is_retained(volume: &PersistentVolume) -> bool {
    json!(volume.spec)["persistentVolumeReclaimPolicy"] == "Retain"
}

/// The name of the PVC that has the volume, or had it last.
pub fn claim_name(volume: &PersistentVolume) -> String {
    let claim = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    claim.and_then(|claim| claim.name.clone()).unwrap_or_default()
}

/// The text of the file that [`Storage::create_with_files`] wrote to `pvc`, as `directory` has it.
pub fn page(directory: &Path, pvc: &str) -> Result<String> {
    let path = directory.join(pvc).join("page");
    fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))
}
