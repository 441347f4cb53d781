//! `containers pull` and `serve`: downloads and serves images.
//!
//! `RegistryClient` speaks the OCI distribution protocol: it follows an *index* to the *manifest* for a platform, and
//! the manifest to its *blobs*, which are the configuration and the layers. Each is verified against its digest. An
//! image is either a WebAssembly program or a Linux image, and only the manifest or the configuration tells which.
//!
//! A limited user can pull from any registry. So that such a user cannot reach internal servers in this way, the user's
//! `RegistryClient` connects only to servers that any container could reach. The number of the user's concurrent
//! downloads is limited too.

use super::image_name::{
    DEFAULT_TAG, DOCKER_HUB, ImageName, NameParts, parse_digest, parse_name, split_host,
};
use super::layers::{self, NameGuard};
use super::linux_image::{ImageOrigin, LinuxImage};
use super::replication::has_layers;
use super::scratch::{extract_program, is_wasm, program_layer};
use super::transport::{RegistryTransport, basic_auth_header, bearer_header};
use super::{
    DecodedImage, Image, ProgramOrigin, command_task, image_task, read_program, report_stored,
    stem, store_image,
};
use crate::storage::commands::files::{STDIN, access_file};
use crate::subsystem::*;
use crate::workloads::containers::network::routing::is_public_server;
use crate::workloads::containers::{Containers, Lookup};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use core::cell::RefCell;
use rayos_base::digest::{Digest, Hex, sha256};
use rayos_base::failure::Failure;
use rayos_base::report::Report;
use rayos_base::subject::{Subject, UserId};
use rayos_base::verdict::Verdict;
use rayos_config::{Configuration, Kind, Resource, ResourceError};
use rayos_fat::files::{FileAction, FileError, append_chunk, is_program_file};
use rayos_http::Url;
use serde::{Deserialize, Serialize};
use serde_json::Value;

const SECRET: Argument = optional("SECRET", ArgumentKind::Text);

pub const COMMANDS: CommandTable = &[extend_command(
    "containers",
    actions! {
        "pull" [required("SOURCE", ArgumentKind::File), optional("IMAGE", ArgumentKind::Text), SECRET.named("--token"), SECRET.named("--login")]
            "store a program from a registry, another node, a URL or a file as an image",
            ADMINISTER_FROM_FILE, mutating(pull);
        "registry" [] "show the registry for images that name no host", READ_ONLY, read_only(show_registry);
        "registry set" [required("HOST", ArgumentKind::Text)]
            "choose the registry for images that name no host", ADMINISTER, mutating(set_registry);
        "serve" [required("PATH", ArgumentKind::Text)]
            "answer a request of another node for a manifest or a program", AUDIT, read_only_async(serve);
    },
)];

pub const MANIFEST_MEDIA_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";
pub const INDEX_MEDIA_TYPE: &str = "application/vnd.oci.image.index.v1+json";
const DOCKER_MEDIA_TYPES: &str = "application/vnd.docker.distribution.manifest.v2+json, application/vnd.docker.distribution.manifest.list.v2+json";
/// Maximum size of a manifest, an index or an image's configuration.
pub const MANIFEST_BYTES_MAX: usize = 128 << 10;
/// The maximum number of layers in an image. Docker cannot build an image with more layers either.
pub(crate) const LAYERS_MAX: usize = 128;
const BLOB_BYTES_MAX: u64 = 1 << 40;
/// The placeholder that OCI uses as the config blob of an artefact without configuration.
pub const EMPTY_CONFIG: &[u8] = b"{}";
/// Media types of WebAssembly layers: the CNCF type, and those used by older tools.
const LAYERS: [&str; 3] = [
    "application/wasm",
    "application/vnd.wasm.content.layer.v1+wasm",
    "application/vnd.module.wasm.content.layer.v1+wasm",
];
const NO_PROGRAM: &str = "the image is neither for WebAssembly nor for linux/amd64";

/// The registry for image names without a host. It is Docker Hub unless it is configured.
#[derive(PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct DefaultRegistry {
    host: String,
}

impl Resource for DefaultRegistry {
    const KIND: Kind = Kind::singleton("registry");
}

impl Default for DefaultRegistry {
    fn default() -> Self {
        Self {
            host: DOCKER_HUB.into(),
        }
    }
}

