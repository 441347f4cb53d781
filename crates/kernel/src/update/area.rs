//! The two slots for kernels on an installed disk, and its boot state.

use super::state::BootState;
use crate::storage::Storage;
use crate::storage::errand::{Errand, Wish};
use crate::subsystem::{Around, Cx};
use alloc::boxed::Box;
use rayos_base::digest::{Digest, Hasher};
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::failure::Failure;
use rayos_base::limits::DISK_ERRAND_BYTES;
use rayos_block::region::Region;
use rayos_partition::{BOOT_STATE_AT, UPDATE_SLOT_SECTORS};

const TABLE_HEADER_AT: u64 = 1;

#[derive(Clone, Copy)]
pub struct Area(Region);

impl Area {
    pub const SLOT_BYTES: u64 = UPDATE_SLOT_SECTORS * SECTOR_BYTES as u64;

    /// Of the disk in use.
    pub fn find(around: &Around) -> Option<Self> {
        let region = around.get::<Storage>().home.layout()?.updates?;
        (region.sectors >= 2 * UPDATE_SLOT_SECTORS).then_some(Self(region))
    }

    /// The first sector of the slot that the good kernel is not in.
    pub fn free_slot(self, state: &BootState) -> u64 {
        self.0.first + UPDATE_SLOT_SECTORS * u64::from(state.good.sector == self.0.first)
    }

    pub async fn state(self, cx: &mut Cx) -> Result<BootState, Failure> {
        let header = self.read(cx, TABLE_HEADER_AT, SECTOR_BYTES).await?;
        let sector = self.read(cx, BOOT_STATE_AT, SECTOR_BYTES).await?;
        Ok(BootState::parse(&header, &sector).ok_or("cannot read the boot state")?)
    }

    /// What was written before is durable first.
    pub async fn set_state(self, cx: &mut Cx, state: &BootState) -> Result<(), Failure> {
        self.ask(cx, Wish::Flush).await?;
        self.write(cx, BOOT_STATE_AT, &state.emit()).await?;
        self.ask(cx, Wish::Flush).await.map(drop)
    }

    /// At most `DISK_ERRAND_BYTES`; the last sector is padded.
    pub async fn write(self, cx: &mut Cx, sector: u64, bytes: &[u8]) -> Result<(), Failure> {
        let bytes = bytes.into();
        self.ask(cx, Wish::Update { sector, bytes }).await.map(drop)
    }

    pub async fn digest(self, cx: &mut Cx, first: u64, bytes: u64) -> Result<Digest, Failure> {
        let mut hasher = Hasher::default();
        for at in (0..bytes).step_by(DISK_ERRAND_BYTES) {
            let count = DISK_ERRAND_BYTES.min((bytes - at) as usize);
            hasher.update(
                &self
                    .read(cx, first + at / SECTOR_BYTES as u64, count)
                    .await?[..count],
            );
        }
        Ok(hasher.finish())
    }

    async fn read(self, cx: &mut Cx, sector: u64, bytes: usize) -> Result<Box<[u8]>, Failure> {
        let sectors = bytes.div_ceil(SECTOR_BYTES) as u64;
        self.ask(cx, Wish::Read { sector, sectors }).await
    }

    async fn ask(self, cx: &mut Cx, wish: Wish) -> Result<Box<[u8]>, Failure> {
        let errand = Errand {
            disk: self.0.disk,
            wish,
        };
        let served = cx.ask(|around, reply| {
            let (now, storage) = (around.now(), around.get_mut::<Storage>());
            storage
                .errands
                .start(now, reply, errand, &mut storage.queues)
        });
        served.await?.into_bytes()
    }
}
