//! Lists the chunks of an object, and assembles objects from their chunks (kopia's `repo/object`).

use crate::{Error, ObjectId};
use serde::{Deserialize, Serialize};
use std::collections::HashSet;

/// Twice the largest chunk of any of kopia's splitters.
pub const MAX_CHUNK_BYTES: u32 = 32 << 20;

/// The limit of an object that is read into memory. It allows a directory of 25 million entries and a file of 50 million
/// chunks. kopia holds more than this in memory to back up either.
const MAX_OBJECT_BYTES: u64 = 4 << 30;
/// How many chunks of one object are read before their lengths are checked.
const CHUNKS_PER_READ: usize = 8;

/// A part of an object. kopia omits numbers that are zero.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chunk {
    #[serde(rename = "s", default, skip_serializing_if = "is_zero")]
    pub offset: u64,
    #[serde(rename = "l", default, skip_serializing_if = "is_zero")]
    pub length: u32,
    #[serde(rename = "o")]
    pub id: ObjectId,
}

fn is_zero<T: Default + PartialEq>(number: &T) -> bool {
    *number == T::default()
}

/// The list of the `chunks` that have these IDs and lengths, as kopia writes it.
#[must_use]
pub fn encode_chunk_list(chunks: &[(ObjectId, u32)]) -> Vec<u8> {
    let placed = chunks.iter().scan(0, |end, &(id, length)| {
        let offset = std::mem::replace(end, *end + u64::from(length));
        Some(Chunk { offset, length, id })
    });
    let entries = serde_json::to_string(&placed.collect::<Vec<_>>()).unwrap_or_default();
    format!("{{\"stream\":\"kopia:indirect\",\"entries\":{entries}}}\n").into_bytes()
}

/// Parses the object that [`ObjectId::chunk_list`] names, and omits empty chunks.
///
/// # Errors
/// [`Error::Damaged`] unless the chunks follow each other from offset 0, and have at most [`MAX_CHUNK_BYTES`].
pub fn parse_chunk_list(json: &[u8]) -> Result<Vec<Chunk>, Error> {
    #[derive(Deserialize)]
    struct ChunkList {
        entries: Vec<Chunk>,
    }

    let ChunkList { mut entries } = serde_json::from_slice(json).map_err(invalid)?;
    let mut end = 0;
    for chunk in &entries {
        if chunk.offset != end || chunk.length > MAX_CHUNK_BYTES {
            return Err(invalid(format_args!(
                "the chunk after byte {end} is misplaced or too long"
            )));
        }
        end += u64::from(chunk.length);
    }

    entries.retain(|chunk| chunk.length > 0);
    Ok(entries)
}

/// Reads directory listings, chunk lists or the targets of symlinks into memory. `read_chunks` and this function return one
/// result for each ID, in order.
pub fn read_objects<E: From<Error>>(
    ids: &[ObjectId],
    read_chunks: impl Fn(&[ObjectId]) -> Vec<Result<Vec<u8>, E>>,
) -> Vec<Result<Vec<u8>, E>> {
    let lists = |id: &ObjectId| std::iter::successors(id.chunk_list(), ObjectId::chunk_list);
    let first_chunks: Vec<ObjectId> = ids.iter().map(|id| lists(id).last().unwrap_or(*id)).collect();

    let mut objects = Vec::new();
    for (id, mut object) in ids.iter().zip(read_chunks(&first_chunks)) {
        for _ in lists(id) {
            object = object.and_then(|list| concatenate(&chunks_of_metadata(&list)?, &read_chunks));
        }
        objects.push(object);
    }
    objects
}

fn chunks_of_metadata(list: &[u8]) -> Result<Vec<Chunk>, Error> {
    let chunks = parse_chunk_list(list)?;
    if chunks.last().is_some_and(|last| last.offset > MAX_OBJECT_BYTES) {
        return Err(invalid("the listing that it describes is too large"));
    }

    // Names and offsets are unique, so only a forged listing can repeat a chunk to multiply its size.
    let mut seen = HashSet::new();
    if !chunks.iter().all(|chunk| seen.insert(chunk.id)) {
        return Err(invalid("it repeats a part of a listing"));
    }
    Ok(chunks)
}

fn concatenate<E: From<Error>>(
    chunks: &[Chunk],
    read_chunks: impl Fn(&[ObjectId]) -> Vec<Result<Vec<u8>, E>>,
) -> Result<Vec<u8>, E> {
    let mut object = Vec::new();
    for batch in chunks.chunks(CHUNKS_PER_READ) {
        let ids: Vec<ObjectId> = batch.iter().map(|chunk| chunk.id).collect();
        for (chunk, bytes) in batch.iter().zip(read_chunks(&ids)) {
            let bytes = bytes?;
            if bytes.len() != chunk.length as usize {
                return Err(invalid(format_args!("chunk {} has another length", chunk.id)).into());
            }
            object.extend(bytes);
        }
    }
    Ok(object)
}

fn invalid(why: impl std::fmt::Display) -> Error {
    Error::invalid("chunk list", why)
}
