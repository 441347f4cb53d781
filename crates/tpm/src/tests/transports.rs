//! Each defect of a device leads to the expected fault.

use super::*;
use crate::REGISTERS_ADDRESS;
use crate::transport::{invalid, not_ready, timed_out, too_long};
use rayos_base::pause::Pause;
use rayos_base::tpm::UnsupportedStartMethod;

/// Time limit for a test command. It exceeds the timeouts of all phases of a short command.
const TIMEOUT: Duration = Duration::from_millis(8_000);

#[test]
fn commands_and_responses_of_every_length_arrive_intact() {
    for (interface, name, revision) in [(Tis, "tis", 1), (Crb, "crb", 0x11)] {
        let (model, mut port) = open(interface, Defect::None);
        for bytes in (10..140).chain([1000, 1900]) {
            let response = run(&mut *port, &model, START, &command(bytes)).result;
            assert_eq!(
                response,
                Ok(echo_response(&command(bytes))),
                "{name} {bytes}"
            );
            assert!(model.state().device.is_released());
        }
        let info = port.info();
        assert_eq!((info.vendor_id, info.device_id), (0x1014, 1));
        assert_eq!((info.interface, info.revision), (name, revision));
    }
}

#[test]
fn a_command_times_out_later_by_the_length_of_a_pause() {
    let (model, mut port) = open(Tis, Defect::NeverResponds);
    let usual = run(&mut *port, &model, START, &command(20)).took;
    let mut now = START + usual;
    let length = Duration::from_secs(60);
    let start = now;
    let mut pause_at = Some(now + Duration::from_secs(1));
    port.send(now, &command(20)).unwrap();
    while port.poll(now, &mut [0; 64]).is_none() {
        now = port.next_deadline(now).unwrap();
        if pause_at.take_if(|at| now >= *at).is_some() {
            now = now + length;
            let noticed_at = now;
            port.on_pause(Pause { length, noticed_at });
        }
        model.state().now = now;
    }
    assert_eq!(
        now.since(start).as_millis(),
        usual.saturating_add(length).as_millis()
    );
}

#[test]
fn a_tis_fault_is_reported_and_the_next_command_succeeds() {
    let length = "the answer's length";
    let cases = [
        (Defect::NoLocality, not_ready("locality")),
        (Defect::NeverReady, not_ready("readiness")),
        (Defect::ZeroBurst, timed_out("room for a command")),
        (
            Defect::NeverExpects,
            invalid("expect before the last byte", 0x80),
        ),
        (
            Defect::AlwaysExpects,
            invalid("expect behind the last byte", 0x88),
        ),
        (Defect::NeverResponds, timed_out("answer")),
        (Defect::Aborts, TpmFault::Aborted),
        (Defect::Short(9), TpmFault::TooShort { bytes: 25 }),
        (Defect::Declares(u32::MAX), too_long(0xffff_ffff)),
        (Defect::Declares(5000), too_long(5000)),
        (Defect::Declares(9), invalid(length, 9)),
        (Defect::Declares(0), invalid(length, 0)),
        (Defect::Declares(60), TpmFault::TooShort { bytes: 50 }),
        (Defect::Declares(49), too_long(50)),
        (Defect::HasMore, too_long(51)),
        (Defect::NeverValid, timed_out("room for a command")),
    ];
    assert_faults(Tis, &cases);
}

fn assert_faults(interface: TpmInterface, cases: &[(Defect, TpmFault)]) {
    for &(defect, fault) in cases {
        let (model, mut port) = open(interface, defect);
        let faulty = run(&mut *port, &model, START, &command(40));
        assert_eq!(faulty.result, Err(fault), "{defect:?}");
        assert!(
            faulty.took <= TIMEOUT && model.state().device.is_released(),
            "{defect:?}"
        );
        model.state().defect = Defect::None;
        let healthy = run(&mut *port, &model, START + TIMEOUT, &command(40));
        assert_eq!(
            healthy.result,
            Ok(echo_response(&command(40))),
            "{defect:?}"
        );
        assert_eq!(port.info().faults, 1);
    }
}

#[test]
fn the_response_arrives_if_it_is_truncated_once_or_the_device_never_goes_idle() {
    for (model, mut port) in [open(Tis, Defect::Short(1)), open(Crb, Defect::NeverIdle)] {
        let response = run(&mut *port, &model, START, &command(40)).result;
        assert_eq!(response, Ok(echo_response(&command(40))));
    }
}

