//! Ordering and isolation of concurrent requests.

use super::super::*;
use super::audit::audit;
use super::limits::limit;
use super::name;
use super::rig::{Rig, fill, tag_of};
use rayos_base::disk::DiskOperation;
use rayos_base::tenant::Tenant;
use rayos_block::{IoPriority, IoRequest};
use std::collections::BTreeMap;

#[test]
fn a_throttled_volume_does_not_delay_others() {
    let mut rig = Rig::new(1, 512, 1);
    assert_eq!(rig.create("db", 600), Ok(()));
    assert_eq!(rig.create("other", 600), Ok(()));
    limit(&mut rig, Some(1), None);
    for _ in 0..20 {
        let data = rig.buffer();
        assert!(
            rig.submit("db", VolumeOperation::Read, 0, 1, Some(data))
                .is_ok()
        );
    }
    let began = rig.now;
    let data = rig.buffer();
    let own = rig.submit("other", VolumeOperation::Read, 0, 1, Some(data));
    let own = own.expect("there is room");
    while rig.wait().request.tag != own {}
    assert!(rig.now.since(began) < Duration::from_secs(1));
}

#[test]
fn detach_waits_for_the_last_request() {
    let mut rig = Rig::new(2, 512, 1);
    assert_eq!(rig.create("db", 600), Ok(()));
    limit(&mut rig, Some(1), None);
    let tenant = Tenant::new(1).expect("one");
    let volume = name("db");
    assert_eq!(rig.change(VolumeChange::Attach { volume, tenant }), Ok(()));
    let volume = rig.volumes.volume_named("db").expect("it is there");
    for number in 0..3 {
        let request = VolumeRequest {
            volume,
            caller: VolumeCaller::Tenant(tenant),
            tag: number,
            operation: VolumeOperation::Read,
            block: 0,
            blocks: 1,
            data: Some(rig.buffer()),
            priority: IoPriority::DEFAULT,
        };
        assert!(rig.volumes.submit(request).is_ok());
    }
    let volume = name("db");
    assert_eq!(rig.change(VolumeChange::Detach { volume }), Ok(()));
    let answers = core::iter::from_fn(|| rig.volumes.next_done());
    assert_eq!(answers.count(), 3);
}

#[test]
fn a_read_racing_with_writes_returns_a_written_value() {
    for seed in 0..30 {
        // Small enough that freed blocks are soon reused.
        let mut rig = Rig::new(seed, 256, 1);
        assert_eq!(rig.create("db", 200), Ok(()));
        let mut values: BTreeMap<u64, std::vec::Vec<u64>> = BTreeMap::new();
        let mut tag = 0;
        for _ in 0..600 {
            let (block, blocks) = (rig.prng.below(190), 1 + rig.prng.below(8));
            let is_write = rig.prng.one_in(2);
            let mut data = rig.buffer();
            for segment in 0..blocks as usize {
                if is_write {
                    tag += 1;
                    fill(data_path::block_mut(&mut data, segment), tag);
                    values.entry(block + segment as u64).or_default().push(tag);
                }
            }
            let operation = match is_write {
                true => VolumeOperation::Write { is_synced: false },
                false => VolumeOperation::Read,
            };
            let submitted = rig.submit("db", operation, block, blocks, Some(data));
            assert!(submitted.is_ok() || submitted == Err(VolumeError::Busy));
            if rig.prng.one_in(2) {
                rig.run_event();
            }
            while let Some(done) = rig.volumes.next_done() {
                check(&done, &values);
                rig.data.extend(done.request.data);
            }
        }
        rig.run_until_idle();
        while let Some(done) = rig.volumes.next_done() {
            check(&done, &values);
        }
        audit(&rig, 0);
        let live = rig.live(0);
        assert_eq!(live.state, VolumeState::Available);
    }
}

fn check(done: &VolumeDone, values: &BTreeMap<u64, std::vec::Vec<u64>>) {
    let is_full = matches!(done.result, Err(VolumeError::NoSpace));
    assert!(done.result.is_ok() || is_full, "{:?}", done.result);
    let data = done.request.data.as_ref().expect("it comes back");
    if done.request.operation != VolumeOperation::Read {
        return;
    }
    for segment in 0..done.request.blocks {
        let found = tag_of(data_path::block_of(data, segment as usize));
        let known = values.get(&(done.request.block + segment));
        assert!(found == 0 || known.is_some_and(|known| known.contains(&found)));
    }
}

/// Like `Rig::run_event`, but reads stay pending.
fn run_event_except_reads(rig: &mut Rig) {
    let waiting = &rig.disks.waiting;
    let is_change = |request: &IoRequest| request.operation != DiskOperation::Read;
    if let Some(at) = waiting.iter().position(is_change) {
        let done = rig.disks.execute(at).expect("it waits");
        rig.volumes.on_done(done);
    } else if rig.journal.durable < rig.journal.next {
        rig.journal.durable += 1;
    } else if let Some(at) = rig.volumes.next_deadline() {
        rig.now = rig.now.max(at);
    }
    rig.step();
}

#[test]
fn reusing_a_block_during_a_read_is_not_damage() {
    let mut rig = Rig::new(3, 256, 1);
    assert_eq!(rig.create("db", 1000), Ok(()));
    let mut blocks = 0;
    while rig.write("db", blocks, &[blocks + 1], false).is_ok() {
        blocks += 1;
    }
    let discard = VolumeOperation::Discard;
    assert_eq!(rig.execute("db", discard, 0, 8), Ok(()));
    assert_eq!(rig.flush("db"), Ok(()));
    rig.run_until_idle();
    let data = rig.buffer();
    let read = rig.submit("db", VolumeOperation::Read, 20, 1, Some(data));
    let read = read.expect("there is room");
    rig.step();
    for round in 0..60 {
        let mut data = rig.buffer();
        fill(data_path::block_mut(&mut data, 0), 1000 + round);
        let write = VolumeOperation::Write { is_synced: false };
        let submitted = rig.submit("db", write, 20 + round % 8, 1, Some(data));
        assert!(submitted.is_ok());
        let done = loop {
            if let Some(done) = rig.volumes.next_done() {
                break done;
            }
            run_event_except_reads(&mut rig);
        };
        assert_eq!(
            (done.result, Some(done.request.tag)),
            (Ok(()), submitted.ok())
        );
        rig.data.extend(done.request.data);
    }
    let done = rig.wait();
    assert_eq!((done.request.tag, done.result), (read, Ok(())));
    let data = done.request.data.expect("it comes back");
    assert_eq!(tag_of(data_path::block_of(&data, 0)), 1056);
}

#[test]
fn flush_makes_all_writes_durable_immediately() {
    let mut rig = Rig::new(3, 512, 1);
    rig.create("db", 64).expect("there is room");
    rig.run_until_idle();
    assert!(rig.volumes.is_durable());
    assert_eq!(rig.write("db", 0, &[7], false), Ok(()));
    assert!(!rig.volumes.is_durable());
    let written_at = rig.now;
    rig.volumes.flush();
    rig.step();
    while !rig.volumes.is_durable() {
        assert!(rig.run_event(), "nothing happens and it is not safe");
    }
    // The commit did not wait for its timer.
    assert_eq!(rig.now, written_at);
}
