//! S3 requests on buckets.

use super::conditions::{has_size_and_time, lists_etag};
use super::exchange::{S3Call, S3Exchange, S3Request, decode as unescape, encode};
use super::xml::{XmlWriter, element_text, elements};
use super::{AccessKey, MALFORMED_XML, NO_VERSION, S3Error, S3Result};
use crate::catalog::{Catalog, CatalogEdit, LOOKUP_PAGES, decode};
use crate::error::{ObjectStoreError, ObjectStoreResult};
use crate::objects::{ListingQuery, ObjectRecord};
use alloc::format;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use core::cell::Cell;
use core::net::Ipv4Addr;
use rayos_base::sorted::SortedMap;

const DELETIONS_MAX: usize = 1000;
/// A transaction deletes no further record once it has this many bytes. Its swap repeats them.
const DELETION_BYTES: usize = 64 * 1024;
const BAD_NAME: S3Error = S3Error(
    400,
    "InvalidBucketName",
    "the name of a bucket must be a valid host name, and not an IP address",
);

pub(crate) fn list_buckets(
    key: &AccessKey,
    request: &S3Request,
    catalog: &Catalog<'_>,
) -> ObjectStoreResult<XmlWriter> {
    let page = ListingQuery {
        prefix: request.parameter("prefix"),
        after: request.parameter("continuation-token"),
        limit: request.page_limit("max-buckets")?,
        ..ListingQuery::default()
    };

    let mut buckets = SortedMap::<String, u64>::new();
    let mut has_more = false;
    // A key with limits must not learn of other buckets, not even from the token.
    if let Some(allowed) = &key.buckets {
        let is_listed = |it: &&String| it.starts_with(page.prefix) && it.as_str() > page.after;
        for name in allowed.iter().filter(is_listed) {
            let created_secs = catalog.get_record::<u64>(&format!("b/{name}"))?;
            buckets.extend(created_secs.map(|it| (name.clone(), it)));
        }
    } else {
        let records;
        (records, has_more) = page.list(catalog, "b/")?;
        for (name, record) in records {
            buckets.insert(name.into(), decode(record.unwrap_or_default())?.0);
        }
    }

    let mut xml = XmlWriter::new("ListAllMyBucketsResult");
    let mut last = page.after;
    xml.add_owner().open("Buckets");
    for (name, created_secs) in buckets.iter().take(page.limit) {
        xml.open("Bucket")
            .add("Name", name)
            .add_time("CreationDate", *created_secs)
            .close();
        last = name;
    }
    xml.close();

    if !page.prefix.is_empty() {
        xml.add("Prefix", &page.prefix);
    }
    if has_more || buckets.len() > page.limit {
        xml.add("ContinuationToken", &last);
    }
    Ok(xml)
}

/// Answers that versioning was never enabled.
pub(crate) fn versioning(
    request: &S3Request,
    catalog: &Catalog<'_>,
) -> ObjectStoreResult<XmlWriter> {
    request.name.check_bucket(catalog)?;
    Ok(XmlWriter::new("VersioningConfiguration"))
}

pub(crate) fn location(request: &S3Request, catalog: &Catalog<'_>) -> ObjectStoreResult<XmlWriter> {
    request
        .name
        .check_bucket(catalog)
        .map(|()| XmlWriter::new("LocationConstraint"))
}

