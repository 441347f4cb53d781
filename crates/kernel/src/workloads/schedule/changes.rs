//! `schedule run`, `scale` and other commands that set the desired state.

use super::commands::{NO_SERVICE, SERVICE};
use super::resource::{SchedulerResource, ServiceResource, placement_keys};
use super::state::{
    DESIRED_STATE, Placement, PlacementStrategy, Requirements, Resources, ScheduleState, Service,
    ServiceTemplate,
};
use super::{REPLICAS_MAX, SERVICE_OPTIONS_BYTES_MAX, Scheduler, legacy};
use crate::cluster::kv::{self, Database, TableUpdate};
use crate::storage::Storage;
use crate::storage::commands::files;
use crate::subsystem::*;
use crate::workloads::containers::{
    self, ContainerOptions, ContainerSettings, RestartPolicy, command_task, compose, image_task,
};
use crate::workloads::{name, vm};
use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::failure::{Failure, excerpt};
use rayos_base::membership::parse_node_id;
use rayos_base::options::OptionSpec;
use rayos_base::report::Report;
use rayos_base::subject::Subject;
use rayos_base::time::Duration;
use rayos_base::verdict::Verdict;
use rayos_config::Configuration;

pub(super) const RUN_OPTIONS: Argument = options_of!(run_options());

/// The options of a service of containers.
pub(super) fn run_options() -> Vec<OptionSpec<()>> {
    const LOCAL: [&str; 6] = [
        "--port",
        "--pod",
        "--network",
        "--restart",
        "--project",
        "--project-network",
    ];
    let all = ContainerOptions::All.specs().into_iter();
    let shared = all.filter(|it| !LOCAL.contains(&it.name));
    placement_keys()
        .into_iter()
        .chain(shared.map(OptionSpec::erased))
        .collect()
}

pub(super) const COMMANDS: CommandTable = &[extend_command(
    "schedule",
    actions! {
        "run" [required("IMAGE", ArgumentKind::File), RUN_OPTIONS]
            "create a service, or replace its image and all its options", ADMINISTER_FROM_FILE, mutating(run);
        "vm" [required("NAME", ArgumentKind::Text), options_of!(OPTIONS, vm::settings::OPTIONS)]
            "create or update a service of virtual machines", ADMINISTER_FROM_FILE, mutating(run);
        "apply" [required("FILE", ArgumentKind::File)]
            "create or update the services of a Compose file", ADMINISTER_FROM_FILE, mutating(apply);
        "scale" [SERVICE, required("REPLICAS", ArgumentKind::Number { min: 0, max: REPLICAS_MAX as u64 })]
            "change the number of replicas; 0 stops the service", ADMINISTER, mutating(scale);
        "rollback" [SERVICE] "go back to the version before the last update", ADMINISTER, mutating(rollback);
        "delete" [SERVICE] "delete a service and stop its replicas", ADMINISTER, mutating(remove);
        "policy" [required("STRATEGY", ArgumentKind::Keyword(&PlacementStrategy::NAMES)), optional("PERCENT", ArgumentKind::Number { min: 100, max: 1000 }).named("--cpu-limit")]
            "set how nodes are filled, and how much of their CPU may be reserved", ADMINISTER, mutating(policy);
    },
)];

pub(super) const OPTIONS: &[OptionSpec<ServiceSpec>] = choices! { it, word;
    "--replicas COUNT" "how many copies to keep running",
        "a number" => it.replicas = Some(word.parse::<u16>().ok()?.into());
    "--group NAME" "its placement group",
        "at most 32 letters, digits, - or _" => it.needs.group = name::parse(word)?.to_string();
    "--placement POLICY" "spread, cluster, partition or anti-affinity",
        "spread, cluster, partition or anti-affinity" =>
        it.needs.placement = Placement::parse(word)?;
    "--node NODE" "run only on this node",
        "the number of a node" => it.needs.node = Some(parse_node_id(word).ok()?);
    "--priority NUMBER" "from 0 to 255; higher ones displace lower ones",
        "a number from 0 to 255" => it.needs.priority = word.parse().ok()?;
    "--gpus COUNT" "how many GPUs a replica needs",
        "a number" => it.needs.resources.gpus = word.parse().ok()?;
    "--exclusive" "never run a replica beside its replacement",
        "true or false" => it.needs.is_exclusive = word.parse().ok()?;
};
const DEPLOY_KEYS: &str =
    "replicas, group, placement, node, priority, gpus or exclusive as a key of deploy";
