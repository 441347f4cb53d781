//! S3 requests on objects.

use super::attributes::find_part;
use super::body::NO_LENGTH;
use super::checksum::{Checksum, ChecksumAlgorithm, ChecksumHasher};
use super::conditions::{self, require};
use super::exchange::{S3Call, S3Exchange, S3Request, STORED_HEADERS, decode};
use super::xml::XmlWriter;
use super::{INVALID_ARGUMENT, MALFORMED, S3Error, S3Result, UNSUPPORTED};
use crate::catalog::{Catalog, CatalogEdit};
use crate::error::{ObjectStoreError, ObjectStoreResult};
use crate::node::ObjectNode;
use crate::objects::{ObjectName, ObjectReader, ObjectRecord, ObjectWriter, PublishFn};
use alloc::format;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;
use rayos_base::wall_time::WallTime;
use rayos_http::HttpDate;

pub(crate) const COPY_SOURCE: &str = "x-amz-copy-source";
const PUT_BYTES_MAX: u64 = 5 << 30;

const COPY_TO_ITSELF: S3Error = S3Error(
    400,
    "InvalidRequest",
    "a copy of an object to itself must replace its metadata",
);
const OUT_OF_RANGE: S3Error = S3Error(416, "InvalidRange", "the range is outside of the object");

