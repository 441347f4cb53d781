//! A machine that is on: gives cores to its processors, serves its devices.

use super::devices::account::Account;
use super::devices::console::GuestConsole;
use super::devices::disk::Disk;
use super::devices::filter::FilterLoad;
use super::devices::gpu::PictureQuota;
use super::devices::keyboard::Keys;
use super::devices::link::Link;
use super::devices::virtio::RequestCounts;
use super::devices::{self, entropy};
use super::machine::{Parts, VirtualMachine};
use super::processor::{Exits, Processor, SLICE, Turn};
use super::settings::Settings;
use super::volumes::Desk;
use super::zones::{Policy, Subscription};
use crate::handlers::Resource;
use crate::net::network::Network;
use crate::security::Security;
use crate::subsystem::Around;
use crate::workloads::containers::printed::Printed;
use alloc::boxed::Box;
use alloc::rc::Weak;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cell::Cell;
use core::sync::atomic::Ordering::SeqCst;
use rayos_base::capability::CapabilitySet;
use rayos_base::job::Order;
use rayos_base::oneshot::Answer;
use rayos_base::subject::Subject;
use rayos_base::time::{Duration, Instant};
use rayos_base::virtual_processor::Doorbell;

/// Slices in one job, while nobody else wants the core.
const SLICES_MAX: u32 = 20;
/// What a slice counts against a limit at least; it also costs the control loop some ticks.
const CHARGE_MIN: Duration = Duration::from_millis(2);
/// A guest that got so much in a tick has a slice to itself; else each further frame would take its core away.
const STREAM_BYTES: usize = 16 << 10;
const LOST: Turn = Turn::Failed("lost; this is an error of RayOS");

/// What a machine has used since its start on this node.
#[derive(Default)]
pub struct Statistics {
    pub busy: Duration,
    pub exits: Exits,
    pub used_bytes: usize,
    pub reserved_bytes: usize,
    pub devices: [RequestCounts; devices::COUNT],
    pub filter: FilterLoad,
}

enum Whereabouts {
    /// With the end of its last slice, and when that was.
    Here(Processor, Turn, Instant),
    /// A core runs it.
    Away(Answer<(Processor, Turn, Duration)>),
    Lost,
}

/// What a command that works on a machine wants of it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Grip {
    Running,
    Stopped,
}

pub struct Running {
    pub machine: Arc<VirtualMachine>,
    processors: Vec<(Whereabouts, Arc<Doorbell>)>,
    pub account: Account,
    pub console: GuestConsole,
    pub keys: Keys,
    pictures: PictureQuota,
    pub link: Option<Link>,
    pub disk: Option<Disk>,
    pub policy: Policy,
    pub subscription: Subscription,
    /// It has used its share of the processor until then.
    rests_until: Instant,
    shares_core: bool,
    pub is_paused: bool,
    /// The command that works on it; that ends however the command ends.
    pub claim: Weak<Cell<Grip>>,
    /// It ends as soon as it is quiet.
    pub ending: Option<Turn>,
    /// Another node has it now.
    pub has_moved: bool,
}

