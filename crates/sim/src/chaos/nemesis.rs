//! The nemesis: bursts of overlapping faults, with calm pauses in which the clients get work done.
//!
//! Each fault undoes itself. The nemesis repairs nothing, but it starts the scrubs that would be due within weeks.

use super::admin::{complete, spend_redundancy};
use super::machines::{CLOCK_ORIGIN, has_mirror, row_of};
use super::services::database_node;
use super::{Failure, Sim, Task, Workload, join_all};
use crate::segment::Faults;
use crate::{DiskFaults, DiskMode, SimDisk, clock};
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::oneshot::Receiver;
use rayos_base::time::Duration;
use rayos_base::wall_time::WallTime;
use rayos_block::region::DiskRegion;
use rayos_kernel::cluster::kv::Database;
use rayos_kernel::registry::Lookup;
use rayos_kernel::storage::Storage;
use rayos_volumes::limits::VOLUME_REQUEST_BLOCKS_MAX;
use rayos_volumes::{BLOCK_BYTES, BLOCK_SECTORS, VolumeError, VolumeOperation, VolumeOwner};
use rayos_wal::LogArea;
use std::collections::BTreeMap;
use std::ops::Range;

const CALM_MIN: Duration = Duration::from_secs(3);
const BURST_PAUSE_MAX: Duration = Duration::from_secs(12);
/// Damage to disks is rarer than bursts, because it costs much processor time.
const DAMAGE_PAUSE_MAX: Duration = Duration::from_secs(60);
const BURST_FAULTS_MAX: u64 = 3;
/// The faults of a burst begin within this time.
const BURST_SPREAD: Duration = Duration::from_secs(3);
/// The lengths of faults, in milliseconds. They lie around the timeouts of elections, peers and leases; the last two
/// outlast a failover.
const SPANS_MS: [Range<u64>; 5] = [
    1..300,
    300..2_000,
    2_000..4_000,
    4_000..8_000,
    8_000..15_000,
];
/// Longer than the minute after which the cluster rebuilds the replicas of a node.
const LONG_OUTAGE: Duration = Duration::from_secs(70);
/// How long a power cut waits for a write that it can tear.
const WRITE_TIMEOUT: Duration = Duration::from_millis(500);
/// What the workloads count when a write has been acknowledged as durable.
const ACKNOWLEDGEMENTS: [(&str, &str); 5] = [
    ("objects", "put"),
    ("services", "synced writes"),
    ("settings", "file"),
    ("store", "increment"),
    ("volumes", "flushes"),
];
const ACKNOWLEDGEMENT_TIMEOUT: Duration = Duration::from_secs(5);
const ROTTEN_BLOCKS_MAX: u64 = 8;
/// Time for a scrub to show in a node's heartbeat.
const HEARTBEAT_DELAY: Duration = Duration::from_secs(2);
pub(super) const BALLAST: &str = "nemesis-ballast";
const BALLAST_WRITE_TIMEOUT: Duration = Duration::from_secs(5);
const BALLAST_RETRY_DELAY: Duration = Duration::from_millis(10);

/// Strikes a member, and returns when the fault is over.
type Fault<T = ()> = for<'a> fn(&'a Sim, usize) -> Task<'a, T>;

const FAULTS: &[(&str, Fault)] = &[
    ("power-cut", |sim, node| {
        Box::pin(cut_power_of_one(sim, node))
    }),
    ("power-cut-leader", |sim, node| {
        Box::pin(cut_power_of_one(sim, leader(sim).unwrap_or(node)))
    }),
    ("power-cut-all", |sim, _| {
        Box::pin(cut_power(sim, sim.members(), any_span(sim)))
    }),
    ("power-cut-after-ack", |sim, _| {
        Box::pin(cut_power_after_acknowledgement(sim))
    }),
    ("freeze", |sim, node| Box::pin(freeze(sim, node))),
    ("partition", |sim, node| Box::pin(partition(sim, node))),
    ("partition-leader", |sim, node| {
        Box::pin(partition(sim, leader(sim).unwrap_or(node)))
    }),
    ("partition-database", |sim, node| {
        Box::pin(partition(sim, database_node(sim).unwrap_or(node)))
    }),
    ("partition-one-way", |sim, node| {
        Box::pin(partition_one_way(sim, node))
    }),
    ("partition-bridge", |sim, node| {
        Box::pin(partition_with_bridge(sim, node))
    }),
    ("link-down", |sim, node| {
        Box::pin(take_link_down(sim, node, any_span(sim)))
    }),
    ("link-flap", |sim, node| Box::pin(flap_link(sim, node))),
    ("lossy-network", |sim, _| Box::pin(disturb_frames(sim))),
    ("clock-jump", |sim, node| Box::pin(step_clock(sim, node))),
    ("disk-stall", |sim, node| Box::pin(stall_disk(sim, node))),
];

