//! Multipart uploads. Completing one joins the extents and moves no data.

use super::attributes::{ObjectAttributes, ObjectPart};
use super::checksum::{BAD_CHECKSUM, Checksum, ChecksumAlgorithm};
use super::exchange::{S3Call, S3Exchange, S3Request};
use super::xml::{XmlWriter, element_text, elements};
use super::{INVALID_ARGUMENT, MALFORMED_XML, S3Error, S3Result, UNSUPPORTED, objects};
use crate::catalog::{self, Catalog, CatalogEdit, decode};
use crate::error::{ObjectStoreError, ObjectStoreResult};
use crate::node::ObjectNode;
use crate::objects::{ListingQuery, ObjectRecord};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use md5::{Digest, Md5};
use rayos_base::digest::{Hex, parse_hex};
use rayos_base::sorted::SortedMap;

const PARTS_MAX: u32 = 10_000;
/// The minimum size of all parts but the last.
const PART_BYTES_MIN: u64 = 5 << 20;
/// An object keeps the checksums of its parts up to this total size. A copy over another object has three records in
/// its transaction, which must fit into one command of the store.
const PART_CHECKSUMS_BYTES_MAX: usize = 128 * 1024;
/// The number of an empty part whose record changes with every other part. A completion depends on this record alone,
/// because those of all parts would not fit into its transaction.
const CHANGE_MARKER: u32 = 0;

const OUT_OF_ORDER: S3Error = S3Error(400, "InvalidPartOrder", "list the parts in ascending order");
const TOO_SMALL: S3Error = S3Error(
    400,
    "EntityTooSmall",
    "each part but the last needs at least 5 MiB",
);
const WRONG_SIZE: S3Error = S3Error(
    400,
    "InvalidRequest",
    "the parts do not add up to x-amz-mp-object-size",
);
const WRONG_TYPE: S3Error = S3Error(
    400,
    "InvalidRequest",
    "the checksum's algorithm does not support this x-amz-checksum-type",
);

fn field(request: &S3Request, id: &str) -> String {
    format!("u/{}/{id}/{}", request.name.bucket, request.name.key)
}

fn upload(request: &S3Request) -> String {
    field(request, request.parameter("uploadId"))
}

fn part(upload: &str, number: u32) -> String {
    format!("p/{number}/{upload}")
}

fn result_xml(root: &'static str, request: &S3Request) -> XmlWriter {
    let mut xml = XmlWriter::new(root);
    xml.add("Bucket", &request.name.bucket)
        .add("Key", &request.name.key);
    xml
}

/// The kind of checksum that a new upload asks for.
fn requested_attributes(request: &S3Request) -> S3Result<ObjectAttributes> {
    let algorithm = request.header("x-amz-checksum-algorithm");
    let algorithm = algorithm.map(ChecksumAlgorithm::parse).transpose()?;
    let is_composite = match (algorithm, request.header("x-amz-checksum-type")) {
        (None | Some(ChecksumAlgorithm::Crc64Nvme), None) => false,
        (Some(it), Some("FULL_OBJECT")) if it.polynomial().is_some() => false,
        (Some(it), None | Some("COMPOSITE")) if it != ChecksumAlgorithm::Crc64Nvme => true,
        _ => return Err(WRONG_TYPE),
    };
    Ok(ObjectAttributes {
        checksum: algorithm.map(|it| it.hasher().finish()),
        is_composite,
        ..ObjectAttributes::default()
    })
}

fn part_number(request: &S3Request) -> S3Result<u32> {
    let number = request.parameter("partNumber").parse().ok();
    (number.filter(|it| (1..=PARTS_MAX).contains(it))).ok_or(INVALID_ARGUMENT)
}

impl S3Exchange {
    pub(crate) async fn create_upload(&mut self) -> S3Result {
        let attributes = requested_attributes(&self.request)?;
        let headers = attributes.algorithm().map_or_else(String::new, |it| {
            let name = it.name();
            let kind = attributes.checksum_type();
            format!("x-amz-checksum-algorithm: {name}\r\nx-amz-checksum-type: {kind}\r\n")
        });
        let xml = self.edit(create).await?;
        self.send_xml(200, &headers, xml).await
    }

