//! A kernel uses the compiler that came with it.

use rayos_base::digest::{Hex, sha256};
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::time::Duration;
use rayos_boot::{BootState, BundleIndex, TrialState, UpdatePackage};
use rayos_sim::boot::{UPDATE_KEY, make_stick, update_key_setting};
use rayos_sim::{DiskFaults, DiskSettings, Settings, World, hostile};

const SETTLE: Duration = Duration::from_secs(3);
const INSTALLED: &[u8] = b"the installed compiler";
const FIRST: &[u8] = &[1; 9000];
const SECOND: &[u8] = &[2; 9001];
const KERNEL: &[u8] = b"all updates have this kernel";
const RUNTIME: &[u8] = b"a Linux runtime";

fn update(compiler: &[u8]) -> Vec<u8> {
    let constants = b"the read-only data of a simulated kernel";
    let code = sha256(&[constants, Settings::default().kernel_code]);
    let index = BundleIndex::of(compiler, RUNTIME);
    let header = UpdatePackage::sign(KERNEL, &index, code, "new", &UPDATE_KEY).to_bytes();
    [&header, KERNEL, &index.0, compiler, RUNTIME].concat()
}

/// An installed node with a container that starts at each boot.
struct Node(World);

impl Node {
    fn new() -> Self {
        let mut world = World::single(Settings {
            command_line: format!(
                "shell=framed {} compiler={}",
                update_key_setting(),
                Hex(&sha256(&[INSTALLED]))
            ),
            disks: vec![DiskSettings::ssd(104), DiskSettings::ssd(1)],
            ..Settings::default()
        });
        make_stick(&mut world.machine(0).disks[1]);
        world.run_for(SETTLE);
        let plan = world.exec_ok(0, "install disk0");
        world.exec_ok(0, plan.split_once("run: ").unwrap().1.trim());
        world.run_for(SETTLE);
        world.put_file(0, "compiler.bin", INSTALLED).unwrap();
        world
            .put_file(0, "app.wasm", &hostile::build_module(""))
            .unwrap();
        world.exec_ok(0, "containers run app.wasm --restart always");
        Self(world)
    }

    #[track_caller]
    fn expect(&mut self, line: &str, text: &str) {
        let answer = self.0.exec(0, line).text;
        assert!(answer.contains(text), "{line}: {answer}");
    }

    fn install(&mut self, compiler: &[u8]) {
        self.0.put_file(0, "new", &update(compiler)).unwrap();
        self.0.exec_ok(0, "update install new");
    }

    /// Boots with the state that the loader has recorded.
    fn boot(&mut self, trial: TrialState) {
        self.0.machine(0).disks[0].tamper(BootState::SECTOR, |bytes| bytes[32] = trial as u8);
        self.0.power_cycle(0);
        self.0.run_for(SETTLE);
    }

    /// The simulator runs no machine code, and its refusal names the compiler.
    #[track_caller]
    fn expect_compiler(&mut self, compiler: &[u8]) {
        let text = format!(
            "{} bytes of {}",
            compiler.len(),
            Hex(&sha256(&[compiler])[..4])
        );
        self.expect("log | match compiler", &text);
    }

    /// Finds the first copy of `bytes` on the disk, where the boot state and the slots precede all files.
    fn offset_of(&mut self, bytes: &[u8]) -> usize {
        let disk = self.0.machine(0).disks[0].sectors_mut();
        disk.windows(bytes.len())
            .position(|it| it == bytes)
            .unwrap()
    }

    fn overwrite(&mut self, bytes: &[u8], with: &[u8]) {
        let at = self.offset_of(bytes);
        self.0.machine(0).disks[0].sectors_mut()[at..][..with.len()].copy_from_slice(with);
    }
}

#[test]
fn the_compiler_is_tried_confirmed_and_rolled_back_with_its_kernel() {
    let mut node = Node::new();
    node.install(FIRST);
    node.boot(TrialState::Pending);
    node.expect_compiler(INSTALLED);
    node.boot(TrialState::Started);
    node.expect_compiler(FIRST);
    node.0.run_for(Duration::from_secs(21));
    node.install(SECOND);
    node.boot(TrialState::Started);
    node.expect_compiler(SECOND);
    node.boot(TrialState::Failed);
    node.expect_compiler(FIRST);
    node.install(&[]);
    node.boot(TrialState::Started);
    node.expect_compiler(INSTALLED);
}

#[test]
fn an_update_is_refused_if_any_part_is_damaged() {
    let mut node = Node::new();
    let mut end = UpdatePackage::HEADER_BYTES;
    for part_bytes in [KERNEL.len(), BundleIndex::BYTES, FIRST.len(), RUNTIME.len()] {
        end += part_bytes;
        let mut file = update(FIRST);
        file[end - 1] ^= 1;
        node.0.put_file(0, "new", &file).unwrap();
        node.expect("update install new", "damaged");
    }
}

#[test]
fn a_compiler_that_was_replaced_on_the_disk_is_not_used() {
    const FORGED: &[u8] = &[3; FIRST.len()];
    let mut node = Node::new();
    node.install(FIRST);
    node.overwrite(FIRST, FORGED);
    node.boot(TrialState::Started);
    node.expect("status", "compiler.bin is damaged");

    let [index, forged_index] = [FIRST, FORGED].map(|it| BundleIndex::of(it, RUNTIME));
    node.overwrite(&index.0, &forged_index.0);
    node.boot(TrialState::Started);
    node.expect("status", "not the one that was signed");
    node.expect_compiler(INSTALLED);

    node.overwrite(&index.digest(), &forged_index.digest());
    node.boot(TrialState::Started);
    node.expect("status", "not signed with the key");
    node.expect_compiler(INSTALLED);
}

#[test]
fn a_disk_error_at_boot_neither_ends_a_trial_nor_loses_the_compiler() {
    const WARNING: &str = "Linux runtime are not used";
    let mut node = Node::new();
    node.install(FIRST);
    let index_sector = node.offset_of(&BundleIndex::of(FIRST, RUNTIME).0) / SECTOR_BYTES;
    for sector in [BootState::SECTOR, index_sector as u64] {
        let mut node = Node::new();
        node.install(FIRST);
        node.0.machine(0).disks[0].set_faults(DiskFaults {
            bad_sectors: vec![sector],
            ..DiskFaults::default()
        });
        node.boot(TrialState::Started);
        node.expect("status problems", WARNING);

        node.0.machine(0).disks[0].set_faults(DiskFaults::default());
        node.0.run_for(Duration::from_secs(21));
        let problems = node.0.exec(0, "status problems").text;
        assert!(!problems.contains(WARNING), "sector {sector}: {problems}");
        // This is refused while an update is on trial.
        node.install(SECOND);
    }
}
