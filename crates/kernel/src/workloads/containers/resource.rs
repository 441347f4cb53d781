//! Containers as resources, and the controller that follows them.
//!
//! A resource says whether the operator wants the container to run. How its program has ended is this node's state.

use super::container::{Container, State};
use super::images::{self, ImageResource};
use super::pull::DefaultRegistry;
use super::secrets::{self, Secret};
use super::settings::{ContainerOptions, ContainerSettings, RestartPolicy};
use super::{ContainerTable, Containers, Lookup};
use crate::subsystem::{Controller, Failure, KernelContext};
use crate::workloads::demand::{Demand, is_uncharged};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::digest::Hex;
use rayos_base::fixed::Text;
use rayos_base::options::OptionSpec;
use rayos_base::sort::IndirectSort;
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_base::time::Instant;
use rayos_config::{Configuration, Kind, OptionMap, Resource, ResourceError, ResourceKey, Schema};
use serde::{Deserialize, Serialize};

pub(super) const CONTROLLER: Controller = Controller {
    kinds: &[
        Schema::of::<ContainerResource>(),
        Schema::of::<ImageResource>(),
        Schema::of::<Secret>(),
        Schema::of::<DefaultRegistry>(),
    ],
    check,
    apply: |config, cx| cx.with(|it: &mut Containers, cx| it.table.reconcile(cx.now(), config)),
};

/// Bounds the time for parsing, which compares repeated options with each other.
const OPTIONS_MAX: usize = 512;
/// Exit reasons share the disk with the configuration, so only this much of them is saved.
const SAVED_REASONS_BYTES: usize = 1024;

/// A container's name, state and exit reason.
pub(super) type SavedRun = [String; 3];

/// What a container or a service runs.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct RunOptions {
    /// `NAME:TAG`, which follows the image of that name, or `NAME:TAG@sha256:DIGEST`.
    pub image: Option<String>,
    pub args: Option<Vec<String>>,
    #[serde(flatten)]
    pub options: OptionMap,
}

/// Returns options that accept any value, so that tables of different types can share an [`OptionMap`].
pub(crate) fn option_keys<T>(tables: &[&[OptionSpec<T>]]) -> Vec<OptionSpec<()>> {
    let options = tables
        .iter()
        .copied()
        .flatten()
        .filter(|it| it.name != "--name");
    Vec::from_iter(options.map(OptionSpec::erased))
}

impl RunOptions {
    /// Describes `settings`, leaving out the defaults, which include the policy `restart`.
    pub(crate) fn new(
        settings: &ContainerSettings,
        restart: RestartPolicy,
    ) -> Result<Self, Failure> {
        let mut words = Vec::new();
        for [option, value] in settings.to_arguments().as_chunks().0 {
            let kib = value
                .strip_suffix('K')
                .and_then(|it| it.parse::<u64>().ok());
            let value = match (option.as_str(), kib) {
                ("--", _) => break,
                ("--name", _) => continue,
                ("--cpu", _) if settings.cpu_percent == 100 => continue,
                ("--restart", _) if settings.restart == restart => continue,
                ("--memory" | "--disk" | "--bandwidth", Some(kib)) if kib % 1024 == 0 => {
                    format!("{}M", kib / 1024)
                }
                _ => value.clone(),
            };
            words.extend([option.clone(), value]);
        }
        let keys = option_keys(ContainerOptions::All.tables());
        Ok(Self {
            image: Some(images::pinned_reference(&settings.image, &settings.digest)),
            args: Some(settings.arguments.clone()).filter(|it| !it.is_empty()),
            options: OptionMap::from_words(&as_strs(&words), &[&keys], &mut ())?,
        })
    }

    /// Returns the options and the program's arguments as they would be typed.
    pub(crate) fn to_words(
        &self,
        name: &str,
        more: &[OptionSpec<()>],
    ) -> Result<Vec<String>, Failure> {
        let mut words = self
            .options
            .to_words(&[&option_keys(ContainerOptions::All.tables()), more])?;
        if words.len() > 2 * OPTIONS_MAX {
            return Err(format!("too many options (at most {OPTIONS_MAX})").into());
        }
        words.extend(["--name", name, "--"].map(String::from));
        words.extend(self.args.iter().flatten().cloned());
        Ok(words)
    }
}

