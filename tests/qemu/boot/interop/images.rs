//! The disk images boot as they would from a stick: screen and keyboard, serial line, and an edited `rayos.cfg`.
//!
//! The short form tests the corner cases of the BIOS image, because the lab's PCs boot the UEFI image from a stick.
//! `--long` tests every combination.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use rayos_tests::boot_partition;
use rayos_tests::{form, screen};
use xtask::deadline::Deadline;
use xtask::image::{BootFiles, Firmware};
use xtask::kernel::{self, BuildProfile};
use xtask::qemu::{Boot, BootMedium, BootSource, ExitKind, Machine, QemuConfig};
use xtask::session::{PROMPT, SerialLine, Session, Terminal};
use xtask::workspace::TempDir;

/// Time allowed for a boot. It is enough to emulate the firmware and the kernel while other tests run.
const BOOT_WITHIN: Duration = Duration::from_secs(180);
const SCREEN_WITHIN: Duration = Duration::from_secs(60);
const END_WITHIN: Duration = Duration::from_secs(60);

const MEMORY_MIB: [u32; 2] = [form::TIGHT_MEMORY_MIB, 6 * 1024];
const CORES: [u32; 2] = [1, 8];
const PROCESSORS: [&str; 3] = ["Nehalem", "EPYC", "max"];

fn stick(boot: Boot, memory_mib: u32, cores: u32, processor: &str) -> QemuConfig {
    QemuConfig::new(boot)
        .medium(BootMedium::UsbStorage)
        .memory_mib(form::boot_memory_mib(boot, memory_mib))
        .cores(cores)
        .processor(processor)
}

fn name(config: &QemuConfig) -> String {
    format!(
        "{:?}-{:?}-{}mib-{}cores-{}",
        config.boot, config.medium, config.memory_mib, config.cores, config.processor
    )
}

/// Boots the machine, runs the same command over the serial line and on the screen console, and powers off.
fn serves_both_shells(config: &QemuConfig) -> anyhow::Result<()> {
    let name = name(config);
    let mut session = Session::boot_within(config, BOOT_WITHIN)?;
    let answer = session.run("version")?;
    ensure!(answer.ok, "version failed: {}", answer.output);
    let line = answer
        .output
        .lines()
        .map(str::trim_end)
        .find(|line| !line.trim().is_empty());
    let line = line.context("version says nothing")?.to_string();

    let status = session.run("status all")?;
    let online = status
        .output
        .lines()
        .find_map(|line| line.strip_prefix("cores online"));
    let cores = config.cores.to_string();
    ensure!(
        online.map(str::trim) == Some(&cores),
        "not every core is online: {}",
        status.output
    );
    let disks = session.run("disk list")?.output;
    ensure!(disks.contains("disk0"), "the boot disk is missing: {disks}");

    let machine = session.machine().context("the session has no machine")?;
    screen::wait_for_text(
        machine,
        &[PROMPT.trim_end()],
        &format!("{name}-prompt"),
        SCREEN_WITHIN,
    )?;
    screen::type_line(machine, "version")?;
    let typed = format!("{PROMPT}version");
    screen::wait_for_text(
        machine,
        &[&typed, &line],
        &format!("{name}-typed"),
        SCREEN_WITHIN,
    )?;

    ensure!(session.run("poweroff")?.ok, "poweroff failed");
    let ending = session.wait_for_exit(END_WITHIN)?;
    ensure!(
        ending.exit == ExitKind::Success,
        "the machine ended with {ending:?}"
    );
    Ok(())
}

/// Runs `serves_both_shells` on every machine configuration, and reports all that fail.
fn all_serve_both_shells(configs: &[QemuConfig]) {
    form::check_each(configs, serves_both_shells);
}

fn every_combination(boot: Boot, medium: BootMedium) {
    let mut configs = Vec::new();
    for memory_mib in MEMORY_MIB {
        for cores in CORES {
            for processor in PROCESSORS {
                configs.push(stick(boot, memory_mib, cores, processor).medium(medium));
            }
        }
    }
    all_serve_both_shells(&configs);
}

#[test]
fn the_bios_image_boots_from_a_stick_in_little_and_in_much_memory() {
    all_serve_both_shells(&[
        stick(Boot::Bios, form::TIGHT_MEMORY_MIB, 8, "Nehalem"),
        stick(Boot::Bios, 6 * 1024, 1, "EPYC"),
    ]);
}

