//! Reassembly and retransmission buffers of a stream.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::ops::Range;

/// The limit on separate received or acknowledged byte ranges. At the limit, the peer must fill a gap before a buffer
/// accepts out-of-order bytes or sends new bytes.
const GAPS_MAX: usize = 128;

/// A set of numbers. Invariant: the ranges are in order, not empty, and do not touch.
#[derive(Default, Debug)]
pub(crate) struct RangeSet(pub Vec<Range<u64>>);

impl RangeSet {
    pub(crate) fn insert(&mut self, new: Range<u64>) {
        if new.is_empty() {
            return;
        }
        let first = self.0.partition_point(|it| it.end < new.start);
        let end = self.0.partition_point(|it| it.start <= new.end);
        let joined = self.0[first..end]
            .iter()
            .fold(new, |all, it| all.start.min(it.start)..all.end.max(it.end));
        self.0.splice(first..end, [joined]);
    }

    pub(crate) fn remove(&mut self, removed: Range<u64>) {
        let first = self.0.partition_point(|it| it.end <= removed.start);
        let end = self.0.partition_point(|it| it.start < removed.end);
        if first < end && !removed.is_empty() {
            let left = [
                self.0[first].start..removed.start,
                removed.end..self.0[end - 1].end,
            ];
            self.0
                .splice(first..end, left.into_iter().filter(|it| !it.is_empty()));
        }
    }

    pub(crate) fn contains(&self, number: u64) -> bool {
        self.0.iter().rev().any(|it| it.contains(&number))
    }

    /// Returns the smallest number that is not in the set.
    fn contiguous_end(&self) -> u64 {
        self.0
            .first()
            .filter(|it| it.start == 0)
            .map_or(0, |it| it.end)
    }

    /// One past the largest number.
    pub(crate) fn end(&self) -> u64 {
        self.0.last().map_or(0, |it| it.end)
    }
}

#[derive(Default)]
pub(crate) struct QuicReceiveBuffer {
    /// The received bytes from offset `read` on. Gaps are filled with zeros.
    data: VecDeque<u8>,
    pub read: u64,
    arrived: RangeSet,
}

impl QuicReceiveBuffer {
    /// Stores received bytes. Returns false if they could not be stored. The caller must have checked that the bytes
    /// fit in the receive window.
    pub(crate) fn try_insert(&mut self, offset: u64, bytes: &[u8]) -> bool {
        let contiguous_end = self.arrived.contiguous_end();
        let end = offset + bytes.len() as u64;
        if end <= contiguous_end || bytes.is_empty() {
            return true;
        }
        if offset > contiguous_end && self.arrived.0.len() >= GAPS_MAX {
            return false;
        }
        let from = (offset.max(contiguous_end) - self.read) as usize;
        let to = (end - self.read) as usize;
        if to > self.data.len() {
            // Windows are powers of two, so the buffer does not outgrow what was reserved.
            self.data
                .reserve_exact(to.next_power_of_two() - self.data.len());
            self.data.resize(to, 0);
        }
        let new = &bytes[bytes.len() - (to - from)..];
        let (front, back) = self.data.as_mut_slices();
        let (in_front, in_back) = split(from..to, front.len());
        let (first, second) = new.split_at(in_front.len());
        front[in_front].copy_from_slice(first);
        back[in_back].copy_from_slice(second);
        self.arrived.insert(offset..end);
        true
    }

    /// The next contiguous unread bytes.
    pub(crate) fn readable(&self) -> &[u8] {
        let run = self.data.as_slices().0;
        &run[..run
            .len()
            .min((self.arrived.contiguous_end() - self.read) as usize)]
    }

    pub(crate) fn consume(&mut self, count: usize) {
        self.data.drain(..count);
        self.read += count as u64;
    }

    /// Frees the buffer. Nothing new may be added afterwards.
    pub(crate) fn discard(&mut self) {
        self.data = VecDeque::new();
    }
}

#[derive(Default)]
pub(crate) struct QuicSendBuffer {
    /// The written bytes, starting at the first unacknowledged one.
    data: VecDeque<u8>,
    /// The offset of the first byte that has never been sent.
    pub sent: u64,
    acknowledged: RangeSet,
    lost: RangeSet,
}

impl QuicSendBuffer {
    pub(crate) fn write(&mut self, bytes: &[u8]) {
        let capacity = (self.data.len() + bytes.len()).next_power_of_two();
        self.data.reserve_exact(capacity - self.data.len());
        self.data.extend(bytes);
    }

    pub(crate) fn unacknowledged(&self) -> usize {
        self.data.len()
    }

    /// Total number of bytes written.
    pub(crate) fn written(&self) -> u64 {
        self.acknowledged.contiguous_end() + self.data.len() as u64
    }

    /// Takes the next range to send, which may be empty. Lost bytes go first, then new bytes below offset `limit`.
    pub(crate) fn take(&mut self, length_max: usize, limit: u64) -> Range<u64> {
        let next = match self.lost.0.first() {
            Some(lost) => lost.clone(),
            None if self.acknowledged.0.len() >= GAPS_MAX => self.sent..self.sent,
            None => self.sent..self.written().min(limit).max(self.sent),
        };
        let next = next.start..next.end.min(next.start + length_max as u64);
        self.lost.remove(next.clone());
        self.sent = self.sent.max(next.end);
        next
    }

    /// Appends the bytes of a range returned by `take`.
    pub(crate) fn copy(&self, range: &Range<u64>, out: &mut Vec<u8>) {
        let start = self.acknowledged.contiguous_end();
        let (front, back) = self.data.as_slices();
        let range = (range.start - start) as usize..(range.end - start) as usize;
        let (in_front, in_back) = split(range, front.len());
        out.extend_from_slice(&front[in_front]);
        out.extend_from_slice(&back[in_back]);
    }

    pub(crate) fn on_acknowledged(&mut self, range: Range<u64>) {
        let before = self.acknowledged.contiguous_end();
        self.acknowledged.insert(range.clone());
        self.lost.remove(range);
        self.data
            .drain(..(self.acknowledged.contiguous_end() - before) as usize);
    }

    /// Queues a range for retransmission, except for bytes acknowledged through another packet.
    pub(crate) fn on_lost(&mut self, range: Range<u64>) {
        self.lost.insert(range.clone());
        for known in self
            .acknowledged
            .0
            .iter()
            .filter(|it| it.end > range.start && it.start < range.end)
        {
            self.lost.remove(known.clone());
        }
    }
}

/// Splits a range at `mid`; the second part is relative to `mid`.
fn split(range: Range<usize>, mid: usize) -> (Range<usize>, Range<usize>) {
    let after = range.start.saturating_sub(mid)..range.end.saturating_sub(mid);
    (range.start.min(mid)..range.end.min(mid), after)
}
