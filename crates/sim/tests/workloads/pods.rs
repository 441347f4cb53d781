//! Pods on a whole machine: their tenants, their secrets, and updates that fail.

use rayos_base::time::Duration;
use rayos_sim::segment::Segment;
use rayos_sim::{DiskSettings, Settings, TpmSettings, World, programs};

use crate::lan_node;

pub struct Node(pub World);

impl Node {
    pub fn new(setting: &str, tpm: Option<TpmSettings>) -> Self {
        let mut world = World::single(Settings {
            tpm,
            ..lan_node(&Segment::new(1), 1, DiskSettings::ssd(24), setting)
        });
        world.run_for(Duration::from_secs(3));
        world.format_disk(0, "disk0");
        world.run_for(Duration::from_secs(1));
        for name in ["count", "dial", "hello", "secret", "sleep", "trap", "web"] {
            world
                .put_file(0, "a.wasm", &programs::compile(name).unwrap())
                .unwrap();
            world.exec_ok(0, &format!("containers pull a.wasm {name}"));
        }
        Self(world)
    }

    #[track_caller]
    pub fn expect(&mut self, line: &str, part: &str) {
        let answer = self.0.try_exec(0, line, Duration::from_secs(100)).unwrap();
        let text = answer.text.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(text.contains(part), "{line}: {text}");
        self.0.run_for(Duration::from_millis(100));
    }

    #[track_caller]
    fn apply(&mut self, services: &str, part: &str) {
        self.put_file("a.yaml", &format!("services:\n{services}"));
        self.expect("schedule apply a.yaml", part);
    }

    pub fn put_file(&mut self, path: &str, text: &str) {
        self.0.put_file(0, path, text.as_bytes()).unwrap();
    }

    fn tpm(&mut self) -> &mut rayos_sim::SimTpm {
        self.0.machine(0).tpm.as_mut().unwrap()
    }

    fn cut_power(&mut self) {
        self.0.power_cycle(0);
        self.0.run_for(Duration::from_secs(5));
    }
}

#[test]
fn a_pod_has_its_own_rights_and_the_next_one_inherits_none() {
    let mut node = Node::new("", None);
    for (line, part) in [
        (
            "containers run web --pod shop -p 8081 -m 128K --restart no",
            "started",
        ),
        ("containers run web --name other -p 8082 -m 128K", "started"),
        (
            "containers run count --pod shop -v data:/data -m 128K --restart no",
            "started",
        ),
        (
            "cap list | match tenant-64",
            "tenant-64 NET|DISK_R|DISK_W none",
        ),
        ("cap list | match tenant-65", "tenant-65 NET none"),
        ("containers run hello --tenant 64", "from 1 to 63"),
        ("security rule add deny tenant-64 write file:data", "deny"),
        ("containers start count", "denied by the security policy"),
        (
            "cap standing tenant-64 none; containers restart web",
            "does not hold NET",
        ),
        ("net fetch http://127.0.0.1:8082/", "status 200"),
        (
            "cap grant tenant-64 GPU 1h; device quota set 64 network-out 1",
            "network-out",
        ),
        ("containers pods delete shop", "removed"),
        (
            "containers run sleep -m 128K; containers show sleep",
            "tenant 64",
        ),
        ("cap list | match tenant-64", "tenant-64 none none"),
        ("device quota 64", "network-out none"),
    ] {
        node.expect(line, part);
    }
}

#[test]
fn the_policy_binds_the_last_tenant_from_its_first_right_on() {
    let mut node = Node::new("", None);
    node.expect(
        "security rule add at 1 deny tenant-255 write device:gpu",
        "deny",
    );
    node.expect(
        "cap grant 255 GPU 1h; cap list",
        "tenant-255 none GPU NET|DISK_R|DISK_W|INPUT",
    );
    node.expect(
        "storage create db --type block --size 1M; storage attach db 255",
        "attached",
    );
    node.cut_power();
    node.expect("storage volumes", " 255 ");
}

#[test]
fn only_the_services_of_one_project_reach_each_other_by_name() {
    let mut node = Node::new("", None);
    for (image, options) in [
        ("web", "--name a-site --expose 80"),
        ("dial", "--name a-client -- site 80"),
    ] {
        node.expect(
            &format!("containers run {image} --project a --restart no -m 128K {options}"),
            "started",
        );
    }
    for (line, part) in [
        ("containers logs a-client", "200 OK"),
        ("containers exec a-client site 80", "200 OK"),
        ("containers exec a-client site 81", "exit code 14"),
        ("containers create dial -m 128K --project b", "created"),
        ("containers exec dial site 80", "exit code"),
        ("containers exec dial 198.19.128.1 80", "exit code"),
    ] {
        node.expect(line, part);
    }
}

#[test]
fn an_update_that_fails_brings_the_old_service_back() {
    let mut node = Node::new("", None);
    let site = |keys: &str| {
        let deploy = "deploy: {update_config: {failure_action: rollback}}";
        format!(" site:\n  ports: ['8081:8081']\n  {deploy}\n  {keys}")
    };
    node.apply(&site("image: web"), "started a-site-1");
    // Replace the image, so that only the old container still has the original program.
    node.0
        .put_file(0, "a.wasm", &programs::compile("trap").unwrap())
        .unwrap();
    node.expect("containers pull a.wasm web", "stored");
    for (keys, why) in [
        // The reason is the trap or its exit code, depending on which the command sees first.
        ("image: web", ""),
        ("image: sleep\n  mem_limit: 4K", "--memory"),
        (
            "image: sleep\n  labels: {rayos.readiness: 'tcp,port=8081'}",
            "its probe fails: timed out",
        ),
    ] {
        node.apply(&site(keys), &format!("{why}; rolled back"));
        node.expect("net fetch http://127.0.0.1:8081/", "status 200");
    }
    node.cut_power();
    node.expect("net fetch http://127.0.0.1:8081/", "status 200");
}

