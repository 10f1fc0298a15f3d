//! Generates incompressible benchmark files and compares directory trees.

use std::fs::{self, File};
use std::io::{Read as _, Seek as _, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use crate::sh;

pub const RANDOM: &str = "/dev/urandom";

/// Writes `count` files of up to 4 KiB, 100 per directory.
pub fn write_small(root: &Path, count: u32) -> Result<()> {
    write_many(root, 0..count, |number| 1 + number * 37 % 4096)
}

/// Writes a file of `length(number)` bytes for each number, 100 per directory.
pub fn write_many(root: &Path, numbers: Range<u32>, length: impl Fn(usize) -> usize) -> Result<()> {
    let mut random = File::open(RANDOM)?;
    for number in numbers {
        let directory = root.join(format!("{:04}", number / 100));
        fs::create_dir_all(&directory)?;
        let mut contents = vec![0; length(number as usize)];
        random.read_exact(&mut contents)?;
        fs::write(directory.join(format!("{number:06}")), contents)?;
    }
    Ok(())
}

/// Creates `count` dangling symlinks, 10 per directory. Each target has `bytes` of random data, as hexadecimal names.
pub fn write_symlinks(root: &Path, count: u32, bytes: u32) -> Result<()> {
    let mut random = File::open(RANDOM)?;
    let mut data = vec![0; bytes as usize];

    for number in 0..count {
        random.read_exact(&mut data)?;
        let (names, _) = data.as_chunks::<16>();
        let target: PathBuf = names
            .iter()
            .map(|name| format!("{:032x}", u128::from_le_bytes(*name)))
            .collect();

        let directory = root.join(format!("{:04}", number / 10));
        fs::create_dir_all(&directory)?;
        symlink(target, directory.join(format!("link-{number}")))?;
    }
    Ok(())
}

/// A shell script that writes `count` files of `bytes` each, 100 per directory. The first file is `0/0`.
pub fn fill_script(count: u32, bytes: u32) -> String {
    format!(
        "for n in $(seq 0 {}); do mkdir -p $((n / 100)); head -c {bytes} {RANDOM} > $((n / 100))/$n; done",
        count - 1
    )
}

/// Gives one file in the directory `root` 2 KiB of new contents.
pub fn write_changing(root: &Path) -> Result<()> {
    fs::create_dir_all(root)?;
    let mut contents = [0; 2048];
    File::open(RANDOM)?.read_exact(&mut contents)?;
    Ok(fs::write(root.join("changing"), contents)?)
}

/// Writes `bytes` of new contents into an existing file at `offset`, which may be its end.
pub fn overwrite(path: &Path, offset: u64, bytes: u64) -> Result<()> {
    let mut file = File::options().write(true).open(path)?;
    file.seek(SeekFrom::Start(offset))?;
    std::io::copy(&mut File::open(RANDOM)?.take(bytes), &mut file)?;
    Ok(())
}

/// Writes one file into the directory `root`.
pub fn write_large(root: &Path, mebibytes: u32) -> Result<()> {
    fs::create_dir_all(root)?;
    let mut file = File::create(root.join("large"))?;
    std::io::copy(
        &mut File::open(RANDOM)?.take(u64::from(mebibytes) << 20),
        &mut file,
    )?;
    Ok(())
}

/// Writes the page cache to disk. A restore syncs its whole filesystem, and would otherwise pay for earlier writes.
pub fn flush() -> Result<()> {
    sh::run("flush the page cache", &mut Command::new("sync")).map(drop)
}

/// Fails unless both trees have the same names and contents.
pub fn compare(source: &Path, restored: &Path) -> Result<()> {
    sh::run(
        "verify the restored files",
        sh::cmd("diff", ["-rq", "--no-dereference"]).args([source, restored]),
    )
    .map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comparison_detects_a_missing_file_and_a_changed_byte() -> Result<()> {
        let source = tempfile::tempdir()?;
        let restored = tempfile::tempdir()?;
        let source = source.path();
        let restored = restored.path();
        write_small(source, 1)?;
        fs::create_dir(restored.join("0000"))?;
        assert!(compare(source, restored).is_err());
        let byte = fs::read(source.join("0000/000000"))?[0];
        for written in [byte, byte ^ 1] {
            fs::write(restored.join("0000/000000"), [written])?;
            assert_eq!(compare(source, restored).is_ok(), written == byte);
        }
        Ok(())
    }
}