/// Maximum length of a service name. It leaves space for the replica number in a container's name.
const NAME_BYTES_MAX: usize = name::NAME_BYTES_MAX - 11;
/// Default memory size, which is enough for a small Rust program with its 1 MiB stack.
const DEFAULT_MEMORY_BYTES: usize = 2 << 20;
const NO_DISTSTORE: &str = "--volume needs distributed storage; add --node NUMBER for a local volume, or run diststore start on three nodes or more";
const VOLUMES_STAY: &str =
    "a service with a local volume must be pinned to a node; add --node NUMBER";

/// Refreshes and returns this node's view of the state.
pub(super) fn refreshed_state(cx: &mut KernelContext) -> &ScheduleState {
    cx.with(Scheduler::round);
    &cx.get::<Scheduler>().state
}

pub(super) async fn store(cx: &mut TaskContext, request: TableUpdate) -> Result<(), Failure> {
    kv::update(cx, request).await?;
    cx.with(|kernel, _| kernel.with(Scheduler::round));
    Ok(())
}

pub(super) fn store_and_report(request: TableUpdate, done: String) -> CommandResult {
    command_task(async move |mut cx| {
        store(&mut cx, request).await?;
        cx.print_line(format_args!("{done}"));
        Ok(())
    })
}

/// An edit of the configuration, which returns the command's answer.
type ScheduleEdit<'a> =
    dyn FnMut(&mut Configuration, &ScheduleState) -> Result<String, Failure> + 'a;

pub(super) async fn commit(
    cx: &mut TaskContext,
    change: &ConfigChange,
    edit: &mut ScheduleEdit<'_>,
) -> Result<(), Failure> {
    // Wait for the tables, which are behind the configuration while the log is replayed.
    store(cx, TableUpdate::new(DESIRED_STATE)).await?;
    let mut edit = |config: &mut Configuration, kernel: &KernelContext| {
        let Scheduler { reader, state, .. } = kernel.get();
        legacy::import(&reader.table, config)?;
        edit(config, state)
    };
    change.commit(cx, &mut edit).await?;
    cx.with(|kernel, _| kernel.with(Scheduler::round));
    Ok(())
}

fn edit_schedule(
    call: &Call,
    cx: &KernelContext,
    mut edit: Box<ScheduleEdit<'static>>,
) -> CommandResult {
    let change = ConfigChange::by_caller(call, cx);
    command_task(async move |mut cx| commit(&mut cx, &change, &mut *edit).await)
}

fn run(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let options = call.arguments.get(1..).unwrap_or_default();
    let parse = if call.action.name == "vm" {
        ServiceSpec::parse_vm
    } else {
        ServiceSpec::parse
    };
    let services = Vec::from([parse(call.text(0).unwrap_or_default(), options)?]);
    let (subject, change) = (call.subject, ConfigChange::by_caller(call, cx));
    image_task(async move |mut cx| deploy(&mut cx, subject, &change, services).await)
}

fn apply(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let change = ConfigChange::by_caller(call, cx);
    let (subject, path) = (call.subject, String::from(call.text(0).unwrap_or_default()));
    image_task(async move |mut cx| {
        let bytes = files::read_file(&mut cx, &path, compose::FILE_BYTES_MAX).await?;
        apply_text(
            &mut cx,
            subject,
            &change,
            &path,
            &String::from_utf8_lossy(&bytes),
        )
        .await
    })
}

