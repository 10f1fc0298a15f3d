//! Tells checks and measurements where a Kopia repository stores its chunks, and which packs exist.

use super::direct::check_outage;
use super::{KopiaSource, chunk, object_of, pack_range, parse_id};
use crate::check::{Inventory, PackSizes, StoredChunkVisitor};
use crate::files::{CONTEXT, Entry, FileKind};
use crate::kopia::command::{Access, Call};
use crate::kopia::metadata::Stored;
use crate::kopia::output;
use crate::source::{Chunk, PackRange};
use crate::{EngineError, SnapshotInfo};
use holdfast_kopia_format::{ObjectId, parse_chunk_list};
use serde::Deserialize;

/// The name prefix of the pack blobs that store file contents.
const DATA_PACK: &str = "p";

/// A row of `kopia blob list`.
#[derive(Deserialize)]
struct ListedBlob {
    id: String,
    length: u64,
}

impl Inventory for KopiaSource<'_> {
    /// Measured with 5,000 small files.
    const INDEX_BYTES: u64 = 68;

    fn stored_root(&self, snapshot: &SnapshotInfo) -> Result<Entry, EngineError> {
        let Some(id) = &snapshot.root else {
            return Err(EngineError::damaged("the backup has no root directory"));
        };

        let mut root = Entry::root(id);
        if !output::is_directory_id(id) {
            root.size = snapshot.sizes.unwrap_or_default().size_bytes;
            root.info.kind = FileKind::File(root.size);
        }
        Ok(root)
    }

    fn metadata(&self, snapshot: &SnapshotInfo) -> Option<Entry> {
        Some(Stored::of(snapshot)?.entry())
    }

    fn has_listing(&self, entry: &Entry) -> bool {
        output::is_directory_id(&entry.object.to_string_lossy())
    }

    fn stored_chunks(&self, entries: &[&Entry], visit: StoredChunkVisitor<'_>) -> Result<(), EngineError> {
        // An invalid ID names no data.
        let objects: Vec<_> = entries.iter().flat_map(|entry| object_of(entry)).collect();
        let content = |id: &ObjectId| chunk((*id.first_content()).into(), 0);
        visit(objects.iter().map(content).collect())?;

        // A long chunk list has a chunk list itself.
        let lists: Vec<_> = objects
            .iter()
            .flat_map(|object| std::iter::successors(object.chunk_list(), ObjectId::chunk_list))
            .collect();
        for list in self.read_metadata(&lists) {
            let parts = parse_chunk_list(&list?)?;
            visit(parts.iter().map(|part| content(&part.id)).collect())?;
        }
        Ok(())
    }

    fn position(&self, chunk: &Chunk) -> Result<Option<PackRange>, EngineError> {
        let index = self.reader.kopia.require_index()?;
        let entry = index.find(parse_id(&chunk.id)?.first_content())?;
        Ok(entry.map(|entry| pack_range(&index, entry.location)))
    }

    fn list_packs(&self) -> Result<PackSizes, EngineError> {
        let connection = self.reader.connection;
        connection.require_repository()?;
        if let Some(repository) = self.reader.direct {
            match repository.list_blobs(DATA_PACK) {
                Ok(blobs) => return Ok(blobs.into_iter().map(|blob| (blob.name, blob.bytes)).collect()),
                Err(error) => check_outage(&error)?,
            }
        }

        let call = Call::new(
            CONTEXT,
            Access::ReadOnly,
            ["blob", "list", "--json", "--prefix", DATA_PACK],
        );
        let blobs: Vec<ListedBlob> = output::parse(CONTEXT, &connection.session.run_checked(&call)?.stdout)?;
        Ok(blobs.into_iter().map(|blob| (blob.id, blob.length)).collect())
    }
}
