//! Saves and restores the buckets and objects of distributed storage.
//!
//! Operations of a node make progress only in its own executor, so each step is spawned there.
//!
//! The metadata of objects, which includes the digests of their data, alone determines the boundaries and IDs of their
//! chunks. So a chunk that the repository has is not read. Small objects share a chunk.

use crate::stream::{HEADER_BYTES, data_header, entry_header};
use crate::writer::PackKind;
use crate::{BackupWriter, Pending, Result, SectionKind, StreamEntry, StreamReader, StreamWriter};
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::mem::take;
use core::ops::Range;
use rayos_base::failure::Failure;
use rayos_diststore::catalog::decode;
use rayos_diststore::error::{ObjectStoreError, ObjectStoreResult};
use rayos_diststore::node::ObjectNode;
use rayos_diststore::objects::{ObjectName, ObjectReader, ObjectRecord, ObjectWriter};

/// The most data of one object in a chunk, and the weight at which a group of objects is full.
const PIECE_BYTES: u64 = 256 * 1024;
/// Added to the weight of each object, which bounds the records in memory.
const RECORD_WEIGHT: u64 = 1024;
const NAMED_FAILURES_MAX: usize = 16;

struct ListedObject {
    path: String,
    record: ObjectRecord,
    /// The encoded `StreamEntry`.
    entry: Vec<u8>,
}

impl ListedObject {
    fn new(path: String, record: ObjectRecord) -> Result<Self> {
        let entry = postcard::to_vec(&StreamEntry::Object {
            path: path.clone(),
            bytes: record.size_bytes(),
            etag: record.etag.clone(),
            modified_secs: record.modified_secs,
            headers: record.headers.clone(),
        })?;
        Ok(Self {
            path,
            record,
            entry,
        })
    }

    fn weight(&self) -> u64 {
        RECORD_WEIGHT + self.entry.len() as u64 + self.record.size_bytes()
    }

    fn piece_at(&self, offset: u64) -> Range<u64> {
        offset..self.record.size_bytes().min(offset + PIECE_BYTES)
    }
}

/// Marks the errors that pass when the nodes reach each other again.
fn to_failure(error: ObjectStoreError) -> Failure {
    match error {
        ObjectStoreError::NoQuorum | ObjectStoreError::NoCatalog => {
            Failure::unavailable(format_args!("{error}"))
        }
        _ => error.into(),
    }
}

/// Starts `work` in the node's executor.
pub(crate) fn run<T: 'static>(
    node: &ObjectNode,
    work: impl AsyncFnOnce(ObjectNode) -> ObjectStoreResult<T> + 'static,
) -> Pending<T> {
    let result = node.spawn(work);
    Box::pin(async move { result.await?.map_err(to_failure) })
}

enum SaveError {
    /// Distributed storage does not answer. Each of the other objects would wait as long.
    Source(Failure),
    Repository(Failure),
}

impl From<Failure> for SaveError {
    fn from(failure: Failure) -> Self {
        Self::Repository(failure)
    }
}

type SaveResult = core::result::Result<(), SaveError>;

/// Writes the section of buckets and objects. The inner error concerns only this section.
pub async fn save(node: &ObjectNode, writer: &mut BackupWriter<'_>) -> Result<Result> {
    run(node, async |node| node.catalog.refresh().await).await?;
    let mut stream = StreamWriter::new(writer, SectionKind::Objects).await?;
    match save_entries(node, &mut stream).await {
        Ok(()) => stream.finish().await.map(Ok),
        Err(SaveError::Repository(failure)) => Err(failure),
        Err(SaveError::Source(failure)) => {
            // If the whole cluster is cut off, this fails too, and the backup waits rather than leaves anything out.
            run(node, async |node| node.catalog.refresh().await).await?;
            Ok(Err(failure))
        }
    }
}

async fn save_entries(node: &ObjectNode, stream: &mut StreamWriter<'_, '_>) -> SaveResult {
    let mut group = Vec::new();
    for folder in ["b/", "o/"] {
        let mut next = Some(String::new());
        while let Some(after) = next.take() {
            let list =
                async move |it: ObjectNode| it.list_records(folder, String::new(), after).await;
            for (name, record) in run(node, list).await.map_err(SaveError::Source)? {
                next = Some(name.clone());
                if folder == "o/" {
                    let object =
                        ListedObject::new(name, decode(&record).map_err(Failure::from)?.0)?;
                    add_object(node, object, &mut group, stream).await?;
                } else {
                    let created_secs = decode(&record).map_err(Failure::from)?.0;
                    stream
                        .add(StreamEntry::Bucket { name, created_secs })
                        .await?;
                }
            }
        }
    }
    save_group(node, group, stream).await
}

/// Adds an object to `group`, and saves that if it ends here.
async fn add_object(
    node: &ObjectNode,
    object: ListedObject,
    group: &mut Vec<ListedObject>,
    stream: &mut StreamWriter<'_, '_>,
) -> SaveResult {
    let mut extents = object.record.extents.iter();
    if extents.any(|it| node.map().has_lost_since(it, it.epoch)) {
        note_failure(stream, "objects that were lost in a rescue");
        return Ok(());
    }
    // Boundaries that depend on the path keep an insertion from shifting all later groups.
    let hash = stream
        .writer
        .repository
        .key
        .hash_u64("path", object.path.as_bytes());
    let is_boundary = hash % PIECE_BYTES < object.weight();
    group.push(object);
    let weight: u64 = group.iter().map(ListedObject::weight).sum();
    if is_boundary || weight >= PIECE_BYTES {
        save_group(node, take(group), stream).await?;
    }
    Ok(())
}

