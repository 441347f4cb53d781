//! The device handlers check capabilities.

use super::*;
use Capability::{ConsoleWrite, DiskRead, DiskWrite, Gpu, Input, Net};
use core::num::{NonZeroU32, NonZeroU64};
use rayos_base::capability::{
    Capability, CapabilityDenial, CapabilitySet, Constraints, GrantRequest, PortRange,
};

const READ: Operation = Operation::BlockRead {
    sector: 0,
    sectors: 8,
};

fn grant(handlers: &mut DeviceHandlers, now: Instant, request: GrantRequest) -> u64 {
    let granted = handlers.grants_mut().grant(now, Subject::KERNEL, &request);
    granted.unwrap()
}

fn request(capability: Capability, constraints: Constraints) -> GrantRequest {
    GrantRequest {
        to: Subject::Tenant(FIRST),
        capabilities: capability.into(),
        time_to_live: Duration::from_secs(60),
        constraints,
    }
}

fn forbidden(error: Option<AdmitError>) -> Option<CapabilityDenial> {
    match error? {
        AdmitError::Capability(error) => Some(error.reason),
        AdmitError::Quota(error) => panic!("{error}"),
    }
}

#[test]
fn operations_are_allowed_only_while_granted() {
    let operations = [
        (Operation::GpuAllocate { bytes: 1 }, Gpu),
        (Operation::GpuRender, Gpu),
        (Operation::NetworkReceive { bytes: 60 }, Net),
        (Operation::NetworkSend { bytes: 60 }, Net),
        (READ, DiskRead),
        (
            Operation::BlockWrite {
                sector: 0,
                sectors: 1,
            },
            DiskWrite,
        ),
        (Operation::BlockFlush, DiskWrite),
        (Operation::Input(InputKind::Touch), Input),
        (Operation::ConsoleWrite { bytes: 9 }, ConsoleWrite),
    ];

    for (operation, capability) in operations {
        let mut handlers = DeviceHandlers::new();
        let admit = |handlers: &mut DeviceHandlers, millis| {
            forbidden(handlers.admit(at_ms(millis), FIRST, operation).err())
        };
        assert_eq!(admit(&mut handlers, 0), Some(CapabilityDenial::NotHeld));

        let others = CapabilitySet::ALL.without(capability.into());
        let all_but = GrantRequest {
            capabilities: others,
            ..request(capability, Constraints::NONE)
        };
        grant(&mut handlers, at_ms(0), all_but);
        assert_eq!(admit(&mut handlers, 1), Some(CapabilityDenial::NotHeld));

        let number = grant(
            &mut handlers,
            at_ms(1),
            request(capability, Constraints::NONE),
        );
        assert_eq!(admit(&mut handlers, 2), None);

        let grants = handlers.grants_mut();
        assert_eq!(grants.revoke(at_ms(3), Subject::KERNEL, number), Ok(()));
        assert_eq!(admit(&mut handlers, 3), Some(CapabilityDenial::NotHeld));

        grant(
            &mut handlers,
            at_ms(1_000),
            request(capability, Constraints::NONE),
        );
        assert_eq!(admit(&mut handlers, 60_999), None);
        // Expiry is detected from the timestamp of the request itself.
        assert_eq!(
            admit(&mut handlers, 61_000),
            Some(CapabilityDenial::NotHeld)
        );

        let counts = handlers.counts(FIRST, operation.device_class());
        assert_eq!((counts.allowed, counts.denied), (2, 4));
        assert_eq!(
            handlers.admit(at_ms(0), Tenant::KERNEL, operation),
            Ok(None)
        );
    }
}