    /// Handles UploadPart and UploadPartCopy.
    pub(crate) async fn put_part(&mut self) -> S3Result {
        part_number(&self.request)?;
        let request = self.request.clone();
        let algorithm = self.node.catalog.look_up(move |catalog| {
            request.name.check_bucket(catalog)?;
            let upload: ObjectRecord = catalog
                .get_record(&upload(&request))?
                .ok_or(ObjectStoreError::NoUpload)?;
            Ok(upload.attributes.algorithm())
        });
        let algorithm = algorithm.await?;
        let is_copy = self.request.header(objects::COPY_SOURCE).is_some();
        let received = if is_copy {
            self.copy_part(algorithm).await?
        } else {
            self.receive(algorithm).await?
        };
        let part = self.publish(received, put_part).await?;
        let checksum = part.attributes.checksum.as_ref();
        if is_copy {
            let mut xml = XmlWriter::new("CopyPartResult");
            xml.add_object(&part).add_checksum(checksum);
            return self.send_xml(200, "", xml).await;
        }
        let checksum = checksum.map(Checksum::header_line).unwrap_or_default();
        let headers = format!("ETag: \"{}\"\r\n{checksum}", part.etag);
        self.respond(200, &headers, 0, &[]).await
    }
}

fn create(call: &S3Call, edit: &mut CatalogEdit<'_>) -> ObjectStoreResult<XmlWriter> {
    let id = format!("{:016x}", call.node.state().unique_id());
    edit.require(
        &call.request.name.bucket_field(),
        ObjectStoreError::NoBucket,
    )?;
    let object = ObjectRecord {
        modified_secs: call.node.state().wall_secs,
        headers: call.request.stored_headers(),
        attributes: requested_attributes(&call.request)?,
        ..ObjectRecord::default()
    };
    edit.set(&field(&call.request, &id), &object);
    let mut xml = result_xml("InitiateMultipartUploadResult", &call.request);
    xml.add("UploadId", &id);
    Ok(xml)
}

fn put_part(
    node: &ObjectNode,
    request: &S3Request,
    edit: &mut CatalogEdit<'_>,
    object: &ObjectRecord,
) -> ObjectStoreResult<()> {
    let marker = ObjectRecord {
        etag: format!("{:x}", node.state().unique_id()),
        is_replicated: true,
        ..ObjectRecord::default()
    };
    edit.set(&part(&upload(request), CHANGE_MARKER), &marker);
    edit.set(&part(&upload(request), part_number(request)?), object);
    edit.require(&upload(request), ObjectStoreError::NoUpload)
}

/// The entries of a CompleteMultipartUpload document by their numbers. Of repeated entries, the last one counts.
fn named_parts(document: &str) -> S3Result<SortedMap<u32, &str>> {
    let mut parts = SortedMap::new();
    for entry in elements(document, "Part") {
        let number = element_text(entry, "PartNumber").and_then(|it| it.parse().ok());
        let number: u32 = number.ok_or(MALFORMED_XML)?;
        if !(1..=PARTS_MAX).contains(&number) {
            return Err(ObjectStoreError::BadPart.into());
        }
        if parts.last_key_value().is_some_and(|it| *it.0 > number) {
            return Err(OUT_OF_ORDER);
        }
        parts.insert(number, entry);
    }
    (!parts.is_empty()).then_some(parts).ok_or(MALFORMED_XML)
}

fn named_etag(entry: &str) -> String {
    let etag = element_text(entry, "ETag").unwrap_or_default();
    etag.trim_matches('"').into()
}

/// Whether a stored part has the ETag and the checksums that `entry` names.
fn is_named_part(entry: &str, part: &ObjectRecord) -> bool {
    let has_checksum = |algorithm: ChecksumAlgorithm| {
        let named = element_text(entry, algorithm.element()).filter(|it| !it.is_empty());
        let stored = part.attributes.checksum.as_ref();
        named.is_none_or(|it| {
            stored.is_some_and(|own| own.algorithm == algorithm && own.text() == it)
        })
    };
    part.etag == named_etag(entry) && ChecksumAlgorithm::ALL.into_iter().all(has_checksum)
}

/// Computes an object's checksum from those of its parts. Returns `None` if one of them has no such checksum.
fn join_checksums(attributes: &ObjectAttributes, algorithm: ChecksumAlgorithm) -> Option<Checksum> {
    let mut composite = algorithm.hasher();
    let mut whole = algorithm.hasher().finish();
    for part in &attributes.parts {
        let checksum = (part.checksum.as_ref()).filter(|it| it.algorithm == algorithm)?;
        if attributes.is_composite {
            composite.update(&checksum.digest)
        } else {
            whole.append(checksum, part.bytes)?
        }
    }
    Some(if attributes.is_composite {
        composite.finish()
    } else {
        whole
    })
}