#[test]
#[ignore = "it boots twelve machines"]
fn the_bios_image_boots_from_a_stick_in_every_combination() {
    every_combination(Boot::Bios, BootMedium::UsbStorage);
}

#[test]
#[ignore = "it boots twelve machines"]
fn the_uefi_image_boots_from_a_stick_in_every_combination() {
    every_combination(Boot::Uefi, BootMedium::UsbStorage);
}

#[test]
#[ignore = "it boots twelve machines"]
fn the_bios_image_boots_from_a_disk_in_every_combination() {
    every_combination(Boot::Bios, BootMedium::Ide);
}

#[test]
#[ignore = "it boots twelve machines"]
fn the_uefi_image_boots_from_a_disk_in_every_combination() {
    every_combination(Boot::Uefi, BootMedium::Ide);
}

/// A private, modified copy of a boot image.
struct EditedImage {
    firmware: Firmware,
    image: PathBuf,
    _scratch: TempDir,
}

impl EditedImage {
    /// Builds an image with these settings, then applies `change`.
    fn new(
        firmware: Firmware,
        settings: &str,
        change: impl FnOnce(&Path, Firmware) -> anyhow::Result<()>,
    ) -> anyhow::Result<EditedImage> {
        let scratch = TempDir::new()?;
        let files = BootFiles::new(&kernel::ensure_built(BuildProfile::Release)?, settings)?;
        let image = files.write_disk(firmware, scratch.path())?;
        change(&image, firmware)?;
        Ok(EditedImage {
            firmware,
            image,
            _scratch: scratch,
        })
    }

    fn boot(&self) -> anyhow::Result<SerialLine> {
        let boot = if self.firmware == Firmware::Bios {
            Boot::Bios
        } else {
            Boot::Uefi
        };
        let payload = BootSource::Image(self.image.clone());
        let machine = Machine::start(
            &QemuConfig::new(boot),
            &payload,
            Deadline::after(BOOT_WITHIN),
        )?;
        SerialLine::from_machine(machine)
    }

    /// Checks that `shell=framed` took effect.
    fn has_framed_shell(&self) -> anyhow::Result<()> {
        let mut session = Session::from_line(self.boot()?);
        session.wait_until_ready(BOOT_WITHIN)?;
        ensure!(session.run("version")?.ok, "version failed");
        Ok(())
    }

    /// Checks that the kernel reports the missing configuration and uses its defaults.
    fn reports_missing_config(&self) -> anyhow::Result<()> {
        let mut terminal = Terminal::from_line(self.boot()?);
        terminal.expect(PROMPT, BOOT_WITHIN)?;
        terminal.send(b"status all | match rayos.cfg\r", END_WITHIN)?;
        terminal.expect("not found; using the defaults", END_WITHIN)?;
        Ok(())
    }
}

const BOTH: [Firmware; 2] = [Firmware::Bios, Firmware::Uefi];

#[test]
fn a_config_that_an_editor_has_replaced_is_in_force() {
    for firmware in form::select_cases(vec![Firmware::Uefi], || BOTH.to_vec()) {
        let replace = |image: &Path, firmware| {
            boot_partition::replace_config(
                image,
                firmware,
                "\u{feff}shell=framed\r\n\r\n# mine\r\n",
            )
        };
        EditedImage::new(firmware, "", replace)
            .unwrap()
            .has_framed_shell()
            .unwrap();
    }
}

#[test]
fn fsck_accepts_the_boot_partition() {
    for firmware in BOTH {
        EditedImage::new(firmware, "", boot_partition::fsck).unwrap();
    }
}

#[test]
fn a_missing_config_is_reported_and_boot_continues() {
    for firmware in form::select_cases(vec![Firmware::Bios], || BOTH.to_vec()) {
        let edited = EditedImage::new(firmware, "shell=framed", boot_partition::delete_config);
        edited.unwrap().reports_missing_config().unwrap();
    }
}

#[test]
#[ignore = "the missing configuration is the short form"]
fn an_empty_config_counts_as_missing() {
    for firmware in BOTH {
        let empty = |image: &Path, firmware| boot_partition::replace_config(image, firmware, "");
        let edited = EditedImage::new(firmware, "shell=framed", empty);
        edited.unwrap().reports_missing_config().unwrap();
    }
}