pub(crate) fn as_strs(words: &[String]) -> Vec<&str> {
    words.iter().map(String::as_str).collect()
}

#[derive(Serialize, Deserialize)]
pub(super) struct ContainerResource {
    #[serde(default)]
    pub stopped: bool,
    #[serde(flatten)]
    pub run: RunOptions,
}

impl Resource for ContainerResource {
    const KIND: Kind = Kind::named("container").per_node();
}

impl ContainerResource {
    pub(super) fn new(settings: &ContainerSettings, stopped: bool) -> Result<Self, Failure> {
        RunOptions::new(settings, RestartPolicy::Never).map(|run| Self { stopped, run })
    }

    pub(super) fn settings(
        &self,
        name: &str,
        config: &Configuration,
    ) -> Result<ContainerSettings, Failure> {
        let image =
            images::resolve_reference(config, self.run.image.as_ref().ok_or("missing image")?)?;
        let words = self.run.to_words(name, &[])?;
        let mut settings = ContainerSettings::parse(&image.name, &as_strs(&words))?;
        settings.digest = image.digest;
        Ok(settings)
    }
}

/// Returns the configuration as each node sees it. Node 0 stands for those without resources of their own.
pub(super) fn node_views(config: &Configuration) -> impl Iterator<Item = Configuration> {
    let nodes = SortedSet::from_iter(config.iter().map(|(key, _)| key.node.unwrap_or(0)));
    nodes.into_iter().map(|node| config.for_node(node))
}

/// Returns the containers of all nodes.
pub(super) fn all_containers(config: &Configuration) -> Vec<ContainerSettings> {
    let mut all = Vec::new();
    for view in node_views(config) {
        all.extend(
            view.all::<ContainerResource>()
                .filter_map(|(name, it)| it.settings(name, &view).ok()),
        );
    }
    all
}

/// Removes a resource, and the nodes' own versions of it, which an upgrade leaves behind.
pub(super) fn remove_everywhere(config: &mut Configuration, kind: Kind, name: &str) {
    config.retain(|key| key.kind != kind.name || key.name != name);
}

fn check(config: &Configuration) -> Result<(), ResourceError> {
    images::check(config)?;
    secrets::check(config)?;
    DefaultRegistry::check(config)?;
    let mut table = ContainerTable::default();
    for (name, resource) in config.all::<ContainerResource>() {
        let added = resource
            .settings(name, config)
            .and_then(|it| table.add(Instant::ZERO, it));
        added.map_err(|why| config.error::<ContainerResource>(name, why))?;
    }
    Ok(())
}

impl Containers {
    /// What this node's containers in `config` take of it.
    pub(in crate::workloads) fn demands(
        &self,
        cx: &KernelContext,
        config: &Configuration,
    ) -> SortedMap<ResourceKey, Demand> {
        let images = config.all::<ImageResource>().map(|(_, image)| image);
        let linux_images = images.filter(|image| image.is_linux);
        let linux_digests = SortedSet::from_iter(linux_images.map(|image| image.sha256));
        let mut demands = SortedMap::new();
        for (name, resource) in config.all::<ContainerResource>() {
            let Ok(settings) = resource.settings(name, config) else {
                continue;
            };
            let key = config.key(ContainerResource::KIND, name);
            let container = self.table.get(name);
            let is_linux = linux_digests.contains(&format!("{}", Hex(&settings.digest)));
            // A running container keeps its memory when its limit is lowered.
            let reserved_bytes = container.map_or(0, |it| it.reserved_bytes);
            let bytes = settings.memory_bytes.max(reserved_bytes);
            let mut demand = Demand::of_container(cx, bytes, is_linux);
            demand.ports = settings.ports.len();
            if settings.network.is_some() {
                demand.ports += settings.listening_ports().count();
            }
            let is_off = container.is_some_and(|it| !it.state.is_alive());
            let current = cx.config.current();
            let keeps_limit =
                container.is_some_and(|it| it.settings.memory_bytes == settings.memory_bytes);
            // A user who starts or enlarges an admin's container is charged for it.
            let stays_off =
                config.raw(&key) == current.raw(&key) || (resource.stopped && keeps_limit);
            if is_off && stays_off && is_uncharged(current, &key) {
                demand = Demand::of_container(cx, 0, false);
            }
            demands.insert(key, demand);
        }
        demands
    }
}