impl DefaultRegistry {
    pub(crate) fn check(config: &Configuration) -> Result<(), ResourceError> {
        let example = ImageReference::parse(&format!("{}/a", config.singleton::<Self>().host));
        if example.is_some_and(|it| Url::parse(&it.base).is_ok()) {
            return Ok(());
        }
        let why = "invalid host; expected one such as registry.example:5000";
        Err(config.error::<Self>("", why))
    }
}

fn show_registry(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    report.fields("registry").text(
        "host",
        &cx.config.current().singleton::<DefaultRegistry>().host,
    );
    Ok(())
}

fn set_registry(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let registry = DefaultRegistry {
        host: call.arguments[0].into(),
    };
    configure(call, cx, move |config, _| {
        config.put("", &registry);
        Ok(format!("images without a host come from {}", registry.host))
    })
}

/// The name of the stored secret with which to log in to a registry. The secret holds a bearer token or
/// `USER:PASSWORD`.
#[derive(Clone, Serialize, Deserialize)]
pub enum RegistrySecret {
    Token(String),
    Login(String),
}

impl RegistrySecret {
    pub(crate) fn name(&self) -> &str {
        let (Self::Token(name) | Self::Login(name)) = self;
        name
    }
}

/// Fetches the parts of one image.
#[derive(Clone)]
pub(crate) struct RegistryClient {
    subject: Subject,
    secret: Option<RegistrySecret>,
    pub transport: RegistryTransport,
    pub received: ReceivedBytes,
    /// If the pull is for a limited user, the namespace in which that user's image names are stored. The client then
    /// connects only to servers that any container could reach. All clients with the same namespace together download
    /// at most one layer and one manifest or configuration at a time.
    namespace: Option<String>,
}

/// The bytes of each layer that a client and its clones have downloaded.
pub(crate) type ReceivedBytes = Rc<RefCell<BTreeMap<Digest, u64>>>;

/// A manifest or an index, and the URL of its repository.
pub(crate) struct RemoteManifest {
    base: String,
    pub bytes: Vec<u8>,
}

fn pull(call: &Call, kernel: &mut KernelContext, _: &mut Report) -> CommandResult {
    let secret = match (call.text(2), call.text(3)) {
        (Some(name), None) => Some(RegistrySecret::Token(name.into())),
        (None, login) => login.map(|name| RegistrySecret::Login(name.into())),
        _ => {
            return Err(Failure::malformed(format_args!(
                "give --token or --login, not both"
            )));
        }
    };
    let mut client = RegistryClient::new(kernel, call.subject, secret.as_ref())?;
    let source = Box::<str>::from(call.arguments[0]);

    // A source such as `hello` can be a local file or an image in the default registry. For such a bare name,
    // `reference` stays `None` here. The task below looks for the file first, and then tries the registry.
    let mut reference = if is_program_file(&source) {
        None
    } else if source.contains(':') {
        ImageReference::resolve(kernel, &source)
    } else {
        ImageReference::parse(&source).and_then(|_| ImageReference::resolve(kernel, &source))
    };

    let default_name = reference.as_ref().map_or(stem(&source), |it| &it.name);
    let name = super::new_name(kernel, call.subject, call.text(1).unwrap_or(default_name))?;
    if name.contains('@') && name != default_name {
        return Err(super::DIGEST_RESERVED.into());
    }

    let change = ConfigChange::by_caller(call, kernel);
    image_task(async move |mut cx| {
        let is_bare = reference.is_none() && !source.contains(['.', ':', '/']) && *source != *STDIN;
        if is_bare {
            let file = access_file(&mut cx, &source, FileAction::List, Vec::new()).await?;
            if file.is_none() {
                reference = cx.with(|kernel, _| ImageReference::resolve(kernel, &source));
            }
        }

        let image = if let Some(reference) = reference {
            client.pull(&mut cx, &change, name, &reference).await?
        } else {
            let bytes = if source.contains("://") {
                client.fetch_program(&mut cx, &source, 0).await?
            } else {
                read_program(&mut cx, &source).await?
            };
            store_image(&mut cx, &change, name, bytes, None).await?
        };
        report_stored(&mut cx, &image).await;
        Ok(())
    })
}

