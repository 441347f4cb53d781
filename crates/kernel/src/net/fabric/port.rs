//! A port of a switch: what is behind it, its VLANs, its limits, its queues.

use super::classes::{RateShaper, TrafficClass};
use super::headers::Mac;
use super::queues::PortQueues;
use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// Where a frame comes from or goes to.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PortPeer {
    pub port: u8,
    /// Which of a tunnel's peers; or `NODE`.
    pub peer: u8,
}

/// The node's own stack. On a card it is like one more host on the card's wire.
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

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PortKind {
    Nic,
    Workload,
    Gateway,
    Tunnel,
}

impl PortKind {
    pub const fn name(self) -> &'static str {
        ["uplink", "workload", "gateway", "tunnel"][self as usize]
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub struct PortSettings {
    /// The VLAN of frames without a tag.
    pub untagged: Option<u16>,
    pub tagged: Vec<u16>,
    /// Replaces what senders behind the port claim.
    pub class: Option<TrafficClass>,
    /// Of what comes in.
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

    /// The VLAN of a frame that arrives with this tag, if it may.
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
    /// A port that is no card and has none is free.
    pub network: Option<usize>,
    /// Of a workload or a gateway, which may use no other.
    pub mac: Option<Mac>,
    pub is_up: bool,
    /// It was set up by a command, and stays while its workload is off.
    pub is_persistent: bool,
    pub settings: PortSettings,
    pub queues: PortQueues,
    pub capabilities: PortCapabilities,
    /// What follows from the settings, so that a frame need not ask them.
    pub is_shaped: bool,
    pub is_monitored: bool,
    pub is_direct: bool,
    /// The other port of a direct network that is running.
    pub partner: Option<usize>,
    pub received: u64,
    pub sent: u64,
    pub dropped: u64,
}

/// Which frames a port takes as they are.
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

    /// Can there be many hosts behind it, and other switches?
    pub const fn is_uplink(&self) -> bool {
        matches!(self.kind, PortKind::Nic | PortKind::Tunnel)
    }
}
