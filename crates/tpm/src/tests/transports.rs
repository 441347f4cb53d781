//! Each defect of a device leads to the expected fault.

use super::crb_model::{self, CrbModel};
use super::tis_model::{self, TisModel};
use super::{Model, command, echo, run};
use crate::crb::Crb;
use crate::tis::Tis;
use crate::transport::TransportPort;
use crate::{REGISTERS_ADDRESS, REGISTERS_BYTES, open};
use rayos_base::pause::Pause;
use rayos_base::registers::Registers;
use rayos_base::time::{Duration, Instant};
use rayos_base::tpm::{TpmFault, TpmInterface, TpmPort, TpmTable, UnsupportedStartMethod};

const START: Instant = Instant::from_nanos(1_000_000_000);
/// Time limit for a test command. It exceeds the timeouts of all phases of a short command.
const TIMEOUT: Duration = Duration::from_millis(8_000);

fn tis() -> (TisModel, TransportPort<Tis<TisModel>>) {
    let model = TisModel::new(tis_model::Defect::None, 1);
    let port = Tis::open(model.clone()).unwrap();
    (model, port)
}

fn crb() -> (CrbModel, TransportPort<Crb<CrbModel>>) {
    let model = CrbModel::new(crb_model::Defect::None, 1);
    let port = Crb::open(model.clone()).unwrap();
    (model, port)
}

#[test]
fn commands_and_responses_of_every_length_arrive_intact() {
    let ((tis_model, mut tis), (crb_model, mut crb)) = (tis(), crb());
    for bytes in (10..140).chain([1000, 1900]) {
        let command = command(bytes);
        let response = run(&mut tis, &tis_model, START, &command).result;
        assert_eq!(response, Ok(echo(&command)), "{bytes}");
        assert!(tis_model.is_released());
        let response = run(&mut crb, &crb_model, START, &command).result;
        assert_eq!(response, Ok(echo(&command)), "{bytes}");
        assert!(crb_model.is_released());
    }
    assert_eq!((tis.info().vendor_id, tis.info().device_id), (0x1014, 1));
    assert_eq!((crb.info().vendor_id, crb.info().revision), (0x1014, 0x11));
}

#[test]
fn a_command_times_out_later_by_the_length_of_a_pause() {
    let model = TisModel::new(tis_model::Defect::NeverResponds, 1);
    let mut port = Tis::open(model.clone()).unwrap();
    let usual = run(&mut port, &model, START, &command(20)).took;
    let (mut now, length) = (START + usual, Duration::from_secs(60));
    let (start, mut pause_at) = (now, Some(now + Duration::from_secs(1)));
    port.send(now, &command(20)).unwrap();
    while port.poll(now, &mut [0; 64]).is_none() {
        now = port.next_deadline(now).unwrap();
        if pause_at.take_if(|at| now >= *at).is_some() {
            now = now + length;
            let noticed_at = now;
            port.on_pause(Pause { length, noticed_at });
        }
        model.set_now(now);
    }
    assert_eq!(
        now.since(start).as_millis(),
        usual.saturating_add(length).as_millis()
    );
}