pub(crate) fn create(call: &S3Call, edit: &mut CatalogEdit<'_>) -> ObjectStoreResult<XmlWriter> {
    let name = &call.request.name.bucket;
    let is_label = |it: &str| !it.is_empty() && !it.starts_with('-') && !it.ends_with('-');
    let is_host_name = name.split('.').all(is_label) && name.parse::<Ipv4Addr>().is_err();
    // Other interfaces allow more names, and some clients create their bucket before each upload.
    if !is_host_name && call.request.name.check_bucket(edit.catalog).is_err() {
        return Err(BAD_NAME.into());
    }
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

impl S3Exchange {
    /// Deletes in several transactions, because each key may be on another page of the catalog.
    pub(crate) async fn delete_objects(&mut self) -> S3Result<XmlWriter> {
        let body = self.read_text().await?;
        let is_quiet = elements(&body, "Quiet") == ["true"];
        let entries = elements(&body, "Object");
        if !(1..=DELETIONS_MAX).contains(&entries.len()) {
            return Err(MALFORMED_XML);
        }
        let objects = entries
            .into_iter()
            .map(|it| Some((element_text(it, "Key")?, it.into())));
        let objects: Vec<_> = objects.collect::<Option<_>>().ok_or(MALFORMED_XML)?;
        let mut xml = XmlWriter::new("DeleteResult");
        let mut rest = &objects[..];
        while let Some(batch) = rest.chunks(LOOKUP_PAGES).next() {
            let errors = self.delete_batch(batch.into()).await?;
            rest = &rest[errors.len()..];
            for ((key, _), error) in batch.iter().zip(errors) {
                if let Some(S3Error(_, code, text)) = error {
                    let error = xml.open("Error").add("Key", key);
                    error.add("Code", &code).add("Message", &text).close();
                } else if !is_quiet {
                    xml.open("Deleted").add("Key", key).close();
                }
            }
        }
        Ok(xml)
    }

    /// Takes keys with their entries in the request, and returns the error of each that it has handled.
    async fn delete_batch(&self, batch: Vec<(String, String)>) -> S3Result<Vec<Option<S3Error>>> {
        let request = self.request.clone();
        let errors = Rc::<Cell<Vec<_>>>::default();
        let result = errors.clone();
        let delete = move |edit: &mut CatalogEdit<'_>| {
            request.name.check_bucket(edit.catalog)?;
            let mut errors = Vec::new();
            let mut bytes = 0;
            for (key, entry) in &batch {
                let field = request.name.catalog_field() + key;
                let error = deletion_error(entry, &field, edit)?;
                if error.is_none() {
                    edit.remove(&field);
                }
                errors.push(error);
                bytes += edit.catalog.get(field.as_bytes())?.len();
                if bytes > DELETION_BYTES {
                    break;
                }
            }
            result.set(errors);
            Ok(())
        };
        self.node.catalog.edit(delete).await?;
        Ok(errors.take())
    }
}

/// Checks the version and the conditions in one entry of a DeleteObjects request.
fn deletion_error(
    entry: &str,
    field: &str,
    edit: &mut CatalogEdit<'_>,
) -> ObjectStoreResult<Option<S3Error>> {
    // An object that has no versions has the version `null`.
    if element_text(entry, "VersionId").is_some_and(|it| it != "null") {
        return Ok(Some(NO_VERSION));
    }
    let [etag, size, time] = ["ETag", "Size", "LastModifiedTime"].map(|it| element_text(entry, it));
    if etag.is_none() && size.is_none() && time.is_none() {
        return Ok(None);
    }
    let is_met = edit.get_record::<ObjectRecord>(field)?.is_none_or(|it| {
        etag.is_none_or(|etag| lists_etag(&etag, &it.etag))
            && has_size_and_time(&it, size.as_deref(), time.as_deref())
    });
    Ok((!is_met).then(|| ObjectStoreError::PreconditionFailed.into()))
}

#[derive(Clone, Copy, PartialEq)]
enum ListingKind {
    V1,
    V2,
    Versions,
}

/// Starts a listing with the parameters of its request.
fn echo_listing(request: &S3Request, kind: ListingKind, limit: usize) -> XmlWriter {
    let shown = |name| request.listed_key(request.parameter(name));
    let mut xml = XmlWriter::new(match kind {
        ListingKind::Versions => "ListVersionsResult",
        _ => "ListBucketResult",
    });
    xml.add("Name", &request.name.bucket).add("MaxKeys", &limit);

    match kind {
        // botocore does not decode the prefix of this version.
        ListingKind::V1 => xml
            .add("Prefix", &request.parameter("prefix"))
            .add("Marker", &shown("marker")),
        ListingKind::V2 => xml.add("Prefix", &shown("prefix")),
        ListingKind::Versions => xml
            .add("Prefix", &shown("prefix"))
            .add("KeyMarker", &shown("key-marker"))
            .add("VersionIdMarker", &request.parameter("version-id-marker")),
    };

    if let Some(token) = request.query.get("continuation-token") {
        xml.add("ContinuationToken", token);
    }
    for (element, name) in [
        ("StartAfter", "start-after"),
        ("Delimiter", "delimiter"),
        ("EncodingType", "encoding-type"),
    ] {
        if !request.parameter(name).is_empty() {
            xml.add(element, &shown(name));
        }
    }
    xml
}

