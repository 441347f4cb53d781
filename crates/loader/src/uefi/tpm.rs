//! Measured boot, through the firmware (TCG EFI Protocol Specification 1.0).
//!
//! A failure only causes a warning: the missing event or log then shows in an attestation.

use crate::{config_table, find_map, open, print, runtime_services};
use rayos_boot::handover::{FinalEvents, UefiHandover};
use uefi::proto::tcg::v2::{HashLogExtendEventFlags, PcrEventInputs, Tcg};
use uefi::proto::tcg::{EventType, PcrIndex};
use uefi::{Guid, Status, guid};
use uefi_raw::protocol::tcg::v2::{Tcg2EventLogFormat, Tcg2Protocol};

const FINAL_EVENTS_TABLE: Guid = guid!("1e2ed096-30e2-4254-bd89-863bbef82325");

pub fn measure_kernel(kernel: &[u8]) {
    let Some(mut tcg) = find_map::<Tcg, _>(open::<Tcg>) else {
        return;
    };
    let result = PcrEventInputs::new_in_buffer(
        &mut [0; 64],
        PcrIndex(8),
        EventType::IPL,
        b"rayos kernel-file",
    )
    .map_err(|it| it.to_err_without_payload())
    .and_then(|event| tcg.hash_log_extend_event(HashLogExtendEventFlags::empty(), kernel, event));
    if let Err(error) = result {
        print(format_args!(
            "the firmware did not measure the kernel: {}",
            error.status()
        ));
    }
}

/// The settings and the event log. The log is still in the firmware's memory, and must be copied at once.
pub fn handover(config: &[u8], is_config_signed: bool) -> UefiHandover<'_> {
    let log = find_map::<Tcg, _>(open::<Tcg>).map(|mut tcg| event_log(&mut tcg));
    if log == Some(None) {
        print(format_args!("the firmware has no log of what it measured"));
    }
    let (log, is_log_full) = log.flatten().unwrap_or_default();
    let final_events = config_table(FINAL_EVENTS_TABLE).map(|address| FinalEvents {
        address,
        // SAFETY: the table begins with a version and `NumberOfEvents`.
        known: unsafe { (address as *const u64).add(1).read_unaligned() },
    });
    UefiHandover {
        config,
        is_config_signed,
        log,
        is_log_full,
        final_events,
        runtime_services: runtime_services(),
    }
}

/// The log's bytes, and whether it is truncated. `uefi` gives only the events, so the start needs a raw call.
fn event_log<'a>(tcg: &mut Tcg) -> Option<(&'a [u8], bool)> {
    let raw = core::ptr::from_mut(tcg).cast::<Tcg2Protocol>();
    let mut start = 0;
    let mut is_truncated = false.into();
    // SAFETY: `Tcg` is a transparent wrapper of the protocol.
    let status = unsafe {
        ((*raw).get_event_log)(
            raw,
            Tcg2EventLogFormat::TCG_2,
            &mut start,
            &mut 0,
            &mut is_truncated,
        )
    };
    if status != Status::SUCCESS || start == 0 {
        return None;
    }

    let end = tcg
        .get_event_log_v2()
        .ok()?
        .iter()
        .last()?
        .event_data()
        .as_ptr_range()
        .end;
    let length = (end as usize).checked_sub(start as usize)?;
    // SAFETY: the events follow each other from `start` on.
    Some((
        unsafe { core::slice::from_raw_parts(start as *const u8, length) },
        is_truncated.into(),
    ))
}
