//! Rapid spanning tree (802.1D-2004, 17), with fallback to classic STP.
//!
//! Invariant: a designated port forwards only after its neighbour has agreed, after two forward delays, or if it has
//! never received a BPDU.
//!
//! This module also encodes and decodes the protocol's messages, called BPDUs (IEEE 802.1D-2004, clause 9).

use super::headers::{Mac, array_at, be16_at};
use super::rewrite::{put_be16, set_macs};
use super::switch::UPLINK_COUNT;
use rayos_base::time::{Duration, Instant};
use rayos_ip::nics::NIC_COUNT;

/// The path cost of a gigabit link (table 17-3).
const LINK_COST: u32 = 20_000;
const OWN_TIMES: StpTimes = StpTimes {
    age: 0,
    max_age: 20,
    hello: 2,
    forward_delay: 15,
};
/// A port that receives no BPDU for this long is an edge port.
const EDGE_DELAY: Duration = Duration::from_secs(3);
const SEND_INTERVAL_MIN: Duration = Duration::from_millis(50);

pub const BRIDGE_GROUP_MAC: Mac = Mac(0x0180_c200_0000);
/// The first bytes of every BPDU: the LLC header, followed by the protocol identifier 0.
const PREAMBLE: [u8; 5] = [0x42, 0x42, 3, 0, 0];

pub const FLAG_TOPOLOGY_CHANGE: u8 = 1;
pub const FLAG_PROPOSAL: u8 = 2;
pub const ROLE_SHIFT: u8 = 2;
pub const FLAG_LEARNING: u8 = 0x10;
pub const FLAG_FORWARDING: u8 = 0x20;
pub const FLAG_AGREEMENT: u8 = 0x40;
pub const FLAG_TOPOLOGY_CHANGE_ACK: u8 = 0x80;

named_enum! {
    /// The role of a port in the spanning tree. Each discriminant is the role's value in a BPDU.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum PortRole {
        Disabled => "disabled",
        Alternate => "alternate",
        Root => "root",
        Designated => "designated",
    }
}

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum PortState {
        Discarding => "discarding",
        Learning => "learning",
        Forwarding => "forwarding",
    }
}

#[derive(Clone, Copy)]
pub struct StpPort {
    pub role: PortRole,
    pub state: PortState,
    since: Instant,
    /// Whether the neighbouring bridge uses RSTP, or `None` if the port has no neighbouring bridge.
    pub is_rapid: Option<bool>,
    /// The superior BPDU received on the link, and its expiry.
    received: Option<(Bpdu, Instant)>,
    /// The port cannot form a loop with the current root path.
    is_synced: bool,
    /// The port signals a topology change until this time.
    change_until: Instant,
    /// Flags to set in the next BPDU.
    pending_flags: u8,
    has_new_info: bool,
    sent_at: Instant,
}

const DISABLED: StpPort = StpPort {
    role: PortRole::Disabled,
    state: PortState::Discarding,
    since: Instant::ZERO,
    is_rapid: None,
    received: None,
    is_synced: false,
    change_until: Instant::ZERO,
    pending_flags: 0,
    has_new_info: false,
    sent_at: Instant::ZERO,
};

pub struct SpanningTree {
    /// The priority vector that this bridge advertises.
    pub path: PriorityVector,
    times: StpTimes,
    pub ports: [StpPort; UPLINK_COUNT],
    /// Ports whose learned addresses and flows must be flushed.
    pub stale: [bool; UPLINK_COUNT],
    pub changes: u64,
}

fn seconds(count: u8) -> Duration {
    Duration::from_secs(count.into())
}

impl SpanningTree {
    pub fn new(priority: u16, mac: Mac) -> Self {
        let bridge = u64::from(priority) << 48 | mac.0;
        Self {
            path: PriorityVector {
                root: bridge,
                cost: 0,
                bridge,
                port: 0,
            },
            times: OWN_TIMES,
            ports: [DISABLED; UPLINK_COUNT],
            stale: [false; UPLINK_COUNT],
            changes: 0,
        }
    }

