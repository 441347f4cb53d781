//! No command holds the control loop for long, even if all tables are full.

use crate::lan_node;
use crate::security::gate::actions;
use rayos_base::caller::Caller;
use rayos_base::subject::Subject;
use rayos_base::time::Duration;
use rayos_base::verdict::Verdict;
use rayos_kernel::api::docker::Docker;
use rayos_kernel::registry::Lookup;
use rayos_kernel::security::users::Authenticator;
use rayos_kernel::subsystem::{Login, SharedPipe};
use rayos_sim::full_tables::{self, ADMIN, DISK_MIB, DOCKER, MEMORY_MIB, MeasuredNode, SETTINGS};
use rayos_sim::segment::Segment;
use rayos_sim::{DiskSettings, Settings, World};
use std::collections::BTreeMap;

/// One pass over all services takes about 15,000, so a pass for each service is far beyond this. The test of the same
/// name in QEMU counts instructions.
const STEP_ALLOCATIONS_MAX: u64 = 300_000;
const COMMANDS: [&str; 6] = [
    "containers",
    "schedule",
    "project",
    "cron",
    "storage",
    "diststore",
];

struct SimulatedNode {
    world: World,
    callers: BTreeMap<String, Caller>,
}

impl SimulatedNode {
    fn boot() -> Self {
        let settings = Settings {
            memory_bytes: MEMORY_MIB << 20,
            ..lan_node(&Segment::new(1), 1, DiskSettings::ssd(DISK_MIB), SETTINGS)
        };
        Self {
            world: World::with_formatted_disks(vec![settings], Duration::from_secs(3)),
            callers: BTreeMap::from([(ADMIN.into(), Caller::new(Subject::Ssh))]),
        }
    }

    fn log_in(&mut self, user: &str) -> Caller {
        let world = &mut self.world;
        let caller = self.callers.entry(user.into()).or_insert_with(|| {
            let answer = world.exec_ok(0, &format!("user token create {user}"));
            let users = Authenticator::new(world.kernel(0).cx());
            users.by_token(&answer.as_bytes()[..32]).unwrap()
        });
        *caller
    }
}

impl MeasuredNode for SimulatedNode {
    fn run(&mut self, user: &str, command: &str, input: &[u8]) -> (bool, String) {
        let caller = self.log_in(user);
        let pipe = SharedPipe::default();
        pipe.borrow_mut().input.extend(input);
        pipe.borrow_mut().has_input_ended = true;

        let cx = self.world.kernel(0).cx();
        if command == DOCKER {
            cx.with(|docker: &mut Docker, cx| docker.accept(cx, pipe.clone(), caller))
                .unwrap();
        } else {
            cx.logins.push(Login {
                pipe: pipe.clone(),
                caller,
                has_terminal: false,
                script: Some(command.into()),
            });
        }
        self.world.wake(0);

        let mut output = Vec::new();
        self.world.run_until(Duration::from_secs(120), |world| {
            let mut pipe = pipe.borrow_mut();
            if !pipe.output.is_empty() || !pipe.errors.is_empty() {
                output.extend(pipe.output.drain(..));
                output.extend(pipe.errors.drain(..));
                pipe.notify();
                world.wake(0);
            }
            pipe.verdict.is_some()
        });

        let mut pipe = pipe.borrow_mut();
        pipe.is_disconnected = true;
        let has_succeeded = pipe.verdict == Some(Verdict::Succeeded);
        (has_succeeded, String::from_utf8_lossy(&output).into())
    }

    fn take_largest_step(&mut self) -> u64 {
        self.world.run_for(Duration::from_millis(60));
        self.world.machine(0).heap.take_peak_allocations()
    }
}

fn script() -> String {
    std::fs::read_to_string("full_tables.txt").unwrap()
}

#[test]
fn no_step_is_long_when_all_tables_are_full() {
    let node = &mut SimulatedNode::boot();
    if let Err(problems) = full_tables::run(node, &script(), STEP_ALLOCATIONS_MAX) {
        panic!("{problems}");
    }
}

#[test]
fn every_command_for_containers_and_storage_runs_with_full_tables() {
    let measured = actions().filter(|(command, _)| COMMANDS.contains(&command.name));
    let mut missing = Vec::from_iter(
        measured.map(|(command, action)| format!("{} {} ", command.name, action.name)),
    );
    let names = missing.clone();

    for line in full_tables::lines(&script()).unwrap() {
        let line = format!("{line} ");
        // `containers images prune` does not stand for `containers images`.
        let matching = names.iter().filter(|it| line.starts_with(it.as_str()));
        let longest = matching.max_by_key(|it| it.len());
        missing.retain(|it| Some(it) != longest);
    }
    assert!(missing.is_empty(), "add to full_tables.txt: {missing:?}");
}
