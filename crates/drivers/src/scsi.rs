//! SCSI block commands (SPC-4, SBC-3), for USB disks and virtio-scsi.

use crate::controller::disk::{Command, DiskGeometry};
use crate::controller::unit::Unit;
use crate::controller::{Host, Result, invalid, sanitize_string};
use rayos_base::disk::DiskOperation;

/// A command descriptor block, padded with zeroes.
pub(crate) type Cdb = [u8; 16];

pub(crate) const SENSE_BYTES: usize = 18;
pub(crate) const REQUEST_SENSE: Cdb = cdb6(0x03, 0, SENSE_BYTES as u8);
const SYNCHRONIZE_CACHE: Cdb = cdb6(0x35, 0, 0);
/// The maximum number of TEST UNIT READY commands sent while a disk spins up. Ten are sent per second.
const READY_TRIES: usize = 300;

/// The outcome of a command.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ScsiStatus {
    Good,
    /// The disk was reset, or its medium or size has changed.
    UnitAttention,
    NoMedium,
    Unsupported,
    Failed,
}

impl ScsiStatus {
    /// Decodes the sense data of a failed command (SPC-4, 4.5).
    pub(crate) const fn from_sense(sense: &[u8; SENSE_BYTES]) -> Self {
        let (key, code) = match sense[0] & 0x7e {
            0x72 => (sense[1], sense[2]),
            _ => (sense[2], sense[12]),
        };
        match (key & 15, code) {
            (2, 0x3a) => Self::NoMedium,
            (5, _) => Self::Unsupported,
            (6, _) => Self::UnitAttention,
            _ => Self::Failed,
        }
    }
}

/// Builds a CDB with the 6-byte layout.
pub(crate) const fn cdb6(code: u8, page: u8, bytes: u8) -> Cdb {
    let mut cdb = [0; 16];
    cdb[0] = code;
    cdb[2] = page;
    cdb[4] = bytes;
    cdb
}

/// The length of a CDB without its padding.
pub(crate) const fn cdb_length(cdb: &Cdb) -> u8 {
    match cdb[0] >> 5 {
        0 => 6,
        1 | 2 => 10,
        _ => 16,
    }
}

/// Encodes a read, write or flush. Many USB sticks support only the 10-byte forms.
pub(crate) fn encode(command: Command) -> Cdb {
    let mut cdb = match command.operation {
        DiskOperation::Flush => return SYNCHRONIZE_CACHE,
        DiskOperation::Read => cdb6(0x28, 0, 0),
        _ => cdb6(0x2a, 0, 0),
    };
    if command.block + u64::from(command.blocks) <= u64::from(u32::MAX) {
        cdb[2..6].copy_from_slice(&(command.block as u32).to_be_bytes());
        cdb[7..9].copy_from_slice(&(command.blocks as u16).to_be_bytes());
    } else {
        cdb[0] += 0x60;
        cdb[2..10].copy_from_slice(&command.block.to_be_bytes());
        cdb[10..14].copy_from_slice(&command.blocks.to_be_bytes());
    }
    cdb
}

/// Identifies a unit. If the unit cannot be used, marks it as idle and returns `None`. `execute` runs a command that
/// reads data from the unit.
pub(crate) async fn identify(
    host: &Host,
    unit: &Unit,
    description: &'static str,
    mut execute: impl AsyncFnMut(Cdb, &mut [u8]) -> Result<ScsiStatus>,
) -> Result<Option<DiskGeometry>> {
    let idle = |reason: &str| {
        host.remove_disk(unit);
        unit.set_idle(reason.into());
        Ok(None)
    };
    let expect_good = |name, status| match status {
        ScsiStatus::Good => Ok(()),
        other => invalid(name, other as u8),
    };

    let mut data = [0; 192];
    expect_good(
        "inquiry status",
        execute(cdb6(0x12, 0, 36), &mut data[..36]).await?,
    )?;
    let model = sanitize_string(data[8..16].iter().chain(b" ").chain(&data[16..32]).copied());
    unit.set_description(
        if data[0] == 5 {
            "optical drive"
        } else {
            description
        },
        model,
    );
    if data[0] != 0 {
        return idle("no driver");
    }

    for _ in 0..READY_TRIES {
        match execute(cdb6(0, 0, 0), &mut []).await? {
            ScsiStatus::Good | ScsiStatus::Unsupported => break,
            ScsiStatus::NoMedium => return idle("no medium"),
            ScsiStatus::UnitAttention => {}
            ScsiStatus::Failed => host.sleep(100).await,
        }
    }

    let number = |bytes: &[u8]| {
        bytes
            .iter()
            .fold(0, |sum, byte| sum << 8 | u64::from(*byte))
    };
    expect_good(
        "capacity status",
        execute(cdb6(0x25, 0, 0), &mut data[..8]).await?,
    )?;
    let mut last = number(&data[..4]);
    let mut block_bytes = number(&data[4..8]);

    // This value means that the disk is too large for READ CAPACITY (10), so use READ CAPACITY (16).
    if last == u64::from(u32::MAX) {
        let mut long = cdb6(0x9e, 0, 0);
        long[1] = 0x10;
        long[13] = 32;
        expect_good("capacity status", execute(long, &mut data[..32]).await?)?;
        last = number(&data[..8]);
        block_bytes = number(&data[8..12]);
    }

    // Request all mode pages with a length of 192 bytes. Windows does the same, so every USB stick tolerates this
    // request.
    let has_modes = execute(cdb6(0x1a, 0x3f, 192), &mut data).await? == ScsiStatus::Good;
    Ok(Some(DiskGeometry {
        blocks: last.saturating_add(1),
        block_bytes,
        is_read_only: has_modes && data[2] & 0x80 != 0,
        has_write_cache: execute(SYNCHRONIZE_CACHE, &mut []).await? != ScsiStatus::Unsupported,
        ..DiskGeometry::default()
    }))
}