/// These overlap with bursts, but not with each other: one disk of a mirror must not fail while the other rots.
const DAMAGES: &[(&str, Fault<Result<(), String>>)] = &[
    ("disk-fail", |sim, node| Box::pin(fail_disk(sim, node))),
    ("disk-rot", |sim, node| {
        Box::pin(spend_redundancy(sim, rot_disk(sim, node)))
    }),
    ("disk-fill", |sim, node| Box::pin(fill_pool(sim, node))),
];

struct Nemesis;

pub(super) fn workload() -> Box<dyn Workload> {
    Box::new(Nemesis)
}

impl Workload for Nemesis {
    fn run<'a>(&'a self, sim: &'a Sim) -> Task<'a> {
        Box::pin(async move {
            let tasks: Vec<Task<'_>> = vec![Box::pin(run_bursts(sim)), Box::pin(run_damages(sim))];
            join_all(tasks).await;
        })
    }
}

async fn run_bursts(sim: &Sim) {
    while stay_calm(sim, BURST_PAUSE_MAX).await {
        burst(sim).await;
    }
}

pub(super) async fn burst(sim: &Sim) {
    let enabled = FAULTS.iter().filter(|(name, _)| sim.is_enabled(name));
    let count = 1 + sim.below(BURST_FAULTS_MAX);
    let mut faults: Vec<Task<'_>> = Vec::new();
    for (name, fault) in sample(sim, enabled.copied().collect(), count) {
        faults.push(Box::pin(async move {
            sim.sleep_up_to(BURST_SPREAD).await;
            strike(sim, name, fault).await;
        }));
    }
    join_all(faults).await;
}

async fn run_damages(sim: &Sim) {
    let is_enabled = DAMAGES.iter().any(|(name, _)| sim.is_enabled(name));
    while is_enabled && stay_calm(sim, DAMAGE_PAUSE_MAX).await {
        damage_disk(sim).await;
    }
}

pub(super) async fn damage_disk(sim: &Sim) {
    let mut enabled = DAMAGES.to_vec();
    enabled.retain(|(name, _)| sim.is_enabled(name));
    if enabled.is_empty() {
        return;
    }

    let (name, damage) = sim.pick(&enabled);
    if let Err(error) = strike(sim, name, damage).await {
        sim.fail(
            "damage can be undone",
            format_args!("cannot undo {name}: {error}"),
        );
    }
}

/// Takes a member away for so long that its containers settle on the other nodes.
pub(super) async fn lose_node_for_long(sim: &Sim) {
    let mut enabled: Vec<(&str, Fault)> = vec![
        ("power-cut-long", |sim, node| {
            Box::pin(cut_power(sim, vec![node], LONG_OUTAGE))
        }),
        ("partition-long", |sim, node| Box::pin(isolate(sim, node))),
    ];
    enabled.retain(|(name, _)| sim.is_enabled(name));
    if !enabled.is_empty() {
        let (name, fault) = sim.pick(&enabled);
        strike(sim, name, fault).await;
    }
}

/// Cuts a node off from the other nodes for long, while the clients still reach it.
async fn isolate(sim: &Sim, node: usize) {
    let others = members_except(sim, &[node]);
    cut(sim, &[node], &others);
    cut(sim, &others, &[node]);
    hold(sim, LONG_OUTAGE).await;
    sim.lan().heal();
}

async fn strike<T>(sim: &Sim, name: &'static str, fault: Fault<T>) -> T {
    let node = sim.any_member();
    sim.trace(format_args!("{name} begins at machine {node}"));
    sim.count(name);
    let outcome = fault(sim, node).await;
    sim.trace(format_args!("{name} ends"));
    outcome
}

