//! `vm`: runs virtual machines, and shows what becomes of them.

use super::claim::{Claim, RARELY, retry};
use super::devices::Kind;
use super::guest::{Body, Guest, KILLED};
use super::launch::Launch;
use super::processor::{EXIT_REASONS, Turn};
use super::settings::{OPTIONS, Settings, parse_size};
use super::{Guests, acpi, copies, migration};
use crate::subsystem::*;
use crate::workloads::name::Name;
use alloc::boxed::Box;
use alloc::vec::Vec;
use rayos_base::digest::Hex;
use rayos_base::oneshot::question;
use rayos_base::report::Report;
use rayos_base::time::Duration;
use rayos_platform::memory::guest::PAGE_BYTES;

/// Two large files from a slow disk.
const LIMIT: Duration = Duration::from_secs(120);
/// How long a guest has to shut down.
const STOP_WITHIN: Duration = Duration::from_secs(30);
const LINES_USUAL: usize = 20;
/// Whoever connects sees what was said last.
const SHOWN_AGAIN: u64 = 1024;

const NAME: Argument = required("NAME", Word::Text);
const VOLUME: Argument = required("VOLUME", Word::Text);

pub const ROWS: Rows = &[command(
    Group::Workloads,
    "vm",
    "run virtual machines",
    "Options of create: kernel=FILE and initrd=FILE on the exchange partition, mem=SIZE (8M to 3G, usually 128M), cpus=1..8, disk=VOLUME of storage, net=PORT to share a network port such as eth0, mac=ADDRESS, display=WIDTHxHEIGHT, zone=ZONE or parent=MACHINE (see scalability), 'cmdline=WORDS' for the kernel (usually console=ttyS0).",
    actions! {
        "list" [] "list virtual machines", LOOK, look(list);
        "stats" [NAME] "show memory, exits and devices of a virtual machine", LOOK, look(statistics);
        "create" [NAME, any_number_of("OPTION", Word::Phrase(offer))]
            "describe a new virtual machine", ADMINISTER, change(create);
        "import" [required("FILE", Word::Text), VOLUME] "overwrite a volume with a raw disk image",
            ADMINISTER_FROM_FILE, change(super::import::import);
        "start" [NAME] "switch a virtual machine on", ADMINISTER_FROM_FILE, change(start);
        "console" [NAME] "speak with a virtual machine over its serial line; Ctrl-] leaves",
            ADMINISTER, change(console);
        "logs" [NAME, optional("LINES", Word::Number { least: 1, most: 10_000 })]
            "show what a virtual machine has printed", AUDIT, look(logs);
        "type" [NAME, any_number_of("TEXT", Word::Text)]
            "type a line at the console of a virtual machine", ADMINISTER, change(type_line);
        "pause" [NAME] "pause a virtual machine", ADMINISTER, change(pause);
        "resume" [NAME] "resume a paused virtual machine", ADMINISTER, change(resume);
        "display" [optional("NAME", Word::Text)] "show the screen of a virtual machine, or the shell; F12 switches",
            ADMINISTER, change(display);
        "balloon" [NAME, required("SIZE", Word::Text)] "ask a virtual machine to limit its memory to SIZE",
            ADMINISTER, change(balloon);
        "clone" [NAME, required("NEW", Word::Text), any_number_of("OPTION", Word::Text)]
            "start a copy of a running virtual machine", ADMINISTER, change(copies::clone);
        "snapshot" [NAME, VOLUME] "save a running virtual machine to a new volume",
            ADMINISTER_TO_FILE, change(copies::snapshot);
        "restore" [NAME, VOLUME] "run a virtual machine from a snapshot, and roll its disk back",
            ADMINISTER_FROM_FILE, change(copies::restore);
        "migrate" [NAME, required("NODE", Word::Number { least: 1, most: 254 })]
            "move a running virtual machine to another node", ADMINISTER, change(migration::migrate);
        "stop" [NAME] "press the power button of a virtual machine", ADMINISTER, change(stop);
        "kill" [NAME] "switch a virtual machine off without asking it", ADMINISTER, change(kill);
        "delete" [NAME] "forget a virtual machine that is off", ADMINISTER, change(delete);
    },
)];

