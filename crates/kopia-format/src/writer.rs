//! Adds contents and manifests to a repository (kopia's `repo/content` and `internal/epoch`).
//!
//! A writer works in *sessions*. A session stores a marker, then packs, and at last an index blob, which makes all its contents
//! visible at once. The marker keeps maintenance from deleting the packs until then, and is all that a writer ever deletes.

use crate::index::MANIFEST_PREFIX;
use crate::keys::random;
use crate::pack::{self, Pack};
use crate::{
    ContentId, Error, FORMAT_BLOB, Index, IndexEntry, Location, METADATA_PACK, NewManifest, ObjectLock,
    Repository, Splitter, Storage, epoch, index_blob, manifest,
};
use jiff::{SignedDuration, Timestamp};
use parking_lot::{Mutex, RwLock};
use serde_json::json;
use std::collections::HashSet;
use std::sync::{Arc, OnceLock, Weak};

/// The blob with the Object Lock setting. Old repositories lack it.
const LOCK_BLOB: &str = "kopia.blobcfg";
/// The most bytes of that blob, and of [`FORMAT_BLOB`].
const MAX_SETTINGS_BYTES: u64 = 1 << 20;
/// The first letter of a pack with the contents of files, and of one with all other contents.
const PACK_PREFIXES: [char; 2] = ['p', METADATA_PACK];

/// Every backup of every source downloads the packs with manifests, so those hold at most this much else.
const BYTES_BESIDE_MANIFESTS: usize = 64 << 10;

/// An interruption loses the uploads of one session.
const SESSION_DURATION: SignedDuration = SignedDuration::from_mins(10);
/// Bounds a session's memory to about 80 MiB.
const SESSION_CONTENTS: usize = 400_000;
/// The packs of a session that has been suspended for this long are given up. Maintenance deletes them after four days.
const SESSION_LIFETIME: SignedDuration = SignedDuration::from_hours(24);
/// How long a listing of the index blobs shows the current epoch. An epoch lasts at least ten minutes.
const LISTING_LIFETIME: SignedDuration = SignedDuration::from_mins(1);

/// Writes to one repository from any number of threads.
pub struct Writer<'a> {
    repository: &'a Repository,
    storage: Box<dyn Storage + 'a>,
    lock: Option<ObjectLock>,
    now: fn() -> Timestamp,
    /// Its write lock ends the session, and so waits for the uploads that are under way.
    session: RwLock<Session>,
    /// The contents that were written or reused since the last confirmation.
    used: Mutex<Vec<ContentId>>,
    /// Why a pack was not stored. Other threads may have named its contents, so nothing is committed afterwards.
    lost_pack: OnceLock<Error>,
}

struct Session {
    id: String,
    started: Timestamp,
    /// When the format and the index were last read.
    refreshed: Option<Timestamp>,
    /// The only index in which the used contents were looked up. Empty in all but a writer's first session.
    only_index: Weak<Index>,
    /// The name of the marker, once it is stored.
    marker: Mutex<Option<String>>,
    contents: Mutex<HashSet<ContentId>>,
    /// One for each of [`PACK_PREFIXES`].
    open_packs: [Mutex<Pack>; 2],
    stored_packs: Mutex<Vec<(String, Vec<IndexEntry>)>>,
}

impl Session {
    fn new(now: Timestamp, only_index: Weak<Index>) -> Self {
        // kopia ends an ID with the number of months since the year 2000.
        let month = (now.as_second() - 946_684_800) / (30 * 86_400);
        Self {
            id: format!("s{}{month:x}", const_hex::encode(random::<8>())),
            started: now,
            refreshed: None,
            only_index,
            marker: Mutex::default(),
            contents: Mutex::default(),
            open_packs: Default::default(),
            stored_packs: Mutex::default(),
        }
    }

    fn is_older_than(&self, duration: SignedDuration, now: Timestamp) -> bool {
        now.duration_since(self.started).abs() >= duration
    }

    fn is_due(&self, now: Timestamp) -> bool {
        self.is_older_than(SESSION_DURATION, now) || self.contents.lock().len() >= SESSION_CONTENTS
    }

    /// A deleted content is readable, but maintenance is about to drop it.
    fn finds(&self, index: &Index, id: &ContentId) -> Result<bool, Error> {
        Ok(index.find(id)?.is_some_and(|entry| !entry.is_deleted) || self.contents.lock().contains(id))
    }
}

