//! Provides the third-party binaries for the local cluster and tests: prebuilt where available, otherwise
//! built from the Go modules under `dev/`.
//!
//! Binaries are cached per version outside the checkout. Cache entries are locked and renamed into place, so
//! concurrent commands never see a partial file.

use std::fmt;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};
use sha2::{Digest as _, Sha256};

use crate::progress::ProgressStep;
use crate::sh::{available, cmd, run, run_streaming, which};
use crate::{conda, go, packages, paths};

/// Supported Kubernetes minor versions, newest first.
pub const MINORS: [&str; 7] = ["1.38", "1.37", "1.36", "1.35", "1.34", "1.33", "1.32"];
/// The default minor version: the newest one that conda-forge provides prebuilt.
pub const DEFAULT_MINOR: &str = "1.34";

const PREBUILT_KUBERNETES: [&str; 3] = ["1.34.3", "1.33.4", "1.32.3"];
const PREBUILT_HELM: &str = "4.2.0";
const NEXTEST: &str = "0.9.132";
const PROMETHEUS: &str = "2.34.0";
const SEAWEEDFS: &str = "4.18";
const GARAGE: &str = "2.2.0";
/// The last release that requires `Content-MD5` for Object Lock, as Storj does.
const MINIO: &str = "2024.12.18.13.15.44";
const MINIO_CLIENT: &str = "2025.08.13.08.35.41";
const AZURITE: &str = "3.35.0";
const FAKE_GCS_SERVER: &str = "1.56.1";

const KOPIA: &str = "github.com/kopia/kopia";
const KOPIA_MODULE: &str = "dev/kopia";

const CONTROL_PLANE: [&str; 4] = [
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
    "kubectl",
];
const NODE: [&str; 2] = ["kubelet", "kube-proxy"];
const CONTAINERD: [&str; 3] = ["containerd", "containerd-shim-runc-v2", "ctr"];

/// The binaries of one Kubernetes version.
#[derive(Clone, Debug)]
pub struct Kubernetes {
    /// The version, as in `1.37.2`.
    pub version: String,
    /// Directory that holds the binaries.
    pub dir: PathBuf,
}

/// The version of Kubernetes `minor` that conda-forge provides, if any.
fn prebuilt(minor: &str) -> Option<&'static str> {
    let prefix = format!("{minor}.");
    PREBUILT_KUBERNETES
        .into_iter()
        .find(|version| version.starts_with(&prefix))
}

/// Downloads or builds Kubernetes `minor`; `node` includes kubelet and kube-proxy.
pub fn kubernetes(workspace: &Path, minor: &str, node: bool) -> Result<Kubernetes> {
    if !MINORS.contains(&minor) {
        bail!(
            "Kubernetes {minor} is not supported: use one of {}",
            MINORS.join(", ")
        );
    }
    if let Some(version) = prebuilt(minor) {
        let packages = ["kubernetes-server", "kubernetes-node", "kubernetes-client"];
        let binaries = [&CONTROL_PLANE[..], &NODE].concat();
        if let Some(dir) = conda::fetch("kubernetes", version, &packages, &binaries)? {
            return Ok(Kubernetes {
                version: version.to_owned(),
                dir,
            });
        }
    }
    let module = workspace.join("dev/kubernetes").join(minor);
    if !module.exists() {
        bail!(
            "Kubernetes {minor} comes only from conda-forge: install micromamba, and check that it can download packages"
        );
    }
    let version = required(&module, "k8s.io/kubernetes")?;
    let package = "k8s.io/component-base/version";
    let numbers: Vec<&str> = version.split('.').collect();
    let flags = format!(
        "-X {package}.gitVersion=v{version} -X {package}.gitMajor={} -X {package}.gitMinor={}",
        numbers.first().unwrap_or(&""),
        numbers.get(1).unwrap_or(&""),
    );
    let node: &[&str] = if node { &NODE } else { &[] };
    let programs: Vec<String> = CONTROL_PLANE
        .iter()
        .chain(node)
        .map(|program| format!("k8s.io/kubernetes/cmd/{program}"))
        .collect();
    let dir = build("kubernetes", &version, &module, Flags::Link(&flags), &programs)?;
    Ok(Kubernetes { version, dir })
}

