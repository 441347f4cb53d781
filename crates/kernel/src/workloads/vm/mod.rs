//! Virtual machines: other operating systems that run beside each other.
//!
//! Each processor of a machine runs in slices, as jobs on other cores, while the control loop serves the devices.
//!
//! Limits: those below; their memory is what the node has free.

pub mod access;
mod acpi;
pub mod apic;
mod arrival;
mod claim;
mod clock;
mod commands;
mod conduct;
mod copies;
pub mod devices;
mod guest;
mod identity;
mod import;
pub mod io_apic;
mod kept;
mod launch;
pub mod linux;
mod machine;
mod migration;
mod processor;
pub mod records;
mod running;
pub mod scheduled;
mod screen;
pub mod serial;
pub mod settings;
mod volumes;
mod zones;

use self::arrival::Arrival;
use self::devices::disk::Disk;
use self::guest::{Afterwards, Body, Guest};
use self::machine::Parts;
use self::running::Running;
use self::screen::Screen;
use self::settings::Settings;
use self::volumes::Desk;
use self::zones::Zones;
use crate::net::stations::STATION_BYTES_MAX;
use crate::security::Security;
use crate::subsystem::{Around, Entry, Saved, Subsystem, Wanted};
use crate::workloads::name::Name;
use alloc::boxed::Box;
use alloc::vec::Vec;
use rayos_base::digest::Digest;
use rayos_base::failure::Failure;
use rayos_base::limits::JOBS_MAX;
use rayos_base::measurement::{Value, Visit, hand_out};
use rayos_base::metric::Usage;
use rayos_base::oneshot::Reply;
use rayos_base::subject::Subject;
use rayos_base::tenant::Tenant;
use rayos_base::time::Instant;
use rayos_peer::bulk::BulkId;
use rayos_platform::memory::sweep::{Aim, Swept};

limits! {
    /// Virtual machines of a node, whatever their state.
    GUESTS_MAX = 64;
}

pub const ENTRY: Entry = Entry {
    commands: &[commands::ROWS, zones::ROWS],
    limits: &[OWN, zones::OWN],
    ..Entry::of(|_| Box::<Guests>::default())
};

/// The other jobs are left to the rest of the node.
const PROCESSOR_JOBS_MAX: usize = JOBS_MAX / 2;
/// What a machine's frames, rules and pictures can take of the heap; its list of pages comes on top.
const HEAP_BYTES: usize = STATION_BYTES_MAX + (3 << 19);

#[derive(Default)]
pub struct Guests {
    all: Vec<Guest>,
    zones: Zones,
    desk: Desk,
    screen: Screen,
    /// Since the last tick, in what is saved.
    is_changed: bool,
    /// The one machine of the scheduler that may arrive, and whether it has.
    expected: Option<(Name, bool)>,
    arrivals: Vec<Arrival>,
    /// The streams of machines that leave; each is closed when its command has ended.
    departures: Vec<(BulkId, Reply<()>)>,
    /// Commands that wait for the next tick, which comes by that time.
    waiting: Vec<(Instant, Reply<()>)>,
    refused: u64,
}

impl Guests {
    const UNKNOWN: &str = "no virtual machine has that name; see vm list";

    fn get(&self, name: &str) -> Result<&Guest, &'static str> {
        self.all
            .iter()
            .find(|guest| guest.settings.name == *name)
            .ok_or(Self::UNKNOWN)
    }

    fn find(&mut self, name: &str) -> Result<&mut Guest, &'static str> {
        self.all
            .iter_mut()
            .find(|guest| guest.settings.name == *name)
            .ok_or(Self::UNKNOWN)
    }

    fn running(&self) -> impl Iterator<Item = &Running> {
        self.all.iter().filter_map(Guest::running)
    }

    /// The tenant of a machine that runs.
    pub(super) fn tenant_of(&self, name: &str) -> Option<Tenant> {
        Some(self.get(name).ok()?.running()?.account.tenant)
    }

    /// For a job: sweeps the memory of one of the running machines. The end of the job wakes the control loop.
    pub(super) fn sweeper(
        &self,
        index: usize,
    ) -> Option<impl FnOnce(Aim, u64) -> Swept + Send + use<>> {
        let machine = self.running().nth(index)?.machine.clone();
        Some(move |aim, from| machine.sweep(aim, from))
    }

    fn check_new(&mut self, settings: &Settings) -> Result<(), Failure> {
        self.check_place(&settings.name, &settings.parent)?;
        self.check_unscheduled(&settings.parent)?;
        if self
            .all
            .iter()
            .any(|it| it.settings.hardware == settings.hardware)
        {
            return Err("another virtual machine has that hardware address".into());
        }
        if self.all.len() == GUESTS_MAX {
            self.refused += 1;
            return Err("too many virtual machines; delete one".into());
        }
        Ok(())
    }

    fn add(&mut self, now: Instant, settings: Settings) -> Result<(), Failure> {
        self.check_new(&settings)?;
        self.all.push(Guest::new(settings, now));
        self.is_changed = true;
        Ok(())
    }

    /// The machine is off and has no children.
    fn remove(&mut self, name: &str) {
        self.all.retain(|it| it.settings.name != *name);
        self.zones.rules.remove(name);
        self.is_changed = true;
    }

    /// The disk of a machine that is to run; two systems on one would destroy its contents.
    fn free_disk(&self, around: &Around, settings: &Settings) -> Result<Option<Disk>, Failure> {
        if settings.volume.is_empty() {
            return Ok(None);
        }
        let disk = Disk::new(volumes::find(around, &settings.volume)?);
        match self
            .running()
            .flat_map(|it| &it.disk)
            .any(|it| it.volume == disk.volume)
        {
            true => Err("another virtual machine uses that volume".into()),
            false => Ok(Some(disk)),
        }
    }

    /// Measures a machine that is off, and lets it run under the rules of its zone.
    fn switch_on(
        &mut self,
        around: &mut Around,
        name: &str,
        parts: Parts,
        (by, digest): (Subject, Digest),
    ) -> Result<&mut Running, Failure> {
        let (now, guest) = (around.now(), self.get(name)?);
        guest.check_off()?;
        let disk = self.free_disk(around, &guest.settings)?;
        let on = self
            .all
            .iter()
            .filter(|it| it.running().is_some())
            .chain([guest]);
        if on
            .map(|it| HEAP_BYTES + it.settings.memory_bytes / 100)
            .sum::<usize>()
            > around.spare_bytes()
        {
            return Err(
                "the node's heap has no room for another machine, about 2 MiB; see mem".into(),
            );
        }
        around
            .get_mut::<Security>()
            .measure_machine(now, by, name, &digest)?;
        let mut running = Running::new(around, &guest.settings, parts, disk)?;
        running.maybe_enforce(around, self.policy_of(name));
        running.subscription.seen = self.zones.changes;
        self.is_changed = true;
        let guest = self.find(name)?;
        *guest = Guest {
            body: Body::On(running),
            digest: Some(digest),
            ..Guest::new(guest.settings.clone(), now)
        };
        Ok(guest.running_mut()?)
    }

    fn step_machines(&mut self, around: &mut Around) {
        let mut moved = Vec::new();
        for guest in &mut self.all {
            let ended = guest.step(around, &mut self.desk);
            self.is_changed |= ended.is_some();
            if ended == Some(Afterwards::Forget) {
                moved.push(guest.settings.name.clone());
            }
        }
        moved.iter().for_each(|name| self.remove(name));
    }

    /// The processor that has waited longest, if there is room for its job: since when, its index, and its machine's.
    fn next_slice(&self, around: &Around) -> Option<((Instant, usize), usize)> {
        let due = self
            .all
            .iter()
            .enumerate()
            .filter_map(|(index, it)| Some((it.running()?.next_due()?, index)));
        due.min().filter(|_| {
            around.jobs.has_room()
                && self.running().map(Running::jobs).sum::<usize>() < PROCESSOR_JOBS_MAX
        })
    }
}

