//! One command updates three installed nodes, under load and under faults.

use super::address::{GET, IPV4, Site};
use super::admission::{admit_line, damage_records, install, with_sticks_on};
use crate::api::docker_client::DockerClient;
use crate::assert_contains;
use crate::workloads::linux::{self, TOKEN};
use rayos_base::digest::Hex;
use rayos_base::seeds::short_or_long;
use rayos_base::time::Duration;
use rayos_boot::TrialState;
use rayos_sim::boot::{
    UPDATE_KEY, UPDATED_CODE, boot_state, run_loader, update_file, update_key_setting,
};
use rayos_sim::guest::Witness;
use rayos_sim::programs;
use rayos_sim::segment::Segment;
use serde_json::json;
use smoltcp::iface::SocketHandle;

const SETTLE: Duration = Duration::from_secs(3);
/// The time that the firmware takes.
const BOOT_TIME: Duration = Duration::from_secs(5);

struct Rig {
    site: Site,
    /// The machines in the order in which they rebooted.
    reboots: Vec<usize>,
    /// The machine whose network card the new kernel cannot drive.
    unsupported: Option<usize>,
    has_load: bool,
    connection: Option<SocketHandle>,
    writes_acknowledged: u64,
}

impl Rig {
    fn new(count: usize) -> Self {
        let lan = Segment::new(0);
        lan.enable_switching();
        let settings = format!("store=open {}", update_key_setting());
        let mut world = with_sticks_on(&lan, count, &settings);
        (0..count).for_each(|machine| install(&mut world, machine));
        world.run_for(SETTLE);
        world.exec_ok(0, "cluster create");
        for machine in 1..count {
            let line = admit_line(&mut world, machine);
            world.exec_ok(0, &line);
            world.run_for(SETTLE);
        }
        world.exec_ok(0, "diststore start");
        world
            .put_file(0, "new", &update_file(UPDATED_CODE, &UPDATE_KEY))
            .unwrap();
        Self {
            site: Site::around(world, lan, IPV4),
            reboots: Vec::new(),
            unsupported: None,
            has_load: false,
            connection: None,
            writes_acknowledged: 0,
        }
    }

    /// Boots the nodes again, with what they need to run Linux containers.
    fn enable_linux(&mut self) {
        let witness = Witness::default();
        for machine in 0..self.site.world.node_count() {
            self.site.world.crash(machine);
            let settings = &mut self.site.world.machine(machine).settings;
            settings.command_line += &format!(" token={TOKEN}");
            settings.memory_bytes = linux::MEMORY_BYTES;
            settings.witness = Some(witness.on_machine(machine));
            self.boot(machine);
        }

        self.site.wait(10_000);
        linux::upload_images(&mut self.site);
    }

    fn start_load(&mut self, options: &str) {
        let world = &mut self.site.world;
        let program = programs::compile("web").unwrap();
        world.put_file(0, "web.wasm", &program).unwrap();
        let line = format!("schedule run web.wasm --expose 80 --replicas 3 {options}");
        world.exec_ok(0, &line);
        self.site.wait(5000);
        self.has_load = true;
    }

    /// Sends a request on a connection that is kept for as long as the server allows, and writes to the store.
    fn send_requests(&mut self) {
        let site = &mut self.site;
        let socket = self.connection.take().unwrap_or_else(|| site.dial(8000));
        let answer = String::from_utf8(site.exchange(socket, GET)).unwrap();
        assert!(
            answer.contains("hello"),
            "after {:?}: {answer}",
            self.reboots
        );
        if answer.to_lowercase().contains("connection: close") {
            site.close(socket);
        } else {
            self.connection = Some(socket);
        }
        if site.fetch(6379, b"INCR count\r\n").starts_with(':') {
            self.writes_acknowledged += 1;
        }
    }

    fn pass_time(&mut self, span: Duration) {
        let end = self.site.world.now() + span;
        while self.site.world.now() < end {
            if self.has_load {
                self.send_requests();
            } else {
                self.site.wait(200);
            }
        }
    }

    fn boot(&mut self, machine: usize) {
        let pc = self.site.world.machine(machine);
        pc.settings.kernel_code = run_loader(&mut pc.disks[0]);
        let is_new = pc.settings.kernel_code == UPDATED_CODE;
        let is_broken = is_new && self.unsupported == Some(machine);
        self.site.lan.set_link(machine, !is_broken);
        self.site.world.restart(machine);
    }

