//! What S3 stores with an object besides its headers: checksum and parts.

use super::checksum::{Checksum, ChecksumAlgorithm};
use super::exchange::{S3Exchange, page_limit};
use super::xml::XmlWriter;
use super::{INVALID_ARGUMENT, S3Result};
use crate::error::{ObjectStoreError, ObjectStoreResult};
use crate::objects::ObjectRecord;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;
use serde::{Deserialize, Serialize};

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct ObjectAttributes {
    /// That of an incomplete multipart upload has only its algorithm.
    pub(super) checksum: Option<Checksum>,
    /// Whether the checksum covers the checksums of the parts instead of the data.
    pub(super) is_composite: bool,
    /// The multipart upload that created the object, so that its completion can be repeated.
    pub(super) upload_id: String,
    /// Empty unless the object was uploaded in parts.
    pub(super) parts: Vec<ObjectPart>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ObjectPart {
    pub bytes: u64,
    pub checksum: Option<Checksum>,
}

impl ObjectAttributes {
    pub(super) fn algorithm(&self) -> Option<ChecksumAlgorithm> {
        self.checksum.as_ref().map(|it| it.algorithm)
    }

    pub(super) const fn checksum_type(&self) -> &'static str {
        if self.is_composite {
            "COMPOSITE"
        } else {
            "FULL_OBJECT"
        }
    }

    /// A composite checksum ends with the number of parts, which tells clients not to compare it with the data.
    pub(super) fn checksum_text(&self, checksum: &Checksum) -> String {
        if self.is_composite {
            format!("{}-{}", checksum.text(), self.parts.len())
        } else {
            checksum.text()
        }
    }

    /// The header lines with the checksum of one part, or else of the whole object.
    pub(super) fn checksum_headers(&self, part: Option<&ObjectPart>) -> String {
        let found = match part {
            Some(part) => part.checksum.as_ref().map(|it| (it, it.text())),
            None => (self.checksum.as_ref()).map(|it| (it, self.checksum_text(it))),
        };
        found.map_or_else(String::new, |(checksum, text)| {
            let name = checksum.algorithm.header();
            let kind = self.checksum_type();
            format!("{name}: {text}\r\nx-amz-checksum-type: {kind}\r\n")
        })
    }

    pub(super) fn add_checksum(&self, xml: &mut XmlWriter) {
        if let Some(checksum) = &self.checksum {
            xml.add(checksum.algorithm.element(), &self.checksum_text(checksum))
                .add("ChecksumType", &self.checksum_type());
        }
    }

    fn add_parts(&self, xml: &mut XmlWriter, marker: usize, limit: usize) {
        xml.add("PartsCount", &self.parts.len())
            .add("PartNumberMarker", &marker)
            .add("MaxParts", &limit);
        let mut last = marker;
        for part in self.parts.iter().skip(marker).take(limit) {
            last += 1;
            xml.open("Part")
                .add("PartNumber", &last)
                .add("Size", &part.bytes)
                .add_checksum(part.checksum.as_ref())
                .close();
        }
        xml.add("NextPartNumberMarker", &last)
            .add("IsTruncated", &(last < self.parts.len()));
    }
}

/// Finds the bytes of a part, counted from 1. An object that was not uploaded in parts is its own first part.
pub(super) fn find_part(
    object: &ObjectRecord,
    number: usize,
) -> ObjectStoreResult<(Range<u64>, Option<&ObjectPart>)> {
    let parts = &object.attributes.parts;
    match parts.get(..number) {
        Some([before @ .., part]) => {
            let start: u64 = before.iter().map(|it| it.bytes).sum();
            Ok((start..start + part.bytes, Some(part)))
        }
        _ if number == 1 => Ok((0..object.size_bytes(), None)),
        _ => Err(ObjectStoreError::BadPart),
    }
}

impl S3Exchange {
    /// Handles GetObjectAttributes.
    pub(super) async fn get_attributes(&mut self) -> S3Result {
        let request = self.request.clone();
        let object = self.node.find_object(request.name.clone()).await?;

        let marker = request.header("x-amz-part-number-marker").unwrap_or("0");
        let marker = marker.parse().map_err(|_| INVALID_ARGUMENT)?;
        let limit = page_limit(request.header("x-amz-max-parts"))?;
        let wanted = request.header("x-amz-object-attributes");
        let wanted = wanted.ok_or(INVALID_ARGUMENT)?;
        let is_wanted = |name| wanted.split(',').any(|it| it.trim() == name);

        let attributes = &object.attributes;
        let mut xml = XmlWriter::new("GetObjectAttributesResponse");
        if is_wanted("ETag") {
            xml.add("ETag", &object.etag);
        }
        if is_wanted("Checksum") && attributes.checksum.is_some() {
            attributes.add_checksum(xml.open("Checksum"));
            xml.close();
        }
        if is_wanted("ObjectParts") && !attributes.parts.is_empty() {
            attributes.add_parts(xml.open("ObjectParts"), marker, limit);
            xml.close();
        }
        if is_wanted("StorageClass") {
            xml.add("StorageClass", &"STANDARD");
        }
        if is_wanted("ObjectSize") {
            xml.add("ObjectSize", &object.size_bytes());
        }

        self.send_xml(200, &super::objects::last_modified(&object), xml)
            .await
    }
}
