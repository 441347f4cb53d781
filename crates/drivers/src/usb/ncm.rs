//! The 16-bit transfer blocks in which NCM carries frames (NCM 1.0, 3).
//!
//! A block has a header, a chain of tables, and the frames to which the tables point.

use crate::controller::{Result, invalid};
use crate::virtio::network::frames::ETHERNET_BYTES;
use alloc::collections::VecDeque;
use alloc::vec;
use alloc::vec::Vec;

const HEADER_SIGNATURE: &[u8] = b"NCMH";
const HEADER_BYTES: usize = 12;
/// The signature of a table whose frames have no CRC.
const TABLE_SIGNATURE: &[u8] = b"NCM0";
const TABLE_HEADER_BYTES: usize = 8;
const ENTRY_BYTES: usize = 4;
/// The smallest block that has room for a whole frame.
const BLOCK_BYTES_MIN: u32 = 1600;
pub(super) const SEND_BYTES_MAX: usize = 16 << 10;
const SEND_FRAMES_MAX: usize = 16;

/// A device's rules for blocks (6.2.1).
pub struct NtbParameters {
    pub(super) receive_bytes: usize,
    send_bytes: usize,
    send_frames: usize,
    /// What follows a frame's Ethernet header must start at a multiple of `divisor`, plus `remainder` (3.3.4).
    divisor: usize,
    remainder: usize,
    table_at: usize,
}

impl NtbParameters {
    pub fn parse(bytes: &[u8; 28]) -> Result<Self> {
        let word = |at: usize| usize::from(u16::from_le_bytes([bytes[at], bytes[at + 1]]));
        let size = |at: usize| match u32::from_le_bytes(bytes.as_chunks().0[at / 4]) {
            size @ ..BLOCK_BYTES_MIN => invalid("transfer block size", size),
            size => Ok(size as usize),
        };
        // Some devices report nonsense here, and work with the smallest alignment.
        let alignment = |at| match word(at) {
            bytes @ 4..=512 if bytes.is_power_of_two() => bytes,
            _ => 4,
        };
        Ok(Self {
            receive_bytes: size(4)?.min(1 << 16),
            send_bytes: size(16)?.min(SEND_BYTES_MAX),
            send_frames: match word(26) {
                count @ 1..SEND_FRAMES_MAX => count,
                _ => SEND_FRAMES_MAX,
            },
            divisor: alignment(20),
            remainder: word(22),
            table_at: HEADER_BYTES.next_multiple_of(alignment(24)),
        })
    }

    /// Moves as many frames as fit into a block. If the first one fits in no block, drops it and returns `None`.
    pub fn pack(
        &self,
        frames: &mut VecDeque<Vec<u8>>,
        sequence: u16,
        packet_bytes: usize,
    ) -> Option<Vec<u8>> {
        let count = frames.len().min(self.send_frames);
        // The table ends with an entry of zeroes.
        let table_bytes = TABLE_HEADER_BYTES + (count + 1) * ENTRY_BYTES;
        let mut block = vec![0; self.table_at + table_bytes];
        put(&mut block[self.table_at..], TABLE_SIGNATURE, &[table_bytes]);

        for index in 0..count {
            let gap = self.remainder.wrapping_sub(block.len() + ETHERNET_BYTES) % self.divisor;
            let start = block.len() + gap;
            let fits = start + frames.front()?.len() < self.send_bytes;
            if !fits && index > 0 {
                break;
            }

            let frame = frames.pop_front().filter(|_| fits)?;
            let entry = self.table_at + TABLE_HEADER_BYTES + index * ENTRY_BYTES;
            put(&mut block[entry..], &[], &[start, frame.len()]);
            block.resize(start, 0);
            block.extend(frame);
        }

        // End with a short packet, because some devices mishandle one of length zero.
        if block.len().is_multiple_of(packet_bytes) {
            block.push(0);
        }

        let header = [HEADER_BYTES, sequence.into(), block.len(), self.table_at];
        put(&mut block, HEADER_SIGNATURE, &header);
        Some(block)
    }
}

/// Writes a signature and 16-bit fields.
fn put(target: &mut [u8], signature: &[u8], fields: &[usize]) {
    let fields = fields.iter().flat_map(|it| (*it as u16).to_le_bytes());
    for (target, byte) in target
        .iter_mut()
        .zip(signature.iter().copied().chain(fields))
    {
        *target = byte;
    }
}

/// Returns the frames of a block, or `None` if it is malformed.
pub fn unpack(block: &[u8]) -> Option<Vec<&[u8]>> {
    let word = |bytes: &[u8], at: usize| {
        Some(usize::from(u16::from_le_bytes(
            *bytes.get(at..)?.first_chunk()?,
        )))
    };
    let mut table_at = word(block, 10).filter(|_| block.starts_with(HEADER_SIGNATURE))?;
    // Tables and frames do not overlap. Counting their bytes bounds the work, also for a chain that is a loop.
    let mut frames = Vec::new();
    let mut unused = block.len();
    while table_at != 0 {
        let table = block.get(table_at..table_at + word(block, table_at + 4)?)?;
        unused = unused.checked_sub(table.len())?;
        table_at = word(table, 6).filter(|_| table.starts_with(TABLE_SIGNATURE))?;
        for entry in table[TABLE_HEADER_BYTES..].as_chunks::<ENTRY_BYTES>().0 {
            let (start @ 1.., bytes @ 1..) = (word(entry, 0)?, word(entry, 2)?) else {
                break;
            };
            unused = unused.checked_sub(bytes)?;
            frames.push(block.get(start..start + bytes)?);
        }
    }
    Some(frames)
}
