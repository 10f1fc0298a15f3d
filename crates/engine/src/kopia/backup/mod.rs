//! Takes a Kopia backup: reads the volume, and writes its chunks and manifests (`docs/design/engines.md#writing-a-kopia-backup`).
//!
//! | Module | Job |
//! |---|---|
//! | `volume`, `omissions` | List and survey the entries |
//! | `tree`, `amend` | Read the changed files, and then those that have changed meanwhile |
//! | `first_reading` | Spares a safety backup the files that were read before the application stopped |
//! | `stored` | Builds the listings and the metadata |
//! | `chunker`, `objects` | Turn bytes into chunks, and save checkpoints |
//! | `manifests` | Describes the result |
//! | `store`, `server` | Write to the repository |

mod amend;
mod chunker;
mod first_reading;
mod manifests;
mod objects;
mod omissions;
mod server;
mod store;
mod stored;
mod tree;
mod volume;

use super::entry::{self, Entry, Status};
use super::listing::SourceState;
use super::output::{self, Manifest, TAG_DEVICE_SIZE};
use super::policy::Policy;
use super::{Connection, classify, metadata, unchanged};
use crate::backup::live::{self, Findings, Walk};
use crate::backup::sparse::Sparse;
use crate::backup::stale::Risk;
use crate::backup::survey::{Prepare, Survey};
use crate::backup::{self as shared, Prepared, exclusions};
use crate::block::{self, Device};
use crate::threads::Threads;
use crate::{
    BackupOptions, BackupRequest, EngineError, ErrorClass, Location, ProgressCounter, SnapshotInfo, SourceId,
    TAG_METADATA, TAG_OMITTED,
};
use first_reading::Proof;
use holdfast_core::restore::system_directory_rules;
use holdfast_kopia_format::{NewManifest, ObjectId, Writer};
use holdfast_protocol::metadata::BackupMetadata;
use manifests::{FileCounts, Manifests};
use objects::{DATA, Failure, LISTING, Objects};
use std::fs::{File, Metadata};
use std::path::Path;
use store::{Concurrency, Store};
use tree::Tree;
use volume::Volume;

const CONTEXT: &str = "the backup failed";

/// How often a volume is read while the index loses chunks of the backup.
const MAX_READINGS: usize = 3;

/// The stored contents of a volume.
struct Contents {
    root: Entry,
    files: FileCounts,
    /// The value of [`TAG_METADATA`], and the snapshot that it names.
    metadata: Option<(String, Option<NewManifest>)>,
    findings: Findings,
}

/// One backup, from the time at which its policy is known.
struct Backup<'a> {
    policy: &'a Policy,
    manifests: Manifests,
    progress: ProgressCounter,
}

impl Connection {
    /// Implements [`crate::Repository::survey_and_back_up`] for one request.
    pub(super) fn back_up(
        &mut self,
        request: &BackupRequest,
        prepare: Prepare<'_>,
    ) -> Result<SnapshotInfo, EngineError> {
        super::validate(request)?;
        self.check_writable(CONTEXT)?;
        let before = match self.listed.take() {
            Some(state) if state.source == request.source => state,
            Some(_) | None => self.source_state(&request.source)?,
        };

        let request = exclusions::with_file_rules(request.clone());
        let is_device = block::is_device(&request.read_from);
        let policy = Policy::of(&before.policies, &request.options, is_device)?;
        let needs_policy = self.keep_all(&before.policies)?;
        let backup = Backup {
            policy: &policy,
            manifests: Manifests::new(&request, needs_policy, self.clock()),
            progress: self.backup_progress.clone().unwrap_or_default(),
        };

        let created = if is_device {
            backup.device(self, request, prepare)?
        } else {
            backup.directory(self, request, &before, prepare)?
        };
        let (saved, after) = self.read_back(&created, &before.listing)?;
        self.listed_after = Some(after);
        Ok(saved)
    }

    /// Implements [`crate::Repository::check_safety_backup`].
    pub(super) fn check_exclusions(&self, source: &SourceId, root: &Path) -> Result<(), EngineError> {
        let options = BackupOptions {
            ignore: Some(system_directory_rules()),
            ..BackupOptions::default()
        };
        let policy = Policy::of(&self.policies(source)?, &options, false)?;
        // A volume that cannot be opened has nothing that the policy excludes.
        let Ok(volume) = Volume::open(root, &policy) else {
            return Ok(());
        };
        threads(&policy, &Concurrency::direct())
            .run(|| volume.survey(Risk::NoFile))
            .omissions
            .forbid()
    }