    pub fn set_link_state(&mut self, now: Instant, index: usize, is_up: bool) {
        let was_up = self.ports[index].role != PortRole::Disabled;
        if is_up != was_up {
            let role = if is_up {
                PortRole::Designated
            } else {
                PortRole::Disabled
            };
            self.ports[index] = StpPort {
                role,
                since: now,
                has_new_info: is_up,
                ..DISABLED
            };
            self.choose_roles(now);
        }
    }

    pub fn on_message(&mut self, now: Instant, index: usize, message: Bpdu) {
        let port = &mut self.ports[index];
        if port.role == PortRole::Disabled {
            return;
        }
        port.is_rapid = Some(message.kind == BpduKind::Rapid);
        let role = message.flags >> ROLE_SHIFT & 3;
        match message.kind {
            BpduKind::Tcn if port.role == PortRole::Designated => {
                port.pending_flags = FLAG_TOPOLOGY_CHANGE_ACK;
                port.has_new_info = true;
                self.signal_change(now, index);
                self.propagate_change(now, index);
            }
            BpduKind::Tcn => {}
            BpduKind::Rapid if role != PortRole::Designated as u8 => {
                self.on_non_designated_bpdu(now, index, &message)
            }
            BpduKind::Rapid | BpduKind::Classic => self.on_designated_bpdu(now, index, message),
        }
        if message.flags & FLAG_TOPOLOGY_CHANGE_ACK != 0 {
            self.ports[index].change_until = now;
        }
        if message.flags & FLAG_TOPOLOGY_CHANGE != 0
            && self.ports[index].state == PortState::Forwarding
        {
            self.propagate_change(now, index);
        }
    }

    /// Handles a BPDU from a neighbour's designated port.
    fn on_designated_bpdu(&mut self, now: Instant, index: usize, message: Bpdu) {
        let port = &mut self.ports[index];
        if port
            .received
            .is_none_or(|(old, _)| message.path < old.path || is_same_sender(&old, &message))
        {
            let lifetime = match message.kind {
                BpduKind::Rapid => 3 * message.times.hello,
                _ => message.times.max_age - message.times.age,
            };
            port.received = Some((message, now + seconds(lifetime)));
            self.choose_roles(now);
        }
        let port = &mut self.ports[index];
        if port.role == PortRole::Designated {
            port.has_new_info = true;
        } else if message.flags & FLAG_PROPOSAL != 0 {
            port.pending_flags = FLAG_AGREEMENT;
            port.has_new_info = true;
            if port.role == PortRole::Root {
                self.sync_ports(now);
            }
        }
    }

    /// Handles a BPDU from a neighbour's root or alternate port, which may carry an agreement.
    fn on_non_designated_bpdu(&mut self, now: Instant, index: usize, message: &Bpdu) {
        if let Some((old, _)) = &self.ports[index].received
            && is_same_sender(old, message)
        {
            self.ports[index].received = None;
            self.choose_roles(now);
        }
        // A tunnel has several peers, so an agreement from one of them is not sufficient.
        let agrees = message.flags & FLAG_AGREEMENT != 0 && index < NIC_COUNT;
        let is_current =
            message.path.root == self.path.root && message.path > self.designated_vector(index);
        if agrees && is_current && self.ports[index].role == PortRole::Designated {
            self.set_state(now, index, PortState::Forwarding);
        }
    }

    fn sync_ports(&mut self, now: Instant) {
        for index in 0..UPLINK_COUNT {
            let port = &self.ports[index];
            if port.role == PortRole::Designated && !port.is_synced && port.is_rapid.is_some() {
                self.set_state(now, index, PortState::Discarding);
            }
        }
    }

    const fn designated_vector(&self, index: usize) -> PriorityVector {
        PriorityVector {
            port: 0x8001 + index as u16,
            ..self.path
        }
    }