    /// Runs, with the reboots that nodes ask for, until `update status` on `machine` contains `text`.
    #[track_caller]
    fn run_until(&mut self, machine: usize, text: &str) -> String {
        let deadline = self.site.world.now() + Duration::from_secs(400);
        loop {
            self.pass_time(Duration::from_millis(500));
            for machine in 0..self.site.world.node_count() {
                if self
                    .site
                    .world
                    .machine(machine)
                    .power_actions
                    .pop()
                    .is_some()
                {
                    self.reboots.push(machine);
                    self.site.world.crash(machine);
                    self.pass_time(BOOT_TIME);
                    self.boot(machine);
                    self.pass_time(Duration::from_secs(1));
                }
            }
            let answer = self.site.world.try_exec(machine, "update status", SETTLE);
            let status = answer.map(|it| it.text).unwrap_or_default();
            if status.contains(text) {
                return status;
            }
            assert!(self.site.world.now() < deadline, "{status}");
        }
    }

    #[track_caller]
    fn expect(&mut self, machine: usize, line: &str, text: &str) {
        assert_contains(&self.site.world.exec(machine, line).text, text);
    }

    /// Checks what all nodes run, now and after a power cut.
    #[track_caller]
    fn expect_updated(&mut self, is_updated: bool) {
        assert!(
            !self
                .site
                .world
                .exec_ok(0, "cluster nodes")
                .contains("drain")
        );
        for machine in 0..self.site.world.node_count() {
            for _ in 0..2 {
                let code = self.site.world.machine(machine).settings.kernel_code;
                assert_eq!(code == UPDATED_CODE, is_updated, "machine {machine}");
                self.site.world.crash(machine);
                self.boot(machine);
            }
        }
        self.site.wait(4000);
    }
}

#[test]
fn no_request_fails_and_no_write_is_lost() {
    // With the second, no replica can leave its node.
    let cases = ["-m 256K", "-m 256K --placement anti-affinity"];
    for options in cases.into_iter().take(short_or_long(1, 2)) {
        let mut rig = Rig::new(3);
        rig.start_load(options);
        rig.expect(0, "cluster update new", "all nodes have 1.1");
        rig.expect(0, "cluster update new", "being updated");
        rig.expect(0, "update install new", "being updated");
        rig.run_until(1, "complete");
        assert_eq!(rig.reboots, [1, 2, 0]);
        rig.expect_updated(true);
        let count = rig.site.world.exec_ok(0, "kv get count");
        assert!(rig.writes_acknowledged > 100);
        assert!(count.trim().parse::<u64>().unwrap() >= rig.writes_acknowledged);
    }
}

#[test]
fn a_kernel_that_cannot_rejoin_is_rolled_back_on_all_nodes_that_tried_it() {
    let cases = [(2, &[1, 2, 2, 1][..]), (1, &[1, 1])];
    for (unsupported, reboots) in cases.into_iter().take(short_or_long(1, 2)) {
        let mut rig = Rig::new(3);
        rig.unsupported = Some(unsupported);
        rig.site
            .world
            .put_file(0, "hook", b"http://10.77.0.98/")
            .unwrap();
        rig.expect(0, "monitor receiver add ops slack hook", "saved");
        rig.expect(0, "cluster update new", "all nodes have");
        rig.run_until(0, "stopped");
        // A planned reboot is recorded, but no receiver is told.
        rig.expect(0, "monitor history", "node-lost");
        let problems = rig.site.world.exec_ok(0, "status problems");
        assert!(!problems.contains("cannot send"), "{problems}");
        assert_eq!(rig.reboots, reboots);
        rig.expect_updated(false);
        let reason = format!("node {}: the new kernel", unsupported + 1);
        rig.expect(0, "status problems --json", &reason);

        rig.unsupported = None;
        rig.expect(0, "cluster update new", "all nodes have");
        rig.run_until(0, "complete");
    }
}

#[test]
fn the_update_outlives_the_node_on_which_it_was_typed() {
    let mut rig = Rig::new(3);
    rig.expect(0, "cluster update new", "all nodes have");
    rig.run_until(2, "verifying");
    rig.site.world.crash(0);
    assert_contains(&rig.run_until(2, "would lose its majority"), "it is down");
    assert_eq!(rig.reboots, [1]);
    rig.boot(0);
    rig.run_until(2, "complete");
    rig.expect_updated(true);
}

