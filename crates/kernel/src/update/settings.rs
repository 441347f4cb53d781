//! The boot settings of an installed node. New ones are tried once.
//!
//! Invariant: a kernel and settings are never new at the same time, so the two TPM slots cover every possible boot.

use super::area::UpdateArea;
use super::{Lookup, Updates, await_readiness, has_address, log, reboot};
use crate::encryption::sealing;
use crate::storage::boot_volume;
use crate::subsystem::{Failure, TaskContext};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::boot_inputs::SizedDigest;
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::limits::COMMAND_LINE_MAX;
use rayos_base::log::Level;
use rayos_boot::{CONFIG_FILE, SettingsSlot, SettingsState, TrialState, setting_words};

const FILE_BYTES_MAX: usize = 64 << 10;
/// Makes the measurement of stored settings differ from that of a stick's, even if only a secret has changed.
const FIRST_LINE: &str = "# boot set";
pub(super) const NOT_INSTALLED: &str =
    "this node was not installed on its disk; change its rayos.cfg or its command line";
pub(super) const ON_TRIAL: &str = "new boot settings are still on trial; see boot status";
const IGNORED: &str = "stored boot settings are ignored: damaged, or rayos.cfg was edited; run boot set or boot discard";
const PENDING: &str = "new boot settings wait for a reboot";

pub(super) struct StoredSettings {
    area: UpdateArea,
    pub state: SettingsState,
    /// The texts of the two slots. As in the loader, a damaged one gives way to the one before it.
    pub good: Vec<u8>,
    pub new: Vec<u8>,
    is_damaged: bool,
    is_ignored: bool,
}

impl StoredSettings {
    pub(super) async fn read(cx: &mut TaskContext, area: UpdateArea) -> Result<Self, Failure> {
        let volume = cx
            .with(|kernel, _| area.boot_volume(kernel))
            .ok_or(NOT_INSTALLED)?;
        let file = boot_volume::read_file(cx, volume, CONFIG_FILE, FILE_BYTES_MAX).await?;
        let file = file.unwrap_or_default();
        let header = area.read_table_header(cx).await?;
        let sector = area.read(cx, SettingsState::SECTOR, SECTOR_BYTES).await?;
        let state =
            SettingsState::parse(&header, &file, &sector).ok_or("cannot read the boot settings")?;
        let is_ignored = SettingsState::is_present(&header, &sector) && state.ignores(&sector);
        let good = read_slot(cx, area, state.good).await?;
        let is_damaged = good.is_none() && state.good.bytes > 0;
        let good = good.unwrap_or(file);
        let new = read_slot(cx, area, state.new).await?;
        let new = new.unwrap_or_else(|| good.clone());
        Ok(Self {
            area,
            state,
            good,
            new,
            is_damaged,
            is_ignored,
        })
    }

    /// Spares a node whose settings were never changed the search of its boot partition.
    async fn read_if_changed(
        cx: &mut TaskContext,
        area: UpdateArea,
    ) -> Result<Option<Self>, Failure> {
        let sector = area.read(cx, SettingsState::SECTOR, SECTOR_BYTES).await?;
        let header = area.read_table_header(cx).await?;
        if !SettingsState::is_present(&header, &sector) {
            return Ok(None);
        }
        Self::read(cx, area).await.map(Some)
    }

    /// The settings of the next boot.
    pub(super) fn next_words(&self) -> Vec<String> {
        let text = match self.state.trial {
            TrialState::Pending => &self.new,
            _ => &self.good,
        };
        setting_words(text).map(String::from).collect()
    }

    /// Stores the settings that the next boot tries.
    pub(super) async fn stage(
        &mut self,
        cx: &mut TaskContext,
        words: &[String],
    ) -> Result<(), Failure> {
        let text = format!("{FIRST_LINE}\n{}\n", words.join("\n"));
        let slot = self.state.spare_slot(text.as_bytes());
        let slot = slot.ok_or("the settings would exceed 4 KiB; see boot unset")?;
        // Pending settings are about to lose their slot and their seal.
        self.record(cx, TrialState::None).await?;
        self.area
            .write(cx, slot.sector.into(), text.as_bytes())
            .await?;
        sealing::seal_for_settings(cx, &text).await?;
        self.state.new = slot;
        self.state.needs_address = cx.with(|kernel, _| has_address(kernel));
        self.record(cx, TrialState::Pending).await?;
        cx.print_line(format_args!("saved the settings; reboot to try them"));
        Ok(())
    }

