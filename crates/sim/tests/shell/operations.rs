//! Asynchronous commands: waiting, cancellation and timeouts.

use rayos_base::disk::SECTOR_BYTES;
use rayos_base::time::Duration;
use rayos_kernel::storage::limits::DISK_COMMANDS_MAX;
use rayos_sim::DiskMode;

use super::interactive::{Rig, SCREEN, SERIAL};

/// A delay that is longer than any operation may take.
const LATE: Duration = Duration::from_secs(40);

impl Rig {
    fn set_mode(&mut self, mode: DiskMode) {
        self.world.machine(0).disks[0].set_mode(mode);
    }

    /// The last line before the prompt.
    fn answer(&self, console: usize) -> String {
        let text = self.text(console);
        let text = text.strip_suffix("\nrayos>").expect("a prompt");
        text.lines().last().unwrap().to_string()
    }
}

#[test]
fn the_answer_of_an_operation_comes_when_it_has_ended() {
    let mut rig = Rig::new("");
    rig.world.machine(0).disks[0].sectors_mut()[SECTOR_BYTES..][..5].copy_from_slice(b"there");
    rig.type_at(SERIAL, "disk read disk0 1 | match there; echo next\r");
    let text = rig.text(SERIAL);
    assert!(text.contains("there..........."), "{text}");
    assert_eq!(rig.answer(SERIAL), "next");
}

#[test]
fn a_write_is_durable_only_after_a_flush() {
    let mut rig = Rig::new("");
    rig.type_at(SERIAL, "disk write disk0 3 kept --force\r");
    assert_eq!(
        rig.world.machine(0).disks[0].durable_contents()[3 * SECTOR_BYTES..][..4],
        [0; 4]
    );
    rig.type_at(SERIAL, "disk flush disk0\r");
    assert_eq!(rig.answer(SERIAL), "flushed the write cache of disk0");
    assert_eq!(
        rig.world.machine(0).disks[0].durable_contents()[3 * SECTOR_BYTES..][..4],
        *b"kept"
    );
}

#[test]
fn a_failed_operation_is_reported_and_the_line_continues() {
    let mut rig = Rig::new("");
    rig.set_mode(DiskMode::Failing);
    rig.type_at(SERIAL, "disk flush disk0; echo next\r");
    let text = rig.text(SERIAL);
    assert!(text.contains("error: disk0: the disk failed at sector 0\nnext"));
}

#[test]
fn ctrl_c_ends_the_wait_and_a_late_result_is_ignored() {
    let mut rig = Rig::new("");
    rig.set_mode(DiskMode::Silent);
    rig.type_at(SERIAL, "disk read disk0 1; echo never\r");
    assert!(!rig.is_at_prompt(SERIAL));
    rig.type_at(SERIAL, "\x03");
    assert_eq!(rig.answer(SERIAL), "^C");
    rig.set_mode(DiskMode::Healthy);
    rig.run(Duration::from_secs(1));
    assert_eq!(rig.answer(SERIAL), "^C");
    rig.type_at(SERIAL, "disk flush disk0\r");
    assert_eq!(rig.answer(SERIAL), "flushed the write cache of disk0");
}

#[test]
fn an_operation_without_an_answer_ends_by_its_deadline() {
    let mut rig = Rig::new("");
    rig.set_mode(DiskMode::Silent);
    rig.type_at(SERIAL, "disk read disk0 1\r");
    rig.run(LATE);
    let text = rig.text(SERIAL);
    assert!(text.contains("\nerror: timed out after 30"), "{text}");
    assert!(rig.answer(SERIAL).contains("health: disk-stall of disk0"));
}

#[test]
fn two_sessions_wait_for_an_operation_each() {
    let mut rig = Rig::new("");
    rig.type_at(SERIAL, "disk write disk0 1 serial --force\r");
    rig.type_at(SERIAL, "disk write disk0 2 screen --force\r");
    rig.set_mode(DiskMode::Silent);
    rig.type_at(SERIAL, "disk read disk0 1 | match serial\r");
    rig.type_at(SCREEN, "disk read disk0 2 | match screen\r");
    assert!(!rig.is_at_prompt(SERIAL) && !rig.is_at_prompt(SCREEN));
    rig.set_mode(DiskMode::Healthy);
    rig.run(Duration::from_millis(10));
    assert!(rig.answer(SERIAL).ends_with("serial.........."));
    assert!(rig.answer(SCREEN).ends_with("screen.........."));
}

#[test]
fn pending_commands_on_a_hung_disk_are_limited() {
    let mut rig = Rig::new("");
    rig.set_mode(DiskMode::Silent);
    for _ in 0..DISK_COMMANDS_MAX {
        rig.type_at(SERIAL, "disk read disk0 1\r");
        rig.type_at(SERIAL, "\x03");
    }
    rig.type_at(SERIAL, "disk read disk0 1\r");
    assert_eq!(
        rig.answer(SERIAL),
        "error: too many disk commands are running; try again later"
    );
    rig.set_mode(DiskMode::Healthy);
    rig.run(Duration::from_millis(10));
    rig.type_at(SERIAL, "disk flush disk0\r");
    assert_eq!(rig.answer(SERIAL), "flushed the write cache of disk0");
}
