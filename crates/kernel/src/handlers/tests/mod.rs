//! Tests of the device handlers' quotas and audit.

mod capabilities;

use super::limits::{DEVICE_AUDIT_MAX, DEVICE_AUDIT_TEXT_MAX};
use super::*;
use Resource::{
    BlockRequests, BlockSpace, BlockWrites, GpuMemory, GpuQueue, InputQueue, NetworkOut,
};
use rayos_base::capability::CapabilitySet;
use rayos_base::prng::Prng;
use rayos_base::time::Duration;
use std::string::ToString;

const FIRST: Tenant = Tenant::new(1).unwrap();
const SECOND: Tenant = Tenant::new(2).unwrap();

/// Creates handlers in which every tenant holds all capabilities, so that only quotas can deny an operation.
fn handlers() -> DeviceHandlers {
    let mut handlers = DeviceHandlers::new();
    for tenant in Tenant::all() {
        let subject = Subject::Tenant(tenant);
        let grants = handlers.grants_mut();
        let set = grants.set_standing_capabilities(
            at_ms(0),
            Subject::KERNEL,
            subject,
            CapabilitySet::ALL,
        );
        assert_eq!(set, Ok(()));
    }
    handlers
}

/// Expects a quota to deny the operation, and returns the error.
fn over_quota(
    handlers: &mut DeviceHandlers,
    now: Instant,
    tenant: Tenant,
    operation: Operation,
) -> QuotaError {
    match handlers.admit(now, tenant, operation) {
        Err(AdmitError::Quota(error)) => error,
        other => panic!("{other:?}"),
    }
}

fn at_ms(millis: u64) -> Instant {
    Instant::ZERO + Duration::from_millis(millis)
}

fn quota(handlers: &DeviceHandlers, tenant: Tenant, resource: Resource) -> QuotaView {
    handlers.quotas(tenant).nth(resource.index()).unwrap()
}

#[test]
fn held_resources_are_limited_and_released() {
    let cases = [
        (Operation::GpuAllocate { bytes: 32 << 20 }, 4, GpuMemory),
        (Operation::GpuRender, 32, GpuQueue),
        (Operation::Input(InputKind::Key), 64, InputQueue),
        (Operation::BlockFlush, 16, BlockRequests),
    ];
    for (operation, limit, resource) in cases {
        let mut handlers = handlers();
        let now = at_ms(5);
        for _ in 0..limit {
            assert_eq!(handlers.admit(now, FIRST, operation), Ok(None));
        }
        let error = over_quota(&mut handlers, now, FIRST, operation);
        assert_eq!((error.resource, error.ready_at), (resource, None));
        assert_eq!(handlers.admit(now, SECOND, operation), Ok(None));
        assert_eq!(handlers.admit(now, Tenant::KERNEL, operation), Ok(None));
        handlers.release(FIRST, operation, None);
        assert_eq!(handlers.admit(now, FIRST, operation), Ok(None));
        let counts = handlers.counts(FIRST, operation.device_class());
        assert_eq!((counts.allowed, counts.denied), (limit + 1, 1));
        assert_eq!(quota(&handlers, FIRST, resource).denied, 1);
        for _ in 0..limit {
            handlers.release(FIRST, operation, None);
        }
        let view = quota(&handlers, FIRST, resource);
        assert_eq!((view.used, view.high_water), (Some(0), view.limit));
    }
}

#[test]
fn a_tenant_sends_and_receives_100_mbit_a_second_each_way_and_the_kernel_more() {
    let mut handlers = handlers();
    let frame = 1_514;
    let mut sent = [0; 3];
    for micro in 0..2_000_000 {
        let now = Instant::ZERO + Duration::from_micros(micro);
        let send = Operation::NetworkSend { bytes: frame };
        let receive = Operation::NetworkReceive { bytes: frame };
        let requests = [(FIRST, send), (FIRST, receive), (Tenant::KERNEL, send)];
        for (sum, (tenant, operation)) in sent.iter_mut().zip(requests) {
            *sum += frame * usize::from(handlers.admit(now, tenant, operation).is_ok());
        }
    }
    let burst = 250_000;
    for bytes in &sent[..2] {
        assert!((25_000_000 - frame..=25_000_000 + burst).contains(bytes));
    }
    assert_eq!(sent[2], 2_000_000 * frame);
    assert_eq!(
        handlers.counts(FIRST, DeviceClass::Network).bytes,
        (sent[0] + sent[1]) as u64
    );
}

