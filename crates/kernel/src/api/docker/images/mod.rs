//! The endpoints for images.
//!
//! A user who is limited to certain projects has a private *namespace* of image names. The names that such a user
//! pulls, loads or tags are stored in that namespace, so they cannot replace anybody else's images.

mod archives;
mod registry;

use super::caller::ApiCaller;
use super::exchange::Exchange;
use crate::subsystem::{ConfigChange, TaskContext};
use crate::workloads::containers::images::catalog::{
    self, CatalogEntry, FoundImage, ImageCatalog, ImageContents,
};
use crate::workloads::containers::images::image_name::NameParts;
use crate::workloads::containers::images::replication::wait_for_copies;
use crate::workloads::containers::images::{self, DIGEST_RESERVED, Image};
use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::digest::Digest;
use rayos_base::sorted::SortedMap;
use rayos_base::subject::UserId;
use rayos_docker::images::{ImageDetails, digest_text, join_reference, repository};
use rayos_docker::{ApiError, ImageRoute, StatusCode};
use serde_json::{Value, json};

pub(super) async fn handle(
    cx: &mut TaskContext,
    exchange: &mut Exchange,
    route: ImageRoute,
) -> Result<(), ApiError> {
    let answer = match route {
        ImageRoute::List => list(cx, exchange).await?,
        ImageRoute::Inspect(name) => inspect(cx, exchange, &name).await?.inspect(),
        ImageRoute::History(name) => inspect(cx, exchange, &name).await?.history(),
        ImageRoute::Delete(name) => Box::pin(delete(cx, exchange, &name)).await?,
        ImageRoute::Prune => Box::pin(prune(cx, exchange)).await?,
        ImageRoute::Auth => Box::pin(registry::log_in(cx, exchange)).await?,
        ImageRoute::Distribution(name) => Box::pin(registry::inspect(cx, exchange, &name)).await?,
        ImageRoute::Tag(name) => return Box::pin(tag(cx, exchange, &name)).await,
        ImageRoute::Create if exchange.query().get("fromSrc").is_some() => {
            return Box::pin(archives::import(cx, exchange)).await;
        }
        ImageRoute::Create => return Box::pin(registry::pull(cx, exchange)).await,
        ImageRoute::Load => return Box::pin(archives::load(cx, exchange)).await,
        ImageRoute::Save(name) => {
            return Box::pin(archives::save(cx, exchange, &[name.as_str()])).await;
        }
        ImageRoute::SaveMany => {
            let query = exchange.query().clone();
            return Box::pin(archives::save(cx, exchange, &query.all("names"))).await;
        }
    };
    exchange.reply_json(StatusCode::OK, &answer);
    Ok(())
}

pub(super) fn visible(cx: &mut TaskContext, caller: &ApiCaller) -> ImageCatalog {
    let subject = cx.caller();
    cx.with(|cx, _| ImageCatalog::new(cx, caller.scope(), subject))
}

fn entry_of<'a>(catalog: &'a ImageCatalog, reference: &str) -> Result<&'a CatalogEntry, ApiError> {
    catalog
        .find(reference)
        .ok_or_else(|| ApiError::not_found(format!("No such image: {reference}")))
}

/// Finds the image for a new container.
pub(super) async fn find(
    cx: &mut TaskContext,
    caller: &ApiCaller,
    reference: &str,
) -> Result<FoundImage, ApiError> {
    let catalog = visible(cx, caller);
    let entry = entry_of(&catalog, reference)?;
    let Image { name, digest } = entry.image.clone();
    let contents = ImageContents::wait(cx, &digest).await?;
    Ok(FoundImage {
        name,
        digest,
        runtime: contents.runtime(),
        config: contents.config(&digest)["config"].clone(),
    })
}

/// A caller who may change images.
struct ImageAuthor {
    change: ConfigChange,
    user: Option<UserId>,
    namespace: Option<String>,
}

impl ImageAuthor {
    fn authorize(cx: &mut TaskContext, exchange: &Exchange) -> Result<Self, ApiError> {
        // `ApiCaller::authorize` refuses a user who is limited to certain projects unless it is given one of them.
        // Images belong to no project, and such a user changes only the private namespace, so pass any of the user's
        // projects.
        let project = exchange
            .caller
            .scope()
            .limited_user()
            .and_then(|it| it.projects.first());
        let caller = cx.caller();
        Ok(Self {
            change: exchange.caller.authorize(project.map(String::as_str))?,
            user: cx.with(|cx, _| cx.charged_user(caller)),
            namespace: catalog::namespace_of(exchange.caller.scope(), caller),
        })
    }

