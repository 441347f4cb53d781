//! A/B updates: a new kernel is tried once, and stays only if it gets ready.
//!
//! Invariant: at any power cut, the disk boots a whole kernel that was confirmed, or tries a signed one.

mod area;
mod commands;
pub mod package;
pub mod state;

use self::area::Area;
use self::state::Trial;
use crate::net::network::Network;
use crate::subsystem::{Around, Cx, Entry, Subsystem};
use alloc::boxed::Box;
use alloc::rc::Weak;
use rayos_base::boot_inputs::Measured;
use rayos_base::failure::Failure;
use rayos_base::job::Order;
use rayos_base::log::Level;
use rayos_base::machine::PowerAction;
use rayos_base::measurement::Visit;
use rayos_base::oneshot::Answer;
use rayos_base::time::Duration;

pub const ENTRY: Entry = Entry {
    commands: &[commands::ROWS],
    ..Entry::of(|_| Box::<Updates>::default())
};

/// A kernel on trial must have run for the first of these, and be ready by the second.
const TRIAL: [Duration; 2] = [Duration::from_secs(10), Duration::from_secs(120)];
const JUDGE_LIMIT: Duration = Duration::from_secs(600);

counters! {
    /// What became of updates since boot.
    struct Counters: "update" {
        /// Updates that were written to the disk.
        installed,
        /// Updates that were not signed, or damaged, or could not be written.
        refused,
        /// Failed trials that were found at boot.
        rolled_back,
    }
}

#[derive(Default)]
pub struct Updates {
    has_looked: bool,
    judging: Option<Answer<Result<(), Failure>>>,
    /// Lives as long as the command that writes an update.
    installing: Weak<()>,
    counters: Counters,
}

fn has_address(around: &Around) -> bool {
    around.get::<Network>().addresses().next().is_some()
}

/// Confirms the running kernel if it is on trial and gets ready, and reboots if it does not.
async fn judge(mut cx: Cx, area: Area) -> Result<(), Failure> {
    let mut state = area.state(&mut cx).await?;
    let note = |cx: &mut Cx, level, name: &str, what: &str| {
        cx.with(|around, _| around.note(level, "update", format_args!("{name} {what}")));
    };
    if state.trial == Trial::Failed {
        cx.with(|around, _| around.get_mut::<Updates>().counters.rolled_back = 1);
        note(
            &mut cx,
            Level::Warn,
            &state.new.name,
            "did not get ready and was rolled back",
        );
    }
    // A stick may have booted in the middle of a trial.
    if state.trial != Trial::Begun || own_code(&mut cx).await?.digest != state.new.code {
        return Ok(());
    }
    let [earliest, latest] = cx.with(|around, _| TRIAL.map(|it| around.now() + it));
    let is_ready = |around: &Around| {
        around.now() >= earliest
            && around.is_listening()
            && (has_address(around) || !state.needs_address)
    };
    while !cx.with(|around, _| is_ready(around)) {
        if cx.with(|around, _| around.now() >= latest) {
            note(
                &mut cx,
                Level::Error,
                &state.new.name,
                "has no address; rebooting into the old kernel",
            );
            cx.with(|around, _| around.want_power(PowerAction::Reboot));
            return Ok(());
        }
        cx.until(&is_ready).await;
    }
    (state.good, state.trial) = (core::mem::take(&mut state.new), Trial::None);
    area.set_state(&mut cx, &state).await?;
    note(
        &mut cx,
        Level::Info,
        &state.good.name,
        "is ready, and boots from now on",
    );
    Ok(())
}

async fn own_code(cx: &mut Cx) -> Result<Measured, Failure> {
    let job = cx.with(|around, _| {
        let parts = around.machine.boot_inputs().code;
        around.start_job(Order::long(Duration::from_millis(100)), move || {
            Measured::of_parts(&parts)
        })
    });
    Ok(job?.await?)
}

impl Subsystem for Updates {
    fn step(&mut self, around: &mut Around) {
        if !self.has_looked
            && let Some(area) = Area::find(around)
        {
            self.has_looked = true;
            self.judging =
                Some(around.start_task(JUDGE_LIMIT, async move |cx| judge(cx, area).await));
        }
        if let Some(result) = self.judging.as_ref().and_then(Answer::take) {
            self.judging = None;
            if let Ok(Err(failure)) = result {
                around.note(Level::Error, "update", format_args!("{}", failure.text));
            }
        }
    }

    fn is_at_rest(&self, _: &Around) -> bool {
        true
    }

    fn visit_warnings(&self, visit: &mut dyn FnMut(&str, core::fmt::Arguments<'_>)) {
        if self.counters.rolled_back > 0 && self.counters.installed == 0 {
            visit(
                "update status",
                format_args!("the last update was rolled back"),
            );
        }
    }

    fn visit_measurements(&self, _: &Around, visit: &mut Visit<'_>) {
        self.counters.visit(&[], visit);
    }
}
