//! Saves and restores the buckets and objects of distributed storage.
//!
//! Operations of a node make progress only in its own executor, so each step is spawned there.
//!
//! The metadata of objects, which includes the digests of their data, alone determines the boundaries and IDs of their
//! chunks. So a chunk that the repository has is not read. Small objects share a chunk.

use crate::archive::{HEADER_BYTES, data_header, entry_header};
use crate::{ArchiveEntry, ArchiveReader, ArchiveWriter, Backend, Result};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::mem::take;
use core::ops::Range;
use rayos_objects::catalog::decode;
use rayos_objects::error::{ObjectStoreError, ObjectStoreResult};
use rayos_objects::node::ObjectNode;
use rayos_objects::objects::{ObjectName, ObjectReader, ObjectRecord, ObjectWriter};

/// The most data of one object in a chunk, and the weight at which a group of objects is full.
const PIECE_BYTES: u64 = 256 * 1024;
/// Added to the weight of each object, which bounds the records in memory.
const RECORD_WEIGHT: u64 = 1024;

struct ListedObject {
    path: String,
    record: ObjectRecord,
    /// The encoded `ArchiveEntry`.
    entry: Vec<u8>,
}

impl ListedObject {
    fn new(path: String, record: ObjectRecord) -> Result<Self> {
        let entry = postcard::to_allocvec(&ArchiveEntry::Object {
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

pub(crate) async fn run<T: 'static>(
    node: &ObjectNode,
    work: impl AsyncFnOnce(ObjectNode) -> ObjectStoreResult<T> + 'static,
) -> Result<T> {
    Ok(node.spawn(work).await??)
}

pub async fn save(node: &ObjectNode, archive: &mut ArchiveWriter<'_, impl Backend>) -> Result {
    run(node, async |node| node.catalog.refresh().await).await?;
    archive.manifest.replicas = Some(node.map().replicas);
    let mut group = Vec::new();
    for folder in ["b/", "o/"] {
        let mut next = Some(String::new());
        while let Some(after) = next.take() {
            let list =
                async move |it: ObjectNode| it.list_records(folder, String::new(), after).await;
            for (name, record) in run(node, list).await? {
                next = Some(name.clone());
                if folder == "o/" {
                    let object = ListedObject::new(name, decode(&record)?.0)?;
                    add_object(node, object, &mut group, archive).await?;
                } else {
                    let created_secs = decode(&record)?.0;
                    archive
                        .add(ArchiveEntry::Bucket { name, created_secs })
                        .await?;
                }
            }
        }
    }
    save_group(node, group, archive).await
}

/// Adds an object to `group`, and saves that if it ends here.
async fn add_object(
    node: &ObjectNode,
    object: ListedObject,
    group: &mut Vec<ListedObject>,
    archive: &mut ArchiveWriter<'_, impl Backend>,
) -> Result {
    let mut extents = object.record.extents.iter();
    if extents.any(|it| node.map().has_lost_since(it, it.epoch)) {
        // One note covers them all, so that the manifest stays small.
        let note = String::from("objects that were lost in a rescue");
        if !archive.manifest.left_out.contains(&note) {
            archive.manifest.left_out.push(note);
        }
        return Ok(());
    }
    // Boundaries that depend on the path keep an insertion from shifting all later groups.
    let hash = archive.repository.key.hash("path", object.path.as_bytes()) as u64;
    let is_boundary = hash % PIECE_BYTES < object.weight();
    group.push(object);
    let weight: u64 = group.iter().map(ListedObject::weight).sum();
    if is_boundary || weight >= PIECE_BYTES {
        save_group(node, take(group), archive).await?;
    }
    Ok(())
}

/// If an object is replaced and freed meanwhile, its new version is saved after the incomplete one.
async fn save_group(
    node: &ObjectNode,
    group: Vec<ListedObject>,
    archive: &mut ArchiveWriter<'_, impl Backend>,
) -> Result {
    if try_save_group(node, &group, archive).await?.is_err() {
        for object in group {
            save_current_version(node, object.path, archive).await?;
        }
    }
    Ok(())
}

async fn save_current_version(
    node: &ObjectNode,
    path: String,
    archive: &mut ArchiveWriter<'_, impl Backend>,
) -> Result {
    const ATTEMPTS: usize = 3;
    let mut failure = ObjectStoreError::Lost;
    for _ in 0..ATTEMPTS {
        let name = ObjectName::parse(&path);
        let record = match node.spawn(async |it| it.find_object(name).await).await? {
            Err(ObjectStoreError::NoObject | ObjectStoreError::NoBucket) => return Ok(()),
            found => found?,
        };
        let group = [ListedObject::new(path.clone(), record)?];
        match try_save_group(node, &group, archive).await? {
            Ok(()) => return Ok(()),
            Err(error) => failure = error,
        }
    }
    Err(format!("object {path:?}: {failure}").into())
}

/// Saves objects of which only the last may have more than one piece. The inner error is that of a read.
async fn try_save_group(
    node: &ObjectNode,
    group: &[ListedObject],
    archive: &mut ArchiveWriter<'_, impl Backend>,
) -> Result<ObjectStoreResult<()>> {
    let Some(last) = group.last() else {
        return Ok(Ok(()));
    };

    archive.end_chunk().await?;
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
        let id = archive.repository.key.hash("objects", &identity);
        if !archive.is_stored(id).await? {
            let mut chunk = Vec::with_capacity(bytes);
            for object in members {
                if let Err(error) = read_piece(node, object, offset, &mut chunk).await? {
                    return Ok(Err(error));
                }
            }
            archive.manifest.added_bytes += archive.repository.write_chunk(id, chunk).await?;
        }
        archive.append_chunk(id, bytes).await?;
    }

    for _ in group {
        archive.manifest.count(Some("object"));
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
pub async fn restore(
    node: &ObjectNode,
    entry: ArchiveEntry,
    archive: &mut ArchiveReader<'_, impl Backend>,
) -> Result {
    match entry {
        ArchiveEntry::Bucket { name, created_secs } => {
            let name = ObjectName::parse(&name);
            run(node, async move |it| {
                it.create_bucket(name, created_secs).await
            })
            .await
        }
        ArchiveEntry::Object {
            path,
            bytes,
            etag,
            modified_secs,
            headers,
        } => {
            let begin = async move |it| ObjectWriter::begin(&it, bytes).await;
            let mut writer = run(node, begin).await?;
            while let Some(length) = writer.next_chunk_len() {
                let data = archive.read(length).await?;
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
