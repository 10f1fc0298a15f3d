//! Compares Holdfast's backups with those of `kopia snapshot create`. Equal root IDs mean equal chunks and listings.

use super::gate::clock;
use super::setup::{Route, Setup, Tree, describe, run};
use crate::fidelity::noise;
use crate::s3::run_in_child;
use holdfast_engine::block::IMAGE;
use holdfast_engine::{BackupRequest, SnapshotInfo};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps};
use serde_json::Value;
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

const MIB: usize = 1 << 20;
const SMALL: &str = "DYNAMIC-128K-BUZHASH";

/// A part of a file, with its length.
#[derive(Debug, Clone)]
enum Extent {
    /// With a seed.
    Noise(usize, u32),
    Text(usize),
    Zeros(usize),
    Hole(usize),
}

#[derive(Debug, Clone)]
enum Kind {
    File(Vec<Extent>),
    Symlink(Vec<u8>),
    Directory(Vec<Node>),
}

#[derive(Debug, Clone)]
struct Node {
    name: String,
    mode: u32,
    /// Seconds and nanoseconds.
    modified: (i64, i64),
    kind: Kind,
}

/// What happens to a file between two backups.
#[derive(Debug, Clone)]
enum Change {
    Overwrite(Index, u32),
    Insert(Index, u32),
    Append(Extent),
    Truncate(Index),
    SetMode(u32),
    Rename,
    Delete,
    ReplaceWithDirectory,
}

/// Lengths around the limits of chunks of about `unit` bytes, and of parts of eight units.
fn lengths(unit: usize) -> impl Strategy<Value = usize> + Clone {
    let near =
        (select(&[1, 2, 4, 16, 32]), 0..3_usize).prop_map(move |(halves, off)| halves * unit / 2 + off - 1);
    prop_oneof![0..200_usize, 0..3 * unit, near]
}

fn extents(unit: usize) -> impl Strategy<Value = Extent> {
    prop_oneof![
        3 => (lengths(unit), 0..4_u32).prop_map(|(length, seed)| Extent::Noise(length, seed)),
        1 => lengths(unit).prop_map(Extent::Text),
        1 => lengths(unit).prop_map(Extent::Zeros),
        2 => lengths(unit).prop_map(Extent::Hole),
    ]
}

/// How kopia encodes a byte that is not UTF-8 depends on the version of Go, so only [`super::names`] has those.
fn names() -> impl Strategy<Value = String> + Clone {
    let awkward = "aB-. <>&\"'\\\n\t\r\x01\x08\x0c\x1f\x7fé\u{301}\u{2028}\u{2029}\u{ffff}😀";
    prop_oneof![
        9 => vec(select(awkward.chars().collect::<Vec<_>>()), 1..5).prop_map(String::from_iter),
        1 => Just("n".repeat(253)),
    ]
}

fn nodes(kinds: impl Strategy<Value = Kind>) -> impl Strategy<Value = Node> {
    // 1970, the earliest time of ext4, the last second that kopia can store, and later ones.
    let seconds = select(&[
        0,
        -1,
        -2_000_000_000,
        1_700_000_000,
        9_223_372_036,
        9_223_372_037,
        14_000_000_000,
    ]);
    let nanoseconds = select(&[0, 0, 1, 120_000_000, 999_999_999]);
    (names(), 0..0o10000_u32, (seconds, nanoseconds), kinds).prop_map(|(name, mode, modified, kind)| Node {
        name,
        mode,
        modified,
        kind,
    })
}

fn trees(unit: usize, width: usize) -> impl Strategy<Value = Vec<Node>> {
    let leaf = prop_oneof![
        4 => vec(extents(unit), 0..4).prop_map(Kind::File),
        1 => vec(1..=u8::MAX, 1..20).prop_map(Kind::Symlink),
        1 => Just(Kind::Directory(Vec::new())),
    ];
    let kind = leaf.prop_recursive(3, 8, 3, |inner| vec(nodes(inner), 0..4).prop_map(Kind::Directory));
    vec(nodes(kind), width..=2 * width)
}

