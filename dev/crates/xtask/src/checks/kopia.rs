//! Checks that the tests run the version of kopia that the release images contain.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};

use crate::cluster;

/// Fails unless `dev/kopia/go.mod` and the Dockerfile name the same version of kopia.
pub fn kopia_has_one_version(workspace: &Path) -> Result<()> {
    let tested = cluster::kopia_version(workspace)?;

    let dockerfile = std::fs::read_to_string(workspace.join("Dockerfile"))?;
    let shipped = dockerfile
        .split_once("/kopia/kopia:")
        .and_then(|(_, rest)| rest.split([' ', '@']).next())
        .context("the Dockerfile has no image kopia/kopia with a tag")?;

    ensure!(
        shipped == tested,
        "the Dockerfile ships kopia {shipped}, but the tests run {tested}: in dev/kopia, run \
         `go get github.com/kopia/kopia@v{shipped} && go mod tidy`"
    );
    Ok(())
}