#[test]
fn a_denial_suggests_a_remedy_and_is_audited() {
    let mut handlers = DeviceHandlers::new();
    let error = handlers.admit(at_ms(5), FIRST, READ).unwrap_err();
    assert_eq!(
        error.to_string(),
        "tenant 1 does not hold DISK_R; grant it with cap grant tenant-1 DISK_R 1h"
    );
    for millis in 6..2_500 {
        assert!(handlers.admit(at_ms(millis), FIRST, READ).is_err());
    }
    let times = handlers.audit_records().map(|record| match record.event {
        AuditEvent::Forbidden {
            capability: DiskRead,
            reason: CapabilityDenial::NotHeld,
            times,
        } => times,
        _ => panic!("{record:?}"),
    });
    assert_eq!(times.collect::<std::vec::Vec<_>>(), [1_000, 1_000, 495]);
}

#[test]
fn the_concurrency_constraint_counts_unreleased_operations() {
    let mut handlers = DeviceHandlers::new();
    let two = Constraints {
        concurrency: NonZeroU32::new(2),
        ..Constraints::NONE
    };
    grant(&mut handlers, at_ms(0), request(DiskRead, two));
    let first = handlers.admit(at_ms(1), FIRST, READ).unwrap();
    let second = handlers.admit(at_ms(1), FIRST, READ).unwrap();
    assert!(first.is_some() && second.is_some());
    let third = handlers.admit(at_ms(1), FIRST, READ).err();
    assert_eq!(forbidden(third), Some(CapabilityDenial::Concurrency));
    handlers.release(FIRST, READ, first);
    let third = handlers.admit(at_ms(1), FIRST, READ).unwrap();
    for ticket in [second, third] {
        handlers.release(FIRST, READ, ticket);
    }
    // Sending a frame needs no `release`, so it never occupies a concurrency slot.
    let net = request(Net, two);
    grant(&mut handlers, at_ms(1), net);
    for _ in 0..9 {
        let sent = handlers.admit(at_ms(1), FIRST, Operation::NetworkSend { bytes: 60 });
        assert_eq!(sent, Ok(None));
    }
}

#[test]
fn a_quota_denial_is_not_charged_to_constraints() {
    let mut handlers = DeviceHandlers::new();
    let tight = Constraints {
        bandwidth_bytes_per_s: NonZeroU64::new(1),
        concurrency: NonZeroU32::new(1),
        ..Constraints::NONE
    };
    grant(&mut handlers, at_ms(0), request(DiskRead, tight));
    handlers.set_quota(at_ms(0), FIRST, Resource::BlockSpace, Some(0));
    for _ in 0..100 {
        over_quota(&mut handlers, at_ms(1), FIRST, READ);
    }
    handlers.set_quota(at_ms(0), FIRST, Resource::BlockSpace, None);
    // The full burst of 128 KiB is still available.
    let mut done = 0;
    while let Ok(ticket) = handlers.admit(at_ms(1), FIRST, READ) {
        handlers.release(FIRST, READ, ticket);
        done += 1;
    }
    assert_eq!(done, 32);
}

#[test]
fn a_frame_is_parsed_only_for_a_port_constraint() {
    let mut handlers = DeviceHandlers::new();
    let send = Operation::NetworkSend { bytes: 60 };
    let web = Constraints {
        ports: PortRange::new(80, 443),
        ..Constraints::NONE
    };
    let number = grant(&mut handlers, at_ms(0), request(Net, web));
    let to = |handlers: &mut DeviceHandlers, port| {
        forbidden(handlers.admit_frame(at_ms(1), FIRST, send, || port).err())
    };
    assert_eq!(to(&mut handlers, Some(80)), None);
    assert_eq!(to(&mut handlers, None), None);
    for port in [0, 79, 444, u16::MAX] {
        assert_eq!(to(&mut handlers, Some(port)), Some(CapabilityDenial::Port));
    }
    grant(&mut handlers, at_ms(1), request(Net, Constraints::NONE));
    let sent = handlers.admit_frame(at_ms(1), FIRST, send, || panic!("nobody asked"));
    assert_eq!(sent, Ok(None));
    let grants = handlers.grants_mut();
    assert_eq!(grants.revoke(at_ms(1), Subject::KERNEL, number), Ok(()));
    let sent = handlers.admit_frame(at_ms(1), FIRST, send, || panic!("nobody asked"));
    assert_eq!(sent, Ok(None));
}
