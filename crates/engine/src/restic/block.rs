//! Backs up a block volume as one file, in chunks of a fixed size.
//!
//! rustic takes the chunker from the repository's config, which all clients share. This module changes the config in
//! memory only. Reading a snapshot does not depend on the chunker.

use super::convert::{self, failed};
use super::source_errors::SourceErrors;
use super::{Connection, Indexed, restore};
use crate::block::{self, Device, IMAGE};
use crate::{BackupRequest, EngineError};
use bytes::Bytes;
use jiff::Timestamp;
use parking_lot::Mutex;
use rustic_core::repofile::{Chunker, Metadata, Node, NodeType, SnapshotFile};
use rustic_core::{
    BackupOptions, BytesList, ConfigOptions, Credentials, FileType, Id, ParentOptions, ReadBackend,
    ReadSource, ReadSourceEntry, RepositoryBackends, RepositoryOptions, RusticResult, WriteBackend,
};
use std::ffi::OsStr;
use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::Arc;

impl Connection {
    pub(super) fn take_device(&self, request: &BackupRequest) -> Result<SnapshotFile, EngineError> {
        let context = "the backup failed".to_owned();
        let device = Device::source(request)?;
        let snapshot = convert::snapshot_file(request, Timestamp::now())?;
        let index = self.with_fixed_chunks().map_err(|e| failed(&context, &e))?;
        self.source_errors.clear();
        let root = PathBuf::from(&request.source.path);
        let meta = Metadata {
            mode: Some(0o644),
            size: device.size(),
            ..Metadata::default()
        };
        let source = DeviceSource(Mutex::new(Some(ReadSourceEntry {
            path: root.join(IMAGE),
            node: Node::new_node(OsStr::new(IMAGE), NodeType::File, meta),
            open: Some(WatchedDevice(device, Arc::clone(&self.source_errors))),
        })));
        // With a parent, rustic would skip the image, whose size and time never change.
        let options = BackupOptions::default()
            .no_scan(true)
            .parent_opts(ParentOptions::default().force(true));
        let done = index.archive(&options, &source, snapshot, &[root]);
        if let Some(cause) = self.source_errors.summary() {
            return Err(block::unreadable(request, &io::Error::other(cause)));
        }
        done.map_err(|e| failed(&context, &e))
    }

    fn with_fixed_chunks(&self) -> RusticResult<Indexed> {
        let backend = KeepConfig(self.storage.backend(&self.source_errors)?);
        let mut opened = rustic_core::Repository::new_with_progress(
            &RepositoryOptions::default().no_cache(true),
            &RepositoryBackends::new(Arc::new(backend), None),
            restore::Bars(self.backup_progress.clone(), Arc::default()),
        )?
        .open(&Credentials::Masterkey(self.opened.key()))?;
        let mut config = ConfigOptions::default();
        config.set_chunker = Some(Chunker::FixedSize);
        // rustic refuses any other change to the config of an append-only repository. A backup only appends.
        config.set_append_only = Some(false);
        opened.apply_config(&config)?;
        opened.to_indexed_ids()
    }
}

/// A backup source with one entry.
struct DeviceSource(Mutex<Option<ReadSourceEntry<WatchedDevice>>>);

impl ReadSource for DeviceSource {
    type Open = WatchedDevice;
    type Iter = std::option::IntoIter<RusticResult<ReadSourceEntry<WatchedDevice>>>;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(None)
    }

    fn entries(&self) -> Self::Iter {
        self.0.lock().take().map(Ok).into_iter()
    }
}

/// Records read errors, which keeps the backend from saving the snapshot.
struct WatchedDevice(Device, Arc<SourceErrors>);

impl Read for WatchedDevice {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).inspect_err(|cause| {
            if cause.kind() != io::ErrorKind::Interrupted {
                self.1.push(cause.to_string());
            }
        })
    }
}

/// A backend that discards writes to the repository's config.
struct KeepConfig(Arc<dyn WriteBackend>);

impl ReadBackend for KeepConfig {
    fn location(&self) -> String {
        self.0.location()
    }

    fn list_with_size(&self, tpe: FileType) -> RusticResult<Vec<(Id, u32)>> {
        self.0.list_with_size(tpe)
    }

    fn read_full(&self, tpe: FileType, id: &Id) -> RusticResult<Bytes> {
        self.0.read_full(tpe, id)
    }

    fn read_partial(
        &self,
        tpe: FileType,
        id: &Id,
        cacheable: bool,
        offset: u32,
        length: u32,
    ) -> RusticResult<Bytes> {
        self.0.read_partial(tpe, id, cacheable, offset, length)
    }

    fn warmup_path(&self, tpe: FileType, id: &Id) -> String {
        self.0.warmup_path(tpe, id)
    }
}

impl WriteBackend for KeepConfig {
    fn write_bytes(&self, tpe: FileType, id: &Id, cacheable: bool, content: BytesList) -> RusticResult<()> {
        if tpe == FileType::Config {
            return Ok(());
        }
        self.0.write_bytes(tpe, id, cacheable, content)
    }

    fn remove(&self, tpe: FileType, id: &Id, cacheable: bool) -> RusticResult<()> {
        self.0.remove(tpe, id, cacheable)
    }
}