fn changes(unit: usize) -> impl Strategy<Value = Vec<(Index, Change)>> {
    let change = prop_oneof![
        any::<(Index, u32)>().prop_map(|(at, seed)| Change::Overwrite(at, seed)),
        any::<(Index, u32)>().prop_map(|(at, seed)| Change::Insert(at, seed)),
        extents(unit).prop_map(Change::Append),
        any::<Index>().prop_map(Change::Truncate),
        (0..0o10000_u32).prop_map(Change::SetMode),
        Just(Change::Rename),
        Just(Change::Delete),
        Just(Change::ReplaceWithDirectory),
    ];
    vec((any::<Index>(), change), 2..6)
}

fn append(path: &Path, extents: &[Extent]) {
    let file = File::options().append(true).create(true).open(path).unwrap();
    for extent in extents {
        let end = file.metadata().unwrap().len();
        let bytes = match *extent {
            Extent::Noise(length, seed) => noise(seed, length),
            Extent::Text(length) => b"some text\n".repeat(length / 10 + 1)[..length].to_vec(),
            Extent::Zeros(length) => vec![0; length],
            Extent::Hole(length) => {
                file.set_len(end + length as u64).unwrap();
                continue;
            }
        };
        file.write_all_at(&bytes, end).unwrap();
    }
}

/// A user who is not root must still be able to read and change the entry.
fn set_mode(path: &Path, mode: u32) {
    let owner = if path.is_dir() { 0o700 } else { 0o600 };
    let kept = if rustix::process::geteuid().is_root() {
        0
    } else {
        owner
    };
    fs::set_permissions(path, Permissions::from_mode(mode | kept)).unwrap();
}

/// Returns the paths of the regular files.
fn create(directory: &Path, nodes: &[Node]) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for (number, node) in nodes.iter().enumerate() {
        let path = directory.join(format!("{}{number}", node.name));
        match &node.kind {
            Kind::File(extents) => {
                append(&path, extents);
                files.push(path.clone());
            }
            Kind::Symlink(target) => symlink(OsStr::from_bytes(target), &path).unwrap(),
            Kind::Directory(children) => {
                fs::create_dir(&path).unwrap();
                files.extend(create(&path, children));
            }
        }
        if !path.is_symlink() {
            set_mode(&path, node.mode);
        }

        let (tv_sec, tv_nsec) = node.modified;
        let time = Timespec { tv_sec, tv_nsec };
        let times = Timestamps {
            last_access: time,
            last_modification: time,
        };
        rustix::fs::utimensat(CWD, &path, &times, AtFlags::SYMLINK_NOFOLLOW).unwrap();
    }
    files
}

fn apply(path: &Path, change: &Change) {
    let file = File::options().write(true).open(path).unwrap();
    let offset = |at: &Index| at.index(file.metadata().unwrap().len() as usize + 1);
    match change {
        Change::Overwrite(at, seed) => file.write_all_at(&noise(*seed, 100), offset(at) as u64).unwrap(),
        Change::Insert(at, seed) => {
            let (bytes, at) = (fs::read(path).unwrap(), offset(at));
            fs::write(path, [&bytes[..at], &noise(*seed, 100), &bytes[at..]].concat()).unwrap();
        }
        Change::Append(extent) => append(path, std::slice::from_ref(extent)),
        Change::Truncate(at) => file.set_len(offset(at) as u64).unwrap(),
        Change::SetMode(mode) => set_mode(path, *mode),
        Change::Rename => fs::rename(path, path.with_file_name("renamed")).unwrap(),
        Change::Delete => fs::remove_file(path).unwrap(),
        Change::ReplaceWithDirectory => fs::remove_file(path).and_then(|()| fs::create_dir(path)).unwrap(),
    }
}

/// Two copies of one empty repository, so that neither client takes the other's backup as its parent.
struct Pair {
    ours: Setup,
    theirs: Setup,
}

impl Pair {
    fn new(route: Route, splitter: &str, policy: &str) -> Self {
        let mut ours = Setup::in_directory(route, &format!("--object-splitter={splitter}"));
        if !policy.is_empty() {
            ours.kopia(&format!("policy set --global {policy}"));
        }
        if route == Route::Direct {
            // This route starts no process.
            ours.engine.binary = Some("/bin/false".into());
        }
        let theirs = ours.copy();
        Self { ours, theirs }
    }

