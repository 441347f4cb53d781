//! The kernel: one tick over everything, on a machine that is handed in.
//!
//! Sense, decide, act, observe, sleep. It orders and routes; it has no rules of its own, and
//! knows no subsystem by name. Bare metal implements `Machine` with drivers, the simulator
//! with a seeded world.

use crate::config::ShellMode;
use crate::registry::ROSTER;
use crate::shell::session::{RemoteSession, Session};
use crate::subsystem::{Around, Lender, Machine, PhaseView};
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::any::{Any, type_name};
use rayos_base::asker::Asker;
use rayos_base::console::Console;
use rayos_base::limits::CONSOLES_MAX;
use rayos_base::subject::Subject;
use rayos_base::time::{Duration, Instant};
use rayos_base::trace::Kind;

/// The phases of a tick with what each may take.
const PHASES: [(&str, Duration); 4] = [
    ("sense", Duration::from_millis(1)),
    ("decide", Duration::from_millis(1)),
    ("shell", Duration::from_millis(10)),
    ("act", Duration::from_millis(2)),
];

/// Everything that runs on one machine.
pub struct Kernel {
    around: Lender,
    sessions: Vec<(Session, Seat)>,
    remotes: Vec<RemoteSession>,
    /// The machine was switched off or restarted and came back from that.
    is_stopped: bool,
}

/// What a session sits on.
#[derive(Clone, Copy)]
enum Seat {
    /// A console of the machine.
    Machine(usize),
    /// One that a subsystem brings: its place in the roster, and which of its consoles.
    Subsystem(usize, usize),
}

impl Seat {
    fn all() -> impl Iterator<Item = Self> {
        let entries = ROSTER.iter().enumerate();
        let brought = entries.flat_map(|(place, entry)| {
            (0..entry.consoles).map(move |it| Self::Subsystem(place, it))
        });
        (0..CONSOLES_MAX).map(Self::Machine).chain(brought)
    }

    fn console(self, around: &mut Around) -> Option<&mut dyn Console> {
        match self {
            Self::Machine(index) => around.machine.console(index),
            Self::Subsystem(place, index) => around.subsystem_at(place)?.console(index),
        }
    }

    fn is_at_rest(self, around: &Around) -> bool {
        matches!(self, Self::Subsystem(place, _) if !around.is_awake(place))
    }

    /// Can its session wait for the next round?
    fn may_skip(self, session: &Session, around: &Around) -> bool {
        let is_left_out = match self {
            Self::Machine(_) => !around.ends_round(),
            Self::Subsystem(..) => self.is_at_rest(around),
        };
        is_left_out && session.is_quiet()
    }

    /// Whose commands are typed there.
    fn asker(self, around: &mut Around) -> Asker {
        match self {
            Self::Machine(index) => Asker::new(Subject::console(index).unwrap_or(Subject::KERNEL)),
            Self::Subsystem(place, index) => around
                .subsystem_at(place)
                .map_or(Asker::looking(Subject::Visitor), |it| it.asker(index)),
        }
    }
}

impl Kernel {
    /// Takes all the memory that the loop needs.
    pub fn new(machine: impl Machine) -> Self {
        let config = &machine.boot().config;
        machine.log().set_levels(config.log_levels.clone());
        let shell = config.shell;
        let sessions = Seat::all().map(|seat| {
            let session = match seat {
                // A program may be at the other end of the serial line, but not before the screen.
                Seat::Machine(0) => Session::new(shell),
                Seat::Machine(_) => Session::new(ShellMode::Interactive),
                Seat::Subsystem(..) => Session::for_requests(),
            };
            (session, seat)
        });
        let sessions = sessions.collect();
        let mut around = Around::new(Box::new(machine), ROSTER);
        around.tick.phases = PHASES.map(|(name, budget)| PhaseView {
            name,
            budget,
            ..PhaseView::default()
        });
        Self {
            around: Lender::new(around),
            sessions,
            remotes: Vec::new(),
            is_stopped: false,
        }
    }

    /// What the subsystems have around them.
    pub fn around(&mut self) -> &mut Around {
        &mut self.around
    }

    /// The machine, as the type that was handed in.
    pub fn machine<M: Machine>(&self) -> &M {
        let machine: &dyn Any = &*self.around.machine;
        machine.downcast_ref().unwrap_or_else(|| another::<M>())
    }

    pub fn machine_mut<M: Machine>(&mut self) -> &mut M {
        let machine: &mut dyn Any = &mut *self.around.machine;
        machine.downcast_mut().unwrap_or_else(|| another::<M>())
    }

    /// Does what there is to do now; answers when it wants to be called again though
    /// nothing arrives. A console that has room again or has received something, too,
    /// is a reason to call it.
    pub fn tick(&mut self) -> Option<Instant> {
        if self.is_stopped {
            return None;
        }
        let next = self.run_phases();
        self.around.pauses.on_sleep(next);
        next
    }