/// Pauses, and returns whether more faults may follow.
async fn stay_calm(sim: &Sim, max: Duration) -> bool {
    let span = Duration::from_millis(sim.below(max.as_millis()));
    hold(sim, span.max(CALM_MIN)).await;
    sim.is_running()
}

/// Waits for `span`, or until the faults must end.
async fn hold(sim: &Sim, span: Duration) {
    const STEP: Duration = Duration::from_secs(1);
    let end = sim.now() + span;
    while sim.is_running() && sim.now() < end {
        sim.sleep(end.since(sim.now()).min(STEP)).await;
    }
}

fn any_span(sim: &Sim) -> Duration {
    let range = sim.pick(&SPANS_MS);
    Duration::from_millis(range.start + sim.below(range.end - range.start))
}

/// Chooses up to `count` different items.
fn sample<T>(sim: &Sim, mut items: Vec<T>, count: u64) -> Vec<T> {
    while items.len() as u64 > count {
        items.swap_remove(sim.below(items.len() as u64) as usize);
    }
    items
}

/// The admin may remove a node during a fault. Its power and its disks are then no longer for the nemesis to touch.
fn is_member(sim: &Sim, node: usize) -> bool {
    sim.members().contains(&node)
}

fn members_except(sim: &Sim, nodes: &[usize]) -> Vec<usize> {
    let mut members = sim.members();
    members.retain(|it| !nodes.contains(it));
    members
}

pub(super) fn leader(sim: &Sim) -> Option<usize> {
    let is_leader = |node: &usize| sim.world().kernel(*node).cx().get::<Database>().is_leader();
    sim.running().into_iter().find(is_leader)
}

async fn cut_power_of_one(sim: &Sim, node: usize) {
    let span = if sim.one_in(16) {
        LONG_OUTAGE
    } else {
        any_span(sim)
    };
    cut_power(sim, vec![node], span).await;
}

async fn cut_power(sim: &Sim, nodes: Vec<usize>, span: Duration) {
    let is_writing = || sim.world().machine(nodes[0]).disks[0].has_unflushed_writes();
    sim.until(WRITE_TIMEOUT, || is_writing().then_some(()))
        .await;
    suffer_outages(sim, nodes, span).await;
}

/// Cuts the power of all nodes before a later flush or another replica can save a write that was acknowledged too early.
async fn cut_power_after_acknowledgement(sim: &Sim) {
    let (workload, event) = sim.pick(&ACKNOWLEDGEMENTS);
    let before = sim.count_of(workload, event);
    let is_acknowledged = || (sim.count_of(workload, event) > before).then_some(());
    sim.until(ACKNOWLEDGEMENT_TIMEOUT, is_acknowledged).await;
    suffer_outages(sim, sim.members(), any_span(sim)).await;
}

async fn suffer_outages(sim: &Sim, nodes: Vec<usize>, span: Duration) {
    let mut outages: Vec<Task<'_>> = Vec::new();
    for node in nodes {
        outages.push(Box::pin(suffer_outage(sim, node, span)));
    }
    join_all(outages).await;
}

/// Cuts the power for `span`, and sometimes again while the node recovers.
async fn suffer_outage(sim: &Sim, node: usize, mut span: Duration) {
    while sim.running().contains(&node) {
        sim.crash(node);
        hold(sim, span).await;
        if is_member(sim, node) && !sim.is_up(node) {
            sim.restart(node);
        }
        if !sim.is_running() || !sim.one_in(3) {
            return;
        }
        let uptime_max = Duration::from_millis(sim.pick(&[20, 200, 2_000]));
        sim.sleep_up_to(uptime_max).await;
        span = any_span(sim);
    }
}

async fn freeze(sim: &Sim, node: usize) {
    let span = any_span(sim);
    sim.freeze(node, span);
    sim.sleep(span).await;
}

/// Cuts off a node, or half of the nodes.
async fn partition(sim: &Sim, node: usize) {
    let companions = sim.below(sim.members().len() as u64 / 2);
    let mut side = sample(sim, members_except(sim, &[node]), companions);
    side.push(node);
    separate(sim, &side, &members_except(sim, &side)).await;
}

/// Splits the other nodes into two sides, which both still reach `bridge`.
async fn partition_with_bridge(sim: &Sim, bridge: usize) {
    let others = members_except(sim, &[bridge]);
    let (left, right) = others.split_at(others.len() / 2);
    separate(sim, left, right).await;
}

