//! Starts the devices and reads the disks, before any subsystem exists.
//!
//! Limits: `TIMEOUT` for all disks together.

use super::settings::to_settings;
use super::volume;
use crate::sched;
use crate::subsystem::Machine;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::disk::{DiskOperation, DiskRequest, SECTOR_BYTES};
use rayos_base::limits::DISKS_MAX;
use rayos_base::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(10);
/// The longest wait between polls. An interrupt ends the wait sooner.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Reads the `key=value` settings from the first disk labelled `cidata`.
pub(crate) fn read_cloud_settings(machine: &mut dyn Machine) -> Result<Vec<String>, &'static str> {
    // This loop ends, because device start-up has its own timeout.
    while !machine.are_devices_started() {
        poll(machine);
    }

    let until = machine.now() + TIMEOUT;
    let mut buffer = machine.take_buffer(SECTOR_BYTES);
    for index in 0..DISKS_MAX {
        let Some(sectors) = machine.disk(index).map(|disk| disk.info().sectors) else {
            continue;
        };
        let found = volume::read_files(sectors, &mut |sector| {
            let disk = machine.disk(index)?;
            let request = DiskRequest {
                tag: u64::MAX,
                operation: DiskOperation::Read,
                sector,
                sectors: 1,
                data: Some(buffer.take()?).into(),
            };
            if let Err((_, request)) = disk.submit(request) {
                buffer = request.data.into_single();
                return None;
            }
            disk.kick();

            while machine.now() < until {
                poll(machine);
                if let Some(done) = machine.disk(index)?.completed() {
                    buffer = done.request.data.into_single();
                    done.result.ok()?;
                    return buffer.as_ref()?.bytes().first_chunk().copied();
                }
            }
            // Timed out. If the read completes later, the storage subsystem ignores its unknown tag.
            None
        });
        if let Some(files) = found {
            return to_settings(&files?);
        }
    }

    match buffer {
        Some(_) => Err("no disk has the label cidata; attach it as a disk, not as a CD-ROM"),
        None => Err("a disk does not answer"),
    }
}

fn poll(machine: &mut dyn Machine) {
    if !machine.prepare_sleep(machine.now()) {
        sched::park_until(machine.now() + POLL_INTERVAL);
    }
    machine.poll_devices(machine.now());
}