#[test]
fn denies_disk_access_beyond_the_space_quota() {
    let mut handlers = handlers();
    let last = (10 << 30) / SECTOR_BYTES as u64 - 1;
    let read = |sector, sectors| Operation::BlockRead { sector, sectors };
    assert_eq!(handlers.admit(at_ms(0), FIRST, read(last, 1)), Ok(None));
    for (sector, sectors) in [
        (last, 2),
        (last + 1, 1),
        (u64::MAX, u64::MAX),
        (0, u64::MAX),
    ] {
        let error = over_quota(&mut handlers, at_ms(0), FIRST, read(sector, sectors));
        assert_eq!(error.resource, BlockSpace);
        let write = Operation::BlockWrite { sector, sectors };
        assert!(handlers.admit(at_ms(0), FIRST, write).is_err());
    }
    // Denied operations hold no resources.
    assert_eq!(quota(&handlers, FIRST, BlockRequests).used, Some(1));
}

#[test]
fn an_exhausted_rate_reports_when_to_retry() {
    let mut handlers = handlers();
    handlers.set_quota(at_ms(0), FIRST, BlockWrites, Some(10));
    let write = Operation::BlockWrite {
        sector: 0,
        sectors: 8,
    };
    let now = at_ms(1_000);
    assert_eq!(handlers.admit(now, FIRST, write), Ok(None));
    handlers.release(FIRST, write, None);
    let error = over_quota(&mut handlers, now, FIRST, write);
    assert_eq!(error.ready_at, Some(at_ms(1_100)));
    assert_eq!(
        error.to_string(),
        "tenant 1 exceeds its quota block-writes of 10 writes/s; \
         raise it with device quota set 1 block-writes LIMIT"
    );
    assert_eq!(handlers.admit(at_ms(1_100), FIRST, write), Ok(None));
    handlers.set_quota(now, FIRST, BlockWrites, None);
    handlers.set_quota(now, FIRST, BlockRequests, None);
    for _ in 0..1_000 {
        assert_eq!(handlers.admit(at_ms(1_100), FIRST, write), Ok(None));
    }
}

#[test]
fn the_kernel_can_be_limited_too() {
    let mut handlers = handlers();
    handlers.set_quota(at_ms(0), Tenant::KERNEL, NetworkOut, Some(1_000_000));
    let send = Operation::NetworkSend { bytes: 64 * 1024 };
    let now = at_ms(0);
    assert_eq!(handlers.admit(now, Tenant::KERNEL, send), Ok(None));
    assert_eq!(handlers.admit(now, Tenant::KERNEL, send), Ok(None));
    assert!(handlers.admit(now, Tenant::KERNEL, send).is_err());
}

#[test]
fn a_lower_limit_keeps_existing_usage_but_denies_more() {
    let mut handlers = handlers();
    let now = at_ms(0);
    let half = Operation::GpuAllocate { bytes: 64 << 20 };
    assert_eq!(handlers.admit(now, FIRST, half), Ok(None));
    handlers.set_quota(now, FIRST, GpuMemory, Some(1 << 20));
    let byte = Operation::GpuAllocate { bytes: 1 };
    assert!(handlers.admit(now, FIRST, byte).is_err());
    handlers.release(FIRST, half, None);
    assert_eq!(handlers.admit(now, FIRST, byte), Ok(None));
    let all = Operation::GpuAllocate { bytes: u64::MAX };
    handlers.set_quota(now, FIRST, GpuMemory, None);
    assert!(handlers.admit(now, FIRST, all).is_err());
}

#[test]
fn a_flood_of_denials_does_not_evict_other_audit_records() {
    let mut handlers = handlers();
    handlers.on_console_line(at_ms(0), SECOND, "status");
    let frame = Operation::NetworkSend { bytes: 1_514 };
    for micro in 0..3_000_000 {
        let now = Instant::ZERO + Duration::from_micros(micro);
        let _ = handlers.admit(now, FIRST, frame);
    }
    let records: std::vec::Vec<_> = handlers.audit_records().collect();
    assert!(matches!(&records[0].event, AuditEvent::ConsoleLine { text } if &**text == "status"));
    let denials = records[1..].iter().map(|record| match record.event {
        AuditEvent::Denied { times, .. } => times,
        _ => panic!("{record:?}"),
    });
    assert!(records.len() <= 4, "{}", records.len());
    assert_eq!(
        denials.sum::<u64>(),
        handlers.counts(FIRST, DeviceClass::Network).denied
    );
}

#[test]
fn secrets_in_console_lines_are_redacted() {
    let mut handlers = handlers();
    let line = "echo token=correct-horse-battery tpm-owner=somebody and more";
    handlers.on_console_line(at_ms(0), FIRST, line);
    let shown = std::format!("{:?}", handlers.audit_records().last());
    assert!(shown.contains("and more"), "{shown}");
    assert!(
        !shown.contains("correct") && !shown.contains("somebody"),
        "{shown}"
    );
}

