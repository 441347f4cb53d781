//! `vm`: manages and inspects virtual machines.

use super::guest::{
    Guest, GuestPhase, SHUTDOWN_TIMEOUT, SLOW_POLL, VmClaim, VmLaunch, poll_guests,
};
use super::resources::VmConfig;
use super::settings::{OPTIONS, VmSettings, size_or_mib};
use super::zones::NAME_TAKEN;
use super::{Guests, Lookup, image, migration, snapshots};
use crate::subsystem::*;
use crate::subsystem::{Call, CommandOutcome, CommandResult, KernelContext, TaskContext};
use crate::workloads::name::Name;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::digest::Hex;
use rayos_base::failure::Failure;
use rayos_base::oneshot::{Receiver, channel};
use rayos_base::report::Report;
use rayos_base::subject::Subject;
use rayos_base::time::Duration;
use rayos_config::Configuration;
use rayos_platform::memory::guest::PAGE_BYTES;
use rayos_vmm::EXIT_REASONS;
use rayos_vmm::devices::VmDeviceKind;

/// The timeout of the `vm` commands in this file. It is long enough for `vm start` to read a kernel and an initial RAM
/// disk from a slow disk.
const TIMEOUT: Duration = Duration::from_secs(120);
const LINES_DEFAULT: usize = 20;
/// Bytes of recent output replayed when a console is attached.
const REPLAY_BYTES: u64 = 1024;

const NAME: Argument = required("NAME", ArgumentKind::Text);
const VOLUME: Argument = required("VOLUME", ArgumentKind::Text);
const TAIL: Argument = optional(
    "LINES",
    ArgumentKind::Number {
        min: 1,
        max: 10_000,
    },
)
.named("--tail");

pub(super) const COMMANDS: CommandTable = &[command(
    Group::Workloads,
    "vm",
    "run virtual machines",
    "A virtual machine stays on its node unless you migrate it; schedule vm lets the cluster place it.",
    actions! {
        "list" [] "list virtual machines", READ_ONLY, read_only(list);
        "stats" [NAME] "show memory, exits and devices of a virtual machine", READ_ONLY, read_only(statistics);
        "create" [NAME, options_of!(OPTIONS, image::OPTIONS)]
            "create a virtual machine; with --image, also start it", ADMINISTER_FROM_FILE, mutating(create);
        "import" [required("IMAGE", ArgumentKind::File), VOLUME] "write a qcow2 or raw image, by URL or file, over a volume or to a new one",
            ADMINISTER_FROM_FILE, mutating(image::import::import);
        "start" [NAME] "switch a virtual machine on", ADMINISTER_FROM_FILE, mutating(start);
        "console" [NAME] "attach to the serial console; Ctrl-] leaves",
            ADMINISTER, mutating(console);
        "logs" [NAME, TAIL]
            "show what a virtual machine has printed", AUDIT, read_only(logs);
        "type" [NAME, any_number_of("TEXT", ArgumentKind::Text)]
            "type a line at the console of a virtual machine", ADMINISTER, mutating(type_line);
        "pause" [NAME] "pause a virtual machine", ADMINISTER, mutating(pause);
        "resume" [NAME] "resume a paused virtual machine", ADMINISTER, mutating(resume);
        "display" [optional("NAME", ArgumentKind::Text)] "show the screen of a virtual machine, or the shell; F12 switches",
            ADMINISTER, mutating(display);
        "balloon" [NAME, required("SIZE", ArgumentKind::Text)] "ask a virtual machine to limit its memory to SIZE",
            ADMINISTER, mutating(balloon);
        "clone" [NAME, required("NEW", ArgumentKind::Text), options_of!(snapshots::clone_options())]
            "start a copy of a running virtual machine", ADMINISTER, mutating(snapshots::clone);
        "snapshot" [NAME, VOLUME] "save a running virtual machine to a new volume",
            ADMINISTER_TO_FILE, mutating(snapshots::snapshot);
        "restore" [NAME, VOLUME] "run a virtual machine from a snapshot, and roll its disk back",
            ADMINISTER_FROM_FILE, mutating(snapshots::restore);
        "migrate" [NAME, required("NODE", ArgumentKind::Number { min: 1, max: 254 })]
            "move a running virtual machine to another node", ADMINISTER, mutating(migration::migrate);
        "stop" [NAME] "press the power button of a virtual machine", ADMINISTER, mutating(stop);
        "kill" [NAME] "switch a virtual machine off without asking it", ADMINISTER, mutating(kill);
        "delete" [NAME] "delete a virtual machine that is off", ADMINISTER, mutating(delete);
    },
).with_examples(&["vm create linux --kernel vmlinuz --memory 256M", "vm create web --image debian.qcow2 --ssh-key key.pub", "vm list", "vm delete linux"])];

