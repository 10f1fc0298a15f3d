//! Builds container images without a container engine and loads them into a local cluster.
//!
//! An image is a single-layer docker-archive with a binary and its shared libraries. Builds are reproducible
//! and tagged by digest, so a Deployment rolls out exactly when the binary changes.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use serde_json::json;
use sha2::{Digest, Sha256};

use crate::node::Node;
use crate::paths::{ClusterPaths, hex};
use crate::sh::{cmd, run};
use crate::{Running, binaries, packages};

/// The pod sandbox image.
pub const PAUSE: &str = "localhost/holdfast-pause:dev";
/// Debian's bundle of public CA certificates.
const CA_BUNDLE: &str = "/etc/ssl/certs/ca-certificates.crt";
/// The user of every image: a number, so that `runAsNonRoot` can be checked.
const USER: u32 = 65532;

/// A container image stored as a tar archive.
#[derive(Clone, Debug)]
pub struct Image {
    /// The full reference, as in `localhost/holdfast-operator:1a2b3c4d5e6f`.
    pub reference: String,
    /// The docker-archive tar.
    pub archive: PathBuf,
}

/// The files and entrypoint of an image.
#[derive(Clone, Debug, Default)]
pub struct Content {
    files: BTreeMap<String, Source>,
    entrypoint: Vec<String>,
}

#[derive(Clone, Debug)]
enum Source {
    File(PathBuf, u32),
    Text(String),
    Link(String),
    Dir(u32),
}

impl Content {
    /// An image that runs `program`, with the libraries it is linked with.
    pub fn program(program: &Path) -> Result<Self> {
        let name = program
            .file_name()
            .and_then(|name| name.to_str())
            .context("the binary's path has no file name")?;
        let mut content = Self::default();
        let destination = format!("usr/bin/{name}");
        content.add_program(program, &destination)?;
        // Needed to verify public TLS endpoints.
        let ca_bundle = Path::new(CA_BUNDLE);
        if ca_bundle.exists() {
            let destination = CA_BUNDLE.trim_start_matches('/').to_owned();
            content
                .files
                .insert(destination, Source::File(ca_bundle.to_path_buf(), 0o644));
        }
        content.entrypoint = vec![format!("/{destination}")];
        Ok(content)
    }

    /// Adds a binary at `destination` (no leading slash), with its shared libraries.
    pub fn add_program(&mut self, program: &Path, destination: &str) -> Result<()> {
        let libraries = libraries(program)?;
        for library in &libraries {
            self.files.insert(
                library_path(library, &libraries),
                Source::File(library.into(), 0o755),
            );
        }
        self.files
            .insert(destination.to_owned(), Source::File(program.to_path_buf(), 0o755));
        Ok(())
    }
}

/// Builds the image `repository` in `directory`, tagged with `tag` or else its digest.
pub fn build(directory: &Path, repository: &str, tag: Option<&str>, content: &Content) -> Result<Image> {
    fs::create_dir_all(directory)?;
    let short = repository.rsplit('/').next().unwrap_or(repository);
    // Another command may be building or loading the same image.
    let staging = tempfile::tempdir_in(directory)?;
    let [layer, unfinished] = ["layer", "archive"].map(|name| staging.path().join(name));
    let digest =
        write_layer(&layer, content).with_context(|| format!("cannot build the image {repository}"))?;
    let config = serde_json::to_vec(&json!({
        "architecture": match std::env::consts::ARCH { "x86_64" => "amd64", "aarch64" => "arm64", other => other },
        "os": "linux",
        "created": "1970-01-01T00:00:00Z",
        "config": {
            "Entrypoint": content.entrypoint,
            "User": format!("{USER}:{USER}"),
            "WorkingDir": "/",
            // See the Dockerfile for why the mover needs MALLOC_ARENA_MAX and TZ.
            "Env": ["PATH=/usr/bin:/bin", "MALLOC_ARENA_MAX=2", "TZ=UTC0"],
        },
        "rootfs": {"type": "layers", "diff_ids": [format!("sha256:{digest}")]},
        "history": [{"created": "1970-01-01T00:00:00Z", "created_by": "cargo xtask"}],
    }))?;
    let config_digest = hex(&Sha256::digest(&config));
    let reference = format!("{repository}:{}", tag.unwrap_or(&config_digest[..12]));
    let manifest = serde_json::to_vec(&json!([{
        "Config": format!("{config_digest}.json"),
        "RepoTags": [reference],
        "Layers": [format!("{digest}.tar")],
    }]))?;
    let archive = directory.join(format!("{short}.tar"));
    let mut tar = tar::Builder::new(BufWriter::new(File::create(&unfinished)?));
    append(
        &mut tar,
        &format!("{config_digest}.json"),
        0o644,
        config.len() as u64,
        config.as_slice(),
    )?;
    let size = fs::metadata(&layer)?.len();
    append(
        &mut tar,
        &format!("{digest}.tar"),
        0o644,
        size,
        BufReader::new(File::open(&layer)?),
    )?;
    append(
        &mut tar,
        "manifest.json",
        0o644,
        manifest.len() as u64,
        manifest.as_slice(),
    )?;
    tar.into_inner()?.flush()?;
    fs::rename(unfinished, &archive)?;
    Ok(Image { reference, archive })
}

