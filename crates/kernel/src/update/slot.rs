//! Stages an update on this node, activates it, and confirms or discards it.

use super::area::UpdateArea;
use super::{Lookup, RunningKernel, Updates, has_address, log, settings};
use crate::cluster::timeline::{self, EventKind};
use crate::encryption::sealing;
use crate::storage::commands::files::is_storage_ready;
use crate::storage::limits::RAW_REQUEST_BYTES;
use crate::subsystem::{Failure, TaskContext};
use alloc::format;
use alloc::rc::Rc;
use alloc::vec::Vec;
use rayos_base::digest::Hex;
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::log::Level;
use rayos_boot::{BootState, KernelSlot, TrialState, UpdatePackage};

const NOT_AN_UPDATE: &str =
    "the file is not an update; use a release's rayos.update, or make one with cargo xtask update";
pub(super) const NO_AREA: &str =
    "this node was not installed on its disk, so it cannot be updated; see install";

/// The exclusive right to change the boot state and the boot settings.
pub(super) struct Slots {
    area: UpdateArea,
    pub state: BootState,
    _claim: Rc<()>,
}

pub(super) async fn find_area(cx: &mut TaskContext) -> Option<UpdateArea> {
    cx.wait_until(is_storage_ready).await;
    cx.with(|kernel, _| UpdateArea::find(kernel))
}

impl Slots {
    pub(super) async fn open(cx: &mut TaskContext) -> Result<Self, Failure> {
        let area = find_area(cx).await.ok_or(NO_AREA)?;
        cx.wait_until(|kernel| !kernel.get::<Updates>().is_claimed())
            .await;
        let claim = Rc::new(());
        cx.with(|kernel, _| {
            let updates = kernel.get_mut::<Updates>();
            if updates.is_claimed() {
                return Err("another command is writing an update or boot settings");
            }
            updates.claim = Rc::downgrade(&claim);
            Ok(())
        })?;
        Ok(Self {
            area,
            state: area.read_boot_state(cx).await?,
            _claim: claim,
        })
    }

    async fn set_trial(&mut self, cx: &mut TaskContext, trial: TrialState) -> Result<(), Failure> {
        self.state.trial = trial;
        self.area.write_boot_state(cx, &self.state).await
    }

    /// Makes the next boot a trial of the staged update.
    pub(super) async fn activate(&mut self, cx: &mut TaskContext) -> Result<(), Failure> {
        settings::check_settled(cx, self.area).await?;
        if let Some(keys) = sealing::keys(cx).filter(|it| !it.slots.tpm.is_empty()) {
            let digests = self.area.kernel_digests(cx, &self.state.new).await?;
            sealing::seal_for_update(cx, keys, &digests).await?;
        }
        self.state.needs_address = cx.with(|kernel, _| has_address(kernel));
        self.set_trial(cx, TrialState::Pending).await
    }

    pub(super) async fn confirm(&mut self, cx: &mut TaskContext) -> Result<(), Failure> {
        self.state.good = self.state.new;
        self.set_trial(cx, TrialState::None).await?;
        cx.with(|kernel, _| kernel.get_mut::<Updates>().kernel = RunningKernel::Confirmed);
        let name = self.state.good.package.name();
        let text = format!("was updated to {name}");
        cx.with(|kernel, _| timeline::record_own(kernel, EventKind::NodeUpdated, &text));
        log(
            cx,
            Level::Info,
            format_args!("{name} is ready, and boots from now on"),
        );
        sealing::remove_stale_slot(cx).await
    }

    pub(super) async fn discard(&mut self, cx: &mut TaskContext) -> Result<(), Failure> {
        // Otherwise a second seal is that of new boot settings.
        let is_sealed_for = self.state.trial == TrialState::Pending;
        self.set_trial(cx, TrialState::None).await?;
        if is_sealed_for {
            sealing::remove_stale_slot(cx).await?;
        }
        Ok(())
    }

    /// Writes the file that `send` passes to the writer into the free slot.
    pub(super) async fn stage(
        &mut self,
        cx: &mut TaskContext,
        send: impl AsyncFnOnce(&mut TaskContext, &mut SlotWriter<'_>) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        if self.state.trial == TrialState::Started {
            return Err("the last update is still on trial; see update status".into());
        }
        settings::check_settled(cx, self.area).await?;
        let mut writer = SlotWriter {
            first: self.area.spare_slot_sector(&self.state),
            slots: self,
            package: None,
            buffer: Vec::new(),
            written: 0,
        };
        let result = match send(cx, &mut writer).await {
            Ok(()) => writer.finish(cx).await,
            failure => failure,
        };
        cx.with(|kernel, _| {
            let counters = &mut kernel.get_mut::<Updates>().counters;
            match result {
                Ok(()) => counters.installed += 1,
                Err(_) => counters.refused += 1,
            }
        });
        result
    }
}

/// Nothing is written before the signature is verified, and the slot counts only after it has been read back.
pub(super) struct SlotWriter<'a> {
    slots: &'a mut Slots,
    first: u64,
    package: Option<UpdatePackage>,
    buffer: Vec<u8>,
    written: u64,
}

impl SlotWriter<'_> {
    pub(super) async fn write(
        &mut self,
        cx: &mut TaskContext,
        chunk: &[u8],
    ) -> Result<(), Failure> {
        self.buffer.extend_from_slice(chunk);
        if let (None, Some(header)) = (&self.package, self.buffer.first_chunk()) {
            let header = UpdatePackage::parse(header).ok_or(NOT_AN_UPDATE)?;
            let key = cx.with(|kernel, _| kernel.boot_view().config.update_key);
            let key =
                key.ok_or("no key is trusted to sign updates; run boot set update-key=KEY")?;
            if !header.is_signed_by(&key) {
                return Err("the update is not signed with the key in update-key".into());
            }
            self.package = Some(header);
            self.buffer.drain(..UpdatePackage::HEADER_BYTES);
            // The slot of a pending update is about to be overwritten.
            self.slots.discard(cx).await?;
        }

        let Some(package) = &self.package else {
            return Ok(());
        };
        let bytes = package.body_bytes();
        if self.written + self.buffer.len() as u64 > bytes.min(self.slots.area.slot_bytes()) {
            return Err("the update is longer than its header says, or too large for the slots of this node's disk".into());
        }

        while let count @ 1.. = RAW_REQUEST_BYTES.min((bytes - self.written) as usize)
            && self.buffer.len() >= count
        {
            let sector = self.first + self.written / SECTOR_BYTES as u64;
            self.slots
                .area
                .write(cx, sector, &self.buffer[..count])
                .await?;
            self.buffer.drain(..count);
            self.written += count as u64;
        }
        Ok(())
    }

    async fn finish(self, cx: &mut TaskContext) -> Result<(), Failure> {
        let package = self.package.ok_or(NOT_AN_UPDATE)?;
        let slot = KernelSlot {
            sector: self.first,
            package,
        };
        self.slots.area.verify(cx, &slot).await?;
        self.slots.state.new = slot;
        self.slots.state.needs_cluster = false;
        self.slots.set_trial(cx, TrialState::Staged).await?;
        let name = package.name();
        let code = Hex(&package.code);
        log(
            cx,
            Level::Info,
            format_args!("installed {name}; the hash of its code is {code}"),
        );
        Ok(())
    }
}
