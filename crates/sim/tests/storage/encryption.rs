//! Encrypted disks: what a thief finds, and what opens them.

use rayos_base::time::Duration;
use rayos_boot::{BootState, TrialState};
use rayos_kernel::registry::Lookup;
use rayos_kernel::storage::Storage;
use rayos_kernel::storage::chunks::Chunks;
use rayos_sim::boot::{UPDATE_KEY, make_stick, update_file, update_key_setting};
use rayos_sim::{DiskSettings, Settings, SimTpm, TpmSettings, World};

use super::versions::rename_log_partition;

mod boot_settings;

pub const DISK_KEY: &str = "disk-key=0123456789abcdef0123456789abcdef";
const FORMAT: &str = "storage format disk0";

struct Node(World);

impl Node {
    fn new(settings: &str, has_tpm: bool, mebibytes: &[u64]) -> Self {
        Self(World::single(Settings {
            command_line: format!("shell=framed {settings}"),
            tpm: has_tpm.then(TpmSettings::default),
            disks: mebibytes.iter().copied().map(DiskSettings::ssd).collect(),
            ..Settings::default()
        }))
    }

    /// Encrypts a disk, and stores a value on it. Returns the command that unlocks it.
    fn encrypt(&mut self, command: &str) -> String {
        self.wait(1);
        let key = self.0.encrypt_disk(0, command).expect("a recovery key");
        self.0
            .exec_ok(0, "storage create data --type object --size 1M");
        self.0.exec_ok(0, "storage keys put data name treasure");
        format!("storage unlock {key}")
    }

    fn wait(&mut self, seconds: u64) {
        self.0.run_for(Duration::from_secs(seconds));
    }

    fn reboot(&mut self, change: impl FnOnce(&mut Settings)) {
        change(&mut self.0.machine(0).settings);
        self.0.power_cycle(0);
        self.wait(1);
    }

    #[track_caller]
    fn expect(&mut self, command: &str, text: &str) {
        let answer = self.0.exec(0, command).text;
        assert!(answer.contains(text), "{command}: {answer}");
    }

    #[track_caller]
    fn expect_open(&mut self) {
        self.expect("storage keys get data name", "treasure");
        assert!(self.storage().is_encrypted());
    }

    #[track_caller]
    fn expect_locked(&mut self, reason: &str) {
        self.expect("storage status", "locked");
        self.expect("status all", reason);
        assert!(self.storage().has_system_disk() && !self.storage().is_preparing());
        assert!(!self.0.exec(0, "storage keys get data name").has_succeeded);
    }

    fn storage(&mut self) -> &Storage {
        self.0.kernel(0).cx().get()
    }

    /// The sectors of a disk that are not blank, as text.
    fn image(&mut self, disk: usize) -> String {
        let sectors = self.0.machine(0).disks[disk].sectors_mut().chunks(512);
        sectors
            .filter(|it| **it != [0; 512])
            .map(String::from_utf8_lossy)
            .collect()
    }

    fn header_sectors(&mut self) -> [u64; 2] {
        let keys = self.storage().system_disk.layout().unwrap().keys.unwrap();
        [keys.first, keys.first + keys.sectors / 2]
    }
}

#[test]
fn markers_are_on_a_plain_disk_but_not_on_an_encrypted_one() {
    for is_encrypted in [false, true] {
        let mut node = Node::new(
            "node=1 founders=1 cluster-key=0123456789abcdef0123456789abcdef",
            false,
            &[64],
        );
        node.wait(1);

        // It waits in memory for the pool.
        let store = &mut node.0.kernel(0).cx().get_mut::<Chunks>().store;
        store
            .append("logs/a/b", 1, 1, b"marker-log", Duration::ZERO)
            .unwrap();

        if is_encrypted {
            node.0.encrypt_disk(0, FORMAT);
        } else {
            node.0.format_disk(0, "disk0");
        }
        node.wait(5);

        node.0.put_file(0, "secret", b"marker-secret").unwrap();
        for command in [
            "containers secrets create password secret",
            "kv set marker-key marker-value",
            "storage create blocks --type block --size 1M",
            "storage write blocks 0 marker-block",
            "storage create objects --type object --size 1M",
            "storage keys put objects marker-name marker-object",
            "network create marker-net",
        ] {
            node.0.exec_ok(0, command);
        }
        node.wait(3);

        // The operator's own file is the one copy that may be found.
        let image = node.image(0).replacen("marker-secret", "", 1);
        for kind in ["key", "value", "block", "name", "object", "net", "log"] {
            assert_eq!(
                image.contains(&format!("marker-{kind}")),
                !is_encrypted,
                "{kind}"
            );
        }

        // Secrets are stored in Base64.
        let forms = ["marker-secret", "bWFya2VyLXNlY3Jl"];
        assert_eq!(forms.iter().any(|it| image.contains(it)), !is_encrypted);
    }
}