fn list(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let columns = columns![name state for_ns busy_ns memory_bytes exits exit_reason];
    let now = cx.now();
    let mut table = report.table("virtual machines", columns);
    for guest in &cx.get::<Guests>().all {
        let settings = &guest.settings;
        // For a sandbox (a VM that runs Linux containers), show the memory in use. The configured size would say
        // nothing, because every sandbox is nominally almost as large as the node.
        let memory_bytes = if settings.is_sandbox {
            guest.statistics.used_bytes
        } else {
            settings.spec.memory_bytes
        };
        table.row(cells! {
            settings.name.as_str(), guest.state(), now.since(guest.since), guest.statistics.busy,
            memory_bytes, guest.statistics.exits.iter().sum::<u64>(), guest.stop_reason.as_str()
        });
    }
    Ok(())
}

fn statistics(call: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let guest = cx.get::<Guests>().get(name_argument(call))?;
    let settings = &guest.settings;
    let statistics = &guest.statistics;
    let digest = guest.digest.map(|it| format!("{}", Hex(&it)));
    let mut options = settings.spec.spelling.clone();
    options.retain(|it| !it.starts_with("cmdline="));

    report
        .fields("machine")
        .text("state", guest.state())
        .text("options", &options.join(" "))
        .value(
            "tenant",
            guest.running().map(|it| it.account.tenant.index()),
        )
        .value(
            "address",
            guest.address().map(|it| format!("{it}")).as_deref(),
        )
        .value("sha256", digest.as_deref())
        .value("busy_ns", statistics.busy)
        .value("register_loads", statistics.register_loads)
        .value("reserved_bytes", statistics.reserved_bytes)
        .value("used_bytes", statistics.used_bytes);

    let mut table = report.table("devices", columns![device requests protocol_errors]);
    for kind in settings.devices() {
        let counts = statistics.devices[kind as usize];
        table.row(cells! { kind.name(), counts.requests, counts.protocol_errors });
    }

    let mut table = report.table("exits", columns![reason count]);
    for (reason, count) in EXIT_REASONS
        .into_iter()
        .zip(statistics.exits)
        .filter(|(_, count)| *count > 0)
    {
        table.row(cells! { reason, count });
    }
    Ok(())
}

fn create(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    if call.rest().iter().any(image::is_option) {
        return image::create(call, cx);
    }
    let settings = new_settings(call, cx, call.rest())?;
    configure(call, cx, move |config, _| {
        add_machine(config, &settings)?;
        Ok(format!("created {}", settings.name))
    })
}

pub(super) fn new_settings(
    call: &Call,
    cx: &mut KernelContext,
    options: &[&str],
) -> Result<VmSettings, Failure> {
    let mut settings = VmSettings::parse(name_argument(call), options)?;
    if settings.spec.mac.is_none() {
        settings.spec.assign_mac(cx.random_bytes());
    }
    cx.get_mut::<Guests>().check_new(&settings)?;
    Ok(settings)
}

