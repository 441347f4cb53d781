//! Spanning tree BPDUs (IEEE 802.1D-2004, clause 9).

use super::headers::{Mac, array_at, word_at};
use super::rewrite::{put, set_macs};

pub const BRIDGE_GROUP: Mac = Mac(0x0180_c200_0000);
/// The LLC header, and protocol 0.
const PREAMBLE: [u8; 5] = [0x42, 0x42, 3, 0, 0];

pub const TOPOLOGY_CHANGE: u8 = 1;
pub const PROPOSAL: u8 = 2;
pub const ROLE_SHIFT: u8 = 2;
pub const LEARNING: u8 = 0x10;
pub const FORWARDING: u8 = 0x20;
pub const AGREEMENT: u8 = 0x40;
pub const TOPOLOGY_CHANGE_ACK: u8 = 0x80;

/// A path to the root bridge; lower is better.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct PriorityVector {
    pub root: u64,
    pub cost: u32,
    pub bridge: u64,
    pub port: u16,
}

/// Timer values, in seconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StpTimes {
    pub age: u8,
    pub max_age: u8,
    pub hello: u8,
    pub forward_delay: u8,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum BpduKind {
    Classic,
    Rapid,
    /// A topology change notification of classic STP; it carries no other data.
    #[default]
    Tcn,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Bpdu {
    pub kind: BpduKind,
    pub flags: u8,
    pub path: PriorityVector,
    pub times: StpTimes,
}

impl Bpdu {
    pub fn parse(frame: &[u8]) -> Option<Self> {
        let body = frame
            .get(14..14 + usize::from(word_at(frame, 12)?))?
            .strip_prefix(&PREAMBLE)?;
        let (kind, mask) = match array_at(body, 0)? {
            [_, 0x80] => return Some(Self::default()),
            [_, 0] => (BpduKind::Classic, TOPOLOGY_CHANGE | TOPOLOGY_CHANGE_ACK),
            [2..=u8::MAX, 2] => (BpduKind::Rapid, u8::MAX),
            _ => return None,
        };
        let [age, _, max_age, _, hello, _, forward_delay, _] = array_at(body, 25)?;
        let path = PriorityVector {
            root: u64::from_be_bytes(array_at(body, 3)?),
            cost: u32::from_be_bytes(array_at(body, 11)?),
            bridge: u64::from_be_bytes(array_at(body, 15)?),
            port: word_at(body, 23)?,
        };
        let times = StpTimes {
            age,
            max_age: max_age.clamp(6, 40),
            hello: hello.clamp(1, 10),
            forward_delay: forward_delay.clamp(2, 30),
        };
        (age < times.max_age).then_some(Self {
            kind,
            flags: body[2] & mask,
            path,
            times,
        })
    }

    pub fn emit(&self, from: Mac) -> [u8; 60] {
        let (version, kind, length) = match self.kind {
            BpduKind::Classic => (0, 0, 38),
            BpduKind::Rapid => (2, 2, 39),
            BpduKind::Tcn => (0, 0x80, 7),
        };
        let Self { path, times, .. } = self;
        let parts: [&[u8]; 7] = [
            &PREAMBLE,
            &[version, kind, self.flags],
            &path.root.to_be_bytes(),
            &path.cost.to_be_bytes(),
            &path.bridge.to_be_bytes(),
            &path.port.to_be_bytes(),
            &[
                times.age,
                0,
                times.max_age,
                0,
                times.hello,
                0,
                times.forward_delay,
            ],
        ];
        let mut frame = [0; 60];
        set_macs(&mut frame, from, BRIDGE_GROUP);
        put(&mut frame, 12, length as u16);
        for (slot, byte) in frame[14..14 + length]
            .iter_mut()
            .zip(parts.into_iter().flatten())
        {
            *slot = *byte;
        }
        frame
    }
}