impl Subsystem for Guests {
    fn step(&mut self, around: &mut Around) {
        self.waiting.drain(..).for_each(|(_, reply)| reply.send(()));
        self.desk.step(around);
        self.step_streams(around);
        if !self.all.is_empty() {
            self.step_launch(around);
            self.broadcast(around);
            self.step_machines(around);
            while let Some(((due, processor), index)) = self.next_slice(around)
                && due <= around.now()
                && let Ok(running) = self.all[index].running_mut()
            {
                running.start_slice(around, processor);
            }
        }
        self.screen.step(around, &mut self.all);
    }

    fn send(&mut self, around: &mut Around) {
        around.is_unsaved |= core::mem::take(&mut self.is_changed);
    }

    fn save(&self, saved: &mut Saved) {
        saved.put(kept::LIST, self.items());
    }

    fn restore(&mut self, around: &mut Around, saved: &Saved) {
        saved.restore(kept::LIST, around, |around, item| {
            self.add_item(around.now(), item).map_err(|it| it.text)
        });
    }

    fn next_deadline(&self, around: &Around) -> Option<Instant> {
        let is_due = self.desk.has_asked
            || self.is_broadcast_due()
            || self.next_launch().is_some_and(|(_, it)| it.is_new());
        let own = [
            is_due.then_some(Instant::ZERO),
            self.next_slice(around).map(|((due, _), _)| due),
            self.screen.due,
        ];
        let machines = self.running().map(|it| it.next_deadline(around.get()));
        machines
            .chain(own)
            .flatten()
            .chain(self.waiting.iter().map(|(at, _)| *at))
            .min()
    }

    fn is_at_rest(&self, _: &Around) -> bool {
        self.all.is_empty() && self.arrivals.is_empty()
    }

    /// A machine that runs would lose its disk, or find other contents than it has cached.
    fn judge(&mut self, _: &mut Around, wanted: &Wanted<'_>) -> Result<(), Failure> {
        let ("storage", "delete" | "restore", [volume, ..]) =
            (wanted.command.name, wanted.action.name, wanted.arguments)
        else {
            return Ok(());
        };
        let mut on = self.all.iter().filter(|it| it.running().is_some());
        match on.find(|it| it.settings.volume == **volume) {
            Some(it) => Err(Failure::new(format_args!(
                "virtual machine {} uses that volume; stop it first",
                it.settings.name
            ))),
            None => Ok(()),
        }
    }

    fn is_settled(&self, _: &Around) -> bool {
        !self.is_changed
    }

    fn visit_usages(&self, _: &Around, visit: &mut dyn FnMut(&Usage)) {
        visit(&usage!(GUESTS_MAX, used: self.all.len(), refused: self.refused));
        self.zones.visit_usages(visit);
    }

    fn visit_measurements(&self, _: &Around, visit: &mut Visit<'_>) {
        for Guest {
            settings,
            statistics,
            ..
        } in &self.all
        {
            let measured = [
                (
                    "vm_busy",
                    "Processor time of a virtual machine.",
                    Value::Spent(statistics.busy),
                ),
                (
                    "vm_exits",
                    "Exits of a virtual machine to the hypervisor.",
                    Value::Count(statistics.exits.iter().sum()),
                ),
            ];
            hand_out(&[("vm", settings.name.as_str())], visit, &measured);
        }
    }
}