async fn partition_one_way(sim: &Sim, node: usize) {
    let others = members_except(sim, &[node]);
    if sim.one_in(2) {
        cut(sim, &[node], &others);
    } else {
        cut(sim, &others, &[node]);
    }
    hold(sim, any_span(sim)).await;
    sim.lan().heal();
}

async fn separate(sim: &Sim, left: &[usize], right: &[usize]) {
    cut(sim, left, right);
    cut(sim, right, left);
    hold(sim, any_span(sim)).await;
    sim.lan().heal();
}

fn cut(sim: &Sim, senders: &[usize], receivers: &[usize]) {
    sim.trace(format_args!(
        "machines {senders:?} do not reach {receivers:?}"
    ));
    for from in senders {
        receivers.iter().for_each(|to| sim.lan().cut(*from, *to));
    }
}

async fn take_link_down(sim: &Sim, node: usize, span: Duration) {
    sim.lan().set_link(node, false);
    sim.world().wake(node);
    hold(sim, span).await;
    sim.lan().set_link(node, true);
    sim.world().wake(node);
}

async fn flap_link(sim: &Sim, node: usize) {
    let period = Duration::from_millis(sim.pick(&[50, 300, 1_200]));
    for _ in 0..2 + sim.below(5) {
        take_link_down(sim, node, period).await;
        hold(sim, period).await;
    }
}

async fn disturb_frames(sim: &Sim) {
    let faults = Faults {
        loss_one_in: sim.pick(&[0, 4, 20, 100]),
        duplicate_one_in: sim.pick(&[0, 3, 30]),
        corrupt_one_in: sim.pick(&[0, 50]),
        reorder_one_in: sim.pick(&[0, 2, 20]),
        delay: Duration::from_micros(sim.pick(&[20, 2_000, 30_000])),
        reorder_by: Duration::from_millis(sim.pick(&[2, 50, 1_500])),
    };
    sim.trace(format_args!("{faults:?}"));
    sim.lan().set_faults(faults);
    hold(sim, any_span(sim)).await;
    sim.lan().set_faults(Faults::default());
}

async fn step_clock(sim: &Sim, node: usize) {
    let secs = sim.pick(&[2, 45, 3_600, 86_400, 9 * 86_400]);
    let skew: i64 = if sim.one_in(2) { secs } else { -secs };
    sim.trace(format_args!("the clock is off by {skew} s"));
    let origin = WallTime::from_secs(CLOCK_ORIGIN.as_secs().saturating_add_signed(skew));
    clock::set_origin(&mut sim.world(), node, origin);
    hold(sim, any_span(sim)).await;
    clock::set_origin(&mut sim.world(), node, CLOCK_ORIGIN);
}

/// Applies `begin` to one disk of a node, and after a while `end`.
async fn disturb_disk(
    sim: &Sim,
    node: usize,
    begin: impl FnOnce(&mut SimDisk),
    end: fn(&mut SimDisk),
) {
    let count = sim.world().machine(node).disks.len();
    let disk = sim.below(count as u64) as usize;
    begin(&mut sim.world().machine(node).disks[disk]);
    hold(sim, any_span(sim)).await;
    sim.world().machine(node).disks.iter_mut().for_each(end);
    sim.world().wake(node);
}

async fn stall_disk(sim: &Sim, node: usize) {
    let stall = |disk: &mut SimDisk| disk.set_mode(DiskMode::Silent);
    disturb_disk(sim, node, stall, |it| it.set_mode(DiskMode::Healthy)).await;
}

async fn fail_disk(sim: &Sim, node: usize) -> Result<(), String> {
    let faults = DiskFaults {
        failing_per_mille: sim.pick(&[50, 500, 1000]),
        ..DiskFaults::default()
    };
    let fail = |disk: &mut SimDisk| disk.set_faults(faults);
    disturb_disk(sim, node, fail, |it| it.set_faults(DiskFaults::default())).await;
    // The other disk of a mirror must not be damaged before this one has caught up.
    let is_degraded = || {
        let mut world = sim.world();
        let pool = &world.kernel(node).cx().get::<Storage>().volumes;
        !pool.is_ready() || pool.view().is_degraded
    };
    while sim.is_running() && is_member(sim, node) && is_degraded() {
        hold(sim, CALM_MIN).await;
    }
    Ok(())
}

