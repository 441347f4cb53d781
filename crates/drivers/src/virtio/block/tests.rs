//! Tests of the disk driver, with correct and faulty devices.

use super::*;
use crate::virtio::fake::{FakeDevice, poll};
use rayos_base::disk::{DiskPayload, DiskSegments};
use rayos_platform::memory::allocate_buffer;
use std::vec::Vec;

const SECTORS: u64 = 1000;

/// Creates a disk with a valid configuration, then applies `changes`. Each change is an offset and a 32-bit value.
fn disk(features: u64, changes: &[(usize, u32)]) -> FakeDevice {
    let mut config = [0; 60];
    let limits = [(8, 4096), (12, 4), (20, 512), (36, 100), (44, 8), (48, 100)];
    for (at, word) in [&[(0, SECTORS as u32)], &limits[..], changes].concat() {
        config[at..at + 4].copy_from_slice(&word.to_le_bytes());
    }
    FakeDevice::new(features, &config, &[256])
}

fn attached(device: FakeDevice) -> Result<(FakeDevice, BlockDriver), StartError> {
    device.drive(BlockDriver::new(0).unwrap())
}

fn rig(features: u64) -> (FakeDevice, BlockDriver) {
    attached(disk(features, &[])).unwrap()
}

fn request(operation: DiskOperation, sector: u64, sectors: u64) -> DiskRequest {
    let has_data = matches!(operation, DiskOperation::Read | DiskOperation::Write);
    DiskRequest {
        tag: 7,
        operation,
        sector,
        sectors,
        data: has_data.then(|| allocate_buffer(4096).unwrap()).into(),
    }
}

fn submit(driver: &mut BlockDriver, request: DiskRequest) {
    driver.submit(request).unwrap();
    driver.kick();
}

fn submit_error(driver: &mut BlockDriver, request: DiskRequest) -> Option<DiskError> {
    driver.submit(request).err().map(|(error, _)| error)
}

#[test]
fn a_read_requests_the_right_sector_and_returns_its_data() {
    let (device, mut driver) = rig(0);
    submit(&mut driver, request(DiskOperation::Read, 5, 2));
    let taken = device.take(0).unwrap();
    assert_eq!(taken.readable[..4], [0; 4]);
    assert_eq!(taken.readable[8..], 5u64.to_le_bytes());
    let data: Vec<u8> = (0..1024).map(|index| index as u8).collect();
    device.complete(0, &taken, &[&data[..], &[STATUS_OK]].concat());
    poll(&mut driver).unwrap();
    let done = driver.completed().unwrap();
    assert_eq!((done.request.tag, &done.result), (7, &Ok(())));
    assert_eq!(
        done.request.data.into_single().unwrap().bytes()[..1024],
        data
    );
    assert_eq!(driver.view().read_bytes, 1024);
    assert!(driver.completed().is_none());
}

#[test]
fn a_write_hands_over_exactly_its_sectors() {
    let (device, mut driver) = rig(0);
    let mut write = request(DiskOperation::Write, 9, 1);
    write.data.visit_mut(4096, &mut |bytes| bytes.fill(0x5a));
    submit(&mut driver, write);
    let taken = device.serve(0, &[STATUS_OK]).unwrap();
    assert_eq!(taken.readable[..4], 1u32.to_le_bytes());
    assert_eq!(taken.readable[16..], [0x5a; 512]);
    poll(&mut driver).unwrap();
    assert_eq!(driver.completed().unwrap().result, Ok(()));
}

#[test]
fn a_flush_waits_for_the_device_where_there_is_a_cache() {
    let (device, mut driver) = rig(FLUSH);
    submit(&mut driver, request(DiskOperation::Flush, 0, 0));
    poll(&mut driver).unwrap();
    assert!(driver.completed().is_none());
    let taken = device.serve(0, &[STATUS_OK]).unwrap();
    assert_eq!(taken.readable[..4], 4u32.to_le_bytes());
    poll(&mut driver).unwrap();
    assert_eq!(driver.completed().unwrap().result, Ok(()));
    let (device, mut driver) = rig(0);
    submit(&mut driver, request(DiskOperation::Flush, 0, 0));
    // No interrupt will come, so the driver requests a tick.
    assert_eq!(driver.next_deadline(), Some(Instant::ZERO));
    assert!(driver.completed().is_some() && device.take(0).is_none());
    assert_eq!(driver.next_deadline(), None);
}

