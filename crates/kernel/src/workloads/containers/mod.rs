//! Containers: WebAssembly programs that run beside each other.
//!
//! Each has a world of its own. A program runs in slices, as jobs on other cores. Between two slices it is here, and its
//! output and its connections are served. What it can reach is what `wasi::World` holds.
//!
//! Limits: `CONTAINERS_MAX`; a part of the heap for all interpreted programs, and of the other memory for compiled ones.

mod apply;
mod commands;
#[cfg(target_os = "none")]
mod compiler;
pub mod compose;
mod conduct;
mod container;
mod disk_key;
mod docker;
mod footprint;
pub mod handler;
mod image_commands;
mod images;
mod interpreted;
mod links;
mod loader;
pub mod login;
mod logs;
mod memory;
mod meter;
pub mod migration;
#[cfg(target_os = "none")]
mod native;
mod options;
mod outgoing;
mod pipe;
mod pods;
mod ports;
pub mod printed;
mod probe;
mod probe_settings;
mod probing;
pub mod program;
mod pull;
pub mod registry;
mod restraint;
mod rights;
mod scheduled;
mod secrets;
mod sections;
mod service_commands;
mod settings;
#[cfg(target_os = "none")]
mod slices;
mod tenants;
mod turn;
mod volume;
mod volumes;

pub(super) use self::commands::resolve;
pub(super) use self::container::{Container, State as ContainerState};
pub(super) use self::images::{FOLDER as IMAGE_FOLDER, path_of as image_path};
pub(super) use self::options::OPTIONS;
pub use self::registry::MANIFEST;
pub use self::restraint::ProgramUse;
pub use self::secrets::SECRET_BYTES_MAX;
pub(super) use self::settings::{Restart, Settings};

use self::container::{Starter, State};
use self::images::Images;
use self::loader::{Loader, PROGRAM_BYTES_MAX};
use self::memory::{KEPT_BYTES_MAX, LOG, Memory};
use self::program::Program;
use self::secrets::Secrets;
use self::volumes::Volumes;
use crate::subsystem::{Around, Call, Entry};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::digest::Digest;
use rayos_base::failure::Failure;
use rayos_base::time::Instant;
use rayos_tcp::ServicePorts;

limits! {
    /// Containers of a node, whatever their state.
    CONTAINERS_MAX = 128;
}

pub const ENTRY: Entry = Entry {
    commands: &[
        commands::ROWS,
        logs::ROWS,
        image_commands::ROWS,
        pull::ROWS,
        service_commands::ROWS,
        pods::ROWS,
        secrets::ROWS,
        docker::ROWS,
    ],
    limits: &[OWN, images::OWN, volumes::OWN, pods::OWN, secrets::OWN],
    logs: &[LOG],
    ..Entry::of(|around| Box::new(Containers::new(around)))
};

/// The part of the heap that is kept for programs.
const HEAP_OVER_PROGRAMS: u64 = 4;
/// The part of the heap that a volume may take; it counts as memory of programs.
const HEAP_OVER_VOLUME: u64 = 32;
/// Of what is free at the boot, devices and others keep this part.
const FREE_OVER_OTHERS: u64 = 4;

counters! {
    /// What became of containers.
    pub struct Counters: "containers" {
        /// Containers that were started, restarts included.
        started,
        /// Programs that ended with an error.
        failed,
        /// Slices of programs that cores have run.
        slices,
        /// Attempts of probes that failed.
        probes_failed,
        /// Outgoing connections that were not allowed.
        connections_denied,
        /// Containers refused because a limit was reached.
        refused,
        /// HTTP requests that handlers have answered.
        requests_answered,
        /// HTTP requests to handlers that were refused, or whose program failed.
        requests_failed,
    }
}

pub struct Containers {
    all: Vec<Container>,
    images: Images,
    secrets: Secrets,
    leases: Vec<tenants::Lease>,
    /// Programs and secrets that came by HTTP and have no name yet, with the number of their request.
    pub uploads: Vec<(usize, Vec<u8>)>,
    /// Answers of `containers serve` with their paths, until the web server takes them in the same tick.
    pub served: Vec<(String, Vec<u8>)>,
    volumes: Volumes,
    loader: Option<Loader>,
    memory: Memory,
    migration: Option<Box<migration::Migration>>,
    high_water: usize,
    /// Who is the first to run in this tick.
    turn: usize,
    /// Slices are short until then.
    crowded_until: Instant,
    /// Refused because there were `CONTAINERS_MAX`.
    too_many: u64,
    ports: ServicePorts,
    /// For interpreted programs, and for compiled ones.
    memory_bytes: [usize; 2],
    /// Of the memory for compiled ones; above 100 while cold pages are compressed.
    pub(super) overcommit_percent: usize,
    pub restraint: restraint::Restraint,
    counters: Counters,
}

