//! `boot set` on a disk that is sealed to the TPM.

use super::*;
use rayos_block::{image::FormatImage, region::DiskRegion};
use rayos_boot::{Firmware, LoadError, SettingsState, load_settings};
use rayos_fat::files::EmptyFatImage;
use rayos_sim::SimDisk;

/// The part of a firmware that `load_settings` uses.
impl Firmware for Node {
    fn allocate(&mut self, bytes: usize) -> Result<&'static mut [u8], LoadError> {
        Ok(vec![0; bytes].leak())
    }

    fn read_file(&mut self, name: &'static str) -> Result<&'static [u8], LoadError> {
        Err(LoadError::NotFound(name))
    }

    fn sector_bytes(&self) -> Option<u64> {
        Some(512)
    }

    fn read_disk(&mut self, offset: u64, buffer: &mut [u8]) -> Result<(), LoadError> {
        let disk = self.0.machine(0).disks[0].durable_contents();
        buffer.copy_from_slice(&disk[offset as usize..][..buffer.len()]);
        Ok(())
    }

    fn write_disk(&mut self, offset: u64, bytes: &[u8]) -> Result<(), LoadError> {
        self.0.machine(0).disks[0].tamper(offset / 512, |sector| {
            sector[offset as usize % 512..][..bytes.len()].copy_from_slice(bytes);
        });
        Ok(())
    }

    fn print(&mut self, _: std::fmt::Arguments<'_>) {}
}

/// Boots with a stick for BIOS whose boot partition is empty.
fn with_stick() -> Node {
    let mut node = Node::new("", true, &[160, 9]);
    let region = DiskRegion {
        disk: 1,
        first: 2,
        sectors: 0x4000,
    };
    let stick = node.0.machine(0).disks[1].sectors_mut();
    stick[450..459].copy_from_slice(&[0x20, 0, 0, 0, 1, 0, 0, 0, 1]);
    stick[466..476].copy_from_slice(&[0x0c, 0, 0, 0, 2, 0, 0, 0, 0, 0x40]);
    EmptyFatImage::new(&region, 1, 7)
        .next(&mut stick[1024..])
        .unwrap();
    node
}

fn installed() -> Node {
    let mut node = with_stick();
    node.encrypt("install disk0");
    node
}

/// Cuts the power, boots from the disk, and returns the settings that its loader chose.
fn boot(node: &mut Node) -> String {
    node.0.crash(0);
    let text = load_settings(node, &[]).map(|it| String::from_utf8_lossy(it).into_owned());
    node.0.machine(0).settings.ramdisk = text.clone();
    node.0.restart(0);
    node.wait(1);
    text.unwrap_or_default()
}

fn boot_and_confirm(node: &mut Node) {
    boot(node);
    node.wait(21);
}

#[test]
fn new_settings_open_the_disk_and_lock_the_old_ones_out() {
    let mut node = installed();
    node.0.exec_ok(
        0,
        "boot set keymap=fr token=hush-token store-password=hush-store",
    );
    node.0.exec_ok(0, "boot set keymap=de name=attic");
    node.0.exec_ok(0, "boot unset name");
    node.expect("boot status", "token=(hidden)");
    for command in [
        "boot status",
        "history",
        "audit tail --count 30",
        "log debug",
    ] {
        assert!(!node.0.exec_ok(0, command).contains("hush"), "{command}");
    }
    // A boot from the stick must keep the new seal.
    node.reboot(|_| {});
    node.expect("status all", "wait for a reboot");
    boot_and_confirm(&mut node);
    assert_eq!(
        boot(&mut node),
        "# boot set\ntoken=hush-token\nstore-password=hush-store\nkeymap=de\n"
    );
    node.expect_open();

    node.0.machine(0).disks[0].tamper(2024, |text| text[0] ^= 1);
    assert_eq!(boot(&mut node), "");
    node.expect_locked("have changed");
    node.expect("status all", "boot settings are damaged");
    node.expect("boot set debug=1", "the disk is locked");
}

#[test]
fn settings_that_do_not_get_ready_are_rolled_back() {
    let mut node = installed();
    node.0.exec_ok(0, "boot set tpm=off");
    let tpm = node.0.machine(0).tpm.take();
    node.0.machine(0).settings.tpm = None;
    boot(&mut node);
    node.wait(135);
    assert_eq!(node.0.machine(0).power_actions.len(), 1);
    node.0.machine(0).tpm = tpm;
    node.0.machine(0).settings.tpm = Some(TpmSettings::default());
    assert_eq!(boot(&mut node), "");
    node.expect_open();
    node.expect("status all", "boot settings was rolled back");
}

#[test]
fn a_power_cut_at_any_write_leaves_settings_that_open_the_disk() {
    let mut node = installed();
    node.0.exec_ok(0, "boot set keymap=de");
    boot_and_confirm(&mut node);
    for writes in 1.. {
        node.0.exec_ok(0, &format!("boot set name=first{writes}"));
        let disk = &mut node.0.machine(0).disks[0];
        disk.cut_power_after(disk.mutation_count() + writes);
        let answer = node
            .0
            .try_exec(0, "boot set name=second", Duration::from_secs(1));
        let tried = boot(&mut node);
        node.expect_open();
        // The next power cut ends the trial.
        assert_eq!(boot(&mut node), "# boot set\nkeymap=de\n");
        node.expect_open();
        if answer.is_some_and(|it| it.has_succeeded) {
            return assert!(tried.contains("second"));
        }
    }
}

#[test]
fn settings_and_a_kernel_are_never_new_together() {
    let mut node = installed();
    node.0
        .exec_ok(0, &format!("boot set {}", update_key_setting()));
    boot(&mut node);
    node.expect("update install new", "settings are still on trial");
    node.expect("boot discard", "settings are still on trial");
    node.wait(21);
    node.0.exec_ok(0, "boot set keymap=de");
    node.expect("update install new", "wait for a reboot");
    node.0.exec_ok(0, "boot discard");
    install_update(&mut node, b"good");
    node.expect("boot set keymap=de", "an update is pending");
    load(&mut node, TrialState::Started, b"good");
    node.expect_open();
    node.expect("boot set keymap=de", "an update is pending");
}

#[test]
fn signed_settings_cannot_be_changed() {
    let mut node = Node::new("", false, &[]);
    node.reboot(|it| it.is_config_signed = true);
    node.expect("boot set keymap=de", "signed for Secure Boot");
}

#[test]
fn the_old_settings_do_not_open_the_disk_once_the_tpm_is_off() {
    let mut node = with_stick();
    let unlock = node.encrypt("install disk0");
    node.0.exec_ok(0, "boot set tpm=off");
    let tpm = node.0.machine(0).tpm.take();
    node.0.machine(0).settings.tpm = None;
    boot(&mut node);
    node.0.exec_ok(0, &unlock);
    node.wait(21);
    node.0.machine(0).tpm = tpm;
    node.0.machine(0).settings.tpm = Some(TpmSettings::default());
    node.0.machine(0).disks[0].tamper(SettingsState::SECTOR, |bytes| bytes.fill(0));
    assert_eq!(boot(&mut node), "");
    node.expect_locked("needs the recovery key");
}

#[test]
fn even_a_blank_node_cannot_set_its_membership() {
    let mut node = installed();
    for line in [
        "boot set node=5",
        "boot set founders=1",
        "boot unset cluster-key",
    ] {
        node.expect(line, "cannot be changed here");
    }
}

#[test]
fn status_warns_of_ignored_settings_unless_they_are_of_another_installation() {
    let mut node = with_stick();
    let unlock = node.encrypt("install disk0");
    let warns = |node: &mut Node| node.0.exec(0, "status all").text.contains("are ignored");
    // The magic, a byte of the GUID, the digest of `rayos.cfg`, and the whole GUID.
    for (changed, is_own) in [
        (0..1, true),
        (16..17, true),
        (63..64, true),
        (16..32, false),
    ] {
        node.0.exec_ok(0, "boot set keymap=de");
        boot_and_confirm(&mut node);
        node.0.machine(0).disks[0].tamper(SettingsState::SECTOR, |bytes| {
            bytes[changed.clone()].iter_mut().for_each(|it| *it ^= 1);
        });
        assert_eq!(boot(&mut node), "");
        assert_eq!(warns(&mut node), is_own);
        for line in [unlock.as_str(), "storage seal", "boot discard"] {
            node.0.exec_ok(0, line);
        }
        assert!(!warns(&mut node));
    }
}

#[test]
fn a_trial_that_does_not_see_the_mirror_is_rolled_back() {
    let mut node = installed();
    let mirror = SimDisk::new(2, DiskSettings::ssd(160), 1);
    node.0.machine(0).disks.push(mirror);
    node.reboot(|_| {});
    node.0.encrypt_disk(0, "storage format disk2");
    node.wait(1);
    node.0.exec_ok(0, "storage join disk2");
    node.wait(5);
    node.0.exec_ok(0, "boot set keymap=de");
    node.0.machine(0).disks.pop();
    boot(&mut node);
    node.wait(135);
    assert_eq!(node.0.machine(0).power_actions.len(), 1);
}
