//! Multipart uploads. Completing one joins the extents and moves no data.

use super::exchange::{S3Call, S3Request};
use super::objects;
use super::xml::{XmlWriter, element_text, elements};
use crate::catalog::{self, Catalog, CatalogEdit, decode};
use crate::error::{ObjectStoreError, ObjectStoreResult};
use crate::node::ObjectNode;
use crate::objects::{ListingQuery, ObjectRecord};
use alloc::format;
use alloc::string::String;
use md5::{Digest, Md5};
use rayos_base::digest::{Hex, parse_hex};

const PARTS_MAX: u32 = 10_000;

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

pub(crate) fn create(call: &S3Call, edit: &mut CatalogEdit<'_>) -> ObjectStoreResult<XmlWriter> {
    let id = format!("{:016x}", call.node.state().unique_id());
    edit.require(
        &call.request.name.bucket_field(),
        ObjectStoreError::NoBucket,
    )?;
    let object = ObjectRecord {
        modified_secs: call.node.state().wall_secs,
        headers: call.request.stored_headers(),
        ..ObjectRecord::default()
    };
    edit.set(&field(&call.request, &id), &object);
    let mut xml = result_xml("InitiateMultipartUploadResult", &call.request);
    xml.add("UploadId", &id);
    Ok(xml)
}

pub(crate) fn put_part(
    _: &ObjectNode,
    request: &S3Request,
    edit: &mut CatalogEdit<'_>,
    object: &ObjectRecord,
) -> ObjectStoreResult<()> {
    let number = request
        .parameter("partNumber")
        .parse()
        .ok()
        .filter(|it| (1..=PARTS_MAX).contains(it));
    edit.set(
        &part(&upload(request), number.ok_or(ObjectStoreError::BadPart)?),
        object,
    );
    edit.require(&upload(request), ObjectStoreError::NoUpload)
}

pub(crate) fn complete(call: &S3Call, edit: &mut CatalogEdit<'_>) -> ObjectStoreResult<XmlWriter> {
    let upload = upload(&call.request);
    let parts = elements(&call.body, "Part");
    let mut md5 = Md5::new();
    let mut last = 0;
    let mut object: ObjectRecord = edit
        .get_record(&upload)?
        .ok_or(ObjectStoreError::NoUpload)?;
    parts.first().ok_or(ObjectStoreError::BadPart)?;
    object.is_replicated = true;
    for named in &parts {
        last = element_text(named, "PartNumber")
            .and_then(|it| it.parse().ok())
            .filter(|it| *it > last)
            .ok_or(ObjectStoreError::BadPart)?;
        let etag = element_text(named, "ETag").unwrap_or_default();
        let found = edit
            .get_record::<ObjectRecord>(&part(&upload, last))?
            .filter(|it| it.etag == etag.trim_matches('"'))
            .ok_or(ObjectStoreError::BadPart)?;
        md5.update(parse_hex(&found.etag, &mut [0; 16]).unwrap_or_default());
        object.extents.extend(found.extents);
        object.is_replicated &= found.is_replicated;
    }
    (object.etag, object.modified_secs) = (
        format!("{}-{}", Hex(&md5.finalize()), parts.len()),
        call.node.state().wall_secs,
    );
    // The garbage collector removes the records of the upload's parts.
    edit.remove(&upload);
    let mut xml = result_xml("CompleteMultipartUploadResult", &call.request);
    xml.add_object(&object);
    objects::put(&call.node, &call.request, edit, &object).map(|()| xml)
}

pub(crate) fn abort(call: &S3Call, edit: &mut CatalogEdit<'_>) -> ObjectStoreResult<XmlWriter> {
    edit.remove(&upload(&call.request));
    edit.require(&upload(&call.request), ObjectStoreError::NoUpload)
        .map(|()| XmlWriter::default())
}

pub(crate) fn list_parts(request: &S3Request, catalog: &Catalog) -> ObjectStoreResult<XmlWriter> {
    let (upload, mut xml) = (upload(request), result_xml("ListPartsResult", request));
    catalog
        .get(upload.as_bytes())
        .ok_or(ObjectStoreError::NoUpload)?;
    let numbers = catalog::records_with_prefix(catalog, "p/").filter_map(|(name, _)| {
        name.split_once('/')
            .filter(|it| it.1 == upload)?
            .0
            .parse()
            .ok()
    });
    let (highest, mut left) = (numbers.max().unwrap_or(0), request.page_limit("max-parts"));
    let mut number = request.parameter("part-number-marker").parse().unwrap_or(0);
    while number < highest && left > 0 {
        number += 1;
        if let Some(object) = catalog::get_record(catalog, &part(&upload, number))? {
            xml.open("Part")
                .add("PartNumber", &number)
                .add_object(&object)
                .close();
            left -= 1;
        }
    }
    xml.add("NextPartNumberMarker", &number)
        .add("IsTruncated", &(number < highest));
    Ok(xml)
}

/// Lists uploads in the order of their IDs.
pub(crate) fn list_uploads(request: &S3Request, catalog: &Catalog) -> ObjectStoreResult<XmlWriter> {
    request.name.check_bucket(catalog)?;
    let after = format!(
        "{}/{}",
        request.parameter("upload-id-marker"),
        request.parameter("key-marker")
    );
    let page = ListingQuery {
        after: &after,
        limit: request.page_limit("max-uploads").min(100),
        ..ListingQuery::default()
    };
    let (uploads, has_more) = page.list(catalog, &format!("u/{}/", request.name.bucket));
    let (mut xml, mut id, mut key) = (XmlWriter::new("ListMultipartUploadsResult"), "", "");
    for (name, record) in uploads {
        (id, key) = name.split_once('/').unwrap_or_default();
        if key.starts_with(request.parameter("prefix")) {
            let initiated = decode::<ObjectRecord>(record.unwrap_or_default())?
                .0
                .modified_secs;
            xml.open("Upload")
                .add("Key", &key)
                .add("UploadId", &id)
                .add_time("Initiated", initiated)
                .close();
        }
    }
    xml.add("Bucket", &request.name.bucket)
        .add("NextKeyMarker", &key)
        .add("NextUploadIdMarker", &id)
        .add("IsTruncated", &has_more);
    Ok(xml)
}