/// Pulls the image with the name `argument` from its registry, without a login, and stores it under that name.
pub(crate) async fn pull_by_name(
    cx: &mut TaskContext,
    subject: Subject,
    change: &ConfigChange,
    argument: &str,
) -> Result<Image, Failure> {
    let reference = cx
        .with(|kernel, _| ImageReference::resolve(kernel, argument))
        .ok_or(Containers::NO_IMAGE)?;
    let name = super::canonical_name(&reference.name)?;
    let registry = cx.with(|kernel, _| RegistryClient::new(kernel, subject, None))?;
    Box::pin(registry.pull(cx, change, name, &reference)).await
}

impl RegistryClient {
    pub(crate) fn new(
        cx: &KernelContext,
        subject: Subject,
        secret: Option<&RegistrySecret>,
    ) -> Result<Self, Failure> {
        let value = |name| crate::workloads::containers::secrets::value(cx.config.current(), name);
        let mut transport = RegistryTransport::new(subject);

        match secret {
            Some(RegistrySecret::Token(name)) => {
                let line = bearer_header(value(name)?.trim_ascii())
                    .ok_or("the secret is not a token: it has spaces or unprintable characters")?;
                transport.authorization = line;
            }
            Some(RegistrySecret::Login(name)) => {
                let line = basic_auth_header(value(name)?.trim_ascii());
                transport.login = Some(line.ok_or("the secret is not USER:PASSWORD")?);
            }
            None => {}
        }

        Ok(Self {
            subject,
            secret: secret.cloned(),
            transport,
            received: Rc::default(),
            namespace: None,
        })
    }

    /// Makes this the client of the limited user who has `namespace`, if that is not `None`.
    pub(crate) fn limit_to(&mut self, namespace: Option<String>) {
        if namespace.is_some() {
            self.transport.filter = Some(is_public_server);
        }
        self.namespace = namespace;
    }

    /// If the client belongs to a limited user, waits until that user has no other download of this `kind`, such as
    /// `"layer"`, and returns a lock to hold during the download. This keeps one user's slow registry from tying up the
    /// node's HTTP client. For other users, returns `None` at once.
    pub(crate) async fn wait_for_share(
        &self,
        cx: &mut TaskContext,
        kind: &str,
    ) -> Option<NameGuard> {
        let namespace = self.namespace.as_ref()?;
        Some(layers::lock(cx, &format!("{kind} of {namespace}")).await)
    }

    /// Sets the login, `USER:PASSWORD`, for this client's requests. Unlike a `RegistrySecret`, this login is not
    /// recorded with the image, so later downloads of the image's layers cannot use it.
    pub(crate) fn set_login(&mut self, login: &str) {
        self.transport.login = basic_auth_header(login.as_bytes());
    }

    /// Fails if the registry does not accept the login.
    pub(crate) async fn check_login(
        &mut self,
        cx: &mut TaskContext,
        host: &str,
    ) -> Result<(), Failure> {
        let name = format!("{host}/a");
        let parts = split_host(&name).0.and(NameParts::parse(&name));
        let url = registry_url(parts.ok_or("invalid address of a registry")?.host);
        let url = self.choose_scheme(cx, &url).await?;
        self.fetch_document(cx, &url, "").await.map(drop)
    }

    /// Downloads and stores an image, verifying all digests.
    pub(crate) async fn pull(
        mut self,
        cx: &mut TaskContext,
        change: &ConfigChange,
        name: ImageName,
        reference: &ImageReference,
    ) -> Result<Image, Failure> {
        let reference = &self.locate(cx, reference).await?;
        if let Some((image, _)) = self.find_unchanged(cx, reference, &name).await {
            return Ok(image);
        }
        let manifest = self.find(cx, reference).await?;
        let target = self.select(cx, &manifest).await?;
        let user = cx.with(|kernel, _| kernel.charged_user(self.subject));
        self.store(cx, change, name, &manifest, target, user).await
    }

    /// Returns `url`, or the same URL with `http` if its server does not speak TLS. Port 443 always needs TLS.
    async fn choose_scheme(&mut self, cx: &mut TaskContext, url: &str) -> Result<String, Failure> {
        let _share = self.wait_for_share(cx, "document").await;
        if self.transport.speaks_tls(cx, url).await? {
            return Ok(url.into());
        }
        Ok(url.replacen("https", "http", 1))
    }