/// Returns the directory with containerd, its shim and ctr for the given Kubernetes version.
pub fn containerd(workspace: &Path, kubernetes: &str) -> Result<PathBuf> {
    const MODULE: &str = "github.com/containerd/containerd/v2";
    // Debian ships containerd 1.x, which newer kubelets no longer support.
    if kubernetes < "1.35" && available("apt-get") {
        return packages::unpack(&["containerd"], &CONTAINERD);
    }
    let module = workspace.join("dev/containerd");
    let version = required(&module, MODULE)?;
    let programs = CONTAINERD.map(|program| format!("{MODULE}/cmd/{program}"));
    let flags = format!("-X {MODULE}/version.Version=v{version}");
    build("containerd", &version, &module, Flags::Link(&flags), &programs)
}

/// Builds the test CSI driver, its sidecars and the snapshot controller, and returns their directory.
/// The directory also has the VolumeSnapshot CRDs in `crds.yaml`.
pub fn csi(workspace: &Path, kubectl: &Path) -> Result<PathBuf> {
    const UPSTREAM: &str = "github.com/kubernetes-csi";
    let module = workspace.join("dev/csi");
    // The driver's source is in this checkout, so the cache key is a digest of the inputs.
    let mut files = vec![module.join("go.mod")];
    for entry in fs::read_dir(module.join("driver"))? {
        files.push(entry?.path());
    }
    files.sort();
    let inputs = files.iter().map(fs::read).collect::<Result<Vec<_>, _>>()?;
    let version = paths::hex(&Sha256::digest(inputs.concat())[..6]);
    let packages = [
        "holdfast.local/csi/driver".to_owned(),
        format!("{UPSTREAM}/external-provisioner/v6/cmd/csi-provisioner"),
        format!("{UPSTREAM}/external-snapshotter/v8/cmd/csi-snapshotter"),
        format!("{UPSTREAM}/external-snapshotter/v8/cmd/snapshot-controller"),
        format!("{UPSTREAM}/node-driver-registrar/cmd/csi-node-driver-registrar"),
    ];
    let dir = build("csi", &version, &module, Flags::Unoptimized, &packages)?;
    populate(&dir, &["crds.yaml"], |staging| {
        let client = format!("{UPSTREAM}/external-snapshotter/client/v8");
        let source = module_source(&module, &client)?;
        let crds = run(
            "render the snapshot CRDs",
            &mut cmd(kubectl, ["kustomize", &format!("{source}/config/crd")]),
        )?;
        Ok(fs::write(staging.join("crds.yaml"), crds)?)
    })?;
    Ok(dir)
}

/// Builds Flux's kustomize-controller. The binary's directory also has the Kustomization CRD in `crds.yaml`.
pub fn flux(workspace: &Path) -> Result<PathBuf> {
    const MODULE: &str = "github.com/fluxcd/kustomize-controller";
    let module = workspace.join("dev/flux");
    let version = required(&module, MODULE)?;
    let dir = build(
        "flux",
        &version,
        &module,
        Flags::Unoptimized,
        &[MODULE.to_owned()],
    )?;
    populate(&dir, &["crds.yaml"], |staging| {
        let source = module_source(&module, MODULE)?;
        let crd = format!("{source}/config/crd/bases/kustomize.toolkit.fluxcd.io_kustomizations.yaml");
        Ok(fs::copy(crd, staging.join("crds.yaml")).map(drop)?)
    })?;
    Ok(dir.join(binary_name(MODULE)))
}

/// Builds kro's controller. The binary's directory also has kro's CRDs in `crds.yaml`.
pub fn kro(workspace: &Path) -> Result<PathBuf> {
    const MODULE: &str = "github.com/kubernetes-sigs/kro";
    let module = workspace.join("dev/kro");
    let version = required(&module, MODULE)?;
    let package = format!("{MODULE}/cmd/controller");
    let dir = build("kro", &version, &module, Flags::Unoptimized, &[package])?;

    populate(&dir, &["kro", "crds.yaml"], |staging| {
        fs::hard_link(dir.join("controller"), staging.join("kro"))?;

        let mut crds = Vec::new();
        for entry in fs::read_dir(format!("{}/helm/crds", module_source(&module, MODULE)?))? {
            crds.push(fs::read_to_string(entry?.path())?);
        }
        Ok(fs::write(staging.join("crds.yaml"), crds.join("\n---\n"))?)
    })?;
    Ok(dir.join("kro"))
}

/// Builds the local-path provisioner, which is the default storage of k3s and kind.
pub fn local_path(workspace: &Path) -> Result<PathBuf> {
    const MODULE: &str = "github.com/rancher/local-path-provisioner";
    let module = workspace.join("dev/local-path");
    let version = required(&module, MODULE)?;
    let packages = [MODULE.to_owned()];
    let dir = build("local-path", &version, &module, Flags::Unoptimized, &packages)?;
    Ok(dir.join(binary_name(MODULE)))
}