    /// Calls `write` with the fastest store that has the repository's format and the `policy`'s compressors.
    fn with_store<T>(
        &mut self,
        source: &SourceId,
        policy: &Policy,
        write: impl FnOnce(&dyn Store) -> Result<T, EngineError>,
    ) -> Result<T, EngineError> {
        let write = |store: &dyn Store| {
            write(store).inspect_err(|error| {
                // The next attempt need not upload the other files again.
                if error.class() == ErrorClass::SourceUnreadable {
                    let _ = store.commit(&[]);
                }
            })
        };

        if policy.compressions().into_iter().all(Writer::can_compress)
            && let Some(repository) = self.open_directly()?
            && let direct = store::Direct::open(self, repository)?
            && (!direct.writer.locks_blobs() || matches!(self.at, Location::S3(_)))
        {
            return write(&direct);
        }

        // kopia needs the memory of the reader's index.
        self.direct.take();
        self.connect_for_writing(CONTEXT)?;
        self.check_unique_id(CONTEXT)?;
        write(&server::Server::start(self, source)?)
    }
}

impl Backup<'_> {
    fn directory(
        &self,
        connection: &mut Connection,
        mut request: BackupRequest,
        before: &SourceState,
        prepare: Prepare<'_>,
    ) -> Result<SnapshotInfo, EngineError> {
        let volume = Volume::open(&request.read_from, self.policy)
            .map_err(|cause| source_unreadable(format!("{}: {cause}", request.read_from.display())))?;
        request.read_from.clone_from(&volume.root.path);
        let is_safety = BackupMetadata::from_tags(&request.tags).is_some_and(|tag| tag.safety);

        let survey = |request: &mut BackupRequest, risk: Risk<'_>| {
            let mut found = threads(self.policy, &Concurrency::direct()).run(|| volume.survey(risk));
            if is_safety {
                found.omissions.forbid()?;
            }
            let [omitted, unapplied] = found
                .omissions
                .describe(&request.read_from, self.policy, is_safety);
            request
                .tags
                .extend(omitted.map(|text| (TAG_OMITTED.to_owned(), text)));
            found.survey.unapplied_ignore_files = unapplied;
            Ok(found.survey)
        };
        let prepare = |request: &mut BackupRequest, survey: Survey, parent: Option<&SnapshotInfo>| {
            prepare(request, survey, parent);
            if is_safety {
                unchanged::read_every_file(request);
            }
        };
        let parent = before.parent();
        let prepared = shared::prepare(connection, &mut request, parent, survey, &prepare)?;

        let percent = request.options.force_hash_percent.unwrap_or(0);
        let root = parent
            .and_then(|parent| parent.root.as_ref()?.parse().ok())
            .filter(|_| percent < 100);
        connection.with_store(&before.source, self.policy, |store| {
            let objects = Objects::new(store, self.policy, &self.manifests);
            let proof = Proof::of(&request, &objects);
            let contents = self.until_confirmed(store, |earlier, progress| {
                let tree = Tree {
                    volume: &volume,
                    objects: &objects,
                    progress,
                    reread_percent: if earlier.is_some() { 0 } else { percent },
                    stale: &prepared.stale.files,
                    proof: &proof,
                    is_live: !live::is_copy(&request),
                    found: tree::Found::default(),
                };
                self.store_tree(&request, &prepared, &tree, earlier.or(root))
            })?;
            self.commit(store, request, contents)
        })
    }

    fn store_tree(
        &self,
        request: &BackupRequest,
        prepared: &Prepared,
        tree: &Tree<'_>,
        parent: Option<ObjectId>,
    ) -> Result<Contents, EngineError> {
        let Volume { handle, root, .. } = tree.volume;
        let uncounted = ProgressCounter::default();
        let amending = Tree {
            progress: &uncounted,
            found: tree::Found::default(),
            ..*tree
        };
        let upload = |file: &File, size| {
            let compression = self.policy.compression_of("".as_ref(), size);
            let written = tree
                .objects
                .write_file(Sparse::of(file).ok()?, size, compression, &uncounted);
            written
                .ok()
                .filter(|(_, read)| *read == size)
                .map(|(object, _)| object.to_string())
        };
        let engine = live::Engine {
            includes: &|path: &Path, found: &Metadata| tree.volume.includes(path, found),
            upload: Some(&upload),
        };

        let mut stored = None;
        let findings = live::read(request, prepared, engine, &mut |patch| {
            stored = match patch {
                None => Some(tree.store(handle, root, parent)?),
                Some(patch) => amending.amend(Some(handle), root, stored.take(), patch)?,
            };
            // Nothing deletes the files of a copy.
            if let Some(path) = tree.found.vanished.get().filter(|_| !tree.is_live) {
                return Err(source_unreadable(format!("{} has disappeared", path.display())));
            }
            // The listing of a deleted directory is empty.
            let present = root.path.metadata();
            present.map_err(|cause| source_unreadable(format!("{}: {cause}", root.path.display())))?;
            let bytes = stored.as_ref().map_or(0, |stored| stored.entry.bytes());
            Ok(Walk {
                bytes,
                has_gaps: false,
            })
        })?;
        let stored = stored.expect("the walk has stored the root");

        let mut snapshot = None;
        let tag = metadata::store(&stored.records(), |file| {
            let object = tree.objects.write(DATA, file)?;
            snapshot = Some(self.manifests.metadata(object, file.len() as u64));
            Ok(object)
        })?;
        Ok(Contents {
            root: stored.entry,
            files: tree.found.counts(),
            metadata: Some((tag, snapshot)),
            findings,
        })
    }

    /// Stores a block volume as the only file of a made-up directory, as kopia stores its standard input.
    fn device(
        &self,
        connection: &mut Connection,
        mut request: BackupRequest,
        prepare: Prepare<'_>,
    ) -> Result<SnapshotInfo, EngineError> {
        prepare(&mut request, Survey::default(), None);
        let device = Device::source(&request)?;
        self.progress.add_total(device.size());
        request
            .tags
            .insert(TAG_DEVICE_SIZE.to_owned(), device.size().to_string());

        connection.with_store(&request.source.clone(), self.policy, |store| {
            let objects = Objects::new(store, self.policy, &self.manifests);
            let read = |progress: &ProgressCounter| {
                let compression = self.policy.compression_of(block::IMAGE.as_ref(), device.size());
                let (object, size) =
                    objects.write_file(Sparse::of(&device.file)?, device.size(), compression, progress)?;
                device.check_end(size)?;

                let image = Entry::new(&Status::of_stream(size, (self.manifests.now)()), object);
                let entries = vec![image.named(block::IMAGE.to_owned())];
                let (listing, summary) =
                    entry::encode_listing(entries, Vec::new(), &Status::VIRTUAL_DIRECTORY);
                let mut root = Entry::new(&Status::VIRTUAL_DIRECTORY, objects.write(LISTING, &listing)?);
                root.summ = Some(summary);
                Ok(Contents {
                    root,
                    files: FileCounts { read: 1, reused: 0 },
                    metadata: None,
                    findings: Findings::default(),
                })
            };

            let contents = self.until_confirmed(store, |_, progress| {
                read(progress).map_err(|failure| match failure {
                    Failure::Source(cause) => block::unreadable(&request, &cause),
                    Failure::Backup(error) => error,
                })
            })?;
            self.commit(store, request, contents)
        })
    }

    /// Calls `read` until the index has all the chunks of its result. A further call gets the root of the one before, so that
    /// it reads only the files whose chunks are lost.
    fn until_confirmed(
        &self,
        store: &dyn Store,
        read: impl Fn(Option<ObjectId>, &ProgressCounter) -> Result<Contents, EngineError> + Sync,
    ) -> Result<Contents, EngineError> {
        let threads = threads(self.policy, &store.concurrency());
        let mut contents = threads.run(|| read(None, &self.progress))?;
        for _ in 1..MAX_READINGS {
            if store.confirm()? {
                return Ok(contents);
            }
            eprintln!("reading some files again, because maintenance has dropped their data meanwhile");
            store.commit(&[])?;
            let again = threads.run(|| read(contents.root.object(), &ProgressCounter::default()))?;
            contents = Contents {
                files: contents.files,
                ..again
            };
        }
        store.confirm()?.then_some(contents).ok_or_else(|| {
            let why = "the repository's index keeps losing data that the backup needs";
            let advice =
                "No backup was saved. Check whether another client runs maintenance with --safety=none";
            EngineError::explained(ErrorClass::Failed, CONTEXT, why, advice)
        })
    }

    /// The backup's own manifest comes last, so that it never exists without the others.
    fn commit(
        &self,
        store: &dyn Store,
        mut request: BackupRequest,
        contents: Contents,
    ) -> Result<SnapshotInfo, EngineError> {
        contents.findings.record(&mut request);
        let (tag, metadata) = contents.metadata.unzip();
        request.tags.extend(tag.map(|tag| (TAG_METADATA.to_owned(), tag)));
        let backup = self.manifests.backup(&request, contents.root, contents.files);

        let mut row = backup.data.clone();
        let manifests = self
            .manifests
            .with_policy(metadata.flatten().into_iter().chain([backup]));
        row["id"] = store.commit(&manifests)?.pop().into();
        Ok(output::parse::<Manifest>(CONTEXT, row.to_string().as_bytes())?.info())
    }
}

fn threads(policy: &Policy, default: &Concurrency) -> Threads {
    Threads::for_recursion(policy.parallel_reads.unwrap_or(default.threads))
}

fn source_unreadable(why: String) -> EngineError {
    let advice = classify::advice(ErrorClass::SourceUnreadable);
    EngineError::new(ErrorClass::SourceUnreadable, CONTEXT, why, advice)
}