    fn choose_roles(&mut self, now: Instant) {
        let before = self.path;
        let received = self
            .ports
            .iter()
            .enumerate()
            .filter_map(|(index, port)| port.received.map(|(bpdu, _)| (index, bpdu)));
        let received = received
            .filter(|(_, it)| it.path.bridge != before.bridge && it.path.root < before.bridge);
        let best = received.min_by_key(|(_, it)| it.path);

        if let Some((_, Bpdu { path, times, .. })) = best {
            self.path.root = path.root;
            self.path.cost = path.cost.saturating_add(LINK_COST);
            self.times = StpTimes {
                age: times.age + 1,
                ..times
            };
        } else {
            self.path.root = before.bridge;
            self.path.cost = 0;
            self.times = OWN_TIMES;
        }

        for index in 0..UPLINK_COUNT {
            let designated_vector = self.designated_vector(index);
            let port = &mut self.ports[index];
            let (role, state) = match port.received {
                _ if port.role == PortRole::Disabled => continue,
                _ if best.is_some_and(|(root, _)| root == index) => {
                    (PortRole::Root, PortState::Forwarding)
                }
                Some((other, _)) if other.path < designated_vector => {
                    (PortRole::Alternate, PortState::Discarding)
                }
                _ => (PortRole::Designated, PortState::Discarding),
            };

            if role == PortRole::Designated {
                port.received = None;
                port.has_new_info |= self.path != before || port.role != role;
                port.is_synced &= self.path <= before;
            }
            if port.role != role {
                port.role = role;
                port.since = now;
                port.pending_flags = 0;
                self.set_state(now, index, state);
            }
        }
    }

    fn set_state(&mut self, now: Instant, index: usize, state: PortState) {
        let port = &mut self.ports[index];
        port.is_synced = state == PortState::Forwarding;
        if port.state == state {
            return;
        }
        port.state = state;
        port.since = now;
        port.has_new_info = true;
        self.stale[index] = true;
        if state == PortState::Forwarding && port.is_rapid.is_some() {
            self.changes += 1;
            self.signal_change(now, index);
            self.propagate_change(now, index);
        }
    }

    fn signal_change(&mut self, now: Instant, index: usize) {
        let port = &mut self.ports[index];
        let lifetime = match port.is_rapid {
            Some(false) => self.times.max_age + self.times.forward_delay,
            _ => self.times.hello + 1,
        };
        if port.change_until <= now {
            port.change_until = now + seconds(lifetime);
            port.has_new_info = true;
        }
    }

    /// Propagates a topology change: hosts may now be reachable through port `from`.
    fn propagate_change(&mut self, now: Instant, from: usize) {
        for index in (0..UPLINK_COUNT).filter(|it| *it != from) {
            let port = &self.ports[index];
            if port.is_rapid.is_some() && port.state == PortState::Forwarding {
                self.stale[index] = true;
                self.signal_change(now, index);
            }
        }
    }

    /// Runs the timers and returns the next BPDU to send, with its port. Call until `None`.
    pub fn step(&mut self, now: Instant) -> Option<(usize, Bpdu)> {
        for index in 0..UPLINK_COUNT {
            if let Some((_, until)) = &self.ports[index].received
                && *until <= now
            {
                self.ports[index].received = None;
                self.choose_roles(now);
            }
            if let Some((_, state)) = self.next_state(index).filter(|(at, _)| *at <= now) {
                self.set_state(now, index, state);
            }
        }
        for index in 0..UPLINK_COUNT {
            let is_due = self.send_at(index).is_some_and(|at| at <= now);
            if is_due && let Some(message) = self.message(now, index) {
                return Some((index, message));
            }
        }
        None
    }

    fn next_state(&self, index: usize) -> Option<(Instant, PortState)> {
        let port = &self.ports[index];
        if port.role != PortRole::Designated {
            return None;
        }
        let delayed = port.since + seconds(self.times.forward_delay);
        match port.state {
            PortState::Forwarding => None,
            _ if port.is_rapid.is_none() => Some((port.since + EDGE_DELAY, PortState::Forwarding)),
            PortState::Discarding => Some((delayed, PortState::Learning)),
            PortState::Learning => Some((delayed, PortState::Forwarding)),
        }
    }