pub(super) fn add_machine(
    config: &mut Configuration,
    settings: &VmSettings,
) -> Result<(), Failure> {
    if config.contains::<VmConfig>(&settings.name) {
        return Err(NAME_TAKEN.into());
    }
    config.put(&settings.name, &VmConfig::new(&settings.spec, Vec::new()));
    Ok(())
}

pub(super) fn launch(
    cx: &mut KernelContext,
    name: &str,
    by: Subject,
) -> Result<Receiver<Result<(), Failure>>, Failure> {
    cx.get::<Guests>().check_node_stays_on()?;
    let guest = cx.get_mut::<Guests>().find(name)?;
    guest.check_off()?;
    let (reply, started) = channel();
    guest.phase = GuestPhase::Starting(VmLaunch::new(by, Some(reply)));
    Ok(started)
}

fn start(call: &Call, kernel: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = String::from(name_argument(call));
    let started = launch(kernel, &name, call.subject)?;
    Ok(CommandOutcome::wait(TIMEOUT, async move |mut cx| {
        started.await??;
        cx.print_line(format_args!("started {name}; see vm console {name}"));
        Ok(())
    }))
}

fn console(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let guest = guest(call, cx)?;
    if guest.check_off().is_ok() {
        return Err("the machine is off; see vm start and vm logs".into());
    }
    Ok(CommandOutcome::Attach(Box::new(SerialLine {
        name: guest.settings.name.clone(),
        seen: guest.console_log.total.saturating_sub(REPLAY_BYTES),
    })))
}

/// A terminal attached to a VM's serial line.
struct SerialLine {
    name: Name,
    seen: u64,
}

impl Terminal for SerialLine {
    fn exchange(
        &mut self,
        cx: &mut KernelContext,
        keys: &[u8],
        capacity: usize,
    ) -> Option<TerminalOutput> {
        let taken = match keys {
            [] => 0,
            keys => type_keys(cx, &self.name, keys).unwrap_or(keys.len()),
        };
        let guest = cx.get::<Guests>().get(&self.name).ok()?;
        let shown = guest.console_log.read_from(&mut self.seen, capacity);
        let is_over = guest.check_off().is_ok() && shown.is_empty();
        (!is_over).then_some(TerminalOutput {
            consumed: taken,
            output: shown,
        })
    }
}

fn logs(call: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let lines = call
        .number(TAIL)
        .map_or(LINES_DEFAULT, |lines| lines as usize);
    let guest = cx.get::<Guests>().get(name_argument(call))?;
    guest.report_console(lines, report);
    Ok(())
}

fn type_keys(cx: &mut KernelContext, name: &str, keys: &[u8]) -> Result<usize, Failure> {
    cx.with(|guests: &mut Guests, cx| {
        let running = guests.find(name)?.running_mut()?;
        Ok(running.console.type_keys(cx, &mut running.account, keys)?)
    })
}

fn type_line(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let keys = call.rest().join(" ") + "\r";
    let typed = type_keys(cx, name_argument(call), keys.as_bytes())?;
    if typed < keys.len() {
        return Err("the machine's console input buffer is full; try again".into());
    }
    Ok(CommandOutcome::Done)
}

fn pause(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    cx.get_mut::<Guests>()
        .set_paused(name_argument(call), true)?;
    report_done("paused", call, report)
}

fn resume(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    cx.get_mut::<Guests>()
        .set_paused(name_argument(call), false)?;
    report_done("resumed", call, report)
}

fn display(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = name_argument(call);
    cx.with(|guests: &mut Guests, cx| {
        if let Some(name) = call.text(0) {
            let guest = guests.find(name)?;
            guest.running_mut()?;
            if guest.settings.spec.display.is_none() {
                return Err("the machine has no screen; create it with --display 1024x768".into());
            }
        }
        let display = cx
            .machine
            .display()
            .ok_or("this node has no virtio display")?;
        let shown = guests.all.iter().find(|it| it.settings.name == *name);
        guests.screen.show(display, shown);
        Ok(CommandOutcome::Done)
    })
}