/// Builds kopia with the compiler's and the linker's options of its releases.
pub fn kopia(workspace: &Path) -> Result<PathBuf> {
    let version = kopia_version(workspace)?;
    let flags = format!("-X {KOPIA}/repo.BuildVersion={version}");
    let module = workspace.join(KOPIA_MODULE);
    let dir = build(
        "kopia",
        &version,
        &module,
        Flags::Link(&flags),
        &[KOPIA.to_owned()],
    )?;
    Ok(dir.join(binary_name(KOPIA)))
}

/// The version of kopia that `dev/kopia/go.mod` pins, as in `0.23.1`.
pub fn kopia_version(workspace: &Path) -> Result<String> {
    required(&workspace.join(KOPIA_MODULE), KOPIA)
}

/// Downloads a dependency of the Go module in `module`, and returns the directory of its source.
fn module_source(module: &Path, dependency: &str) -> Result<String> {
    let mut download = go::command(["mod", "download", "-json", dependency])?;
    let output = run(&format!("download {dependency}"), download.current_dir(module))?;
    let info: serde_json::Value = serde_json::from_str(&output)?;
    Ok(info["Dir"]
        .as_str()
        .context("go reported no module directory")?
        .to_owned())
}

/// Returns helm: from conda-forge, else from `PATH`, else built with Go.
pub fn helm(workspace: &Path) -> Result<PathBuf> {
    if let Some(dir) = conda::fetch("helm", PREBUILT_HELM, &["kubernetes-helm"], &["helm"])? {
        return Ok(dir.join("helm"));
    }
    if let Some(helm) = which("helm") {
        return Ok(helm);
    }
    let module = workspace.join("dev/helm");
    let version = required(&module, "helm.sh/helm/v3")?;
    let flags = format!("-X helm.sh/helm/v3/internal/version.version=v{version}");
    let programs = ["helm.sh/helm/v3/cmd/helm".to_owned()];
    Ok(build("helm", &version, &module, Flags::Link(&flags), &programs)?.join("helm"))
}

/// Returns cargo-nextest: from conda-forge, else from `PATH`, else built with `cargo install`.
pub fn nextest() -> Result<PathBuf> {
    const NAME: &str = "cargo-nextest";
    if let Some(dir) = conda::fetch(NAME, NEXTEST, &[NAME], &[NAME])? {
        return Ok(dir.join(NAME));
    }
    if available(NAME) {
        return Ok(NAME.into());
    }
    let dir = component_dir(NAME, NEXTEST)?;
    let step = ProgressStep::start(format!("building {NAME} {NEXTEST}"));
    populate(&dir, &[NAME], |staging| {
        let mut command = cmd(
            "cargo",
            [
                "install",
                "--locked",
                "--debug",
                NAME,
                "--version",
                NEXTEST,
                "--root",
            ],
        );
        run_streaming("build cargo-nextest", command.arg(staging), |line| {
            step.note(line.trim())
        })?;
        Ok(fs::rename(staging.join("bin").join(NAME), staging.join(NAME))?)
    })?;
    step.done("built");
    Ok(dir.join(NAME))
}

/// Returns the SeaweedFS binary, an independent S3 server for tests, or `None` without micromamba.
pub fn weed() -> Result<Option<PathBuf>> {
    Ok(conda::fetch("seaweedfs", SEAWEEDFS, &["seaweedfs"], &["weed"])?.map(|dir| dir.join("weed")))
}

/// Returns Prometheus from conda-forge, because Debian's build cannot discover targets in Kubernetes.
pub fn prometheus() -> Result<PathBuf> {
    conda::fetch("prometheus", PROMETHEUS, &["prometheus"], &["prometheus"])?
        .map(|dir| dir.join("prometheus"))
        .context("cannot download Prometheus: check that micromamba works")
}

/// Returns Garage, MinIO and MinIO's client. Fails if conda-forge cannot provide them.
pub fn s3_servers() -> Result<Vec<PathBuf>> {
    let fetch = |package: &str, version, binary: &str| {
        conda::fetch(package, version, &[package], &[binary])?
            .map(|dir| dir.join(binary))
            .with_context(|| format!("cannot download {package} {version}: check that micromamba works"))
    };
    Ok(vec![
        fetch("garage", GARAGE, "garage")?,
        fetch("minio-server", MINIO, "minio")?,
        fetch("minio-client", MINIO_CLIENT, "mc")?,
    ])
}