impl<'a> Writer<'a> {
    /// Reads the Object Lock setting, and writes nothing. `storage` is that of the `repository`, and `now` is the clock.
    ///
    /// # Errors
    /// If the setting is unreadable or invalid.
    pub fn new(
        repository: &'a Repository,
        storage: Box<dyn Storage + 'a>,
        now: fn() -> Timestamp,
    ) -> Result<Self, Error> {
        let lock = match storage.read(LOCK_BLOB, 0..MAX_SETTINGS_BYTES) {
            Err(Error::Damaged(_)) => None,
            blob => repository.keys.object_lock(blob?)?,
        };
        Ok(Self {
            repository,
            storage,
            lock,
            now,
            session: RwLock::new(Session::new(now(), Arc::downgrade(&repository.index()))),
            used: Mutex::default(),
            lost_pack: OnceLock::new(),
        })
    }

    /// Whether [`Self::write`] has the compressor with this ID. 0 is none.
    #[must_use]
    pub fn can_compress(compression: u32) -> bool {
        compression == 0 || pack::zstd_level(compression).is_some()
    }

    /// Whether packs and index blobs get an Object Lock.
    #[must_use]
    pub fn locks_blobs(&self) -> bool {
        self.lock.is_some()
    }

    /// The repository's default splitter.
    #[must_use]
    pub fn splitter(&self) -> Splitter {
        self.repository.keys.splitter
    }

    /// Stores a content of at most [`crate::MAX_CHUNK_BYTES`], unless the repository has it. `prefix` is 0 for the contents
    /// of files, and otherwise a letter from `g` to `z`.
    ///
    /// # Errors
    /// If the storage fails, or the repository has been replaced or is being upgraded.
    pub fn write(&self, prefix: u8, bytes: &[u8], compression: u32) -> Result<ContentId, Error> {
        let id = self.repository.keys.id(prefix, bytes)?;
        self.end_session_if_due()?;
        self.used.lock().push(id);
        self.add(&self.session.read(), id, bytes, compression)?;
        Ok(id)
    }

    /// Whether the repository has a content, which [`Self::confirm`] then also covers.
    ///
    /// # Errors
    /// As for [`Index::find`].
    pub fn reuse(&self, id: &ContentId) -> Result<bool, Error> {
        let is_found = self.session.read().finds(&self.repository.index(), id)?;
        self.used.lock().extend(is_found.then_some(*id));
        Ok(is_found)
    }