/// Loads `image` into each node of the cluster, unless it is already present.
pub fn load(cluster: &Running, image: &Image) -> Result<()> {
    let mut nodes = cluster.nodes().iter();
    nodes.try_for_each(|node| load_into(cluster, *node, image))
}

pub(crate) fn load_into(cluster: &Running, node: Node, image: &Image) -> Result<()> {
    let paths = &node.paths(&cluster.paths);
    let address = format!("--address={}", paths.containerd_socket().display());
    let ctr = binaries::containerd(&paths.workspace, cluster.version())?.join("ctr");
    let ctr = |args: &[&str]| cmd(&ctr, [&[address.as_str(), "--namespace=k8s.io"], args].concat());
    let reference = image.reference.as_str();
    let known = run("list the node's images", &mut ctr(&["images", "ls", "-q"]))?;
    let fixed = reference.ends_with(":dev");
    if !fixed && known.lines().any(|line| line == reference) {
        return Ok(());
    }
    let mut import = ctr(&["images", "import", "--digests=false"]);
    // Older versions of ctr always import locally and lack the flag.
    if run("query ctr", &mut ctr(&["images", "import", "--help"]))?.contains("--local") {
        import.arg("--local");
    }
    run(&format!("load the image {reference}"), import.arg(&image.archive))?;
    Ok(())
}

/// The images every node has: pause, and busybox for tests and examples.
pub fn node_images(paths: &ClusterPaths) -> Result<Vec<Image>> {
    let directory = paths.data.join("images");
    let mut pause = Content::program(&packages::busybox()?)?;
    pause
        .entrypoint
        .extend(["sleep".to_owned(), i32::MAX.to_string()]);
    Ok(vec![
        build(&directory, "localhost/holdfast-pause", Some("dev"), &pause)?,
        tools(&directory, "localhost")?,
        // The node cannot pull images, and the manifests in `examples/` must work unchanged.
        build(&directory, "busybox", Some("1.37"), &shell()?)?,
    ])
}

/// The reference of [`tools`].
pub fn tools_reference(prefix: &str) -> String {
    format!("{prefix}/holdfast-busybox:dev")
}

/// Builds `<prefix>/holdfast-busybox:dev`, an image with a shell, in `directory`.
pub fn tools(directory: &Path, prefix: &str) -> Result<Image> {
    build(
        directory,
        &format!("{prefix}/holdfast-busybox"),
        Some("dev"),
        &shell()?,
    )
}

/// The directory of the newest PostgreSQL server that Debian's packages have installed on this host.
pub fn postgres_installation() -> Option<PathBuf> {
    let versions = fs::read_dir("/usr/lib/postgresql")
        .ok()?
        .flatten()
        .map(|entry| entry.path());
    versions.filter(|path| path.join("bin/postgres").exists()).max()
}

/// The program that the Debian package sqlite3 installs.
pub const SQLITE: &str = "/usr/bin/sqlite3";

