//! Reassembles incoming messages and queues them per channel.
//!
//! Limits: memory for at most `CLUSTER_LONG_MESSAGES_MAX` long and `CLUSTER_SHORT_MESSAGES` short messages;
//! `CLUSTER_INBOX_MAX` per channel.
//! Invariant: a fragment that does not fit is not acknowledged, and so is resent.

use crate::session::{MessageFragment, fragment_count, fragment_range};
use crate::{CLUSTER_INBOX_MAX, CLUSTER_LONG_MESSAGES_MAX, ClusterChannel};
use alloc::boxed::Box;
use rayos_base::fixed::{Queue, Table};
use rayos_base::metric::Usage;
use rayos_base::time::{Duration, Instant};
use rayos_socket::packet_buffer::{PacketBuffer, PacketPools};

/// How long an incomplete message is kept. This is longer than the message's lifetime at the sender.
const REASSEMBLY_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct MessageReassembler {
    memory: PacketPools,
    /// The incomplete messages. Only long messages stay in the table, so the extra slot is always free for a short
    /// message.
    partial: Table<Incomplete, { CLUSTER_LONG_MESSAGES_MAX + 1 }>,
    /// One inbox per channel. They are boxed because together they would not fit on the stack.
    inboxes: [Box<Queue<Received, CLUSTER_INBOX_MAX>>; ClusterChannel::ALL.len()],
    /// The message lent out by the last `take`.
    taken: Option<PacketBuffer>,
}

struct Incomplete {
    from: u8,
    number: u64,
    since: Instant,
    /// Bitmap of the missing fragments.
    missing: u64,
    message: PacketBuffer,
}

struct Received {
    from: u8,
    message: PacketBuffer,
}

impl MessageReassembler {
    pub(crate) fn new(memory: PacketPools) -> Self {
        Self {
            memory,
            partial: Table::default(),
            inboxes: Default::default(),
            taken: None,
        }
    }

    /// Stores a fragment, and returns whether the message is now complete. Returns `None` if there is no space for the
    /// fragment.
    pub(crate) fn on_fragment(
        &mut self,
        now: Instant,
        from: u8,
        fragment: &MessageFragment<'_>,
    ) -> Option<bool> {
        let total = fragment.total as usize;
        let inbox = &mut self.inboxes[fragment.channel as usize];
        // A short message must not stay in `partial`, which has room only for the long ones.
        if inbox.free_space() == 0 && fragment_count(total) == 1 {
            return None;
        }

        let known = |part: &Incomplete| (part.from, part.number) == (from, fragment.message);
        let index = match self.partial.iter().position(known) {
            Some(index) => index,
            None => {
                let part = Incomplete {
                    from,
                    number: fragment.message,
                    since: now,
                    missing: u64::MAX >> (64 - fragment_count(total)),
                    message: self.memory.take(total)?,
                };
                self.partial.push(part).ok()?;
                self.partial.len() - 1
            }
        };

        let part = &mut self.partial[index];
        let missing = part.missing & !(1 << fragment.index);
        if missing == 0 && inbox.free_space() == 0 {
            return None;
        }

        let target = part.message.bytes_mut();
        let target = target.get_mut(fragment_range(total, fragment.index))?;
        target.copy_from_slice(fragment.bytes);
        part.missing = missing;
        if missing != 0 {
            return Some(false);
        }

        let message = self.partial.remove(index)?.message;
        inbox.push(Received { from, message }).ok()?;
        Some(true)
    }

    pub(crate) fn has_message(&self, channel: ClusterChannel) -> bool {
        self.inboxes[channel as usize].front().is_some()
    }

    /// Takes the oldest message from a channel. The next call frees the message's buffer.
    pub(crate) fn take(&mut self, channel: ClusterChannel) -> Option<(u8, &[u8])> {
        if let Some(taken) = self.taken.take() {
            self.memory.release(taken);
        }
        let received = self.inboxes[channel as usize].pop()?;
        let message = self.taken.insert(received.message);
        Some((received.from, message.bytes()))
    }

    /// Drops the partial messages of a node that has restarted.
    pub(crate) fn forget(&mut self, from: u8) {
        self.drop_partial(|part| part.from == from);
    }

    /// Drops partial messages that have timed out.
    pub(crate) fn step(&mut self, now: Instant) {
        self.drop_partial(|part| part.since + REASSEMBLY_TIMEOUT <= now);
    }

    fn drop_partial(&mut self, should_drop: impl Fn(&Incomplete) -> bool) {
        while let Some(index) = self.partial.iter().position(&should_drop) {
            if let Some(part) = self.partial.remove(index) {
                self.memory.release(part.message);
            }
        }
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let ends = self
            .partial
            .iter()
            .map(|part| part.since + REASSEMBLY_TIMEOUT);
        ends.min()
    }

    pub(crate) fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        visit(&self.memory.short.usage("CLUSTER_SHORT_MESSAGES"));
        visit(&self.memory.long.usage("CLUSTER_LONG_MESSAGES_MAX"));
        for inbox in &self.inboxes {
            visit(&inbox.occupancy("CLUSTER_INBOX_MAX"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{CLUSTER_SHORT_MESSAGES, PacketPool};

    #[test]
    fn a_full_inbox_leaks_no_buffers_and_blocks_no_other_channel() {
        let mut reassembler = MessageReassembler::new(PacketPools {
            short: PacketPool::new(CLUSTER_SHORT_MESSAGES, 1),
            long: PacketPool::new(0, 2),
        });
        let mut receive = |channel, message| {
            let fragment = MessageFragment {
                channel,
                message,
                index: 0,
                total: 1,
                bytes: b"x",
            };
            reassembler.on_fragment(Instant::ZERO, 1, &fragment)
        };
        let accepted = (0..1000).filter_map(|message| receive(ClusterChannel::Notary, message));
        assert_eq!(accepted.count(), CLUSTER_INBOX_MAX);
        assert_eq!(receive(ClusterChannel::Raft, 1000), Some(true));
    }
}