impl Containers {
    fn new(around: &Around) -> Self {
        let memory = around.memory();
        Self {
            all: Vec::new(),
            images: Images::default(),
            secrets: Secrets::default(),
            leases: Vec::new(),
            uploads: Vec::new(),
            served: Vec::new(),
            volumes: Volumes::new((around.memory().heap_bytes / HEAP_OVER_VOLUME) as usize),
            loader: None,
            memory: Memory::default(),
            migration: None,
            high_water: 0,
            turn: 0,
            crowded_until: Instant::ZERO,
            too_many: 0,
            ports: ServicePorts::default(),
            memory_bytes: [
                (memory.heap_bytes / HEAP_OVER_PROGRAMS) as usize,
                (memory.free_bytes - memory.free_bytes / FREE_OVER_OTHERS) as usize,
            ],
            overcommit_percent: 100,
            restraint: restraint::Restraint::default(),
            counters: Counters::default(),
        }
    }

    /// The largest program that is taken: checking one takes some times its size.
    pub fn file_bytes_max(around: &Around) -> usize {
        PROGRAM_BYTES_MAX.min((around.memory().heap_bytes / HEAP_OVER_PROGRAMS / 4) as usize)
    }

    /// The heap that one more program may take. Loaded programs can still grow to their footprints, and other
    /// services allocate meanwhile.
    fn load_budget_bytes(&self, around: &Around) -> usize {
        let loaded = self.all.iter().filter_map(|it| {
            Some((
                it.settings.digest,
                it.program.as_ref()?.footprint().total_bytes(),
            ))
        });
        let loaded: BTreeMap<_, _> = loaded.collect();
        around.spare_bytes().saturating_sub(loaded.values().sum()) / 4 * 3
    }

    const NO_IMAGE: &str = "no image has that name; see containers images";
    const UNKNOWN: &str = "no container has that name; see containers list";

    /// All but the exec probes that run now.
    pub(super) fn listed(&self) -> impl Iterator<Item = &Container> {
        self.all.iter().filter(|it| it.prober.is_none())
    }

    fn find(&mut self, name: &str) -> Result<&mut Container, &'static str> {
        let mut all = self.all.iter_mut().filter(|it| it.prober.is_none());
        let found = all.find(|container| container.settings.name.as_str() == name);
        found.ok_or(Self::UNKNOWN)
    }

    /// The container that a command names first.
    fn seen(&self, call: &Call<'_>) -> Result<&Container, &'static str> {
        let name = call.text(0).unwrap_or_default();
        let found = self.listed().find(|it| it.settings.name == *name);
        found.ok_or(Self::UNKNOWN)
    }

    /// Is everything gone that belonged to its program?
    fn has_ended(&self, name: &str) -> bool {
        let mut all = self
            .all
            .iter()
            .filter(|it| it.settings.name.as_str() == name);
        all.all(|it| !it.state.is_alive() && !it.is_news)
    }

    /// What containers may still take of the memory, with compiled programs or with others.
    fn free_bytes(&self, is_compiled: bool) -> usize {
        let has_such = |it: &Program| it.is_compiled() == is_compiled;
        let alike = |it: &&Container| it.program.as_ref().is_some_and(has_such);
        let taken = self.all.iter().filter(alike).map(|it| it.reserved_bytes);
        // Volumes lie in the heap.
        let (bytes, volumes) = match is_compiled {
            true => (self.memory_bytes[1] * self.overcommit_percent / 100, 0),
            false => (self.memory_bytes[0], self.volumes.reserved_bytes()),
        };
        bytes.saturating_sub(taken.sum::<usize>() + volumes)
    }

    /// Is the name free?
    fn check_name(&self, settings: &Settings) -> Result<(), Failure> {
        let has_name = |it: &Container| it.settings.name == settings.name;
        match self.all.iter().any(has_name) {
            false => Ok(()),
            true => Err(Failure::new(format_args!(
                "a container is already called {}; choose another --name, or remove it",
                settings.name
            ))),
        }
    }

    /// Adds a container, which starts at once if somebody waits for that.
    fn add(
        &mut self,
        now: Instant,
        settings: Settings,
        starter: Option<Starter>,
    ) -> Result<(), Failure> {
        self.check_name(&settings)?;
        self.check_pod(&settings)
            .inspect_err(|_| self.counters.refused += 1)?;
        if self.listed().count() >= CONTAINERS_MAX {
            self.too_many += 1;
            return Err("too many containers; remove one".into());
        }
        let mut container = Container::new(settings, now);
        if starter.is_none() {
            container.state = State::Created;
        }
        (container.is_on_trial, container.starter) = (starter.is_some(), starter);
        self.all.push(container);
        if self.kept_text().len() > KEPT_BYTES_MAX {
            self.all.pop();
            return Err("the disk keeps 64 KiB of settings of containers, and these are too many; remove a container, or use fewer --env".into());
        }
        self.high_water = self.high_water.max(self.listed().count());
        self.memory.is_changed = true;
        Ok(())
    }

    /// Forgets one that does not run.
    fn remove(&mut self, name: &str) -> Result<(), &'static str> {
        if self.find(name)?.state.is_alive() {
            return Err("the container is running; stop it first");
        }
        self.all.retain(|it| it.settings.name.as_str() != name);
        self.memory.is_changed = true;
        Ok(())
    }

    /// Those that run a program of that digest, or would.
    fn users(&self, digest: Digest) -> impl Iterator<Item = &str> {
        let users = self.listed().filter(move |it| it.settings.digest == digest);
        users.map(|it| it.settings.name.as_str())
    }
}