    /// Flushes earlier writes, then writes the state durably.
    pub(super) async fn record(
        &mut self,
        cx: &mut TaskContext,
        trial: TrialState,
    ) -> Result<(), Failure> {
        self.state.trial = trial;
        self.is_ignored = false;
        self.area.flush(cx).await?;
        self.area
            .write(cx, SettingsState::SECTOR, &self.state.to_bytes())
            .await?;
        self.area.flush(cx).await?;
        self.update_warning(cx);
        Ok(())
    }

    fn update_warning(&self, cx: &mut TaskContext) {
        let warning = match self.state.trial {
            TrialState::Pending => Some(PENDING),
            TrialState::Failed => Some("the last change of the boot settings was rolled back"),
            _ if self.is_ignored => Some(IGNORED),
            _ if self.is_damaged => Some("the boot settings are damaged; using rayos.cfg"),
            _ => None,
        };
        cx.with(|kernel, _| kernel.get_mut::<Updates>().settings_warning = warning);
    }

    /// Confirms the running settings when the node becomes ready, or reboots if the deadline passes first.
    async fn confirm_when_ready(&mut self, cx: &mut TaskContext) -> Result<(), Failure> {
        if let Err(reason) = await_readiness(cx, self.state.needs_address).await {
            reboot(cx);
            return Err(format!("the node {reason}; rebooting with the old boot settings").into());
        }
        // This comes first, so that no power cut leaves confirmed settings with those slots.
        sealing::remove_slots_if_tpm_is_off(cx).await?;
        self.state.good = self.state.new;
        self.is_damaged = false;
        self.record(cx, TrialState::None).await?;
        log(
            cx,
            Level::Info,
            format_args!("confirmed the new boot settings"),
        );
        Ok(())
    }
}

async fn read_slot(
    cx: &mut TaskContext,
    area: UpdateArea,
    slot: SettingsSlot,
) -> Result<Option<Vec<u8>>, Failure> {
    let bytes = usize::from(slot.bytes);
    if !(1..COMMAND_LINE_MAX).contains(&bytes) {
        return Ok(None);
    }
    let text = &area.read(cx, slot.sector.into(), bytes).await?[..bytes];
    Ok(slot.holds(text).then(|| text.into()))
}

/// Supervises the trial of new settings, if any, and then removes the TPM slot that no boot needs.
pub(super) async fn run_trial(cx: &mut TaskContext, area: UpdateArea) -> Result<(), Failure> {
    if let Some(mut stored) = StoredSettings::read_if_changed(cx, area).await? {
        stored.update_warning(cx);
        let running = cx.with(|kernel, _| kernel.machine.boot_inputs().ramdisk);
        let is_new_running = running == Some(SizedDigest::of_settings(&stored.new));
        match stored.state.trial {
            TrialState::Started if is_new_running => stored.confirm_when_ready(cx).await?,
            // The node has booted from a stick, and the disk's loader has yet to decide.
            TrialState::Started | TrialState::Pending => return Ok(()),
            TrialState::None | TrialState::Staged | TrialState::Failed => {}
        }
    }
    sealing::remove_stale_slot(cx).await
}

/// Fails while new settings are pending or on trial.
pub(super) async fn check_settled(cx: &mut TaskContext, area: UpdateArea) -> Result<(), Failure> {
    let stored = StoredSettings::read_if_changed(cx, area).await?;
    match stored.map(|it| it.state.trial) {
        Some(TrialState::Pending) => Err(format!("{PENDING}; reboot, or run boot discard").into()),
        Some(TrialState::Started) => Err(ON_TRIAL.into()),
        _ => Ok(()),
    }
}