    /// Returns the reference with the scheme that its registry speaks. The other methods need such a reference.
    pub(crate) async fn locate(
        &mut self,
        cx: &mut TaskContext,
        reference: &ImageReference,
    ) -> Result<ImageReference, Failure> {
        let mut located = reference.clone();
        let base = self.choose_scheme(cx, &reference.base).await;
        located.base = base.map_err(|why| reference.failure(&why))?;
        if located.base != reference.base {
            located.library_base = located
                .library_base
                .map(|it| it.replacen("https", "http", 1));
        }
        Ok(located)
    }

    /// Returns the Linux image `name` with its manifest's digest, if this node has all of it and its tag has not moved.
    /// That takes only a HEAD request, which Docker Hub does not count towards its limit on pulls.
    pub(crate) async fn find_unchanged(
        &mut self,
        cx: &mut TaskContext,
        reference: &ImageReference,
        name: &str,
    ) -> Option<(Image, String)> {
        let (image, manifest) = cx.with(|cx, _| {
            let image = super::find(cx.config.current(), name)?;
            let resource = &DecodedImage::get(cx.config.current(), name)?.resource;
            // A pull records its secret with the image.
            let has_secret = self.secret.is_some() || resource.secret.is_some();
            let is_complete = !has_secret && has_layers(cx, &image.digest);
            is_complete.then_some((image, resource.manifest.clone()?))
        })?;

        let url = format!("{}/manifests/{}", reference.base, reference.version);
        let _share = self.wait_for_share(cx, "document").await;
        let digest = self.transport.head(cx, &url, &accept_manifests()).await;
        Some((
            image,
            digest.filter(|it| *it == format!("sha256:{manifest}"))?,
        ))
    }

    pub(crate) async fn find(
        &mut self,
        cx: &mut TaskContext,
        reference: &ImageReference,
    ) -> Result<RemoteManifest, Failure> {
        let mut found = self.manifest(cx, &reference.base, &reference.version).await;
        if matches!(self.transport.refusal, Some(400..=404))
            && let Some(base) = &reference.library_base
        {
            found = self.manifest(cx, base, &reference.version).await;
        }
        found.map_err(|why| reference.failure(&why))
    }

    /// Parses a manifest. Given an index, it first downloads the manifest for WebAssembly, or else for linux/amd64.
    pub(crate) async fn select(
        &mut self,
        cx: &mut TaskContext,
        manifest: &RemoteManifest,
    ) -> Result<ManifestTarget, Failure> {
        let target = parse_manifest(&manifest.bytes)?;
        let ManifestTarget::Manifest(digest) = target else {
            return Ok(target);
        };
        let version = format!("sha256:{}", Hex(&digest));
        let selected = self.manifest(cx, &manifest.base, &version).await?;
        Ok(parse_manifest(&selected.bytes)?)
    }

    pub(crate) async fn store(
        &mut self,
        cx: &mut TaskContext,
        change: &ConfigChange,
        name: ImageName,
        remote: &RemoteManifest,
        target: ManifestTarget,
        user: Option<UserId>,
    ) -> Result<Image, Failure> {
        let manifest = sha256(&[&remote.bytes]);
        match target {
            ManifestTarget::Manifest(_) => Err("nested OCI image indexes are not supported".into()),
            ManifestTarget::Module(blob) => {
                let bytes = self
                    .fetch_program(cx, &blob.url(&remote.base), blob.size as usize)
                    .await?;
                let origin = ProgramOrigin {
                    manifest,
                    digest: blob.digest,
                };
                store_image(cx, change, name, bytes, Some(origin)).await
            }
            ManifestTarget::Linux { config, layers } => {
                let config = self.config(cx, remote, &config).await?;
                if let Some(layer) = program_layer(&config, &layers)? {
                    let bytes = self
                        .fetch_program(cx, &layer.url(&remote.base), layer.size as usize)
                        .await?;
                    self.received.borrow_mut().insert(layer.digest, layer.size);
                    let (digest, program) = extract_program(cx, bytes, layer.digest).await?;
                    let origin = ProgramOrigin { manifest, digest };
                    return store_image(cx, change, name, program, Some(origin)).await;
                }

                let mut linux = LinuxImage::new(&config, layers)?;
                linux.repository.clone_from(&remote.base);
                linux.secret.clone_from(&self.secret);
                let origin = ImageOrigin {
                    registry: self,
                    manifest,
                };
                linux.store(cx, change, name, user, Some(origin)).await
            }
        }
    }

