//! `docker load`, `import` and `save`.

use super::{ImageAuthor, entry_of, visible, wait_for_copy, write_status};
use crate::api::docker::exchange::Exchange;
use crate::subsystem::TaskContext;
use crate::workloads::containers::images::archive::{ArchivedImage, SAVED_IMAGES_MAX};
use crate::workloads::containers::images::catalog;
use crate::workloads::containers::images::linux_image::LinuxImage;
use crate::workloads::containers::images::load::{ArchiveLoader, LayerImport};
use crate::workloads::containers::images::save::ArchiveSaver;
use crate::workloads::containers::images::untagged_name;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;
use rayos_docker::ApiError;
use rayos_docker::images::{
    ImagePlatform, digest_text, imported_config, join_reference, parse_changes, repository,
};
use rayos_http::JSON_CONTENT_TYPE;
use serde_json::json;

const WRITE_BYTES_MAX: usize = 64 << 10;

pub(super) async fn load(cx: &mut TaskContext, exchange: &mut Exchange) -> Result<(), ApiError> {
    let author = ImageAuthor::authorize(cx, exchange)?;
    let mut loader = ArchiveLoader::new(cx, author.user).await;
    while let Some(bytes) = exchange.read_body(cx).await? {
        loader.write(cx, &bytes).await?;
    }
    exchange.start_stream(JSON_CONTENT_TYPE);
    for archived in loader.images().map_err(ApiError::bad_request)? {
        load_image(cx, exchange, &author, &archived).await?;
    }
    Ok(())
}

async fn load_image(
    cx: &mut TaskContext,
    exchange: &mut Exchange,
    author: &ImageAuthor,
    archived: &ArchivedImage<'_>,
) -> Result<(), ApiError> {
    let mut names = Vec::new();
    let mut lines = Vec::new();
    for tag in &archived.tags {
        names.push(author.new_tag(tag)?);
        lines.push(format!("Loaded image: {tag}\n"));
    }

    if names.is_empty() {
        let id = archived.id(cx).await?;
        lines.push(format!("Loaded image ID: {}\n", digest_text(&id)));
        // Store an untagged image only if the caller does not have it yet. Ignore the images of other users here: an
        // image ID can be forged, so their image with this ID may have different contents.
        let is_known = visible(cx, &exchange.caller)
            .with_id(id)
            .any(|it| it.is_own);
        if !is_known {
            names.push(untagged_name(author.namespace.as_deref(), &id));
        }
    }

    if let Some(name) = names.pop() {
        let image = Box::pin(archived.store(cx, &author.change, name, author.user)).await?;
        for name in names {
            catalog::tag(cx, &author.change, &image, name).await?;
        }
        wait_for_copy(cx, exchange, &image).await?;
    }

    for line in lines {
        exchange.write_json(cx, &json!({ "stream": line })).await?;
    }
    Ok(())
}

pub(super) async fn import(cx: &mut TaskContext, exchange: &mut Exchange) -> Result<(), ApiError> {
    let author = ImageAuthor::authorize(cx, exchange)?;
    let query = exchange.query().clone();
    let platform = ImagePlatform::parse(query.get("platform").unwrap_or("linux"))?;
    if query.get("fromSrc") != Some("-") || platform != ImagePlatform::Linux {
        return Err(ApiError::unsupported(
            "only a file for linux/amd64 can be imported; download a URL first",
        ));
    }

    let process = parse_changes(&query.all("changes"))?;
    let reference = query
        .get("repo")
        .map(|it| join_reference(it, query.get("tag")));
    let name = reference.map(|it| author.new_tag(&it)).transpose()?;

    let mut upload = LayerImport::new(cx, author.user).await?;
    while let Some(bytes) = exchange.read_body(cx).await? {
        upload.write(cx, &bytes).await?;
    }
    let (layer, _pin) = upload.finish(cx).await?;

    let now = cx.with(|cx, _| cx.clock.at(cx.now()));
    let config = imported_config(
        &process,
        &layer.digest,
        now,
        query.get("message").unwrap_or_default(),
    );
    let linux = LinuxImage::new(config.to_string().as_bytes(), Vec::from([layer]))?;
    let name = name.unwrap_or_else(|| untagged_name(author.namespace.as_deref(), &linux.id()));

    exchange.start_stream(JSON_CONTENT_TYPE);
    let image = Box::pin(linux.store(cx, &author.change, name, author.user, None)).await?;
    wait_for_copy(cx, exchange, &image).await?;
    write_status(cx, exchange, &digest_text(&linux.id())).await
}

pub(super) async fn save(
    cx: &mut TaskContext,
    exchange: &mut Exchange,
    references: &[&str],
) -> Result<(), ApiError> {
    let catalog = visible(cx, &exchange.caller);
    let mut wanted = Vec::new();
    for &reference in references {
        // A name without a tag stands for all tags of its repository.
        let tagged = catalog
            .entries
            .iter()
            .filter(|it| it.tag.as_deref().map(repository) == Some(reference));
        let count = wanted.len();
        wanted.extend(tagged.map(|it| (&it.image, it.tag.as_deref())));
        if wanted.len() == count {
            let tag = catalog.named(reference).and_then(|it| it.tag.as_deref());
            wanted.push((&entry_of(&catalog, reference)?.image, tag));
        }

        if wanted.len() > SAVED_IMAGES_MAX {
            return Err(ApiError::bad_request(format!(
                "too many images (at most {SAVED_IMAGES_MAX})"
            )));
        }
    }

    let mut saver = ArchiveSaver::default();
    for (image, tag) in wanted {
        saver.add(cx, image, tag.as_slice()).await?;
    }
    saver.finish()?;

    exchange.start_stream("application/x-tar");
    while let Some(chunk) = saver.next_chunk(cx).await? {
        for part in chunk.chunks(WRITE_BYTES_MAX) {
            exchange.write(cx, part).await?;
        }
    }
    Ok(())
}