/// If an object is replaced and freed meanwhile, its new version is saved after the incomplete one.
async fn save_group(
    node: &ObjectNode,
    group: Vec<ListedObject>,
    stream: &mut StreamWriter<'_, '_>,
) -> SaveResult {
    if try_save_group(node, &group, stream).await?.is_err() {
        for object in group {
            save_current_version(node, object.path, stream).await?;
        }
    }
    Ok(())
}

async fn save_current_version(
    node: &ObjectNode,
    path: String,
    stream: &mut StreamWriter<'_, '_>,
) -> SaveResult {
    const ATTEMPTS: usize = 3;
    let mut failure = ObjectStoreError::Lost;
    for _ in 0..ATTEMPTS {
        let name = ObjectName::parse(&path);
        let found = node.spawn(async |it| it.find_object(name).await).await;
        let record = match found.map_err(Failure::from)? {
            Err(ObjectStoreError::NoObject | ObjectStoreError::NoBucket) => return Ok(()),
            found => found.map_err(|it| SaveError::Source(it.into()))?,
        };
        let group = [ListedObject::new(path.clone(), record)?];
        match try_save_group(node, &group, stream).await? {
            Ok(()) => return Ok(()),
            Err(error @ ObjectStoreError::NoQuorum) => return Err(SaveError::Source(error.into())),
            Err(error) => failure = error,
        }
    }

    // One object that cannot be read must not prevent the backup of everything else.
    let manifest = &mut stream.writer.manifest;
    if manifest.failures.len() < NAMED_FAILURES_MAX {
        manifest
            .failures
            .push(format!("object {path:?} ({failure})"));
    } else {
        note_failure(stream, "further objects");
    }
    Ok(())
}

/// One note covers many objects, so that the manifest stays small.
fn note_failure(stream: &mut StreamWriter<'_, '_>, note: &str) {
    let failures = &mut stream.writer.manifest.failures;
    if !failures.iter().any(|it| it == note) {
        failures.push(note.into());
    }
}

/// Saves objects of which only the last may have more than one piece. The inner error is that of a read.
async fn try_save_group(
    node: &ObjectNode,
    group: &[ListedObject],
    stream: &mut StreamWriter<'_, '_>,
) -> Result<ObjectStoreResult<()>> {
    let Some(last) = group.last() else {
        return Ok(Ok(()));
    };

    stream.end_chunk().await?;
    for offset in (0..last.record.size_bytes().max(1)).step_by(PIECE_BYTES as usize) {
        let members = if offset == 0 {
            group
        } else {
            core::slice::from_ref(last)
        };

        let mut identity = Vec::from(offset.to_le_bytes());
        let mut bytes = 0;
        for object in members {
            identity.extend_from_slice(&object.entry);
            if offset == 0 {
                bytes += HEADER_BYTES + object.entry.len();
            }
            bytes += HEADER_BYTES + (object.piece_at(offset).end - offset) as usize;
        }

        // The ID comes from the entries and not from the data, so unchanged objects are not read again.
        let id = stream.writer.repository.key.hash("objects", &identity);
        stream.seek(format!("{}\0{offset:016x}", last.path)).await?;
        let blob = if let Some(blob) = stream.find(&id) {
            blob
        } else {
            let mut chunk = Vec::with_capacity(bytes);
            for object in members {
                if let Err(error) = read_piece(node, object, offset, &mut chunk).await? {
                    return Ok(Err(error));
                }
            }
            stream.writer.store(PackKind::Data, id, chunk).await?
        };
        stream.append_chunk(blob, bytes).await?;
    }

    for _ in group {
        stream.writer.manifest.count(Some("object"));
    }
    Ok(Ok(()))
}

/// Appends the frames of one piece to `chunk`.
async fn read_piece(
    node: &ObjectNode,
    object: &ListedObject,
    offset: u64,
    chunk: &mut Vec<u8>,
) -> Result<ObjectStoreResult<()>> {
    if offset == 0 {
        chunk.extend(entry_header(object.entry.len()));
        chunk.extend_from_slice(&object.entry);
    }
    let piece = object.piece_at(offset);
    chunk.extend(data_header((piece.end - offset) as usize));
    let mut reader = ObjectReader::new(node, &object.record, piece);
    loop {
        let read = node.spawn(async move |_| (reader.next().await, reader));
        let (data, returned) = read.await?;
        reader = returned;
        match data {
            Ok(Some(data)) => chunk.extend(data),
            Ok(None) => return Ok(Ok(())),
            Err(error) => return Ok(Err(error)),
        }
    }
}

/// Restores a bucket or an object, and replaces one of the same name.
pub async fn restore(node: &ObjectNode, entry: StreamEntry, stream: &mut StreamReader) -> Result {
    match entry {
        StreamEntry::Bucket { name, created_secs } => {
            let name = ObjectName::parse(&name);
            run(node, async move |it| {
                it.create_bucket(name, created_secs).await
            })
            .await
        }
        StreamEntry::Object {
            path,
            bytes,
            etag,
            modified_secs,
            headers,
        } => {
            let begin = async move |it| ObjectWriter::begin(&it, bytes).await;
            let mut writer = run(node, begin).await?;
            while let Some(length) = writer.next_chunk_len() {
                let data = stream.read(length).await?;
                if data.len() < length {
                    return Ok(());
                }
                let write = async move |_| writer.write(data).await.map(|()| writer);
                writer = run(node, write).await?;
            }

            let original = ObjectRecord {
                etag,
                modified_secs,
                headers,
                ..ObjectRecord::default()
            };
            let name = ObjectName::parse(&path);
            let publish = async move |it: ObjectNode| {
                // The bucket may have been created after the backup listed the buckets.
                it.create_bucket(name.clone(), modified_secs).await?;
                writer.publish_as(name, original).await
            };
            run(node, publish).await
        }
        _ => Err("the backup has an entry in the wrong place".into()),
    }
}