/// Creates or updates the services of a Compose file.
pub(crate) async fn apply_text(
    cx: &mut TaskContext,
    subject: Subject,
    change: &ConfigChange,
    path: &str,
    text: &str,
) -> Result<(), Failure> {
    let services = compose::parse_for_cluster(path, text);
    let services = services
        .map_err(|why| format!("{path}: {why}"))?
        .into_iter();
    let services = services.map(|(settings, deploy)| {
        let name = settings.name.clone();
        ServiceSpec::new(settings, &deploy)
            .map_err(|why| format!("{path}: service {name}: {}", why.text))
    });
    deploy(cx, subject, change, services.collect::<Result<_, _>>()?).await
}

pub(super) async fn deploy(
    cx: &mut TaskContext,
    subject: Subject,
    change: &ConfigChange,
    mut services: Vec<ServiceSpec>,
) -> Result<(), Failure> {
    cx.wait_until(files::is_storage_ready).await;
    cx.with(|kernel, _| kernel.get::<Database>().check_running())?;
    let has_diststore = |kernel: &KernelContext| {
        kernel
            .get::<Storage>()
            .volumes
            .distributed
            .volumes
            .is_some()
    };
    if services.iter().any(ServiceSpec::has_distributed_volumes) {
        // `diststore start` can return before the storage subsystem has the list of volumes.
        let deadline = cx.with(|kernel, _| kernel.now()) + Duration::from_secs(1);
        let check =
            |kernel: &mut KernelContext| has_diststore(kernel).then_some(()).ok_or(NO_DISTSTORE);
        cx.retry(Duration::from_millis(100), deadline, check)
            .await?;
    }
    // Nothing is changed unless all the images are available.
    for ServiceSpec { settings, .. } in services.iter_mut().filter(|it| !it.needs.is_machine()) {
        if let Err(failure) = containers::resolve_image(cx, subject, change, settings).await {
            // A service keeps its program even if the image was removed, or is one that only another node has.
            let known = cx.with(|kernel, _| {
                let rollouts = refreshed_state(kernel).plan.rollouts.values();
                let names = [settings.image.clone(), format!("{}:latest", settings.image)];
                rollouts
                    .flat_map(|it| it.templates())
                    .find(|it| names.contains(&it.image))
                    .cloned()
            });
            let known = known.filter(|_| failure.verdict != Verdict::Forbidden);
            let known = known.ok_or(failure)?;
            (settings.image, settings.digest) = (known.image, known.digest);
        }
    }
    // An exclusive replica stops before its replacement starts, so the service would be down while that is compiled.
    for ServiceSpec { settings, .. } in services.iter().filter(|it| it.needs.is_exclusive) {
        if cx.with(|kernel, _| {
            kernel.boot_view().config.has_compiler()
                && kernel
                    .config
                    .current()
                    .contains::<ServiceResource>(&settings.name)
                && kernel
                    .get::<containers::Containers>()
                    .programs
                    .contains(&settings.digest)
        }) {
            containers::loader::preload(cx, settings.digest).await?;
        }
    }
    commit(cx, change, &mut |config, state| {
        services
            .iter_mut()
            .for_each(|it| it.adopt_image_defaults(config));
        services
            .iter()
            .map(|it| revise(config, state, it))
            .collect()
    })
    .await
}

/// Lists the options that an update drops. Users easily forget that an update replaces all options.
fn dropped_options(old: Option<&Service>, new: &Service) -> String {
    let has =
        |service: &Service, option: &str| service.template.options.iter().any(|it| it == option);
    let options = ContainerOptions::All
        .names()
        .filter(|it| old.is_some_and(|old| has(old, it)) && !has(new, it));
    options
        .map(|option| format!(", without {option}"))
        .collect()
}