#[test]
fn a_tis_fault_is_reported_and_the_next_command_succeeds() {
    use tis_model::Defect;
    let waiting = |waited_for| TpmFault::TimedOut { waited_for };
    let not_ready = |waited_for| TpmFault::NotReady { waited_for };
    let nonsense = |name, value| TpmFault::InvalidValue { name, value };
    let length = "the answer's length";
    let cases = [
        (Defect::NoLocality, not_ready("locality")),
        (Defect::NeverReady, not_ready("readiness")),
        (Defect::ZeroBurst, waiting("room for a command")),
        (
            Defect::NeverExpects,
            nonsense("expect before the last byte", 0x80),
        ),
        (
            Defect::AlwaysExpects,
            nonsense("expect behind the last byte", 0x88),
        ),
        (Defect::NeverResponds, waiting("answer")),
        (Defect::Aborts, TpmFault::Aborted),
        (Defect::Short(9), TpmFault::TooShort { bytes: 25 }),
        (
            Defect::Declares(u32::MAX),
            TpmFault::TooLong { bytes: 0xffff_ffff },
        ),
        (Defect::Declares(5000), TpmFault::TooLong { bytes: 5000 }),
        (Defect::Declares(9), nonsense(length, 9)),
        (Defect::Declares(0), nonsense(length, 0)),
        (Defect::Declares(60), TpmFault::TooShort { bytes: 50 }),
        (Defect::Declares(49), TpmFault::TooLong { bytes: 50 }),
        (Defect::HasMore, TpmFault::TooLong { bytes: 51 }),
        (Defect::NeverValid, waiting("room for a command")),
    ];
    for (defect, fault) in cases {
        let (model, mut port) = tis();
        model.set_defect(defect);
        let faulty = run(&mut port, &model, START, &command(40));
        assert_eq!(faulty.result, Err(fault), "{defect:?}");
        assert!(faulty.took <= TIMEOUT && model.is_released(), "{defect:?}");
        model.set_defect(Defect::None);
        let healthy = run(&mut port, &model, START + TIMEOUT, &command(40));
        assert_eq!(healthy.result, Ok(echo(&command(40))), "{defect:?}");
        assert_eq!(port.info().faults, 1);
    }
}

#[test]
fn a_truncated_response_is_requested_again() {
    let (model, mut port) = tis();
    model.set_defect(tis_model::Defect::Short(1));
    let response = run(&mut port, &model, START, &command(40)).result;
    assert_eq!(response, Ok(echo(&command(40))));
}

#[test]
fn a_crb_fault_is_reported_and_the_next_command_succeeds() {
    use crb_model::Defect;
    let end = REGISTERS_ADDRESS + REGISTERS_BYTES as u64;
    let nonsense = |name, value| TpmFault::InvalidValue { name, value };
    let buffer = |address| nonsense("the address of a buffer", address);
    let response = TpmFault::TimedOut {
        waited_for: "answer",
    };
    let not_ready = |waited_for| TpmFault::NotReady { waited_for };
    let length = "the answer's length";
    let cases = [
        (Defect::NoLocality, not_ready("locality")),
        (Defect::NeverReady, not_ready("readiness")),
        (Defect::Broken, nonsense("the device's status", 1)),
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
        (Defect::Buffers(end - 45, 45), nonsense(length, 0)),
        (
            Defect::Declares(u32::MAX),
            TpmFault::TooLong { bytes: 0xffff_ffff },
        ),
        (Defect::Declares(3969), TpmFault::TooLong { bytes: 3969 }),
        (Defect::Declares(9), nonsense(length, 9)),
    ];
    for (defect, fault) in cases {
        let (model, mut port) = crb();
        model.set_defect(defect);
        let faulty = run(&mut port, &model, START, &command(40));
        assert_eq!(faulty.result, Err(fault), "{defect:?}");
        assert!(faulty.took <= TIMEOUT && model.is_released(), "{defect:?}");
        model.set_defect(Defect::None);
        let healthy = run(&mut port, &model, START + TIMEOUT, &command(40));
        assert_eq!(healthy.result, Ok(echo(&command(40))), "{defect:?}");
    }
}

#[test]
fn a_crb_that_never_goes_idle_still_delivers_its_response() {
    let (model, mut port) = crb();
    model.set_defect(crb_model::Defect::NeverIdle);
    let response = run(&mut port, &model, START, &command(40)).result;
    assert_eq!(response, Ok(echo(&command(40))));
}

