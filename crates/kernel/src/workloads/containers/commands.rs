//! `containers`: commands to run and inspect WebAssembly programs.

use super::Containers;
use super::images::{
    self, Image, command_task, parse_name, remove_if_unused, stem, wait_until_persisted,
};
use super::program::Program;
use super::pull::{ImageDownload, ImageReference};
use super::settings::ContainerOptions::{All, Changeable};
use super::settings::ContainerSettings;
use crate::storage::commands::files;
use crate::subsystem::*;
use crate::workloads::name::Name;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::digest::Hex;
use rayos_base::report::{Report, Value};
use rayos_base::subject::Subject;

const NAME: Argument = required("NAME", ArgumentKind::Text);

pub(super) const COMMANDS: CommandTable = &[command(
    Group::Workloads,
    "containers",
    "run WebAssembly programs",
    "IMAGE is a program that was stored with pull or by HTTP, a .wasm file of the exchange partition, or HOST/NAME:TAG in a registry, built for wasm32-wasip1. Options of run and create: --name NAME, --port PORT[:INNER], --handler cgi, --env NAME=VALUE, --volume FOLDER:PATH, --secret NAME, --pod POD, --network NETWORK, --tenant TENANT, --expose PORT, --connect HOST:PORT, --health, --startup, --liveness or --readiness /PATH|tcp|exec:ARGUMENTS, --memory SIZE, --cpu SHARE, --disk SIZE, --bandwidth SIZE, --project FILE, --restart never|on-failure|always, and -- before the program's own arguments.",
    actions! {
        "list" [] "list containers", READ_ONLY, read_only(list);
        "run" [required("IMAGE", ArgumentKind::File), any_number_of("OPTION", ArgumentKind::Phrase(offer))]
            "run a program in a new container", ADMINISTER_FROM_FILE, mutating(|call, _, _| new_container(call, true));
        "create" [required("IMAGE", ArgumentKind::File), any_number_of("OPTION", ArgumentKind::Phrase(offer))]
            "create a container without starting it", ADMINISTER_FROM_FILE, mutating(|call, _, _| new_container(call, false));
        "inspect" [NAME] "show the settings of a container", AUDIT, read_only(inspect);
        "start" [NAME] "run the program of a container that does not run", ADMINISTER, mutating(|call, _, _| Operation::Start.run(call));
        "stop" [NAME] "end a container's program", ADMINISTER, mutating(stop);
        "restart" [NAME] "end a container's program and run it again", ADMINISTER, mutating(|call, _, _| Operation::Restart.run(call));
        "pause" [NAME] "pause a container's program", ADMINISTER, mutating(pause);
        "resume" [NAME] "resume a paused program", ADMINISTER, mutating(resume);
        "limit" [NAME, any_number_of("OPTION", ArgumentKind::Phrase(offer_changeable))]
            "change --memory, --cpu, --disk, --bandwidth or --restart of a container", ADMINISTER, mutating(limit);
        "remove" [NAME] "remove a container that does not run", ADMINISTER_TO_FILE, mutating(|call, _, _| Operation::Remove.run(call));
    },
)];

