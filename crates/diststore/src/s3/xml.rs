//! Reads and writes the subset of XML that S3 uses.
//!
//! Only elements and their text matter. The reader does not find an element that has attributes.

use super::checksum::Checksum;
use crate::objects::ObjectRecord;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt::{Display, Write};
use rayos_base::wall_time::WallTime;

const ENTITIES: [(&str, char); 5] = [
    ("amp", '&'),
    ("lt", '<'),
    ("gt", '>'),
    ("quot", '"'),
    ("apos", '\''),
];

/// An XML writer; the default value yields an empty body.
#[derive(Default)]
pub struct XmlWriter {
    text: String,
    open: Vec<&'static str>,
}

impl XmlWriter {
    pub(crate) fn new(root: &'static str) -> Self {
        let namespace = if root == "Error" {
            ""
        } else {
            r#" xmlns="http://s3.amazonaws.com/doc/2006-03-01/""#
        };
        Self {
            text: format!("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<{root}{namespace}>"),
            open: [root].into(),
        }
    }

    pub(crate) fn open(&mut self, name: &'static str) -> &mut Self {
        self.text.extend(["<", name, ">"]);
        self.open.push(name);
        self
    }

    pub(crate) fn close(&mut self) -> &mut Self {
        self.text
            .extend(["</", self.open.pop().unwrap_or_default(), ">"]);
        self
    }

    pub(crate) fn add(&mut self, name: &'static str, value: &dyn Display) -> &mut Self {
        self.open(name);
        for character in value.to_string().chars() {
            if matches!(character, '&' | '<' | '>' | '\0'..' ') {
                let _ = write!(self.text, "&#{};", u32::from(character));
            } else {
                self.text.push(character);
            }
        }
        self.close()
    }

    pub fn add_time(&mut self, name: &'static str, secs: u64) -> &mut Self {
        self.add(
            name,
            &format_args!(
                "{}.000Z",
                WallTime::from_secs(secs).text().trim_end_matches('Z')
            ),
        )
    }

    pub(crate) fn add_object(&mut self, object: &ObjectRecord) -> &mut Self {
        self.add_time("LastModified", object.modified_secs)
            .add("ETag", &format_args!("\"{}\"", object.etag))
            .add("Size", &object.size_bytes())
    }

    pub(super) fn add_checksum(&mut self, checksum: Option<&Checksum>) -> &mut Self {
        match checksum {
            Some(checksum) => self.add(checksum.algorithm.element(), &checksum.text()),
            None => self,
        }
    }

    /// Buckets and objects belong to the cluster, not to a user.
    pub(super) fn add_owner(&mut self) -> &mut Self {
        self.open("Owner").add("ID", &"rayos").close()
    }

    /// Returns whether the document is so long that a listing should end here, to limit memory use.
    pub(crate) fn is_full(&self) -> bool {
        self.text.len() > 192 * 1024
    }

    pub(crate) fn finish(mut self) -> String {
        while !self.open.is_empty() {
            self.close();
        }
        self.text
    }
}

/// Returns the contents of all elements called `name`.
pub fn elements<'a>(text: &'a str, name: &str) -> Vec<&'a str> {
    let start = format!("<{name}>");
    let end = format!("</{name}>");
    text.split(&*start)
        .skip(1)
        .filter_map(|it| Some(it.split_once(&*end)?.0))
        .collect()
}

/// Returns the text of the first element called `name`.
pub fn element_text(text: &str, name: &str) -> Option<String> {
    let mut segments = elements(text, name).first()?.split('&');
    let mut plain = String::from(segments.next()?);
    for segment in segments {
        let (entity, rest) = segment.split_once(';')?;
        plain.push(
            match (entity.strip_prefix("#x"), entity.strip_prefix('#')) {
                (Some(digits), _) => char::from_u32(u32::from_str_radix(digits, 16).ok()?)?,
                (_, Some(digits)) => char::from_u32(digits.parse().ok()?)?,
                _ => ENTITIES.iter().find(|(name, _)| *name == entity)?.1,
            },
        );
        plain += rest;
    }
    Some(plain)
}
