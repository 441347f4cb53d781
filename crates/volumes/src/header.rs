//! Block 0 of a member: identifies the pool and the member.

use crate::pointer::BLOCK_BYTES;
use rayos_base::codec::WireReader;
use rayos_base::crc32c::crc32c;

const MAGIC: &[u8; 8] = b"RAYPOOL1";
/// Length of the fields, which are followed by their checksum.
const FIELDS_BYTES: usize = 22;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct MemberHeader {
    pub pool: u64,
    pub blocks: u32,
    pub member: u8,
    pub members: u8,
}

impl MemberHeader {
    /// Returns `None` if the header is missing or damaged.
    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let mut reader = WireReader::over(bytes.strip_prefix(MAGIC)?);
        let header = Self {
            pool: reader.u64().ok()?,
            blocks: reader.u32().ok()?,
            member: reader.u8().ok()?,
            members: reader.u8().ok()?,
        };
        (reader.u32().ok()? == crc32c(&bytes[..FIELDS_BYTES])).then_some(header)
    }

    pub(crate) fn emit(&self, bytes: &mut [u8]) {
        let bytes = &mut bytes[..BLOCK_BYTES];
        bytes.fill(0);
        bytes[..8].copy_from_slice(MAGIC);
        bytes[8..16].copy_from_slice(&self.pool.to_le_bytes());
        bytes[16..20].copy_from_slice(&self.blocks.to_le_bytes());
        bytes[20] = self.member;
        bytes[21] = self.members;
        let crc = crc32c(&bytes[..FIELDS_BYTES]);
        bytes[FIELDS_BYTES..FIELDS_BYTES + 4].copy_from_slice(&crc.to_le_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_round_trips_and_a_damaged_one_is_rejected() {
        let header = MemberHeader {
            pool: 0x1234_5678_9abc_def0,
            blocks: 77,
            member: 1,
            members: 3,
        };
        let mut bytes = [0xa5; BLOCK_BYTES];
        header.emit(&mut bytes);
        assert_eq!(MemberHeader::parse(&bytes), Some(header));
        for at in 0..FIELDS_BYTES + 4 {
            bytes[at] ^= 1;
            assert_eq!(MemberHeader::parse(&bytes), None, "{at}");
            bytes[at] ^= 1;
        }
        assert_eq!(MemberHeader::parse(&bytes[..FIELDS_BYTES + 3]), None);
    }
}