    fn run_phases(&mut self) -> Option<Instant> {
        let mut now = self.around.now();
        self.around.begin_tick(now);
        let phases = [Self::sense, Self::decide, Self::shell, Self::act];
        for (index, phase) in phases.into_iter().enumerate() {
            phase(self);
            now = self.account(index, now);
        }
        self.around.end_tick();
        self.around.skip_pauses(now);
        let polls_at = self.around.polls_at.take();
        if polls_at.is_none() && self.around.machine.rest_devices(now) {
            return Some(now);
        }
        let around = &*self.around;
        let sessions = self.sessions.iter();
        let sessions = sessions.filter_map(|(session, _)| session.next_deadline(now));
        let sessions = sessions.chain(self.remotes.iter().filter_map(|it| it.next_deadline(now)));
        let own = [
            around.subsystems_deadline(),
            (!around.logins.is_empty()).then_some(now),
            around.machine.next_device_deadline(now),
            polls_at,
            around.power_deadline(),
            around.background_deadline(now),
        ];
        let own = own.into_iter().flatten();
        sessions.chain(own).min()
    }

    /// Returns the time at which the phase has ended.
    fn account(&mut self, index: usize, start: Instant) -> Instant {
        let now = self.around.now();
        let used = now.since(start);
        let phase = &mut self.around.tick.phases[index];
        phase.longest = phase.longest.max(used);
        phase.recent.push(short(used));
        if used > phase.budget {
            phase.overruns += 1;
            let (used, budget) = (used.as_nanos(), phase.budget.as_nanos());
            let trace = self.around.trace();
            trace.push(now, 0, Kind::SlowTick, used, budget);
        }
        now
    }

    /// Rings to drivers, sectors to askers, frames to connections, keys to consoles.
    fn sense(&mut self) {
        let now = self.around.now();
        self.around.skip_pauses(now);
        self.around.machine.poll_devices(now);
        if self.around.machine.take_power_button() {
            self.around.on_power_button();
        }
        self.around.deliver_jobs();
        self.around.each_awake(|it, around| it.receive(around));
        if !self.around.is_listening() {
            return;
        }
        for (session, seat) in &mut self.sessions {
            if !seat.is_at_rest(&self.around)
                && let Some(console) = seat.console(&mut self.around)
            {
                session.receive(console);
            }
        }
        let is_due = |it: &Session| it.next_deadline(now).is_some_and(|due| due <= now);
        if all_sessions(&self.sessions, &self.remotes).any(is_due) {
            self.around.wake_all();
        }
    }

    /// What has come and what time it is, to the subsystems.
    fn decide(&mut self) {
        self.around.each_awake(|it, around| it.step(around));
        self.is_stopped = self.around.maybe_power();
    }

    /// Lines to commands to reports.
    fn shell(&mut self) {
        self.around.step_background();
        // A line that comes in this tick runs in the next one.
        if all_sessions(&self.sessions, &self.remotes).any(Session::may_run) {
            self.look_at_sessions();
        }
        while let Some(login) = self.around.logins.pop() {
            self.remotes.push(RemoteSession::new(login, &self.around));
        }
        self.remotes.retain_mut(|it| it.step(&mut self.around));
        for (session, seat) in &mut self.sessions {
            if seat.may_skip(session, &self.around) {
                continue;
            }
            let Some(console) = seat.console(&mut self.around) else {
                session.leave();
                if let Seat::Subsystem(place, index) = seat {
                    let subsystem = self.around.subsystem_at(*place);
                    subsystem
                        .into_iter()
                        .for_each(|it| it.on_session_left(*index));
                }
                continue;
            };
            // A request's line runs in the tick in which it has come.
            if let Seat::Subsystem(..) = seat {
                session.receive(console);
            }
            session.set_asker(seat.asker(&mut self.around));
            session.step(&mut self.around);
            if session.has_been_ready() && self.around.tick.ready_at.is_none() {
                self.around.tick.ready_at = Some(self.around.now());
            }
            if let Some(line) = session.take_begun()
                && let Seat::Machine(index) = seat
                && let Some(by) = Subject::console(*index)
            {
                self.around.each(|it, around| it.on_line(around, by, line));
            }
        }
    }

    fn look_at_sessions(&mut self) {
        let seen = &mut *self.around.seen;
        seen.modes.clear();
        seen.usages.clear();
        for session in all_sessions(&self.sessions, &self.remotes) {
            seen.modes.push(session.mode());
            session.visit_usages(&mut |usage| seen.usages.push(*usage));
        }
    }

    /// Answers to consoles, what is to happen once they are out, requests to disks, and
    /// segments to ports.
    fn act(&mut self) {
        let now = self.around.now();
        for (session, seat) in &mut self.sessions {
            if seat.may_skip(session, &self.around) {
                continue;
            }
            let Some(console) = seat.console(&mut self.around) else {
                continue;
            };
            let last = session.send(now, console);
            if let Some(arrived) = console.take_arrival() {
                let took = self.around.now().since(arrived);
                self.around.tick.answers.push(short(took));
            }
            if let Some(last) = last {
                last(&mut self.around);
            }
        }
        for remote in &mut self.remotes {
            remote.send(&mut self.around);
        }
        if !self.around.evidence.is_empty() {
            self.around.wake_all();
        }
        self.around.each_awake_back(|it, around| it.send(around));
        self.is_stopped = self.is_stopped || self.around.maybe_power();
    }
}

fn all_sessions<'a>(
    seated: &'a [(Session, Seat)],
    remotes: &'a [RemoteSession],
) -> impl Iterator<Item = &'a Session> {
    let seated = seated.iter().map(|(session, _)| session);
    seated.chain(remotes.iter().map(RemoteSession::session))
}

fn short(span: Duration) -> u32 {
    span.as_nanos().try_into().unwrap_or(u32::MAX)
}

#[cold]
fn another<M>() -> ! {
    panic!("the kernel does not run on a {}", type_name::<M>())
}