#[test]
fn a_crb_fault_is_reported_and_the_next_command_succeeds() {
    let end = REGISTERS_ADDRESS + REGISTERS_BYTES as u64;
    let buffer = |address| invalid("the address of a buffer", address);
    let response = timed_out("answer");
    let length = "the answer's length";
    let cases = [
        (Defect::NoLocality, not_ready("locality")),
        (Defect::NeverReady, not_ready("readiness")),
        (Defect::Broken, invalid("the device's status", 1)),
        (Defect::NeverResponds, response),
        (Defect::HangsUntilCancelled, response),
        (Defect::Buffers(0, 4096), buffer(0)),
        (Defect::Buffers(u64::MAX, 16), TpmFault::Gone),
        (Defect::Buffers(u64::MAX - 1, 16), buffer(u64::MAX - 1)),
        (Defect::Buffers(end - 16, 17), buffer(end - 16)),
        (Defect::Buffers(end - 16, u32::MAX), buffer(end - 16)),
        (
            Defect::Buffers(REGISTERS_ADDRESS, 64),
            buffer(REGISTERS_ADDRESS),
        ),
        (
            Defect::Buffers(end - 16, 16),
            TpmFault::BadCommand { bytes: 40 },
        ),
        (Defect::Buffers(end - 45, 45), invalid(length, 0)),
        (Defect::Declares(u32::MAX), too_long(0xffff_ffff)),
        (Defect::Declares(3969), too_long(3969)),
        (Defect::Declares(9), invalid(length, 9)),
    ];
    assert_faults(Crb, &cases);
}

#[test]
fn device_removal_is_detected_in_every_phase() {
    let is_possible = |result: &Result<_, TpmFault>| match result {
        Ok(response) => *response == echo_response(&command(40)),
        Err(fault) => *fault != TpmFault::Busy,
    };
    for after in 2..200 {
        let mut devices = [Tis, Crb].map(|it| open(it, Defect::Vanishes(after)));
        // Two commands take more than 200 register accesses, so the device is gone by the third.
        for is_last in [false, false, true] {
            for (model, port) in &mut devices {
                let response = run(&mut **port, model, START, &command(40)).result;
                assert!(is_possible(&response), "{after}: {response:?}");
                assert!(
                    !is_last || response == Err(TpmFault::Gone),
                    "{after}: {response:?}"
                );
            }
        }
    }
}

#[test]
fn a_device_is_usable_again_after_many_faults() {
    let (model, mut port) = open(Tis, Defect::ZeroBurst);
    for _ in 0..20 {
        assert!(run(&mut *port, &model, START, &command(12)).result.is_err());
    }
    model.state().defect = Defect::None;
    assert!(run(&mut *port, &model, START, &command(12)).result.is_ok());
}

#[test]
fn invalid_and_concurrent_commands_are_rejected() {
    let (_, mut port) = open(Tis, Defect::None);
    for bytes in [0, 9, 3969] {
        let refused = port.send(START, &std::vec![0; bytes]);
        assert_eq!(refused, Err(TpmFault::BadCommand { bytes }));
    }
    port.send(START, &command(12)).unwrap();
    assert_eq!(port.send(START, &command(12)), Err(TpmFault::Busy));
}

#[test]
fn an_idle_poll_accesses_no_register() {
    let (model, mut port) = open(Tis, Defect::NeverResponds);
    let take_accesses = || std::mem::take(&mut model.state().accesses);
    take_accesses();
    assert!(port.poll(START, &mut [0; 64]).is_none());
    assert_eq!((take_accesses(), port.next_deadline(START)), (0, None));
    port.send(START, &command(12)).unwrap();
    let mut now = START;
    while port.poll(now, &mut [0; 64]).is_none() && now < START + Duration::from_millis(100) {
        now = port.next_deadline(now).unwrap();
        model.state().now = now;
    }
    take_accesses();
    // While waiting for the response, an early poll does not access the device.
    assert!(port.poll(now, &mut [0; 64]).is_none());
    assert!(take_accesses() <= 2);
    assert!(port.poll(now, &mut [0; 64]).is_none());
    assert_eq!(take_accesses(), 0);
}

#[test]
fn a_crb_works_at_another_address() {
    let (model, _) = open(Crb, Defect::Buffers(0xfe00_8080, 0xf80));
    let mut table = table(Crb);
    table.control_address = 0xfe00_8040;
    let device = crate::open(&table, &|address, _| {
        assert_eq!(address, 0xfe00_8000);
        Some(Box::new(model.clone()))
    });
    let mut port = device.unwrap().into_port();
    let response = run(&mut *port, &model, START, &command(40)).result;
    assert_eq!(response, Ok(echo_response(&command(40))));
}

#[test]
fn an_absent_or_unsupported_device_is_not_opened() {
    let error = |table| {
        crate::open(&table, &|_, _| {
            Some(Box::new(open(Tis, Defect::Vanishes(0)).0))
        })
        .err()
        .unwrap()
    };
    for interface in [Tis, Crb] {
        assert!(error(table(interface)).contains("do not respond"));
    }
    let mut table = table(Crb);
    for elsewhere in [REGISTERS_ADDRESS, 0xfed4_1040, 0xbd00_0000, u64::MAX] {
        table.control_address = elsewhere;
        assert!(error(table).contains("do not respond"));
    }
    table.control_address = 0;
    assert!(error(table).contains("cannot be mapped"));
    table.interface = Err(UnsupportedStartMethod(2));
    assert!(error(table).contains("ACPI start method"));
}