type Publish =
    fn(&ObjectNode, &S3Request, &mut CatalogEdit<'_>, &ObjectRecord) -> ObjectStoreResult<()>;

/// Verified data that is not published yet.
type Received = (ObjectWriter, Option<Checksum>);

pub(crate) fn put(
    node: &ObjectNode,
    request: &S3Request,
    edit: &mut CatalogEdit<'_>,
    object: &ObjectRecord,
) -> ObjectStoreResult<()> {
    conditions::check_write(
        request,
        edit.get_record(&request.name.catalog_field())?.as_ref(),
    )?;
    request.name.put(node, edit, object)
}

pub(crate) fn delete(call: &S3Call, edit: &mut CatalogEdit<'_>) -> ObjectStoreResult<XmlWriter> {
    let request = &call.request;
    request.name.check_bucket(edit.catalog)?;
    if let Some(object) = edit.get_record(&request.name.catalog_field())? {
        conditions::check_write(request, Some(&object))?;
        require(conditions::has_size_and_time(
            &object,
            request.header("x-amz-if-match-size"),
            request.header("x-amz-if-match-last-modified-time"),
        ))?;
    }
    edit.remove(&request.name.catalog_field());
    Ok(XmlWriter::default())
}

/// Answers that an object has no tags. The AWS CLI asks before it copies a large object.
pub(crate) fn tagging(request: &S3Request, catalog: &Catalog<'_>) -> ObjectStoreResult<XmlWriter> {
    request.name.find_record(catalog)?;
    let mut xml = XmlWriter::new("Tagging");
    xml.open("TagSet");
    Ok(xml)
}

pub(super) fn source(request: &S3Request) -> ObjectStoreResult<ObjectName> {
    let path = request.header(COPY_SOURCE);
    let path = path.and_then(|it| decode(it.trim_end_matches("?versionId=null")));
    Ok(ObjectName::parse(&path.ok_or(ObjectStoreError::NoObject)?))
}

fn check_source(request: &S3Request, object: &ObjectRecord) -> ObjectStoreResult<()> {
    require(conditions::check_read(
        request,
        "x-amz-copy-source-",
        object,
    )?)
}

/// Copies an object. The copy shares its data with the source, and keeps its ETag, checksum and parts.
pub(crate) fn copy(call: &S3Call, edit: &mut CatalogEdit<'_>) -> ObjectStoreResult<XmlWriter> {
    let request = &call.request;
    let source = source(&call.request)?;
    source.check_bucket(edit.catalog)?;
    let mut object: ObjectRecord = edit
        .get_record(&source.catalog_field())?
        .ok_or(ObjectStoreError::NoObject)?;
    check_source(request, &object)?;
    // Another checksum would have to be computed from the data.
    if let Some(name) = request.header("x-amz-checksum-algorithm")
        && object.attributes.algorithm() != Some(ChecksumAlgorithm::parse(name)?)
    {
        return Err(UNSUPPORTED.into());
    }
    object.modified_secs = call.node.state().wall_secs;
    object.attributes.upload_id.clear();
    if request.header("x-amz-metadata-directive") == Some("REPLACE") {
        object.headers = request.stored_headers();
    } else if source.catalog_field() == request.name.catalog_field() {
        return Err(COPY_TO_ITSELF.into());
    }
    if call.has_quota && source.catalog_field() != request.name.catalog_field() {
        call.node.check_copy(&request.name.bucket, &object)?;
    }
    let mut xml = XmlWriter::new("CopyObjectResult");
    object.attributes.add_checksum(xml.add_object(&object));
    put(&call.node, request, edit, &object).map(|()| xml)
}

/// Parses a `Range` header. Anything but a single range of bytes is ignored (RFC 9110, 14.2).
fn range(header: Option<&str>, size: u64) -> S3Result<Option<Range<u64>>> {
    let parse = || match header?.strip_prefix("bytes=")?.split_once('-')? {
        ("", count) => Some(size.saturating_sub(count.parse().ok()?)..size),
        (first, "") => Some(first.parse().ok()?..size),
        (first, last) => {
            Some(first.parse().ok()?..size.min(last.parse::<u64>().ok()?.saturating_add(1)))
        }
    };
    match parse() {
        Some(range) if range.is_empty() => Err(OUT_OF_RANGE),
        range => Ok(range),
    }
}

/// Parses `x-amz-copy-source-range`, which must name both ends, inside the object.
fn source_range(header: Option<&str>, size: u64) -> S3Result<Range<u64>> {
    let Some(header) = header else {
        return Ok(0..size);
    };
    let parse = || -> Option<(u64, u64)> {
        let (first, last) = header.strip_prefix("bytes=")?.split_once('-')?;
        first.parse().ok().zip(last.parse().ok())
    };
    let (first, last) = parse().filter(|it| it.0 <= it.1).ok_or(INVALID_ARGUMENT)?;
    (last < size).then(|| first..last + 1).ok_or(OUT_OF_RANGE)
}

pub(super) fn last_modified(object: &ObjectRecord) -> String {
    let date = HttpDate(WallTime::from_secs(object.modified_secs));
    format!("Last-Modified: {date}\r\n")
}

/// The header lines that describe an object. A parameter such as `response-content-type` replaces a stored header.
fn object_headers(request: &S3Request, object: &ObjectRecord) -> S3Result<String> {
    let etag = &object.etag;
    let modified = last_modified(object);
    let mut headers = format!("ETag: \"{etag}\"\r\n{modified}Accept-Ranges: bytes\r\n");
    let replacement = |name: &str| request.query.get(&format!("response-{name}"));
    for line in object.headers.split_inclusive('\n') {
        if (line.split_once(':')).is_some_and(|it| replacement(it.0).is_none()) {
            headers += line;
        }
    }
    for name in STORED_HEADERS {
        match replacement(name) {
            // A line end would let the value add headers of its own.
            Some(value) if value.contains(char::is_control) => return Err(INVALID_ARGUMENT),
            Some(value) => headers += &format!("{name}: {value}\r\n"),
            None => {}
        }
    }
    if !headers.contains("\ncontent-type:") {
        headers += "Content-Type: binary/octet-stream\r\n";
    }
    Ok(headers)
}

/// Returns the bytes that `Range` or `partNumber` selects, and adds the headers that describe them.
fn select(
    request: &S3Request,
    object: &ObjectRecord,
    headers: &mut String,
) -> S3Result<Option<Range<u64>>> {
    let size = object.size_bytes();
    let wanted = request.header("range");
    let (bytes, part) = match request.query.get("partNumber") {
        Some(_) if wanted.is_some() => return Err(MALFORMED),
        Some(number) => {
            let (bytes, part) = find_part(object, number.parse().map_err(|_| INVALID_ARGUMENT)?)?;
            (Some(bytes), part)
        }
        None => {
            let wanted = wanted.filter(|_| conditions::is_range_current(request, object));
            (range(wanted, size)?, None)
        }
    };

    if part.is_some() {
        *headers += &format!(
            "x-amz-mp-parts-count: {}\r\n",
            object.attributes.parts.len()
        );
    }

    // Clients compare the checksum with the bytes that they get, so any other range has none.
    let has_checksum = part.is_some() || bytes.as_ref().is_none_or(|it| *it == (0..size));
    let mode = request.header("x-amz-checksum-mode");
    if has_checksum && mode.unwrap_or(request.parameter("x-amz-checksum-mode")) == "ENABLED" {
        *headers += &object.attributes.checksum_headers(part);
    }

    if let Some(Range { start, end }) = bytes.as_ref().filter(|it| !it.is_empty()) {
        *headers += &format!("Content-Range: bytes {start}-{}/{size}\r\n", end - 1);
    }
    Ok(bytes)
}

impl S3Exchange {
    pub(crate) async fn get(&mut self) -> S3Result {
        let request = self.request.clone();
        let object = self.node.find_object(request.name.clone()).await?;
        let mut headers = object_headers(&request, &object)?;
        if !conditions::check_read(&request, "", &object)? {
            return self.respond(304, &headers, 0, &[]).await;
        }

        let (status, bytes) = match select(&request, &object, &mut headers)? {
            Some(bytes) => (if bytes.is_empty() { 200 } else { 206 }, bytes),
            None => (200, 0..object.size_bytes()),
        };
        let length = bytes.end - bytes.start;
        let mut reader = ObjectReader::new(
            &self.node,
            &object,
            if request.method == "HEAD" {
                0..0
            } else {
                bytes
            },
        );

        self.respond(
            status,
            &headers,
            length,
            &reader.next().await?.unwrap_or_default(),
        )
        .await?;
        while let Some(data) = reader.next().await? {
            self.send(data).await?;
        }
        Ok(())
    }

    pub(crate) async fn put_object(&mut self) -> S3Result {
        let name = self.request.name.clone();
        self.node
            .catalog
            .look_up(move |catalog| name.check_bucket(catalog))
            .await?;
        let received = self.receive(None).await?;
        let object = self.publish(received, put).await?;
        let checksum = object.attributes.checksum_headers(None);
        let headers = format!("ETag: \"{}\"\r\n{checksum}", object.etag);
        self.respond(200, &headers, 0, &[]).await
    }

    /// Adds an object or a part to the catalog.
    pub(super) async fn publish(
        &self,
        (writer, checksum): Received,
        publish: Publish,
    ) -> S3Result<ObjectRecord> {
        let request = self.request.clone();
        let stored = checksum.clone();
        let publish: Rc<PublishFn> = Rc::new(move |node, edit, written| {
            let mut object = written.clone();
            object.attributes.checksum.clone_from(&stored);
            publish(node, &request, edit, &object)
        });
        let headers = self.request.stored_headers();
        let mut object = writer.publish(headers, publish).await?;
        object.attributes.checksum = checksum;
        Ok(object)
    }

    async fn begin_writer(&self, bytes: u64) -> S3Result<ObjectWriter> {
        if bytes > PUT_BYTES_MAX {
            return Err(S3Error(
                400,
                "EntityTooLarge",
                "use a multipart upload with parts of at most 5 GiB",
            ));
        }
        if self.has_quota() {
            let bucket = &self.request.name.bucket;
            return Ok(ObjectWriter::begin_in(&self.node, bucket, bytes).await?);
        }
        Ok(ObjectWriter::begin(&self.node, bytes).await?)
    }

    /// Writes and verifies the payload. A part needs a checksum with the `algorithm` of its upload.
    pub(super) async fn receive(
        &mut self,
        algorithm: Option<ChecksumAlgorithm>,
    ) -> S3Result<Received> {
        self.body.expect_checksum(&self.request, algorithm)?;
        let mut writer;
        if let Some(length) = self.body.remaining {
            writer = self.begin_writer(length).await?;
            self.send_continue().await?;
            while let Some(count) = writer.next_chunk_len() {
                writer.write(self.read(count).await?).await?;
            }
        } else {
            // Space is allocated before the first write, so a payload of unknown length must fit into memory.
            let mut data = self.read_document(NO_LENGTH).await?;
            writer = self.begin_writer(data.len() as u64).await?;
            while let Some(count) = writer.next_chunk_len() {
                writer.write(data.drain(..count).collect()).await?;
            }
        }
        let checksum = self.finish_body(&writer.md5().await).await?;
        Ok((writer, checksum))
    }

    pub(super) async fn copy_part(
        &self,
        algorithm: Option<ChecksumAlgorithm>,
    ) -> S3Result<Received> {
        let object = self.node.find_object(source(&self.request)?).await?;
        check_source(&self.request, &object)?;
        let bytes = source_range(
            self.request.header("x-amz-copy-source-range"),
            object.size_bytes(),
        )?;
        let mut hasher = algorithm.map(ChecksumAlgorithm::hasher);
        let mut writer = self.begin_writer(bytes.end - bytes.start).await?;
        let mut reader = ObjectReader::new(&self.node, &object, bytes);
        let mut data = Vec::new();
        while let Some(count) = writer.next_chunk_len() {
            while data.len() < count {
                data.append(&mut reader.next().await?.ok_or(ObjectStoreError::Lost)?);
            }
            let rest = data.split_off(count);
            hasher.iter_mut().for_each(|it| it.update(&data));
            writer.write(core::mem::replace(&mut data, rest)).await?;
        }
        Ok((writer, hasher.map(ChecksumHasher::finish)))
    }
}
