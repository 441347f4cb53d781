//! The buffers that the disks of all guests share. The simulator runs no guest, so the test acts as their disks.

use rayos_base::time::{Duration, Instant};
use rayos_kernel::registry::Lookup;
use rayos_kernel::storage::{Storage, VolumeClient, VolumeTransfer};
use rayos_kernel::subsystem::KernelContext;
use rayos_sim::segment::Segment;
use rayos_sim::{DiskFaults, DiskMode, DiskSettings, Settings, World};
use rayos_volumes::{VolumeCompletion, VolumeId, VolumeOperation, VolumeOwner, VolumeRequest};

use crate::api::lab::Lab;

fn find(cx: &KernelContext, name: &str) -> VolumeId {
    let volumes = &cx.get::<Storage>().volumes;
    volumes.volume_named(VolumeOwner::Users, name).unwrap()
}

fn read_of(volume: VolumeId) -> VolumeTransfer {
    VolumeTransfer::new(volume, VolumeOperation::Read, &(0..1))
}

/// Submits as many reads of a distributed volume as the client accepts, and withholds them from the cluster.
fn stall_reads(
    client: &mut VolumeClient,
    cx: &mut KernelContext,
    volume: VolumeId,
) -> Vec<VolumeRequest> {
    while client.has_capacity_for(cx, volume) {
        let completion = client.submit(cx, read_of(volume), |_| {});
        assert!(!completion.is_ready(), "the read was refused");
    }
    let volumes = &mut cx.get_mut::<Storage>().volumes;
    std::mem::take(&mut volumes.distributed.requests)
}

#[test]
fn a_local_disk_is_served_while_distributed_volumes_hang() {
    let mut lab = Lab::boot(&[""]);
    lab.run("diststore start --replicas 1");
    lab.run("storage create shared --type distributed --size 1M");
    lab.run("storage create own --type block --size 1M");
    lab.wait_ms(500);
    let mut client = VolumeClient::default();
    let cx = lab.world.kernel(0).cx();
    let distributed = find(cx, "shared");
    let local = find(cx, "own");

    let stalled = stall_reads(&mut client, cx, distributed);
    let stalled_count = stalled.len();
    assert!(stalled_count > 0);
    assert!(client.has_capacity_for(cx, local));
    let completion = client.submit(cx, read_of(local), |_| {});
    lab.world.wake(0);
    lab.wait_ms(500);
    let cx = lab.world.kernel(0).cx();
    client.step(cx);
    assert!(matches!(completion.try_recv(), Some(Ok(Ok(_)))));
    assert!(!client.has_capacity_for(cx, distributed));

    // Once the cluster answers, distributed volumes get their whole share back.
    let volumes = &mut cx.get_mut::<Storage>().volumes;
    for request in stalled {
        let result = Ok(());
        volumes.on_distributed_done(VolumeCompletion { request, result });
    }
    client.step(cx);
    let stalled_again = stall_reads(&mut client, cx, distributed);
    assert_eq!(stalled_again.len(), stalled_count);
}

#[test]
fn a_write_to_a_distributed_volume_reaches_the_disk_in_one_tick() {
    let mut lab = Lab::boot(&[""]);
    lab.run("diststore start --replicas 1");
    lab.run("storage create shared --type distributed --size 1M");
    lab.wait_ms(2000);
    let is_disk_idle = |world: &mut World| world.kernel(0).cx().get::<Storage>().queues.are_empty();
    let timeout = Duration::from_secs(1);
    assert!(lab.world.run_until(timeout, is_disk_idle));

    let mut client = VolumeClient::default();
    let cx = lab.world.kernel(0).cx();
    let operation = VolumeOperation::Write { is_synced: false };
    let write = VolumeTransfer::new(find(cx, "shared"), operation, &(0..1));
    assert!(client.has_capacity_for(cx, write.volume));
    let completion = client.submit(cx, write, |block| block.fill(1));
    assert!(!client.has_submitted);
    let ticks = cx.tick.ticks;
    lab.world.wake(0);
    lab.world
        .run_until(timeout, |world| world.kernel(0).cx().tick.ticks > ticks);
    assert!(!is_disk_idle(&mut lab.world));
    let deadline = lab.world.kernel(0).cx().subsystems_deadline();
    assert_ne!(deadline, Some(Instant::ZERO), "a needless tick follows");

    lab.wait_ms(100);
    client.step(lab.world.kernel(0).cx());
    assert!(matches!(completion.try_recv(), Some(Ok(Ok(_)))));
}

/// Returns whether the transfer has succeeded.
fn run_transfer(lab: &mut Lab, transfer: VolumeTransfer) -> bool {
    let mut client = VolumeClient::default();
    let cx = lab.world.kernel(0).cx();
    assert!(client.has_capacity_for(cx, transfer.volume));
    let completion = client.submit(cx, transfer, |block| block.fill(1));
    lab.world.wake(0);
    lab.wait_ms(100);
    client.step(lab.world.kernel(0).cx());
    assert!(completion.is_ready());
    matches!(completion.try_recv(), Some(Ok(Ok(_))))
}

