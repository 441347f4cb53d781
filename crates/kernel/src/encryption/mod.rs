//! Unlocks encrypted disks at boot, or with the recovery key.
//!
//! Invariant: no disk is unlocked automatically after a command has changed the node. Otherwise a thief could boot
//! without the disk and its restrictions, prepare the node, and then plug the disk in.

pub(crate) mod sealing;

use crate::security::Security;
use crate::storage::Storage;
use crate::storage::commands::files::is_storage_ready;
use crate::subsystem::*;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::log::Level;
use rayos_base::oneshot::Receiver;
use rayos_base::report::Report;
use rayos_base::time::{Duration, Instant};
use rayos_partition::keys::RecoveryKey;

uses!(Encryption: Security, Storage);

pub(crate) const ENTRY: SubsystemEntry = SubsystemEntry {
    commands: &[COMMANDS],
    ..SubsystemEntry::with_constructor(new)
};

const TIMEOUT: Duration = Duration::from_secs(120);

const COMMANDS: CommandTable = &[extend_command(
    "storage",
    actions! {
        "unlock" [required("KEY", ArgumentKind::Text)] "open encrypted disks with recovery-disk-key=...",
            ADMINISTER, mutating(unlock);
        "seal" [] "let only this kernel and these boot settings open the disks at boot", ADMINISTER, mutating(seal);
    },
)];

#[derive(Default)]
pub(crate) struct Encryption {
    unlocking: Option<Receiver<Result<(), Failure>>>,
    /// The locked disks, and whether the TPM had failed. Each change is worth an attempt to unlock them.
    conditions: (Vec<usize>, bool),
    has_run_commands: bool,
    /// Why a disk is locked.
    warning: Option<String>,
    is_seal_outdated: bool,
}

fn new(cx: &mut KernelContext) -> Box<dyn Subsystem> {
    cx.get_mut::<Storage>().seal_keys =
        Some(|cx, keys, is_installed| Box::pin(sealing::seal(cx, keys, is_installed)));
    Box::<Encryption>::default()
}

impl Encryption {
    fn maybe_start_unlocking(&mut self, cx: &mut KernelContext) {
        let layouts = &cx.get::<Storage>().layouts;
        let has_tpm_failed = cx.get::<Security>().measured.has_tpm_failed();
        let conditions = (Vec::from_iter(layouts.locked_disks()), has_tpm_failed);
        if conditions == self.conditions || !layouts.is_idle() {
            return;
        }
        self.conditions = conditions;
        self.warning = None;
        match layouts.locked_slots() {
            Err(reason) => self.warn(cx, reason),
            Ok(_) if self.has_run_commands => {
                self.warn(
                    cx,
                    "the disk or the TPM was not ready at boot; reboot, or see storage unlock",
                );
            }
            Ok(slots) => {
                cx.get_mut::<Storage>().is_unlocking = true;
                let unlock = async move |mut cx| sealing::unlock(&mut cx, &slots).await;
                self.unlocking = Some(cx.start_task(TIMEOUT, unlock));
            }
        }
    }

    fn warn(&mut self, cx: &KernelContext, reason: &str) {
        if let Some(disk) = self.conditions.0.first() {
            let text = self
                .warning
                .insert(format!("disk{disk} is locked: {reason}"));
            cx.write_log(Level::Error, "storage", format_args!("{text}"));
        }
    }
}

impl Subsystem for Encryption {
    fn step(&mut self, cx: &mut KernelContext) {
        if let Some(result) = self.unlocking.as_ref().and_then(Receiver::try_recv) {
            self.unlocking = None;
            cx.get_mut::<Storage>().is_unlocking = false;
            if let Ok(Err(failure)) = result {
                self.warn(cx, &format!("{}; see storage unlock", failure.text));
            }
        }
        if self.unlocking.is_none() {
            self.maybe_start_unlocking(cx);
        }
        let keys = cx.get::<Storage>().layouts.keys();
        self.is_seal_outdated =
            keys.is_some_and(|it| it.boot_slot.is_none() && !it.slots.tpm.is_empty());
    }

    fn next_deadline(&self, _: &KernelContext) -> Option<Instant> {
        self.unlocking.as_ref()?.is_ready().then_some(Instant::ZERO)
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        self.unlocking.is_none()
    }

    fn accepts_commands(&self) -> bool {
        self.unlocking.is_none()
    }

    fn authorize(
        &mut self,
        _: &mut KernelContext,
        request: &CommandRequest<'_>,
    ) -> Result<(), Failure> {
        self.has_run_commands |= request.action.access.is_mutating();
        Ok(())
    }

    fn visit_warnings(&self, visit: &mut dyn FnMut(&str, core::fmt::Arguments<'_>)) {
        let outdated = self.is_seal_outdated.then_some(sealing::OUTDATED);
        for text in self.warning.as_deref().into_iter().chain(outdated) {
            visit("storage status", format_args!("{text}"));
        }
    }
}

fn unlock(call: &Call, kernel: &mut KernelContext, _: &mut Report) -> CommandResult {
    let layouts = &mut kernel.get_mut::<Storage>().layouts;
    let slots = layouts.locked_slots()?;
    let key = call.text(0).and_then(RecoveryKey::parse);
    let key = key.ok_or_else(|| {
        format!(
            "expected 32 hexadecimal digits after {}",
            RecoveryKey::PREFIX
        )
    })?;
    let keys = slots.iter().find_map(|it| it.open(&it.recovery, &key.0));
    layouts.unlock(keys.ok_or("wrong recovery key")?)?;
    Ok(CommandOutcome::wait(TIMEOUT, async |mut cx| {
        cx.wait_until(is_storage_ready).await;
        cx.print_line(format_args!(
            "unlocked until the next boot; see storage seal"
        ));
        Ok(())
    }))
}

fn seal(_: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    Ok(CommandOutcome::wait(TIMEOUT, async |mut cx| {
        let mut keys =
            sealing::keys(&mut cx).ok_or("no encrypted disk is in use; see storage status")?;
        // The other slot may be that of the kernel to which a trial falls back.
        if keys.boot_slot.is_some() && keys.slots.tpm.len() > 1 {
            return Err(
                "an update or boot settings are pending or on trial; see update status".into(),
            );
        }
        let is_installed = cx.with(|kernel, _| {
            let layouts = &kernel.get::<Storage>().layouts;
            let mut disks = layouts.unlocked_disks();
            disks.any(|disk| {
                layouts
                    .state(disk)
                    .layout()
                    .is_some_and(|it| it.updates.is_some())
            })
        });
        sealing::seal(&mut cx, &mut keys, is_installed).await?;
        let outcome = keys.slots.describe();
        sealing::save(&mut cx, keys).await?;
        cx.print_line(format_args!("saved the disk's key: {outcome}"));
        Ok(())
    }))
}