    fn back_up(&self) -> SnapshotInfo {
        let backup = self.ours.back_up();
        let theirs = root_of(
            self.theirs
                .command("snapshot create --json")
                .arg(self.ours.volume()),
        );
        self.assert_same(backup.root.as_ref().unwrap(), &theirs);
        backup
    }

    /// Reports the first entry that differs.
    fn assert_same(&self, ours: &str, theirs: &str) {
        if ours == theirs {
            return;
        }
        let texts = [(&self.ours, ours), (&self.theirs, theirs)]
            .map(|(setup, id)| setup.kopia(&format!("show {id}")));
        let listings = texts
            .each_ref()
            .map(|text| serde_json::from_str::<Value>(text).unwrap());
        let [our_entries, their_entries] =
            listings.map(|all| all["entries"].as_array().cloned().unwrap_or_default());
        for (our, their) in our_entries.iter().zip(&their_entries) {
            if our["type"] == "d" && their["type"] == "d" {
                self.assert_same(our["obj"].as_str().unwrap(), their["obj"].as_str().unwrap());
            }
            assert_eq!(our, their);
        }
        panic!("{ours} is not {theirs}:\n{}", texts.concat());
    }

    /// Has kopia verify and restore the `backups`, and again with an index that it has rebuilt from the packs.
    fn assert_recoverable(&self, backups: &[(SnapshotInfo, Tree)]) {
        let check = || {
            self.ours.verify();
            for (backup, tree) in backups {
                assert_eq!(self.ours.restored_by_kopia(&backup.id), *tree);
            }
        };
        check();
        fs::remove_dir_all(self.ours.storage().join("x")).unwrap();
        assert!(self.ours.listed().is_empty());
        self.ours.kopia("index recover --commit");
        check();
    }
}

fn root_of(create: &mut Command) -> String {
    let snapshot: Value = serde_json::from_str(&run(create)).unwrap();
    snapshot["rootEntry"]["obj"].as_str().unwrap().to_owned()
}

/// A case takes seconds, and its failure names the entry, so none is shrunk.
fn config(cases: u32) -> ProptestConfig {
    let wanted = std::env::var("HOLDFAST_DIFFERENTIAL_CASES");
    ProptestConfig {
        failure_persistence: None,
        max_shrink_iters: 0,
        ..ProptestConfig::with_cases(wanted.map_or(cases, |cases| cases.parse().unwrap()))
    }
}

fn check(pair: &Pair, tree: &[Node], changes: &[(Index, Change)]) {
    let volume = pair.ours.volume();
    let mut files = create(&volume, tree);
    let first = (pair.back_up(), describe(&volume));

    for (index, change) in changes {
        if !files.is_empty() {
            apply(&files.swap_remove(index.index(files.len())), change);
        }
    }
    let second = (pair.back_up(), describe(&volume));

    assert!(second.0.sizes.unwrap().files_unchanged >= files.len() as u64);
    assert_eq!(describe(pair.ours.restore(&second.0).path()), second.1);
    pair.assert_recoverable(&[first, second]);
}

fn check_small_chunks(route: Route, cases: u32) {
    let unit = 128 << 10;
    let splitters = select(&[SMALL, SMALL, "FIXED-128K"]);
    proptest!(config(cases), |(splitter in splitters, tree in trees(unit, 6), changes in changes(unit))| {
        check(&Pair::new(route, splitter, "--parallel-upload-above-size-mib=1"), &tree, &changes);
    });
}

#[test]
#[ignore = "needs kopia"]
fn random_tree_gets_kopias_root() {
    check_small_chunks(Route::Direct, 1);
}

#[test]
#[ignore = "slow, needs kopia"]
fn random_trees_get_kopias_roots_directly() {
    check_small_chunks(Route::Direct, 12);
}

#[test]
#[ignore = "slow, needs kopia"]
fn random_trees_get_kopias_roots_through_the_server() {
    check_small_chunks(Route::Gzip, 3);
    check_small_chunks(Route::OtherHash, 3);
}

