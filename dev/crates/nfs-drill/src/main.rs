//! `cargo xtask drill nfs`: runs the real mover against the kernel's NFS server and Samba in a virtual machine.
//!
//! The operator's reconcilers run in this process, on an in-memory cluster. The virtual machine takes the place of the
//! node. This is a program of its own, so that devtools need not wait for the operator to compile.

mod cases;
mod node;
mod run;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Result, anyhow, ensure};
use clap::Parser;
use holdfast_devcluster::progress::{print_line, seconds};
use holdfast_devcluster::vm::{self, VirtualMachine};
use holdfast_devcluster::{paths, tools};
use rayon::prelude::*;

use crate::cases::{Suite, Variant};

#[derive(Parser)]
struct Args {
    /// The mover's binary.
    #[arg(long)]
    mover: PathBuf,
    /// Run only the cases whose names contain one of these.
    names: Vec<String>,
}

fn main() -> Result<()> {
    let args = Args::parse();
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();

    let workspace = paths::workspace()?;
    let sources = workspace.join("dev/drills/nfs");
    let suite = Suite::read(&sources.join("cases.yaml"))?;
    let selected = suite.select(&args.names)?;

    let logs = workspace.join("target/drill-nfs");
    let files = [
        ("init.sh", sources.join("init.sh")),
        ("functions.sh", sources.join("functions.sh")),
        ("holdfast-mover", args.mover),
        ("kopia", tools::kopia()?),
    ];
    let machine = Arc::new(VirtualMachine::boot(&sources.join("image.sh"), &logs, &files)?);

    rayon::ThreadPoolBuilder::new()
        .num_threads(vm::CPUS)
        .build_global()?;
    let failed = selected
        .iter()
        .par_bridge()
        .filter(|variant| !run_and_report(&suite, variant, &machine))
        .count();

    let total = selected.len();
    ensure!(
        failed == 0,
        "{failed} of {total} cases failed. The scripts and their logs are in {}",
        logs.display()
    );
    print_line(format!("{total} of {total} cases passed"));
    Ok(())
}

/// Returns whether the case passed.
fn run_and_report(suite: &Suite, variant: &Variant, machine: &Arc<VirtualMachine>) -> bool {
    let started = Instant::now();
    let result = catch_unwind(AssertUnwindSafe(|| run::case(suite, variant, machine)))
        .unwrap_or_else(|_| Err(anyhow!("the case panicked")));

    let time = seconds(started.elapsed());
    match &result {
        Ok(()) => print_line(format!("ok ({time}): {}", variant.name())),
        Err(error) => print_line(format!("FAILED ({time}): {}: {error:#}", variant.name())),
    }
    result.is_ok()
}
