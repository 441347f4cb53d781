//! The cluster's images by their IDs, and what each caller sees of them.
//!
//! Docker's clients find an image by a name or by its *ID*, which for a Linux image is the digest of its OCI
//! configuration. The cluster stores a table from names to program digests, which all users share. `ImageCatalog` is
//! one caller's view of that table.
//!
//! A limited user must not replace the images of others. So a limited user's image names are *private*: they are stored
//! as `_NAMESPACE/NAME`. Any user can upload an image that has the same ID as another image. A lookup by ID therefore
//! returns another user's private image only if nothing else matches.
//!
//! Invariant: a limited user changes only private names, and sees them without their prefix.

use super::image_name::{NameParts, digest_of};
use super::layers;
use super::linux_image::{LinuxImage, RUNTIME_IMAGE};
use super::{DecodedImage, Image, ImageResource};
use crate::security::users::{Scope, outside_limits};
use crate::subsystem::{ConfigChange, Failure, KernelContext, TaskContext};
use crate::workloads::containers::service::resource::remove_everywhere;
use crate::workloads::containers::service::{all_containers, all_services};
use crate::workloads::containers::{Containers, Lookup};
use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::digest::{Digest, Hex};
use rayos_base::subject::Subject;
use rayos_config::{Configuration, Resource};
use rayos_service_spec::runtime::RuntimeKind;
use serde_json::{Value, json};

const NOT_ARRIVED: &str = "the image has not reached this node; see status";
/// The minimum number of hexadecimal digits for a lookup by ID prefix. A shorter word, such as `db`, is more likely the
/// name of a missing image than the start of an ID.
const ID_DIGITS_MIN: usize = 4;

/// What a container needs of its image.
pub(crate) struct FoundImage {
    /// The image's name. `ContainerSettings` refers to an image by this name and `digest`.
    pub name: String,
    pub digest: Digest,
    pub runtime: RuntimeKind,
    /// The object `config` of the OCI configuration, with `Cmd`, `Env`, `Labels` and so on.
    pub config: Value,
}

/// An image in the catalog. Most entries stand for a name in the cluster's table of image names. The others stand for a
/// program that a service still uses although its name has been removed or given to another program.
pub(crate) struct CatalogEntry {
    pub image: Image,
    pub id: Digest,
    /// `NAME:TAG` as the caller sees it, that is, without the caller's own `_NAMESPACE/` prefix.
    pub tag: Option<String>,
    /// `NAME@sha256:DIGEST`, if the image was pulled from a registry.
    pub repo_digest: Option<String>,
    /// Whether the image's name is in the caller's namespace. If the caller is not a limited user, this is true for
    /// every name that has no `_NAMESPACE/` prefix.
    pub is_own: bool,
    pub is_removable: bool,
}

struct ImageUser {
    id: Digest,
    service: String,
}

#[derive(Default)]
pub(crate) struct ImageCatalog {
    /// The images, in the order in which lookups try them. The caller's own names come first, because another user's
    /// image may have a forged ID. An ID covers only the OCI configuration, so it does not prove what the compressed
    /// layers contain.
    pub entries: Vec<CatalogEntry>,
    users: Vec<ImageUser>,
}

impl CatalogEntry {
    fn nameless(image: Image, id: Digest) -> Self {
        Self {
            image,
            id,
            tag: None,
            repo_digest: None,
            is_own: false,
            is_removable: false,
        }
    }

    /// Whether this is somebody else's private image. Its owner may have given it the ID of another image.
    fn is_untrusted(&self) -> bool {
        !self.is_own && NameParts::parse(&self.image.name).is_some_and(|it| it.namespace.is_some())
    }

    fn set_names(&mut self, mut parts: NameParts<'_>, manifest: Option<Digest>) {
        if parts.digest.is_none() && !parts.is_id() {
            self.tag = Some(parts.to_string());
        }
        parts.digest = parts.digest.or(manifest);
        if parts.digest.is_some() {
            self.repo_digest = Some(parts.to_string());
        }
    }
}

/// Returns the namespace for the private image names of a limited user, or `None` for any other caller.
///
/// A user who is limited to exactly one project gets that project's namespace, and shares it with other such users. Any
/// other limited user gets a personal namespace, so that the user's images do not appear in a project that the user
/// cannot access.
pub(crate) fn namespace_of(scope: &Scope, caller: Subject) -> Option<String> {
    scope.limited_user()?;
    Some(match scope.only_project() {
        Some(project) => project.into(),
        // A project's name cannot contain a dot, so this namespace never equals the namespace of a project.
        None => format!(".{caller}"),
    })
}

