//! `vm`: runs virtual machines, and shows what becomes of them.

use super::devices::Devices;
use super::disk::Disk;
use super::guest::{Guest, State};
use super::machine::VirtualMachine;
use super::network_card::NetworkCard;
use super::settings::{OPTIONS, Settings};
use super::{Guests, linux, volumes};
use crate::base::digest::{Hex, sha256};
use crate::base::job::Order;
use crate::base::report::Report;
use crate::base::time::Duration;
use crate::base::virtual_processor::VirtualProcessor;
use crate::net::network::Network;
use crate::security::Security;
use crate::storage::Storage;
use crate::storage::commands::files::read_pieces;
use crate::storage::volumes::VolumeId;
use crate::subsystem::*;
use crate::workloads::name::Name;
use alloc::boxed::Box;

/// Two large files from a slow disk.
const LIMIT: Duration = Duration::from_secs(120);
/// About what it takes to measure and lay out a kernel, and to clear the rest of the memory.
const PREPARE: Duration = Duration::from_millis(100);
const LINES_USUAL: usize = 20;
/// Whoever connects sees what was said last.
const SHOWN_AGAIN: u64 = 1024;

const NAME: Argument = required("NAME", Word::Text);

pub const ROWS: Rows = &[command(
    Group::Workloads,
    "vm",
    "run virtual machines",
    "Options of create: kernel=FILE and initrd=FILE on the exchange partition, mem=SIZE (usually 128M), disk=VOLUME of storage, net=PORT to share a network port such as eth0, 'cmdline=WORDS' for the kernel (usually console=ttyS0).",
    actions! {
        "list" [] "list virtual machines", LOOK, look(list);
        "create" [NAME, any_number_of("OPTION", Word::Phrase(offer))]
            "describe a new virtual machine", ADMINISTER, change(create);
        "start" [NAME] "switch a virtual machine on", ADMINISTER_FROM_FILE, change(start);
        "console" [NAME] "speak with a virtual machine over its serial line; Ctrl-] leaves",
            ADMINISTER, change(console);
        "logs" [NAME, optional("LINES", Word::Number { least: 1, most: 10_000 })]
            "show what a virtual machine has printed", AUDIT, look(logs);
        "type" [NAME, any_number_of("TEXT", Word::Text)]
            "type a line at the console of a virtual machine", ADMINISTER, change(type_line);
        "pause" [NAME] "pause a virtual machine", ADMINISTER, change(pause);
        "resume" [NAME] "resume a paused virtual machine", ADMINISTER, change(resume);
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
            settings.name.as_str(), guest.state.name(), now.since(guest.since), guest.busy,
            settings.memory_bytes, guest.exits, guest.ending.as_str()
        });
    }
    Ok(())
}

fn create(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let words = call.arguments.get(1..).unwrap_or_default();
    let settings = Settings::parse(call.text(0).unwrap_or_default(), words)?;
    let guest = Guest::new(settings, around.now());
    around.get_mut::<Guests>().add(guest)?;
    done("created", call, report)
}

fn start(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let guest = guest(call, around)?;
    if guest.state != State::Off {
        return Err("the machine is running already".into());
    }
    let settings = guest.settings.clone();
    let subject = call.subject;
    let [a, b, c, d] = around.seed();
    // Locally administered.
    let hardware = (!settings.port.is_empty()).then_some([0x52, 0x59, a, b, c, d]);
    let volume = match &*settings.volume {
        "" => None,
        name => Some(disk_of(around, name)?),
    };
    let mut processor = around.machine.virtual_processor(settings.memory_bytes)?;
    Ok(Then::wait(LIMIT, async move |mut cx| {
        let mut end = linux::FILES;
        read_into(&mut cx, &settings.kernel, &mut *processor, &mut end).await?;
        let kernel_bytes = end - linux::FILES;
        if !settings.ram_disk.is_empty() {
            read_into(&mut cx, &settings.ram_disk, &mut *processor, &mut end).await?;
        }
        let disk_bytes = end - linux::FILES - kernel_bytes;
        let (name, port) = (settings.name.clone(), settings.port.clone());
        let prepared = cx.with(|around, _| {
            let wall_time = around.clock.at(around.now());
            around.start_job(Order::usual(PREPARE), move || {
                let (state, memory) = processor.parts();
                let sizes = (kernel_bytes, disk_bytes);
                let files = &memory[linux::FILES..linux::FILES + kernel_bytes + disk_bytes];
                let digest = sha256(&[files, settings.command_line.as_bytes()]);
                linux::prepare(memory, state, sizes, &settings.command_line)?;
                let devices = Devices {
                    card: hardware.map(NetworkCard::new),
                    disk: volume.map(|(_, blocks)| Disk::new(blocks)),
                };
                let machine = Box::new(VirtualMachine::new(processor, wall_time, devices));
                Ok((machine, digest))
            })
        })?;
        let (machine, digest) = prepared
            .await?
            .map_err(|why: &str| Failure::new(format_args!("{why}")))?;
        cx.with(|around, _| {
            let now = around.now();
            if around.get_mut::<Guests>().find(&name)?.state != State::Off {
                return Err("the machine is running already");
            }
            if let Some((volume, _)) = volume {
                around.get::<Guests>().check_free(volume)?;
            }
            let what = format_args!("vm={name} sha256={}", Hex(&digest));
            let security = around.get_mut::<Security>();
            security.measure_launch(now, subject, "vm", what)?;
            if let Some(hardware) = hardware {
                let network = around.get_mut::<Network>();
                network.attach_workload(&name, &port, hardware)?;
            }
            let guests = around.get_mut::<Guests>();
            guests.started += 1;
            let number = guests.started;
            let guest = guests.find(&name)?;
            guest.start(now, machine);
            (guest.hardware, guest.number) = (hardware, number);
            guest.volume = volume.map(|(volume, _)| volume);
            Ok(())
        })?;
        cx.say(format_args!("started {name}; see vm console {name}"));
        Ok(())
    }))
}

