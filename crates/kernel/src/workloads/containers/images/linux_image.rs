//! Linux images: what the cluster stores of one, and where a node keeps it.
//!
//! An image exists in three forms. Its program file is an encoded `LinuxImage`: the configuration and the list of
//! layers. The *layers* are stored as they were downloaded. The *snapshot* is the unpacked file system in the node's
//! pool. Each container gets a clone of the snapshot as its root disk.

use super::download::download_layers;
use super::image_name::ImageName;
use super::layers;
use super::pull::{Blob, MANIFEST_BYTES_MAX, RegistryClient, RegistrySecret};
use super::unpack_queue::UnpackShare;
use super::{Image, ImageResource};
use crate::storage::commands::files::is_storage_ready;
use crate::storage::{Storage, bundle};
use crate::subsystem::{ConfigChange, Failure, KernelContext, TaskContext};
use crate::workloads::containers::linux::INIT_TIMEOUT;
use crate::workloads::containers::linux::health::ImageHealthcheck;
use crate::workloads::containers::linux::resources::MEMORY_BYTES_DEFAULT;
use crate::workloads::containers::probe::{ProbeKind, ProbeSettings};
use crate::workloads::containers::{ContainerSettings, Containers};
use crate::workloads::containers::{Lookup, images};
use crate::workloads::support_files;
use crate::workloads::vm::sandbox::{LinuxRuntime, delete_leftovers};
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::num::NonZeroU32;
use rayos_base::digest::{Digest, Hex, sha256};
use rayos_base::sorted::SortedMap;
use rayos_base::subject::UserId;
use rayos_boot::BundledFile;
use rayos_init_protocol::ContainerSpec;
use rayos_service_spec::health::{Health, Probe};
use rayos_volumes::{VolumeName, VolumeOwner};
use serde::{Deserialize, Serialize};

/// The image that holds the Linux kernel and the init for sandboxes.
pub const RUNTIME_IMAGE: &str = "linux-runtime:latest";
pub(crate) const SIGNATURE: &[u8; 8] = b"RAYOCI02";
const VOLUMES_MAX: usize = 15;

#[derive(Clone, Serialize, Deserialize)]
pub struct LinuxImage {
    /// The repository's URL. It is empty for an image from an archive.
    pub repository: String,
    pub secret: Option<RegistrySecret>,
    pub layers: Vec<Blob>,
    pub process: ImageProcess,
    /// The OCI configuration, byte for byte, because its digest is the image's ID.
    pub config: String,
}

/// The registry from which an image is being pulled, and the digest of its manifest there.
pub(crate) struct ImageOrigin<'a> {
    pub registry: &'a RegistryClient,
    pub manifest: Digest,
}

/// The execution parameters of an image's configuration (OCI image specification, config.md).
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ImageProcess {
    entrypoint: Option<Vec<String>>,
    cmd: Option<Vec<String>>,
    env: Option<Vec<String>>,
    user: Option<String>,
    working_dir: Option<String>,
    stop_signal: Option<String>,
    healthcheck: Option<ImageHealthcheck>,
    /// The keys are `PORT`, `PORT/tcp` or `PORT/udp`.
    exposed_ports: Option<SortedMap<String, EmptyObject>>,
}

#[derive(Clone, Serialize, Deserialize)]
struct EmptyObject {}

