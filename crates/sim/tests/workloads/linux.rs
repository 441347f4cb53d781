//! Linux containers on the simulated guest: how long their outages last, and what `status` says when they fail.
//!
//! The limits are in simulated time, so they do not depend on the host. The guest's boot takes 2.2 s of it.

mod expired_leases;
mod layers;
mod moves;
mod nas;
mod network;
mod reach;
mod rehearsal;
mod sleep;

use crate::cluster::address::{IPV4, Site};
use crate::{assert_contains, lan_node};
use rayos_base::time::{Duration, Instant};
use rayos_sim::guest::conformance::{self, Step};
use rayos_sim::guest::{self, Action, Observation, Witness};
use rayos_sim::segment::Segment;
use rayos_sim::{DiskSettings, Settings, World};

pub(crate) const TOKEN: &str = "linux-admin-token";
pub(crate) const MEMORY_BYTES: u64 = 384 << 20;
const HTTP_PORT: u16 = 80;
const SHOP_PORT: u16 = 3000;
const WITHIN: Duration = Duration::from_secs(60);
const SHOP: &str = "open /data/1; use 32; listen 80 hello; repeat; append; sync; sleep 1";

struct Home {
    site: Site,
    witness: Witness,
    observations: Vec<Observation>,
}

impl Home {
    fn with_one_node() -> Self {
        let lan = Segment::new(0);
        let node = lan_node(&lan, 1, DiskSettings::default(), &format!("token={TOKEN}"));
        Self::new(vec![node], lan)
    }

    fn with_three_nodes() -> Self {
        let lan = Segment::new(0);
        let nodes = Settings::founding_nodes(&lan, 3, &format!("token={TOKEN}"));
        let mut home = Self::new(nodes, lan);
        home.site.world.exec_ok(0, "diststore start");
        home
    }

    fn new(mut machines: Vec<Settings>, lan: Segment) -> Self {
        let witness = Witness::default();
        for (index, machine) in machines.iter_mut().enumerate() {
            machine.memory_bytes = MEMORY_BYTES;
            machine.disks = vec![DiskSettings::ssd(256)];
            machine.witness = Some(witness.on_machine(index));
        }

        let world = World::with_formatted_disks(machines, Duration::from_secs(2));
        let mut site = Site::around(world, lan, IPV4);
        upload_images(&mut site);
        Self {
            site,
            witness,
            observations: Vec::new(),
        }
    }

    fn now(&self) -> Instant {
        self.site.world.now()
    }

    /// Deploys a Compose project whose only service runs the script.
    fn deploy(&mut self, script: &str) {
        let file = format!(
            "name: shop
services:
  web: {{image: 'busybox:1', command: ['{script}'], ports: ['{SHOP_PORT}:80'], volumes: ['data:/data']}}
volumes:
  data:
"
        );
        let world = &mut self.site.world;
        world.put_file(0, "shop.yml", file.as_bytes()).unwrap();
        world.exec_ok(0, "schedule apply shop.yml --detach");
    }

    /// Deploys the shop, and returns the machine on which it runs.
    fn deploy_shop(&mut self) -> usize {
        self.deploy(SHOP);
        self.time_until_served();
        self.wait_for("status", "ok");
        self.site.wait(3000);
        self.machine()
    }

    #[track_caller]
    fn wait_for(&mut self, line: &str, text: &str) {
        self.wait_on_node(0, line, text);
    }

    #[track_caller]
    fn wait_on_node(&mut self, node: usize, line: &str, text: &str) {
        let deadline = self.now() + WITHIN;
        loop {
            let answer = self.site.world.exec(node, line).text;
            if answer.contains(text) {
                return;
            }
            assert!(self.now() < deadline, "{line}: no {text:?} in {answer}");
            self.site.wait(500);
        }
    }

    #[track_caller]
    fn time_until_served(&mut self) -> Duration {
        let start = self.now();
        while self.site.fetch(SHOP_PORT, b"\n") != "hello\n" {
            assert!(self.now() < start + WITHIN, "the shop does not answer");
        }
        self.now().since(start)
    }

    fn actions(&mut self) -> impl DoubleEndedIterator<Item = &Action> {
        self.observations.extend(self.witness.take());
        self.observations.iter().map(|it| &it.action)
    }

    fn count(&mut self, action: &Action) -> usize {
        self.actions().filter(|it| *it == action).count()
    }

    /// The machine on which the container has last done something.
    fn machine(&mut self) -> usize {
        self.observations.extend(self.witness.take());
        self.observations.last().unwrap().machine
    }
}

/// Uploads the simulated guest, and `busybox:1`, whose argument is a script.
pub(crate) fn upload_images(site: &mut Site) {
    upload_image(site, "linux-runtime", &guest::runtime_file());
    upload_image(site, "busybox:1", &guest::image_archive(1));
}