#[test]
fn with_a_changed_kernel_only_the_recovery_key_opens_the_disk() {
    let mut node = Node::new(DISK_KEY, true, &[24]);
    let unlock = node.encrypt(FORMAT);
    node.reboot(|_| {});
    node.expect_open();

    node.reboot(|it| it.kernel_code = b"other code");
    let writes = node.0.machine(0).disks[0].mutation_count();
    node.expect_locked("have changed");
    node.expect("storage seal", "no encrypted disk is in use");
    node.expect(
        &format!("storage unlock recovery-disk-key={:032}", 0),
        "wrong recovery key",
    );
    assert_eq!(node.0.machine(0).disks[0].mutation_count(), writes);
    node.expect(&format!("{unlock} again"), "unexpected argument");
    node.expect(&unlock, "unlocked");
    node.expect_open();
    node.expect("status all", "see storage seal");
    let digits = &unlock.split_once('=').unwrap().1[..8];
    node.expect("audit tail --count 30", "recovery-disk-key=(hidden)");
    for command in ["history", "audit tail --count 30", "log debug"] {
        assert!(!node.0.exec_ok(0, command).contains(digits), "{command}");
    }

    node.expect("storage seal", "sealed to the TPM");
    node.reboot(|_| {});
    node.expect_open();
    node.reboot(|it| it.kernel_code = Settings::default().kernel_code);
    node.expect_locked("have changed");
}

#[test]
fn other_boot_settings_or_another_tpm_do_not_open_the_disk() {
    let mut node = Node::new("store-password=the-owners", true, &[24]);
    node.encrypt(FORMAT);
    for (password, reason) in [
        ("the-owners token=the-thiefs", "have changed"),
        ("the-thiefs", "a secret in the boot settings"),
    ] {
        node.reboot(|it| it.command_line = format!("shell=framed store-password={password}"));
        node.expect_locked(reason);
    }
    node.0.machine(0).tpm = Some(SimTpm::new(TpmSettings::default(), 9));
    node.reboot(|it| it.command_line = "shell=framed store-password=the-owners".into());
    node.expect_locked("another TPM");
}

#[test]
fn a_tpm_that_recovers_opens_the_disk_unless_a_command_came_first() {
    let mut node = Node::new("", true, &[24]);
    node.encrypt(FORMAT);
    for is_first in [false, true] {
        let stall = |node: &mut Node, from| {
            node.0
                .machine(0)
                .tpm
                .as_mut()
                .unwrap()
                .settings_mut()
                .stalls_from = from
        };
        stall(&mut node, Some(0));
        node.reboot(|_| {});
        assert!(node.storage().is_preparing());
        node.wait(21);
        node.expect("status all", "the TPM is missing or has failed");
        if is_first {
            node.0.exec_ok(0, "disk flush disk0");
        }
        stall(&mut node, None);
        node.wait(20);
        if is_first {
            node.expect_locked("not ready at boot")
        } else {
            node.expect_open()
        }
    }
}

#[test]
fn without_a_tpm_a_boot_needs_the_recovery_key_or_a_long_setting() {
    let mut node = Node::new("disk-key=guessable", false, &[24]);
    // What a plain format leaves behind decrypts to noise.
    node.wait(1);
    node.0.format_disk(0, "disk0");
    let unlock = node.encrypt(FORMAT);
    node.expect("storage status", "every boot needs the recovery key");
    node.reboot(|it| it.command_line = format!("shell=framed {DISK_KEY}"));
    node.expect_locked("needs the recovery key");
    node.expect(&unlock, "unlocked");
    node.expect("storage seal", "the setting disk-key opens it");
    node.reboot(|_| {});
    node.expect_open();
    node.reboot(|it| it.command_line.push('0'));
    node.expect_locked("missing or wrong");

    assert!(node.image(0).contains("RAYOS KEYS"));
    node.0.format_disk(0, "disk0");
    node.0
        .exec_ok(0, "storage create data --type object --size 1M");
    assert!(!node.image(0).contains("RAYOS KEYS") && !node.storage().is_encrypted());
}