/// Creates or updates a service, and returns a line of the answer.
pub(super) fn revise(
    config: &mut Configuration,
    state: &ScheduleState,
    spec: &ServiceSpec,
) -> Result<String, Failure> {
    let (name, template) = (spec.settings.name.as_str(), spec.template(0));
    let (old, known) = (
        config.get::<ServiceResource>(name),
        state.desired.services.get(name),
    );
    let old_spec = old.as_ref().and_then(|it| it.spec(name, config).ok());
    if let Some(old) = &old_spec {
        spec.settings.check_replaces(&old.settings)?;
    }
    // Otherwise the service would come up with a new, empty volume.
    if let Some(old) = old_spec
        && old.needs.node != spec.needs.node
        && let Some(volume) = spec.common_volume(&old)
    {
        return Err(format!(
            "cannot change --node of a service with the volume {volume}; keep it, or use a new volume"
        )
        .into());
    }
    let replicas = spec
        .replicas
        .or(old.as_ref().map(|it| it.replicas))
        .unwrap_or(1);
    let is_same = |it: &ServiceTemplate| it.content() == template.content();
    let is_repeated = known.is_some_and(|it| is_same(&it.template));
    let rolled_back = state
        .plan
        .rollouts
        .get(name)
        .filter(|it| it.rejected.is_some());
    let verb = match &old {
        None => "created",
        Some(_) if !rolled_back.map_or(is_repeated, |it| is_same(&it.target)) => "updating",
        Some(old) if old.replicas != replicas => "scaling",
        Some(_) => "unchanged",
    };
    let service = Service { replicas, template };
    let mut resource = ServiceResource::new(name, &service)?;
    if is_repeated {
        let retry = old.and_then(|it| it.retry);
        resource.retry = rolled_back
            .map(|_| retry.unwrap_or(0).wrapping_add(1))
            .or(retry);
    }
    config.put(name, &resource);
    Ok(format!(
        "{verb} {name}{}\n",
        dropped_options(known, &service)
    ))
}

fn scale(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = String::from(call.text(0).unwrap_or_default());
    let replicas = call.number(1).unwrap_or_default() as usize;
    let edit = move |config: &mut Configuration, _: &ScheduleState| {
        let mut service: ServiceResource = config.get(&name).ok_or(NO_SERVICE)?;
        service.replicas = replicas;
        config.put(&name, &service);
        Ok(format!("scaling {name} to {replicas}"))
    };
    edit_schedule(call, cx, Box::new(edit))
}

fn rollback(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = String::from(call.text(0).unwrap_or_default());
    let edit = move |config: &mut Configuration, state: &ScheduleState| {
        let mut service = state.desired.services.get(&name).ok_or(NO_SERVICE)?.clone();
        let rollout = state.plan.rollouts.get(&name).into_iter();
        let mut earlier = rollout.flat_map(|it| it.stable.iter().chain(&it.previous));
        let template = earlier.find(|it| it.revision != service.template.revision);
        service.template = template
            .ok_or("the service has no earlier version to roll back to")?
            .clone();
        config.put(&name, &ServiceResource::new(&name, &service)?);
        Ok(format!("rolling back {name} to {}", service.template.image))
    };
    edit_schedule(call, cx, Box::new(edit))
}

fn remove(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = String::from(call.text(0).unwrap_or_default());
    let edit = move |config: &mut Configuration, _: &ScheduleState| {
        let existed = config.remove::<ServiceResource>(&name);
        Ok(existed
            .then(|| format!("removed {name}"))
            .ok_or(NO_SERVICE)?)
    };
    edit_schedule(call, cx, Box::new(edit))
}

fn policy(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let (strategy, percent) = (
        call.text(0).and_then(PlacementStrategy::parse),
        call.number(1),
    );
    let set = move |it: &mut SchedulerResource| {
        it.strategy = strategy.unwrap_or(it.strategy);
        it.cpu_percent = percent.unwrap_or(it.cpu_percent);
        Ok(format!(
            "placing by {}, up to {} % of each node's CPU",
            it.strategy, it.cpu_percent
        ))
    };
    edit_schedule(call, cx, Box::new(move |config, _| config.update("", set)))
}