    /// Converts the image name `text` from a request into the name under which the image is stored. The result is in
    /// canonical form, and includes the caller's private namespace if the caller has one.
    fn new_name(&self, text: &str) -> Result<String, ApiError> {
        let parts = NameParts::parse(text).filter(|it| it.namespace.is_none() && !it.is_id());
        let mut parts = parts.ok_or_else(invalid_reference)?;
        if images::is_runtime(text) {
            return Err(ApiError::forbidden("the name linux-runtime is reserved"));
        }
        parts.namespace = self.namespace.as_deref();
        Ok(images::canonical_name(&parts.to_string())?)
    }

    /// Like `new_name`, but refuses a name with a digest.
    fn new_tag(&self, text: &str) -> Result<String, ApiError> {
        if text.contains('@') {
            return Err(ApiError::bad_request(DIGEST_RESERVED));
        }
        self.new_name(text)
    }
}

fn invalid_reference() -> ApiError {
    ApiError::bad_request("invalid reference format")
}

async fn write_status(
    cx: &mut TaskContext,
    exchange: &mut Exchange,
    status: &str,
) -> Result<(), ApiError> {
    exchange.write_json(cx, &json!({ "status": status })).await
}

async fn wait_for_copy(
    cx: &mut TaskContext,
    exchange: &mut Exchange,
    image: &Image,
) -> Result<(), ApiError> {
    if wait_for_copies(cx, &[(image.name.as_str(), image.digest)]).await {
        return Ok(());
    }
    let warning = "Warning: no second node has the image yet; see status on the other nodes";
    write_status(cx, exchange, warning).await
}

fn describe(
    catalog: &ImageCatalog,
    entry: &CatalogEntry,
    contents: Option<ImageContents>,
) -> ImageDetails {
    let mut details = ImageDetails {
        id: entry.id,
        container_count: catalog.users(entry.id).count(),
        ..ImageDetails::default()
    };
    for alias in catalog.with_id(entry.id) {
        details.tags.extend(alias.tag.clone());
        let new = alias
            .repo_digest
            .clone()
            .filter(|it| !details.repo_digests.contains(it));
        details.repo_digests.extend(new);
    }
    if let Some(contents) = contents {
        details.config = contents.config(&entry.image.digest);
        details.layer_sizes = contents.layer_sizes();
    }
    details
}

async fn inspect(
    cx: &mut TaskContext,
    exchange: &Exchange,
    reference: &str,
) -> Result<ImageDetails, ApiError> {
    let catalog = visible(cx, &exchange.caller);
    let entry = entry_of(&catalog, reference)?;
    let contents = ImageContents::wait(cx, &entry.image.digest).await?;
    let mut details = describe(&catalog, entry, Some(contents));
    if !exchange.caller.scope().sees_settings() {
        details.redact();
    }
    Ok(details)
}

async fn list(cx: &mut TaskContext, exchange: &Exchange) -> Result<Value, ApiError> {
    let query = exchange.query();
    let filters = query.filters(&["before", "dangling", "label", "reference", "since", "until"])?;
    let dangling = filters.flag("dangling")?;
    let mut patterns = filters.values("reference");
    patterns.extend(query.get("filter"));

    let mut period = 0..u64::MAX;
    for name in filters.values("since") {
        period.start = period
            .start
            .max(inspect(cx, exchange, name).await?.created_secs() + 1);
    }
    for name in filters.values("before") {
        period.end = period
            .end
            .min(inspect(cx, exchange, name).await?.created_secs());
    }

    let catalog = visible(cx, &exchange.caller);
    let now = cx.with(|cx, _| cx.clock.at(cx.now()));
    let mut rows = Vec::<Value>::new();
    for entry in catalog.distinct() {
        // If the image's data has not been copied to this node yet, list the image without its configuration and sizes.
        let contents = ImageContents::read(cx, &entry.image.digest).await.ok();
        let mut details = describe(&catalog, entry, contents);
        let created = details.created_secs();
        let is_wanted = period.contains(&created)
            && dangling.is_none_or(|it| it == details.is_dangling())
            && details.matches(&filters, now)?;
        if is_wanted && details.retain_names(&patterns)? {
            let index = rows.partition_point(|it| it["Created"].as_u64() >= Some(created));
            rows.insert(index, details.summary());
        }
    }
    Ok(Value::Array(rows))
}