#[test]
fn a_cancelled_update_goes_back_and_keeps_the_admins_drain() {
    let mut rig = Rig::new(3);
    rig.expect(0, "cluster drain 2", "draining");
    rig.expect(0, "cluster update new", "all nodes have");
    rig.run_until(0, "verifying");
    rig.expect(2, "update cancel", "cancelled");
    rig.run_until(0, "stopped");
    rig.expect(0, "cluster nodes", "drained");
    rig.expect(0, "cluster undrain 2", "schedulable");
    rig.expect(0, "update cancel", "forgot");
    rig.site.wait(1000);
    assert!(!rig.site.world.exec(0, "status").text.contains("update"));
    rig.expect_updated(false);
}

#[test]
fn a_stick_that_boots_first_stops_the_update() {
    let mut rig = Rig::new(1);
    rig.expect(0, "cluster update new", "all nodes have");
    rig.expect(0, "boot set keymap=de", "being updated");
    rig.site.wait(10_000);
    let state = boot_state(&mut rig.site.world.machine(0).disks[0]).unwrap();
    assert_eq!(state.trial, TrialState::Pending);
    rig.site.world.power_cycle(0);
    rig.run_until(0, "stopped");
    assert_eq!(rig.reboots, [0; 0]);
}

#[test]
fn a_node_passes_only_when_its_replicas_are_back() {
    let mut rig = Rig::new(3);
    rig.start_load("--placement anti-affinity -m 4M");
    rig.has_load = false;
    // Too little for its replica.
    rig.site.world.machine(1).settings.memory_bytes = 48 << 20;
    rig.expect(0, "cluster update new", "all nodes have");
    rig.run_until(0, "verifying");
    rig.site.wait(30_000);
    rig.expect(0, "update status", "service web is not ready");
    assert_eq!(rig.reboots, [1]);
    rig.site.world.exec_ok(0, "schedule scale web 2");
    rig.run_until(0, "complete");
}

#[test]
fn exclusive_pinned_and_local_services_do_not_hold_it_up() {
    let mut rig = Rig::new(3);
    let world = &mut rig.site.world;
    world
        .put_file(0, "web.wasm", &programs::compile("web").unwrap())
        .unwrap();
    for line in [
        "containers run web.wasm -m 256K --name once --port 8081 --restart no",
        "containers run web.wasm -m 256K --name local --port 8082 --restart always",
        "schedule run web.wasm -m 256K --name pinned --expose 80 --node 2",
        "schedule run web.wasm -m 256K --name single --expose 80 --exclusive",
    ] {
        world.exec_ok(0, line);
    }
    rig.site.wait(5000);
    rig.expect(0, "cluster update new", "all nodes have");
    rig.run_until(1, "complete");
    let services = rig.site.world.exec_ok(0, "schedule");
    assert_eq!(services.matches("running").count(), 3, "{services}");
}

#[test]
#[ignore = "it simulates a quarter of an hour"]
fn a_drain_may_take_long_while_containers_leave_one_after_another() {
    let mut rig = Rig::new(3);
    rig.enable_linux();

    // Node 2 has the first turn. The containers cannot migrate, and ignore SIGTERM.
    rig.site.world.exec_ok(0, "cluster drain 1");
    rig.site.world.exec_ok(0, "cluster drain 3");
    for name in ["one", "two"] {
        let options = format!("--name {name} --pod {name} --exclusive --stop-timeout 8m");
        let line = format!("schedule run busybox:1 {options} -- 'use 16; repeat; sleep 60'");
        rig.site.world.exec_ok(0, &line);
    }
    rig.site.wait(30_000);
    rig.site.world.exec_ok(0, "cluster undrain 1");
    rig.site.world.exec_ok(0, "cluster undrain 3");

    rig.expect(0, "cluster update new", "all nodes have");
    rig.site.wait(930_000);
    rig.expect(0, "update status", "has not left the node");
    rig.run_until(0, "verifying");
    assert_eq!(rig.reboots, [1]);
}