impl ImageProcess {
    pub fn parse(bytes: &[u8]) -> Result<Self, &'static str> {
        #[derive(Deserialize)]
        struct ImageConfig {
            os: String,
            architecture: String,
            config: Option<ImageProcess>,
        }
        let image: ImageConfig =
            serde_json::from_slice(bytes).map_err(|_| "the image's configuration is invalid")?;
        match (&*image.os, &*image.architecture) {
            ("linux", "amd64") => Ok(image.config.unwrap_or_default()),
            _ => Err("the image is for another platform; a node runs linux/amd64 and WebAssembly"),
        }
    }

    /// Returns the container's health probes. Besides those in `settings`, they include the image's `HEALTHCHECK` and,
    /// for a server, a *port probe*, which passes once the container listens on a TCP port.
    pub(crate) fn probes(&self, settings: &ContainerSettings) -> Vec<ProbeSettings> {
        if settings.parent.is_some() {
            return Vec::new();
        }

        let own = &settings.spec.health;
        let mut probes = ProbeSettings::all(&Health {
            check: self.health_check(own.check.as_ref()),
            ..own.clone()
        });

        let ports = Vec::from_iter(settings.listening_ports());
        let has_udp_ports = settings.spec.network.udp_ports().next().is_some();
        let may_serve_tcp = !has_udp_ports && self.is_likely_server(settings);
        if ports.is_empty() && !may_serve_tcp {
            return probes;
        }

        // Add the port probe even if the container has its own health check, because that check may pass too early. For
        // example, `pg_isready` passes over a Unix socket while the database is still being set up, and accepts no TCP
        // connections yet.
        let has_check = probes.iter().any(|it| it.kind != ProbeKind::Liveness);
        // An optional port probe passes after a timeout even if no port is open. The probe is optional if the container
        // has its own check or declares no ports. It is also optional in a pod, where a server may listen only on
        // loopback, which the probe does not see.
        let is_optional = has_check || ports.is_empty() || settings.spec.placement.pod.is_some();
        probes.push(ProbeSettings::port_probe(ports, is_optional));
        probes
    }

    /// Returns the container's `own` health check, with its unset fields taken from the image's health check.
    fn health_check(&self, own: Option<&Probe>) -> Option<Probe> {
        let of_image = self.healthcheck.as_ref().map(ImageHealthcheck::to_probe);
        match (own, of_image) {
            (Some(own), Some(of_image)) => Some(own.inherit(&of_image)),
            (own, of_image) => own.cloned().or(of_image),
        }
    }

    /// Whether the container probably listens on a TCP port that its image declares with `EXPOSE`. Workers and jobs
    /// often run another command in a server's image, such as `psql` in `postgres`. So this is true only if the
    /// container runs the image's default command, possibly with extra options.
    fn is_likely_server(&self, settings: &ContainerSettings) -> bool {
        let own = &settings.spec.process;
        let command = self.cmd.as_deref().unwrap_or_default();
        let arguments = own.arguments.as_slice();
        let added = arguments.trim_prefix(command);
        let adds_only_options = added.first().is_none_or(|it| it.starts_with('-'));
        let mut ports = self.exposed_ports.iter().flat_map(|it| it.keys());
        own.entrypoint.is_none() && adds_only_options && ports.any(|it| !it.ends_with("/udp"))
    }

    /// Combines the image's parameters with the container's, as Docker does.
    pub(crate) fn into_spec(self, settings: &ContainerSettings) -> ContainerSpec {
        let own = &settings.spec.process;
        let (mut arguments, command) = match &own.entrypoint {
            Some(entrypoint) => (entrypoint.clone(), None),
            None => (self.entrypoint.unwrap_or_default(), self.cmd),
        };
        if own.arguments.is_empty() {
            arguments.extend(command.unwrap_or_default());
        } else {
            arguments.extend_from_slice(&own.arguments);
        }

        // If a service has volumes, its containers (replicas) get the service's name as host name: `queue`, not
        // `queue-7`. A failover changes the replica's name, and programs such as RabbitMQ would then not find their
        // data, which they store under the host name.
        let name = match &settings.replica {
            Some(replica) if !settings.spec.mounts.volumes.is_empty() => replica.service.as_str(),
            _ => settings.name.as_str(),
        };

        let hostname = settings.spec.network.hostname.as_deref();
        let stop_signal = own.stop_signal.clone().or(self.stop_signal);
        ContainerSpec {
            hostname: hostname.unwrap_or(name).into(),
            arguments,
            environment: self.env.unwrap_or_default(),
            user: own.user.clone().or(self.user).unwrap_or_default(),
            working_directory: own
                .working_directory
                .clone()
                .or(self.working_dir)
                .unwrap_or_default(),
            stop_signal: stop_signal.unwrap_or_default(),
            options: settings.spec.linux_options(),
            ..ContainerSpec::default()
        }
    }
}

/// Returns up to `VOLUMES_MAX` paths that an image's configuration declares as volumes.
fn declared_volumes(config: &[u8]) -> Vec<String> {
    const PATH_BYTES_MAX: usize = 128;
    let config: serde_json::Value = serde_json::from_slice(config).unwrap_or_default();
    let paths = config["config"]["Volumes"]
        .as_object()
        .into_iter()
        .flat_map(|it| it.keys());
    let plain = paths.filter(|path| {
        path.len() <= PATH_BYTES_MAX && path.bytes().all(|byte| byte.is_ascii_graphic())
    });
    plain.take(VOLUMES_MAX).cloned().collect()
}

/// The name of the snapshot that holds the files of the image with this digest.
pub fn snapshot_of(digest: &Digest) -> VolumeName {
    VolumeName::format(format_args!("image.{}", Hex(&digest[..13])))
}

/// Deletes the snapshots of images that this node no longer has.
pub async fn delete_unused_snapshots(cx: &mut TaskContext) {
    let mut unused = Vec::new();
    cx.with(|cx, _| {
        let programs = &cx.get::<Containers>().programs;
        let used = Vec::from_iter(programs.stored.keys().map(snapshot_of));
        cx.get::<Storage>()
            .volumes
            .visit_snapshots(VolumeOwner::Containers, &mut |it| {
                if programs.is_listed && !used.contains(it.name) {
                    unused.push(it.name.clone());
                }
            });
    });
    delete_leftovers(cx, &unused).await;
}

