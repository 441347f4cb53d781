//! Checks that heap and pool space return to their level after the workloads have deleted their data.

use super::Sim;
use rayos_base::time::Duration;
use rayos_kernel::registry::Lookup;
use rayos_kernel::storage::Storage;
use rayos_volumes::VolumeOwner;
use std::collections::BTreeMap;

/// The time for garbage collection, and for the timeouts of abandoned connections.
const RETURN_WITHIN: Duration = Duration::from_secs(180);
/// The growth that is allowed for bounded caches, Raft's log in memory, and the series of metrics.
const HEAP_ALLOWANCE_BYTES: u64 = 2 << 20;
/// The growth that is allowed for block maps, and for the headers of replicas.
const POOL_ALLOWANCE_BYTES: u64 = 256 << 10;
/// History grows with time, and a snapshot of the store stays until the next one. Both have limits of their own.
const BOUNDED_OWNERS: [VolumeOwner; 2] = [VolumeOwner::History, VolumeOwner::Store];

#[derive(Clone, Copy, Default)]
pub(super) struct Level {
    heap_bytes: u64,
    /// The used space without that of `BOUNDED_OWNERS`.
    pool_bytes: u64,
}

/// The level of each member.
pub(super) type Levels = BTreeMap<usize, Level>;

pub(super) fn measure(sim: &Sim) -> Levels {
    let members = sim.members().into_iter();
    members.map(|node| (node, level(sim, node))).collect()
}

fn level(sim: &Sim, node: usize) -> Level {
    let mut world = sim.world();
    let heap_bytes = world.machine(node).heap.used_bytes() as u64;
    let volumes = &world.kernel(node).cx().get::<Storage>().volumes;
    let mut pool_bytes = volumes.view().used_bytes;
    for owner in BOUNDED_OWNERS {
        volumes.visit_volumes(owner, &mut |volume| {
            pool_bytes = pool_bytes.saturating_sub(volume.referenced_bytes);
        });
    }
    Level {
        heap_bytes,
        pool_bytes,
    }
}

pub(super) async fn check(sim: &Sim, before: &Levels) {
    let result = sim
        .retry(RETURN_WITHIN, async || compare(sim, before))
        .await;
    if let Err(excess) = result {
        sim.fail("memory and space return", excess);
    }
    let after = measure(sim);
    let describe = |name: &str, bytes: fn(&Level) -> u64| {
        let kibibytes = |levels: &Levels| Vec::from_iter(levels.values().map(|it| bytes(it) >> 10));
        format!(
            "{name} KiB {:?} -> {:?}",
            kibibytes(before),
            kibibytes(&after)
        )
    };
    sim.outcome.borrow_mut().levels = vec![
        describe("heap", |it| it.heap_bytes),
        describe("pool", |it| it.pool_bytes),
    ];
}

fn compare(sim: &Sim, before: &Levels) -> Result<(), String> {
    // Replicas move, so any pool may end at the level of any other.
    let pool_before = before.values().map(|it| it.pool_bytes).max();
    let pool_limit = pool_before.unwrap_or(0) + POOL_ALLOWANCE_BYTES;
    let mut excess = Vec::new();
    for (node, level) in measure(sim) {
        let mut check = |name: &str, used: u64, limit: u64| {
            if used > limit {
                excess.push(format!(
                    "machine {node} uses {used} bytes of its {name}, more than {limit}"
                ));
            }
        };
        check("pool", level.pool_bytes, pool_limit);
        // Tables follow the machine's memory, so the heap of a spare has nothing to be compared with.
        if let Some(own) = before.get(&node) {
            check(
                "heap",
                level.heap_bytes,
                own.heap_bytes + HEAP_ALLOWANCE_BYTES,
            );
        }
    }
    if !excess.is_empty() {
        return Err(excess.join(" | "));
    }
    Ok(())
}
