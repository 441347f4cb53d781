//! Images: the cluster's names for programs, and `containers images`.
//!
//! The names of images are resources in the cluster's configuration, called the *table of images*, while each node
//! keeps the programs on its own disk. A service is pinned to a digest, so moving or removing a name does not change
//! what it runs.
//!
//! Limits: `IMAGES_MAX` names.

pub mod archive;
pub(crate) mod backup;
pub(crate) mod catalog;
pub(crate) mod defaults;
pub(super) mod download;
pub mod image_name;
pub(super) mod layers;
pub mod linux_image;
pub(crate) mod load;
pub(super) mod prefetch;
pub(super) mod program_files;
pub(super) mod progress;
pub mod pull;
pub(crate) mod replication;
pub(crate) mod replicator;
pub(crate) mod save;
pub(crate) mod scratch;
pub(crate) mod standby;
pub mod tar;
pub mod transport;
pub(super) mod unpack_queue;

use self::catalog::namespace_of;
use self::image_name::{ImageName, NameParts, digest_of, parse_name};
use self::linux_image::{RUNTIME_IMAGE, unpacked_bytes};
use self::load::{is_archive, load_archive};
use self::replication::wait_for_copies;
use super::service::resource::remove_everywhere;
use super::service::{ServiceResource, all_containers};
use super::wasm::program::WasmProgram;
use super::wasm::sizing::ProgramShape;
use super::{Containers, KeptVersions, Lookup};
use crate::security::Security;
use crate::security::users::{Scope, outside_limits};
use crate::storage::bundle;
use crate::storage::commands::files;
use crate::subsystem::*;
use crate::workloads::loading::run_job;
use alloc::format;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use core::num::NonZeroU32;
use rayos_base::capability::Capability;
use rayos_base::digest::{Digest, Hex, sha256};
use rayos_base::metric::Usage;
use rayos_base::report::{Report, Value};
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_base::subject::{Subject, UserId};
use rayos_base::time::Duration;
use rayos_config::{Claim, Configuration, Kind, Resource, ResourceError, Row};
use rayos_fat::files::{FileError, append_chunk};
use rayos_planner::state::Binding;
use rayos_policy::{Object, Verb};
use rayos_service_spec::runtime::RuntimeKind;
use serde::{Deserialize, Serialize};

const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout of a command that may transfer a large image, or wait for the compiler.
pub const IMAGE_TIMEOUT: Duration = Duration::from_secs(3600);
/// Number of digest bytes shown, which is enough to tell programs apart.
pub(super) const SHORT_DIGEST_BYTES: usize = 6;
const IMAGE: Argument = required("IMAGE", ArgumentKind::Text);

pub(super) const COMMANDS: CommandTable = &[extend_command(
    "containers",
    actions! {
        "images" [] "list images", READ_ONLY, read_only(list);
        "images delete" [IMAGE] "delete an image that no container uses", ADMINISTER_TO_FILE, mutating(remove);
        "images prune" [] "remove all images that no container uses", ADMINISTER_TO_FILE, mutating(prune);
        "receive" [IMAGE]
            "store the standard input or an HTTP upload as an image", ADMINISTER_TO_FILE, mutating(receive);
    },
)];

limits! {
    /// The maximum number of image names. It equals the maximum number of containers.
    IMAGES_MAX = 128;
}

const INVALID_DIGEST: &str = "invalid sha256 digest; expected 64 hexadecimal digits";
pub(super) const RUNTIME_RESERVED: &str =
    "only an administrator can store linux-runtime, with containers pull or an upload";
pub(crate) const DIGEST_RESERVED: &str =
    "only a pull of that digest can store a name with a digest; use a tag";