#[test]
fn device_removal_is_detected_in_every_phase() {
    let is_possible = |result: &Result<_, TpmFault>| match result {
        Ok(response) => *response == echo(&command(40)),
        Err(fault) => *fault != TpmFault::Busy,
    };
    for after in 2..200 {
        let ((tis_model, mut tis), (crb_model, mut crb)) = (tis(), crb());
        tis_model.set_defect(tis_model::Defect::Vanishes(after));
        crb_model.set_defect(crb_model::Defect::Vanishes(after));
        // Two commands take more than 200 register accesses, so the device is gone by the third.
        for is_last in [false, false, true] {
            for response in [
                run(&mut tis, &tis_model, START, &command(40)).result,
                run(&mut crb, &crb_model, START, &command(40)).result,
            ] {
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
    let (model, mut port) = tis();
    model.set_defect(tis_model::Defect::ZeroBurst);
    for _ in 0..20 {
        assert!(run(&mut port, &model, START, &command(12)).result.is_err());
    }
    model.set_defect(tis_model::Defect::None);
    assert!(run(&mut port, &model, START, &command(12)).result.is_ok());
}

#[test]
fn invalid_and_concurrent_commands_are_rejected() {
    let (_, mut port) = tis();
    for bytes in [0, 9, 3969] {
        let refused = port.send(START, &std::vec![0; bytes]);
        assert_eq!(refused, Err(TpmFault::BadCommand { bytes }));
    }
    port.send(START, &command(12)).unwrap();
    assert_eq!(port.send(START, &command(12)), Err(TpmFault::Busy));
    let refused = crb().1.send(START, &[]);
    assert_eq!(refused, Err(TpmFault::BadCommand { bytes: 0 }));
}

#[test]
fn an_idle_poll_accesses_no_register() {
    use super::Model;
    let (model, mut port) = tis();
    model.take_accesses();
    assert!(port.poll(START, &mut [0; 64]).is_none());
    assert_eq!(
        (model.take_accesses(), port.next_deadline(START)),
        (0, None)
    );
    model.set_defect(tis_model::Defect::NeverResponds);
    port.send(START, &command(12)).unwrap();
    let mut now = START;
    while port.poll(now, &mut [0; 64]).is_none() && now < START + Duration::from_millis(100) {
        now = port.next_deadline(now).unwrap();
        model.set_now(now);
    }
    model.take_accesses();
    // While waiting for the response, an early poll does not access the device.
    assert!(port.poll(now, &mut [0; 64]).is_none());
    assert!(model.take_accesses() <= 2);
    assert!(port.poll(now, &mut [0; 64]).is_none());
    assert_eq!(model.take_accesses(), 0);
}

#[test]
fn an_absent_device_is_not_opened() {
    let model = TisModel::new(tis_model::Defect::Vanishes(0), 1);
    assert!(Tis::open(model).is_none());
    let model = CrbModel::new(crb_model::Defect::Vanishes(0), 1);
    assert!(Crb::open(model).is_none());
}

/// Every register reads as 1, which both interfaces accept as a present TPM.
struct Ones;

impl Registers for Ones {
    fn bytes(&self) -> usize {
        0x5000
    }

    fn read_u8(&self, _: usize) -> u8 {
        1
    }

    fn read_u16(&self, _: usize) -> u16 {
        1
    }

    fn read_u32(&self, _: usize) -> u32 {
        1
    }

    fn write_u8(&self, _: usize, _: u8) {}

    fn write_u16(&self, _: usize, _: u16) {}

    fn write_u32(&self, _: usize, _: u32) {}
}

fn opened(
    interface: Result<TpmInterface, UnsupportedStartMethod>,
    control_address: u64,
) -> &'static str {
    let table = TpmTable {
        interface,
        control_address,
        log: None,
    };
    open(Ones, &table).map_or_else(|reason| reason, |port| port.info().interface)
}

#[test]
fn a_crb_at_a_non_standard_address_is_rejected() {
    let usual = REGISTERS_ADDRESS + 0x40;
    assert_eq!(opened(Ok(TpmInterface::Crb), usual), "crb");
    for elsewhere in [0, REGISTERS_ADDRESS, usual + 0x1000, 0xbd00_0000, u64::MAX] {
        let reason = opened(Ok(TpmInterface::Crb), elsewhere);
        assert!(reason.contains("non-standard address"), "{elsewhere:#x}");
    }
}

#[test]
fn tis_has_a_fixed_address_and_other_start_methods_are_rejected() {
    assert_eq!(opened(Ok(TpmInterface::Tis), 0), "tis");
    let reason = opened(Err(UnsupportedStartMethod(2)), REGISTERS_ADDRESS + 0x40);
    assert!(reason.contains("ACPI start method"), "{reason}");
}