#[test]
fn the_audit_keeps_the_newest_records_and_counts_overwritten_ones() {
    let mut handlers = handlers();
    let long = "x".repeat(DEVICE_AUDIT_TEXT_MAX + 1);
    for _ in 0..DEVICE_AUDIT_MAX + 3 {
        handlers.on_console_line(at_ms(0), FIRST, &long);
    }
    let numbers = handlers.audit_records().map(|record| record.number);
    assert!(numbers.eq(3..DEVICE_AUDIT_MAX as u64 + 3));
    assert_eq!(handlers.lost_record_count(), 3);
    let newest = handlers.audit_records().last().unwrap();
    assert!(matches!(&newest.event, AuditEvent::ConsoleLine { text } if text.is_truncated()));
}

#[test]
fn random_operations_stay_within_limits_and_leak_nothing() {
    for seed in 0..20 {
        let mut prng = Prng::new(seed);
        let mut handlers = handlers();
        let mut held: std::vec::Vec<(Tenant, Operation)> = std::vec::Vec::new();
        for step in 0..3_000 {
            let tenant = Tenant::new(1 + prng.below(7) as usize).unwrap();
            let operation = any_operation(&mut prng);
            let now = at_ms(step);

            let before = handlers.counts(tenant, operation.device_class());
            let is_allowed = handlers.admit(now, tenant, operation).is_ok();
            let after = handlers.counts(tenant, operation.device_class());
            assert_eq!(after.allowed - before.allowed, u64::from(is_allowed));
            assert_eq!(after.denied - before.denied, u64::from(!is_allowed));

            if is_allowed {
                held.push((tenant, operation));
            }
            if prng.one_in(3) && !held.is_empty() {
                let (tenant, operation) = held.swap_remove(prng.below(held.len() as u64) as usize);
                handlers.release(tenant, operation, None);
            }

            for view in handlers.quotas(tenant) {
                assert!(view.used.unwrap_or(0) <= view.limit.unwrap_or(u64::MAX));
            }
        }

        for (tenant, operation) in held {
            handlers.release(tenant, operation, None);
        }
        for tenant in Tenant::all() {
            assert!(
                handlers
                    .quotas(tenant)
                    .all(|view| view.used.unwrap_or(0) == 0)
            );
        }
    }
}

fn any_operation(prng: &mut Prng) -> Operation {
    let sector = prng.below(30 << 20);
    let sectors = prng.below(256);
    match prng.below(9) {
        0 => Operation::GpuAllocate {
            bytes: prng.below(48 << 20),
        },
        1 => Operation::GpuRender,
        2 => Operation::NetworkReceive {
            bytes: prng.below(65_536) as usize,
        },
        3 => Operation::NetworkSend {
            bytes: prng.below(65_536) as usize,
        },
        4 => Operation::BlockRead { sector, sectors },
        5 => Operation::BlockWrite { sector, sectors },
        6 => Operation::BlockFlush,
        7 => Operation::Input(InputKind::ALL[prng.below(3) as usize]),
        _ => Operation::ConsoleWrite {
            bytes: prng.below(200) as usize,
        },
    }
}

/// Two tenants share a device that carries `CAPACITY` bytes per second.
#[test]
fn a_tenant_at_ten_times_its_quota_does_not_slow_the_next_one() {
    let alone = throughput(0);
    let beside = throughput(10);
    let change = alone.abs_diff(beside) as f64 / alone as f64;
    assert!(change < 0.01, "{alone} alone, {beside} beside a flood");
}

/// Returns the second tenant's throughput in bytes per second. That tenant sends at half its quota, while the first
/// tenant sends at `flood` times the quota.
fn throughput(flood: u64) -> u64 {
    /// Link capacity: slightly more than both quotas together.
    const CAPACITY: u64 = 26_000_000;
    const SECONDS: u64 = 4;
    let mut handlers = handlers();
    let mut wire = TokenBucket::new(CAPACITY, 64 * 1024);
    let bytes = 1_500;
    let mut sources = [
        (FIRST, TokenBucket::new(12_500_000 * flood, 3_000), 0),
        (SECOND, TokenBucket::new(6_250_000, 3_000), 0),
    ];
    for step in 0..SECONDS * 50_000 {
        let now = Instant::ZERO + Duration::from_micros(step * 20);
        for (tenant, source, done) in &mut sources {
            let operation = Operation::NetworkSend {
                bytes: bytes as usize,
            };
            while source.take(now, bytes).is_ok() {
                if handlers.admit(now, *tenant, operation).is_ok() && wire.take(now, bytes).is_ok()
                {
                    *done += bytes;
                }
            }
        }
    }
    sources[1].2 / SECONDS
}