/// Builds `localhost/holdfast-databases:dev`, with a shell, PostgreSQL, pgbench and SQLite, in `directory`.
pub fn databases(directory: &Path) -> Result<Image> {
    let home =
        postgres_installation().context("PostgreSQL is missing: install the Debian package postgresql")?;
    let home = home.display().to_string();
    let mut content = shell()?;
    content
        .add_program(Path::new(SQLITE), "bin/sqlite3")
        .context("cannot add SQLite: install the Debian package sqlite3")?;
    for file in [
        "bin/postgres",
        "bin/initdb",
        "bin/psql",
        "bin/pgbench",
        "bin/pg_ctl",
        "bin/pg_dump",
        "bin/pg_dumpall",
        "lib/plpgsql.so",
        "lib/dict_snowball.so",
    ] {
        let path = format!("{home}/{file}");
        content.add_program(Path::new(&path), &path[1..])?;
        content.files.insert(file.to_owned(), Source::Link(path));
    }
    // The official PostgreSQL image starts as root, and changes its user with gosu.
    content.add_program(&packages::gosu()?, "bin/gosu")?;
    let user =
        Source::Text("root:x:0:0:root:/:/bin/sh\npostgres:x:999:999:postgres:/tmp:/bin/false\n".to_owned());
    content.files.insert("etc/passwd".to_owned(), user);
    let share = home.replace("/lib/", "/share/");
    let mut find = cmd("find", ["-L", &share, "/usr/share/zoneinfo/UTC", "-type", "f"]);
    for path in run("list PostgreSQL's data files", &mut find)?.lines() {
        content
            .files
            .insert(path[1..].to_owned(), Source::File(path.into(), 0o644));
    }
    build(directory, "localhost/holdfast-databases", Some("dev"), &content)
}

fn shell() -> Result<Content> {
    let program = packages::busybox()?;
    let mut busybox = Content::program(&program)?;
    let applets = run("list busybox's programs", &mut cmd(&program, ["--list"]))?;
    for applet in applets.lines().filter(|applet| *applet != "busybox") {
        let link = Source::Link("/usr/bin/busybox".to_owned());
        busybox.files.insert(format!("bin/{applet}"), link);
    }
    busybox.entrypoint.clear();
    Ok(busybox)
}

/// The libraries that `program` is linked with, as absolute paths.
fn libraries(program: &Path) -> Result<Vec<String>> {
    let output = cmd("ldd", [program])
        .output()
        .context("`ldd` could not be started: install libc-bin")?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let errors = String::from_utf8_lossy(&output.stderr);
    if text.contains("not found") {
        bail!(
            "{} needs a shared library that is not installed:\n{text}",
            program.display()
        );
    }
    if !output.status.success()
        && !errors.contains("not a dynamic executable")
        && !text.contains("statically")
    {
        bail!(
            "the libraries of {} cannot be listed: {errors}",
            program.display()
        );
    }
    Ok(parse_ldd(&text))
}

/// Where one of a program's `libraries` goes in an image, without a leading slash. An image has no `ld.so.cache`, so a
/// library from outside the system's directories, such as that of a separately installed GCC, goes beside libc.
fn library_path(library: &str, libraries: &[String]) -> String {
    let is_system = library.starts_with("/lib") || library.starts_with("/usr/lib");
    let libc_directory = libraries.iter().find_map(|path| path.strip_suffix("/libc.so.6"));
    let path = match libc_directory.zip(library.rsplit_once('/')) {
        Some((directory, (_, name))) if !is_system => &format!("{directory}/{name}"),
        _ => library,
    };
    path.trim_start_matches('/').to_owned()
}

fn parse_ldd(text: &str) -> Vec<String> {
    text.lines()
        .filter_map(|line| line.split_ascii_whitespace().find(|word| word.starts_with('/')))
        .map(str::to_owned)
        .collect()
}