#[test]
fn segments_per_request_are_limited_by_the_queue_size() {
    let device = disk(SEGMENTS_MAX, &[(SEGMENTS_MAX_AT, 126)]);
    device.state().queues[0].size_max = 16;
    assert_eq!(attached(device).unwrap().1.info().segments_max, 14);
}

#[test]
fn discards_and_zeroes_name_their_sectors() {
    let (device, mut driver) = rig(DISCARD | WRITE_ZEROES);
    for (operation, number) in [
        (DiskOperation::Discard, 11u32),
        (DiskOperation::WriteZeroes, 13),
    ] {
        submit(&mut driver, request(operation, 16, 8));
        let taken = device.serve(0, &[STATUS_OK]).unwrap();
        assert_eq!(taken.readable[..4], number.to_le_bytes());
        assert_eq!(taken.readable[16..24], 16u64.to_le_bytes());
        assert_eq!(taken.readable[24..32], 8u64.to_le_bytes());
    }
    poll(&mut driver).unwrap();
    assert_eq!(driver.view().others, 2);
    let misaligned = request(DiskOperation::Discard, 17, 8);
    let error = DiskError::OutOfRange { sector: 17 };
    assert_eq!(submit_error(&mut driver, misaligned), Some(error));
}

#[test]
fn invalid_requests_never_reach_the_device() {
    let (device, mut driver) = rig(READ_ONLY);
    let range = |sector| Some(DiskError::OutOfRange { sector });
    let cases = [
        (DiskOperation::Read, SECTORS, 1, range(SECTORS)),
        (DiskOperation::Read, SECTORS - 1, 2, range(SECTORS - 1)),
        (DiskOperation::Read, u64::MAX, 2, range(u64::MAX)),
        (DiskOperation::Read, 0, 0, range(0)),
        (DiskOperation::Read, 0, 9, range(0)),
        (DiskOperation::Read, 0, u64::MAX, range(0)),
        (DiskOperation::Write, 0, 1, Some(DiskError::ReadOnly)),
        (DiskOperation::Discard, 0, 8, Some(DiskError::ReadOnly)),
    ];
    for (operation, sector, sectors, expected) in cases {
        let error = submit_error(&mut driver, request(operation, sector, sectors));
        assert_eq!(error, expected, "{operation:?} {sector} {sectors}");
    }
    assert!(device.take(0).is_none());
    let (_, mut driver) = rig(0);
    let zeroes = request(DiskOperation::WriteZeroes, 0, 1);
    assert_eq!(
        submit_error(&mut driver, zeroes),
        Some(DiskError::Unsupported)
    );
    let mut bare = request(DiskOperation::Read, 0, 1);
    bare.data = DiskPayload::None;
    assert_eq!(submit_error(&mut driver, bare), range(0));
}

#[test]
fn many_requests_are_in_flight_and_end_in_any_order() {
    let (device, mut driver) = rig(0);
    for tag in 0..BLOCK_REQUESTS_MAX as u64 {
        let mut read = request(DiskOperation::Read, tag, 1);
        read.tag = tag;
        submit(&mut driver, read);
    }
    let more = request(DiskOperation::Read, 0, 1);
    assert_eq!(submit_error(&mut driver, more), Some(DiskError::Busy));
    let mut taken: Vec<_> = core::iter::from_fn(|| device.take(0)).collect();
    taken.reverse();
    for request in &taken {
        let sector = request.readable[8];
        device.complete(0, request, &[&[sector; 512][..], &[STATUS_OK]].concat());
    }
    poll(&mut driver).unwrap();
    let mut tags = Vec::new();
    while let Some(done) = driver.completed() {
        assert_eq!(
            done.request.data.into_single().unwrap().bytes()[0],
            done.request.tag as u8
        );
        tags.push(done.request.tag);
    }
    assert_eq!(tags.len(), BLOCK_REQUESTS_MAX);
    assert!(tags.is_sorted_by(|left, right| left > right));
    assert_eq!(driver.view().in_flight_high_water, BLOCK_REQUESTS_MAX);
}

