//! One machine in the list of a node, from its start to its end.

use super::launch::Launch;
use super::processor::Turn;
use super::running::{Running, Statistics};
use super::settings::Settings;
use super::volumes::Desk;
use crate::subsystem::Around;
use crate::workloads::containers::printed::Printed;
use alloc::boxed::Box;
use rayos_base::digest::Digest;
use rayos_base::fixed::Text;
use rayos_base::job::Order;
use rayos_base::log::Level;
use rayos_base::oneshot::Answer;
use rayos_base::subject::Subject;
use rayos_base::time::{Duration, Instant};

pub const OFF: &str = "the machine is off";
pub const KILLED: &str = "killed";
/// A machine that reboots sooner after its start stays off.
const REBOOT_AFTER: Duration = Duration::from_secs(10);
/// About what it takes to clear a machine's memory.
const CLEARING: Duration = Duration::from_millis(50);

pub enum Body {
    Off,
    Starting(Box<Launch>),
    On(Box<Running>),
    /// Another core clears its memory.
    Clearing(Option<Answer<()>>, Afterwards),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Afterwards {
    Off,
    Restart,
    Forget,
}

pub struct Guest {
    pub settings: Settings,
    pub body: Body,
    pub printed: Printed,
    pub statistics: Statistics,
    /// Of what it was started from, as in PCR 11.
    pub digest: Option<Digest>,
    /// When it was switched on or off.
    pub since: Instant,
    pub ending: Text<128>,
}

impl Guest {
    pub fn new(settings: Settings, now: Instant) -> Self {
        Self {
            settings,
            body: Body::Off,
            printed: Printed::default(),
            statistics: Statistics::default(),
            digest: None,
            since: now,
            ending: Text::new(),
        }
    }

    pub fn state(&self) -> &'static str {
        match &self.body {
            Body::Off => "off",
            Body::Starting(_) => "starting",
            Body::On(running) if running.ending.is_none() && running.is_held() => "paused",
            Body::On(running) if running.ending.is_none() => "running",
            Body::On(_) | Body::Clearing(..) => "stopping",
        }
    }

    pub const fn check_off(&self) -> Result<(), &'static str> {
        match self.body {
            Body::Off => Ok(()),
            _ => Err("the machine is running; stop or kill it first"),
        }
    }

    /// Another node has it now.
    pub fn has_moved(&self) -> bool {
        matches!(self.body, Body::Clearing(_, Afterwards::Forget))
            || self.running().is_some_and(|it| it.has_moved)
    }

    pub fn running(&self) -> Option<&Running> {
        match &self.body {
            Body::On(running) => Some(running),
            _ => None,
        }
    }

    pub fn running_mut(&mut self) -> Result<&mut Running, &'static str> {
        match &mut self.body {
            Body::On(running) if running.ending.is_none() => Ok(running),
            _ => Err(OFF),
        }
    }

    /// Says what has become of a machine that has ended in this step.
    pub fn step(&mut self, around: &mut Around, desk: &mut Desk) -> Option<Afterwards> {
        if let Body::On(running) = &mut self.body {
            running.step(around, desk, &mut self.printed, &mut self.statistics);
            if running.is_over()
                && let Body::On(running) = core::mem::replace(&mut self.body, Body::Off)
            {
                self.end(around, *running);
            }
        }
        let Body::Clearing(ref job, afterwards) = self.body else {
            return None;
        };
        job.as_ref().is_none_or(Answer::has_come).then(|| {
            self.body = match afterwards {
                Afterwards::Restart => Body::Starting(Launch::new(Subject::KERNEL, None)),
                _ => Body::Off,
            };
            afterwards
        })
    }

    fn end(&mut self, around: &mut Around, running: Running) {
        let (level, why, afterwards) = match running.ending {
            _ if running.has_moved => (Level::Info, "moved to another node", Afterwards::Forget),
            Some(Turn::Restarts) if around.now() >= self.since + REBOOT_AFTER => {
                (Level::Info, "rebooted", Afterwards::Restart)
            }
            Some(Turn::Restarts) => (
                Level::Warn,
                "rebooted within 10 s of its start; see vm logs",
                Afterwards::Off,
            ),
            Some(Turn::Failed(KILLED)) => (Level::Info, KILLED, Afterwards::Off),
            Some(Turn::Failed(why)) => (Level::Warn, why, Afterwards::Off),
            _ => (Level::Info, "powered off", Afterwards::Off),
        };
        self.note_end(around, level, why);
        let machine = running.release(around);
        // Without room for a job, it is cleared here.
        let job = around.start_job(Order::long(CLEARING), move || drop(machine));
        self.body = Body::Clearing(job.ok(), afterwards);
    }

    pub fn note_end(&mut self, around: &Around, level: Level, why: &str) {
        (self.ending, self.since) = (Text::cut_from(why), around.now());
        (self.statistics.used_bytes, self.statistics.reserved_bytes) = (0, 0);
        around.note(level, "vm", format_args!("{}: {why}", self.settings.name));
    }
}