fn upload_image(site: &mut Site, name: &str, file: &[u8]) {
    let head = format!(
        "PUT /images/{name} HTTP/1.1\r\nHost: home\r\nAuthorization: Bearer {TOKEN}\r\nContent-Length: {}\r\n\r\n",
        file.len()
    );
    let socket = site.dial(HTTP_PORT);
    let mut response = site.exchange(socket, head.as_bytes());
    for chunk in file.chunks(2048) {
        response.extend(site.exchange(socket, chunk));
    }

    let deadline = site.world.now() + WITHIN;
    while response.is_empty() && site.world.now() < deadline {
        response = site.exchange(socket, b"");
    }
    assert_contains(&String::from_utf8_lossy(&response), "HTTP/1.1 20");
}

#[test]
fn the_simulated_guest_behaves_as_linux_does() {
    let mut home = Home::with_one_node();
    home.site.world.exec_ok(0, "project shared add /mnt/media");
    for step in conformance::steps() {
        match step {
            Step::Run(line) => drop(home.site.world.exec_ok(0, &line)),
            Step::WaitFor { line, text } => home.wait_for(&line, text),
        }
    }
}

#[test]
fn a_container_answers_with_its_data_within_12_seconds_after_its_node_has_died() {
    let mut home = Home::with_three_nodes();
    let machine = home.deploy_shop();
    let synced_count = home.count(&Action::Synced { file: 1 });
    assert!(synced_count > 0);

    home.site.world.crash(machine);
    let outage = home.time_until_served();
    assert!(outage < Duration::from_secs(12), "{outage}");

    let found_count = home.actions().rev().find_map(|action| match action {
        Action::Opened { records, .. } => Some(records.len()),
        _ => None,
    });
    assert!(found_count >= Some(synced_count), "{found_count:?}");
}

#[test]
fn a_container_answers_within_5_seconds_after_the_switch_is_on_again() {
    let mut home = Home::with_three_nodes();
    let machine = home.deploy_shop();

    (0..3).for_each(|port| home.site.lan.set_link(port, false));
    home.site.wait(30_000);
    (0..3).for_each(|port| home.site.lan.set_link(port, true));
    let delay = home.time_until_served();
    assert!(delay < Duration::from_secs(5), "{delay}");

    assert_eq!(home.count(&Action::Started), 1);
    assert_eq!(home.machine(), machine);
}

#[test]
fn a_drain_delays_an_open_connection_by_less_than_a_second() {
    let mut home = Home::with_three_nodes();
    let machine = home.deploy_shop();
    let socket = home.site.dial(SHOP_PORT);

    let drain = format!("cluster drain {}", machine + 1);
    home.site.world.exec_ok(machine, &drain);
    let end = home.now() + Duration::from_secs(10);
    while home.now() < end {
        let start = home.now();
        let mut answer = home.site.exchange(socket, b"\n");
        while answer.is_empty() && home.now() < start + Duration::from_secs(1) {
            answer = home.site.exchange(socket, b"");
        }
        assert_eq!(answer, b"hello\n", "at {start}");
    }

    assert_eq!(home.count(&Action::Started), 1);
    assert_ne!(home.machine(), machine);
}

#[test]
fn a_connection_outlasts_a_pause_that_ends_before_the_next_holder_has_the_address() {
    let mut home = Home::with_three_nodes();
    home.deploy_shop();
    let socket = home.site.dial(SHOP_PORT);

    let holder = home.site.holder();
    home.site.make_leader((holder + 1) % 3);
    home.site.world.pause(holder, Duration::from_millis(800));
    home.site.wait(800);
    for _ in 0..30 {
        assert_eq!(home.site.exchange(socket, b"\n"), b"hello\n");
    }
    assert_ne!(home.site.holder(), holder);
}

#[test]
fn a_node_that_is_cut_off_does_not_call_a_stopped_project_unchanged() {
    let mut home = Home::with_three_nodes();
    let machine = home.deploy_shop();

    // The file is on machine 0.
    let other = machine.max(1);
    home.site.make_leader(other);
    home.site.isolate(0);
    home.site.wait(3000);
    home.site.world.exec_ok(other, "project stop shop");

    let answer = home.site.world.exec(0, "schedule apply shop.yml --detach");
    assert!(!answer.has_succeeded, "{}", answer.text);
}

#[test]
fn status_warns_of_a_compose_service_that_has_crashed_until_its_project_is_stopped() {
    let mut home = Home::with_three_nodes();
    home.deploy("sleep 1; exit 3");
    home.wait_for("schedule", "exited (3)");
    home.site.wait(10_000);
    let line = "status problems | match shop-web-1";
    let problems = home.site.world.exec_ok(0, line);
    assert_contains(&problems, "start it again, or remove it");
    assert!(!problems.contains("critical"), "{problems}");

    home.site.world.exec_ok(0, "project stop shop");
    home.site.wait(3000);
    let problems = home.site.world.exec_ok(0, "status problems");
    assert!(!problems.contains("shop-web-1"), "{problems}");

    home.site.world.exec(0, "project start shop");
    home.site.wait(10_000);
    assert_eq!(home.count(&Action::Started), 2);
}

#[test]
fn status_does_not_blame_a_limit_when_the_node_lacks_the_memory() {
    let mut home = Home::with_one_node();
    let line = "containers run busybox:1 --restart no -- 'use 999'";
    home.site.world.exec_ok(0, line);
    home.wait_for("status problems", "busybox could not get more memory");
}