#[test]
fn a_scattered_request_is_one_command_and_returns_all_buffers() {
    let (device, mut driver) = rig(SEGMENTS_MAX);
    assert_eq!(driver.info().segments_max, 4);
    let scattered = |count: usize| {
        let mut segments = Box::<DiskSegments>::default();
        for number in 0..count {
            let mut buffer = allocate_buffer(4096).unwrap();
            buffer.bytes_mut().fill(number as u8);
            segments.push(buffer, 512 * (number + 1)).unwrap();
        }
        let sectors = (1..=count as u64).sum();
        DiskRequest {
            data: DiskPayload::Many(segments),
            ..request(DiskOperation::Write, 8, sectors)
        }
    };
    submit(&mut driver, scattered(3));
    let taken = device.serve(0, &[STATUS_OK]).unwrap();
    let wanted = [vec![0; 512], vec![1; 1024], vec![2; 1536]].concat();
    assert_eq!(taken.readable[16..], wanted);
    poll(&mut driver).unwrap();
    assert_eq!(driver.completed().unwrap().request.data.len(), 3);
    // A request is rejected if it has too many segments, or if they are too short for its sector count.
    let error = DiskError::OutOfRange { sector: 8 };
    assert_eq!(submit_error(&mut driver, scattered(5)), Some(error));
    let mut short = scattered(2);
    short.sectors = 4;
    assert_eq!(submit_error(&mut driver, short), Some(error));
}

#[test]
fn an_error_status_is_not_a_protocol_error() {
    let (device, mut driver) = rig(0);
    for status in [STATUS_ERROR, STATUS_UNSUPPORTED] {
        submit(&mut driver, request(DiskOperation::Write, 3, 1));
        device.serve(0, &[status]).unwrap();
    }
    poll(&mut driver).unwrap();
    let error = DiskError::Device { sector: 3 };
    assert_eq!(driver.completed().unwrap().result, Err(error));
    assert_eq!(
        driver.completed().unwrap().result,
        Err(DiskError::Unsupported)
    );
    assert_eq!(driver.view().failed, 2);
}

#[test]
fn invalid_completions_are_reported_and_buffers_are_returned() {
    let error = |bytes: &[u8]| {
        let (device, mut driver) = rig(0);
        submit(&mut driver, request(DiskOperation::Read, 3, 1));
        device.serve(0, bytes).unwrap();
        let error = poll(&mut driver).unwrap_err();
        driver.stop();
        assert_eq!(poll(&mut driver), Ok(()));
        driver.reclaim();
        let done = driver.completed().unwrap();
        assert_eq!(done.result, Err(DiskError::Gone));
        assert!(!done.request.data.is_empty());
        error.field_name()
    };
    // The device writes nothing, then data without a status, and then undefined statuses.
    assert_eq!(error(&[]), "request length");
    let mut status = [0; 513];
    assert_eq!(error(&status[..512]), "request status");
    status[512] = 3;
    assert_eq!(error(&status), "request status");
    status[512] = 0xff;
    assert_eq!(error(&status), "request status");
}

