//! S3 requests on buckets.

use super::request::{Request, decode as unescape, encode};
use super::xml::{Xml, elements, text_of};
use crate::catalog::{Catalog, Edit, decode};
use crate::error::Outcome;
use crate::node::Node;
use crate::objects::Page;

pub fn list_buckets(_: &Request, catalog: &Catalog) -> Outcome<Xml> {
    let mut xml = Xml::new("ListAllMyBucketsResult");
    xml.open("Owner")
        .add("ID", &"rayos")
        .close()
        .open("Buckets");
    for (name, record) in (Page {
        most: 1000,
        ..Page::default()
    })
    .of(catalog, "b/")
    .0
    {
        xml.open("Bucket")
            .add("Name", &name)
            .time("CreationDate", decode(record.unwrap_or_default())?.0)
            .close();
    }
    Ok(xml)
}

pub fn location(request: &Request, catalog: &Catalog) -> Outcome<Xml> {
    request
        .name
        .check_bucket(catalog)
        .map(|()| Xml::new("LocationConstraint"))
}

pub fn create(node: &Node, request: &Request, _: &str, edit: &mut Edit<'_>) -> Outcome<Xml> {
    request
        .name
        .create_bucket(edit, node.state().wall_secs)
        .map(|()| Xml::default())
}

pub fn delete(_: &Node, request: &Request, _: &str, edit: &mut Edit<'_>) -> Outcome<Xml> {
    request.name.delete_bucket(edit).map(|()| Xml::default())
}

pub fn delete_objects(
    _: &Node,
    request: &Request,
    body: &str,
    edit: &mut Edit<'_>,
) -> Outcome<Xml> {
    request.name.check_bucket(edit.catalog)?;
    let (mut xml, is_quiet) = (
        Xml::new("DeleteResult"),
        elements(body, "Quiet") == ["true"],
    );
    for object in elements(body, "Object") {
        let Some(key) = text_of(object, "Key") else {
            continue;
        };
        // An object that has no versions has the version `null`.
        if text_of(object, "VersionId").is_some_and(|it| it != "null") {
            let error = xml.open("Error").add("Key", &key);
            error.add("Code", &"NoSuchVersion").close();
            continue;
        }
        edit.remove(&(request.name.field() + &key));
        if !is_quiet {
            xml.open("Deleted").add("Key", &key).close();
        }
    }
    Ok(xml)
}

/// Both versions of ListObjects.
pub fn list_objects(request: &Request, catalog: &Catalog) -> Outcome<Xml> {
    request.name.check_bucket(catalog)?;
    let token = unescape(request.parameter("continuation-token")).unwrap_or_default();
    let page = Page {
        prefix: request.parameter("prefix"),
        delimiter: request.parameter("delimiter"),
        after: request
            .parameter("marker")
            .max(request.parameter("start-after"))
            .max(&token),
        most: request.limit("max-keys"),
    };
    let is_encoded = request.parameter("encoding-type") == "url";
    let shown = |text: &str| {
        if is_encoded {
            encode(text).replace("%2F", "/")
        } else {
            text.into()
        }
    };
    let mut xml = Xml::new("ListBucketResult");
    xml.add("Name", &request.name.bucket)
        .add("Prefix", &shown(page.prefix))
        .add("MaxKeys", &page.most);
    if !page.delimiter.is_empty() {
        xml.add("Delimiter", &shown(page.delimiter));
    }
    if is_encoded {
        xml.add("EncodingType", &"url");
    }
    let ((mut names, has_more), mut last, mut count) =
        (page.of(catalog, &request.name.field()), "", 0);
    while !xml.is_long()
        && let Some((name, record)) = names.pop_first()
    {
        match record {
            Some(record) => xml
                .open("Contents")
                .add("Key", &shown(name))
                .object(&decode(record)?.0)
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
