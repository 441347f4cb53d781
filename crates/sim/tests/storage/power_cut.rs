//! Whole kernels whose power is cut at every write of a random workload.
//!
//! After each write, flush or discard, a copy of the disk loses power: unflushed writes are randomly kept, lost or
//! torn. Another kernel boots on the copy and must find all acknowledged changes, and all or nothing of the running
//! command.

use rayos_base::prng::Prng;
use rayos_base::seeds::{seeds, short_or_long};
use rayos_base::time::Duration;
use rayos_sim::framed::{Answer, Decoder};
use rayos_sim::life::{ContentsByName, StorageOperation, StorageState, VOLUME};
use rayos_sim::programs;
use rayos_sim::{DiskSettings, Settings, SimDisk, World};
use serde_json::Value;

const MEBIBYTES: u64 = 24;
const OPERATIONS: usize = 40;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

struct Rig {
    world: World,
    decoder: Decoder,
}

impl Rig {
    fn new(disk: Option<SimDisk>) -> Self {
        let mut world = World::single(Settings {
            command_line: format!("shell=framed-json {}", super::encryption::DISK_KEY),
            disks: vec![DiskSettings::ssd(MEBIBYTES)],
            ..Settings::default()
        });
        if let Some(disk) = disk {
            world.machine(0).disks[0] = disk;
        }
        let mut rig = Self {
            world,
            decoder: Decoder::default(),
        };
        rig.world.run_for(Duration::from_millis(200));
        rig
    }

    /// A machine with a formatted disk and an object volume.
    fn fresh(is_encrypted: bool) -> Self {
        let mut rig = Self::new(None);
        if is_encrypted {
            rig.world.encrypt_disk(0, "storage format disk0");
        } else {
            rig.world.format_disk(0, "disk0");
        }
        rig.wait_for_pool();
        rig.ask(&format!("storage create {VOLUME} --type object --size 2M"));
        rig
    }

    fn wait_for_pool(&mut self) {
        for _ in 0..100 {
            if self.ask("storage status").to_string().contains("\"ready\"") {
                return;
            }
            self.world.run_for(Duration::from_millis(100));
        }
        panic!("the pool is never ready");
    }

    fn type_in(&mut self, line: &str) {
        self.world.serial(0).take_output();
        self.world.feed(0, format!("{line}\n").as_bytes());
    }

    fn answer(&mut self) -> Option<Answer> {
        let bytes = self.world.serial(0).take_output();
        self.decoder.decode_answers(&bytes).into_iter().next()
    }

    /// Runs a command that must succeed, and parses its JSON output.
    fn ask(&mut self, line: &str) -> Value {
        let answer = self.world.exec_ok(0, line);
        serde_json::from_str(&answer).expect("a document")
    }

    fn boundaries(&mut self) -> u64 {
        self.world.machine(0).disks[0].mutation_count()
    }

    fn read(&mut self) -> StorageState {
        let mut state = StorageState::default();
        for file in column(&self.ask("ls"), "name") {
            let report = self.ask(&format!("cat {file}"));
            let text = lines(&report).map(|line| format!("{line}\n")).collect();
            state.files.insert(file, text);
        }
        for key in column(&self.ask(&format!("storage keys list {VOLUME}")), "key") {
            let report = self.ask(&format!("storage keys get {VOLUME} {key}"));
            state.objects.insert(key, lines(&report).collect());
        }
        for name in column(&self.ask("storage snapshots"), "name") {
            state.snapshots.insert(name, ContentsByName::new());
        }
        state
    }
}

/// Returns the cells in column `name` of the first table.
fn column(document: &Value, name: &str) -> Vec<String> {
    let blocks = document["report"].as_array().expect("a report");
    let table = blocks
        .iter()
        .find(|block| block["kind"] == "table")
        .expect("a table");
    let columns = table["columns"].as_array().expect("columns");
    let index = columns
        .iter()
        .position(|column| column == name)
        .expect("the column");
    let rows = table["rows"].as_array().expect("rows").iter();
    rows.map(|row| row[index].as_str().expect("a text").to_string())
        .collect()
}

/// Returns the lines of the report's first text block.
fn lines(document: &Value) -> impl Iterator<Item = String> {
    let blocks = document["report"].as_array().expect("a report");
    let text = blocks.iter().find(|block| block["kind"] == "text");
    let lines = text.and_then(|text| text["lines"].as_array());
    lines
        .into_iter()
        .flatten()
        .map(|line| line.as_str().expect("a line").to_string())
}

