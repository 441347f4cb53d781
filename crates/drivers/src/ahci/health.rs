//! A SATA disk's SMART status and device statistics (ACS-3).
//!
//! The SMART attributes are not read, because each maker gives them its own meaning.

use super::{AtaCommand, DATA_AT, FIS_AT, LINK_CHANGED, Port};
use crate::controller::Result;
use crate::controller::unit::Unit;
use crate::devices::health::{DiskFailure, DiskHealth};
use rayos_base::time::{Duration, Instant};
use rayos_platform::memory::SharedMemory;

/// The commands cannot be queued, so each reading holds up the disk's requests.
const INTERVAL: Duration = Duration::from_secs(300);

const SMART: u8 = 0xb0;
const RETURN_STATUS: u16 = 0xda;
/// The value in bits 8 to 23 of the block number of every SMART command.
const SMART_KEY: u64 = 0xc24f;
/// The value that the disk returns in its place if it predicts a failure.
const THRESHOLD_EXCEEDED: [u8; 2] = [0xf4, 0x2c];
/// The offset of those bits in the register FIS from the disk (AHCI 1.3.1, 4.2.1).
const RETURNED_KEY_AT: usize = FIS_AT + 0x40 + 5;

const READ_LOG: u8 = 0x2f;
const DIRECTORY_LOG: u8 = 0;
const STATISTICS_LOG: u8 = 4;
const TEMPERATURE_PAGE: u8 = 5;
const CURRENT_TEMPERATURE_AT: usize = 0x08;
const TEMPERATURE_LIMIT_AT: usize = 0x58;
const SOLID_STATE_PAGE: u8 = 7;
const ENDURANCE_USED_AT: usize = 0x08;
/// The flags in the last byte of a statistic.
const SUPPORTED_AND_VALID: u8 = 0xc0;

/// Reads a disk's health periodically. A source that has never answered is not asked again.
pub(super) struct HealthReader {
    has_status: bool,
    has_logs: bool,
    is_first_reading: bool,
    due: Instant,
}

impl HealthReader {
    /// The port's page must hold the IDENTIFY DEVICE data.
    pub(super) fn new(port: &Port<'_>) -> Self {
        let word = |index: usize| port.page.read_u16(DATA_AT + 2 * index);
        Self {
            // The words are valid, and SMART is supported and enabled.
            has_status: word(83) >> 14 == 1 && word(82) & word(85) & 1 != 0,
            // The word is valid, and general purpose logging is supported.
            has_logs: word(84) & 0xc020 == 0x4020,
            is_first_reading: true,
            due: Instant::ZERO,
        }
    }

    pub(super) fn is_due(&self, now: Instant) -> bool {
        (self.has_status || self.has_logs) && now >= self.due
    }

    /// Updates the unit's health. The port must be idle.
    pub(super) async fn update(
        &mut self,
        port: &Port<'_>,
        tables: &SharedMemory,
        unit: &Unit,
    ) -> Result {
        // A failing disk may also fail these commands, and must not look healthy then.
        let mut health = unit.info.borrow().health.unwrap_or_default();
        if self.has_status {
            let result = port.read_smart_status(tables, &mut health).await;
            self.has_status = result.is_ok() || !self.is_first_reading;
            port.recover_from(result).await?;
        }
        if self.has_logs {
            let result = port.read_statistics(tables, &mut health).await;
            self.has_logs = result.is_ok() || !self.is_first_reading;
            port.recover_from(result).await?;
        }

        unit.info.borrow_mut().health = (self.has_status || self.has_logs).then_some(health);
        self.is_first_reading = false;
        self.due = port.host.now.get() + INTERVAL;
        Ok(())
    }
}

impl Port<'_> {
    /// Restarts the port after a failed command, so that no request fails because of it.
    async fn recover_from(&self, result: Result) -> Result {
        if result.is_ok() {
            return Ok(());
        }
        // After a change of the link, this may be another disk.
        if self.events.get() & LINK_CHANGED != 0 {
            self.check_link()?;
            return result;
        }
        self.restart().await
    }

    async fn read_smart_status(&self, tables: &SharedMemory, health: &mut DiskHealth) -> Result {
        let command = AtaCommand {
            features: RETURN_STATUS,
            block: SMART_KEY << 8,
            ..AtaCommand::new(SMART)
        };
        self.execute(tables, &command, &[]).await?;

        let mut key = [0; 2];
        self.page.read_bytes(RETURNED_KEY_AT, &mut key);
        health.failure = (key == THRESHOLD_EXCEEDED).then_some(DiskFailure::SmartThreshold);
        Ok(())
    }

    async fn read_statistics(&self, tables: &SharedMemory, health: &mut DiskHealth) -> Result {
        self.read_log(tables, DIRECTORY_LOG, 0).await?;
        let entry = DATA_AT + 2 * usize::from(STATISTICS_LOG);
        let page_count = self.page.read_u16(entry);

        if page_count > TEMPERATURE_PAGE.into() {
            self.read_log(tables, STATISTICS_LOG, TEMPERATURE_PAGE)
                .await?;
            let celsius = |at| Some(self.statistic(at)?.cast_signed().max(0).cast_unsigned());
            let current = celsius(CURRENT_TEMPERATURE_AT);
            let limit = celsius(TEMPERATURE_LIMIT_AT).filter(|it| *it > 0);
            health.temperature_celsius = current;
            health.has_temperature_warning = limit.is_some() && current > limit;
        }
        if page_count > SOLID_STATE_PAGE.into() {
            self.read_log(tables, STATISTICS_LOG, SOLID_STATE_PAGE)
                .await?;
            health.wear_percent = self.statistic(ENDURANCE_USED_AT);
        }
        Ok(())
    }

    async fn read_log(&self, tables: &SharedMemory, log: u8, page: u8) -> Result {
        let command = AtaCommand {
            block: u16::from_le_bytes([log, page]).into(),
            count: 1,
            ..AtaCommand::new(READ_LOG)
        };
        self.execute(tables, &command, &[self.data()]).await
    }

    /// Returns a statistic of one byte from the page that was read last.
    fn statistic(&self, at: usize) -> Option<u8> {
        let [value, .., flags] = self.page.read_u64(DATA_AT + at).to_le_bytes();
        (flags & SUPPORTED_AND_VALID == SUPPORTED_AND_VALID).then_some(value)
    }
}
