//! Checks that rustic_core uses the chunker in `crates/cdc`. Cargo only warns about an unused `[patch]`.

use std::path::Path;

use anyhow::{Result, ensure};

use crate::{cargo, sh};

/// Fails if rustic_core does not depend on `crates/cdc`.
pub fn chunker_is_patched(workspace: &Path) -> Result<()> {
    let dependencies = sh::run(
        "list the dependencies of rustic_core",
        cargo::command()
            .args(["tree", "--package=rustic_core", "--depth=1"])
            .current_dir(workspace),
    )?;
    ensure!(
        dependencies.contains("crates/cdc"),
        "rustic_core does not use crates/cdc, which slows the first backup of small files: give that crate the \
         version of rustic_cdc that rustic_core requires"
    );
    Ok(())
}
