//! The negotiated features and configuration of a network card.

use crate::virtio::transport::{
    EVENT_INDEX, StartError, Transport, invalid, negotiate, read_config,
};
use rayos_base::network_port::OffloadView;

const CHECKSUM: u64 = 1 << 0;
const GUEST_CHECKSUM: u64 = 1 << 1;
const MTU: u64 = 1 << 3;
const MAC: u64 = 1 << 5;
const GUEST_TSO4: u64 = 1 << 7;
const GUEST_TSO6: u64 = 1 << 8;
const HOST_TSO4: u64 = 1 << 11;
const HOST_TSO6: u64 = 1 << 12;
const STATUS: u64 = 1 << 16;
const CONTROL_QUEUE: u64 = 1 << 17;
const QUEUE_PAIRS: u64 = 1 << 22;
const HOST_USO: u64 = 1 << 56;
const RSS: u64 = 1 << 60;

const NEEDS_LARGE_BUFFERS: &str = "needs checksum offload and memory for buffers of 64 KiB";
const ONE_CORE: &str = "one core serves this card; see netio dedicate";
/// Each offload with its feature bits, and the reason why it may go unused even if the device offers it.
const OFFLOADS: [(&str, u64, &str); 7] = [
    ("send checksum", CHECKSUM, ""),
    ("receive checksum", GUEST_CHECKSUM, ""),
    ("TSO", HOST_TSO4 | HOST_TSO6, NEEDS_LARGE_BUFFERS),
    ("LRO", GUEST_TSO4 | GUEST_TSO6, NEEDS_LARGE_BUFFERS),
    ("UDP segmentation", HOST_USO, "no test covers it"),
    ("queue pairs", QUEUE_PAIRS, ONE_CORE),
    ("RSS", RSS, ONE_CORE),
];

const MAC_AT: usize = 0;
const STATUS_AT: usize = 6;
const PAIRS_AT: usize = 8;
const MTU_AT: usize = 10;
const RSS_TABLE_AT: usize = 18;
const RSS_HASHES_AT: usize = 20;
const LINK_UP: u16 = 1;

pub(crate) const DEFAULT_MTU: usize = 1500;
/// The smallest MTU of IPv4 (RFC 791); anything lower is invalid.
const MTU_MIN: usize = 68;
/// The largest MTU that the length fields allow.
const MTU_MAX: usize = 65_535;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct VirtioNetConfig {
    offered: u64,
    pub features: u64,
    pub hardware_address: [u8; 6],
    pub mtu: usize,
    pub is_link_up: bool,
    /// The device's number of queue pairs.
    pub pairs: u16,
    pub rss: Option<RssCapabilities>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct RssCapabilities {
    pub table_entries: u16,
    pub hash_types: u32,
}

impl VirtioNetConfig {
    /// Negotiates the features and reads the configuration.
    pub(crate) fn negotiate(
        transport: &mut dyn Transport,
        offered: u64,
        has_large_buffers: bool,
    ) -> Result<Self, StartError> {
        let mut wanted = EVENT_INDEX | CHECKSUM | GUEST_CHECKSUM | MTU | STATUS;
        // The offload features depend on each other (virtio 1.2, 5.1.3.1).
        if offered & CHECKSUM != 0 {
            wanted |= HOST_TSO4 | HOST_TSO6;
        }
        if offered & GUEST_CHECKSUM != 0 && has_large_buffers {
            wanted |= GUEST_TSO4 | GUEST_TSO6;
        }
        if offered & CONTROL_QUEUE != 0 && offered & QUEUE_PAIRS != 0 {
            wanted |= CONTROL_QUEUE | QUEUE_PAIRS | RSS;
        }
        let required = [(MAC, "a MAC address; attach it with mac=")];
        let features = negotiate(transport, wanted, &required)?;

        let fields = read_config(transport, |transport| {
            let address: [u8; 6] =
                core::array::from_fn(|index| transport.config_u8(MAC_AT + index));
            let mtu = transport.config_u16(MTU_AT);
            (address, mtu, transport.config_u16(STATUS_AT))
        });
        let (hardware_address, mtu, status) = fields?;
        let is_multicast = hardware_address[0] & 1 != 0;
        if is_multicast || hardware_address == [0; 6] {
            return invalid("MAC address", hardware_address[0]);
        }

        let mtu = match features & MTU {
            0 => DEFAULT_MTU,
            _ => usize::from(mtu),
        };
        if !(MTU_MIN..=MTU_MAX).contains(&mtu) {
            return invalid("mtu", mtu as u64);
        }

        let pairs = match features & QUEUE_PAIRS {
            0 => 1,
            _ => transport.config_u16(PAIRS_AT).clamp(1, u16::MAX / 2),
        };
        let rss = (features & RSS != 0).then(|| RssCapabilities {
            table_entries: transport.config_u16(RSS_TABLE_AT),
            hash_types: transport.config_u32(RSS_HASHES_AT),
        });

        Ok(Self {
            pairs,
            rss,
            offered,
            features,
            hardware_address,
            mtu,
            is_link_up: features & STATUS == 0 || status & LINK_UP != 0,
        })
    }

    pub(crate) fn visit_offloads(
        &self,
        sends_large: bool,
        is_spread: bool,
        visit: &mut dyn FnMut(&OffloadView),
    ) {
        for (name, features, reason) in OFFLOADS {
            let is_offered = self.offered & features != 0;
            let is_used = self.features & features != 0
                && (sends_large || features & HOST_TSO4 == 0)
                && (is_spread || features & (QUEUE_PAIRS | RSS) == 0);
            let reason = if is_offered { reason } else { "not offered" };
            visit(&OffloadView {
                name,
                is_offered,
                unused_reason: (!is_used).then_some(reason),
            });
        }
    }

    const fn has(&self, features: u64) -> bool {
        self.features & features == features
    }

    pub(crate) const fn completes_checksums(&self) -> bool {
        self.has(CHECKSUM)
    }

    /// Whether the card supports segmentation offload for both IPv4 and IPv6.
    pub(crate) const fn has_tso(&self) -> bool {
        self.has(CHECKSUM | HOST_TSO4 | HOST_TSO6)
    }

    /// Whether received segments may be coalesced into one frame.
    pub(crate) const fn has_lro(&self) -> bool {
        self.features & (GUEST_TSO4 | GUEST_TSO6) != 0
    }

    /// Whether the card reports the checksum state of received frames.
    pub(crate) const fn reports_checksums(&self) -> bool {
        self.has(GUEST_CHECKSUM)
    }

    /// Reads whether the link is up.
    pub(crate) fn read_link(&self, transport: &mut dyn Transport) -> bool {
        !self.has(STATUS) || transport.config_u16(STATUS_AT) & LINK_UP != 0
    }

    /// Whether the card could coalesce received segments, given large buffers.
    pub(crate) const fn offers_lro(offered: u64) -> bool {
        offered & GUEST_CHECKSUM != 0 && offered & (GUEST_TSO4 | GUEST_TSO6) != 0
    }

    pub(crate) const fn offers_tso(offered: u64) -> bool {
        let both = CHECKSUM | HOST_TSO4 | HOST_TSO6;
        offered & both == both
    }
}