/// Flips bits in data that has another copy: in the logs, in a mirrored pool, and in replicas.
///
/// Other blocks of a single disk are spared, because their loss takes a person to delete the volume.
async fn rot_disk(sim: &Sim, node: usize) -> Result<(), String> {
    let Some([log, pool]) = log_and_pool(sim, node) else {
        return Ok(());
    };
    // Two sectors could be the two copies of a record.
    flip_bits(
        sim,
        node,
        used_blocks(sim, node, log).into_values().collect(),
        1,
    );
    let mut blocks = used_blocks(sim, node, pool);
    if !has_mirror(sim, node) {
        let peer = sim.pick(&members_except(sim, &[node]));
        let Some([_, peer_pool]) = log_and_pool(sim, peer) else {
            return Ok(());
        };
        let copies = used_blocks(sim, peer, peer_pool);
        blocks.retain(|block, _| is_dense(block) && copies.contains_key(block));
    }
    flip_bits(sim, node, blocks.into_values().collect(), ROTTEN_BLOCKS_MAX);
    // Clients may find the damage first. The scrub stands in for the weekly one.
    hold(sim, any_span(sim)).await;
    if has_mirror(sim, node) {
        complete(sim, async || scrub_pool(sim, node).await).await
    } else {
        complete(sim, async || scrub_replicas(sim, node).await).await
    }
}

/// Damages both copies of the older records in the store's log while a node is off. The node must repair that by itself.
pub(super) async fn rot_store_log(sim: &Sim) -> Result<(), String> {
    const SUPERBLOCKS_SECTORS: u64 = 16;
    let node = sim.any_member();
    let Some([logs, _]) = log_and_pool(sim, node) else {
        return Ok(());
    };

    let part_sectors = logs.sectors / LogArea::PART_COUNT;
    let first = logs.first + LogArea::STORE.first * part_sectors;
    let area = first + SUPERBLOCKS_SECTORS..first + LogArea::STORE.parts * part_sectors;
    let read = |sector: u64| {
        let mut world = sim.world();
        let contents = world.machine(node).disks[0].durable_contents();
        contents[sector as usize * SECTOR_BYTES..][..SECTOR_BYTES].to_vec()
    };
    let mut older = Vec::from_iter(area.map(|it| (it, read(it))));

    // Without a later record, nobody could tell the damage from a write that a power cut has torn.
    sim.exec(node, "kv set nemesis later").await?;
    sim.sleep(HEARTBEAT_DELAY).await;
    sim.crash(node);
    older.retain(|(sector, bytes)| *bytes != [0; SECTOR_BYTES] && *bytes == read(*sector));
    for (sector, _) in older {
        sim.world().machine(node).disks[0].tamper(sector, |bytes| bytes[0] ^= 1);
    }
    sim.restart(node);
    Ok(())
}

/// The partitions on the first disk of a member.
fn log_and_pool(sim: &Sim, node: usize) -> Option<[DiskRegion; 2]> {
    let mut world = sim.world();
    let storage: &Storage = world.kernel(node).cx().get();
    let layout = storage
        .system_disk
        .layout()
        .filter(|it| it.pool.disk == 0)?;
    Some([layout.log, layout.pool])
}

/// Maps the contents of blocks that are not zero to their first sectors. The pool discards what it frees.
fn used_blocks(sim: &Sim, node: usize, region: DiskRegion) -> BTreeMap<Vec<u8>, u64> {
    let mut world = sim.world();
    let contents = world.machine(node).disks[region.disk].durable_contents();
    let mut blocks = BTreeMap::new();
    for index in 0..region.sectors / BLOCK_SECTORS {
        let sector = region.first + index * BLOCK_SECTORS;
        let block = &contents[sector as usize * SECTOR_BYTES..][..BLOCK_BYTES];
        if block != [0; BLOCK_BYTES] {
            blocks.insert(block.to_vec(), sector);
        }
    }
    blocks
}

/// Blocks that are mostly zero, such as headers, can be equal on two nodes without being replicas.
fn is_dense(block: &[u8]) -> bool {
    block.iter().filter(|it| **it != 0).count() > BLOCK_BYTES / 2
}

