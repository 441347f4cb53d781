//! Autonegotiation through the standard PHY registers (IEEE 802.3, 22.2.4).

use crate::controller::Result;

pub(crate) const CONTROL: u16 = 0;
pub(crate) const POWER_DOWN: u16 = 1 << 11;
pub(crate) const AUTONEGOTIATE: u16 = 1 << 12;
const RESTART: u16 = 1 << 9;
pub(crate) const IDENTIFIER: u16 = 2;
/// The advertisement of 10 and 100 Mbit/s, each with half and full duplex (28.2.4.1.3).
const ADVERTISEMENT: (u16, u16) = (4, 0xf << 5);
/// The advertisement of 1000 Mbit/s with full duplex (40.5.1.1).
const GIGABIT_ADVERTISEMENT: (u16, u16) = (9, 1 << 9);

/// Access to a PHY. Registers above 31 are numbered as its vendor does.
pub(crate) trait Phy {
    async fn read(&self, register: u16) -> Result<u16>;
    async fn write(&self, register: u16, value: u16) -> Result;

    /// Clears and then sets bits of a register. Returns whether that changed it.
    async fn modify(&self, register: u16, clear: u16, set: u16) -> Result<bool> {
        let old = self.read(register).await?;
        let new = old & !clear | set;
        if new != old {
            self.write(register, new).await?;
        }
        Ok(new != old)
    }

    /// Advertises the speeds that a system may have withdrawn for Wake-on-LAN. Returns whether any was missing.
    async fn advertise_speeds(&self, has_gigabit: bool) -> Result<bool> {
        let (register, speeds) = ADVERTISEMENT;
        let mut has_changed = self.modify(register, 0, speeds).await?;
        if has_gigabit {
            let (register, speeds) = GIGABIT_ADVERTISEMENT;
            has_changed |= self.modify(register, 0, speeds).await?;
        }
        Ok(has_changed)
    }

    /// Powers the PHY up and restarts autonegotiation, which takes the link down for about three seconds.
    async fn negotiate(&self) -> Result {
        self.write(CONTROL, AUTONEGOTIATE | RESTART).await
    }
}