#[test]
fn a_service_starts_after_those_that_it_depends_on() {
    let mut node = Node::new("", None);
    let file = |job: &str| {
        format!(
            " site:\n  image: sleep\n  depends_on:\n   job:\n    condition: service_completed_successfully\n \
        job:\n  image: {job}"
        )
    };
    node.apply(&file("hello\n  depends_on: [site]"), "cycle");
    node.apply(&file("trap"), "service site: depends on job: ");
    assert!(!node.0.exec_ok(0, "schedule status").contains("running"));
    node.apply(&file("hello"), "updated a-job-1 started a-site-1");
    node.expect("schedule show a-job-1", "state exited (0)");
}

#[test]
fn the_back_off_of_a_container_that_cannot_start_stays_at_its_maximum() {
    let mut node = Node::new("", None);
    node.0.exec(0, "schedule run sleep --memory 1K");
    // The restart delays are 1, 2, 4, 8, 16, 32 and 60 seconds.
    node.0.run_for(Duration::from_secs(150));
    node.expect("containers show sleep-1", "restarts 7 ");
}

#[test]
fn containers_start_during_a_tpm_outage_and_the_notary_gets_its_key_after_it() {
    let mut node = Node::new("", Some(TpmSettings::default()));
    let before = node.tpm().command_count();
    node.cut_power();
    let per_boot = node.tpm().command_count() - before;
    // The last TPM commands of a boot load the keys.
    for command in [1, per_boot - 3] {
        node.tpm().settings_mut().stalls_from = Some(node.tpm().command_count() + command);
        node.cut_power();
        node.0.run_for(Duration::from_secs(45));
        node.expect("monitor alerts", "tpm-failed firing");
        node.expect(
            &format!("containers run hello --name h{command} -m 128K"),
            "started",
        );
        node.tpm().settings_mut().stalls_from = None;
        node.0.run_for(Duration::from_secs(100));
        node.expect("bft status", "in the TPM");
    }
}

#[test]
fn a_service_without_ready_replicas_raises_an_alert_unless_it_is_scaled_to_zero() {
    let mut node = Node::new("", None);
    node.0.exec(0, "schedule run sleep --memory 128K");
    node.0.exec(0, "schedule run trap --memory 128K");
    node.0.exec(
        0,
        "containers run trap --name loop -m 128K --restart always",
    );
    node.0.run_for(Duration::from_secs(75));
    node.expect("monitor alerts", "crash-loop container=loop pending");
    node.expect("monitor alerts", "service-down service=trap firing");
    node.0.exec_ok(0, "schedule scale trap 0");
    node.0.run_for(Duration::from_secs(30));
    assert!(!node.0.exec_ok(0, "monitor alerts").contains("service-down"));
}

#[test]
fn linux_options_survive_a_reboot_and_are_refused_for_webassembly() {
    const OPTIONS: &str = "--read-only --ulimit core=0 --group-add 7 -v data:/data:ro -m 128K";
    let mut node = Node::new("", None);
    for option in [
        "--read-only",
        "--tmpfs /tmp",
        "-v other:/data:ro",
        "-v other/a:/data",
        "-p 53/udp",
    ] {
        node.expect(
            &format!("containers run {option} sleep"),
            "is for Linux images",
        );
    }

    node.expect(
        &format!("containers create {OPTIONS} --name own sleep -v"),
        "created",
    );
    node.expect(
        &format!("schedule run sleep --replicas 0 --node 1 {OPTIONS}"),
        "created",
    );
    node.0
        .exec_ok(0, "schedule set sleep --no-new-privileges --ulimit nproc=9");

    node.cut_power();
    for part in ["--read-only", "core=0", "--group-add", "data:/data:ro"] {
        node.expect("containers show own", part);
        node.expect("schedule options sleep", part);
    }
    node.expect("schedule options sleep", "--no-new-privileges");
}

#[test]
fn a_volume_is_populated_once_and_has_snapshots_and_backups() {
    let mut node = Node::new("", None);
    let noise = Vec::from_iter((0..700_001_u32).map(|it| (it % 251) as u8));
    node.expect("mkdir data; mkdir data/deep; put data/count 4", "wrote");
    node.0.put_file(0, "data/deep/noise", &noise).unwrap();
    let sum = rayos_base::digest::Hex(&rayos_base::digest::sha256(&[&noise])).to_string();

    for (line, part) in [
        ("containers volumes show data", "no such volume"),
        ("containers create count -v data:/data -m 128K", "created"),
        ("containers exec count", "5"),
        (
            "rm data/deep/noise; containers run sleep -v data:/data -m 128K",
            "started",
        ),
        ("containers volumes", "count sleep"),
        ("storage snapshot fs.data five; containers exec count", "6"),
        ("storage restore fs.data five", "a container uses"),
        ("storage delete fs.data", "a container uses"),
        ("storage write fs.data 0 x", "a container uses"),
        (
            "backup target add local backups; backup create local",
            "created",
        ),
        (
            "containers stop sleep; storage restore fs.data five",
            "rolled",
        ),
        ("containers exec count", "6"),
        (
            "storage write fs.data 0 x; containers exec count",
            "unknown file system",
        ),
        (
            "storage delete five; backup restore local --force",
            "restored",
        ),
        ("containers exec count", "7"),
        (
            "containers volumes export data out; sum out/deep/noise",
            &sum,
        ),
        ("containers volumes export data out", "already exists"),
        ("containers volumes import data none", "no such directory"),
    ] {
        node.expect(line, part);
    }
}