/// The directory of the program files on the exchange partition (the node's FAT partition).
pub(crate) const FOLDER: &str = "images";

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Image {
    pub name: ImageName,
    pub digest: Digest,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct ImageResource {
    pub sha256: String,
    /// The default memory limit of the services that run this image. It is `None` for a small WebAssembly module.
    #[serde(rename = "memory-mib", skip_serializing_if = "Option::is_none")]
    pub memory_mib: Option<NonZeroU32>,
    #[serde(default, rename = "linux", skip_serializing_if = "core::ops::Not::not")]
    pub has_layers: bool,
    /// The name of the secret with which nodes log in to the registry when they fetch the layers of a Linux image.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret: Option<String>,
    /// The paths at which a Linux image expects volumes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<String>,
    /// The digest of the image's manifest or index, if it was pulled from a registry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub manifest: Option<String>,
    /// Docker's ID of a Linux image, which is the digest of its OCI configuration.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
}

impl ImageResource {
    pub(crate) const fn runtime(&self) -> RuntimeKind {
        if self.has_layers {
            RuntimeKind::Linux
        } else {
            RuntimeKind::Wasm
        }
    }

    pub(super) fn id(&self) -> Option<Digest> {
        digest_of(self.id.as_ref()?)
    }
}

/// A row of the table of images, parsed from its JSON. The parsed form is cached in the row, because the row is looked
/// up for every service that uses the image.
pub(super) struct DecodedImage {
    pub digest: Digest,
    pub resource: ImageResource,
}

impl DecodedImage {
    fn of(row: &Row) -> Option<Rc<Self>> {
        row.cached(|json| {
            let resource: ImageResource = serde_json::from_str(json).ok()?;
            let digest = digest_of(&resource.sha256)?;
            Some(Self { digest, resource })
        })
    }

    pub(super) fn get(config: &Configuration, name: &str) -> Option<Rc<Self>> {
        Self::of(config.row(&config.key(ImageResource::KIND, name))?)
    }

    /// Returns all valid rows of the table of images. A name can have both a cluster-wide row and a row that overrides
    /// it on this node. In that case, both rows are returned.
    fn all(config: &Configuration) -> impl Iterator<Item = Rc<Self>> {
        let rows = config.rows(ImageResource::KIND);
        rows.filter_map(|(_, row)| Self::of(row))
    }
}

/// Where a pulled program comes from. `manifest` is the digest of the registry's manifest or index, and `digest` is the
/// SHA-256 that the downloaded program must have.
pub(super) struct ProgramOrigin {
    pub manifest: Digest,
    pub digest: Digest,
}

impl Resource for ImageResource {
    const KIND: Kind = Kind::named("image").overridable();

    fn claims(&self) -> Vec<Claim> {
        [Claim::new("images", IMAGES_MAX, 1)].into()
    }
}

pub(super) fn check(config: &Configuration) -> Result<(), ResourceError> {
    for (index, (name, image)) in config.all::<ImageResource>().enumerate() {
        let why = if parse_name(name).is_none_or(|it| it != *name) {
            "invalid name; expected a name and a tag, such as hello:1"
        } else if digest_of(&image.sha256).is_none() {
            INVALID_DIGEST
        } else if index >= IMAGES_MAX {
            &format!("too many images (at most {IMAGES_MAX}); see containers images prune")
        } else {
            continue;
        };
        return Err(config.error::<ImageResource>(name, why));
    }
    Ok(())
}

pub(super) fn usage(config: &Configuration) -> Usage {
    usage!(IMAGES_MAX, used: config.of_kind(ImageResource::KIND).len())
}

/// Finds an image by name; the tag is optional.
pub(crate) fn find(config: &Configuration, text: &str) -> Option<Image> {
    let name = parse_name(text)?;
    let digest = DecodedImage::get(config, &name)?.digest;
    Some(Image { name, digest })
}

fn all(config: &Configuration) -> impl Iterator<Item = Image> {
    config
        .of_kind(ImageResource::KIND)
        .into_keys()
        .filter_map(|name| find(config, name))
}

/// Returns the row of the table of images that names the program with this digest.
pub(crate) fn image_with_digest(config: &Configuration, digest: Digest) -> Option<ImageResource> {
    let index = config.cached_index(ImageResource::KIND, index_by_digest);
    Some(index.get(&digest)?.resource.clone())
}

/// Maps each program's digest to its row in the table of images. If a program has several names, and so several rows,
/// the row with the largest default memory limit is used.
fn index_by_digest(config: &Configuration) -> SortedMap<Digest, Rc<DecodedImage>> {
    let mut index = SortedMap::<Digest, Rc<DecodedImage>>::new();
    for image in DecodedImage::all(config) {
        let known = index.get(&image.digest);
        if known.is_none_or(|it| it.resource.memory_mib <= image.resource.memory_mib) {
            index.insert(image.digest, image);
        }
    }
    index
}

/// Whether any image in `config` has the same program as `image`.
pub(crate) fn has_name(config: &Configuration, image: &ImageResource) -> bool {
    DecodedImage::all(config).any(|it| it.resource.sha256 == image.sha256)
}

/// Returns the user whose disk quota a program's file counts against, if any. That is the owner of the first image that
/// refers to the program.
pub(super) fn owner(config: &Configuration, digest: &Digest) -> Option<UserId> {
    let image = all(config).find(|it| it.digest == *digest)?;
    config.owning_user(&config.key(ImageResource::KIND, &image.name))
}

/// Returns the name under which an image is stored when the caller `by` asks for the name `text`. Only administrators
/// may replace `RUNTIME_IMAGE`, because it holds the Linux kernel under which all Linux containers run.
pub(super) fn new_name(cx: &KernelContext, by: Subject, text: &str) -> Result<ImageName, Failure> {
    let name = canonical_name(text)?;
    let scope = Scope::of(cx, by);
    if scope.user_with_projects().is_some()
        && let Some(namespace) = namespace_of(&scope, by)
    {
        return private_name(&namespace, &name);
    }
    let held = cx.handlers.grants().held_capabilities(by);
    if name != *RUNTIME_IMAGE || held.contains(Capability::DiskWrite) {
        Ok(name)
    } else {
        Err(RUNTIME_RESERVED.into())
    }
}

/// Returns `_NAMESPACE/NAME`. The image names of a user who is limited to certain projects are stored in this form, so
/// that the user cannot replace the images of others.
fn private_name(namespace: &str, name: &str) -> Result<ImageName, Failure> {
    if is_runtime(name) {
        return Err(RUNTIME_RESERVED.into());
    }
    if NameParts::parse(name).is_none_or(|it| it.namespace.is_some() || it.is_id()) {
        return Err(outside_limits("image", name));
    }
    canonical_name(&format!("_{namespace}/{name}"))
}

/// Returns `NAME@sha256:DIGEST`. This reference keeps pointing to the same program even if `NAME` is later given to a
/// different program.
pub(super) fn pinned_reference(name: &str, digest: &Digest) -> String {
    format!("{name}@sha256:{}", Hex(digest))
}

pub(crate) fn resolve_reference(config: &Configuration, text: &str) -> Result<Image, Failure> {
    let Some((name, digits)) = text.rsplit_once("@sha256:") else {
        let name = canonical_name(text)?;
        let unknown =
            || format!("image {name} is in use, so the configuration needs [image.\"{name}\"]");
        return Ok(find(config, &name).ok_or_else(unknown)?);
    };
    let name = canonical_name(name)?;
    let digest = digest_of(digits).ok_or(INVALID_DIGEST)?;
    Ok(Image { name, digest })
}

/// Returns the digests of the programs that a node needs for its images, for the snapshots of projects, and for the
/// services that are bound to that node. `config` is the configuration as that node sees it.
fn configured_digests(config: &Configuration) -> SortedSet<Digest> {
    let used = ServiceResource::all(config, Binding::Node)
        .filter_map(|(_, container)| resolve_reference(config, container.kind.image()?).ok());
    let digests = all(config).chain(used).map(|it| it.digest);
    digests.chain(KeptVersions::all_programs(config)).collect()
}

/// The last component of a file or image name, without extension and tag.
pub(super) fn stem(name: &str) -> &str {
    let file = name.rsplit('/').next().unwrap_or(name);
    file.split(['.', ':', '?', '@']).next().unwrap_or(file)
}

/// Path of the program with this digest.
pub(crate) fn path_of(digest: &Digest) -> String {
    format!("{FOLDER}/{}.wasm", Hex(digest))
}

/// Path of the program's cached machine code.
pub(super) fn code_path_of(digest: &Digest) -> String {
    format!("{FOLDER}/{}.code", Hex(digest))
}

/// Runs the rest of a command as the asynchronous task `work`, which may take up to `COMMAND_TIMEOUT`.
pub(crate) fn command_task(
    work: impl AsyncFnOnce(TaskContext) -> Result<(), Failure> + 'static,
) -> CommandResult {
    Ok(CommandOutcome::wait(COMMAND_TIMEOUT, work))
}

/// Like `command_task`, with `IMAGE_TIMEOUT`.
pub(crate) fn image_task(
    work: impl AsyncFnOnce(TaskContext) -> Result<(), Failure> + 'static,
) -> CommandResult {
    Ok(CommandOutcome::wait(IMAGE_TIMEOUT, work))
}

fn list(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let containers = cx.get::<Containers>();
    let mut table = report.table("images", columns![image digest size_bytes used_by]);
    for image in all(cx.config.current()) {
        let digest = Hex(&image.digest[..SHORT_DIGEST_BYTES]);
        let users: Vec<&str> = containers.table.users(image.digest).collect();
        table.row(cells! {
            image.name.as_str(), Value::Format(format_args!("{digest}")),
            unpacked_bytes(cx, &image.digest).or(containers.programs.size(&image.digest)),
            users.join(" ").as_str()
        });
    }
    Ok(())
}

pub(crate) fn is_runtime(reference: &str) -> bool {
    stem(reference) == stem(RUNTIME_IMAGE)
}

/// Parses an image name into its canonical form.
pub(crate) fn canonical_name(text: &str) -> Result<ImageName, Failure> {
    parse_name(text).ok_or_else(|| {
        let text = excerpt(text);
        Failure::malformed(format_args!(
            "invalid image \"{text}\"; expected a name such as hello:1 or registry.example/team/hello:1"
        ))
    })
}

pub(super) fn remove(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = canonical_name(call.text(0).unwrap_or_default())?;
    configure(call, cx, move |config, _| {
        let digest = find(config, &name).ok_or(Containers::NO_IMAGE)?.digest;
        if let Some(user) = all_containers(config).iter().find(|it| it.digest == digest)
            && !all(config).any(|it| it.digest == digest && it.name != name)
        {
            return Err(format!(
                "{name} is used by the container {}; remove that first",
                user.name
            )
            .into());
        }
        config.remove::<ImageResource>(&name);
        Ok(format!("removed {name}"))
    })
}

fn prune(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let change = ConfigChange::by_caller(call, cx);
    command_task(async move |mut cx| remove_unused(&mut cx, &change).await)
}

/// Returns the images that no container of any node and no service uses.
pub(super) fn unused(config: &Configuration, cx: &KernelContext) -> Vec<Image> {
    let mut used = cx.get::<Containers>().programs.scheduled.clone();
    used.extend(all_containers(config).iter().map(|it| it.digest));
    all(config)
        .filter(|it| !used.contains(&it.digest) && it.name != *RUNTIME_IMAGE)
        .collect()
}

/// Removes the unused images, and deletes their programs from this node at once.
pub(super) async fn remove_unused(
    cx: &mut TaskContext,
    change: &ConfigChange,
) -> Result<(), Failure> {
    let mut edit = |config: &mut Configuration, kernel: &KernelContext| {
        let mut answer = String::new();
        for image in unused(config, kernel) {
            if config.remove::<ImageResource>(&image.name) {
                answer += &format!("removed {}\n", image.name);
            }
        }
        Ok(answer)
    };
    change.commit(cx, &mut edit).await?;
    delete_unused_programs(cx).await;
    Ok(())
}

/// Deletes the unused programs and layers from this node's disk. Returns the number of bytes freed.
pub(crate) async fn delete_unused_programs(cx: &mut TaskContext) -> u64 {
    let _lock = layers::lock(cx, "images").await;
    // Ignore the error, because a node without a disk has nothing to delete.
    let _ = program_files::list(cx).await;
    let before = layers::stored_bytes(cx).await;
    program_files::remove_unused(cx, None).await;
    before.saturating_sub(layers::stored_bytes(cx).await)
}

pub(super) async fn read_program(cx: &mut TaskContext, path: &str) -> Result<Vec<u8>, Failure> {
    let bytes_max = cx.with(|kernel, _| Containers::program_bytes_max(kernel));
    let mut bytes = Vec::new();
    files::stream_with_size(cx, path, async |_, chunk, size| {
        append_chunk(&mut bytes, chunk, size, bytes_max).map_err(|error| match error {
            FileError::TooLarge(_) => Containers::TOO_LARGE.into(),
            error => Failure::new(format_args!("{path}: {error}")),
        })
    })
    .await?;
    Ok(bytes)
}

impl Containers {
    /// Returns whether `subject` may upload images with `containers receive`. This is only a query, so a denial is not
    /// recorded in any counter or in the audit log.
    pub fn may_upload(cx: &KernelContext, subject: Subject) -> bool {
        let policy = &cx.get::<Security>().policy;
        let command = Object::command("containers.receive");
        let held = cx.handlers.grants().held_capabilities(subject);
        let missing = ADMINISTER_TO_FILE.required_capabilities().without(held);
        missing.is_empty()
            && policy
                .check(subject, Verb::Administer, &command)
                .is_allowed()
    }
}

fn receive(call: &Call, kernel: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = new_name(kernel, call.subject, call.text(0).unwrap_or_default())?;
    if name.contains('@') {
        return Err(DIGEST_RESERVED.into());
    }
    let change = ConfigChange::by_caller(call, kernel);
    let user = kernel.charged_user(call.subject);
    image_task(async move |mut cx| {
        let image = if is_archive(&mut cx).await? {
            load_archive(&mut cx, &change, name, user).await?
        } else {
            let bytes = read_program(&mut cx, files::STDIN).await?;
            store_image(&mut cx, &change, name, bytes, None).await?
        };
        report_stored(&mut cx, &image).await;
        Ok(())
    })
}

pub(super) async fn report_stored(cx: &mut TaskContext, image: &Image) {
    wait_for_copies(cx, &[(image.name.as_str(), image.digest)]).await;
    let digest = Hex(&image.digest);
    cx.print_line(format_args!("stored {} with sha256 {digest}", image.name));
}

/// Validates a program and stores it on disk under a name.
pub(super) async fn store_image(
    cx: &mut TaskContext,
    change: &ConfigChange,
    name: ImageName,
    bytes: Vec<u8>,
    origin: Option<ProgramOrigin>,
) -> Result<Image, Failure> {
    let expected = origin.as_ref().map(|it| it.digest);
    // A validation may use all of `budget_bytes`. That is safe even with several uploads at once, because long-running
    // jobs run one at a time.
    let budget_bytes =
        cx.with(|kernel, _| kernel.get::<Containers>().table.load_budget_bytes(kernel));
    let has_compiler = cx.with(|kernel, _| bundle::has_compiler(kernel));
    let check = move || -> Result<_, String> {
        let digest = sha256(&[&bytes]);
        if expected.is_some_and(|expected| expected != digest) {
            return Err(
                "the program does not match its SHA-256 digest; pull or upload it again".into(),
            );
        }
        let skips_validation = bytes.starts_with(rayos_init_protocol::RUNTIME_SIGNATURE)
            || (has_compiler && WasmProgram::can_be_compiled(&bytes));
        if !skips_validation {
            WasmProgram::validate(&bytes, budget_bytes)?;
        }
        Ok((digest, ProgramShape::parse(&bytes), bytes))
    };

    let checked = run_job(cx, check).await;
    let (digest, shape, bytes) =
        checked.map_err(|why| Failure::new(format_args!("{name}: {why}")))?;

    let resource = ImageResource {
        memory_mib: shape.and_then(|it| it.default_memory_mib()),
        manifest: origin.map(|it| format!("{}", Hex(&it.manifest))),
        ..ImageResource::default()
    };
    commit_image(cx, change, Image { name, digest }, &bytes, resource).await
}

/// Writes a valid program to the disk, and gives it its name.
pub(super) async fn commit_image(
    cx: &mut TaskContext,
    change: &ConfigChange,
    image: Image,
    bytes: &[u8],
    resource: ImageResource,
) -> Result<Image, Failure> {
    cx.wait_until(files::is_storage_ready).await;
    // Hold the lock until the image has its name. Otherwise two pulls could write the same file at once, or `make_room`
    // in another pull could delete this file as unused.
    let _lock = layers::lock(cx, "images").await;
    Containers::make_room(cx, bytes.len()).await;
    program_files::write(cx, image.digest, bytes).await?;
    put_name(cx, change, &image, resource).await?;
    Ok(image)
}

/// Returns the placeholder name, `sha256:ID`, under which an image without a tag is stored until it is tagged.
pub(crate) fn untagged_name(namespace: Option<&str>, id: &Digest) -> ImageName {
    let prefix = namespace.map(|it| format!("_{it}/")).unwrap_or_default();
    format!("{prefix}sha256:{}", Hex(id))
}

pub(super) async fn put_name(
    cx: &mut TaskContext,
    change: &ConfigChange,
    image: &Image,
    mut resource: ImageResource,
) -> Result<(), Failure> {
    resource.sha256 = format!("{}", Hex(&image.digest));
    let namespace = NameParts::parse(&image.name).and_then(|it| it.namespace);
    let untagged = untagged_name(namespace, &resource.id().unwrap_or(image.digest));
    let mut edit = |config: &mut Configuration, _: &KernelContext| {
        config.remove::<ImageResource>(&untagged);
        remove_everywhere(config, ImageResource::KIND, &image.name);
        config.put(&image.name, &resource);
        Ok(String::new())
    };
    Ok(change.commit(cx, &mut edit).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stem_has_no_path_extension_or_tag() {
        assert_eq!(stem("http://host:8000/apps/hello.wasm?x=1"), "hello");
        assert_eq!([stem("hello:1"), stem("hello")], ["hello"; 2]);
    }
}