/// Turns the record of an upload into that of its object, except for the ETag.
fn join_parts(
    request: &S3Request,
    parts: &SortedMap<u32, &str>,
    edit: &mut CatalogEdit<'_>,
    object: &mut ObjectRecord,
) -> ObjectStoreResult<()> {
    let upload = upload(request);
    let mut joined = Vec::new();
    let named = ChecksumAlgorithm::of_request(request)?;
    let algorithm = object.attributes.algorithm().or(named);
    object.is_replicated = true;

    edit.depend_on(&part(&upload, CHANGE_MARKER));
    for (number, entry) in parts {
        let found = edit
            .catalog
            .get_record::<ObjectRecord>(&part(&upload, *number))?
            .filter(|it| is_named_part(entry, it))
            .ok_or(ObjectStoreError::BadPart)?;
        joined.push(ObjectPart {
            bytes: found.size_bytes(),
            checksum: found.attributes.checksum.filter(|_| algorithm.is_some()),
        });
        object.extents.extend(found.extents);
        object.is_replicated &= found.is_replicated;
    }

    let mut all_but_last = joined.iter().rev().skip(1);
    if all_but_last.any(|it| it.bytes < PART_BYTES_MIN) {
        return Err(TOO_SMALL.into());
    }

    let attributes = &mut object.attributes;
    attributes.parts = joined;
    attributes.upload_id = request.parameter("uploadId").into();
    if let Some(algorithm) = algorithm {
        let checksum = join_checksums(attributes, algorithm).ok_or(BAD_CHECKSUM)?;
        if parts.len() * checksum.digest.len() > PART_CHECKSUMS_BYTES_MAX {
            attributes
                .parts
                .iter_mut()
                .for_each(|it| it.checksum = None);
        }
        attributes.checksum = Some(checksum);
    }
    Ok(())
}

/// Checks the size and the checksum that a completion names for the whole object.
fn check_object(request: &S3Request, object: &ObjectRecord) -> S3Result {
    let size = request.header("x-amz-mp-object-size");
    if size.is_some_and(|it| it.parse() != Ok(object.size_bytes())) {
        return Err(WRONG_SIZE);
    }
    let Some(algorithm) = ChecksumAlgorithm::of_request(request)? else {
        return Ok(());
    };
    let attributes = &object.attributes;
    let named = request.header(&algorithm.header());
    let checksum = attributes.checksum.as_ref();
    let checksum = (checksum.filter(|it| it.algorithm == algorithm)).ok_or(BAD_CHECKSUM)?;
    // Some clients leave out the number of parts.
    let forms = [checksum.text(), attributes.checksum_text(checksum)];
    let is_right = forms.iter().any(|it| named == Some(it));
    if !is_right {
        return Err(BAD_CHECKSUM);
    }
    Ok(())
}

pub(crate) fn complete(call: &S3Call, edit: &mut CatalogEdit<'_>) -> ObjectStoreResult<XmlWriter> {
    let request = &call.request;
    let upload = upload(&call.request);
    let parts = named_parts(&call.body)?;
    let mut md5 = Md5::new();
    for entry in parts.values() {
        md5.update(parse_hex(&named_etag(entry), &mut [0; 16]).unwrap_or_default());
    }
    let etag = format!("{}-{}", Hex(&md5.finalize()), parts.len());
    let object = if let Some(mut object) = edit.get_record::<ObjectRecord>(&upload)? {
        join_parts(request, &parts, edit, &mut object)?;
        object.etag = etag;
        object.modified_secs = call.node.state().wall_secs;
        // The garbage collector removes the records of the upload's parts.
        edit.remove(&upload);
        objects::put(&call.node, request, edit, &object)?;
        object
    } else {
        // A client that has lost the response repeats its request. It gets the same answer, and nothing is written.
        let id = request.parameter("uploadId");
        edit.get_record::<ObjectRecord>(&request.name.catalog_field())?
            .filter(|it| !id.is_empty() && it.attributes.upload_id == id && it.etag == etag)
            .ok_or(ObjectStoreError::NoUpload)?
    };
    check_object(request, &object)?;
    let mut xml = result_xml("CompleteMultipartUploadResult", request);
    xml.add("Location", &request.path).add_object(&object);
    object.attributes.add_checksum(&mut xml);
    Ok(xml)
}