    fn send_at(&self, index: usize) -> Option<Instant> {
        let port = &self.ports[index];
        if port.role == PortRole::Disabled {
            return None;
        }
        let interval = if port.has_new_info {
            SEND_INTERVAL_MIN
        } else {
            seconds(self.times.hello)
        };
        Some(port.sent_at + interval)
    }

    fn message(&mut self, now: Instant, index: usize) -> Option<Bpdu> {
        let path = self.designated_vector(index);
        let port = &mut self.ports[index];
        port.sent_at = now;
        port.has_new_info = false;

        let is_changing = now < port.change_until && port.role != PortRole::Alternate;
        let mut flags = core::mem::take(&mut port.pending_flags);
        if is_changing {
            flags |= FLAG_TOPOLOGY_CHANGE;
        }

        let is_designated = port.role == PortRole::Designated;
        let proposal = if is_designated { FLAG_PROPOSAL } else { 0 };
        let state = match port.state {
            PortState::Discarding => proposal,
            PortState::Learning => proposal | FLAG_LEARNING,
            PortState::Forwarding => FLAG_LEARNING | FLAG_FORWARDING,
        };

        let (kind, flags) = match port.is_rapid {
            Some(false) if is_designated => (BpduKind::Classic, flags),
            Some(false) if is_changing => (BpduKind::Tcn, 0),
            Some(false) => return None,
            _ if is_designated || flags != 0 => (
                BpduKind::Rapid,
                flags | state | (port.role as u8) << ROLE_SHIFT,
            ),
            _ => return None,
        };
        Some(Bpdu {
            kind,
            flags,
            path,
            times: self.times,
        })
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        let of_port = |index: usize| {
            let expiry = self.ports[index].received.map(|(_, until)| until);
            [
                expiry,
                self.next_state(index).map(|(at, _)| at),
                self.send_at(index),
            ]
        };
        (0..UPLINK_COUNT).flat_map(of_port).flatten().min()
    }
}

/// Whether two BPDUs have the same sender. The bridge priority is ignored, because it may change.
fn is_same_sender(one: &Bpdu, other: &Bpdu) -> bool {
    one.path.bridge << 16 == other.path.bridge << 16 && one.path.port == other.path.port
}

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
            .get(14..14 + usize::from(be16_at(frame, 12)?))?
            .strip_prefix(&PREAMBLE)?;
        let (kind, mask) = match array_at(body, 0)? {
            [_, 0x80] => return Some(Self::default()),
            [_, 0] => (
                BpduKind::Classic,
                FLAG_TOPOLOGY_CHANGE | FLAG_TOPOLOGY_CHANGE_ACK,
            ),
            [2..=u8::MAX, 2] => (BpduKind::Rapid, u8::MAX),
            _ => return None,
        };

        let [age, _, max_age, _, hello, _, forward_delay, _] = array_at(body, 25)?;
        let path = PriorityVector {
            root: u64::from_be_bytes(array_at(body, 3)?),
            cost: u32::from_be_bytes(array_at(body, 11)?),
            bridge: u64::from_be_bytes(array_at(body, 15)?),
            port: be16_at(body, 23)?,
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
        // Times are in units of 1/256 s.
        let seconds =
            [times.age, times.max_age, times.hello, times.forward_delay].map(|it| [it, 0]);
        let parts: [&[u8]; 7] = [
            &PREAMBLE,
            &[version, kind, self.flags],
            &path.root.to_be_bytes(),
            &path.cost.to_be_bytes(),
            &path.bridge.to_be_bytes(),
            &path.port.to_be_bytes(),
            seconds.as_flattened(),
        ];
        let mut frame = [0; 60];
        set_macs(&mut frame, from, BRIDGE_GROUP_MAC);
        put_be16(&mut frame, 12, length as u16);
        for (slot, byte) in frame[14..14 + length]
            .iter_mut()
            .zip(parts.into_iter().flatten())
        {
            *slot = *byte;
        }
        frame
    }
}
