//! The PHYs of Intel's cards, and how to wake that of an I217, I218 or I219.
//!
//! The PHY of these three is a chip of its own, which the MAC shares with the Management Engine (ME). They talk over
//! PCIe, or over SMBus while the machine sleeps. A system that shuts down may leave either side on SMBus, and the PHY
//! in its ultra low power mode (ULP), where it does not answer. A reset of the MAC undoes none of this.
//!
//! Intel documents the registers only in its drivers for Linux and FreeBSD, whose names the comments use. Those drivers
//! cycle the PHY's power and reset it at every start. This one does so only if the PHY does not answer.

use super::{CONTROL, EXTENDED_CONTROL, PHY_RESET};
use crate::controller::{Error, Host, Result};
use crate::mii::{self, Phy};

/// MDIC, with its fields.
const MDI: usize = 0x0020;
const MDI_WRITE: u32 = 1 << 26;
const MDI_READ: u32 = 1 << 27;
const MDI_READY: u32 = 1 << 28;
const MDI_ERROR: u32 = 1 << 30;

/// The bits of CTRL that drive the pin LANPHYPC, which switches the PHY's power.
const POWER_OVERRIDE: u32 = 1 << 16;
const POWER_ON: u32 = 1 << 17;
/// Bits of CTRL_EXT.
const POWER_CYCLE_DONE: u32 = 1 << 2;
const MAC_ON_SMBUS: u32 = 1 << 11;
/// The field of FEXTNVM3 that says how long the MAC waits for the PHY's configuration, and its value for 50 ms.
const CONFIGURATION_TIME: super::Bits = (0x003c, 3 << 26, 2 << 26);
/// The bit of FEXTNVM7 that keeps SMBus in use across a PCI reset.
const KEEP_SMBUS: (usize, u32) = (0x00e4, 1 << 5);
/// EXTCNF_CTRL.SWFLAG. It reads as set only once the ME and the hardware have released the PHY.
const SEMAPHORE: (usize, u32) = (0x0f00, 1 << 5);
/// H2ME, for requests to the ME.
const ME_REQUEST: usize = 0x5b50;
const REQUEST_ULP: u32 = 1 << 11;
const ENFORCE_REQUEST: u32 = 1 << 12;
/// FWSM, the state of the ME.
const ME_STATUS: usize = 0x5b54;
const PHY_RESET_ALLOWED: u32 = 1 << 6;
const ULP_CONFIGURED: u32 = 1 << 10;
const ME_ACTIVE: u32 = 1 << 15;

// Registers of the PHY. The number of a vendor's register is 32 times its page, plus its number in that page.
const PAGE_SELECT: u16 = 31;
/// The first of the vendor's pages, which is selected as page 0.
const FIRST_PAGE: u16 = 768 << 5;
const OEM_BITS: u16 = FIRST_PAGE | 25;
/// "Low power link up", which prefers the lowest speed, and "gigabit disable".
const LOW_SPEED: u16 = 1 << 2 | 1 << 6;
const APPLY_OEM_BITS: u16 = 1 << 10;
const SMBUS_CONTROL: u16 = 769 << 5 | 23;
const PHY_ON_SMBUS: u16 = 1;
const ULP_CONFIG: u16 = 779 << 5 | 16;
const APPLY_ULP_CONFIG: u16 = 1;
/// The mark that the PHY has been in ULP (bit 2), and the settings for entering and leaving it.
const ULP_SETTINGS: u16 = 1 << 2 | 7 << 4 | 1 << 8 | 7 << 10;

/// A PHY that is reached through MDIC (82574 datasheet, 10.2.2.7).
pub(super) struct Mdi<'a> {
    pub host: &'a Host,
    /// The address at which the standard registers answer.
    pub address: u32,
}

impl Mdi<'_> {
    async fn execute(&self, address: u32, register: u16, command: u32) -> Result<u16> {
        let host = self.host;
        host.write(MDI, command | address << 21 | u32::from(register) << 16);
        host.wait_for("PHY access", 100, || host.read(MDI) & MDI_READY != 0)
            .await?;

        let result = host.read(MDI);
        if result & MDI_ERROR != 0 {
            return Err(Error::Lacks("a PHY that answers"));
        }
        Ok(result as u16)
    }

    async fn access(&self, register: u16, command: u32) -> Result<u16> {
        if register < FIRST_PAGE {
            return self.execute(self.address, register, command).await;
        }

        // The vendor's registers answer at address 1.
        let page = match register & !31 {
            FIRST_PAGE => 0,
            page => page,
        };
        self.execute(1, PAGE_SELECT, MDI_WRITE | u32::from(page))
            .await?;
        self.execute(1, register & 31, command).await
    }
}

impl Phy for Mdi<'_> {
    async fn read(&self, register: u16) -> Result<u16> {
        self.access(register, MDI_READ).await
    }

    async fn write(&self, register: u16, value: u16) -> Result {
        self.access(register, MDI_WRITE | u32::from(value)).await?;
        Ok(())
    }
}

/// The PHY of an I217, I218 or I219.
pub(super) struct PchPhy<'a> {
    host: &'a Host,
    phy: Mdi<'a>,
}