    pub(crate) async fn config(
        &mut self,
        cx: &mut TaskContext,
        manifest: &RemoteManifest,
        config: &Blob,
    ) -> Result<Vec<u8>, Failure> {
        let bytes = self
            .fetch_document(cx, &config.url(&manifest.base), "")
            .await?;
        if sha256(&[&bytes]) != config.digest {
            return Err("the image's configuration does not match its digest".into());
        }
        Ok(bytes)
    }

    async fn manifest(
        &mut self,
        cx: &mut TaskContext,
        base: &str,
        version: &str,
    ) -> Result<RemoteManifest, Failure> {
        let url = format!("{base}/manifests/{version}");
        let bytes = self.fetch_document(cx, &url, &accept_manifests()).await?;
        if parse_digest(version).is_some_and(|digest| digest != sha256(&[&bytes])) {
            return Err("the manifest does not match its digest".into());
        }
        Ok(RemoteManifest {
            base: base.into(),
            bytes,
        })
    }

    /// Downloads a manifest or a configuration.
    async fn fetch_document(
        &mut self,
        cx: &mut TaskContext,
        url: &str,
        accept: &str,
    ) -> Result<Vec<u8>, Failure> {
        let _share = self.wait_for_share(cx, "document").await;
        let bytes = self
            .transport
            .get(cx, url, accept, MANIFEST_BYTES_MAX)
            .await?;
        Ok(bytes.ok_or("the manifest or the configuration is larger than 128 KiB")?)
    }

    /// Downloads a program. `size` is 0 if it is unknown.
    async fn fetch_program(
        &mut self,
        cx: &mut TaskContext,
        url: &str,
        size: usize,
    ) -> Result<Vec<u8>, Failure> {
        let mut bytes = Vec::new();
        let bytes_max = cx.with(|kernel, _| Containers::program_bytes_max(kernel));
        if size > bytes_max {
            return Err(Containers::TOO_LARGE.into());
        }
        let append = async |_: &mut TaskContext, chunk: &[u8]| {
            append_chunk(&mut bytes, chunk.into(), size, bytes_max).map_err(|error| match error {
                FileError::TooLarge(_) => Containers::TOO_LARGE.into(),
                error => Failure::from(error),
            })
        };
        let _share = self.wait_for_share(cx, "layer").await;
        self.transport.stream(cx, url, append).await?;
        Ok(bytes)
    }
}

fn accept_manifests() -> String {
    format!("Accept: {MANIFEST_MEDIA_TYPE}, {INDEX_MEDIA_TYPE}, {DOCKER_MEDIA_TYPES}\r\n")
}

/// Serves the content at `PATH`, the part of an OCI distribution URL that follows `/v2/`.
fn serve(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    let path = String::from(call.text(0).unwrap_or_default());
    command_task(async move |mut cx| {
        let bytes = content(&mut cx, &path).await?;
        cx.print_line(format_args!("/v2/{path} has {} bytes", bytes.len()));
        cx.with(|kernel, _| kernel.get_mut::<Containers>().served.push((path, bytes)));
        Ok(())
    })
}

async fn content(cx: &mut TaskContext, path: &str) -> Result<Vec<u8>, Failure> {
    let unknown =
        || Failure::with_verdict(Verdict::Unknown, format_args!("{}", Containers::NO_IMAGE));
    if let Some((name, tag)) = path.rsplit_once("/manifests/") {
        let name = format!("{name}:{tag}");
        let manifest = cx.with(|kernel, _| {
            let digest = super::find(kernel.config.current(), &name)?.digest;
            Some(manifest_of(
                &digest,
                kernel.get::<Containers>().programs.size(&digest)?,
            ))
        });
        return Ok(manifest.ok_or_else(unknown)?.into());
    }
    let (_, digest) = path.rsplit_once("/blobs/").ok_or_else(unknown)?;
    let digest = parse_digest(digest).ok_or_else(unknown)?;
    if cx.with(|kernel, _| Containers::stored_programs(kernel).contains(&digest)) {
        Containers::load_program(cx, &digest).await
    } else if digest == sha256(&[EMPTY_CONFIG]) {
        Ok(EMPTY_CONFIG.into())
    } else {
        Err(unknown())
    }
}

