//! S3 requests on buckets.

use super::AccessKey;
use super::exchange::{S3Call, S3Request, decode as unescape, encode};
use super::xml::{XmlWriter, element_text, elements};
use crate::catalog::{Catalog, CatalogEdit, decode};
use crate::error::ObjectStoreResult;
use crate::objects::ListingQuery;

pub(crate) fn list_buckets(key: &AccessKey, catalog: &Catalog) -> ObjectStoreResult<XmlWriter> {
    let mut xml = XmlWriter::new("ListAllMyBucketsResult");
    xml.open("Owner")
        .add("ID", &"rayos")
        .close()
        .open("Buckets");
    let page = ListingQuery {
        limit: 1000,
        ..ListingQuery::default()
    };
    let buckets = page.list(catalog, "b/").0.into_iter();
    for (name, record) in buckets.filter(|it| key.allows_bucket(it.0)) {
        xml.open("Bucket")
            .add("Name", &name)
            .add_time("CreationDate", decode(record.unwrap_or_default())?.0)
            .close();
    }
    Ok(xml)
}

pub(crate) fn location(request: &S3Request, catalog: &Catalog) -> ObjectStoreResult<XmlWriter> {
    request
        .name
        .check_bucket(catalog)
        .map(|()| XmlWriter::new("LocationConstraint"))
}

pub(crate) fn create(call: &S3Call, edit: &mut CatalogEdit<'_>) -> ObjectStoreResult<XmlWriter> {
    call.request
        .name
        .create_bucket(edit, call.node.state().wall_secs)
        .map(|()| XmlWriter::default())
}

pub(crate) fn delete(call: &S3Call, edit: &mut CatalogEdit<'_>) -> ObjectStoreResult<XmlWriter> {
    call.request
        .name
        .delete_bucket(edit)
        .map(|()| XmlWriter::default())
}

pub(crate) fn delete_objects(
    call: &S3Call,
    edit: &mut CatalogEdit<'_>,
) -> ObjectStoreResult<XmlWriter> {
    call.request.name.check_bucket(edit.catalog)?;
    let mut xml = XmlWriter::new("DeleteResult");
    let is_quiet = elements(&call.body, "Quiet") == ["true"];
    for object in elements(&call.body, "Object") {
        let Some(key) = element_text(object, "Key") else {
            continue;
        };
        // An object that has no versions has the version `null`.
        if element_text(object, "VersionId").is_some_and(|it| it != "null") {
            let error = xml.open("Error").add("Key", &key);
            error.add("Code", &"NoSuchVersion").close();
            continue;
        }
        edit.remove(&(call.request.name.catalog_field() + &key));
        if !is_quiet {
            xml.open("Deleted").add("Key", &key).close();
        }
    }
    Ok(xml)
}

/// Handles both versions of the ListObjects request.
pub(crate) fn list_objects(request: &S3Request, catalog: &Catalog) -> ObjectStoreResult<XmlWriter> {
    request.name.check_bucket(catalog)?;
    let token = unescape(request.parameter("continuation-token")).unwrap_or_default();
    let page = ListingQuery {
        prefix: request.parameter("prefix"),
        delimiter: request.parameter("delimiter"),
        after: request
            .parameter("marker")
            .max(request.parameter("start-after"))
            .max(&token),
        limit: request.page_limit("max-keys"),
    };
    let is_encoded = request.parameter("encoding-type") == "url";
    let shown = |text: &str| {
        if is_encoded {
            encode(text).replace("%2F", "/")
        } else {
            text.into()
        }
    };
    let mut xml = XmlWriter::new("ListBucketResult");
    xml.add("Name", &request.name.bucket)
        .add("Prefix", &shown(page.prefix))
        .add("MaxKeys", &page.limit);
    if !page.delimiter.is_empty() {
        xml.add("Delimiter", &shown(page.delimiter));
    }
    if is_encoded {
        xml.add("EncodingType", &"url");
    }
    let ((mut names, has_more), mut last, mut count) =
        (page.list(catalog, &request.name.catalog_field()), "", 0);
    while !xml.is_full()
        && let Some((name, record)) = names.pop_first()
    {
        match record {
            Some(record) => xml
                .open("Contents")
                .add("Key", &shown(name))
                .add_object(&decode(record)?.0)
                .add("StorageClass", &"STANDARD"),
            None => xml.open("CommonPrefixes").add("Prefix", &shown(name)),
        };
        xml.close();
        (last, count) = (name, count + 1);
    }
    let has_more = has_more || !names.is_empty();
    xml.add("KeyCount", &count).add("IsTruncated", &has_more);
    if has_more {
        match request.parameter("list-type") {
            "2" => xml.add("NextContinuationToken", &encode(last)),
            _ => xml.add("NextMarker", &shown(last)),
        };
    }
    Ok(xml)
}