/// Handles both versions of ListObjects, and ListObjectVersions.
pub(crate) fn list_objects(
    request: &S3Request,
    catalog: &Catalog<'_>,
) -> ObjectStoreResult<XmlWriter> {
    request.name.check_bucket(catalog)?;

    let token = unescape(request.parameter("continuation-token")).unwrap_or_default();
    let (kind, after) = match request.parameter("list-type") {
        _ if request.query.contains_key("versions") => {
            (ListingKind::Versions, request.parameter("key-marker"))
        }
        "2" => (
            ListingKind::V2,
            request.parameter("start-after").max(&token),
        ),
        _ => (ListingKind::V1, request.parameter("marker")),
    };
    let page = ListingQuery {
        prefix: request.parameter("prefix"),
        delimiter: request.parameter("delimiter"),
        after,
        limit: request.page_limit("max-keys")?,
    };

    let shown = |text: &str| request.listed_key(text);
    let has_owners = kind != ListingKind::V2 || request.parameter("fetch-owner") == "true";
    let mut xml = echo_listing(request, kind, page.limit);
    let (mut names, has_more) = page.list(catalog, &request.name.catalog_field())?;

    let mut last = "";
    let mut count = 0;
    while !xml.is_full()
        && let Some((name, record)) = names.pop_first()
    {
        if let Some(record) = record {
            match kind {
                ListingKind::Versions => xml
                    .open("Version")
                    .add("VersionId", &"null")
                    .add("IsLatest", &true),
                _ => xml.open("Contents"),
            };
            xml.add("Key", &shown(name))
                .add_object(&decode(record)?.0)
                .add("StorageClass", &"STANDARD");
            if has_owners {
                xml.add_owner();
            }
        } else {
            xml.open("CommonPrefixes").add("Prefix", &shown(name));
        }
        xml.close();
        last = name;
        count += 1;
    }

    let has_more = has_more || !names.is_empty();
    if kind == ListingKind::V2 {
        xml.add("KeyCount", &count);
    }
    xml.add("IsTruncated", &has_more);
    if has_more {
        match kind {
            ListingKind::V1 => xml.add("NextMarker", &shown(last)),
            ListingKind::V2 => xml.add("NextContinuationToken", &encode(last)),
            ListingKind::Versions => xml
                .add("NextKeyMarker", &shown(last))
                .add("NextVersionIdMarker", &"null"),
        };
    }
    Ok(xml)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::{self, CatalogSwap};
    use crate::map::PlacementMap;
    use crate::s3::body::S3Body;
    use crate::tests::simulation::Simulation;

    #[test]
    fn a_deletion_of_many_long_records_fits_into_store_commands() {
        let mut sim = Simulation::new(1, 1, &PlacementMap::new(1, 1, 1));
        let mut swap = CatalogSwap::default();
        let mut body = String::new();
        swap.writes.push(("b/bucket".into(), catalog::encode(&0)));
        for key in 0..DELETIONS_MAX {
            let headers = "h".repeat(if key < 4 { 300_000 } else { 0 });
            let object = ObjectRecord {
                headers,
                ..ObjectRecord::default()
            };
            let key = format!("{key:01000}");
            swap.writes
                .push((format!("o/bucket/{key}"), catalog::encode(&object)));
            body += &format!("<Object><Key>{key}</Key></Object>");
        }

        sim.commit(swap);
        sim.catch_up(0, sim.log.len());

        let result = sim.run_on(0, async move |node| {
            let mut exchange = S3Exchange::new(node, Rc::default());
            let length = body.len();
            let head = format!("POST /bucket?delete HTTP/1.1\r\nContent-Length: {length}\r\n\r\n");
            exchange.request = S3Request::parse(head.as_bytes()).unwrap().into();
            exchange.body = S3Body::new(&exchange.request);
            exchange.socket.borrow_mut().input = body.into();
            exchange.delete_objects().await.map(drop)
        });

        assert_eq!(result, Ok(()));
        assert_eq!(catalog::records_with_prefix(&sim.catalog, "o/").count(), 0);
        for swap in &sim.log {
            let bytes: usize = swap.expected.iter().map(|it| it.1.len()).sum();
            assert!(bytes < rayos_redis::STORE_COMMAND_BYTES_MAX);
        }
    }
}
