//! `containers`: commands to run and inspect containers.
//!
//! `containers run` creates a bound service, which has one replica, or none while it is stopped.

use super::container::Starter;
use super::images::catalog::find_within_limits;
use super::images::defaults;
use super::images::image_name::parse_name;
use super::images::prefetch::PulledImages;
use super::images::pull::pull_by_name;
use super::images::{self, Image, ImageResource, command_task, stem};
use super::runtime::ProgramError;
use super::service::settings::{ContainerSettings, NAME_OPTION, option_table};
use super::service::{ServiceResource, check_dependencies};
use super::volumes::anonymous;
use super::{Containers, Lookup};
use crate::storage::bundle;
use crate::storage::commands::files;
use crate::subsystem::*;
use crate::workloads::name::Name;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::digest::Hex;
use rayos_base::oneshot::Receiver;
use rayos_base::report::{Report, Value};
use rayos_base::subject::Subject;
use rayos_config::Configuration;
use rayos_fat::files::is_program_file;
use rayos_planner::state::Binding;
use rayos_reconciler::Cleanup;
use rayos_service_spec::network::ipv4_only_warning;
use rayos_service_spec::options::{CommandLine, OptionSet};
use rayos_service_spec::runtime::VolumeFormat;

/// The default memory limit of a container that is created by a user with a quota. It applies if the image has no
/// default of its own, as is the case for a small WebAssembly module. 3 MiB is enough for a small Rust program, whose
/// stack alone takes 1 MiB.
const USER_MEMORY_BYTES: usize = 3 << 20;

const NAME: Argument = required("NAME", ArgumentKind::Text);
const RUN_OPTIONS: Argument = options_of!(NAME_OPTION, option_table(OptionSet::Bound));

pub(super) const COMMANDS: CommandTable = &[command(
    Group::Workloads,
    "containers",
    "run WebAssembly programs and Linux images",
    "IMAGE is a stored image, a .wasm file of ls, or [HOST/]NAME:TAG in a registry. To upload a .wasm file: curl --oauth2-bearer TOKEN -T FILE http://NODE/images/NAME. The program's own arguments follow --. run creates a service that is bound to this node; for the cluster, see help schedule.",
    actions! {
        "list" [] "list containers", READ_ONLY, read_only(list);
        "run" [required("IMAGE", ArgumentKind::File), RUN_OPTIONS]
            "run a program in a new container", ADMINISTER_FROM_FILE, mutating(|call, cx, _| new_container(call, cx, true));
        "create" [required("IMAGE", ArgumentKind::File), RUN_OPTIONS]
            "create a container without starting it", ADMINISTER_FROM_FILE, mutating(|call, cx, _| new_container(call, cx, false));
        "show" [NAME] "show the settings of a container", AUDIT, read_only(inspect);
        "start" [NAME] "start a stopped container", ADMINISTER, mutating(|call, cx, _| Operation::Start.run(call, cx));
        "stop" [NAME] "stop a container", ADMINISTER, mutating(stop);
        "restart" [NAME] "stop a container and start it again", ADMINISTER, mutating(|call, cx, _| Operation::Restart.run(call, cx));
        "pause" [NAME] "pause a container's program", ADMINISTER, mutating(pause);
        "resume" [NAME] "resume a paused program", ADMINISTER, mutating(resume);
        "set" [NAME, options_of!(option_table(OptionSet::Changeable))]
            "change the limits or the restart policy of a container", ADMINISTER, mutating(limit);
        "delete" [flag("--force"), NAME, any_number_of("NAME", ArgumentKind::Text)]
            "delete containers; --force stops them first", ADMINISTER_TO_FILE, mutating(delete);
    },
).with_examples(&["containers run web.wasm --name web --port 8081", "containers logs web --tail 10", "containers delete web --force", "containers secrets create password password.txt"])];

fn list(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let columns = columns![
        name image state engine for_ns busy_ns memory_bytes restarts ports exit_reason
    ];
    let now = cx.now();
    let mut table = report.table("containers", columns);
    let containers = cx.get::<Containers>();

    for container in containers.table.listed() {
        let state = if containers.loader.is_compiling(container) {
            "compiling"
        } else {
            container.shown_state().name()
        };
        let settings = &container.settings;
        let ports = settings.spec.network.ports.iter().map(ToString::to_string);
        let ports = Vec::from_iter(ports).join(" ");
        table.row(cells! {
            settings.name.as_str(),
            settings.image.as_str(),
            state,
            container.program.as_ref().map(|it| it.engine_name()),
            now.since(container.lifecycle.started()),
            container.busy,
            container.memory_bytes,
            container.lifecycle.restarts(),
            ports.as_str(),
            &*container.lifecycle.reason()
        });
    }

    for progress in containers
        .image_progress
        .iter()
        .filter_map(|it| it.upgrade())
    {
        report.continue_text("").line(format_args!("{progress}"));
    }
    Ok(())
}

