//! A container's settings: its name, its image and its specification.
//!
//! The `ServiceSpec` says how the container runs, and is the same for all replicas of a service. The other settings say
//! which container this is, and what the node has assigned to it.
//!
//! An `exec` command or an exec probe can be a container too, with the original as its *parent*.

use crate::workloads::containers::images::stem;
use crate::workloads::name::{self, Name};
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::digest::Digest;
use rayos_base::failure::Failure;
use rayos_base::fixed::Text;
use rayos_base::options::{OptionSpec, parse_options};
use rayos_fat::files::FileOwner;
use rayos_planner::state::{Binding, ReplicaId};
use rayos_service_spec::health::Health;
use rayos_service_spec::lifecycle::RestartPolicy;
use rayos_service_spec::options::{CommandLine, OptionSet};
use rayos_service_spec::project::ProjectName;
use rayos_service_spec::runtime::RuntimeKind;
use rayos_service_spec::{ServiceSpec, TextForm, VmSpec};

/// How far a program's memory may grow beyond its initial size by default.
const DEFAULT_GROWTH_BYTES: usize = 4 << 20;

pub(crate) const NAME_OPTION: &[OptionSpec<Name>] = choices! { it, word;
    "--name NAME" "its name; by default that of the image",
        Name::EXPECTED => *it = name::parse(word)?;
};

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ScheduledReplica {
    pub service: Name,
    pub id: ReplicaId,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ContainerSettings {
    pub name: Name,
    /// The image name as the user gave it.
    pub image: String,
    /// The digest of the image. An image name can later be reassigned to another image, but the digest always
    /// identifies the same program.
    pub digest: Digest,
    pub spec: ServiceSpec,
    /// The container that this `exec` or probe container belongs to. Such containers are not persisted.
    pub parent: Option<Name>,
    /// The service and the replica ID, if the cluster has placed this container or its parent. The node does not save
    /// such a container across a reboot, because the cluster may meanwhile have started the replica on another node.
    pub replica: Option<ScheduledReplica>,
    /// The port on the node at which this replica takes requests from the service mesh. The requests are passed to the
    /// container's port `served_port()`.
    pub mesh_port: Option<u16>,
    /// The port on the node at which this replica takes connections from load balancers and from other containers. Each
    /// connection begins with a PROXY header, which names the container port that it is for.
    pub proxy_port: Option<u16>,
    /// Whether the volumes are distributed over the cluster, so that the service can use them on any node.
    pub has_distributed_volumes: bool,
    /// Whether the container keeps its output and its root disk when it exits. This is true for the containers that
    /// Docker clients create, whose services have a `ContainerRecord`. No command-line option sets it.
    pub is_retained: bool,
    /// Whether the container runs a cron job. Its exits get no event in the timeline, because `cron` records the result.
    pub is_job: bool,
    /// Set if this is a virtual machine.
    pub vm: Option<Arc<VmSpec>>,
}

impl ContainerSettings {
    pub fn new(image: &str) -> Self {
        Self {
            name: name_of(image),
            image: image.into(),
            ..Self::default()
        }
    }

    /// Parses and validates the options of `containers run`.
    pub fn parse(image: &str, words: &[&str]) -> Result<Self, Failure> {
        let mut settings = Self::new(image);
        settings.apply(CommandLine::split(words), OptionSet::Bound)?;
        settings.spec.validate()?;
        Ok(settings)
    }

    /// Applies `--name` and the options in `allowed`. The caller validates the result.
    pub(super) fn apply(
        &mut self,
        mut line: CommandLine<'_>,
        allowed: OptionSet,
    ) -> Result<(), Failure> {
        if self.image.starts_with('-') {
            return Err(Failure::malformed(format_args!(
                "the image comes first, then its options"
            )));
        }
        take_options(&mut line, NAME_OPTION, &mut self.name)?;
        self.spec.apply(&line, allowed)
    }

    /// The Compose project that the container belongs to.
    pub const fn project(&self) -> Option<&ProjectName> {
        self.spec.project.as_ref()
    }

    /// The memory limit, or `None` if the container gets the default.
    pub fn memory_bytes(&self) -> Option<usize> {
        self.spec.resources.memory_bytes.map(|it| it as usize)
    }

    /// Returns the ports that the program listens on. A WebAssembly program gets a listening socket for each port, and
    /// their file descriptors are in this order.
    pub fn listening_ports(&self) -> impl Iterator<Item = u16> {
        self.spec.network.listening_ports()
    }

    /// Returns the parent's name for an `exec` or probe container, and the container's own name otherwise.
    pub fn owner(&self) -> &Name {
        self.parent.as_ref().unwrap_or(&self.name)
    }

    /// The service of this container, or of its parent.
    pub fn service(&self) -> &Name {
        self.replica.as_ref().map_or(self.owner(), |it| &it.service)
    }

    /// Whether the container's service is scheduled by the cluster or bound to this node.
    pub const fn binding(&self) -> Binding {
        match self.replica {
            Some(_) => Binding::Cluster,
            None => Binding::Node,
        }
    }

    /// Whether this is a replica that the cluster has placed.
    pub const fn is_scheduled(&self) -> bool {
        self.replica.is_some() && self.parent.is_none()
    }

    /// Returns the settings of the temporary container that runs an `exec` command or an exec probe for this container.
    /// They are a copy of `self` with the given name and arguments, but without ports, probes or restarts.
    pub fn for_exec(&self, name: Name, arguments: Vec<String>) -> Self {
        let mut exec = Self {
            name,
            parent: Some(self.owner().clone()),
            mesh_port: None,
            proxy_port: None,
            ..self.clone()
        };

        let process = &mut exec.spec.process;
        process.arguments = arguments;
        process.is_handler = false;
        process.has_terminal = false;
        process.is_interactive = false;
        process.is_stdin_once = false;

        let network = &mut exec.spec.network;
        network.virtual_network = None;
        network.ports.clear();
        network.exposed.clear();

        exec.spec.health = Health::default();
        exec.spec.lifecycle.restart = RestartPolicy::Never;
        exec
    }

    /// Whether `new` differs only in options that can be changed without replacing the container.
    pub(crate) fn can_become(&self, new: &Self) -> bool {
        let mut changed = self.clone();
        changed.spec.clone_from(&new.spec);
        changed == *new && self.spec.can_become(&new.spec)
    }

    /// Fails if a Linux image has an option that only WebAssembly programs take, or the other way round.
    pub(crate) fn check_image_kind(&self, runtime: RuntimeKind) -> Result<(), Failure> {
        if runtime == RuntimeKind::Linux && self.spec.process.is_handler {
            return Err(Failure::malformed(format_args!(
                "--handler is for WebAssembly modules"
            )));
        }
        if runtime != RuntimeKind::Linux
            && let Some(feature) = self.spec.linux_only_feature()
        {
            return Err(Failure::malformed(format_args!(
                "{feature} is for Linux images"
            )));
        }
        Ok(())
    }

    /// Keeps `author`, the user who defines the container, from reading forbidden files through a volume.
    ///
    /// A new volume is filled from the directory of the same name on the node's FAT partition. This function turns that
    /// import off for each volume whose directory `author` may not read. An import stays on if `previous`, the settings
    /// that are being replaced, already had it.
    pub(crate) fn restrict_imports(&mut self, author: FileOwner, previous: Option<&Self>) {
        let imported = previous
            .into_iter()
            .flat_map(|it| it.spec.mounts.imported_volumes());
        let imported = Vec::from_iter(imported);
        let may_import = |name: &Name| author.may_read(name) || imported.contains(&name);
        for mount in &mut self.spec.mounts.volumes {
            mount.is_noimport |= !may_import(&mount.volume);
        }
    }

    /// Returns the memory limit for a program that needs `min_bytes` to start. Fails if the limit is below `min_bytes`,
    /// or above `free`, the memory that is available.
    ///
    /// Without `--memory`, the limit is `min_bytes` plus `DEFAULT_GROWTH_BYTES`, as far as `free` allows. A larger
    /// `suggested` size raises that limit, but to at most half of `free`.
    pub fn memory_limit(
        &self,
        min_bytes: usize,
        suggested: usize,
        free: usize,
    ) -> Result<usize, String> {
        let limit = match self.memory_bytes() {
            None => min_bytes
                .saturating_add(DEFAULT_GROWTH_BYTES)
                .max(suggested.min(free / 2))
                .min(free.max(min_bytes)),
            Some(bytes) => bytes,
        };
        if limit < min_bytes {
            return Err(format!(
                "the program needs {} KiB of memory to start; raise --memory",
                min_bytes.div_ceil(1 << 10)
            ));
        }
        self.check_free_memory(limit, free)?;
        Ok(limit)
    }

    pub(crate) fn check_free_memory(&self, bytes: usize, free: usize) -> Result<(), String> {
        if bytes > free {
            return Err(format!(
                "not enough memory: {} needs {} MiB, and {} MiB are free for containers; stop one, or give the node more memory",
                self.name,
                bytes.div_ceil(1 << 20),
                free >> 20
            ));
        }
        Ok(())
    }
}

/// Removes from `line` the options that `table` lists, and parses them into `settings`. This is for the options, such
/// as `--name`, that are not part of the `ServiceSpec`. Each option in `table` must take a value.
pub(crate) fn take_options<T>(
    line: &mut CommandLine<'_>,
    table: &[OptionSpec<T>],
    settings: &mut T,
) -> Result<(), Failure> {
    for option in table {
        if let Some(value) = line.take(option.name)? {
            parse_options(&[option.name, value], &[table], settings)?;
        }
    }
    Ok(())
}

/// Returns the descriptions of the options in `set`, for a command's help text and tab completion.
pub(crate) fn option_table(set: OptionSet) -> Vec<OptionSpec<()>> {
    set.options().map(OptionSpec::erased).collect()
}

/// The default container name, derived from the image or file name.
fn name_of(image: &str) -> Name {
    name::parse(stem(image)).unwrap_or_else(|| Text::truncated("container"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_gets_the_memory_that_it_needs_and_some_more() {
        let plain = ContainerSettings::parse("hello:1", &[]).expect("there is nothing wrong");
        assert_eq!(plain.name.as_str(), "hello");
        assert_eq!(plain.memory_limit(1 << 20, 0, 9 << 20), Ok(5 << 20));
        assert_eq!(
            plain.memory_limit(1 << 20, 20 << 20, 30 << 20),
            Ok(15 << 20)
        );
        assert_eq!(plain.memory_limit(1 << 20, 0, 3 << 20), Ok(3 << 20));
        assert!(plain.memory_limit(6 << 20, 0, 5 << 20).is_err());
    }

    #[test]
    fn a_container_needs_a_valid_name_and_specification_and_has_no_placement() {
        let parse = |words: &[&str]| ContainerSettings::parse("a.wasm", words);
        assert_eq!(parse(&["--name", "web"]).unwrap().name.as_str(), "web");
        for words in [["--name", "a b"], ["--health", "/"], ["--node", "1"]] {
            assert!(parse(&words).is_err(), "{words:?}");
        }
    }
}
