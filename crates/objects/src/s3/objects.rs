//! S3 requests on objects.

use super::exchange::{S3Call, S3Exchange, S3Request, decode};
use super::xml::XmlWriter;
use super::{S3Error, S3Result};
use crate::catalog::CatalogEdit;
use crate::error::{ObjectStoreError, ObjectStoreResult};
use crate::node::ObjectNode;
use crate::objects::{ObjectName, ObjectReader, ObjectRecord, ObjectWriter};
use alloc::format;
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::ops::Range;
use rayos_base::wall_time::WallTime;
use rayos_http::HttpDate;
use rayos_http::websocket::encode_base64;

pub(crate) const COPY_SOURCE: &str = "x-amz-copy-source";
const PUT_BYTES_MAX: u64 = 5 << 30;

type Publish =
    fn(&ObjectNode, &S3Request, &mut CatalogEdit<'_>, &ObjectRecord) -> ObjectStoreResult<()>;

/// Checks the `if-match` and `if-none-match` headers, with `prefix` prepended to their names.
fn check_conditions(
    request: &S3Request,
    prefix: &str,
    object: Option<&ObjectRecord>,
) -> ObjectStoreResult<()> {
    let matches = |name| request.matches_etag(&[prefix, name].concat(), object.map(|it| &*it.etag));
    (matches("if-match") != Some(false) && matches("if-none-match") != Some(true))
        .then_some(())
        .ok_or(ObjectStoreError::PreconditionFailed)
}

pub(crate) fn put(
    node: &ObjectNode,
    request: &S3Request,
    edit: &mut CatalogEdit<'_>,
    object: &ObjectRecord,
) -> ObjectStoreResult<()> {
    check_conditions(
        request,
        "",
        edit.get_record(&request.name.catalog_field())?.as_ref(),
    )?;
    request.name.put(node, edit, object)
}

pub(crate) fn delete(call: &S3Call, edit: &mut CatalogEdit<'_>) -> ObjectStoreResult<XmlWriter> {
    call.request.name.check_bucket(edit.catalog)?;
    check_conditions(
        &call.request,
        "",
        edit.get_record(&call.request.name.catalog_field())?
            .as_ref(),
    )?;
    edit.remove(&call.request.name.catalog_field());
    Ok(XmlWriter::default())
}

pub(super) fn source(request: &S3Request) -> ObjectStoreResult<ObjectName> {
    Ok(ObjectName::parse(
        &request
            .header(COPY_SOURCE)
            .and_then(decode)
            .ok_or(ObjectStoreError::NoObject)?,
    ))
}

/// Copies an object. The copy shares its data with the source.
pub(crate) fn copy(call: &S3Call, edit: &mut CatalogEdit<'_>) -> ObjectStoreResult<XmlWriter> {
    let mut object: ObjectRecord = edit
        .get_record(&source(&call.request)?.catalog_field())?
        .ok_or(ObjectStoreError::NoObject)?;
    check_conditions(&call.request, "x-amz-copy-source-", Some(&object))?;
    object.modified_secs = call.node.state().wall_secs;
    if call.request.header("x-amz-metadata-directive") == Some("REPLACE") {
        object.headers = call.request.stored_headers();
    }
    let mut xml = XmlWriter::new("CopyObjectResult");
    xml.add_object(&object);
    put(&call.node, &call.request, edit, &object).map(|()| xml)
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
        Some(range) if range.is_empty() => Err(S3Error(
            416,
            "InvalidRange",
            "the range is outside of the object",
        )),
        range => Ok(range),
    }
}

impl S3Exchange {
    pub(crate) async fn get(&mut self) -> S3Result {
        let request = self.request.clone();
        let object = self.node.find_object(request.name.clone()).await?;
        let size = object.size_bytes();
        let etag = Some(&*object.etag);
        let modified = HttpDate(WallTime::from_secs(object.modified_secs));
        let mut headers = format!(
            "ETag: \"{}\"\r\nLast-Modified: {modified}\r\nAccept-Ranges: bytes\r\n{}",
            object.etag, object.headers
        );
        if !headers.contains("\ncontent-type:") {
            headers += "Content-Type: binary/octet-stream\r\n";
        }
        if request.matches_etag("if-none-match", etag) == Some(true) {
            return self.respond(304, &headers, 0, &[]).await;
        }
        check_conditions(&request, "", Some(&object))?;
        let part = range(
            request
                .header("range")
                .filter(|_| request.matches_etag("if-range", etag) != Some(false)),
            size,
        )?;
        if let Some(Range { start, end }) = part {
            headers += &format!("Content-Range: bytes {start}-{}/{size}\r\n", end - 1);
        }
        let (status, bytes) = part.map_or((200, 0..size), |it| (206, it));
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

    /// Stores an object or a part.
    pub(crate) async fn put(&mut self, publish: Publish) -> S3Result {
        let (request, name) = (self.request.clone(), self.request.name.clone());
        self.node
            .catalog
            .look_up(move |catalog| name.check_bucket(catalog))
            .await?;
        let is_copy = request.header(COPY_SOURCE).is_some();
        let writer = if is_copy {
            self.copy_part().await?
        } else {
            self.receive().await?
        };
        let object = writer
            .publish(
                request.stored_headers(),
                Rc::new(move |node, edit, object| publish(node, &request, edit, object)),
            )
            .await?;
        if is_copy {
            let mut xml = XmlWriter::new("CopyPartResult");
            xml.add_object(&object);
            return self.send_xml(200, xml).await;
        }
        self.respond(200, &format!("ETag: \"{}\"\r\n", object.etag), 0, &[])
            .await
    }

    async fn receive(&mut self) -> S3Result<ObjectWriter> {
        if self.request.length > PUT_BYTES_MAX {
            return Err(S3Error(
                400,
                "EntityTooLarge",
                "use a multipart upload for more than 5 GiB",
            ));
        }
        let mut writer = ObjectWriter::begin(&self.node, self.request.length).await?;
        self.send_continue().await?;
        while let Some(count) = writer.next_chunk_len() {
            writer.write(self.read(count).await?).await?;
        }
        self.check_body()?;
        match self.request.header("content-md5") {
            Some(given) if given != encode_base64(&writer.md5()) => Err(S3Error(
                400,
                "BadDigest",
                "the body does not match Content-MD5",
            )),
            _ => Ok(writer),
        }
    }

    async fn copy_part(&self) -> S3Result<ObjectWriter> {
        let object = self.node.find_object(source(&self.request)?).await?;
        check_conditions(&self.request, "x-amz-copy-source-", Some(&object))?;
        let bytes = range(
            self.request.header("x-amz-copy-source-range"),
            object.size_bytes(),
        )?
        .unwrap_or(0..object.size_bytes());
        let mut writer = ObjectWriter::begin(&self.node, bytes.end - bytes.start).await?;
        let (mut reader, mut data) = (ObjectReader::new(&self.node, &object, bytes), Vec::new());
        while let Some(count) = writer.next_chunk_len() {
            while data.len() < count {
                data.append(&mut reader.next().await?.ok_or(ObjectStoreError::Lost)?);
            }
            let rest = data.split_off(count);
            writer.write(core::mem::replace(&mut data, rest)).await?;
        }
        Ok(writer)
    }
}
