//! Boots Debian under QEMU and runs scripts in it, for tests that need kernel modules. It needs no KVM and has no network.
//!
//! The host writes `NAME.sh` to a shared directory, and the name to the console. The guest answers with the files
//! `NAME.log` and `NAME.exit`.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use sha2::{Digest as _, Sha256};

use crate::binaries::{component_dir, populate};
use crate::progress::ProgressStep;
use crate::{packages, paths, sh};

/// The number of the guest's processors.
pub const CPUS: usize = 2;

const QEMU: &str = "qemu-system-x86_64";
const CONSOLE_LOG: &str = "console.log";
/// How long the boot or one script may take.
const TIMEOUT: Duration = Duration::from_mins(15);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A running guest, which is killed when this value is dropped. Its disk keeps no changes.
pub struct VirtualMachine {
    qemu: Mutex<Child>,
    shared: PathBuf,
}

pub struct ScriptResult {
    pub succeeded: bool,
    /// Standard output and standard error.
    pub output: String,
}

impl VirtualMachine {
    /// Installs QEMU, and boots the image that the script `recipe` builds. The directory `shared` is emptied, gets a copy of
    /// each of `files` under the given name, and is the guest's `/shared`.
    ///
    /// # Errors
    /// If the host is not x86-64, a package cannot be installed, or the guest does not start.
    pub fn boot(recipe: &Path, shared: &Path, files: &[(&str, PathBuf)]) -> Result<Self> {
        ensure!(
            std::env::consts::ARCH == "x86_64",
            "the virtual machine runs this host's binaries, and so needs an x86-64 host"
        );
        if !sh::available(QEMU) {
            packages::install(&["qemu-system-x86"])?;
        }
        let image = cached_image(recipe)?;

        if shared.exists() {
            fs::remove_dir_all(shared)?;
        }
        fs::create_dir_all(shared)?;
        for (name, path) in files {
            fs::copy(path, shared.join(name)).with_context(|| format!("cannot copy {}", path.display()))?;
        }

        let step = ProgressStep::start("virtual machine");
        let qemu = qemu_command(&image, shared)
            .stdin(Stdio::piped())
            .stdout(File::create(shared.join(CONSOLE_LOG))?)
            .spawn()
            .with_context(|| format!("cannot start {QEMU}"))?;
        let machine = Self {
            qemu: Mutex::new(qemu),
            shared: shared.to_owned(),
        };
        machine.wait_for_exit_code("boot")?;
        step.done("started");
        Ok(machine)
    }

    /// Runs a shell script as root. `name` must be unique. Several threads can run scripts at once.
    ///
    /// # Errors
    /// If the guest has stopped or the script does not end.
    pub fn run(&self, name: &str, script: &str) -> Result<ScriptResult> {
        fs::write(self.shared.join(format!("{name}.sh")), script)?;
        if let Some(console) = &mut self.qemu().stdin {
            writeln!(console, "{name}").context("the virtual machine has stopped")?;
        }

        let code = self.wait_for_exit_code(name)?;
        Ok(ScriptResult {
            succeeded: code == 0,
            output: fs::read_to_string(self.shared.join(format!("{name}.log")))?,
        })
    }

    fn wait_for_exit_code(&self, name: &str) -> Result<u8> {
        let path = self.shared.join(format!("{name}.exit"));
        let started = Instant::now();
        loop {
            if let Ok(code) = fs::read_to_string(&path).unwrap_or_default().trim().parse() {
                return Ok(code);
            }

            let is_running = self.qemu().try_wait()?.is_none();
            ensure!(
                is_running && started.elapsed() < TIMEOUT,
                "the virtual machine did not finish {name}. Its console ends with:\n{}",
                sh::tail_of_file(&self.shared.join(CONSOLE_LOG), 40)
            );
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    fn qemu(&self) -> MutexGuard<'_, Child> {
        self.qemu.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for VirtualMachine {
    fn drop(&mut self) {
        let mut qemu = self.qemu();
        let _ = qemu.kill();
        let _ = qemu.wait();
    }
}

/// Returns the directory of the image, and builds it if `recipe` has changed.
fn cached_image(recipe: &Path) -> Result<PathBuf> {
    let digest = Sha256::digest(fs::read(recipe)?);
    let directory = component_dir("vm", &paths::hex(&digest[..4]))?;

    populate(&directory, &["kernel", "initrd", "disk"], |temporary| {
        packages::install(&["mmdebstrap", "debian-archive-keyring", "e2fsprogs"])?;

        let step = ProgressStep::start("image of the virtual machine");
        // In a mount namespace, an interrupted build leaves nothing mounted.
        let mut build = sh::cmd("unshare", ["--mount", "sh"]);
        build.arg(recipe).current_dir(temporary);
        sh::run_streaming("build the image", &mut build, |line| step.note(line))?;
        step.done("built");
        Ok(())
    })?;
    Ok(directory)
}

fn qemu_command(image: &Path, shared: &Path) -> Command {
    let kernel_options = "root=/dev/vda rw init=/start console=ttyS0 quiet panic=-1 mitigations=off";
    let share = format!(
        "local,path={},mount_tag=shared,security_model=none",
        shared.display()
    );

    let mut command = sh::cmd(QEMU, ["-nodefaults", "-no-reboot", "-display", "none"]);
    command
        .current_dir(image)
        // Emulating newer vector instructions is slower than doing without them.
        .args(["-accel", "tcg", "-cpu", "Nehalem,+aes,+pclmulqdq,+rdrand"])
        .args(["-smp", &CPUS.to_string(), "-m", "3G"])
        .args([
            "-kernel",
            "kernel",
            "-initrd",
            "initrd",
            "-append",
            kernel_options,
        ])
        .args(["-drive", "file=disk,format=raw,if=virtio,snapshot=on"])
        .args(["-virtfs", &share, "-serial", "stdio"]);
    command
}