/// Boots a second kernel on the disk state that a power cut now would leave.
fn check_cut(rig: &mut Rig, seed: u64, state: &StorageState, running: &StorageOperation) {
    let disk = rig.world.machine(0).disks[0].clone_after_power_cut(seed);
    let mut later = Rig::new(Some(disk));
    later.wait_for_pool();
    let seen = later.read();
    let mut done = state.clone();
    done.apply(running);
    assert!(
        state.matches(&seen) || done.matches(&seen),
        "seed {seed}, {}:{}\nor{}",
        running.command(),
        state.difference(&seen),
        done.difference(&seen)
    );
    let audit = later.ask("audit verify").to_string();
    assert!(!audit.contains("broken"), "{audit}");
}

#[test]
fn containers_follow_their_restart_policy_after_a_power_cut() {
    [false, true].into_iter().for_each(cut_with_containers);
}

fn cut_with_containers(is_encrypted: bool) {
    let mut rig = Rig::fresh(is_encrypted);
    for name in ["web", "hello", "count"] {
        let program = programs::compile(name).expect("a program");
        let file = format!("{name}.wasm");
        rig.world.put_file(0, &file, &program).expect("a file");
    }

    for command in [
        "containers run web.wasm --name kept --port 8081 --memory 512K",
        "containers run web:latest --name once --port 8082 --restart no --memory 512K",
        "containers run web --name stopped --port 8083 --restart always --memory 512K",
        "containers stop stopped",
        "containers run hello.wasm --name done --env A=1",
        "containers run count.wasm --volume data:/data --memory 512K",
        "rm web.wasm",
    ] {
        rig.ask(command);
    }
    rig.world.run_for(Duration::from_secs(1));

    let disk = rig.world.machine(0).disks[0].clone_after_power_cut(1);
    let mut later = Rig::new(Some(disk));
    later.wait_for_pool();
    later.world.run_for(Duration::from_secs(1));

    let list = later.ask("containers list");
    assert_eq!(
        column(&list, "name"),
        ["kept", "once", "stopped", "done", "count"]
    );
    let states = column(&list, "state");
    assert_eq!(
        states,
        ["running", "stopped", "stopped", "exited", "exited"]
    );

    let page = later.ask("net fetch http://127.0.0.1:8081/").to_string();
    assert!(page.contains("hello"), "{page}");
    let options = column(&later.ask("containers show done"), "value");
    assert_eq!(options, ["done", "A=1"]);
    let counted = later.ask("containers exec count");
    assert_eq!(lines(&counted).collect::<Vec<_>>(), ["2"]);

    later.ask("containers start once");
    assert_eq!(column(&later.ask("containers"), "state")[1], "running");
}

#[test]
fn nothing_acknowledged_is_lost_by_a_cut_at_any_write_for_any_seed() {
    cut_at_every_write(false, short_or_long(OPERATIONS / 2, OPERATIONS));
}

#[test]
fn an_encrypted_disk_loses_nothing_by_a_cut_at_any_write_for_any_seed() {
    cut_at_every_write(true, OPERATIONS / 4);
}

fn cut_at_every_write(is_encrypted: bool, operations: usize) {
    let mut cuts = 0;
    for seed in seeds(0..1) {
        let mut prng = Prng::new(seed);
        let mut rig = Rig::fresh(is_encrypted);
        let mut state = StorageState::default();
        for _ in 0..operations {
            let operation = state.random_operation(&mut prng);
            rig.type_in(&operation.command());

            let answer = loop {
                let before = rig.boundaries();
                let mut is_over = false;
                rig.world.run_until(ANSWER_TIMEOUT, |world| {
                    is_over = world.machine(0).disks[0].mutation_count() > before;
                    is_over || !world.serial(0).output().is_empty()
                });
                if let Some(answer) = rig.answer() {
                    break answer;
                }
                if is_over {
                    cuts += 1;
                    check_cut(&mut rig, prng.next_u64(), &state, &operation);
                }
            };

            assert!(
                answer.has_succeeded,
                "{}: {}",
                operation.command(),
                answer.text
            );
            state.apply(&operation);
        }
        assert!(state.matches(&rig.read()));
    }

    assert!(cuts > 5 * operations, "only {cuts} writes were cut");
}