/// Returns the servers that the conformance tests of the storage backends start.
pub fn storage_servers() -> Result<Vec<PathBuf>> {
    // It cuts the listings of a directory.
    if !available("strace") {
        packages::install(&["strace"])?;
    }
    Ok(vec![
        azurite()?,
        fake_gcs_server()?,
        packages::sshd()?,
        packages::rclone()?,
    ])
}

/// Returns Microsoft's emulator of Azure Blob Storage.
fn azurite() -> Result<PathBuf> {
    if !available("npm") {
        packages::install(&["npm"])?;
    }
    let dir = component_dir("azurite", AZURITE)?;
    populate(&dir, &["node_modules"], |staging| {
        let mut command = cmd(
            "npm",
            [
                "install",
                "--ignore-scripts",
                "--no-audit",
                "--no-fund",
                "--prefix",
            ],
        );
        run(
            "install Azurite",
            command.arg(staging).arg(format!("azurite@{AZURITE}")),
        )
        .map(drop)
    })?;
    Ok(dir.join("node_modules/.bin/azurite-blob"))
}

/// Builds an emulator of Google Cloud Storage.
fn fake_gcs_server() -> Result<PathBuf> {
    const NAME: &str = "fake-gcs-server";
    let dir = component_dir(NAME, FAKE_GCS_SERVER)?;
    populate(&dir, &[NAME], |staging| {
        let step = ProgressStep::start(format!("building {NAME} {FAKE_GCS_SERVER}"));
        let mut command = go::command(["install", "-trimpath", "-gcflags=all=-N -l -dwarf=false"])?;
        command
            .arg(format!("github.com/fsouza/{NAME}@v{FAKE_GCS_SERVER}"))
            .env("GOBIN", staging);
        run("build fake-gcs-server", &mut command)?;
        step.done("built");
        Ok(())
    })?;
    Ok(dir.join(NAME))
}

/// Where the cache keeps `version` of `component`.
pub fn component_dir(component: &str, version: &str) -> Result<PathBuf> {
    Ok(paths::cache()?.join("bin").join(component).join(version))
}

/// Unless `dir` already has all `files`, calls `fill` on a staging directory and moves them into `dir`.
pub fn populate(dir: &Path, files: &[&str], fill: impl FnOnce(&Path) -> Result<()>) -> Result<()> {
    let complete = || files.iter().all(|file| dir.join(file).exists());
    if complete() {
        return Ok(());
    }
    fs::create_dir_all(dir).with_context(|| {
        format!(
            "cannot create the cache {}: set XDG_CACHE_HOME to a writable directory",
            dir.display()
        )
    })?;
    let lock = File::create(dir.with_added_extension("lock"))?;
    lock.lock().context("the cache cannot be locked")?;
    if complete() {
        return Ok(());
    }
    let temporary = dir.with_added_extension("building");
    if temporary.exists() {
        fs::remove_dir_all(&temporary)?;
    }
    fs::create_dir_all(&temporary)?;
    fill(&temporary)?;
    for file in files {
        fs::rename(temporary.join(file), dir.join(file))
            .with_context(|| format!("{file} cannot be put into {}", dir.display()))?;
    }
    fs::remove_dir_all(&temporary)?;
    Ok(())
}

/// The error of a build whose modules, or Go itself, could not be downloaded.
#[derive(Clone, Debug)]
pub struct DownloadFailed {
    /// The program and its version, as in `kopia 0.23.1`.
    pub program: String,
    /// Why the download failed and what to check, in one line.
    pub cause: String,
}

impl fmt::Display for DownloadFailed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} could not be downloaded: {}", self.program, self.cause)
    }
}

impl std::error::Error for DownloadFailed {}

/// Options of `go build`.
#[derive(Clone, Copy)]
enum Flags<'a> {
    /// An optimised build with these linker flags.
    Link(&'a str),
    /// The fastest build, for binaries that do little work.
    Unoptimized,
}

fn build(
    component: &str,
    version: &str,
    module: &Path,
    flags: Flags,
    packages: &[String],
) -> Result<PathBuf> {
    let dir = component_dir(component, version)?;
    let missing: Vec<&String> = packages
        .iter()
        .filter(|package| !dir.join(binary_name(package)).exists())
        .collect();
    if missing.is_empty() {
        return Ok(dir);
    }
    let names: Vec<&str> = missing.iter().map(|package| binary_name(package)).collect();
    let program = format!("{component} {version}");
    let download_failed = |cause| DownloadFailed {
        program: program.clone(),
        cause,
    };
    let go_build = go_build_command(module, flags).map_err(|error| download_failed(format!("{error:#}")))?;

    let step = ProgressStep::start(format!("building {program}"));
    step.note("waiting for a concurrent build");
    populate(&dir, &names, |temporary| {
        step.note("downloading its modules");
        let Err(error) = compile(&step, go_build, &missing, temporary) else {
            return Ok(());
        };

        if is_download_failure(&error, module, &missing)? {
            let message = error.to_string();
            let last_line = message.lines().last().unwrap_or_default().trim();
            bail!(download_failed(format!(
                "{last_line}. Check the network and GOPROXY"
            )));
        }
        Err(error.context(format!("cannot build {program} from {}", module.display())))
    })?;
    step.done("built");
    Ok(dir)
}

