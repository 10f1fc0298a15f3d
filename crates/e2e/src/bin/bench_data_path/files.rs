//! Generates deterministic, incompressible benchmark files and compares directory trees.

use anyhow::{Context as _, Result, ensure};
use std::fs::{self, File};
use std::io::{BufWriter, Read as _, Write as _};
use std::path::Path;

/// A xorshift generator: fast and incompressible.
struct Noise(u64);

impl Noise {
    fn fill(&mut self, block: &mut [u8]) {
        for eight in block.chunks_mut(8) {
            self.0 ^= self.0 << 13;
            self.0 ^= self.0 >> 7;
            self.0 ^= self.0 << 17;
            let bytes = self.0.to_le_bytes();
            eight.copy_from_slice(&bytes[..eight.len()]);
        }
    }
}

/// Writes `count` files of up to 4 KiB, 100 per directory.
pub fn many(root: &Path, count: usize) -> Result<()> {
    let mut noise = Noise(0x9e37_79b9_7f4a_7c15);
    let mut block = [0; 4096];
    for number in 0..count {
        let directory = root.join(format!("{:04}", number / 100));
        if number % 100 == 0 {
            fs::create_dir_all(&directory)?;
        }
        let length = 1 + number * 37 % block.len();
        noise.fill(&mut block[..length]);
        fs::write(directory.join(format!("{number:06}")), &block[..length])?;
    }
    Ok(())
}

/// Writes one file of the given size.
pub fn one(path: &Path, bytes: u64) -> Result<()> {
    let mut noise = Noise(0x2545_f491_4f6c_dd1d);
    let mut file = BufWriter::with_capacity(1 << 20, File::create(path)?);
    let mut block = vec![0; 1 << 20];
    let mut left = bytes;
    while left > 0 {
        let length = usize::try_from(left).unwrap_or(usize::MAX).min(block.len());
        noise.fill(&mut block[..length]);
        file.write_all(&block[..length])?;
        left -= length as u64;
    }
    file.flush().context("the large file")
}

/// Fails unless both trees have the same names and contents.
pub fn same(original: &Path, actual: &Path) -> Result<()> {
    let names = |directory: &Path| -> Result<Vec<_>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(directory)? {
            names.push(entry?.file_name());
        }
        names.sort();
        Ok(names)
    };
    let all = names(original)?;
    ensure!(
        all == names(actual)?,
        "{} and {} contain different names",
        original.display(),
        actual.display()
    );
    for name in all {
        let (one, other) = (original.join(&name), actual.join(&name));
        if one.is_dir() {
            same(&one, &other)?;
        } else {
            same_file(&one, &other).with_context(|| other.display().to_string())?;
        }
    }
    Ok(())
}

fn same_file(one: &Path, other: &Path) -> Result<()> {
    let mut files = (File::open(one)?, File::open(other)?);
    let length = files.0.metadata()?.len();
    ensure!(length == files.1.metadata()?.len(), "the length differs");
    let mut blocks = (vec![0; 1 << 20], vec![0; 1 << 20]);
    let mut left = length;
    while left > 0 {
        let part = usize::try_from(left).unwrap_or(usize::MAX).min(blocks.0.len());
        files.0.read_exact(&mut blocks.0[..part])?;
        files.1.read_exact(&mut blocks.1[..part])?;
        ensure!(blocks.0[..part] == blocks.1[..part], "the content differs");
        left -= part as u64;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comparison_detects_a_changed_byte() {
        let root = std::env::temp_dir().join(format!("holdfast-files-{}", std::process::id()));
        let (a, b) = (root.join("a"), root.join("b"));
        for directory in [&a, &b] {
            fs::create_dir_all(directory).expect("a folder");
            many(directory, 150).expect("files");
            one(&directory.join("large"), (2 << 20) + 3).expect("a file");
        }
        same(&a, &b).expect("the same");
        assert_eq!(fs::metadata(a.join("large")).expect("it").len(), (2 << 20) + 3);
        let mut large = fs::read(b.join("large")).expect("it");
        *large.last_mut().expect("a byte") ^= 1;
        fs::write(b.join("large"), large).expect("written");
        assert!(same(&a, &b).is_err());
        fs::remove_dir_all(&root).expect("removed");
    }
}
