//! `config apply --confirm`: a change that is undone unless it is confirmed.
//!
//! The undo record is a resource, so every node has it on its disk and runs its own timer. The change is therefore undone
//! even if it has cut the nodes off from each other. A reboot restarts the node's timer.

use crate::subsystem::{ConfigChange, Controller, Failure, KernelContext, Unconfirmed};
use rayos_base::log::Level;
use rayos_base::time::{Duration, Instant};
use rayos_config::{Configuration, Schema};

pub(super) const CONTROLLER: Controller = Controller::passive(&[Schema::of::<Unconfirmed>()]);

/// Adds to `draft` the record that leads back to the current configuration.
pub(super) fn require(
    cx: &KernelContext,
    draft: &mut Configuration,
    id: u64,
    timeout: Duration,
) -> Result<(), Failure> {
    let current = cx.config.current();
    check_confirmed(current)?;

    // The record must also undo what the subsystems add to the change.
    ConfigChange::complete(cx, draft)?;
    let undo = draft.changes_to(current);
    draft.put(
        "",
        &Unconfirmed {
            id,
            timeout_ns: timeout.as_nanos(),
            undo,
        },
    );
    Ok(())
}

pub(super) fn check_confirmed(config: &Configuration) -> Result<(), Failure> {
    if config.contains::<Unconfirmed>("") {
        Err("an earlier change is unconfirmed; run config confirm or config rollback".into())
    } else {
        Ok(())
    }
}

/// Undoes the unconfirmed change, and returns whether there was one.
pub(super) fn undo(config: &mut Configuration) -> bool {
    if let Some(change) = config.get::<Unconfirmed>("") {
        config.apply_changes(&change.undo);
    }
    config.remove::<Unconfirmed>("")
}

/// The ID of the unconfirmed change, and when this node undoes it.
#[derive(Default)]
pub(super) struct ConfirmationTimer(Option<(u64, Instant)>);

impl ConfirmationTimer {
    pub(super) fn follow(&mut self, cx: &KernelContext) {
        self.0 = cx.config.current().get::<Unconfirmed>("").map(|change| {
            let running = self.0.filter(|it| it.0 == change.id);
            running.unwrap_or((
                change.id,
                cx.now() + Duration::from_nanos(change.timeout_ns),
            ))
        });
    }

    pub(super) fn step(&mut self, cx: &mut KernelContext) {
        if self.0.take_if(|it| it.1 <= cx.now()).is_none() {
            return;
        }
        let mut draft = cx.config.current().clone();
        if undo(&mut draft) {
            cx.write_log(
                Level::Warn,
                "config",
                format_args!("rolled back a change that was not confirmed"),
            );
            cx.undo_changes(
                "undo of an unconfirmed change",
                &cx.config.current().changes_to(&draft),
            );
        }
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.0.map(|it| it.1)
    }
}