/// The volume of that name, which no other machine may use at the same time.
fn disk_of(around: &mut Around, name: &str) -> Result<(VolumeId, u64), Failure> {
    let found = volumes::find(&around.get::<Storage>().volumes, name)?;
    around.get::<Guests>().check_free(found.0)?;
    around.with(|guests: &mut Guests, around| {
        guests
            .volumes
            .open(|bytes| around.machine.take_buffer(bytes));
    });
    Ok(found)
}

/// Puts a file into the guest's memory from `end` on, and moves that behind it.
async fn read_into(
    cx: &mut Cx,
    path: &str,
    processor: &mut dyn VirtualProcessor,
    end: &mut usize,
) -> Result<(), Failure> {
    read_pieces(cx, path, &mut |piece| {
        let start = core::mem::replace(end, *end + piece.len());
        let place = processor.parts().1.get_mut(start..*end)?;
        place.copy_from_slice(piece);
        Some(())
    })
    .await
}

fn console(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let guest = guest(call, around)?;
    if guest.state == State::Off {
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
        let now = around.now();
        let guest = around.get_mut::<Guests>().find(&self.name).ok()?;
        let shown = guest.printed.after(&mut self.seen, room);
        let taken = match keys {
            [] => 0,
            keys => guest.type_keys(now, keys).unwrap_or(keys.len()),
        };
        let is_over = guest.state == State::Off && shown.is_empty();
        (!is_over).then_some(Said { taken, shown })
    }
}

fn logs(call: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let name = call.text(0).unwrap_or_default();
    let lines = call.number(1).map_or(LINES_USUAL, |lines| lines as usize);
    let mut all = around.get::<Guests>().all.iter();
    let guest = all.find(|it| it.settings.name.as_str() == name);
    let guest = guest.ok_or(Guests::UNKNOWN)?;
    let mut text = report.text("");
    guest.printed.visit_lines(lines, |line| {
        text.line(line.trim_end_matches('\r'));
    });
    Ok(())
}

fn type_line(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let now = around.now();
    let guest = guest(call, around)?;
    let mut keys = call.arguments.get(1..).unwrap_or_default().join(" ");
    keys.push('\r');
    if guest.type_keys(now, keys.as_bytes())? < keys.len() {
        return Err("the machine has not read all that was typed before; try again".into());
    }
    Ok(Then::Done)
}

fn pause(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    guest(call, around)?.pause()?;
    done("paused", call, report)
}

fn resume(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let now = around.now();
    guest(call, around)?.resume(now)?;
    done("resumed", call, report)
}

fn kill(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let now = around.now();
    let guest = guest(call, around)?;
    guest.kill(now)?;
    let name = guest.settings.name.clone();
    // A core may still run it.
    Ok(Then::wait(LIMIT, async move |mut cx| {
        let is_off = |around: &Around| {
            let mut all = around.get::<Guests>().all.iter();
            all.all(|it| it.settings.name != name || it.state == State::Off)
        };
        cx.until(is_off).await;
        cx.say(format_args!("killed {name}"));
        Ok(())
    }))
}

fn delete(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    if guest(call, around)?.state != State::Off {
        return Err("the machine is running; kill it first".into());
    }
    let name = call.text(0).unwrap_or_default();
    let guests = around.get_mut::<Guests>();
    guests.all.retain(|it| it.settings.name.as_str() != name);
    done("deleted", call, report)
}

fn guest<'a>(call: &Call<'_>, around: &'a mut Around) -> Result<&'a mut Guest, Failure> {
    let name = call.text(0).unwrap_or_default();
    Ok(around.get_mut::<Guests>().find(name)?)
}

fn done(what: &str, call: &Call<'_>, report: &mut Report) -> Result<Then, Failure> {
    let name = call.text(0).unwrap_or_default();
    report.text("").line(format_args!("{what} {name}"));
    Ok(Then::Done)
}