impl ImageCatalog {
    pub(crate) fn new(cx: &KernelContext, scope: &Scope, caller: Subject) -> Self {
        let config = cx.config.current();
        let namespace = namespace_of(scope, caller);
        let mut catalog = Self::default();

        let mut used = Vec::new();
        for settings in all_services(config).chain(all_containers(config)) {
            let project = settings.project().map(ToString::to_string);
            let is_machine = settings.digest == Digest::default();
            if !is_machine && scope.sees(project.as_deref()) {
                let image = Image {
                    name: settings.image.clone(),
                    digest: settings.digest,
                };
                used.push((image, settings.name.to_string()));
            }
        }

        // The caller's own names are added first, so that they win if two images show the same tag.
        let mut names = Vec::from_iter(config.of_kind(ImageResource::KIND).into_keys());
        names.retain(|name| *name != RUNTIME_IMAGE);
        let is_foreign = |name: &str| {
            NameParts::parse(name).is_none_or(|it| it.namespace != namespace.as_deref())
        };

        let own = names.iter().filter(|name| !is_foreign(name));
        for name in own.chain(names.iter().filter(|name| is_foreign(name))) {
            let Some(mut parts) = NameParts::parse(name) else {
                continue;
            };
            let Some(row) = DecodedImage::get(config, name) else {
                continue;
            };
            let digest = row.digest;
            let resource = &row.resource;

            let image = Image {
                name: String::from(*name),
                digest,
            };
            let mut entry = CatalogEntry::nameless(image, resource.id().unwrap_or(digest));
            entry.is_own = !is_foreign(name);
            entry.is_removable = entry.is_own || !scope.is_limited();

            if !entry.is_removable && used.iter().all(|(image, _)| *image != entry.image) {
                continue;
            }

            if entry.is_own {
                parts.namespace = None;
            }
            entry.set_names(parts, resource.manifest.as_deref().and_then(digest_of));
            entry.tag.take_if(|tag| catalog.named(tag).is_some());
            catalog.entries.push(entry);
        }

        // Add the programs that services still use although no name refers to them any more.
        for (image, service) in used {
            let known = catalog.entries.iter().find(|it| {
                it.image.digest == image.digest && (!it.is_untrusted() || it.image == image)
            });
            let id = known.map_or_else(|| image_id(cx, &image.digest), |it| it.id);
            if known.is_none() {
                catalog.entries.push(CatalogEntry::nameless(image, id));
            }
            catalog.users.push(ImageUser { id, service });
        }
        catalog
    }

    pub(crate) fn named(&self, text: &str) -> Option<&CatalogEntry> {
        let name = Some(NameParts::parse(text)?.to_string());
        self.entries
            .iter()
            .find(|it| it.tag == name || it.repo_digest == name)
    }

    /// Finds an image by its name, or by a prefix of its ID that matches no other ID.
    pub(crate) fn find(&self, text: &str) -> Option<&CatalogEntry> {
        if let Some(entry) = self.named(text) {
            return Some(entry);
        }
        let digits = text.trim_prefix("sha256:");
        if digits.len() < ID_DIGITS_MIN {
            return None;
        }

        let mut matches = self
            .entries
            .iter()
            .filter(|it| Hex(&it.id).to_string().starts_with(digits));
        let first = matches.clone().min_by_key(|it| it.is_untrusted())?;
        matches.all(|it| it.id == first.id).then_some(first)
    }

    /// Returns one entry for each ID.
    pub(crate) fn distinct(&self) -> Vec<&CatalogEntry> {
        let mut distinct = Vec::<&CatalogEntry>::new();
        for entry in &self.entries {
            if distinct.iter().all(|it| it.id != entry.id) {
                distinct.push(entry);
            }
        }
        distinct
    }

    pub(crate) fn with_id(&self, id: Digest) -> impl Iterator<Item = &CatalogEntry> {
        self.entries.iter().filter(move |it| it.id == id)
    }

    /// Returns the services that use an image.
    pub(crate) fn users(&self, id: Digest) -> impl Iterator<Item = &str> {
        let users = self.users.iter().filter(move |it| it.id == id);
        users.map(|it| it.service.as_str())
    }
}

/// Finds the image `text` among those that a limited user may see, and fails if there is none. Returns `Ok(None)` if
/// `caller` is not limited to projects.
pub(crate) fn find_within_limits(
    cx: &KernelContext,
    caller: Subject,
    text: &str,
) -> Result<Option<Image>, Failure> {
    let scope = Scope::of(cx, caller);
    if scope.user_with_projects().is_none() {
        return Ok(None);
    }
    let catalog = ImageCatalog::new(cx, &scope, caller);
    // Also accept the stored name, with its `_NAMESPACE/` prefix. The command `schedule set` passes that form, because
    // it takes the name from the existing service.
    let stored = catalog.entries.iter().find(|it| it.image.name == text);
    let entry = catalog
        .named(text)
        .or(stored)
        .ok_or_else(|| outside_limits("image", text))?;
    Ok(Some(entry.image.clone()))
}

