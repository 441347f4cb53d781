//! Saves and restores the buckets and objects of distributed storage.
//!
//! Operations of a node make progress only in its own executor, so each step is spawned there.

use crate::{ArchiveEntry, ArchiveReader, ArchiveWriter, Backend, Result};
use alloc::format;
use alloc::string::String;
use rayos_objects::catalog::decode;
use rayos_objects::error::{ObjectStoreError, ObjectStoreResult};
use rayos_objects::node::ObjectNode;
use rayos_objects::objects::{ObjectName, ObjectReader, ObjectRecord, ObjectWriter};

pub(crate) async fn run<T: 'static>(
    node: &ObjectNode,
    work: impl AsyncFnOnce(ObjectNode) -> ObjectStoreResult<T> + 'static,
) -> Result<T> {
    Ok(node.spawn(work).await??)
}

pub async fn save(node: &ObjectNode, archive: &mut ArchiveWriter<'_, impl Backend>) -> Result {
    run(node, async |node| node.catalog.refresh().await).await?;
    archive.manifest.replicas = Some(node.map().replicas);
    for folder in ["b/", "o/"] {
        let mut next = Some(String::new());
        while let Some(after) = next.take() {
            let list =
                async move |it: ObjectNode| it.list_records(folder, String::new(), after).await;
            for (name, record) in run(node, list).await? {
                next = Some(name.clone());
                if folder == "o/" {
                    save_object(node, name, archive).await?;
                } else {
                    let created_secs = decode(&record)?.0;
                    archive
                        .add(ArchiveEntry::Bucket { name, created_secs })
                        .await?;
                }
            }
        }
    }
    Ok(())
}

/// Saves an object. If it is replaced and freed meanwhile, its new version is saved after the incomplete one.
async fn save_object(
    node: &ObjectNode,
    path: String,
    archive: &mut ArchiveWriter<'_, impl Backend>,
) -> Result {
    const ATTEMPTS: usize = 3;
    let mut failure = ObjectStoreError::Lost;
    for _ in 0..ATTEMPTS {
        let name = ObjectName::parse(&path);
        let object = match node.spawn(async |it| it.find_object(name).await).await? {
            Err(ObjectStoreError::NoObject | ObjectStoreError::NoBucket) => return Ok(()),
            found => found?,
        };
        let mut extents = object.extents.iter();
        if extents.any(|it| node.map().has_lost_since(it, it.epoch)) {
            // One note covers them all, so that the manifest stays small.
            let note = String::from("objects that were lost in a rescue");
            if !archive.manifest.left_out.contains(&note) {
                archive.manifest.left_out.push(note);
            }
            return Ok(());
        }
        let mut reader = ObjectReader::new(node, &object, 0..object.size_bytes());
        let entry = ArchiveEntry::Object {
            path: path.clone(),
            bytes: object.size_bytes(),
            etag: object.etag,
            modified_secs: object.modified_secs,
            headers: object.headers,
        };
        archive.add(entry).await?;
        failure = loop {
            let read = node.spawn(async move |_| (reader.next().await, reader));
            reader = match read.await? {
                (Ok(Some(data)), reader) => archive.write(&data).await.map(|()| reader)?,
                (Ok(None), _) => return Ok(()),
                (Err(error), _) => break error,
            };
        };
    }
    Err(format!("object {path:?}: {failure}").into())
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
