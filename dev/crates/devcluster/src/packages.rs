//! Installs or unpacks the Debian packages that the local cluster needs. None of them starts a service.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use anyhow::{Context, Result, bail};

use super::binaries::{component_dir, populate};
use crate::progress::ProgressStep;
use crate::sh::{available, cmd, run, which};

/// Package names, each with a file that shows it is installed.
const NODE: [(&str, &str); 4] = [
    ("runc", "/usr/sbin/runc"),
    ("containernetworking-plugins", "/usr/lib/cni/bridge"),
    ("iptables", "/usr/sbin/iptables"),
    ("conntrack", "/usr/sbin/conntrack"),
];
const ALWAYS: [(&str, &str); 2] = [("iproute2", "/sbin/ip"), ("util-linux", "/usr/bin/nsenter")];

/// Serializes apt-get within this process. Between processes, apt-get waits for the dpkg lock.
static APT: Mutex<()> = Mutex::new(());

/// Lists the required packages that are not installed; `node` includes those needed to run pods.
pub fn missing(node: bool) -> Vec<&'static str> {
    let required = ALWAYS.iter().chain(if node { NODE.as_slice() } else { &[] });
    required
        .filter(|(_, file)| !Path::new(file).exists())
        .map(|(package, _)| *package)
        .collect()
}

/// Installs the missing packages.
pub fn ensure(node: bool) -> Result<()> {
    install(&missing(node))
}

pub fn install(missing: &[&str]) -> Result<()> {
    let _guard = APT.lock();
    if missing.is_empty() {
        return Ok(());
    }
    let list = missing.join(" ");
    if !available("apt-get") {
        bail!("apt-get is unavailable: install the equivalents of the Debian packages {list}");
    }
    let step = ProgressStep::start(format!("Debian packages {list}"));
    let install = || {
        let mut command = cmd(
            "apt-get",
            [
                "install",
                "-y",
                "-qq",
                "--no-install-recommends",
                "-o=DPkg::Lock::Timeout=120",
            ],
        );
        command.args(missing).env("DEBIAN_FRONTEND", "noninteractive");
        run(&format!("install the Debian packages {list}"), &mut command)
    };
    if install().is_err() {
        step.note("apt-get update");
        run("read the package lists", &mut cmd("apt-get", ["update", "-qq"]))?;
        install().with_context(|| format!("run `apt-get install {list}` for details"))?;
    }
    step.done("installed");
    Ok(())
}

pub fn etcd() -> Result<PathBuf> {
    binary("etcd-server", "usr/bin", "etcd")
}

pub fn busybox() -> Result<PathBuf> {
    binary("busybox", "bin", "busybox")
}

/// Returns the restic binary, which tests use to verify repositories independently.
pub fn restic() -> Result<PathBuf> {
    binary("restic", "usr/bin", "restic")
}

/// Returns the directory of `mke2fs` and `e2fsck`. The package is installed, because they need its libraries.
pub fn e2fsprogs() -> Result<PathBuf> {
    let directory = PathBuf::from("/usr/sbin");
    if !directory.join("mke2fs").exists() {
        install(&["e2fsprogs"])?;
    }
    Ok(directory)
}

/// Returns the OpenSSH server, after installing its libraries and `ssh-keygen`.
pub fn sshd() -> Result<PathBuf> {
    let sshd = binary("openssh-server", "usr/sbin", "sshd")?;
    // `sshd -h` without an argument prints its usage if the loader finds every library.
    let runs = cmd(&sshd, ["-h"]).output()?.status.code() == Some(1);
    if !runs || !available("ssh-keygen") {
        install(&["openssh-client", "libwrap0"])?;
    }
    Ok(sshd)
}

/// Installs Chromium and its WebDriver server, which test the web console.
pub fn chromium() -> Result<()> {
    if Path::new("/usr/bin/chromedriver").exists() {
        return Ok(());
    }
    install(&["chromium", "chromium-driver", "fonts-inter"])
}

/// Installs the SQLite shell, with which tests write and check databases.
pub fn sqlite() -> Result<()> {
    if available("sqlite3") {
        return Ok(());
    }
    install(&["sqlite3"])
}

/// Returns gosu, which runs a command as another user.
pub fn gosu() -> Result<PathBuf> {
    binary("gosu", "usr/sbin", "gosu")
}

/// Returns the rclone binary, which tests use as a WebDAV server.
pub fn rclone() -> Result<PathBuf> {
    binary("rclone", "usr/bin", "rclone")
}

/// Returns the HTTP proxy that tests put in front of the storage.
pub fn tinyproxy() -> Result<PathBuf> {
    binary("tinyproxy-bin", "usr/bin", "tinyproxy")
}

/// Returns an interpreter of the Lua version that Argo CD embeds. The package is installed, because it needs libraries.
pub fn lua() -> Result<PathBuf> {
    if !available("lua5.1") {
        install(&["lua5.1"])?;
    }
    which("lua5.1").context("lua5.1 is not on PATH")
}

/// Returns the tool that tests Prometheus rules.
pub fn promtool() -> Result<PathBuf> {
    binary("prometheus", "usr/bin", "promtool")
}

/// Returns the binary `name` from a Debian package or, without apt-get, from `PATH`.
fn binary(package: &str, directory: &str, name: &str) -> Result<PathBuf> {
    if available("apt-get") {
        return Ok(unpack(package, directory, &[name])?.join(name));
    }
    which(name).with_context(|| format!("{name} is not on PATH and apt-get is unavailable: install {name}"))
}

/// Extracts the binaries `names` from `directory` of a Debian package and returns their cache directory.
///
/// The package is not installed, because that could start a service or remove a conflicting package.
pub fn unpack(package: &str, directory: &str, names: &[&str]) -> Result<PathBuf> {
    let dir = component_dir(package, "debian")?;
    if names.iter().all(|name| dir.join(name).exists()) {
        return Ok(dir);
    }
    let _guard = APT.lock();
    let step = ProgressStep::start(package);
    populate(&dir, names, |temporary| {
        let download = || {
            let mut command = cmd(
                "apt-get",
                ["download", "-qq", "-o=APT::Sandbox::User=root", package],
            );
            run(
                &format!("download Debian's {package}"),
                command.current_dir(temporary),
            )
        };
        if download().is_err() {
            run("read the package lists", &mut cmd("apt-get", ["update", "-qq"]))?;
            download().with_context(|| format!("configure an apt mirror that provides {package}"))?;
        }
        let archive = fs::read_dir(temporary)?
            .flatten()
            .map(|entry| entry.path())
            .find(|path| path.extension().is_some_and(|extension| extension == "deb"))
            .context("apt-get download left no package")?;
        let tree = temporary.join("tree");
        run(
            &format!("unpack {package}"),
            cmd("dpkg-deb", ["-x"]).arg(&archive).arg(&tree),
        )?;
        names.iter().try_for_each(|name| {
            fs::rename(tree.join(directory).join(name), temporary.join(name))
                .with_context(|| format!("the Debian package {package} does not contain {name}"))
        })
    })?;
    step.done(format!("unpacked from Debian's {package}"));
    Ok(dir)
}