#[test]
#[ignore = "slow, needs kopia"]
fn large_files_get_kopias_roots_with_the_default_splitter() {
    proptest!(config(1), |(mut tree in trees(MIB, 1), changes in changes(MIB), seed: u32)| {
        let extents = [Extent::Noise(21 * MIB, seed), Extent::Hole(9 * MIB + 1), Extent::Noise(5 * MIB, !seed)];
        tree.push(Node { kind: Kind::File(extents.into()), ..tree[0].clone() });
        for route in [Route::Direct, Route::Gzip] {
            check(&Pair::new(route, "DYNAMIC-4M-BUZHASH", ""), &tree, &changes);
        }
    });
}

/// Random trees rarely have these.
#[test]
#[ignore = "needs kopia"]
fn long_listing_and_whole_parts_get_kopias_root() {
    let pair = Pair::new(Route::Direct, SMALL, "--parallel-upload-above-size-mib=1");
    let volume = pair.ours.volume();
    for number in 0..800 {
        pair.ours.write(format!("many/{number:0250}"), "");
    }
    for parts in 1..=2 {
        append(
            &volume.join(format!("data-{parts}")),
            &[Extent::Noise(parts * MIB, 1)],
        );
        append(
            &volume.join(format!("hole-{parts}")),
            &[Extent::Hole(parts * MIB)],
        );
    }

    let first = pair.back_up();
    let second = pair.back_up();

    assert_eq!(second.sizes.unwrap().files_unchanged, 804);
    pair.ours.assert_restores(&first);
}

#[test]
#[ignore = "slow, needs kopia"]
fn block_volume_gets_the_root_of_kopias_standard_input() {
    let clock = clock!();
    for route in [Route::Direct, Route::Gzip] {
        let mut pair = Pair::new(route, SMALL, "--parallel-upload-above-size-mib=1");
        pair.ours.engine.clock = Some(clock.now);
        let image = pair.ours.volume().join(IMAGE);
        append(
            &image,
            &[
                Extent::Noise(MIB + 512, 1),
                Extent::Hole(3 * MIB),
                Extent::Text(MIB),
            ],
        );

        pair.theirs.kopia("policy set --global --splitter=FIXED-1M");
        let mut create = pair
            .theirs
            .command(&format!("snapshot create --json --stdin-file={IMAGE} /volume"));
        let theirs = root_of(create.stdin(File::open(&image).unwrap()));
        // The listing has the time of the backup.
        let listing = pair.theirs.json(&format!("show {theirs}"));
        let time = listing["entries"][0]["mtime"].as_str().unwrap().parse().unwrap();

        let request = BackupRequest {
            read_from: image,
            ..pair.ours.request()
        };
        let backup = clock
            .gate
            .during(|| pair.ours.try_back_up(request, &|| ()), |()| time)
            .unwrap();

        pair.assert_same(backup.root.as_ref().unwrap(), &theirs);
        pair.assert_recoverable(&[(backup, describe(&pair.ours.volume()))]);
    }
}

#[test]
#[ignore = "needs kopia"]
fn no_hole_is_read() {
    // The kernel counts the reads of a whole process.
    if std::env::var_os("IS_ALONE").is_none() {
        return run_in_child(&[("IS_ALONE", "true"), ("PATH", &std::env::var("PATH").unwrap())]);
    }
    let bytes_read = || -> usize {
        let counters = fs::read_to_string("/proc/self/io").unwrap();
        counters.split_whitespace().nth(1).unwrap().parse().unwrap()
    };
    let pair = Pair::new(Route::Direct, "DYNAMIC-4M-BUZHASH", "");
    // Each hole starts and ends within a chunk.
    let island = |seed| [Extent::Hole(5 * MIB + 8_192), Extent::Noise(8_192, seed)];
    let extents: Vec<_> = (0..10).flat_map(island).chain([Extent::Hole(9 * MIB)]).collect();
    append(&pair.ours.volume().join("sparse"), &extents);

    let before = bytes_read();
    pair.ours.back_up();
    let read = bytes_read() - before;

    assert!((10 * 8_192..MIB / 2).contains(&read), "{read}");
    pair.back_up();
}
