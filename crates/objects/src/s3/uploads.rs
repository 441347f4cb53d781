//! Multipart uploads. Completing one joins the extents and moves no data.

use super::objects;
use super::request::Request;
use super::xml::{Xml, elements, text_of};
use crate::catalog::{self, Catalog, Edit, decode};
use crate::error::{Outcome, StoreError};
use crate::node::Node;
use crate::objects::{Object, Page};
use alloc::format;
use alloc::string::String;
use md5::{Digest, Md5};
use rayos_base::digest::{Hex, parse_hex};

const PARTS_MAX: u32 = 10_000;

fn field(request: &Request, id: &str) -> String {
    format!("u/{}/{id}/{}", request.name.bucket, request.name.key)
}

fn upload(request: &Request) -> String {
    field(request, request.parameter("uploadId"))
}

fn part(upload: &str, number: u32) -> String {
    format!("p/{number}/{upload}")
}

fn about(root: &'static str, request: &Request) -> Xml {
    let mut xml = Xml::new(root);
    xml.add("Bucket", &request.name.bucket)
        .add("Key", &request.name.key);
    xml
}

pub fn create(node: &Node, request: &Request, _: &str, edit: &mut Edit<'_>) -> Outcome<Xml> {
    let id = format!("{:016x}", node.state().unique());
    edit.require(&request.name.bucket_field(), StoreError::NoBucket)?;
    let object = Object {
        modified_secs: node.state().wall_secs,
        headers: request.kept_headers(),
        ..Object::default()
    };
    edit.set(&field(request, &id), &object);
    let mut xml = about("InitiateMultipartUploadResult", request);
    xml.add("UploadId", &id);
    Ok(xml)
}

pub fn put_part(_: &Node, request: &Request, edit: &mut Edit<'_>, object: &Object) -> Outcome<()> {
    let number = request
        .parameter("partNumber")
        .parse()
        .ok()
        .filter(|it| (1..=PARTS_MAX).contains(it));
    edit.set(
        &part(&upload(request), number.ok_or(StoreError::BadPart)?),
        object,
    );
    edit.require(&upload(request), StoreError::NoUpload)
}

pub fn complete(node: &Node, request: &Request, body: &str, edit: &mut Edit<'_>) -> Outcome<Xml> {
    let (upload, parts, mut md5, mut last) =
        (upload(request), elements(body, "Part"), Md5::new(), 0);
    let mut object: Object = edit.get(&upload)?.ok_or(StoreError::NoUpload)?;
    parts.first().ok_or(StoreError::BadPart)?;
    object.is_confirmed = true;
    for named in &parts {
        last = text_of(named, "PartNumber")
            .and_then(|it| it.parse().ok())
            .filter(|it| *it > last)
            .ok_or(StoreError::BadPart)?;
        let etag = text_of(named, "ETag").unwrap_or_default();
        let found = edit
            .get::<Object>(&part(&upload, last))?
            .filter(|it| it.etag == etag.trim_matches('"'))
            .ok_or(StoreError::BadPart)?;
        md5.update(parse_hex(&found.etag, &mut [0; 16]).unwrap_or_default());
        object.extents.extend(found.extents);
        object.is_confirmed &= found.is_confirmed;
    }
    (object.etag, object.modified_secs) = (
        format!("{}-{}", Hex(&md5.finalize()), parts.len()),
        node.state().wall_secs,
    );
    // The records of its parts are collected as garbage.
    edit.remove(&upload);
    let mut xml = about("CompleteMultipartUploadResult", request);
    xml.object(&object);
    objects::put(node, request, edit, &object).map(|()| xml)
}

pub fn abort(_: &Node, request: &Request, _: &str, edit: &mut Edit<'_>) -> Outcome<Xml> {
    edit.remove(&upload(request));
    edit.require(&upload(request), StoreError::NoUpload)
        .map(|()| Xml::default())
}

pub fn list_parts(request: &Request, catalog: &Catalog) -> Outcome<Xml> {
    let (upload, mut xml) = (upload(request), about("ListPartsResult", request));
    catalog.get(upload.as_bytes()).ok_or(StoreError::NoUpload)?;
    let numbers = catalog::under(catalog, "p/").filter_map(|(name, _)| {
        name.split_once('/')
            .filter(|it| it.1 == upload)?
            .0
            .parse()
            .ok()
    });
    let (highest, mut left) = (numbers.max().unwrap_or(0), request.limit("max-parts"));
    let mut number = request.parameter("part-number-marker").parse().unwrap_or(0);
    while number < highest && left > 0 {
        number += 1;
        if let Some(object) = catalog::get(catalog, &part(&upload, number))? {
            xml.open("Part")
                .add("PartNumber", &number)
                .object(&object)
                .close();
            left -= 1;
        }
    }
    xml.add("NextPartNumberMarker", &number)
        .add("IsTruncated", &(number < highest));
    Ok(xml)
}

/// In the order of their ids.
pub fn list_uploads(request: &Request, catalog: &Catalog) -> Outcome<Xml> {
    request.name.check_bucket(catalog)?;
    let after = format!(
        "{}/{}",
        request.parameter("upload-id-marker"),
        request.parameter("key-marker")
    );
    let page = Page {
        after: &after,
        most: request.limit("max-uploads").min(100),
        ..Page::default()
    };
    let (uploads, has_more) = page.of(catalog, &format!("u/{}/", request.name.bucket));
    let (mut xml, mut id, mut key) = (Xml::new("ListMultipartUploadsResult"), "", "");
    for (name, record) in uploads {
        (id, key) = name.split_once('/').unwrap_or_default();
        if key.starts_with(request.parameter("prefix")) {
            let began = decode::<Object>(record.unwrap_or_default())?
                .0
                .modified_secs;
            xml.open("Upload")
                .add("Key", &key)
                .add("UploadId", &id)
                .time("Initiated", began)
                .close();
        }
    }
    xml.add("Bucket", &request.name.bucket)
        .add("NextKeyMarker", &key)
        .add("NextUploadIdMarker", &id)
        .add("IsTruncated", &has_more);
    Ok(xml)
}