/// Writes the layer and returns its SHA-256.
fn write_layer(path: &Path, content: &Content) -> Result<String> {
    let mut entries = content.files.clone();
    entries.insert("tmp".to_owned(), Source::Dir(0o1777));
    entries.entry("etc/passwd".to_owned()).or_insert_with(|| {
        Source::Text(format!(
            "root:x:0:0:root:/:/bin/false\nnonroot:x:{USER}:{USER}:nonroot:/tmp:/bin/false\n"
        ))
    });
    entries.insert(
        "etc/group".to_owned(),
        Source::Text(format!("root:x:0:\nnonroot:x:{USER}:\n")),
    );
    let destinations: Vec<String> = entries.keys().cloned().collect();
    for destination in destinations {
        for parent in Path::new(&destination).ancestors().skip(1) {
            let parent = parent.to_string_lossy().into_owned();
            if !parent.is_empty() {
                entries.entry(parent).or_insert(Source::Dir(0o755));
            }
        }
    }
    let file = BufWriter::new(File::create(path)?);
    let mut tar = tar::Builder::new(Hashing {
        inner: file,
        hash: Sha256::new(),
    });
    for (destination, source) in &entries {
        match source {
            Source::File(from, mode) => {
                // Follows symlinks, which ldd may report.
                let file = File::open(from).with_context(|| format!("{} cannot be read", from.display()))?;
                let size = file.metadata()?.len();
                append(&mut tar, destination, *mode, size, BufReader::new(file))?;
            }
            Source::Text(text) => append(&mut tar, destination, 0o644, text.len() as u64, text.as_bytes())?,
            Source::Link(target) => {
                let mut header = header(tar::EntryType::Symlink, 0o777, 0);
                tar.append_link(&mut header, destination, target)?;
            }
            Source::Dir(mode) => {
                let mut header = header(tar::EntryType::Directory, *mode, 0);
                tar.append_data(&mut header, format!("{destination}/"), io::empty())?;
            }
        }
    }
    let mut hashing = tar.into_inner()?;
    hashing.flush()?;
    Ok(hex(&hashing.hash.finalize()))
}

fn append(
    tar: &mut tar::Builder<impl Write>,
    destination: &str,
    mode: u32,
    size: u64,
    data: impl Read,
) -> Result<()> {
    let mut header = header(tar::EntryType::Regular, mode, size);
    tar.append_data(&mut header, destination, data)
        .with_context(|| format!("{destination} cannot be archived"))
}

fn header(kind: tar::EntryType, mode: u32, size: u64) -> tar::Header {
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_size(size);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    header
}

struct Hashing<W> {
    inner: W,
    hash: Sha256,
}

impl<W: Write> Write for Hashing<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.inner.write(bytes)?;
        self.hash.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_ldd_output() {
        let text = "\tlinux-vdso.so.1 (0x1)\n\tlibc.so.6 => /lib/x/libc.so.6 (0x2)\n\t/lib64/ld.so (0x3)\n";
        assert_eq!(parse_ldd(text), ["/lib/x/libc.so.6", "/lib64/ld.so"]);
        assert!(parse_ldd("\tstatically linked\n").is_empty());
    }

    #[test]
    fn library_of_another_compiler_goes_where_the_loader_looks() {
        let found = ["/opt/x/libgcc_s.so.1", "/lib/x/libc.so.6", "/lib64/ld.so"].map(str::to_owned);
        let paths = found.each_ref().map(|library| library_path(library, &found));
        assert_eq!(paths, ["lib/x/libgcc_s.so.1", "lib/x/libc.so.6", "lib64/ld.so"]);
    }

    /// The scenarios run movers as many users, but only in the images that this module builds.
    #[test]
    fn release_images_also_start_in_the_root_directory() {
        let dockerfile = include_str!("../../../../Dockerfile");
        let stages = dockerfile.split("\nFROM ");
        let images: Vec<_> = stages.filter(|stage| stage.contains("\nENTRYPOINT ")).collect();

        assert_eq!(images.len(), 2);
        for image in images {
            assert!(image.contains("\nWORKDIR /\n"), "{image}");
        }
    }

    #[test]
    fn image_build_is_reproducible() {
        let dir = tempfile::tempdir().expect("a directory");
        let program = std::env::current_exe().expect("this test");
        let content = Content::program(&program).expect("libraries");
        let first = build(dir.path(), "localhost/one", None, &content).expect("built");
        let bytes = fs::read(&first.archive).expect("read");
        let second = build(dir.path(), "localhost/one", None, &content).expect("built");
        assert_eq!(first.reference, second.reference);
        assert_eq!(bytes, fs::read(&second.archive).expect("read"));
    }
}