fn offer_changeable(arguments: &[&str], offer: &mut dyn FnMut(&'static str)) {
    self::offer(arguments, &mut |argument| {
        if !All.contains(argument) || Changeable.contains(argument) {
            offer(argument);
        }
    });
}

fn offer(arguments: &[&str], offer: &mut dyn FnMut(&'static str)) {
    match arguments.last() {
        Some(&"--restart") => ["never", "on-failure", "always"]
            .into_iter()
            .for_each(offer),
        Some(&"--handler") => offer("cgi"),
        Some(last) if All.contains(last) => {}
        _ => All.names().for_each(offer),
    }
}

pub(super) fn list(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let columns = columns![
        name image state engine for_ns busy_ns memory_bytes restarts ports ending
    ];
    let now = cx.now();
    let mut table = report.table("containers", columns);
    for container in cx.get::<Containers>().table.listed() {
        let settings = &container.settings;
        let ports = settings.published_ports().collect::<Vec<_>>().join(" ");
        table.row(cells! {
            settings.name.as_str(),
            settings.image.as_str(),
            container.state.name(),
            container.program.as_ref().map(Program::engine_name),
            now.since(container.started),
            container.busy,
            container.memory_bytes,
            container.restarts,
            ports.as_str(),
            container.exit_reason.as_str()
        });
    }
    Ok(())
}

/// Whether the argument names a program file rather than an image.
pub(super) fn is_program_file(argument: &str) -> bool {
    [".wasm", ".native"]
        .iter()
        .any(|end| argument.ends_with(end))
}

fn new_container(call: &Call, is_started: bool) -> CommandResult {
    let subject = call.subject;
    let (image, arguments) = super::docker::split_image(call.arguments)
        .ok_or("missing IMAGE; every option but -d takes a value")?;
    let mut settings = ContainerSettings::parse(image, &arguments)?;
    command_task(async move |mut cx| {
        cx.wait_until(files::is_storage_ready).await;
        cx.with(|kernel, _| kernel.get::<Containers>().table.check_name(&settings))?;
        resolve_image(&mut cx, subject, &mut settings).await?;
        let name = settings.name.clone();
        if is_started {
            run_container(&mut cx, settings).await?;
            cx.print_line(format_args!("started {name}"));
            return Ok(());
        }
        cx.with(|kernel, _| {
            let now = kernel.now();
            kernel.get_mut::<Containers>().add(now, settings, None)
        })?;
        wait_until_persisted(&mut cx).await;
        cx.print_line(format_args!("created {name}"));
        Ok(())
    })
}

/// Looks up or imports the image that `settings` names, and stores its canonical name and digest in `settings`.
pub(crate) async fn resolve_image(
    cx: &mut TaskContext,
    subject: Subject,
    settings: &mut ContainerSettings,
) -> Result<(), Failure> {
    for (folder, _) in &settings.volumes {
        cx.with(|kernel, _| crate::security::users::check_mount(kernel, subject, folder))?;
    }
    let image = image_of(cx, subject, &settings.image, &settings.name).await?;
    (settings.image, settings.digest) = (image.name.as_str().into(), image.digest);
    Ok(())
}

/// Finds an image by name, or creates it from a file or a registry artefact.
async fn image_of(
    cx: &mut TaskContext,
    subject: Subject,
    argument: &str,
    container: &Name,
) -> Result<Image, Failure> {
    let known = cx.with(|kernel, _| kernel.get::<Containers>().images.find(argument).cloned());
    if let Some(image) = known {
        return Ok(image);
    }
    if !is_program_file(argument) {
        let reference = ImageReference::parse(argument).ok_or(Containers::NO_IMAGE)?;
        let download = ImageDownload {
            subject,
            name: images::canonical_name(&reference.name)?,
            headers: String::new(),
            login: None,
        };
        return download.pull(cx, &reference).await;
    }
    let bytes = images::read_program(cx, argument).await?;
    let name = parse_name(stem(argument)).or_else(|| parse_name(container));
    images::store_image(cx, name.ok_or(Containers::NO_IMAGE)?, bytes, None).await
}

/// Runs a program in a new container.
pub(super) async fn run_container(
    cx: &mut TaskContext,
    settings: ContainerSettings,
) -> Result<(), Failure> {
    let started = cx.request(|kernel, reply| {
        let now = kernel.now();
        kernel
            .get_mut::<Containers>()
            .add(now, settings, Some(reply))
    });
    started.await??;
    wait_until_persisted(cx).await;
    Ok(())
}

fn inspect(call: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let container = cx.get::<Containers>().table.named_by(call)?;
    let settings = &container.settings;
    let digest = Hex(&settings.digest);
    let mut fields = report.fields("container");
    fields
        .text("name", &settings.name)
        .text("state", container.state.name())
        .text("ending", &container.exit_reason)
        .text("image", &settings.image)
        .value("sha256", Value::Format(format_args!("{digest}")));
    match container.reserved_bytes {
        0 => fields.unknown("memory_limit_bytes"),
        bytes => fields.value("memory_limit_bytes", bytes),
    };
    fields
        .value(
            "cpu_limit",
            Value::Format(format_args!("{}%", settings.cpu_percent)),
        )
        .text("restart", settings.restart.name())
        .value("restarts", container.restarts)
        .value(
            "tenant",
            Some(container.tenant().index()).filter(|it| *it > 0),
        );
    let mut table = report.table("options", columns![option value]);
    let arguments = settings.to_arguments();
    for pair in arguments.chunks(2) {
        if let [option, value] = pair {
            table.row(cells! { option.as_str(), value.as_str() });
        }
    }
    Ok(())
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
    fn run(self, call: &Call) -> CommandResult {
        self.run_on(Vec::from([call.text(0).unwrap_or_default().into()]))
    }

    /// Applies the operation to each container in turn, and stops at the first failure.
    pub(super) fn run_on(self, names: Vec<String>) -> CommandResult {
        command_task(async move |mut cx| {
            for name in &names {
                if matches!(self, Self::Stop | Self::Restart | Self::StopAndRemove) {
                    stop_container(&mut cx, name).await;
                }
                let (result, verb) = match self {
                    Self::Start => (start_container(&mut cx, name).await, "started"),
                    Self::Restart => (start_container(&mut cx, name).await, "restarted"),
                    Self::Stop => (Ok(()), "stopped"),
                    Self::Remove | Self::StopAndRemove => {
                        (remove_container(&mut cx, name).await, "removed")
                    }
                };
                result?;
                cx.print_line(format_args!("{verb} {name}"));
            }
            Ok(())
        })
    }
}

/// Starts an existing container.
pub(super) async fn start_container(cx: &mut TaskContext, name: &str) -> Result<(), Failure> {
    let started = cx.request(|kernel, reply| {
        let now = kernel.now();
        let containers = kernel.get_mut::<Containers>();
        containers.table.find(name)?.start(now, reply)?;
        containers.table.is_dirty = true;
        Ok::<_, &str>(())
    });
    started.await??;
    wait_until_persisted(cx).await;
    Ok(())
}

fn stop(call: &Call, kernel: &mut KernelContext, _: &mut Report) -> CommandResult {
    let now = kernel.now();
    let container = container(call, kernel)?;
    container.stop(now)?;
    Operation::Stop.run(call)
}

/// Stops a container if it runs.
pub(super) async fn stop_container(cx: &mut TaskContext, name: &str) {
    cx.with(|kernel, _| {
        let now = kernel.now();
        // Ignore the error, because the container may have ended already.
        let _ = kernel
            .get_mut::<Containers>()
            .table
            .find(name)
            .and_then(|it| it.stop(now));
    });
    wait_until_ended(cx, name).await;
}

/// Waits until the program has ended and that state is persisted.
pub(super) async fn wait_until_ended(cx: &mut TaskContext, name: &str) {
    cx.poll_each_tick(|it| it.get::<Containers>().table.has_ended(name).then_some(()))
        .await;
    wait_until_persisted(cx).await;
}

fn limit(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let arguments = call.arguments.get(1..).unwrap_or_default();
    if arguments.is_empty() {
        return Err(call.missing_argument(1));
    }
    let container = container(call, cx)?;
    if container.settings.is_scheduled {
        return Err("the cluster manages this container; use schedule run".into());
    }
    let is_later = container.state.is_alive() && arguments.contains(&"--memory");
    let mut settings = container.settings.clone();
    settings.apply_options(arguments, Changeable)?;
    container.settings = settings;
    container.apply_bandwidth_limit();
    cx.get_mut::<Containers>().table.is_dirty = true;
    if is_later {
        report
            .text("")
            .line("the new memory limit counts from the program's next start");
        return Ok(CommandOutcome::Done);
    }
    done("changed", call, report)
}

fn pause(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    container(call, cx)?.pause()?;
    done("paused", call, report)
}

fn resume(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let now = cx.now();
    container(call, cx)?.resume(now)?;
    done("resumed", call, report)
}

/// Removes a container that is not running. Also deletes its program if nothing else uses that program.
pub(super) async fn remove_container(cx: &mut TaskContext, name: &str) -> Result<(), Failure> {
    let digest = cx.with(|kernel, _| {
        let containers = kernel.get_mut::<Containers>();
        let digest = containers.table.find(name)?.settings.digest;
        containers.table.remove(name).map(|()| digest)
    })?;
    remove_if_unused(cx, digest).await;
    wait_until_persisted(cx).await;
    Ok(())
}

fn container<'a>(
    call: &Call,
    cx: &'a mut KernelContext,
) -> Result<&'a mut super::container::Container, Failure> {
    let name = call.text(0).unwrap_or_default();
    Ok(cx.get_mut::<Containers>().table.find(name)?)
}

fn done(what: &str, call: &Call, report: &mut Report) -> CommandResult {
    let name = call.text(0).unwrap_or_default();
    report.text("").line(format_args!("{what} {name}"));
    Ok(CommandOutcome::Done)
}