fn new_container(call: &Call, cx: &KernelContext, is_started: bool) -> CommandResult {
    let subject = call.subject;
    let change = ConfigChange::by_caller(call, cx);
    let (image, arguments) = super::service::docker_syntax::split_image(call.arguments)
        .ok_or("missing IMAGE; most options take a value")?;
    let mut settings = ContainerSettings::parse(image, &arguments)?;

    images::image_task(async move |mut cx| {
        cx.wait_until(files::is_storage_ready).await;
        cx.with(|kernel, _| kernel.get::<Containers>().table.check_name(&settings))?;

        resolve_image(&mut cx, subject, &change, &mut settings).await?;
        let image = defaults::read(&mut cx, settings.digest).await?;
        let paths = anonymous::unmounted_paths(&image, &settings);
        anonymous::warn(&mut cx, &settings, &paths);
        if let Some(warning) = ipv4_only_warning(settings.spec.network.udp_ports()) {
            cx.print_line(format_args!("warning: {warning}"));
        }
        wait_for_program(&mut cx, &settings).await;

        let name = &settings.name;
        cx.with(|kernel, _| check_dependencies(kernel.config.current(), Binding::Node, &settings))?;
        let resource = ServiceResource::of_container(&settings, if is_started { 1 } else { 0 });
        let put = |config: &mut Configuration| resource.put(config, Binding::Node, name);

        if !is_started || !settings.spec.lifecycle.dependencies.is_empty() {
            cx.with(|kernel, _| {
                let table = &kernel.get::<Containers>().table;
                table.check_name(&settings).and(table.check_pod(&settings))
            })?;
            edit(&mut cx, &change, &put).await?;
            return confirm(&mut cx, &change, &format!("created {name}")).await;
        }

        // Normally the reconciler adds the container once its service exists. This command must report whether the
        // start succeeds, so it adds and starts the container itself. The service is added in the same pass of the
        // control loop, so the reconciler finds a container that matches the service, and keeps it.
        let started = run_container(&mut cx, settings.clone())?;
        let result = match edit(&mut cx, &change, &put).await {
            Ok(()) => wait_for_start(&mut cx, started).await,
            failed => failed,
        };
        if result.is_err() {
            let _ = discard_container(&mut cx, &change, name).await;
            return result;
        }

        confirm(&mut cx, &change, &format!("started {name}")).await
    })
}

/// Waits for the file of the container's program, which may still be on its way from another node.
pub(crate) async fn wait_for_program(cx: &mut TaskContext, settings: &ContainerSettings) {
    cx.wait_until(|it| it.get::<Containers>().programs.contains(&settings.digest))
        .await;
}

/// Returns a copy of `change` that is marked as affecting only this node. Committing such a change does not wait for
/// the cluster, so it works without a quorum.
fn local(change: &ConfigChange) -> ConfigChange {
    let mut change = change.clone();
    change.is_local = true;
    change
}

/// Changes this node's bound services: applies `edit` to the configuration without a quorum, and prints nothing.
async fn edit(
    cx: &mut TaskContext,
    change: &ConfigChange,
    edit: &dyn Fn(&mut Configuration),
) -> Result<(), Failure> {
    let mut silent = |config: &mut Configuration, _: &KernelContext| {
        edit(config);
        Ok(String::new())
    };
    Ok(local(change).commit(cx, &mut silent).await?)
}

/// Saves the states of the containers to disk, and then prints `answer`. The states are saved together with the
/// configuration. So this function increments the configuration's generation (its change counter) to force a save.
pub(crate) async fn confirm(
    cx: &mut TaskContext,
    change: &ConfigChange,
    answer: &str,
) -> Result<(), Failure> {
    cx.with(|kernel, _| kernel.config.generation += 1);
    Ok(local(change)
        .commit(cx, &mut |_, _| Ok(answer.into()))
        .await?)
}

