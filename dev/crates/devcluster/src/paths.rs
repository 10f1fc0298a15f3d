//! Locates the checkout, the tool cache and the directories of each local cluster.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use sha2::{Digest, Sha256};

use crate::{Mode, netns};

/// The name a cluster has when none is given.
pub const DEFAULT_CLUSTER: &str = "default";

/// The root of the checkout that this command was started in.
pub fn workspace() -> Result<PathBuf> {
    let start = match std::env::var_os("CARGO_MANIFEST_DIR") {
        Some(dir) => PathBuf::from(dir),
        None => std::env::current_dir().context("the current directory cannot be read")?,
    };
    for dir in start.ancestors() {
        if dir.join("Cargo.lock").is_file() && dir.join("dev/crates/xtask").is_dir() {
            return Ok(dir.to_path_buf());
        }
    }
    bail!(
        "{} is not inside a checkout of Holdfast: run `cargo xtask` from one",
        start.display()
    )
}

/// The tool cache shared by all checkouts: `$XDG_CACHE_HOME/holdfast`.
pub fn cache() -> Result<PathBuf> {
    if let Some(dir) = std::env::var_os("XDG_CACHE_HOME").filter(|dir| !dir.is_empty()) {
        return Ok(PathBuf::from(dir).join("holdfast"));
    }
    let home = std::env::var_os("HOME")
        .filter(|dir| !dir.is_empty())
        .context("cannot locate the tool cache: set XDG_CACHE_HOME or HOME")?;
    Ok(PathBuf::from(home).join(".cache/holdfast"))
}

/// The directory with the data of all clusters in `mode`. For rootless clusters, it has only this user's.
pub fn data_root(mode: Mode) -> Result<PathBuf> {
    Ok(match mode {
        Mode::Privileged => DATA_ROOT.into(),
        Mode::Rootless => cache()?.join("clusters"),
    })
}

/// The directories of one cluster.
///
/// Data and sockets are outside the checkout, so removing `target/` does not break a running cluster.
#[derive(Clone, Debug)]
pub struct ClusterPaths {
    /// The name within the checkout.
    pub name: String,
    /// Eight hex digits of the checkout's path and the name: unique on the machine.
    pub id: String,
    pub mode: Mode,
    pub workspace: PathBuf,
    /// User-facing files: kubeconfig, and links to kubectl and the logs.
    pub out: PathBuf,
    /// State file, certificates, etcd, containers, volumes, logs.
    pub data: PathBuf,
    /// Sockets and container state.
    pub run: PathBuf,
}

impl ClusterPaths {
    /// The directories of the cluster `name` of the checkout at `workspace`, if anything of that cluster exists.
    pub fn find(workspace: &Path, name: &str) -> Result<Option<Self>> {
        for mode in [Mode::Rootless, Mode::Privileged] {
            let paths = Self::new(workspace, name, mode)?;
            if paths.exists() {
                return Ok(Some(paths));
            }
        }
        Ok(None)
    }

    /// The directories that the cluster `name` of the checkout at `workspace` has in `mode`.
    pub fn new(workspace: &Path, name: &str, mode: Mode) -> Result<Self> {
        let valid = !name.is_empty()
            && name.len() <= 32
            && name
                .bytes()
                .all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-');
        if !valid {
            bail!("{name:?} cannot be a cluster's name: use up to 32 lower-case letters, digits and dashes");
        }
        let mut hash = Sha256::new();
        hash.update(workspace.as_os_str().as_encoded_bytes());
        hash.update([0]);
        hash.update(name);
        let id = hex(&hash.finalize()[..4]);
        let out = match name {
            DEFAULT_CLUSTER => workspace.join("target/cluster"),
            other => workspace.join(format!("target/cluster-{other}")),
        };
        let data = data_root(mode)?.join(&id);
        let run = match mode {
            Mode::Privileged => Path::new(RUN_ROOT).join(&id),
            Mode::Rootless => data.join("run"),
        };
        Ok(Self {
            name: name.to_owned(),
            mode,
            workspace: workspace.to_path_buf(),
            out,
            data,
            run,
            id,
        })
    }

    /// Whether the cluster is running or has left anything behind.
    pub fn exists(&self) -> bool {
        self.data.exists() || (self.mode == Mode::Privileged && netns::exists(self))
    }

    /// The admin kubeconfig.
    pub fn kubeconfig(&self) -> PathBuf {
        self.out.join("kubeconfig")
    }

    pub fn state(&self) -> PathBuf {
        self.data.join("state.json")
    }

    pub fn logs(&self) -> PathBuf {
        self.data.join("logs")
    }

    /// The logs of the pods that a rootless cluster has run, named `<namespace>_<pod>.log`.
    pub fn pod_logs(&self) -> PathBuf {
        self.logs().join("pods")
    }

    /// Holdfast's programs in a rootless cluster.
    pub fn programs(&self) -> PathBuf {
        self.data.join("bin")
    }

    /// The socket of the cluster's containerd.
    pub fn containerd_socket(&self) -> PathBuf {
        self.run.join("containerd.sock")
    }

    /// Name of the first node's network namespace and of the host's veth interface.
    pub fn netns(&self) -> String {
        format!("hf-{}", self.id)
    }
}

/// Data of all privileged clusters of this machine.
pub const DATA_ROOT: &str = "/var/lib/holdfast";
/// Sockets of all privileged clusters of this machine.
pub const RUN_ROOT: &str = "/run/holdfast";

/// `bytes` in lower-case hex.
pub fn hex(bytes: &[u8]) -> String {
    use std::fmt::Write as _;
    bytes.iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_differ_by_checkout_and_name() {
        let first = ClusterPaths::new(Path::new("/a"), DEFAULT_CLUSTER, Mode::Privileged).expect("valid");
        let other = ClusterPaths::new(Path::new("/b"), DEFAULT_CLUSTER, Mode::Privileged).expect("valid");
        let named = ClusterPaths::new(Path::new("/a"), "old", Mode::Privileged).expect("valid");
        assert_ne!(first.id, other.id);
        assert_ne!(first.id, named.id);
        assert_eq!(first.kubeconfig(), Path::new("/a/target/cluster/kubeconfig"));
        assert_eq!(named.kubeconfig(), Path::new("/a/target/cluster-old/kubeconfig"));
        assert!(
            first.netns().len() <= 15,
            "interface names have 15 characters at most"
        );
    }

    #[test]
    fn invalid_cluster_names_are_rejected() {
        for name in ["", "../x", "A", "a/b"] {
            assert!(ClusterPaths::find(Path::new("/a"), name).is_err(), "{name}");
        }
    }
}