pub(super) fn option_names() -> impl Iterator<Item = &'static str> {
    OPTIONS.iter().map(|it| it.name)
}

/// Returns the key in a Compose file's `deploy` section that corresponds to a scheduler option.
fn deploy_key(option: &str) -> Option<String> {
    option_names()
        .any(|it| it == option)
        .then(|| option[2..].into())
}

/// Whether two virtual machines with these options would conflict.
pub(super) fn has_exclusive_resource(options: &[String]) -> bool {
    options
        .iter()
        .any(|it| it.starts_with("disk=") || it.starts_with("mac="))
}

/// A service as specified by the user.
pub(super) struct ServiceSpec {
    pub settings: ContainerSettings,
    /// The desired number of replicas. `None` keeps the current number.
    pub replicas: Option<usize>,
    pub needs: Requirements,
    /// The options of `vm create`. A virtual machine uses only the name and the image from `settings`.
    machine: Option<Vec<String>>,
    has_default_memory: bool,
    pub is_linux: bool,
}

impl ServiceSpec {
    pub(super) fn parse(image: &str, arguments: &[&str]) -> Result<Self, Failure> {
        let (mut own, mut others) = (Vec::new(), Vec::new());
        let mut arguments = arguments.iter().copied();
        while let Some(argument) = arguments.next() {
            match argument {
                "--" => others.extend([argument].into_iter().chain(&mut arguments)),
                "--exclusive" => own.push(("exclusive".into(), "true".into())),
                _ if let Some(key) = deploy_key(argument) => {
                    own.push((key, arguments.next().unwrap_or_default().into()))
                }
                _ if argument == "-d" => {}
                _ if let Some((option, value)) = argument.split_once('=') => {
                    match deploy_key(option) {
                        Some(key) => own.push((key, value.into())),
                        None => others.push(argument),
                    }
                }
                _ => others.extend([argument].into_iter().chain(arguments.next())),
            }
        }
        let settings = ContainerSettings::new(image, RestartPolicy::Always);
        Self::new(settings.with_options(&others)?, &own)
    }

    pub(super) fn parse_vm(name: &str, arguments: &[&str]) -> Result<Self, Failure> {
        let (of_machine, own): (Vec<&str>, Vec<_>) = arguments
            .iter()
            .partition(|it| it.contains('=') && !it.starts_with('-'));
        let machine = vm::settings::VmSettings::parse(name, &of_machine)?;
        let mut options = own.iter().filter_map(|it| it.split('=').next());
        if let Some(other) = options.find(|it| it.starts_with('-') && deploy_key(it).is_none()) {
            return Err(Failure::malformed(format_args!(
                "{} is not an option of a virtual machine; see help schedule",
                excerpt(other)
            )));
        }
        let mut it = Self::parse("machine", &own)?;
        (
            it.needs.resources.containers,
            it.needs.resources.memory_bytes,
        ) = (0, machine.memory_bytes as u64);
        if !own.iter().any(|argument| argument.starts_with("--group")) {
            it.needs.group = name.into();
        }
        if !machine.volume.is_empty() && it.needs.node.is_none() {
            return Err(Failure::malformed(format_args!("{VOLUMES_STAY}")));
        }
        it.needs.is_exclusive |= has_exclusive_resource(&machine.options);
        (it.settings.name, it.settings.image, it.machine) =
            (machine.name, machine.kernel, Some(machine.options));
        it.validated()
    }

