//! Installs or unpacks the Debian packages that the local cluster needs. None of them starts a service.
//!
//! Debian 12, Debian 13 and Ubuntu 24.04 put some programs in different directories and packages. Unpacking needs no
//! privileges.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use anyhow::{Context, Result, anyhow, bail};

use super::binaries::{component_dir, populate};
use crate::progress::ProgressStep;
use crate::sh::{available, cmd, run, which};
use crate::{Mode, conda, paths, preflight, tools};

/// The version of etcd on conda-forge.
const PREBUILT_ETCD: &str = "3.4.16";
/// The directories of a package that can contain programs.
const PROGRAM_DIRECTORIES: [&str; 4] = ["usr/bin", "usr/sbin", "bin", "sbin"];

/// Package names, each with a program that shows it or an equivalent is installed.
const NODE: [(&str, &str); 4] = [
    ("runc", "runc"),
    ("containernetworking-plugins", "/usr/lib/cni/bridge"),
    ("iptables", "iptables"),
    ("conntrack", "conntrack"),
];
const ALWAYS: [(&str, &str); 2] = [("iproute2", "ip"), ("util-linux", "nsenter")];

/// Serializes apt-get within this process. Between processes, apt-get waits for the dpkg lock.
static APT: Mutex<()> = Mutex::new(());

/// Lists the required packages that are not installed; `node` includes those needed to run pods.
pub fn missing(node: bool) -> Vec<&'static str> {
    let required = ALWAYS.iter().chain(if node { NODE.as_slice() } else { &[] });
    required
        .filter(|(_, program)| !available(program))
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
    if !preflight::can_install() {
        bail!("this process cannot install Debian packages: run `apt-get install {list}` as root");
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

/// Returns etcd. A privileged cluster needs apt-get anyway, and prefers Debian's newer version.
pub fn etcd(mode: Mode) -> Result<PathBuf> {
    if (mode == Mode::Rootless || !available("apt-get"))
        && let Some(directory) = conda::fetch("etcd", PREBUILT_ETCD, &["etcd"], &["etcd"])?
    {
        return Ok(directory.join("etcd"));
    }
    binary(&["etcd-server"], "etcd")
}

pub fn busybox() -> Result<PathBuf> {
    binary(&["busybox"], "busybox")
}

/// Returns the restic binary, which tests use to verify repositories independently.
pub fn restic() -> Result<PathBuf> {
    if !preflight::can_install() && conda::is_available() {
        return tools::find("restic");
    }
    binary(&["restic"], "restic")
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
    let sshd = binary(&["openssh-server"], "sshd")?;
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

/// Installs Redis. Its checker is also its server, and the package `redis-server` would start a service.
pub fn redis() -> Result<()> {
    if available("redis-check-rdb") {
        return Ok(());
    }
    install(&["redis-tools"])
}

/// Returns gosu, which runs a command as another user.
pub fn gosu() -> Result<PathBuf> {
    binary(&["gosu"], "gosu")
}

/// Returns the rclone binary, which tests use as a WebDAV server.
pub fn rclone() -> Result<PathBuf> {
    binary(&["rclone"], "rclone")
}

/// Returns the HTTP proxy that tests put in front of the storage.
pub fn tinyproxy() -> Result<PathBuf> {
    binary(&["tinyproxy-bin"], "tinyproxy")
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
    // Debian 12 has no separate package.
    binary(&["promtool", "prometheus"], "promtool")
}

/// Returns the binary `name` from the first of the Debian `packages` that exists or, without apt-get, from `PATH`.
fn binary(packages: &[&str], name: &str) -> Result<PathBuf> {
    if available("apt-get") {
        return Ok(unpack(packages, &[name])?.join(name));
    }
    which(name).with_context(|| format!("{name} is not on PATH and apt-get is unavailable: install {name}"))
}

/// Extracts the binaries `names` from the first of the Debian `packages` that exists, and returns their cache directory.
///
/// The package is not installed, because that could start a service or remove a conflicting package.
pub fn unpack(packages: &[&str], names: &[&str]) -> Result<PathBuf> {
    let package = *packages.first().context("no package is named")?;
    let dir = component_dir(package, "debian")?;
    if names.iter().all(|name| dir.join(name).exists()) {
        return Ok(dir);
    }
    let _guard = APT.lock();
    let step = ProgressStep::start(package);
    populate(&dir, names, |temporary| {
        let archive = download(packages, temporary)
            .with_context(|| format!("configure an apt mirror that provides {}", packages.join(" or ")))?;
        let tree = temporary.join("tree");
        run(
            &format!("unpack {package}"),
            cmd("dpkg-deb", ["-x"]).arg(&archive).arg(&tree),
        )?;
        names.iter().try_for_each(|name| {
            let program = find_program(&tree, name)
                .with_context(|| format!("the Debian package {package} does not contain {name}"))?;
            Ok(fs::rename(program, temporary.join(name))?)
        })
    })?;
    step.done("unpacked from its Debian package");
    Ok(dir)
}

/// Downloads the first of `packages` that exists into the empty `directory`, and returns its file.
fn download(packages: &[&str], directory: &Path) -> Result<PathBuf> {
    let apt_get = |args: &[&str], options: &[String]| {
        let mut command = cmd(
            "apt-get",
            ["-qq", "-o=APT::Sandbox::User=root", "-o=Dir::Cache=/dev/null"],
        );
        command.args(options).args(args).current_dir(directory);
        run(&format!("download {}", packages.join(" or ")), &mut command)
    };
    let download = |options: &[String]| {
        let mut result = Err(anyhow!("no package is named"));
        for package in packages {
            result = result.or_else(|_| apt_get(&["download", package], options));
        }
        result
    };
    if download(&[]).is_err() {
        // The system's package lists are missing or outdated, and only root could update them.
        let lists = paths::cache()?.join("apt");
        fs::create_dir_all(lists.join("partial"))?;
        let options = [format!("-o=Dir::State::Lists={}", lists.display())];
        // An unrelated source may be unreachable.
        let updated = apt_get(&["update"], &options);
        download(&options).or_else(|error| updated.and(Err(error)))?;
    }
    fs::read_dir(directory)?
        .flatten()
        .map(|entry| entry.path())
        .find(|path| path.extension().is_some_and(|extension| extension == "deb"))
        .context("apt-get download left no package")
}

/// Finds a program in the unpacked package `tree`. A symlink is only an alias, and would break when it is moved.
fn find_program(tree: &Path, name: &str) -> Option<PathBuf> {
    PROGRAM_DIRECTORIES
        .iter()
        .map(|directory| tree.join(directory).join(name))
        .find(|path| path.is_file() && !path.is_symlink())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn program_is_found_with_and_without_merged_usr() -> Result<()> {
        for path in ["bin/busybox", "usr/bin/busybox"] {
            let tree = tempfile::tempdir()?;
            let program = tree.path().join(path);
            fs::create_dir_all(program.with_file_name(""))?;
            fs::write(&program, "")?;
            assert_eq!(find_program(tree.path(), "busybox"), Some(program));
        }
        Ok(())
    }
}
