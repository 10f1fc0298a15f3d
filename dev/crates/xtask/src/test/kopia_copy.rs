//! Makes a temporary copy of kopia for the tests that need no cluster. Unlike the tool cache, the copy is open to the other
//! users as which some tests run, and it can derive keys quickly.
//!
//! Every kopia process derives the repository's key with scrypt, which is nine tenths of its work in a small repository.
//! kopia knows only one cost, and no flag lowers it. The copy differs from the original in that number and in the
//! algorithm's name, so neither can open the other's repositories. Holdfast's reader takes the cost from the name.
//!
//! The scenarios, the full tier and every image use the original cost.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use anyhow::{Context as _, Result};
use tempfile::TempDir;

/// scrypt's parameter N in kopia's algorithm `scrypt-65536-8-1`.
const PRODUCTION_COST: u32 = 65_536;
const TEST_COST: u32 = 16;

/// The copy, which is deleted when this value is dropped.
pub struct KopiaCopy {
    directory: TempDir,
}

impl KopiaCopy {
    /// Writes `program` to a directory that every user can read.
    ///
    /// # Errors
    /// If the temporary directory is not writable.
    pub fn new(program: &[u8]) -> Result<Self> {
        let directory = tempfile::tempdir().context("cannot create a directory for a copy of kopia")?;
        let copy = Self { directory };
        let path = copy.path();
        fs::write(&path, program).with_context(|| format!("cannot write {}", path.display()))?;

        for path in [copy.directory.path(), path.as_path()] {
            fs::set_permissions(path, Permissions::from_mode(0o755))?;
        }
        Ok(copy)
    }

    pub fn path(&self) -> PathBuf {
        self.directory.path().join("kopia")
    }
}

/// Lowers the cost in `program`. Returns `None` if its code is not recognized, as on processors other than x86-64.
pub fn with_test_cost(program: &[u8]) -> Option<Vec<u8>> {
    let mut program = program.to_vec();
    for encode in [scrypt_parameters, algorithm_name] {
        let original = encode(PRODUCTION_COST);
        let start = program
            .windows(original.len())
            .position(|code| code == original)?;
        program[start..start + original.len()].copy_from_slice(&encode(TEST_COST));
    }
    Some(program)
}

/// The name that kopia records in a repository, with the same length for both costs.
fn algorithm_name(cost: u32) -> Vec<u8> {
    format!("scrypt-{cost:05}-8-1").into_bytes()
}

/// The x86-64 instructions that fill in the four fields of kopia's `scryptKeyDeriver`.
fn scrypt_parameters(cost: u32) -> Vec<u8> {
    let mut code = vec![0x48, 0xc7, 0x00]; // mov [rax], N
    code.extend(cost.to_le_bytes());
    code.extend([0x48, 0xc7, 0x40, 8, 8, 0, 0, 0]); // mov [rax + 8], r
    code.extend([0x48, 0xc7, 0x40, 16, 1, 0, 0, 0]); // mov [rax + 16], p
    code.extend([0x48, 0xc7, 0x40, 24, 16, 0, 0, 0]); // mov [rax + 24], minimum length of the salt
    code
}

#[cfg(test)]
mod tests {
    use super::*;

    fn program(cost: u32) -> Vec<u8> {
        [
            b"before".to_vec(),
            scrypt_parameters(cost),
            algorithm_name(cost),
            b"after".to_vec(),
        ]
        .concat()
    }

    #[test]
    fn only_the_cost_changes() {
        assert_eq!(
            with_test_cost(&program(PRODUCTION_COST)),
            Some(program(TEST_COST))
        );
    }

    #[test]
    fn other_code_is_not_recognized() {
        assert_eq!(with_test_cost(&program(2 * PRODUCTION_COST)), None);
    }
}