/// An image reference such as `registry.example:5000/team/hello:1`, optionally with `@sha256:...`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ImageReference {
    /// The repository's URL.
    pub base: String,
    /// A second URL, with `library/` before the image's name, which is tried if the registry refuses `base`. It is set
    /// only if `is_mirrored`, because a mirror of Docker Hub may keep official images such as `nginx` under `library/`.
    library_base: Option<String>,
    pub name: ImageName,
    /// A tag, or the digest of a manifest.
    version: String,
    /// Whether the name has no host, and the default registry is not Docker Hub.
    pub is_mirrored: bool,
}

/// The object that a manifest or an index refers to.
#[derive(PartialEq, Eq, Debug)]
pub enum ManifestTarget {
    Manifest(Digest),
    Module(Blob),
    Linux { config: Blob, layers: Vec<Blob> },
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Blob {
    pub digest: Digest,
    pub size: u64,
}

impl Blob {
    pub(crate) fn url(&self, repository: &str) -> String {
        format!("{repository}/blobs/sha256:{}", Hex(&self.digest))
    }
}

impl ImageReference {
    /// Parses a reference. A name without a host refers to the default registry.
    pub(crate) fn resolve(cx: &KernelContext, text: &str) -> Option<Self> {
        let name = parse_name(text)?;
        if split_host(&name).0.is_some() {
            return Self::parse(&name);
        }
        let host = cx.config.current().singleton::<DefaultRegistry>().host;
        let mut reference = Self::parse(&format!("{host}/{name}"))?;
        reference.is_mirrored = host != DOCKER_HUB;
        if reference.is_mirrored && !name.contains('/') {
            reference.library_base =
                Self::parse(&format!("{host}/library/{name}")).map(|it| it.base);
        }
        reference.name = name;
        Some(reference)
    }

    fn failure(&self, why: &Failure) -> Failure {
        format!("cannot pull {}: {}", self.name, why.text).into()
    }

    /// Parses a reference that begins with a host.
    pub fn parse(text: &str) -> Option<Self> {
        split_host(text).0?;
        let parts = NameParts::parse(text).filter(|it| it.namespace.is_none())?;
        let is_official = parts.host.is_none() && !parts.path.contains('/');
        let namespace = if is_official { "library/" } else { "" };
        let version = match &parts.digest {
            Some(digest) => format!("sha256:{}", Hex(digest)),
            None => parts.tag.unwrap_or(DEFAULT_TAG).into(),
        };
        Some(Self {
            base: format!("{}{namespace}{}", registry_url(parts.host), parts.path),
            library_base: None,
            name: parse_name(text)?,
            version,
            is_mirrored: false,
        })
    }
}

fn registry_url(host: Option<&str>) -> String {
    format!("https://{}/v2/", host.unwrap_or("registry-1.docker.io"))
}

/// Reads a manifest or an index.
pub fn parse_manifest(bytes: &[u8]) -> Result<ManifestTarget, &'static str> {
    const INVALID: &str = "the registry sent an invalid manifest";
    let manifest = rayos_docker::json::parse(bytes).map_err(|_| INVALID)?;
    let digest = |entry: &Value| {
        entry["digest"]
            .as_str()
            .and_then(parse_digest)
            .ok_or(INVALID)
    };
    let blob = |entry: &Value| {
        let size = entry["size"].as_u64().filter(|it| *it <= BLOB_BYTES_MAX);
        Ok(Blob {
            digest: digest(entry)?,
            size: size.ok_or(INVALID)?,
        })
    };

    if let Some(entries) = manifest["manifests"].as_array() {
        let is_amd64 = |it: &Value| it["architecture"] == "amd64" && it["os"] == "linux";
        let amd64 = entries.iter().filter(|it| is_amd64(&it["platform"]));
        // A container may fail over to any node, so take the oldest level of the instruction set, such as v1 before v3.
        let oldest = amd64.min_by_key(|it| it["platform"]["variant"].as_str());
        let entry = entries
            .iter()
            .find(|it| is_wasm(&it["platform"]))
            .or(oldest);
        return digest(entry.ok_or(NO_PROGRAM)?).map(ManifestTarget::Manifest);
    }

    let layers = manifest["layers"].as_array().ok_or(INVALID)?;
    if let Some(layer) = layers
        .iter()
        .find(|it| LAYERS.iter().any(|kind| it["mediaType"] == *kind))
    {
        return blob(layer).map(ManifestTarget::Module);
    }