/// Sets the replica count, 0 or 1, of the container's service, if that service is bound to this node.
async fn scale(
    cx: &mut TaskContext,
    change: &ConfigChange,
    name: &str,
    replicas: usize,
) -> Result<(), Failure> {
    edit(cx, change, &|config| {
        ServiceResource::scale(config, Binding::Node, name, replicas);
    })
    .await
}

/// Looks up or imports the image that `settings` names, and stores its canonical name and digest in `settings`.
pub(crate) async fn resolve_image(
    cx: &mut TaskContext,
    subject: Subject,
    change: &ConfigChange,
    settings: &mut ContainerSettings,
) -> Result<(), Failure> {
    let pulled = PulledImages::default();
    let image = image_of(
        cx,
        subject,
        change,
        &settings.image,
        &settings.name,
        &pulled,
    )
    .await?;
    settings.image = image.name.as_str().into();
    settings.digest = image.digest;
    limit_to_author(cx, subject, change, settings).await
}

/// Adjusts `settings` to the rights of `subject`, the user who creates the container. The image in `settings` must
/// already be resolved to a digest.
///
/// A new volume can be filled from the node's directory of the same name. That is turned off if the user may not read
/// the directory. Also, if the user is charged for the container and has set no memory limit, it gets a default limit.
pub(crate) async fn limit_to_author(
    cx: &mut TaskContext,
    subject: Subject,
    change: &ConfigChange,
    settings: &mut ContainerSettings,
) -> Result<(), Failure> {
    let author = cx.with(|kernel, _| files::owner_for(kernel, subject));
    settings.restrict_imports(author, None);
    if settings.memory_bytes().is_some() || !change.has_quota {
        return Ok(());
    }

    let image = defaults::read(cx, settings.digest).await?;
    if !image.runtime().features().has_elastic_memory || change.has_linux_quota() {
        let bytes = cx.with(|kernel, _| default_memory_of_user(kernel, &image));
        settings.spec.resources.memory_bytes = Some(bytes as u64);
    }
    Ok(())
}

/// Returns the default memory limit of a container that is created by a user with a quota. The limit is charged to the
/// user's quota before the program is loaded, so it cannot be derived from the loaded program.
fn default_memory_of_user(cx: &KernelContext, image: &ImageResource) -> usize {
    let is_compiled = image.runtime().features().has_sandbox || bundle::has_compiler(cx);
    // Read the node's fixed memory budget. `Containers::budget_bytes` would not do, because its result changes as
    // volumes are opened, and the same Compose file must always give the same limit.
    let memory = &cx.get::<Containers>().memory;
    let budget = if is_compiled {
        memory.compiled_bytes
    } else {
        memory.interpreted_bytes
    };
    let of_image = image.memory_mib.map(|mib| (mib.get() as usize) << 20);
    of_image.unwrap_or(USER_MEMORY_BYTES).min(budget / 2)
}

/// Finds an image by name, or creates it from a file or a registry artefact.
pub(crate) async fn image_of(
    cx: &mut TaskContext,
    subject: Subject,
    change: &ConfigChange,
    argument: &str,
    container: &Name,
    pulled: &PulledImages,
) -> Result<Image, Failure> {
    // The image name `linux-runtime` is reserved for the Linux kernel and init process that run all Linux containers. A
    // new image is stored under a name that comes from `argument` or `container`. Refuse the reserved name in both, so
    // that a Compose file cannot replace the runtime as a side effect.
    if images::is_runtime(argument) || images::is_runtime(container) {
        return Err(images::RUNTIME_RESERVED.into());
    }

    if let Some(image) = cx.with(|kernel, _| find_within_limits(kernel, subject, argument))? {
        return Ok(image);
    }
    if let Some(result) = pulled.get(argument) {
        return result;
    }
    let known = cx.with(|kernel, _| images::find(kernel.config.current(), argument));
    if let Some(image) = known {
        return Ok(image);
    }
    if !is_program_file(argument) {
        return pull_by_name(cx, subject, change, argument).await;
    }

    let bytes = images::read_program(cx, argument).await?;
    let name = parse_name(stem(argument)).or_else(|| parse_name(container));
    images::store_image(cx, change, name.ok_or(Containers::NO_IMAGE)?, bytes, None).await
}