/// Fails a commit with `inject`, and heals the disk after the first remount has failed too.
fn check_recovery(inject: fn(&mut Lab)) {
    let lab = &mut Lab::boot(&[""]);
    lab.run("storage create own --type block --size 1M");
    lab.run("kv set before kept");
    let old = find(lab.world.kernel(0).cx(), "own");
    let write = VolumeOperation::Write { is_synced: false };
    assert!(run_transfer(lab, VolumeTransfer::new(old, write, &(0..1))));
    inject(lab);
    let created = lab
        .world
        .exec(0, "storage create lost --type block --size 1M");
    assert!(!created.has_succeeded);
    lab.wait_ms(2000);
    let disk = &mut lab.world.machine(0).disks[0];
    disk.set_mode(DiskMode::Healthy);
    disk.set_faults(DiskFaults::default());
    lab.world.run_for(Duration::from_secs(10));

    lab.run("storage write own 0 again");
    lab.run("kv set after 1");
    assert_eq!(lab.run("kv get before").trim(), "kept");
    assert!(!run_transfer(lab, VolumeTransfer::flush(old)));
    let new = find(lab.world.kernel(0).cx(), "own");
    let volumes = &lab.world.kernel(0).cx().get::<Storage>().volumes;
    assert!(volumes.is_remounted_since(old));
    assert!(!volumes.is_remounted_since(new));
}

#[test]
fn a_pool_returns_after_its_disk_has_failed_and_old_handles_do_not() {
    check_recovery(|lab| lab.world.machine(0).disks[0].set_mode(DiskMode::Failing));
}

#[test]
fn a_pool_returns_after_errors_that_spared_its_journal() {
    check_recovery(|lab| {
        let storage = lab.world.kernel(0).cx().get::<Storage>();
        let pool = storage.system_disk.layout().unwrap().pool;
        let sectors = pool.first..pool.first + pool.sectors;
        lab.world.machine(0).disks[0].set_faults(DiskFaults {
            bad_sectors: sectors.step_by(8).collect(),
            ..DiskFaults::default()
        });
    });
}

/// Keeps eight reads in flight on each volume, as busy disks do. Returns how many succeed on each.
fn read_for(
    world: &mut World,
    client: &mut VolumeClient,
    volumes: &[VolumeId],
    seconds: usize,
) -> Vec<usize> {
    let mut successes = vec![0; volumes.len()];
    let mut in_flight = Vec::from_iter(volumes.iter().map(|_| Vec::new()));
    for _ in 0..seconds * 10 {
        let cx = world.kernel(0).cx();
        for (volume, reads) in volumes.iter().zip(&mut in_flight) {
            while reads.len() < 8 && client.has_capacity_for(cx, *volume) {
                reads.push(client.submit(cx, read_of(*volume), |_| {}));
            }
        }

        world.wake(0);
        world.run_for(Duration::from_millis(100));
        client.step(world.kernel(0).cx());
        for (count, reads) in successes.iter_mut().zip(&mut in_flight) {
            let done = reads.extract_if(.., |it| it.is_ready());
            *count += done
                .filter(|it| matches!(it.try_recv(), Some(Ok(Ok(_)))))
                .count();
        }
    }
    successes
}

#[test]
fn volumes_without_a_majority_leave_the_others_their_speed() {
    let lan = Segment::new(0);
    let mut nodes = Settings::founding_nodes(&lan, 3, "");
    for node in &mut nodes {
        node.disks = vec![DiskSettings::ssd(256)];
    }
    let world = &mut World::with_formatted_disks(nodes, Duration::from_secs(3));
    world.exec_ok(0, "diststore start --replicas 1");
    let names = Vec::from_iter((0..36).map(|number| format!("v{number}")));
    for name in &names {
        world.exec_ok(
            0,
            &format!("storage create {name} --type distributed --size 1M"),
        );
    }
    world.run_for(Duration::from_secs(2));

    let on_node = |world: &mut World, node: u8| {
        let line = format!("diststore volumes | where in_sync={node}");
        let rows = world.exec_ok(0, &line);
        let listed = names.iter().filter(|it| rows.contains(&format!("{it} ")));
        Vec::from_iter(listed.map(|name| find(world.kernel(0).cx(), name)))
    };
    let remote = on_node(world, 3);
    assert!(remote.len() > 3, "they cannot take all slots");
    // The healthy volume comes last, so it gets only the slots that the others leave.
    let healthy = [on_node(world, 1)[0]];
    let all = [&remote[..], &healthy].concat();
    let client = &mut VolumeClient::default();
    let alone = read_for(world, client, &healthy, 1)[0];
    assert!(alone > 0);

    // Reads take all slots before the failure is noticed. The second span includes their timeout.
    world.crash(2);
    read_for(world, client, &all, 5);
    let beside = read_for(world, client, &all, 30);
    assert_eq!(beside.last(), Some(&(30 * alone)));

    world.restart(2);
    read_for(world, client, &all, 10);
    for volume in remote {
        assert_eq!(read_for(world, client, &[volume], 1), [alone]);
    }
}