fn offer(words: &[&str], offer: &mut dyn FnMut(&'static str)) {
    let given = |option: &&str| words.iter().any(|word| word.starts_with(option));
    let options = OPTIONS.into_iter();
    options.filter(|option| !given(option)).for_each(offer);
}

fn list(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let columns = columns![name state for_ns busy_ns memory_bytes exits ending];
    let now = around.now();
    let mut table = report.table("virtual machines", columns);
    for guest in &around.get::<Guests>().all {
        let settings = &guest.settings;
        table.row(cells! {
            settings.name.as_str(), guest.state(), now.since(guest.since), guest.statistics.busy,
            settings.memory_bytes, guest.statistics.exits.iter().sum::<u64>(), guest.ending.as_str()
        });
    }
    Ok(())
}

fn statistics(call: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let guest @ Guest {
        settings,
        statistics,
        ..
    } = around.get::<Guests>().get(name_in(call))?;
    let digest = guest.digest.map(|it| alloc::format!("{}", Hex(&it)));
    report
        .fields("machine")
        .text("state", guest.state())
        .text(
            "options",
            &settings
                .words
                .iter()
                .filter(|it| !it.starts_with("cmdline="))
                .cloned()
                .collect::<Vec<_>>()
                .join(" "),
        )
        .value(
            "tenant",
            guest.running().map(|it| it.account.tenant.index()),
        )
        .value("sha256", digest.as_deref())
        .value("busy_ns", statistics.busy)
        .value("reserved_bytes", statistics.reserved_bytes)
        .value("used_bytes", statistics.used_bytes);
    let mut table = report.table("devices", columns![device requests protocol_errors]);
    for kind in settings.devices() {
        let counts = statistics.devices[kind as usize];
        table.row(cells! { kind.facts().0, counts.requests, counts.protocol_errors });
    }
    let mut table = report.table("exits", columns![reason count]);
    for (reason, count) in EXIT_REASONS
        .into_iter()
        .zip(statistics.exits)
        .filter(|it| it.1 > 0)
    {
        table.row(cells! { reason, count });
    }
    Ok(())
}

fn create(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let (now, mut settings) = (
        around.now(),
        Settings::parse(name_in(call), &call.arguments[1..])?,
    );
    if settings.hardware.is_none() {
        settings.choose_hardware(around.seed());
    }
    around.get_mut::<Guests>().add(now, settings)?;
    done("created", call, report)
}

fn start(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let guest = guest(call, around)?;
    guest.check_off()?;
    let (name, (reply, started)) = (guest.settings.name.clone(), question());
    guest.body = Body::Starting(Launch::new(call.subject, Some(reply)));
    Ok(Then::wait(LIMIT, async move |mut cx| {
        started.await??;
        cx.say(format_args!("started {name}; see vm console {name}"));
        Ok(())
    }))
}

fn console(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let guest = guest(call, around)?;
    if guest.check_off().is_ok() {
        return Err("the machine is off; see vm start and vm logs".into());
    }
    Ok(Then::Attach(Box::new(SerialLine {
        name: guest.settings.name.clone(),
        seen: guest.printed.total.saturating_sub(SHOWN_AGAIN),
    })))
}

/// A person at the serial line of a machine.
struct SerialLine {
    name: Name,
    seen: u64,
}

impl Terminal for SerialLine {
    fn talk(&mut self, around: &mut Around, keys: &[u8], room: usize) -> Option<Said> {
        let taken = match keys {
            [] => 0,
            keys => type_keys(around, &self.name, keys).unwrap_or(keys.len()),
        };
        let guest = around.get::<Guests>().get(&self.name).ok()?;
        let shown = guest.printed.after(&mut self.seen, room);
        let is_over = guest.check_off().is_ok() && shown.is_empty();
        (!is_over).then_some(Said { taken, shown })
    }
}

fn logs(call: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let lines = call.number(1).map_or(LINES_USUAL, |lines| lines as usize);
    let guest = around.get::<Guests>().get(name_in(call))?;
    let mut text = report.text("");
    guest.printed.visit_lines(lines, |line| {
        text.line(line.trim_end_matches('\r'));
    });
    Ok(())
}

fn type_keys(around: &mut Around, name: &str, keys: &[u8]) -> Result<usize, Failure> {
    around.with(|guests: &mut Guests, around| {
        let running = guests.find(name)?.running_mut()?;
        Ok(running
            .console
            .type_keys(around, &mut running.account, keys)?)
    })
}

fn type_line(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let keys = call.arguments[1..].join(" ") + "\r";
    if type_keys(around, name_in(call), keys.as_bytes())? < keys.len() {
        return Err("the machine has not read all that was typed before; try again".into());
    }
    Ok(Then::Done)
}

fn pause(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    set_paused(call, around, true)?;
    done("paused", call, report)
}

fn resume(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    set_paused(call, around, false)?;
    done("resumed", call, report)
}

fn set_paused(call: &Call<'_>, around: &mut Around, is_paused: bool) -> Result<(), Failure> {
    guest(call, around)?;
    let guests = around.get_mut::<Guests>();
    Ok(guests.set_paused(name_in(call), is_paused)?)
}

fn display(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    around.with(|guests: &mut Guests, around| {
        if let Some(name) = call.text(0) {
            let guest = guests.find(name)?;
            guest.running_mut()?;
            guest
                .settings
                .display
                .ok_or("the machine has no screen; create it with display=1024x768")?;
        }
        let display = around
            .machine
            .display()
            .ok_or("this node has no virtio display")?;
        guests.screen.show(
            display,
            guests
                .all
                .iter()
                .find(|it| it.settings.name == *name_in(call)),
        );
        Ok(Then::Done)
    })
}

fn balloon(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let claim = Claim::new(around, name_in(call))?;
    let surplus = call
        .text(1)
        .and_then(parse_size)
        .and_then(|bytes| claim.settings.memory_bytes.checked_sub(bytes));
    let surplus =
        surplus.ok_or("invalid SIZE; expected a size such as 64M, at most the machine's memory")?;
    Ok(Then::wait(LIMIT, async move |mut cx| {
        claim
            .with(&mut cx, |_, board, _| {
                board.chips.devices.balloon.wanted = (surplus / PAGE_BYTES) as u32;
                board
                    .chips
                    .devices
                    .transport(Kind::Balloon)
                    .on_configuration_changed();
                board.interrupt(None);
            })
            .await?;
        cx.say(format_args!(
            "asked the guest; see vm stats {}",
            claim.settings.name
        ));
        Ok(())
    }))
}

fn stop(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let claim = Claim::new(around, name_in(call))?;
    Ok(Then::wait(LIMIT, async move |mut cx| {
        let pressed = claim.with(&mut cx, |running, board, _| {
            let signal = board.chips.io_apic.signal(acpi::BUTTON_PIN)?;
            running.is_paused = false;
            Some(board.send(None, signal))
        });
        pressed
            .await?
            .ok_or("the guest does not listen to its power button; see vm kill")?;
        wait_until_off(&mut cx, &claim.settings.name, "stopped").await
    }))
}

fn kill(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let guest = guest(call, around)?;
    match &mut guest.body {
        Body::Starting(_) => guest.body = Body::Off,
        _ => guest.running_mut()?.ending = Some(Turn::Failed(KILLED)),
    }
    let name = guest.settings.name.clone();
    around.get_mut::<Guests>().is_changed = true;
    Ok(Then::wait(LIMIT, async move |mut cx| {
        wait_until_off(&mut cx, &name, KILLED).await
    }))
}

async fn wait_until_off(cx: &mut Cx, name: &str, what: &str) -> Result<(), Failure> {
    let until = cx.with(|around, _| around.now() + STOP_WITHIN);
    retry(cx, RARELY, |guests, around| {
        match guests.get(name)?.check_off() {
            Err(_) if around.now() >= until => {
                Err("the machine is still on; see vm logs and vm kill".into())
            }
            off => Ok(off.ok()),
        }
    })
    .await?;
    cx.say(format_args!("{what} {name}"));
    Ok(())
}

fn delete(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    guest(call, around)?.check_off()?;
    let guests = around.get_mut::<Guests>();
    guests.check_childless(name_in(call))?;
    guests.remove(name_in(call));
    done("deleted", call, report)
}

pub fn name_in<'a>(call: &Call<'a>) -> &'a str {
    call.text(0).unwrap_or_default()
}

fn guest<'a>(call: &Call<'_>, around: &'a mut Around) -> Result<&'a mut Guest, Failure> {
    Ok(around.get_mut::<Guests>().find(name_in(call))?)
}

pub fn done(what: &str, call: &Call<'_>, report: &mut Report) -> Result<Then, Failure> {
    report
        .text("")
        .line(format_args!("{what} {}", name_in(call)));
    Ok(Then::Done)
}