pub(crate) fn abort(call: &S3Call, edit: &mut CatalogEdit<'_>) -> ObjectStoreResult<XmlWriter> {
    edit.remove(&upload(&call.request));
    edit.require(&upload(&call.request), ObjectStoreError::NoUpload)
        .map(|()| XmlWriter::default())
}

pub(crate) fn list_parts(
    request: &S3Request,
    catalog: &Catalog<'_>,
) -> ObjectStoreResult<XmlWriter> {
    let upload = upload(request);
    let mut xml = result_xml("ListPartsResult", request);
    let ObjectRecord { attributes, .. } = catalog
        .get_record(&upload)?
        .ok_or(ObjectStoreError::NoUpload)?;

    let numbers = catalog::records_with_prefix(catalog.table, "p/").filter_map(|(name, _)| {
        name.split_once('/')
            .filter(|it| it.1 == upload)?
            .0
            .parse()
            .ok()
    });
    let highest = numbers.max().unwrap_or(0);

    let mut left = request.page_limit("max-parts")?;
    let mut number = request.parameter("part-number-marker").parse().unwrap_or(0);
    xml.add("UploadId", &request.parameter("uploadId"))
        .add("PartNumberMarker", &number)
        .add("MaxParts", &left)
        .add("StorageClass", &"STANDARD")
        .add_owner();
    if let Some(algorithm) = attributes.algorithm() {
        xml.add("ChecksumAlgorithm", &algorithm.name())
            .add("ChecksumType", &attributes.checksum_type());
    }

    while number < highest && left > 0 && !xml.is_full() {
        number += 1;
        if let Some(object) = catalog.get_record::<ObjectRecord>(&part(&upload, number))? {
            xml.open("Part")
                .add("PartNumber", &number)
                .add_object(&object)
                .add_checksum(object.attributes.checksum.as_ref())
                .close();
            left -= 1;
        }
    }

    xml.add("NextPartNumberMarker", &number)
        .add("IsTruncated", &(number < highest));
    Ok(xml)
}