fn balloon(call: &Call, kernel: &mut KernelContext, _: &mut Report) -> CommandResult {
    let claim = VmClaim::new(kernel, name_argument(call))?;
    let surplus = call
        .text(1)
        .and_then(size_or_mib)
        .and_then(|bytes| claim.settings.spec.memory_bytes.checked_sub(bytes));
    let surplus =
        surplus.ok_or("invalid SIZE; expected a size such as 64M, at most the machine's memory")?;
    Ok(CommandOutcome::wait(TIMEOUT, async move |mut cx| {
        claim
            .with_board(&mut cx, |_, board, _| {
                board.chipset.devices.balloon.target_pages = (surplus / PAGE_BYTES) as u32;
                board
                    .chipset
                    .devices
                    .transport(VmDeviceKind::Balloon)
                    .on_configuration_changed();
                board.deliver_interrupts(None);
            })
            .await?;
        cx.print_line(format_args!(
            "balloon request sent; see vm stats {}",
            claim.settings.name
        ));
        cx.print_line(format_args!("temporary: until the machine stops"));
        Ok(())
    }))
}

fn stop(call: &Call, kernel: &mut KernelContext, _: &mut Report) -> CommandResult {
    let claim = VmClaim::new(kernel, name_argument(call))?;
    Ok(CommandOutcome::wait(TIMEOUT, async move |mut cx| {
        let pressed = claim.with_board(&mut cx, |running, board, _| {
            let is_handled = board.press_power_button();
            if is_handled {
                running.is_paused = false;
            }
            is_handled
        });
        if !pressed.await? {
            return Err("the guest does not handle the ACPI power button; use vm kill".into());
        }
        wait_until_off(&mut cx, &claim.settings.name, "stopped").await
    }))
}

fn kill(call: &Call, kernel: &mut KernelContext, _: &mut Report) -> CommandResult {
    let guest = guest(call, kernel)?;
    guest.kill()?;
    let name = guest.settings.name.clone();
    kernel.get_mut::<Guests>().is_changed = true;
    Ok(CommandOutcome::wait(TIMEOUT, async move |mut cx| {
        wait_until_off(&mut cx, &name, "killed").await
    }))
}

async fn wait_until_off(cx: &mut TaskContext, name: &str, verb: &str) -> Result<(), Failure> {
    let until = cx.with(|kernel, _| kernel.now() + SHUTDOWN_TIMEOUT);
    poll_guests(cx, SLOW_POLL, |guests, kernel| {
        if guests.get(name)?.check_off().is_ok() {
            return Ok(Some(()));
        }
        if kernel.now() >= until {
            return Err("the guest has not shut down yet; see vm logs, or use vm kill".into());
        }
        Ok(None)
    })
    .await?;
    cx.print_line(format_args!("{verb} {name}"));
    Ok(())
}

fn delete(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = String::from(name_argument(call));
    configure(call, cx, move |config, cx| {
        let guests = cx.get::<Guests>();
        let existed = config.remove::<VmConfig>(&name);
        if !existed {
            guests.check_unscheduled(&name)?;
            return Err(Guests::UNKNOWN.into());
        }
        guests.check_removable(&name)?;
        Ok(format!("deleted {name}"))
    })
}

pub(super) fn name_argument<'a>(call: &Call<'a>) -> &'a str {
    call.text(0).unwrap_or_default()
}

fn guest<'a>(call: &Call, cx: &'a mut KernelContext) -> Result<&'a mut Guest, Failure> {
    Ok(cx.get_mut::<Guests>().find(name_argument(call))?)
}

fn report_done(verb: &str, call: &Call, report: &mut Report) -> CommandResult {
    report
        .text("")
        .line(format_args!("{verb} {}", name_argument(call)));
    Ok(CommandOutcome::Done)
}