    let is_archive = |layer: &Value| {
        let media_type = layer["mediaType"].as_str().unwrap_or_default();
        media_type.contains(".tar")
    };
    if layers.is_empty() || !layers.iter().all(is_archive) {
        return Err(NO_PROGRAM);
    }
    if layers.len() > LAYERS_MAX {
        return Err("the image has more than 128 layers");
    }

    Ok(ManifestTarget::Linux {
        config: blob(&manifest["config"])?,
        layers: layers.iter().map(blob).collect::<Result<_, _>>()?,
    })
}

/// Builds the OCI manifest with which this node offers a program to other nodes. The program, which has this `digest`
/// and `size`, is the manifest's only layer.
pub fn manifest_of(digest: &Digest, size: u64) -> String {
    let entry = |kind: &str, digest: &Digest, size: u64| {
        format!(
            r#"{{"mediaType":"{kind}","digest":"sha256:{}","size":{size}}}"#,
            Hex(digest)
        )
    };
    let kind = LAYERS[0];
    let config = entry(
        "application/vnd.oci.empty.v1+json",
        &sha256(&[EMPTY_CONFIG]),
        EMPTY_CONFIG.len() as u64,
    );
    let layer = entry(kind, digest, size);
    format!(
        r#"{{"schemaVersion":2,"mediaType":"{MANIFEST_MEDIA_TYPE}","artifactType":"{kind}","config":{config},"layers":[{layer}]}}"#
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reference_begins_with_a_host() {
        let base = |text| ImageReference::parse(text).map(|it| it.base);
        assert_eq!(
            base("a.example/b/c:1").as_deref(),
            Some("https://a.example/v2/b/c")
        );
        assert_eq!(base("a:5000/b").as_deref(), Some("https://a:5000/v2/b"));
        assert_eq!(
            base("docker.io/nginx:1.27").as_deref(),
            Some("https://registry-1.docker.io/v2/library/nginx")
        );
        for other in [
            "hello:1",
            "team/hello",
            "./a",
            "http://a/b",
            "a.b/c@sha256:00",
            "a.b/c?d",
        ] {
            assert_eq!(base(other), None, "{other}");
        }
    }

    #[test]
    fn the_layouts_of_wkg_wash_and_wasm_to_oci_are_understood() {
        let digest = [7; 32];
        let size = 9;
        for (config, layer) in [
            ("vnd.wasm.config.v0+json", "wasm"),
            ("vnd.wasm.config.v1+json", "vnd.wasm.content.layer.v1+wasm"),
            (
                "vnd.wasmcloud.actor.archive.config",
                "vnd.module.wasm.content.layer.v1+wasm",
            ),
        ] {
            let text = manifest_of(&digest, size)
                .replace("/wasm", &format!("/{layer}"))
                .replace("vnd.oci.empty.v1+json", config);
            assert_eq!(
                parse_manifest(text.as_bytes()),
                Ok(ManifestTarget::Module(Blob { digest, size }))
            );
        }
    }

    #[test]
    fn an_index_gives_the_variant_that_runs_on_any_processor() {
        let entry = |byte: u8, variant: &str| {
            let platform = format!(r#"{{"os":"linux","architecture":"amd64"{variant}}}"#);
            format!(
                r#"{{"digest":"sha256:{}","platform":{platform}}}"#,
                Hex(&[byte; 32])
            )
        };
        let entries = [
            entry(3, r#","variant":"v3""#),
            entry(1, ""),
            entry(2, r#","variant":"v2""#),
        ];
        let index = format!(r#"{{"manifests":[{}]}}"#, entries.join(","));
        assert_eq!(
            parse_manifest(index.as_bytes()),
            Ok(ManifestTarget::Manifest([1; 32]))
        );
    }

    #[test]
    fn a_broken_manifest_is_an_error() {
        let digest = [7; 32];
        let size = 9;
        let text = manifest_of(&digest, size);
        assert_eq!(
            parse_manifest(text.as_bytes()),
            Ok(ManifestTarget::Module(Blob { digest, size }))
        );
        let deep = "[".repeat(MANIFEST_BYTES_MAX);
        for bad in [
            "",
            "7",
            r#"{"layers":[7]}"#,
            &deep,
            &text.replace(":2,", &format!(":[{}0],", "{},".repeat(1000))),
            &text.replace("sha256", "md5"),
            &text.replace(":9", ":-9"),
        ] {
            assert!(parse_manifest(bad.as_bytes()).is_err(), "{bad}");
        }
    }
}