/// Lists uploads in the order of their IDs.
pub(crate) fn list_uploads(
    request: &S3Request,
    catalog: &Catalog<'_>,
) -> ObjectStoreResult<XmlWriter> {
    request.name.check_bucket(catalog)?;
    // Grouping needs the order of the keys.
    if !request.parameter("delimiter").is_empty() {
        return Err(UNSUPPORTED.into());
    }

    let shown = |key: &str| request.listed_key(key);
    let after = format!(
        "{}/{}",
        request.parameter("upload-id-marker"),
        request.parameter("key-marker")
    );
    let page = ListingQuery {
        after: &after,
        limit: request.page_limit("max-uploads")?.min(100),
        ..ListingQuery::default()
    };
    let (uploads, has_more) = page.list(catalog, &format!("u/{}/", request.name.bucket))?;

    let mut xml = XmlWriter::new("ListMultipartUploadsResult");
    let mut id = "";
    let mut key = "";
    for (name, record) in uploads {
        (id, key) = name.split_once('/').unwrap_or_default();
        if key.starts_with(request.parameter("prefix")) {
            let initiated = decode::<ObjectRecord>(record.unwrap_or_default())?
                .0
                .modified_secs;
            xml.open("Upload")
                .add("Key", &shown(key))
                .add("UploadId", &id)
                .add_time("Initiated", initiated)
                .close();
        }
    }

    if let Some(encoding) = request.query.get("encoding-type") {
        xml.add("EncodingType", encoding);
    }
    xml.add("Bucket", &request.name.bucket)
        .add("Prefix", &shown(request.parameter("prefix")))
        .add("KeyMarker", &shown(request.parameter("key-marker")))
        .add("UploadIdMarker", &request.parameter("upload-id-marker"))
        .add("MaxUploads", &page.limit)
        .add("NextKeyMarker", &shown(key))
        .add("NextUploadIdMarker", &id)
        .add("IsTruncated", &has_more);
    Ok(xml)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::{CatalogSwap, encode};
    use crate::chunk::CHUNK_COUNT;
    use crate::map::{ChunkExtent, PlacementMap};
    use crate::s3::body::S3Body;
    use crate::tests::simulation::Simulation;
    use alloc::rc::Rc;
    use rayos_redis::STORE_COMMAND_BYTES_MAX;

    const UPLOAD: &str = "u/bucket/1/key";

    fn request(query: &str, length: usize) -> S3Request {
        let head = format!("POST /bucket/key?{query} HTTP/1.1\r\nContent-Length: {length}\r\n\r\n");
        S3Request::parse(head.as_bytes()).unwrap()
    }

    /// Two nodes with an upload of `count` parts, and the document that completes it.
    fn uploaded(count: u32) -> (Simulation, String) {
        let mut sim = Simulation::new(1, 2, &PlacementMap::new(1, 1, CHUNK_COUNT));
        let checksum = ChecksumAlgorithm::Sha256.hasher().finish();
        let etag = "ab".repeat(16);
        let text = checksum.text();
        let mut record = ObjectRecord {
            etag: etag.clone(),
            is_replicated: true,
            ..ObjectRecord::default()
        };
        record.attributes.checksum = Some(checksum);
        record.attributes.is_composite = true;

        let mut swap = CatalogSwap::default();
        let mut document = String::new();
        swap.writes.push(("b/bucket".into(), encode(&0)));
        swap.writes.push((UPLOAD.into(), encode(&record)));
        for number in 1..=count {
            let first = 100 * u64::from(number);
            let bytes = PART_BYTES_MIN;
            let epoch = 1;
            record.extents = vec![ChunkExtent {
                first,
                bytes,
                epoch,
            }];
            swap.writes.push((part(UPLOAD, number), encode(&record)));
            document += &format!(
                "<Part><PartNumber>{number}</PartNumber><ETag>&quot;{etag}&quot;</ETag>\
                <ChecksumSHA256>{text}</ChecksumSHA256></Part>"
            );
        }

        sim.commit(swap);
        (0..2).for_each(|host| sim.catch_up(host, sim.log.len()));
        (sim, document)
    }

    async fn send_completion(node: ObjectNode, document: String) -> S3Result {
        let mut exchange = S3Exchange::new(node, Rc::default());
        exchange.request = request("uploadId=1", document.len()).into();
        exchange.body = S3Body::new(&exchange.request);
        exchange.socket.borrow_mut().input = document.into();
        exchange.edit(complete).await.map(drop)
    }

    #[test]
    fn ten_thousand_parts_with_checksums_take_a_third_of_a_store_command() {
        for (count, keeps_checksums) in [(4096, true), (PARTS_MAX, false)] {
            let (mut sim, document) = uploaded(count);
            assert_eq!(sim.run_on(0, |it| send_completion(it, document)), Ok(()));
            let name = request("", 0).name.clone();
            let object = sim
                .run_on(0, async |it| it.find_object(name).await)
                .unwrap();
            assert_eq!(object.size_bytes(), u64::from(count) * PART_BYTES_MIN);
            assert!(object.attributes.checksum.is_some());
            assert_eq!(
                object.attributes.parts[0].checksum.is_some(),
                keeps_checksums
            );
            let swap = sim.log.iter().find(|it| it.writes[0].0 == UPLOAD).unwrap();
            let fields = swap.expected.iter().chain(&swap.writes);
            let bytes: usize = fields.map(|it| it.0.len() + it.1.len()).sum();
            assert!(bytes < STORE_COMMAND_BYTES_MAX / 3, "{bytes}");
        }
    }

    #[test]
    fn a_long_list_of_parts_needs_free_memory() {
        let (mut sim, document) = uploaded(2000);
        sim.node(0).state().spare_bytes = 1 << 20;
        let result = sim.run_on(0, |it| send_completion(it, document));
        assert_eq!(result.map_err(|it| it.1), Err("SlowDown"));
    }

    #[test]
    fn a_completion_notices_a_part_that_another_node_has_just_replaced() {
        let (mut sim, document) = uploaded(2);
        sim.hosts[0].is_cut_from_store = true;
        let replaced = sim.run_on(1, async |node| {
            let own = node.clone();
            let request = request("uploadId=1&partNumber=2", 0);
            let edit = node
                .catalog
                .edit(move |it| put_part(&own, &request, it, &ObjectRecord::default()));
            edit.await
        });
        assert_eq!(replaced, Ok(()));
        sim.hosts[0].is_cut_from_store = false;
        let result = sim.run_on(0, |it| send_completion(it, document));
        assert_eq!(result, Err(ObjectStoreError::BadPart.into()));
    }
}
