//! Generates incompressible benchmark files and compares directory trees.

use std::fs::{self, File};
use std::io::{Read as _, Seek as _, SeekFrom};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use crate::sh;

pub const RANDOM: &str = "/dev/urandom";

/// The number and the size of the files of a small volume.
pub const FILES: u32 = 5_000;
pub const FILE_BYTES: u32 = 20_000;

/// The directory levels of a deep tree, and the size of the file that changes in it.
pub const DEEP_LEVELS: usize = 10;
pub const CHANGED_MEBIBYTES: u32 = 256;

/// Writes `count` files of up to 4 KiB, 100 per directory.
pub fn write_small(root: &Path, count: u32) -> Result<()> {
    write_many(root, 0..count, small_length)
}

/// Like [`write_small`], into one directory.
pub fn write_flat(directory: &Path, count: u32) -> Result<()> {
    write_into(|_| directory.to_owned(), 0..count, small_length)
}

fn small_length(number: usize) -> usize {
    1 + number * 37 % 4096
}

/// Writes a file of `length(number)` bytes for each number, 100 per directory.
pub fn write_many(root: &Path, numbers: Range<u32>, length: impl Fn(usize) -> usize) -> Result<()> {
    write_into(
        |number| root.join(format!("{:04}", number / 100)),
        numbers,
        length,
    )
}

fn write_into(
    directory: impl Fn(u32) -> PathBuf,
    numbers: Range<u32>,
    length: impl Fn(usize) -> usize,
) -> Result<()> {
    let mut random = File::open(RANDOM)?;
    for number in numbers {
        let directory = directory(number);
        fs::create_dir_all(&directory)?;
        let mut contents = vec![0; length(number as usize)];
        random.read_exact(&mut contents)?;
        fs::write(directory.join(format!("{number:06}")), contents)?;
    }
    Ok(())
}

/// Gives each of the first `count` files of [`write_many`] an ACL, an attribute and a second name.
pub fn add_metadata(root: &Path, count: u32) -> Result<()> {
    // Version 2, with entries for the owner, user 7, the group, the mask and others (`linux/posix_acl_xattr.h`).
    let entries = [0x01, 0x02, 0x04, 0x10, 0x20].map(|tag| [tag, 0, 6, 0, 7, 0, 0, 0]);
    let acl = [&[2, 0, 0, 0], entries.as_flattened()].concat();

    for number in 0..count {
        let path = root.join(format!("{:04}/{number:06}", number / 100));
        xattr::set(&path, "system.posix_acl_access", &acl)?;
        xattr::set(
            &path,
            "user.checksum",
            format!("{:032x}", number.wrapping_mul(2_654_435_761)).as_bytes(),
        )?;
        fs::hard_link(&path, path.with_extension("link"))?;
    }
    Ok(())
}

/// A shell script that writes `count` files of `bytes` each, 100 per directory, under this many `levels` of directories.
/// Each part of the first file's path is `0`.
pub fn fill_script(count: u32, bytes: u32, levels: usize) -> String {
    let directory = "$((n / 100))/".repeat(levels);
    format!(
        "for n in $(seq 0 {}); do [ -d {directory} ] || mkdir -p {directory}; head -c {bytes} {RANDOM} > {directory}$n; done",
        count - 1
    )
}

/// Like [`fill_script`] for one level and text files of 1 kB, but without a process for each file.
pub fn many_files_script(count: u32) -> String {
    format!(
        r#"seq 0 {} | xargs mkdir; base64 -w 1000 {RANDOM} | awk "{{ f = int(n / 100) \"/\" (n + 0); print > f; close(f); if (++n == {count}) exit }}""#,
        (count - 1) / 100
    )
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
