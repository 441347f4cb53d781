//! With `safe=1`, a machine works on one core without device interrupts.

use std::time::Duration;

use anyhow::{Result, ensure};
use rayos_tests::lab::{blank_image, guest::Guest};
use rayos_tests::{form, report};
use serde_json::json;
use xtask::qemu::devices::{Device, HardwareModel};
use xtask::qemu::{Boot, ExitKind, QemuConfig};
use xtask::workspace::TempDir;

use crate::drivers::hardware::cards_of_every_qemu;

/// Checks a machine with these models of disk and network card, or with virtio.
fn works(models: &Option<(HardwareModel, HardwareModel)>) -> Result<()> {
    let scratch = TempDir::new()?;
    let mut disk = Device::disk(blank_image(&scratch, 64)?);
    let mut card = Device::user_network();
    if let Some(models) = models {
        disk = disk.with_model(models.0);
        card = card.with_model(models.1);
    }
    let config = QemuConfig::new(Boot::Pvh).setting("safe=1");
    let mut guest = Guest::boot_plain(&config.with_device(disk).with_device(card))?;
    ensure!(guest.run("cpu")?.number("processor", "cores_online")? == 1);
    report::wait_for_lease(&mut guest.session)?;
    guest.format_first_disk()?;
    guest.run("put note.txt written without interrupts")?;
    guest.expect_output("cat note.txt", "written without interrupts")?;
    let mut sources = guest.run("irq")?.text_column("interrupts", "source")?;
    sources.sort();
    ensure!(
        sources == ["reschedule", "timer", "tlb flush"],
        "{sources:?}"
    );
    guest.qmp().execute("system_powerdown", json!({}))?;
    ensure!(guest.session.wait_for_exit(Duration::from_secs(60))?.exit == ExitKind::Success);
    Ok(())
}

#[test]
fn shell_disk_network_and_power_button_work_by_polling() {
    let cards = cards_of_every_qemu();
    let pairs = HardwareModel::DISKS.into_iter().cycle().zip(cards);
    let short = vec![None, Some((HardwareModel::USB, HardwareModel::E1000E))];
    let cases = form::select_cases(short, || pairs.map(Some).chain([None]).collect());
    form::check_each(&cases, works);
}

mod needs_igb {
    use xtask::suite::prerequisite::IGB;

    use super::*;

    #[test]
    #[ignore = "other cards cover polling in the short run"]
    fn the_card_works_by_polling() -> Result<()> {
        IGB.require()?;
        works(&Some((HardwareModel::SATA, HardwareModel::IGB)))
    }
}