#[test]
fn a_mirror_is_encrypted_too_and_plain_disks_never_mix_with_it() {
    let mut node = Node::new("", true, &[24, 24]);
    node.wait(1);
    node.0.format_disk(0, "disk1");
    node.expect("storage format disk0 --encrypt", "without encryption");
    let mut plain = node.0.machine(0).disks.split_off(1);
    node.reboot(|_| {});
    node.encrypt(FORMAT);
    node.0.machine(0).disks.append(&mut plain);

    node.0.machine(0).disks.reverse();
    node.reboot(|_| {});
    node.expect_locked("another key or none");
    node.0.machine(0).disks.reverse();
    node.reboot(|_| {});
    node.expect("storage status", "unencrypted");
    node.expect("storage join disk1", "the pool is encrypted");
    node.expect("storage format disk1", "add --encrypt");
    assert_eq!(node.0.encrypt_disk(0, "storage format disk1"), None);
    node.wait(1);
    node.expect("storage join disk1", "mirroring");
    node.wait(5);
    node.0.exec_ok(0, "kv set name treasure");
    assert!(!node.image(1).contains("treasure"));

    node.0.machine(0).disks.remove(0);
    node.reboot(|_| {});
    node.0.exec_ok(0, "storage degraded");
    node.wait(7);
    node.expect("status problems", "missing or out of date");
    node.expect_open();
    node.expect("kv get name", "treasure");
}

#[test]
fn plain_disks_of_another_version_can_be_encrypted_one_after_the_other() {
    let mut node = Node::new("", true, &[24, 24]);
    node.wait(1);
    for disk in 0..2 {
        node.0.format_disk(0, &format!("disk{disk}"));
        node.wait(1);
        rename_log_partition(&mut node.0, disk, "RayOS log v99");
    }
    node.reboot(|_| {});
    node.expect("storage status", "incompatible");
    node.encrypt(FORMAT);
    assert_eq!(node.0.encrypt_disk(0, "storage format disk1"), None);
    node.expect_open();
}

#[test]
fn an_encrypted_disk_of_another_version_keeps_the_node_from_using_a_plain_one() {
    let mut node = Node::new("", true, &[24, 24]);
    node.wait(1);
    node.0.format_disk(0, "disk1");
    let mut plain = node.0.machine(0).disks.split_off(1);
    node.reboot(|_| {});
    node.encrypt(FORMAT);
    rename_log_partition(&mut node.0, 0, "RayOS log v99");
    node.0.machine(0).disks.append(&mut plain);
    node.reboot(|_| {});
    assert_eq!(node.storage().layouts.state(0).name(), "incompatible");
    assert_eq!(node.storage().layouts.state(1).name(), "unencrypted");
}

#[test]
fn the_key_slots_survive_a_damaged_copy_and_a_power_cut_while_they_are_replaced() {
    for (damaged, writes) in (0..2).flat_map(|copy| (1..=8).map(move |writes| (copy, writes))) {
        let mut node = Node::new("", true, &[18]);
        node.encrypt(FORMAT);
        let sector = node.header_sectors()[damaged];
        let disk = &mut node.0.machine(0).disks[0];
        disk.tamper(sector, |bytes| bytes[40] ^= 1);
        disk.cut_power_after(disk.mutation_count() + writes);
        node.0.try_exec(0, "storage seal", Duration::from_secs(1));
        node.reboot(|_| {});
        node.expect_open();
    }
}

/// Installs an ELF file with the segments that the simulator measures.
fn install_update(node: &mut Node, code: &[u8]) {
    let file = update_file(code, &UPDATE_KEY);
    node.0.put_file(0, "new", &file).unwrap();
    node.expect("update install new", "reboot to try it");
    node.expect("storage status", "for this boot and the next");
}

/// Does what the boot loader does: records the state of the trial, and starts a kernel.
fn load(node: &mut Node, trial: TrialState, code: &'static [u8]) {
    node.0.machine(0).disks[0].tamper(BootState::SECTOR, |bytes| bytes[32] = trial as u8);
    node.reboot(|it| it.kernel_code = code);
}

#[test]
fn an_update_is_sealed_for_before_it_boots_and_the_kernel_that_loses_is_locked_out() {
    let mut node = Node::new(&update_key_setting(), true, &[104, 1]);
    make_stick(&mut node.0.machine(0).disks[1]);
    node.encrypt("install disk0");
    let old = Settings::default().kernel_code;

    install_update(&mut node, b"bad");
    load(&mut node, TrialState::Started, b"bad");
    node.expect_open();
    node.expect("storage seal", "on trial");
    load(&mut node, TrialState::Failed, old);
    node.expect_open();
    load(&mut node, TrialState::Started, b"bad");
    node.expect_locked("have changed");
    // A kernel that cannot open its disk fails its trial.
    node.wait(135);
    assert_eq!(node.0.machine(0).power_actions.len(), 1);
    load(&mut node, TrialState::Failed, old);

    install_update(&mut node, b"good");
    load(&mut node, TrialState::Started, b"good");
    node.wait(21);
    node.reboot(|_| {});
    node.expect_open();
    node.reboot(|it| it.kernel_code = old);
    node.expect_locked("have changed");
}