    /// Whether the current index still has every content that was written or reused since the last call. Maintenance
    /// drops those that no snapshot names.
    ///
    /// # Errors
    /// As for [`Self::write`].
    pub fn confirm(&self) -> Result<bool, Error> {
        self.end_session_if_due()?;
        let mut session = self.session.write();
        // This can take long, and the confirmation must be recent at the commit.
        self.store_open_packs(&session, [0, BYTES_BESIDE_MANIFESTS])?;
        self.refresh(&mut session)?;

        let index = self.repository.index();
        let used = std::mem::take(&mut *self.used.lock());
        if !session.only_index.ptr_eq(&Arc::downgrade(&index)) {
            for id in &used {
                if !session.finds(&index, id)? {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// Makes the `manifests` and all contents so far visible at once. Returns the IDs of the manifests.
    ///
    /// # Errors
    /// As for [`Self::write`]. The commit may have taken effect.
    pub fn commit(&self, manifests: &[NewManifest]) -> Result<Vec<String>, Error> {
        let mut session = self.session.write();
        self.lost_pack.get().cloned().map_or(Ok(()), Err)?;
        let now = (self.now)();
        let (ids, content) = manifest::encode(manifests, now)?;
        if !manifests.is_empty() {
            let id = self.repository.keys.id(MANIFEST_PREFIX, &content)?;
            self.add(&session, id, &content, 0)?;
        }

        if !self.end_session(&mut session)? && !manifests.is_empty() {
            return Err(Error::Storage(
                "the upload was suspended for more than a day".to_owned(),
            ));
        }
        Ok(ids)
    }

    fn add(&self, session: &Session, id: ContentId, plain: &[u8], compression: u32) -> Result<(), Error> {
        let keys = &self.repository.keys;
        let known = self.repository.index().find(&id)?;
        if known.is_some_and(|entry| !entry.is_deleted) || !session.contents.lock().insert(id) {
            return Ok(());
        }

        let compressed = pack::compress(plain, compression);
        let entry = IndexEntry {
            id,
            // The newest entry wins, and the clock of the client that deleted the content may be ahead.
            time: ((self.now)().as_second() as u32)
                .max(known.map_or(0, |entry| entry.time.saturating_add(1))),
            is_deleted: false,
            location: Location {
                plain_bytes: plain.len() as u32,
                compression: if compressed.is_some() { compression } else { 0 },
                ..Location::default()
            },
        };
        let sealed = keys.seal(id.hash(), compressed.as_deref().unwrap_or(plain))?;
        drop(compressed);

        let kind = usize::from(id.is_metadata());
        let mut open = session.open_packs[kind].lock();
        open.add(entry, &sealed, keys.pack_bytes);
        if open.bytes.len() < keys.pack_bytes {
            return Ok(());
        }

        let full = std::mem::take(&mut *open);
        drop((open, sealed));
        self.store_pack(session, kind, full)
    }

    /// Stores each open pack that has more than its `bytes`.
    fn store_open_packs(&self, session: &Session, bytes: [usize; 2]) -> Result<(), Error> {
        for (kind, open) in session.open_packs.iter().enumerate() {
            let mut open = open.lock();
            if open.bytes.len() > bytes[kind] {
                self.store_pack(session, kind, std::mem::take(&mut *open))?;
            }
        }
        Ok(())
    }

    fn store_pack(&self, session: &Session, kind: usize, pack: Pack) -> Result<(), Error> {
        let uploaded = self.upload(session, kind, pack);
        uploaded.map_err(|error| self.lost_pack.get_or_init(|| error).clone())
    }

    fn upload(&self, session: &Session, kind: usize, mut pack: Pack) -> Result<(), Error> {
        self.store_marker(session)?;

        let name = format!(
            "{}{}-{}",
            PACK_PREFIXES[kind],
            const_hex::encode(random::<16>()),
            session.id
        );
        pack.finish(&name, &self.repository.keys)?;
        self.storage.write(&name, pack.bytes.into(), self.lock.as_ref())?;
        session.stored_packs.lock().push((name, pack.entries));
        Ok(())
    }

    fn store_marker(&self, session: &Session) -> Result<(), Error> {
        let mut marker = session.marker.lock();
        if marker.is_none() {
            let info = json!({
                "id": session.id,
                "startTime": session.started,
                "checkpointTime": (self.now)(),
                "username": "holdfast",
                "hostname": "holdfast",
            });
            let (hash, sealed) = self.repository.keys.seal_blob(info.to_string().as_bytes())?;
            let name = format!("s{}-{}", const_hex::encode(hash), session.id);
            self.storage.write(&name, sealed.into(), None)?;
            *marker = Some(name);
        }
        Ok(())
    }

    /// Checks that the repository is the same and has no upgrade lock, and loads its current index.
    fn refresh(&self, session: &mut Session) -> Result<(), Error> {
        session.refreshed = Some((self.now)());
        let format = self.storage.read(FORMAT_BLOB, 0..MAX_SETTINGS_BYTES)?;
        self.repository.keys.check_format(&format)?;
        self.repository.load(&*self.storage)
    }

    fn end_session_if_due(&self) -> Result<(), Error> {
        if self.session.read().is_due((self.now)()) {
            let mut session = self.session.write();
            // Another thread may have ended it meanwhile.
            if session.is_due((self.now)()) {
                self.end_session(&mut session)?;
            }
        }
        Ok(())
    }

    /// Stores the session's index and starts the next session. Returns false if its contents had to be given up.
    fn end_session(&self, session: &mut Session) -> Result<bool, Error> {
        self.store_open_packs(session, [0, 0])?;

        let now = (self.now)();
        if session
            .refreshed
            .is_none_or(|time| now.duration_since(time).abs() >= LISTING_LIFETIME)
        {
            self.refresh(session)?;
        }
        let is_alive = !session.is_older_than(SESSION_LIFETIME, now);
        if let Some(marker) = session.marker.get_mut().take() {
            if is_alive {
                self.store_index(session)?;
            }
            // Maintenance ignores a marker that remains, and deletes it later.
            let _ = self.storage.delete(&marker);
        }

        *session = Session::new((self.now)(), Weak::new());
        Ok(is_alive)
    }

    fn store_index(&self, session: &Session) -> Result<(), Error> {
        let stored = session.stored_packs.lock();
        let packs: Vec<_> = stored
            .iter()
            .map(|(name, entries)| (&**name, &entries[..]))
            .collect();
        let index = index_blob::encode(&packs, self.repository.keys.version);
        let (hash, sealed) = self.repository.keys.seal_blob(&index)?;
        let (hash, sealed) = (const_hex::encode(hash), bytes::Bytes::from(sealed));

        loop {
            let epoch = self.repository.epoch();
            let name = format!("xn{epoch}_{hash}-{}-c1", session.id);
            self.storage.write(&name, sealed.clone(), self.lock.as_ref())?;
            self.repository.load(&*self.storage)?;

            // A settled epoch may have been compacted without this blob.
            if self.repository.epoch() < epoch + epoch::UNSETTLED_EPOCHS {
                return Ok(());
            }
        }
    }
}