impl Running {
    pub fn new(
        around: &mut Around,
        settings: &Settings,
        parts: Parts,
        mut disk: Option<Disk>,
    ) -> Result<Box<Self>, &'static str> {
        let Parts {
            mut board,
            processors,
        } = parts;
        let (now, tenant) = (
            around.now(),
            Security::lease_tenant(around, CapabilitySet::NONE)?,
        );
        let link = (!settings.port.is_empty()).then(|| Link::attach(around, settings, &mut board));
        let link = link
            .transpose()
            .inspect_err(|_| Security::release_tenant(around, tenant))?;
        board.chips.devices.disk_blocks = disk.as_ref().map_or(0, |it| it.blocks);
        board.chips.devices.has_work = true;
        let shares_core = processors.iter().any(|it| it.shares_core);
        disk.iter_mut().for_each(|it| it.shares_core = shares_core);
        let processors = processors
            .into_iter()
            .map(|it| Whereabouts::Here(it, Turn::Spent, now));
        Ok(Box::new(Self {
            processors: processors.zip(board.bells.clone()).collect(),
            machine: Arc::new(VirtualMachine::new(board)),
            account: Account {
                tenant,
                again_at: None,
            },
            console: GuestConsole::default(),
            keys: Keys::default(),
            pictures: PictureQuota::default(),
            link,
            disk,
            policy: Policy::default(),
            subscription: Subscription::default(),
            rests_until: now,
            shares_core,
            is_paused: false,
            claim: Weak::new(),
            ending: None,
            has_moved: false,
        }))
    }

    /// Puts in force what differs from the last policy; says whether the machine could be locked for that.
    pub fn maybe_enforce(&mut self, around: &mut Around, policy: Policy) -> bool {
        let (now, tenant) = (around.now(), self.account.tenant);
        let Some(mut board) = self.machine.try_lock() else {
            return false;
        };
        board.chips.devices.card.filter.set(&policy.packets);
        if policy.capabilities != self.policy.capabilities {
            let set = around.handlers.grants_mut().set_standing(
                now,
                Subject::KERNEL,
                Subject::Tenant(tenant),
                policy.capabilities,
            );
            invariant!(set.is_ok(), "a machine counts as the last administrator");
        }
        for (index, resource) in Resource::ALL.into_iter().enumerate() {
            if policy.quotas[index] != self.policy.quotas[index] {
                let limit = policy.quotas[index].unwrap_or(resource.default_limit(tenant));
                around.handlers.set_quota(now, tenant, resource, limit);
            }
        }
        self.policy = policy;
        self.account.again(now);
        true
    }

    pub fn is_held(&self) -> bool {
        self.is_paused
            || self.has_moved
            || self.ending.is_some()
            || self
                .claim
                .upgrade()
                .is_some_and(|it| it.get() == Grip::Stopped)
    }

    /// Processors that wait for a core or have one.
    pub fn jobs(&self) -> usize {
        self.processors
            .iter()
            .filter(|it| matches!(it.0, Whereabouts::Away(_)))
            .count()
    }

    /// Can nothing change its memory or its disk now?
    pub fn is_quiet(&self) -> bool {
        self.jobs() == 0 && self.disk.as_ref().is_none_or(Disk::is_idle)
    }

    pub fn is_over(&self) -> bool {
        (self.ending.is_some() || self.has_moved && self.claim.strong_count() == 0)
            && self.is_quiet()
    }

    /// Its processors, unless a core has one.
    pub fn processors(&mut self) -> Option<Vec<&mut Processor>> {
        self.processors
            .iter_mut()
            .map(|(whereabouts, _)| match whereabouts {
                Whereabouts::Here(processor, ..) => Some(processor),
                _ => None,
            })
            .collect()
    }

    pub fn step(
        &mut self,
        around: &mut Around,
        desk: &mut Desk,
        printed: &mut Printed,
        statistics: &mut Statistics,
    ) {
        let (now, is_held) = (around.now(), self.is_held());
        if self.machine.is_held.swap(is_held, SeqCst) != is_held {
            for (_, bell) in &self.processors {
                bell.ring();
            }
            self.account.again(now);
        }
        self.take_slices(now, statistics);
        if let Some(disk) = &mut self.disk {
            disk.written.take_if(|_| self.claim.strong_count() == 0);
            if self.ending.is_some() {
                disk.drop_answers(around, &self.account);
            }
        }
        if self.devices_due(around.get()).is_some_and(|due| due <= now) || self.is_over() {
            self.serve(around, desk, printed, statistics);
        }
    }

    fn take_slices(&mut self, now: Instant, statistics: &mut Statistics) {
        for (whereabouts, _) in &mut self.processors {
            let Whereabouts::Away(answer) = whereabouts else {
                continue;
            };
            match answer.take() {
                None => {}
                Some(Err(_)) => (*whereabouts, self.ending) = (Whereabouts::Lost, Some(LOST)),
                Some(Ok((mut processor, turn, took))) => {
                    statistics.busy = statistics.busy.plus(took);
                    let exits = statistics
                        .exits
                        .iter_mut()
                        .zip(core::mem::take(&mut processor.exits));
                    exits.for_each(|(sum, count)| *sum += count);
                    if let Some(percent) = self.policy.processor_percent {
                        let begun =
                            Instant::from_nanos(now.as_nanos().saturating_sub(took.as_nanos()));
                        self.rests_until = self.rests_until.max(begun)
                            + Duration::from_nanos(took.max(CHARGE_MIN).as_nanos() * 100 / percent);
                    }
                    if matches!(turn, Turn::PoweredOff | Turn::Restarts | Turn::Failed(_)) {
                        self.ending.get_or_insert(turn);
                    }
                    *whereabouts = Whereabouts::Here(processor, turn, now);
                    self.account.again(now);
                }
            }
        }
    }

    fn serve(
        &mut self,
        around: &mut Around,
        desk: &mut Desk,
        printed: &mut Printed,
        statistics: &mut Statistics,
    ) {
        let is_held = self.is_held();
        let Some(mut guard) = self.machine.try_lock() else {
            return;
        };
        let (board, account) = (&mut *guard, &mut self.account);
        let requests = |devices: &devices::Devices| {
            devices
                .transports
                .iter()
                .map(|it| it.counts.requests)
                .sum::<u64>()
        };
        let before = requests(&board.chips.devices);
        self.machine.has_news.store(false, SeqCst);
        account.again_at = None;
        if let Some(link) = &mut self.link {
            link.serve(around, account, board);
        }
        if let Some(disk) = &mut self.disk {
            disk.finish(around, account, board);
            if !is_held {
                disk.begin(around, account, board, desk);
            }
        }
        // The last words of a machine are kept.
        if !is_held || self.ending.is_some() {
            self.console.serve(around, account, board, printed);
            self.keys.serve(around, account, board);
            self.pictures.serve(around, account, board);
            entropy::serve(around, account, board);
        }
        board.interrupt(None);
        let devices = &board.chips.devices;
        (statistics.used_bytes, statistics.reserved_bytes) =
            (board.memory.used_bytes(), board.memory.reserved_bytes());
        (statistics.devices, statistics.filter) = (
            devices.transports.each_ref().map(|it| it.counts),
            devices.card.filter.load,
        );
        let (has_work, has_answered) = (devices.has_work, requests(devices) != before);
        drop(guard);
        for (index, (whereabouts, bell)) in self.processors.iter().enumerate() {
            if has_work && index == 0
                || has_answered && matches!(whereabouts, Whereabouts::Here(_, Turn::Spins(_), _))
            {
                bell.ring();
            }
        }
        if let Some(link) = &mut self.link {
            link.transmit(around, account);
            if core::mem::take(&mut link.received_bytes) >= STREAM_BYTES && self.shares_core {
                around.polls_at = Some(around.now() + SLICE + SLICE);
            }
        }
    }

    fn devices_due(&self, network: &Network) -> Option<Instant> {
        let has_news = self.machine.has_news.load(SeqCst)
            || self.disk.as_ref().is_some_and(Disk::has_answer)
            || self
                .link
                .as_ref()
                .is_some_and(|link| link.has_arrival(network));
        has_news
            .then_some(Instant::ZERO)
            .or(self.account.again_at)
            .filter(|_| !self.machine.is_busy())
    }

    /// The processor that wants a core first: from when on, and its index.
    pub fn next_due(&self) -> Option<(Instant, usize)> {
        let all = self
            .processors
            .iter()
            .enumerate()
            .filter_map(|(index, (whereabouts, bell))| {
                let Whereabouts::Here(_, turn, since) = whereabouts else {
                    return None;
                };
                let due = match *turn {
                    Turn::Waits(until) if !bell.is_rung() => until?,
                    Turn::Spins(until) if !bell.is_rung() => until,
                    _ => *since,
                };
                Some((due.max(self.rests_until), index))
            });
        all.min().filter(|_| !self.is_held())
    }

    /// There is room for a job.
    pub fn start_slice(&mut self, around: &mut Around, index: usize) {
        let whereabouts = &mut self.processors[index].0;
        let Whereabouts::Here(mut processor, ..) =
            core::mem::replace(whereabouts, Whereabouts::Lost)
        else {
            return;
        };
        let (machine, slices) = (
            self.machine.clone(),
            self.policy.processor_percent.map_or(SLICES_MAX, |_| 1),
        );
        let order = Order {
            tenant: self.account.tenant,
            ..Order::usual(SLICE)
        };
        let job = around.start_job(order, move || {
            let begun = processor.time().now;
            let turn = processor.run(&machine, slices);
            let took = processor.time().now.since(begun);
            (processor, turn, took)
        });
        match job {
            Ok(answer) => *whereabouts = Whereabouts::Away(answer),
            Err(_) => self.ending = Some(LOST),
        }
    }

    pub fn next_deadline(&self, network: &Network) -> Option<Instant> {
        let is_due = self.is_over() || self.is_held() != self.machine.is_held.load(SeqCst);
        is_due
            .then_some(Instant::ZERO)
            .or_else(|| self.devices_due(network))
    }

    /// Gives back all that a quiet machine has of the node, but its memory.
    pub fn release(mut self, around: &mut Around) -> Arc<VirtualMachine> {
        self.keys.release(around, &self.account);
        self.pictures.release(around, &self.account);
        if let Some(link) = &self.link {
            link.detach(around);
        }
        Security::release_tenant(around, self.account.tenant);
        self.machine
    }
}
