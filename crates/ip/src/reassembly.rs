//! Reassembly of fragmented datagrams (RFC 791, RFC 8200 4.5, RFC 5722).
//!
//! Limits: `REASSEMBLIES_MAX` (the oldest is evicted), `DATAGRAM_BYTES_MAX` and `REASSEMBLY_HOLES_MAX`. Overlapping
//! fragments invalidate their datagram: none of it is delivered, and its buffer is freed at once.

use super::limits::{DATAGRAM_BYTES_MAX, REASSEMBLIES_MAX, REASSEMBLY_HOLES_MAX};
use core::net::IpAddr;
use core::ops::Range;
use rayos_base::fixed::{Table, Vec};
use rayos_base::metric::Usage;
use rayos_base::time::{Duration, Instant};
use rayos_socket::ip::{Fragment, IpHeader, OutgoingIpHeader};
use rayos_socket::packet_buffer::{PacketBuffer, PacketPool};

/// How long to wait for a datagram's remaining fragments. RFC 8200 requires 60 s, but a shorter time, as in RFC 791,
/// saves memory.
const REASSEMBLY_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Key {
    interface: usize,
    source: IpAddr,
    destination: IpAddr,
    protocol: u8,
    identification: u32,
}

impl Key {
    fn of(interface: usize, header: &IpHeader, fragment: Fragment) -> Self {
        Self {
            interface,
            source: header.source,
            destination: header.destination,
            // For IPv6, the protocol is not part of the key; the first fragment determines it (RFC 8200).
            protocol: if header.is_ipv6() { 0 } else { header.protocol },
            identification: fragment.identification,
        }
    }
}

#[derive(Debug)]
struct Datagram {
    key: Key,
    until: Instant,
    header_bytes: usize,
    protocol: u8,
    hop_limit: u8,
    ecn: u8,
    /// The total payload size, known once the last fragment has arrived.
    total: Option<usize>,
    /// The received byte ranges, sorted and merged.
    ranges: Vec<Range<usize>, REASSEMBLY_HOLES_MAX>,
    /// The reassembly buffer, or `None` once the datagram is invalid.
    buffer: Option<PacketBuffer>,
}

/// The result of adding a fragment.
#[derive(Debug)]
pub enum FragmentOutcome {
    Incomplete,
    /// The reassembled packet, with an unfragmented header.
    Complete(PacketBuffer),
    /// The fragment invalidated its datagram, whose buffer is returned.
    Invalid(Option<PacketBuffer>),
    NoMemory,
}

/// An incomplete datagram that expired or was evicted.
#[derive(Debug)]
pub struct AbandonedDatagram {
    pub interface: usize,
    pub buffer: Option<PacketBuffer>,
    /// Bytes available to quote in an ICMP error; 0 if the first fragment is missing (RFC 8200 4.5).
    pub quoted_bytes: usize,
}

#[derive(Debug, Default)]
pub struct Reassembly {
    datagrams: Table<Datagram, REASSEMBLIES_MAX>,
}

impl Reassembly {
    /// Adds a fragment. Call `evict_if_full` first.
    pub fn on_fragment(
        &mut self,
        now: Instant,
        interface: usize,
        header: &IpHeader,
        fragment: Fragment,
        payload: &[u8],
        pool: &mut PacketPool,
    ) -> FragmentOutcome {
        let key = Key::of(interface, header, fragment);
        let known = self
            .datagrams
            .iter()
            .position(|datagram| datagram.key == key);
        let Some(index) = known.or_else(|| self.begin(now, key, header, pool)) else {
            return FragmentOutcome::NoMemory;
        };
        let datagram = &mut self.datagrams[index];
        match datagram.put(header, fragment, payload) {
            Err(Invalid) => {
                datagram.ranges.clear();
                FragmentOutcome::Invalid(datagram.buffer.take())
            }
            Ok(false) => FragmentOutcome::Incomplete,
            Ok(true) => {
                let whole = self.datagrams.remove(index).and_then(Datagram::finish);
                whole.map_or(FragmentOutcome::Incomplete, FragmentOutcome::Complete)
            }
        }
    }

    fn begin(
        &mut self,
        now: Instant,
        key: Key,
        header: &IpHeader,
        pool: &mut PacketPool,
    ) -> Option<usize> {
        self.datagrams.check_capacity().ok()?;
        let buffer = pool.take(DATAGRAM_BYTES_MAX)?;
        let begun = self.datagrams.push(Datagram {
            key,
            until: now + REASSEMBLY_TIMEOUT,
            header_bytes: if header.is_ipv6() { 40 } else { 20 },
            protocol: header.protocol,
            hop_limit: header.hop_limit,
            ecn: header.ecn,
            total: None,
            ranges: Vec::new(),
            buffer: Some(buffer),
        });
        invariant!(begun.is_ok(), "the reassembly table is unexpectedly full");
        Some(self.datagrams.len() - 1)
    }

