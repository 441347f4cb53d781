//! The loop that alternates between the tasks and the world, and turns panics and busy loops into findings.

use super::{Sim, Task};
use crate::heap::uncharged;
use crate::{Host, InjectedPanic, World};
use rayos_base::machine::PowerAction;
use rayos_base::time::{Duration, Instant};
use std::cell::RefCell;
use std::panic::{self, AssertUnwindSafe, catch_unwind};
use std::sync::Once;
use std::task::{Context, Waker};

/// A kernel that panics at every boot would never let the run end.
const PANICS_MAX: usize = 5;
/// Kernels that tick this often within `BUSY_WINDOW` hardly sleep, and the run would take hours.
const BUSY_TICKS: u64 = 4_000_000;
const BUSY_WINDOW: Duration = Duration::from_secs(10);

thread_local! {
    /// The messages of panics that are not yet reported. A hook also sees those of jobs, which the machine catches.
    static PANICS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// Runs `task` and the world until the task ends. Returns `false` if a finding has made it impossible to go on.
pub(super) fn block_on(sim: &Sim, mut task: Task<'_>) -> bool {
    record_panics();
    let mut stepper = Stepper {
        sim,
        window_start: sim.now(),
        ticks: vec![0; sim.consoles.len()],
    };
    let result = catch_unwind(AssertUnwindSafe(|| -> Result<(), String> {
        let mut cx = Context::from_waker(Waker::noop());
        while task.as_mut().poll(&mut cx).is_pending() {
            stepper.step()?;
        }
        Ok(())
    }));
    if let Err(reason) = result.unwrap_or_else(|_| Err(PANICS.take().join("\n"))) {
        sim.fail("the run reaches its end", reason);
        return false;
    }
    true
}

fn record_panics() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let previous = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            if !info.payload().is::<InjectedPanic>() {
                uncharged(|| PANICS.with_borrow_mut(|panics| panics.push(info.to_string())));
            }
            previous(info);
        }));
    });
    PANICS.take();
}

struct Stepper<'a> {
    sim: &'a Sim,
    window_start: Instant,
    /// For each machine, the events since `window_start` in which it was the last to tick.
    ticks: Vec<u64>,
}

impl Stepper<'_> {
    fn step(&mut self) -> Result<(), String> {
        let sim = self.sim;
        let machines = 0..sim.consoles.len();
        machines.clone().for_each(|node| sim.write_console(node));
        sim.client.borrow_mut().poll(sim.now());

        let has_panicked = catch_unwind(AssertUnwindSafe(|| self.run_world())).is_err();
        sim.timers.advance_to(sim.world().now());

        sim.client.borrow_mut().poll(sim.now());
        if let Some(host) = sim.dhcp_host.borrow_mut().as_mut() {
            host.poll(sim.now());
        }
        for node in machines {
            sim.read_console(node);
            self.apply_power_action(node);
        }
        if has_panicked {
            self.on_kernel_panic()?;
        }
        for message in PANICS.take() {
            sim.fail("no job panics", message);
        }
        self.check_kernels_sleep()
    }

    fn run_world(&mut self) {
        let sim = self.sim;
        let span = sim.timers.next_poll().since(sim.now());
        sim.world().run_until(span, |world: &mut World| {
            self.ticks[world.last_ticked()] += 1;
            false
        });
    }

    fn apply_power_action(&self, node: usize) {
        let action = self.sim.world().machine(node).power_actions.pop();
        match action {
            Some(PowerAction::Reboot) => self.sim.restart(node),
            Some(PowerAction::PowerOff) => self.sim.crash(node),
            None => {}
        }
    }

    fn on_kernel_panic(&self) -> Result<(), String> {
        let mut world = self.sim.world();
        let node = world.last_ticked();
        let message = PANICS.take().join("\n");
        self.sim
            .fail("no kernel panics", format_args!("machine {node} {message}"));
        world.reboot_after_panic(node);
        if world.panic_count(node) >= PANICS_MAX {
            world.crash(node);
            return Err(format!("machine {node} has panicked {PANICS_MAX} times"));
        }
        Ok(())
    }

    fn check_kernels_sleep(&mut self) -> Result<(), String> {
        let elapsed = self.sim.now().since(self.window_start);
        if self.ticks.iter().sum::<u64>() >= BUSY_TICKS {
            let ticks = &self.ticks;
            return Err(format!(
                "a kernel does not sleep; the machines' ticks in {elapsed}: {ticks:?}"
            ));
        }
        if elapsed >= BUSY_WINDOW {
            self.window_start = self.sim.now();
            self.ticks.fill(0);
        }
        Ok(())
    }
}