impl ContainerTable {
    /// Adds, changes and removes containers. It must be repeated whenever `is_reconcile_due`.
    pub(super) fn reconcile(&mut self, now: Instant, config: &Configuration) -> Vec<ResourceError> {
        let mut errors = Vec::new();
        let mut missing = Vec::new();
        let mut kept = SortedSet::new();
        self.is_reconciling = false;
        self.is_dirty = true;
        for (name, resource) in config.all::<ContainerResource>() {
            match (resource.settings(name, config), self.find(name)) {
                (Ok(settings), Ok(known)) if known.settings.can_become(&settings) => {
                    known.follow(now, settings, resource.stopped);
                    let should_run = !resource.stopped;
                    if known.is_enabled != should_run {
                        self.is_reconciling = true;
                    }
                }
                (Ok(settings), _) => {
                    missing.push((name, settings, resource.stopped));
                    continue;
                }
                (Err(why), _) => errors.push(config.error::<ContainerResource>(name, why)),
            }
            kept.insert(name);
        }
        let outdated = self
            .configured()
            .map(|it| &it.settings.name)
            .filter(|it| !kept.contains(it.as_str()));
        for name in Vec::from_iter(outdated.cloned()) {
            let is_removed = self.maybe_stop_and_remove(now, &name);
            if !is_removed {
                self.is_reconciling = true;
            }
        }
        // New containers may need the names and ports of those that are still stopping.
        if !self.is_reconciling {
            for (name, settings, is_stopped) in missing {
                match self.add(now, settings.clone()) {
                    Ok(container) => container.follow(now, settings, is_stopped),
                    Err(why) => errors.push(config.error::<ContainerResource>(name, why)),
                }
            }
        }
        errors
    }

    pub(super) fn is_reconcile_due(&self) -> bool {
        self.is_reconciling && self.listed().any(|it| it.has_unreported_exit)
    }

    fn configured(&self) -> impl Iterator<Item = &Container> {
        self.all
            .iter()
            .filter(|it| it.settings.parent.is_none() && !it.settings.is_scheduled)
    }

    /// Leaves out waiting containers, which therefore keep waiting after a reboot.
    pub(super) fn saved_runs(&self) -> impl Iterator<Item = SavedRun> {
        let mut room = SAVED_REASONS_BYTES;
        self.configured()
            .filter(|it| !it.is_waiting)
            .map(move |it| {
                let is_kept = !it.state.is_alive() && it.exit_reason.len() <= room;
                let reason = if is_kept { it.exit_reason.as_str() } else { "" };
                room -= reason.len();
                let state = if it.state.is_alive() {
                    State::Running
                } else {
                    it.state
                };
                [it.settings.name.as_str(), state.name(), reason].map(String::from)
            })
    }

    /// Restores order and states after a boot. A container that was running starts, unless its policy is `never`.
    pub(super) fn restore_runs(&mut self, runs: &[SavedRun]) {
        for [name, state, reason] in runs {
            let Some(container) = self.find(name).ok().filter(|it| it.program.is_none()) else {
                continue;
            };
            let (state, reason) = match State::parse(state) {
                Some(state) if !state.is_alive() => (state, reason.as_str()),
                _ if !container.is_enabled => (State::Stopped, "stopped"),
                _ if container.settings.restart != RestartPolicy::Never => continue,
                _ => (State::Stopped, "the node was restarted"),
            };
            container.state = state;
            container.exit_reason = Text::truncated(reason);
        }
        self.all.sort_indirect_by_key(|container| {
            let name = container.settings.name.as_str();
            let position = runs.iter().position(|[saved, ..]| saved == name);
            position.unwrap_or(runs.len())
        });
    }
}

impl Container {
    /// Only a change of `stopped` starts or stops the program, so that a job that has ended does not run again.
    fn follow(&mut self, now: Instant, settings: ContainerSettings, is_stopped: bool) {
        if self.settings != settings {
            self.settings = settings;
            self.apply_bandwidth_limit();
        }
        let should_run = !is_stopped;
        let must_wait = should_run && self.state == State::Stopping;
        if self.is_enabled != should_run && !must_wait {
            self.is_enabled = should_run;
            // Ignore the error, because the container may be in that state already.
            let _ = if is_stopped {
                self.stop(now)
            } else {
                self.start(now, None)
            };
        }
    }
}