/// Returns Docker's image ID for a program, even if the program no longer has a name.
///
/// The ID of a WebAssembly program is the digest of the program itself. The digest of the OCI configuration would not
/// tell such programs apart, because many of them have the same configuration, `{}`.
pub(crate) fn image_id(cx: &KernelContext, digest: &Digest) -> Digest {
    let known = cx.get::<Containers>().layers.ids.get(digest).copied();
    let id = known.or_else(|| super::image_with_digest(cx.config.current(), *digest)?.id());
    id.unwrap_or(*digest)
}

/// What a program's file says about its image.
pub(crate) enum ImageContents {
    Linux(Box<LinuxImage>),
    Module { size: u64 },
}

impl ImageContents {
    pub(crate) fn has_arrived(cx: &KernelContext, digest: &Digest) -> bool {
        cx.get::<Containers>().programs.contains(digest)
    }

    /// Like `read`, but first waits for the program's file, which may still be on its way from another node.
    pub(crate) async fn wait(cx: &mut TaskContext, digest: &Digest) -> Result<Self, Failure> {
        cx.wait_until(|it| Self::has_arrived(it, digest)).await;
        Self::read(cx, digest).await
    }

    pub(crate) async fn read(cx: &mut TaskContext, digest: &Digest) -> Result<Self, Failure> {
        let size = cx.with(|cx, _| cx.get::<Containers>().programs.size(digest));
        let size = size.ok_or(NOT_ARRIVED)?;
        if size <= LinuxImage::FILE_BYTES_MAX
            && let Some(image) = LinuxImage::decode(&read_program(cx, digest).await?)
        {
            return Ok(Self::Linux(Box::new(image)));
        }
        Ok(Self::Module { size })
    }

    pub(crate) const fn runtime(&self) -> RuntimeKind {
        match self {
            Self::Linux(_) => RuntimeKind::Linux,
            Self::Module { .. } => RuntimeKind::Wasm,
        }
    }

    /// Returns the OCI configuration of the program with this digest.
    pub(crate) fn config(&self, digest: &Digest) -> Value {
        match self {
            Self::Linux(image) => {
                serde_json::from_slice(image.config.as_bytes()).unwrap_or_default()
            }
            Self::Module { .. } => json!({
                "os": "wasi",
                "architecture": "wasm",
                "rootfs": {"type": "layers", "diff_ids": [format!("sha256:{}", Hex(digest))]},
            }),
        }
    }

    pub(crate) fn layer_sizes(&self) -> Vec<u64> {
        match self {
            Self::Linux(image) => image.layers.iter().map(|it| it.size).collect(),
            Self::Module { size } => Vec::from([*size]),
        }
    }
}

/// Reads a program's file, without checking the caller's permissions.
pub(crate) async fn read_program(
    cx: &mut TaskContext,
    digest: &Digest,
) -> Result<Vec<u8>, Failure> {
    // Tasks read one at a time, because hundreds of Docker requests may want to read at once.
    let _lock = layers::lock(cx, "reading a program").await;
    let bytes_max = cx.with(|cx, _| Containers::program_bytes_max(cx));
    let file = super::program_files::read(cx, digest, bytes_max).await?;
    cx.with(|cx, _| cx.request_tick());
    Ok(file.ok_or(NOT_ARRIVED)?)
}

/// Gives an image another name.
pub(crate) async fn tag(
    cx: &mut TaskContext,
    change: &ConfigChange,
    source: &Image,
    name: String,
) -> Result<(), Failure> {
    let known = cx.with(|cx, _| cx.config.current().get::<ImageResource>(&source.name));
    let mut resource = match known.filter(|it| digest_of(&it.sha256) == Some(source.digest)) {
        Some(resource) => resource,
        None => {
            let bytes = read_program(cx, &source.digest).await?;
            let Some(image) = LinuxImage::decode(&bytes) else {
                return Box::pin(super::store_image(cx, change, name, bytes, None))
                    .await
                    .map(drop);
            };
            image.resource(None)
        }
    };

    let names = NameParts::parse(&source.name).zip(NameParts::parse(&name));
    if !names.is_some_and(|(old, new)| old.has_repository_of(&new)) {
        resource.manifest = None;
    }

    let image = Image {
        name,
        digest: source.digest,
    };
    super::put_name(cx, change, &image, resource).await
}

/// Removes the image names of `entries`. A name that has meanwhile been given to another program is kept. Services that
/// use the images are not affected, because they refer to their programs by digest.
pub(crate) async fn untag(
    cx: &mut TaskContext,
    change: &ConfigChange,
    entries: &[&CatalogEntry],
) -> Result<(), Failure> {
    let mut edit = |config: &mut Configuration, _: &KernelContext| {
        for entry in entries {
            if super::find(config, &entry.image.name).as_ref() == Some(&entry.image) {
                remove_everywhere(config, ImageResource::KIND, &entry.image.name);
            }
        }
        Ok(String::new())
    };
    Ok(change.commit(cx, &mut edit).await?)
}