    pub(super) fn new(
        mut settings: ContainerSettings,
        options: &[(String, String)],
    ) -> Result<Self, Failure> {
        let has_default_memory = settings.memory_bytes == 0;
        if has_default_memory {
            settings.memory_bytes = DEFAULT_MEMORY_BYTES;
        }
        let resources = Resources {
            // A whole core is the default and means no limit; it reserves nothing.
            cpu_percent: settings.cpu_percent % 100,
            memory_bytes: settings.memory_bytes as u64,
            containers: 1,
            gpus: 0,
            network_bytes_per_s: settings.network_bytes_per_s.unwrap_or(0),
            // Only volumes use disk space; a container's other files are in memory.
            disk_bytes: settings
                .disk_bytes
                .filter(|_| !settings.volumes.is_empty())
                .unwrap_or(0),
        };
        let needs = Requirements {
            resources,
            group: settings.name.to_string(),
            ..Requirements::default()
        };
        let mut spec = Self {
            settings,
            replicas: None,
            needs,
            machine: None,
            has_default_memory,
            is_linux: false,
        };
        for (option, value) in options {
            spec.set(option, value).map_err(|expected| {
                Failure::malformed(format_args!(
                    "invalid {} \"{}\"; expected {expected}",
                    excerpt(option),
                    excerpt(value)
                ))
            })?;
        }
        spec.needs.is_exclusive |= spec.has_distributed_volumes();
        spec.validated()
    }

    pub(super) const fn has_distributed_volumes(&self) -> bool {
        !self.settings.volumes.is_empty() && self.needs.node.is_none()
    }

    /// Returns a volume that both services name.
    pub(super) fn common_volume(&self, other: &Self) -> Option<&str> {
        let mut names = self.settings.volumes.iter().map(|it| it.0.as_str());
        names.find(|name| {
            other
                .settings
                .volumes
                .iter()
                .any(|it| it.0.as_str() == *name)
        })
    }

    /// Applies the image's default memory limit, and makes a Linux service with volumes exclusive.
    pub(super) fn adopt_image_defaults(&mut self, config: &Configuration) {
        let Some(image) = containers::image_with_digest(config, self.settings.digest) else {
            return;
        };
        self.is_linux = image.is_linux;
        // Only one machine at a time can mount an ext4 file system.
        self.needs.is_exclusive |= image.is_linux && !self.settings.volumes.is_empty();
        if self.has_default_memory
            && let Some(bytes) = image.memory_mib.map(|it| (it.get() as usize) << 20)
        {
            (
                self.settings.memory_bytes,
                self.needs.resources.memory_bytes,
            ) = (bytes, bytes as u64);
        }
    }

    fn set(&mut self, key: &str, value: &str) -> Result<(), &'static str> {
        let choice = OPTIONS.iter().find(|it| it.name[2..] == *key);
        let choice = choice.ok_or(DEPLOY_KEYS)?;
        (choice.set)(self, value).ok_or(choice.expected)
    }

    fn validated(self) -> Result<Self, Failure> {
        let settings = &self.settings;
        let bytes: usize = self.template(0).options.iter().map(String::len).sum();
        let why = if settings.name.len() > NAME_BYTES_MAX || settings.name.contains('_') {
            "invalid service name; use at most 21 letters, digits and -"
        } else if !settings.ports.is_empty() {
            "replicas cannot share a port of the node; use --expose PORT to serve them through the mesh"
        } else if settings.network.is_some() {
            "replicas always use the cluster network; leave out --network"
        } else if settings.pod.is_some() {
            "pods cannot be scheduled; use containers run"
        } else if settings.restart != RestartPolicy::Always {
            "replicas are always restarted; leave out --restart"
        } else if bytes > SERVICE_OPTIONS_BYTES_MAX {
            "the options are longer than 2048 bytes"
        } else {
            return Ok(self);
        };
        Err(Failure::malformed(format_args!("{why}")))
    }

    pub(super) fn template(&self, revision: u32) -> ServiceTemplate {
        ServiceTemplate {
            revision,
            needs: self.needs.clone(),
            image: self.settings.image.clone(),
            digest: self.settings.digest,
            options: self
                .machine
                .clone()
                .unwrap_or_else(|| self.settings.to_arguments()),
            is_served: !self.settings.exposed.is_empty(),
        }
    }
}