/// Runs a program in a new container, which is discarded if it cannot start.
pub(super) fn run_container(
    cx: &mut TaskContext,
    settings: ContainerSettings,
) -> Result<Receiver<Result<(), ProgramError>>, Failure> {
    cx.start_request(|kernel, reply| {
        let now = kernel.now();
        let Containers {
            table, counters, ..
        } = kernel.get_mut();
        let added = table.add(now, settings);
        if added.is_err() {
            counters.refused += 1;
        }
        let container = added?;
        container
            .start_for(Starter::Run(reply))
            .map_err(Failure::from)
    })
}

fn inspect(call: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let container = cx.get::<Containers>().table.named_by(call)?;
    let settings = &container.settings;
    let digest = Hex(&settings.digest);
    let mut fields = report.fields("container");
    fields
        .text("name", &settings.name)
        .text("state", container.shown_state().name())
        .text("exit_reason", &container.lifecycle.reason())
        .text("image", &settings.image)
        .value("sha256", Value::Format(format_args!("{digest}")));

    let limit_bytes = if container.features().has_elastic_memory {
        settings.memory_bytes().unwrap_or(0)
    } else {
        container.reserved_bytes
    };
    let cpu_limit = match settings.spec.resources.cpu_percent() {
        Some(percent) => format!("{percent}%"),
        None => "none".into(),
    };
    match limit_bytes {
        0 => fields.unknown("memory_limit_bytes"),
        bytes => fields.value("memory_limit_bytes", bytes),
    };

    fields
        .text("cpu_limit", &cpu_limit)
        .value(
            "restart",
            Value::Format(format_args!("{}", settings.spec.lifecycle.restart)),
        )
        .value("restarts", container.lifecycle.restarts())
        .value(
            "tenant",
            Some(container.tenant().index()).filter(|it| *it > 0),
        );

    let mut table = report.table("options", columns![option value]);
    table.row(cells! { "--name", settings.name.as_str() });
    for (option, value) in settings.spec.list_options() {
        table.row(cells! { option, value.as_str() });
    }
    Ok(())
}

fn delete(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let names = Vec::from_iter(call.arguments[1..].iter().copied().map(String::from));
    for name in &names {
        cx.get_mut::<Containers>().table.find(name)?;
    }
    let is_forced = call.text(0).is_some();
    if is_forced {
        Operation::StopAndRemove.run_on(call, cx, names)
    } else {
        Operation::Remove.run_on(call, cx, names)
    }
}

/// A change to a container's life cycle.
#[derive(Clone, Copy)]
pub(super) enum Operation {
    Start,
    Stop,
    Restart,
    Remove,
    StopAndRemove,
}

impl Operation {
    fn run(self, call: &Call, cx: &KernelContext) -> CommandResult {
        self.run_on(
            call,
            cx,
            Vec::from([call.text(0).unwrap_or_default().into()]),
        )
    }

    /// Applies the operation to each container in turn, and stops at the first failure.
    pub(super) fn run_on(
        self,
        call: &Call,
        cx: &KernelContext,
        names: Vec<String>,
    ) -> CommandResult {
        let change = ConfigChange::by_caller(call, cx);
        command_task(async move |mut cx| {
            for name in &names {
                if matches!(self, Self::Stop) {
                    scale(&mut cx, &change, name, 0).await?;
                }
                if matches!(self, Self::Stop | Self::Restart | Self::StopAndRemove) {
                    stop_container(&mut cx, name).await;
                }

                let (result, verb) = match self {
                    Self::Start => (start_container(&mut cx, &change, name).await, "started"),
                    Self::Restart => (start_container(&mut cx, &change, name).await, "restarted"),
                    Self::Stop => (Ok(()), "stopped"),
                    Self::Remove | Self::StopAndRemove => {
                        cx.with(|kernel, _| kernel.get_mut::<Containers>().table.remove(name))?;
                        (discard_container(&mut cx, &change, name).await, "removed")
                    }
                };

                result?;
                confirm(&mut cx, &change, &format!("{verb} {name}")).await?;
            }
            Ok(())
        })
    }
}

/// Starts an existing container.
pub(super) async fn start_container(
    cx: &mut TaskContext,
    change: &ConfigChange,
    name: &str,
) -> Result<(), Failure> {
    let started = cx.start_request(|kernel, reply| {
        let table = &mut kernel.get_mut::<Containers>().table;
        table.is_dirty = true;
        table.find(name)?.start_for(Starter::Start(reply))
    })?;
    scale(cx, change, name, 1).await?;
    wait_for_start(cx, started).await
}