#[test]
fn after_a_power_cut_a_drain_does_not_wait_for_a_service_that_needs_the_drained_node() {
    let mut rig = Rig::new(3);
    rig.enable_linux();

    // Node 2 has the first turn. The web server exits unless the database answers.
    for (options, script) in [
        ("--name db --node 2", "listen 80 db"),
        ("--name web --node 3 --connect db:80", "need db 80"),
    ] {
        let line = format!("schedule run busybox:1 {options} -- '{script}; repeat; sleep 60'");
        rig.site.world.exec_ok(0, &line);
        rig.site.wait(8000);
    }

    // The database is not ready when the turn begins, so another service has to keep the drain busy.
    let line = "schedule run busybox:1 --name other --node 2 -- 'repeat; sleep 60'";
    rig.site.world.exec_ok(0, line);
    rig.site.world.exec_ok(0, "schedule scale db 0");
    rig.site.wait(15_000);
    rig.expect(0, "cluster update new", "all nodes have");
    let is_draining = |rig: &mut Rig| {
        rig.site.wait(20);
        let status = rig.site.world.exec_ok(0, "update status");
        status.contains("draining")
    };
    assert!((0..100).any(|_| is_draining(&mut rig)));

    let line = "schedule scale db 1; schedule delete other";
    rig.site.world.exec_ok(0, line);
    rig.site.wait(100);
    (0..3).for_each(|machine| rig.site.world.crash(machine));
    (0..3).for_each(|machine| rig.boot(machine));
    rig.site.wait(10_000);
    rig.run_until(0, "verified");
    assert_eq!(rig.reboots, [1]);
}

#[test]
fn no_node_reboots_unless_all_trust_the_update() {
    let mut rig = Rig::new(3);
    rig.site
        .world
        .put_file(0, "foreign", &update_file(UPDATED_CODE, &[8; 32]))
        .unwrap();
    rig.expect(0, "cluster update foreign", "not signed");
    rig.site.world.crash(2);
    rig.site.wait(5000);
    rig.expect(0, "cluster update new", "node 3 is down");
    let other_key = format!(" update-key={}", Hex(&[9; 32]));
    rig.site.world.machine(2).settings.command_line += &other_key;
    rig.boot(2);
    rig.site.wait(5000);
    rig.expect(0, "cluster update new", "node 3: the update is not signed");
    rig.run_until(0, "stopped");
    assert_eq!(rig.reboots, [0; 0]);
}

#[test]
fn docker_containers_with_a_restart_policy_move_and_the_others_stop() {
    let cases = [("no", "exited"), ("always", "running")];
    let mut rig = Rig::new(3);
    let world = &mut rig.site.world;
    world
        .put_file(0, "app.wasm", &programs::compile("sleep").unwrap())
        .unwrap();
    world.exec_ok(0, "schedule run app.wasm --replicas 0");
    let mut docker = DockerClient::connect(world, 0);
    for (name, _) in cases {
        let host = json!({ "RestartPolicy": { "Name": name } });
        let body = json!({ "Image": "app", "Cmd": ["x"], "HostConfig": host }).to_string();
        docker.expect(
            world,
            &format!("POST /containers/create?name={name}"),
            &body,
            201,
        );
        docker.expect(world, &format!("POST /containers/{name}/start"), "", 204);
    }
    let mut answers = (0..3).map(|node| world.exec(node, "containers restart no-1").text);
    assert!(answers.any(|it| it.contains("use schedule restart no")));

    rig.expect(0, "cluster update new", "all nodes have");
    rig.run_until(1, "complete");
    let world = &mut rig.site.world;
    let mut docker = DockerClient::connect(world, 0);
    for (name, status) in cases {
        let shown = docker.expect(world, &format!("GET /containers/{name}/json"), "", 200);
        assert_eq!(shown["State"]["Status"], status);
        assert_ne!(shown["State"]["ExitCode"], 255, "{name} was not drained");
    }
}

#[test]
fn one_node_updates_itself_and_two_need_force() {
    for (count, line) in [(1, "cluster update new"), (2, "cluster update new --force")] {
        let mut rig = Rig::new(count);
        if count == 2 {
            rig.expect(0, "cluster update new", "add --force");
        }
        // The second run finds nothing to do.
        for _ in 0..2 {
            rig.expect(0, line, "all nodes have");
            rig.run_until(0, "complete");
            assert_eq!(rig.reboots.len(), count);
        }
        rig.expect_updated(true);
    }
}

#[test]
fn a_kernel_that_cannot_read_the_number_of_its_node_fails_its_trial() {
    let mut rig = Rig::new(2);
    let world = &mut rig.site.world;
    world
        .put_file(1, "new", &update_file(UPDATED_CODE, &UPDATE_KEY))
        .unwrap();
    world.exec_ok(1, "update install new");
    damage_records(world, 1, b"enrollment");
    world.crash(1);
    rig.boot(1);
    rig.site.world.run_for(Duration::from_secs(135));
    assert_eq!(rig.site.world.machine(1).power_actions.len(), 1);
}
