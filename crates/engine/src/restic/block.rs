//! Backs up a block volume as one file, in chunks of a fixed size.
//!
//! rustic takes the chunker from the repository's config, which all clients share. This module changes the config in
//! memory only. Reading a snapshot does not depend on the chunker.

use super::Connection;
use super::backup::CONTEXT;
use super::convert::{self, failed};
use super::source_errors::SourceErrors;
use super::writer::Writer;
use crate::block::{self, Device, IMAGE};
use crate::{BackupRequest, EngineError};
use jiff::Timestamp;
use parking_lot::Mutex;
use rustic_core::repofile::{Chunker, Metadata, Node, NodeType, SnapshotFile};
use rustic_core::{
    BackupOptions, ConfigOptions, IndexedIdsStatus, ParentOptions, ReadSource, ReadSourceEntry, Repository,
    RusticResult,
};
use std::ffi::OsStr;
use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::Arc;

impl Connection {
    pub(super) fn back_up_device(
        &self,
        writer: &Arc<Writer>,
        request: &BackupRequest,
    ) -> Result<SnapshotFile, EngineError> {
        let device = Device::source(request)?;
        self.backup_progress.add_total(device.size());
        let snapshot = convert::snapshot_file(request, Timestamp::now())?;
        let index = self.with_fixed_chunks(writer).map_err(|e| failed(CONTEXT, &e))?;

        let root = PathBuf::from(&request.source.path);
        let meta = Metadata {
            mode: Some(0o644),
            size: device.size(),
            ..Metadata::default()
        };
        let source = DeviceSource(Mutex::new(Some(ReadSourceEntry {
            path: root.join(IMAGE),
            node: Node::new_node(OsStr::new(IMAGE), NodeType::File, meta),
            open: Some(WatchedDevice {
                device,
                errors: Arc::clone(&writer.source_errors),
            }),
        })));

        // With a parent, rustic would skip the image, whose size and time never change.
        let options = BackupOptions::default()
            .no_scan(true)
            .parent_opts(ParentOptions::default().force(true));
        let done = index.archive(&options, &source, snapshot, &[root]);

        if let Some(cause) = writer.source_errors.summary() {
            return Err(block::unreadable(request, &io::Error::other(cause)));
        }
        done.map_err(|e| failed(CONTEXT, &e))
    }

    fn with_fixed_chunks(&self, writer: &Arc<Writer>) -> RusticResult<Repository<IndexedIdsStatus>> {
        let mut opened = self.reopen(writer.clone())?;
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
struct WatchedDevice {
    device: Device,
    errors: Arc<SourceErrors>,
}

impl Read for WatchedDevice {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.device.read(buffer).inspect_err(|cause| {
            if cause.kind() != io::ErrorKind::Interrupted {
                self.errors.push(cause.to_string());
            }
        })
    }
}
