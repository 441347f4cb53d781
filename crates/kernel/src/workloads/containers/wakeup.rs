//! Decides which containers a tick looks at.
//!
//! Most containers of a home wait for their users most of the time. Such a container *sleeps*: a tick skips it until an
//! event sets its flag, or its deadline has come. The events come from its sandbox, from its endpoint in the router,
//! and from any code that takes the container out of the table to change it. A change that concerns all containers
//! wakes all of them.
//!
//! A container cannot sleep while it has something that raises no event, such as a TCP connection of the node or an
//! attached client. Each tick then looks at it.

use super::{Container, Containers, Lookup};
use crate::security::Security;
use crate::subsystem::KernelContext;
use alloc::rc::Rc;
use core::cell::Cell;
use rayos_base::time::{Duration, Instant};
use rayos_reconciler::State;

/// The first tick after this time looks at a sleeping container anyway. That serves the slow timers of its runtime, such
/// as retries, which are not worth a tick of their own.
const SLEEP_MAX: Duration = Duration::from_millis(500);

/// Set to `true` by the source of an event.
pub(super) type WakeFlag = Rc<Cell<bool>>;

#[derive(Default)]
pub(super) struct Wakeup {
    pub flag: WakeFlag,
    sleep: Option<Sleep>,
}

#[derive(Clone, Copy)]
struct Sleep {
    since: Instant,
    deadline: Option<Instant>,
}

/// What the steps of all containers depend on.
#[derive(Default, PartialEq, Eq)]
pub(super) struct NodeConditions {
    config_generation: u64,
    policy_epoch: u64,
    grants_version: u64,
    halvings: u32,
}

impl Containers {
    pub(super) fn wake_all_on_change(&mut self, cx: &KernelContext) {
        let conditions = NodeConditions {
            config_generation: cx.config.generation,
            policy_epoch: cx.get::<Security>().policy.epoch(),
            grants_version: cx.handlers.grants().version(),
            halvings: self.throttle.halvings,
        };
        if conditions != self.conditions {
            self.conditions = conditions;
            self.table.all.iter().for_each(Container::wake);
        }
    }
}

impl Container {
    /// Makes the next tick look at the container.
    pub(super) fn wake(&self) {
        self.wakeup.flag.set(true);
    }

    pub(super) const fn is_asleep(&self) -> bool {
        self.wakeup.sleep.is_some()
    }

    /// Returns whether this tick must look at the container, which is then awake.
    pub(super) fn take_turn(&mut self, now: Instant) -> bool {
        let has_event = self.wakeup.flag.take();
        self.wakeup.sleep.take_if(|sleep| {
            let is_due = sleep.deadline.is_some_and(|at| at <= now);
            has_event || is_due || now >= sleep.since + SLEEP_MAX
        });
        !self.is_asleep()
    }

    /// Lets the container sleep after its turn, if events announce all that it waits for.
    pub(super) fn maybe_sleep(&mut self, now: Instant) {
        let is_quiet = self.state() == State::Running
            && !self.probes.have_attempts()
            && self.process.as_ref().is_some_and(|it| it.may_sleep(self));
        if is_quiet || (self.is_at_rest() && self.settings.parent.is_none()) {
            self.wakeup.sleep = Some(Sleep {
                since: now,
                deadline: self.own_deadline(),
            });
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        match self.wakeup.sleep {
            Some(sleep) if !self.wakeup.flag.get() => sleep.deadline,
            _ => self.own_deadline(),
        }
    }
}