/// Waits until the container has started, or has failed to start. The time spent on compiling its program, mounting its
/// volumes and booting its sandbox does not count towards the command's timeout.
pub(super) async fn wait_for_start(
    cx: &mut TaskContext,
    started: Receiver<Result<(), ProgramError>>,
) -> Result<(), Failure> {
    Ok(cx.poll_each_tick(|_| started.try_recv()).await??)
}

fn stop(call: &Call, kernel: &mut KernelContext, _: &mut Report) -> CommandResult {
    let now = kernel.now();
    let container = container(call, kernel)?;
    container.stop(now)?;
    Operation::Stop.run(call, kernel)
}

/// Stops a container if it runs.
pub(super) async fn stop_container(cx: &mut TaskContext, name: &str) {
    cx.with(|kernel, _| {
        let now = kernel.now();
        // Ignore the error, because the container may have ended already.
        if let Ok(container) = kernel.get_mut::<Containers>().table.find(name) {
            let _ = container.stop(now);
        }
    });
    wait_until_ended(cx, name).await;
}

/// Waits until the program has ended, and its changes to volumes are durable.
pub(super) async fn wait_until_ended(cx: &mut TaskContext, name: &str) {
    cx.poll_each_tick(|kernel| {
        let container = kernel.get::<Containers>().table.get(name);
        let has_ended = container.is_none_or(|it| !it.is_alive() && it.cleanup() == Cleanup::Done);
        has_ended.then_some(())
    })
    .await;
}

fn limit(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let arguments = call.arguments.get(1..).unwrap_or_default();
    if arguments.is_empty() {
        return Err(call.missing_argument(1));
    }
    let container = container(call, cx)?;
    if container.settings.is_scheduled() {
        return Err("this container is a replica; update its service with schedule set".into());
    }

    let mut settings = container.settings.clone();
    let line = CommandLine::split(arguments);
    settings.spec.apply(&line, OptionSet::Changeable)?;

    let old = &container.settings.spec.resources;
    let new = &settings.spec.resources;
    let features = container.features();
    let is_later = container.is_alive()
        && !features.has_elastic_memory
        && new.memory_bytes != old.memory_bytes;
    let is_lowered = new.disk_bytes.unwrap_or(u64::MAX) < old.disk_bytes.unwrap_or(u64::MAX);
    if features.volume_format == VolumeFormat::Ext4 && is_lowered {
        return Err("the volumes of a Linux container cannot shrink".into());
    }

    let change = local(&ConfigChange::by_caller(call, cx));
    let mut edit = move |config: &mut Configuration, _: &KernelContext| {
        let resource = ServiceResource::get(config, Binding::Node, &settings.name);
        let mut resource =
            resource.ok_or("cannot change the temporary container of an exec command")?;
        settings.spec.validate()?;
        resource.spec = settings.spec.clone();
        resource.put(config, Binding::Node, &settings.name);
        Ok(if is_later {
            "the new memory limit takes effect when the container restarts".into()
        } else {
            format!("changed {}", settings.name)
        })
    };
    command_task(async move |mut cx| Ok(change.commit(&mut cx, &mut edit).await?))
}

fn pause(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let name = call.text(0).unwrap_or_default();
    cx.get_mut::<Containers>().table.set_paused(name, true)?;
    report
        .text("")
        .line(format_args!("paused {name}"))
        .line("temporary: a reboot ends the pause");
    Ok(CommandOutcome::Done)
}

fn resume(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let name = call.text(0).unwrap_or_default();
    cx.get_mut::<Containers>().table.set_paused(name, false)?;
    report.text("").line(format_args!("resumed {name}"));
    Ok(CommandOutcome::Done)
}

/// Stops and removes a container, and removes its service from the configuration. Either may be gone already.
async fn discard_container(
    cx: &mut TaskContext,
    change: &ConfigChange,
    name: &str,
) -> Result<(), Failure> {
    stop_container(cx, name).await;
    let _ = cx.with(|kernel, _| kernel.get_mut::<Containers>().table.remove(name));
    edit(cx, change, &|config| {
        ServiceResource::remove(config, Binding::Node, name);
    })
    .await
}

fn container<'a>(
    call: &Call,
    cx: &'a mut KernelContext,
) -> Result<&'a mut super::container::Container, Failure> {
    let name = call.text(0).unwrap_or_default();
    Ok(cx.get_mut::<Containers>().table.find(name)?)
}