/// Flips a bit in up to `count` of these sectors of the first disk.
fn flip_bits(sim: &Sim, node: usize, sectors: Vec<u64>, count: u64) {
    for sector in sample(sim, sectors, count) {
        sim.trace(format_args!("sector {sector} rots"));
        sim.count("rotten sectors");
        let at = sim.below(SECTOR_BYTES as u64) as usize;
        sim.world().machine(node).disks[0].tamper(sector, |bytes| bytes[at] ^= 1);
    }
}

async fn scrub_pool(sim: &Sim, node: usize) -> Result<(), String> {
    if is_member(sim, node) {
        sim.exec(node, "storage scrub").await?;
    }
    Ok(())
}

async fn scrub_replicas(sim: &Sim, node: usize) -> Result<(), String> {
    let boots = sim.boots(node);
    sim.exec(node, "diststore scrub").await?;
    sim.sleep(HEARTBEAT_DELAY).await;
    let is_repaired = async || -> Result<(), String> {
        let report = sim.json(node, "diststore nodes").await?;
        let row = row_of(&report, "nodes", sim.node_id(node));
        if row["to_scrub"] != 0 || row["damaged"] != 0 {
            return Err(format!("the scrub has not repaired everything: {row}"));
        }
        Ok(())
    };
    complete(sim, is_repaired).await?;
    if sim.boots(node) != boots {
        return Err("a reboot has interrupted the scrub".into());
    }
    Ok(())
}

async fn fill_pool(sim: &Sim, node: usize) -> Result<(), String> {
    // Ciphertext would take the pool's size in the host's memory, whereas zeros take none.
    if sim
        .world()
        .kernel(node)
        .cx()
        .get::<Storage>()
        .is_encrypted()
    {
        return Ok(());
    }
    let created = sim
        .exec(node, &format!("storage create {BALLAST} --size 1G"))
        .await;
    if created.is_ok() && write_ballast(sim, node).await {
        sim.trace("the pool is full");
        sim.count("full pools");
        hold(sim, CALM_MIN.saturating_add(any_span(sim))).await;
    }
    complete(sim, async || delete_ballast(sim, node).await).await
}

/// Writes until a request fails, and returns whether that was for lack of space.
async fn write_ballast(sim: &Sim, node: usize) -> bool {
    let mut block = 0;
    while sim.is_running() && sim.is_up(node) {
        let reply = match submit_ballast(sim, node, block) {
            Ok(reply) => reply,
            Err(VolumeError::Busy) => {
                sim.sleep(BALLAST_RETRY_DELAY).await;
                continue;
            }
            Err(_) => return false,
        };
        match sim.until(BALLAST_WRITE_TIMEOUT, || reply.try_recv()).await {
            Some(Ok(Ok(_))) => block += VOLUME_REQUEST_BLOCKS_MAX as u64,
            other => return matches!(other, Some(Ok(Err(VolumeError::NoSpace)))),
        }
    }
    false
}

type WriteReply = Receiver<Result<Vec<u8>, VolumeError>>;

/// Writes as a restore does, because the shell writes only one block at a time.
fn submit_ballast(sim: &Sim, node: usize, block: u64) -> Result<WriteReply, VolumeError> {
    let blocks = block..block + VOLUME_REQUEST_BLOCKS_MAX as u64;
    let zeros = vec![0; VOLUME_REQUEST_BLOCKS_MAX * BLOCK_BYTES];
    let write = VolumeOperation::Write { is_synced: false };
    let mut world = sim.world();
    world.wake(node);
    world.kernel(node).cx().with(|storage: &mut Storage, cx| {
        let volumes = &mut storage.volumes;
        let volume = volumes.volume_named(VolumeOwner::Users, BALLAST)?;
        volumes.submit_raw((volume, blocks), write, &zeros, &mut cx.machine)
    })
}

async fn delete_ballast(sim: &Sim, node: usize) -> Result<(), String> {
    if !is_member(sim, node) {
        return Ok(());
    }
    match sim
        .exec(node, &format!("storage delete {BALLAST} --force"))
        .await
    {
        Ok(_) => Ok(()),
        Err(Failure::Refused(text)) if text.contains("no such") => Ok(()),
        Err(failure) => Err(failure.into()),
    }
}