/// Returns the cluster's images that this node has unpacked.
pub fn unpacked_images(cx: &KernelContext) -> Vec<Digest> {
    let mut snapshots = Vec::new();
    let volumes = &cx.get::<Storage>().volumes;
    volumes.visit_snapshots(VolumeOwner::Containers, &mut |it| {
        snapshots.push(it.name.clone())
    });
    let needed = cx.get::<Containers>().programs.needed().copied();
    needed
        .filter(|it| snapshots.contains(&snapshot_of(it)))
        .collect()
}

/// The space that an image takes in the pool, if it is unpacked.
pub fn unpacked_bytes(cx: &KernelContext, digest: &Digest) -> Option<u64> {
    let name = snapshot_of(digest);
    let mut bytes = None;
    cx.get::<Storage>()
        .volumes
        .visit_snapshots(VolumeOwner::Containers, &mut |it| {
            if bytes.is_none() && *it.name == name {
                bytes = Some(it.referenced_bytes);
            }
        });
    bytes
}

/// Returns the Linux kernel and the init with which sandboxes boot. They normally come bundled with the RayOS kernel.
/// If this node has no such bundled file, the cluster's image `RUNTIME_IMAGE` is used, and is first created if it does
/// not exist.
pub(crate) async fn runtime(cx: &mut TaskContext) -> Result<LinuxRuntime, Failure> {
    cx.poll_each_tick(|cx| (!bundle::is_pending(cx)).then_some(()))
        .await;
    if let Some(digest) = cx.with(|cx, _| bundle::trusted_digest(cx, BundledFile::LinuxRuntime)) {
        return Ok(LinuxRuntime {
            digest,
            image_path: None,
        });
    }

    let _lock = layers::lock(cx, RUNTIME_IMAGE).await;
    let image = match cx.with(|cx, _| images::find(cx.config.current(), RUNTIME_IMAGE)) {
        Some(image) => image,
        None => {
            let bytes = support_files::read(cx, images::stem(RUNTIME_IMAGE)).await?;
            let change = ConfigChange::by_kernel("containers pull");
            let name = images::canonical_name(RUNTIME_IMAGE)?;
            images::store_image(cx, &change, name, bytes, None).await?
        }
    };

    let deadline = cx.with(|cx, _| cx.now() + INIT_TIMEOUT);
    let has_arrived = |cx: &KernelContext| cx.get::<Containers>().programs.contains(&image.digest);
    cx.poll_each_tick(|cx| (has_arrived(cx) || cx.now() >= deadline).then_some(()))
        .await;
    if !cx.with(|cx, _| has_arrived(cx)) {
        return Err("the image linux-runtime has not reached this node; pull it".into());
    }
    Ok(LinuxRuntime {
        digest: image.digest,
        image_path: Some(images::path_of(&image.digest)),
    })
}

impl LinuxImage {
    pub const FILE_BYTES_MAX: u64 = MANIFEST_BYTES_MAX as u64;

    /// Describes an image, without a repository to download its layers from.
    pub(crate) fn new(config: &[u8], layers: Vec<Blob>) -> Result<Self, Failure> {
        // Reject a configuration that exceeds the limits of the Docker API's JSON parser, because listing images later
        // parses the configuration with that parser.
        rayos_docker::json::parse(config)
            .map_err(|_| "the image's configuration is invalid or too large")?;
        Ok(Self {
            repository: String::new(),
            secret: None,
            layers,
            process: ImageProcess::parse(config)?,
            config: str::from_utf8(config)?.into(),
        })
    }

    pub(crate) fn id(&self) -> Digest {
        sha256(&[self.config.as_bytes()])
    }

    pub fn decode(file: &[u8]) -> Option<Self> {
        postcard::from_bytes(file.strip_prefix(SIGNATURE)?).ok()
    }

    pub fn encode(&self) -> Vec<u8> {
        [&SIGNATURE[..], &postcard::to_vec(self).unwrap_or_default()].concat()
    }

    pub fn digest(&self) -> Digest {
        sha256(&[&self.encode()])
    }

    /// Downloads the layers if there is an `origin`, unpacks the image if this node can run it, and stores it under
    /// `name`.
    pub(crate) async fn store(
        &self,
        cx: &mut TaskContext,
        change: &ConfigChange,
        name: ImageName,
        user: Option<UserId>,
        origin: Option<ImageOrigin<'_>>,
    ) -> Result<Image, Failure> {
        let file = self.encode();
        if file.len() as u64 > Self::FILE_BYTES_MAX {
            return Err("the image's configuration is too large".into());
        }
        let _pins = Vec::from_iter(self.layers.iter().map(|it| layers::pin(cx, it)));
        cx.wait_until(is_storage_ready).await;
        let share = UnpackShare::Pull(user);
        if let Some(origin) = &origin {
            download_layers(cx, origin.registry, &name, self, &share).await?;
        }
        // A node that cannot run the image can still pull it for the others.
        if cx.with(|cx, _| cx.machine.check_virtualization()).is_ok() {
            Box::pin(self.unpack(cx, &name, share)).await?;
        }
        let resource = self.resource(origin.map(|it| it.manifest));
        let digest = self.digest();
        images::commit_image(cx, change, Image { name, digest }, &file, resource).await
    }