/// Whether a build failed with `error` because a module is unreachable, and not because of what was downloaded.
fn is_download_failure(error: &anyhow::Error, module: &Path, packages: &[&String]) -> Result<bool> {
    // Go's words for a module that does not match go.sum.
    if error.to_string().contains("SECURITY ERROR") {
        return Ok(false);
    }

    // Each proxy and network fails with other words, so ask Go whether its cache still lacks something.
    let mut list = go::command(["list", "-mod=readonly", "-deps"])?;
    let output = list
        .args(packages)
        .current_dir(module)
        .env("GOPROXY", "off")
        .output()?;
    let diagnostics = String::from_utf8_lossy(&output.stderr);
    Ok(diagnostics.contains("GOPROXY=off") || diagnostics.contains("toolchain not available"))
}

fn binary_name(package: &str) -> &str {
    package.rsplit('/').next().unwrap_or(package)
}

fn go_build_command(module: &Path, flags: Flags) -> Result<Command> {
    // -v prints each compiled package, which serves as progress.
    let mut command = go::command(["build", "-mod=readonly", "-trimpath", "-buildvcs=false", "-v"])?;
    command
        .args(match flags {
            Flags::Link(flags) => vec![format!("-ldflags=-s -w {flags}")],
            Flags::Unoptimized => vec![
                "-ldflags=-s -w".to_owned(),
                "-gcflags=all=-N -l -dwarf=false".to_owned(),
            ],
        })
        .current_dir(module);
    Ok(command)
}

/// Runs the `command` of [`go_build_command`], which writes the programs of `packages` to the directory `out`.
fn compile(step: &ProgressStep, mut command: Command, packages: &[&String], out: &Path) -> Result<()> {
    command
        .arg("-o")
        .arg(format!("{}/", out.display()))
        .args(packages);

    let mut compiled = 0_usize;
    run_streaming("build it", &mut command, |line| {
        if line.contains(' ') {
            step.note(line);
        } else {
            compiled += 1;
            step.note(format!("{compiled} packages compiled, now {line}"));
        }
    })?;
    Ok(())
}

/// The version of `dependency` that the go.mod in `module` requires, without the `v`.
fn required(module: &Path, dependency: &str) -> Result<String> {
    let file = module.join("go.mod");
    let text = fs::read_to_string(&file)
        .with_context(|| format!("{} cannot be read: the checkout is incomplete", file.display()))?;
    parse_required(&text, dependency)
        .with_context(|| format!("{} does not require {dependency}", file.display()))
}

fn parse_required(go_mod: &str, dependency: &str) -> Option<String> {
    go_mod.lines().find_map(|line| {
        let mut words = line
            .trim()
            .trim_start_matches("require ")
            .split_ascii_whitespace();
        let version = (words.next() == Some(dependency))
            .then(|| words.next())
            .flatten()?;
        version.strip_prefix('v').map(str::to_owned)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_read_from_go_mod() {
        let text = "module x\n\nrequire k8s.io/kubernetes v1.37.2\n\nrequire (\n\tk8s.io/api v0.37.2 // indirect\n)\n\nreplace (\n\tk8s.io/api => k8s.io/api v0.37.2\n)\n";
        assert_eq!(
            parse_required(text, "k8s.io/kubernetes").as_deref(),
            Some("1.37.2")
        );
        assert_eq!(parse_required(text, "k8s.io/api").as_deref(), Some("0.37.2"));
        assert_eq!(parse_required(text, "k8s.io/none"), None);
    }

    #[test]
    fn default_minor_and_those_without_packages_have_a_go_module() {
        let root = paths::workspace().expect("tests run in the checkout");
        let built = MINORS.into_iter().filter(|minor| prebuilt(minor).is_none());
        for minor in built.chain([DEFAULT_MINOR]) {
            let version =
                required(&root.join("dev/kubernetes").join(minor), "k8s.io/kubernetes").expect("a version");
            assert!(version.starts_with(&format!("{minor}.")), "{version}");
        }
    }
}