#[test]
fn rejects_an_invalid_configuration() {
    let all = SIZE_MAX | BLOCK_SIZE | DISCARD | WRITE_ZEROES;
    let refused = |changes: &[_]| match attached(disk(all, changes)) {
        Err(StartError::Protocol(error)) => error.field_name(),
        Err(error) => panic!("{error}"),
        Ok(_) => "nothing",
    };
    assert_eq!(refused(&[]), "nothing");
    for capacity in [0, u64::MAX, 1 << 55] {
        let halves = [(0, capacity as u32), (4, (capacity >> 32) as u32)];
        assert_eq!(refused(&halves), "capacity in sectors");
    }
    for size in [0, 1, 511, 513, 1 << 17, u32::MAX] {
        assert_eq!(refused(&[(BLOCK_SIZE_AT, size)]), "block size");
    }
    for size in [0, 511] {
        assert_eq!(refused(&[(SIZE_MAX_AT, size)]), "largest segment");
    }
    for max in [0, u32::MAX] {
        let fields = [DISCARD_SECTORS_AT, DISCARD_ALIGNMENT_AT, ZERO_SECTORS_AT];
        assert_eq!(refused(&fields.map(|at| (at, max))), "nothing");
    }
    let device = FakeDevice::new(0, &[0; 7], &[256]);
    assert!(matches!(attached(device), Err(StartError::Protocol(_))));
    let device = disk(0, &[]);
    device.state().queues[0].size_max = 2;
    assert!(matches!(attached(device), Err(StartError::Lacks(_))));
}

#[test]
fn a_config_change_rereads_and_validates_the_capacity() {
    let (device, mut driver) = rig(0);
    let changed = DeviceEvent {
        has_config_changed: true,
    };
    device.state().config[..8].copy_from_slice(&2000u64.to_le_bytes());
    driver.poll(Instant::ZERO, changed).unwrap();
    assert_eq!(driver.info().sectors, 2000);
    device.state().config[..8].fill(0);
    assert!(driver.poll(Instant::ZERO, changed).is_err());
}

#[test]
fn a_request_timeout_is_a_protocol_error() {
    let (_, mut driver) = rig(0);
    assert_eq!(driver.next_deadline(), None);
    submit(&mut driver, request(DiskOperation::Read, 0, 1));
    let deadline = driver.next_deadline().unwrap();
    assert_eq!(deadline, Instant::ZERO + REQUEST_TIMEOUT);
    let error = driver.poll(deadline, DeviceEvent::default()).unwrap_err();
    assert_eq!(error.field_name(), "request age in seconds");
}

#[test]
fn a_removed_disk_can_be_reattached() {
    let (device, mut driver) = rig(0);
    submit(&mut driver, request(DiskOperation::Read, 0, 1));
    device.state().is_gone = true;
    driver.stop();
    let late = request(DiskOperation::Read, 0, 1);
    assert_eq!(submit_error(&mut driver, late), Some(DiskError::Gone));
    driver.reclaim();
    assert!(Driver::disk(&mut driver).is_some());
    assert_eq!(driver.completed().unwrap().result, Err(DiskError::Gone));
    assert!(Driver::disk(&mut driver).is_none());
    let fresh = disk(0, &[]);
    driver.attach(fresh.transport(), Instant::ZERO).unwrap();
    submit(&mut driver, request(DiskOperation::Read, 0, 1));
    assert!(fresh.take(0).is_some());
    assert_eq!(driver.info().starts, 2);
}

/// If a replacement were mistaken for a reset, the old disk's requests would go to the new disk, whose contents would
/// not be checked.
#[test]
fn a_replaced_disk_is_distinguished_from_a_reset_one() {
    let (_, mut driver) = rig(0);
    let again = |driver: &mut BlockDriver| {
        let fresh = disk(0, &[]);
        driver.reclaim();
        driver.attach(fresh.transport(), Instant::ZERO).unwrap();
    };
    driver.stop();
    again(&mut driver);
    assert!(driver.info().requests_max > 0, "it was only reset");
    submit(&mut driver, request(DiskOperation::Read, 0, 1));
    driver.stop();
    driver.reclaim();
    again(&mut driver);
    poll(&mut driver).unwrap();
    assert_eq!(driver.completed().unwrap().result, Err(DiskError::Gone));
    assert_eq!(driver.info().requests_max, 0);
    let due = driver.next_deadline().expect("nothing else wakes it");
    let later = due + Duration::from_nanos(1);
    driver.poll(later, DeviceEvent::default()).unwrap();
    assert!(driver.info().requests_max > 0);
    assert_eq!(driver.next_deadline(), None);
}