    pub(crate) fn resource(&self, manifest: Option<Digest>) -> ImageResource {
        let secret = self.secret.as_ref().map(|it| it.name().into());
        ImageResource {
            memory_mib: NonZeroU32::new((MEMORY_BYTES_DEFAULT >> 20) as u32),
            has_layers: true,
            volumes: declared_volumes(self.config.as_bytes()),
            secret,
            manifest: manifest.map(|it| format!("{}", Hex(&it))),
            id: Some(format!("{}", Hex(&self.id()))),
            ..ImageResource::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workloads::containers::ScheduledReplica;
    use crate::workloads::name::Name;
    use rayos_service_spec::TextForm;

    fn parse(config: &str, options: &str) -> (ImageProcess, ContainerSettings) {
        let process: ImageProcess = serde_json::from_str(config).unwrap();
        let stored = postcard::to_vec(&process).unwrap();
        let process = postcard::from_bytes(&stored).unwrap();
        let options = Vec::from_iter(options.split_whitespace());
        (process, ContainerSettings::parse("a", &options).unwrap())
    }

    fn probes(config: &str, options: &str) -> Vec<ProbeSettings> {
        let (process, settings) = parse(config, options);
        process.probes(&settings)
    }

    #[test]
    fn options_override_the_health_check_of_an_image_field_by_field() {
        let config =
            r#"{"Healthcheck":{"Test":["CMD-SHELL","a, b"],"Interval":2000000000,"Retries":5}}"#;
        for (options, text) in [
            (
                "--health-interval 0s",
                "exec:/bin/sh -c 'a, b',period=2s,failures=5",
            ),
            (
                "--health-retries 1",
                "exec:/bin/sh -c 'a, b',period=2s,failures=1",
            ),
            (
                "--health-interval 1m --health-cmd c,d",
                "exec:'c,d',period=60s,failures=5",
            ),
            ("--no-healthcheck --name b", "none,period=2s,failures=5"),
        ] {
            let (process, settings) = parse(config, options);
            let check = process.health_check(settings.spec.health.check.as_ref());
            assert_eq!(check.unwrap().to_text(), text);
            assert_eq!(
                process.probes(&settings).is_empty(),
                text.starts_with("none")
            );
        }
    }

    #[test]
    fn the_exposed_ports_of_an_image_count_only_for_its_own_command() {
        let config = r#"{"Cmd":["postgres"],"ExposedPorts":{"5432/tcp":{}}}"#;
        for options in ["", "-- -c a", "-- postgres -c a", "--expose 1 -- psql"] {
            assert_eq!(probes(config, options)[0].kind, ProbeKind::Port);
        }
        for options in ["-- psql", "--entrypoint cron", "--port 53/udp"] {
            assert!(probes(config, options).is_empty());
        }
        assert!(probes(&config.replace("tcp", "udp"), "").is_empty());
    }

    #[test]
    fn a_replica_with_a_volume_has_its_service_as_host_name() {
        for (option, hostname) in [("--volume=a:/a", "queue"), ("--env=A=1", "queue-7")] {
            let mut settings = ContainerSettings::parse("a", &["--name=queue-7", option]).unwrap();
            let service = Name::truncated("queue");
            settings.replica = Some(ScheduledReplica { service, id: 7 });
            let spec = ImageProcess::default().into_spec(&settings);
            assert_eq!(spec.hostname, hostname);
        }
    }

    #[test]
    fn arguments_replace_the_command_and_an_entry_point_replaces_both() {
        let config = r#"{"os":"linux","architecture":"amd64","config":{"Entrypoint":["e"],"Cmd":["c"],"Env":null}}"#;
        let arguments = |options: &[&str]| {
            let settings = ContainerSettings::parse("a", options).unwrap();
            ImageProcess::parse(config.as_bytes())
                .unwrap()
                .into_spec(&settings)
                .arguments
        };
        assert_eq!(arguments(&[]), ["e", "c"]);
        assert_eq!(arguments(&["--", "x"]), ["e", "x"]);
        assert_eq!(
            arguments(&["--entrypoint", "sh -c 'a b'"]),
            ["sh", "-c", "a b"]
        );
        assert!(ImageProcess::parse(config.replace("amd64", "arm64").as_bytes()).is_err());
    }
}