impl<'a> PchPhy<'a> {
    pub(super) const fn new(host: &'a Host) -> Self {
        Self {
            host,
            phy: Mdi { host, address: 2 },
        }
    }

    /// Takes the PHY out of ULP and off SMBus, and negotiates a link.
    pub(super) async fn recover(&self) -> Result {
        if self.has_ulp() && self.is_managed() {
            self.ask_me_to_leave_ulp().await;
        }
        self.with_semaphore(async || self.wake().await).await?;
        // After a reset, the hardware needs the semaphore to configure the PHY.
        self.host.sleep(100).await;
        self.negotiate().await
    }

    /// Negotiates a link at the highest speed.
    pub(super) async fn negotiate(&self) -> Result {
        self.with_semaphore(async || {
            self.phy.advertise_speeds(true).await?;
            self.phy.modify(OEM_BITS, LOW_SPEED, APPLY_OEM_BITS).await?;
            self.phy.negotiate().await
        })
        .await
    }

    /// The I217 and the second I218 have no ULP.
    const fn has_ulp(&self) -> bool {
        !matches!(self.host.device, 0x153a | 0x153b | 0x15a0 | 0x15a1)
    }

    fn is_managed(&self) -> bool {
        self.host.read(ME_STATUS) & ME_ACTIVE != 0
    }

    /// The ME forbids a reset or a power cycle while it has a session of remote management.
    fn may_reset(&self) -> bool {
        self.host.read(ME_STATUS) & PHY_RESET_ALLOWED != 0
    }

    async fn with_semaphore(&self, work: impl AsyncFnOnce() -> Result) -> Result {
        let host = self.host;
        let (register, flag) = SEMAPHORE;
        host.modify(register, 0, flag);
        let is_granted = || host.read(register) & flag != 0;
        let mut result = host.wait_for("PHY semaphore", 1000, is_granted).await;
        if result.is_ok() {
            result = work().await;
        }

        // This also withdraws a request that was not granted.
        host.modify(register, flag, 0);
        result
    }

    async fn ask_me_to_leave_ulp(&self) {
        let host = self.host;
        host.modify(ME_REQUEST, REQUEST_ULP, ENFORCE_REQUEST);
        // The later steps may succeed even if the ME does not answer.
        let _ = host
            .wait_for_zero("ULP exit", 2500, (ME_STATUS, ULP_CONFIGURED))
            .await;
        host.modify(ME_REQUEST, ENFORCE_REQUEST, 0);
    }

    async fn wake(&self) -> Result {
        let host = self.host;
        let was_awake = self.answers().await;
        if !was_awake {
            self.reconnect().await?;
        }

        // An active ME chooses the bus, and configures ULP, itself.
        if !self.is_managed() {
            // The write that changes the bus is never acknowledged.
            let _ = self.phy.modify(SMBUS_CONTROL, PHY_ON_SMBUS, 0).await;
            host.modify(EXTENDED_CONTROL, MAC_ON_SMBUS, 0);
            if self.has_ulp() {
                self.clear_ulp_settings().await?;
            }
        }

        if !was_awake && self.may_reset() {
            host.modify(CONTROL, 0, PHY_RESET);
            host.sleep(1).await;
            host.modify(CONTROL, PHY_RESET, 0);
        }
        Ok(())
    }

    async fn answers(&self) -> bool {
        // The first access after a change of the bus may fail.
        for _ in 0..2 {
            let identifier = self.phy.read(mii::IDENTIFIER).await;
            if identifier.is_ok_and(|it| it != 0 && it != u16::MAX) {
                return true;
            }
        }
        false
    }

    /// Looks for the PHY on SMBus, and cycles its power if it is not there.
    async fn reconnect(&self) -> Result {
        let host = self.host;
        host.modify(EXTENDED_CONTROL, 0, MAC_ON_SMBUS);
        // The MAC may still be repeating the accesses that failed.
        host.sleep(50).await;
        if self.answers().await {
            return Ok(());
        }

        if self.may_reset() {
            self.cycle_power().await;
            if self.answers().await {
                return Ok(());
            }
        }

        host.modify(EXTENDED_CONTROL, MAC_ON_SMBUS, 0);
        if self.answers().await {
            return Ok(());
        }
        Err(Error::Lacks("a PHY that answers"))
    }

    async fn cycle_power(&self) {
        let host = self.host;
        let (register, field, value) = CONFIGURATION_TIME;
        host.modify(register, field, value);
        host.modify(CONTROL, POWER_ON, POWER_OVERRIDE);
        host.sleep(1).await;
        host.modify(CONTROL, POWER_OVERRIDE, 0);
        host.sleep(5).await;

        // Whether the PHY answers afterwards shows if the cycle has worked.
        let is_done = || host.read(EXTENDED_CONTROL) & POWER_CYCLE_DONE != 0;
        let _ = host.wait_for("power cycle", 120, is_done).await;
        host.sleep(30).await;
    }

    async fn clear_ulp_settings(&self) -> Result {
        if self.phy.modify(ULP_CONFIG, ULP_SETTINGS, 0).await? {
            self.phy.modify(ULP_CONFIG, 0, APPLY_ULP_CONFIG).await?;
        }
        self.host.modify(KEEP_SMBUS.0, KEEP_SMBUS.1, 0);
        Ok(())
    }
}
