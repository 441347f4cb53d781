//! Allocation traces, and the cost of replaying them in a region.
//!
//! Invariant: a trace frees each block exactly once, with the layout that it was allocated with.

use super::region::Region;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec;
use alloc::vec::Vec;
use core::alloc::Layout;

/// The number of calls that are timed together when measuring the median. A single call is too quick to time, because
/// reading the clock takes longer.
const GROUP: usize = 32;
/// The number of timing rounds. Only each call's fastest round counts, which filters out interrupts.
const ROUNDS: usize = 5;
const PAGE_BYTES: usize = 4096;

/// Encodes a heap call in one word: 32 bits of block address, 28 of size (0 for a free), and 4 of alignment.
pub fn encode_event(address: usize, allocated: Option<Layout>) -> u64 {
    let layout = allocated.map_or(0, |it| {
        it.size().min((1 << 28) - 1) << 4 | it.align().ilog2().min(15) as usize
    });
    ((address / 8) << 32 | layout) as u64
}

#[derive(Default)]
pub struct AllocationTrace {
    /// The slot and layout of each call. A call frees the slot's block if there is one, and allocates otherwise.
    calls: Vec<(usize, Layout)>,
    /// The number of calls that were recorded. The calls after them were added to free the remaining blocks.
    pub recorded: usize,
    slots: usize,
    pub peak_bytes: usize,
}

pub struct ReplayCost {
    pub median_ps: u64,
    /// The duration of the slowest call, including the time taken to read the clock.
    pub worst_ns: u64,
    /// Total size of the pages that have ever held a block.
    pub touched_bytes: usize,
}

impl AllocationTrace {
    pub fn new(events: impl Iterator<Item = u64>) -> Self {
        let mut trace = Self::default();
        let mut bytes = 0;
        let mut live = BTreeMap::<_, (usize, Layout)>::new();
        let mut unused = Vec::new();
        for event in events {
            if let Some((slot, layout)) = live.remove(&(event >> 32)) {
                trace.calls.push((slot, layout));
                unused.push(slot);
                bytes -= layout.size();
            }
            if let Ok(layout) =
                Layout::from_size_align(event as u32 as usize >> 4, 1 << (event & 15))
                && layout.size() > 0
            {
                let call = (unused.pop().unwrap_or(live.len()), layout);
                trace.calls.push(call);
                live.insert(event >> 32, call);
                bytes += layout.size();
                trace.peak_bytes = trace.peak_bytes.max(bytes);
            }
        }
        trace.recorded = trace.calls.len();
        trace.slots = live.len() + unused.len();
        trace.calls.extend(live.into_values());
        trace
    }

    /// Creates a random trace with at most 1,000 live blocks of up to 16 KiB, most of them small.
    pub fn random(allocations: usize, mut below: impl FnMut(u64) -> u64) -> Self {
        Self::new((0..allocations).map(|_| {
            let max = 32 << below(10).min(below(10));
            let layout = Layout::from_size_align(1 + below(max) as usize, 1 << below(5));
            encode_event(8 * below(1000) as usize, layout.ok())
        }))
    }

    /// Replays the trace. After each call, passes `after` the address of the new block, or 0 if the call freed a block.
    /// Returns `None` if `region` runs out of memory.
    pub fn replay(
        &self,
        region: &mut dyn Region,
        mut after: impl FnMut(usize, usize, Layout),
    ) -> Option<()> {
        let mut blocks = vec![0; self.slots];
        for (index, &(slot, layout)) in self.calls.iter().enumerate() {
            match core::mem::take(&mut blocks[slot]) {
                0 => blocks[slot] = region.allocate(layout)?,
                // SAFETY: a trace frees each block once, with the layout that it was allocated with.
                address => unsafe { region.free(address, layout) },
            }
            after(index, blocks[slot], layout);
        }
        Some(())
    }

    pub fn measure_cost(
        &self,
        region: &mut dyn Region,
        now_ns: impl Fn() -> u64,
    ) -> Option<ReplayCost> {
        let mut pages = BTreeSet::new();
        self.replay(region, |_, address, layout| {
            if address != 0 {
                pages.extend(address / PAGE_BYTES..(address + layout.size()).div_ceil(PAGE_BYTES));
            }
        })?;
        let mut groups = self.times::<GROUP>(region, &now_ns)?;
        groups.sort_unstable();
        Some(ReplayCost {
            median_ps: groups.get(groups.len() / 2)? * 1000 / GROUP as u64,
            worst_ns: self.times::<1>(region, &now_ns)?.into_iter().max()?,
            touched_bytes: pages.len() * PAGE_BYTES,
        })
    }

    fn times<const CALLS: usize>(
        &self,
        region: &mut dyn Region,
        now_ns: impl Fn() -> u64,
    ) -> Option<Vec<u64>> {
        let mut times = vec![u64::MAX; self.recorded.saturating_sub(1) / CALLS];
        let mut before = 0;
        for _ in 0..ROUNDS {
            self.replay(region, |index, _, _| {
                if index % CALLS == 0 {
                    let now = now_ns();
                    if let Some(time) = times.get_mut((index / CALLS).wrapping_sub(1)) {
                        *time = now.saturating_sub(before).min(*time);
                    }
                    before = now;
                }
            })?;
        }
        Some(times)
    }
}