    /// Makes room for a fragment that starts a new datagram. If no slot or no buffer is free, the oldest datagram is
    /// evicted.
    pub fn evict_if_full(
        &mut self,
        interface: usize,
        header: &IpHeader,
        fragment: Fragment,
        pool: &PacketPool,
    ) -> Option<AbandonedDatagram> {
        let key = Key::of(interface, header, fragment);
        let is_full = self.datagrams.is_full() || pool.is_exhausted();
        let is_needed = is_full && self.datagrams.iter().all(|datagram| datagram.key != key);
        if !is_needed {
            return None;
        }
        // Datagrams are stored in order of arrival.
        self.datagrams.remove(0)?.abandon()
    }

    /// Removes an expired datagram; call until it returns `None`.
    pub fn pop_expired(&mut self, now: Instant) -> Option<AbandonedDatagram> {
        let mut datagrams = self.datagrams.iter();
        let index = datagrams.position(|datagram| datagram.until <= now)?;
        self.datagrams.remove(index)?.abandon()
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        self.datagrams.iter().map(|datagram| datagram.until).min()
    }

    pub fn usage(&self) -> Usage {
        self.datagrams.usage("REASSEMBLIES_MAX")
    }
}

/// The fragments of a datagram are inconsistent.
struct Invalid;

impl Datagram {
    /// Stores a fragment; returns whether the datagram is now complete.
    fn put(
        &mut self,
        header: &IpHeader,
        fragment: Fragment,
        payload: &[u8],
    ) -> Result<bool, Invalid> {
        let Some(buffer) = &mut self.buffer else {
            return Ok(false);
        };

        let range = fragment.offset..fragment.offset + payload.len();
        let is_misaligned = fragment.has_more && !payload.len().is_multiple_of(8);
        let target = buffer.bytes_mut().get_mut(self.header_bytes..);
        let Some(target) = target.and_then(|target| target.get_mut(range.clone())) else {
            return Err(Invalid);
        };
        if payload.is_empty() || is_misaligned || self.total.is_some_and(|total| range.end > total)
        {
            return Err(Invalid);
        }

        let mut ranges = self.ranges.iter();
        if let Some(known) = ranges.find(|known| known.start < range.end && range.start < known.end)
        {
            // An exact duplicate is harmless; any other overlap is an attack.
            let is_copy = known.start <= range.start && range.end <= known.end && target == payload;
            return if is_copy { Ok(false) } else { Err(Invalid) };
        }

        if !fragment.has_more {
            let reached = self.ranges.last().map_or(0, |last| last.end);
            if self.total.is_some() || reached > range.end {
                return Err(Invalid);
            }
            self.total = Some(range.end);
        }

        if fragment.offset == 0 {
            self.protocol = header.protocol;
            self.hop_limit = header.hop_limit;
        }
        self.ecn |= header.ecn;
        target.copy_from_slice(payload);
        self.insert_range(range)?;

        let whole = 0..self.total.unwrap_or(usize::MAX);
        Ok(*self.ranges == [whole])
    }

    /// Inserts a range, merging it with adjacent ones.
    fn insert_range(&mut self, range: Range<usize>) -> Result<(), Invalid> {
        let index = self
            .ranges
            .partition_point(|known| known.end <= range.start);
        let touches_next = self
            .ranges
            .get(index)
            .is_some_and(|next| next.start == range.end);
        let before = index.checked_sub(1);
        let before = before.filter(|before| self.ranges[*before].end == range.start);
        match (before, touches_next) {
            (Some(before), true) => {
                self.ranges[before].end = self.ranges[index].end;
                self.ranges.remove(index);
            }
            (Some(before), false) => self.ranges[before].end = range.end,
            (None, true) => self.ranges[index].start = range.start,
            (None, false) => {
                return self.ranges.insert(index, range).map_err(|_| Invalid);
            }
        }
        Ok(())
    }

    /// Builds the reassembled packet.
    fn finish(self) -> Option<PacketBuffer> {
        let total = self.total?;
        self.write_header(total)
    }

    fn write_header(self, payload_bytes: usize) -> Option<PacketBuffer> {
        let mut buffer = self.buffer?;
        buffer.truncate(self.header_bytes + payload_bytes);
        let header = OutgoingIpHeader {
            source: self.key.source,
            destination: self.key.destination,
            protocol: self.protocol,
            hop_limit: self.hop_limit,
            ecn: self.ecn,
            payload_bytes,
            may_fragment: true,
            fragment: None,
        };
        header.emit(buffer.bytes_mut());
        Some(buffer)
    }

    fn abandon(self) -> Option<AbandonedDatagram> {
        let begin = self.ranges.first().filter(|range| range.start == 0);
        let begin = begin.map_or(0, |range| range.end);
        let interface = self.key.interface;
        let header_bytes = self.header_bytes;
        let buffer = self.write_header(begin);
        Some(AbandonedDatagram {
            interface,
            buffer,
            quoted_bytes: if begin > 0 { header_bytes + begin } else { 0 },
        })
    }
}