/// Returns the list of images for `docker system df`, and their total size. A layer that several images share counts
/// once in the total.
pub(super) async fn disk_usage(cx: &mut TaskContext, exchange: &Exchange) -> (Value, u64) {
    let catalog = visible(cx, &exchange.caller);
    let mut images = Vec::new();
    let mut user_counts = SortedMap::<Digest, usize>::new();
    let mut total_bytes = 0_u64;
    for entry in catalog.distinct() {
        let contents = ImageContents::read(cx, &entry.image.digest).await.ok();
        let layers: Vec<(Digest, u64)> = match &contents {
            Some(ImageContents::Linux(image)) => {
                image.layers.iter().map(|it| (it.digest, it.size)).collect()
            }
            Some(ImageContents::Module { size }) => Vec::from([(entry.image.digest, *size)]),
            None => Vec::new(),
        };

        for (digest, size) in &layers {
            let count = user_counts.entry(*digest).or_default();
            *count += 1;
            if *count == 1 {
                total_bytes = total_bytes.saturating_add(*size);
            }
        }
        images.push((describe(&catalog, entry, contents).summary(), layers));
    }

    let mut rows = Vec::new();
    for (mut row, layers) in images {
        let shared = layers.iter().filter(|(digest, _)| user_counts[digest] > 1);
        row["SharedSize"] = shared
            .map(|(_, size)| *size)
            .fold(0, u64::saturating_add)
            .into();
        rows.push(row);
    }
    (Value::Array(rows), total_bytes)
}

async fn tag(
    cx: &mut TaskContext,
    exchange: &mut Exchange,
    reference: &str,
) -> Result<(), ApiError> {
    let author = ImageAuthor::authorize(cx, exchange)?;
    let query = exchange.query();
    let name = author.new_tag(&join_reference(
        query.get("repo").unwrap_or_default(),
        query.get("tag"),
    ))?;
    let source = entry_of(&visible(cx, &exchange.caller), reference)?
        .image
        .clone();
    catalog::tag(cx, &author.change, &source, name).await?;
    exchange.reply_empty(StatusCode::CREATED);
    Ok(())
}

async fn delete(
    cx: &mut TaskContext,
    exchange: &Exchange,
    reference: &str,
) -> Result<Value, ApiError> {
    let author = ImageAuthor::authorize(cx, exchange)?;
    let is_forced = exchange.query().flag("force");
    let catalog = visible(cx, &exchange.caller);
    let id = entry_of(&catalog, reference)?.id;

    let mut doomed = match catalog.named(reference) {
        Some(entry) => Vec::from([entry]),
        None => Vec::from_iter(catalog.with_id(id)),
    };
    let is_last = doomed.len() == catalog.with_id(id).count();
    doomed.retain(|it| it.is_removable);

    let conflict =
        |why: &str| ApiError::conflict(format!("conflict: unable to delete {reference} {why}"));
    let user = catalog.users(id).next();
    let Some(first) = doomed.first() else {
        let user = user.unwrap_or_default();
        return Err(conflict(&format!(
            "(cannot be forced) - image is being used by {user}"
        )));
    };
    if !is_forced {
        if is_last && let Some(user) = user {
            return Err(conflict(&format!(
                "(must be forced) - image is being used by {user}"
            )));
        }
        if doomed
            .iter()
            .any(|it| repository(&it.image.name) != repository(&first.image.name))
        {
            return Err(conflict(
                "(must be forced) - image is referenced in multiple repositories",
            ));
        }
    }

    catalog::untag(cx, &author.change, &doomed).await?;
    let mut items = untagged_items(&doomed);
    if is_last && user.is_none() {
        items.push(json!({"Deleted": digest_text(&id)}));
    }
    Ok(Value::Array(items))
}

fn untagged_items(entries: &[&CatalogEntry]) -> Vec<Value> {
    let names = entries
        .iter()
        .filter_map(|it| it.tag.as_ref().or(it.repo_digest.as_ref()));
    names.map(|name| json!({ "Untagged": name })).collect()
}

async fn prune(cx: &mut TaskContext, exchange: &Exchange) -> Result<Value, ApiError> {
    let author = ImageAuthor::authorize(cx, exchange)?;
    let filters = exchange
        .query()
        .filters(&["dangling", "label", "label!", "until"])?;
    let takes_named = filters.flag("dangling")? == Some(false);
    let catalog = visible(cx, &exchange.caller);
    let now = cx.with(|cx, _| cx.clock.at(cx.now()));

    let mut doomed = Vec::new();
    let mut items = Vec::new();
    for entry in catalog.distinct() {
        if catalog.users(entry.id).next().is_some() {
            continue;
        }
        // Keep an image that cannot be read: without its labels, it is unknown whether a filter protects it.
        let Ok(contents) = ImageContents::read(cx, &entry.image.digest).await else {
            continue;
        };
        let details = describe(&catalog, entry, Some(contents));
        if details.matches(&filters, now)? && (takes_named || details.is_dangling()) {
            let names = Vec::from_iter(catalog.with_id(entry.id).filter(|it| it.is_removable));
            items.extend(untagged_items(&names));
            items.push(json!({"Deleted": digest_text(&entry.id)}));
            doomed.extend(names);
        }
    }

    let mut reclaimed_bytes = 0;
    if !doomed.is_empty() {
        catalog::untag(cx, &author.change, &doomed).await?;
        reclaimed_bytes = images::delete_unused_programs(cx).await;
    }
    Ok(json!({"ImagesDeleted": items, "SpaceReclaimed": reclaimed_bytes}))
}
