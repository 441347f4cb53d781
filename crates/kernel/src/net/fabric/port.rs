//! A switch port: its kind, VLANs, rate limits and queues.

use super::classes::{RateShaper, TrafficClass};
use super::headers::Mac;
use super::queues::PortQueues;
use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// The source or destination of a frame: a port, and a peer on it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PortPeer {
    pub port: u8,
    /// The index of a tunnel peer, or `NODE`.
    pub peer: u8,
}

/// The node's own stack, which acts like one more host on a NIC's link.
pub const NODE: u8 = u8::MAX;

impl PortPeer {
    #[inline]
    pub const fn at(port: usize) -> Self {
        Self::with_peer(port, 0)
    }

    #[inline]
    pub const fn with_peer(port: usize, peer: u8) -> Self {
        Self {
            port: port as u8,
            peer,
        }
    }

    #[inline]
    pub const fn index(self) -> usize {
        self.port as usize
    }
}

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum PortKind {
        Nic => "uplink",
        Workload => "workload",
        Gateway => "gateway",
        Tunnel => "tunnel",
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub struct PortSettings {
    /// The VLAN of frames without a tag.
    pub untagged: Option<u16>,
    pub tagged: Vec<u16>,
    /// Overrides the DSCP of incoming packets.
    pub class: Option<TrafficClass>,
    /// The ingress rate limit.
    pub limit: RateShaper,
}

impl Default for PortSettings {
    fn default() -> Self {
        Self {
            untagged: Some(1),
            tagged: Vec::new(),
            class: None,
            limit: RateShaper::default(),
        }
    }
}

impl PortSettings {
    pub fn vlans(&self) -> impl Iterator<Item = u16> {
        self.untagged.into_iter().chain(self.tagged.iter().copied())
    }

    /// The VLAN of a frame that arrives with this tag; `None` if it is not allowed.
    pub fn vlan_of(&self, tag: u16) -> Option<u16> {
        match tag {
            0 => self.untagged,
            _ => self.tagged.contains(&tag).then_some(tag),
        }
    }
}

pub struct SwitchPort {
    pub kind: PortKind,
    pub name: String,
    /// `None` marks a free slot, unless the port is a NIC.
    pub network: Option<usize>,
    /// The only source address that a workload or gateway may use.
    pub mac: Option<Mac>,
    pub is_up: bool,
    /// Configured by a command; the port remains while its workload is off.
    pub is_persistent: bool,
    pub settings: PortSettings,
    pub queues: PortQueues,
    pub capabilities: PortCapabilities,
    /// Flags derived from the settings, cached for the fast path.
    pub is_shaped: bool,
    pub is_monitored: bool,
    pub is_direct: bool,
    /// The other port of a direct network that is running.
    pub partner: Option<usize>,
    pub received: u64,
    pub sent: u64,
    pub dropped: u64,
}

/// The MTU and offloads that a port supports.
#[derive(Clone, Copy)]
pub struct PortCapabilities {
    pub mtu: usize,
    pub completes_checksums: bool,
    pub segments_bytes_max: usize,
}

impl SwitchPort {
    pub fn new(kind: PortKind, name: &str) -> Self {
        let is_local = kind != PortKind::Tunnel;
        Self {
            kind,
            name: name.into(),
            network: None,
            mac: None,
            is_up: matches!(kind, PortKind::Gateway | PortKind::Tunnel),
            is_persistent: false,
            settings: PortSettings::default(),
            queues: PortQueues::new(),
            capabilities: PortCapabilities {
                mtu: u16::MAX.into(),
                completes_checksums: is_local,
                segments_bytes_max: if is_local { usize::MAX } else { 0 },
            },
            is_shaped: false,
            is_monitored: false,
            is_direct: false,
            partner: None,
            received: 0,
            sent: 0,
            dropped: 0,
        }
    }

    /// Whether the port can lead to many hosts and to other switches.
    pub const fn is_uplink(&self) -> bool {
        matches!(self.kind, PortKind::Nic | PortKind::Tunnel)
    }
}
