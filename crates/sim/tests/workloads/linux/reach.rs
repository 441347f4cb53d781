//! What reaches beyond a project: the `localhost` of others, shared paths and the LAN.

use super::{Home, TOKEN};
use crate::{assert_contains, lan_node};
use rayos_kernel::net::network::Network;
use rayos_kernel::registry::Lookup;
use rayos_sim::DiskSettings;
use rayos_sim::guest::Action;
use rayos_sim::segment::Segment;

const IDLE: &str = "-- 'repeat; sleep 1'";

impl Home {
    /// Each node has one card, as a PC does. That of node 2 has the address 52:54:00:77:00:02.
    fn with_three_nodes_on_the_lan() -> Self {
        let lan = Segment::new(0);
        let key = "a-cluster-key-0123456789abcdef0123";
        let nodes = [1, 2, 3].map(|node| {
            let settings = format!("node={node} founders=3 cluster-key={key} token={TOKEN}");
            lan_node(&lan, node, DiskSettings::default(), &settings)
        });
        Self::new(nodes.into(), lan)
    }

    /// Creates a user, and returns a token of that user.
    fn create_user_with_token(&mut self, name: &str, options: &str) -> String {
        let world = &mut self.site.world;
        world.exec_ok(0, &format!("user create {name} {options}"));
        world.exec_ok(0, &format!("user token create {name} --expires never"))[..32].into()
    }

    /// Creates or updates a service, and waits until it has a ready replica.
    fn run_idle_service(&mut self, name: &str, options: &str) {
        let line = format!("schedule run busybox:1 --name {name} {options} {IDLE}");
        self.site.world.exec_ok(0, &line);
        self.wait_for("ps | where state=ready", name);
    }

    /// Waits for longer than a process takes to report that it is alive.
    fn has_live_process(&mut self) -> bool {
        let before = self.count(&Action::Alive);
        self.site.wait(6000);
        self.count(&Action::Alive) > before
    }

    /// The ports that containers with the host's network have at `localhost`.
    fn localhost_ports(&mut self) -> Vec<u16> {
        self.site.wait(1000);
        let cx = self.site.world.kernel(0).cx();
        let router = cx.get::<Network>().container_router.borrow();
        router.host_ports().map(|(_, port)| port).collect()
    }
}

#[test]
fn a_limited_user_gets_nothing_that_other_projects_send_to_localhost() {
    let mut home = Home::with_one_node();
    let options = "--project shop --memory 32M --loopback-port 5432:80";
    home.run_idle_service("shop-web", options);
    assert_eq!(home.localhost_ports(), [5432]);

    // The user has changed nothing yet, but may enter the container.
    let root = home.create_user_with_token("root", "--role admin");
    let ann = home.create_user_with_token("ann", "--role operator --project shop");
    assert_eq!(home.localhost_ports(), [0_u16; 0]);

    // A port that the user has chosen gains nothing when the user goes.
    for line in [
        "user console-login on",
        &ann,
        "schedule set shop-web --loopback-port 6379:80",
        "exit",
        &root,
        "user delete ann",
    ] {
        home.site.world.exec_ok(0, line);
    }
    assert_eq!(home.localhost_ports(), [0_u16; 0]);
}

#[test]
fn a_version_that_was_rolled_back_to_ends_when_its_grant_is_revoked() {
    const GRANTS: [(&str, &str); 2] = [
        ("user lan grant ann", "has no right to the LAN"),
        (
            "project shared grant /mnt/media shop",
            "has no right to a share",
        ),
    ];
    let mut home = Home::with_one_node();
    home.create_user_with_token("ann", "--role operator --project shop");
    home.site.world.exec_ok(0, "project shared add /mnt/media");
    for (grant, _) in GRANTS {
        home.site.world.exec_ok(0, grant);
    }
    let options = "--project shop --lan macvlan --lan-ip 10.77.0.70 --shared /mnt/media:/media";
    home.run_idle_service("shop-web", options);
    home.site.wait(1000);

    // After this, the configuration has a version that needs no grant.
    let update = "schedule run busybox:1 --name shop-web --project shop --restart no -- 'exit 3'";
    home.site.world.exec_ok(0, update);
    home.wait_for("schedule", "rolled back");

    for (grant, reason) in GRANTS {
        // A pause is no shelter, because a privileged neighbour in the machine can end it.
        if grant.contains("shared") {
            let list = home
                .site
                .world
                .exec_ok(0, "containers list | match running");
            let name = list
                .split_whitespace()
                .find(|it| it.starts_with("shop-web-"));
            let pause = format!("containers pause {}", name.unwrap());
            home.site.world.exec_ok(0, &pause);
        }

        let revocation = grant.replace("grant", "revoke");
        home.site.world.exec_ok(0, &revocation);
        home.wait_for("schedule show shop-web", reason);

        // Its restart policy does not bring it back.
        let started_count = home.count(&Action::Started);
        home.site.wait(4000);
        assert_eq!(home.count(&Action::Started), started_count, "{revocation}");

        home.site.world.exec_ok(0, grant);
        home.wait_for("ps | where state=ready", "shop-web");
    }
}

#[test]
fn a_container_that_is_stopping_ends_when_its_grant_is_revoked() {
    let mut home = Home::with_one_node();
    home.create_user_with_token("ann", "--role operator --project shop");
    home.site.world.exec_ok(0, "user lan grant ann");
    let options = "--project shop --lan macvlan --lan-ip 10.77.0.70 --stop-timeout 5m";
    home.run_idle_service("shop-web", options);

    // The script ignores the stop signal.
    home.site.world.exec_ok(0, "schedule remove shop-web");
    home.site.wait(1000);
    assert_eq!(home.count(&Action::GotStopSignal), 1);
    assert!(home.has_live_process());

    home.site.world.exec_ok(0, "user lan revoke ann");
    home.site.wait(1000);
    assert!(!home.has_live_process());
}

#[test]
fn a_container_gets_no_address_of_another_node() {
    let mut home = Home::with_three_nodes_on_the_lan();
    // Nodes report their addresses once the cluster has a service.
    let first = "schedule run busybox:1 --name first --replicas 0";
    home.site.world.exec_ok(0, first);
    home.site.wait(2000);

    for (name, addresses, reason) in [
        (
            "mac",
            "10.77.0.70 --mac-address 52:54:00:77:00:02",
            "its MAC address is that of a node",
        ),
        ("ip", "10.77.0.2", "10.77.0.2 belongs to a node"),
    ] {
        let options = format!("--name {name} --node 1 --lan macvlan --lan-ip {addresses}");
        let line = format!("schedule run busybox:1 {options} {IDLE}");
        home.site.world.exec_ok(0, &line);
        home.wait_for(&format!("schedule show {name}"), reason);
    }
    assert_eq!(home.count(&Action::ClaimedAddress), 0);
}

#[test]
fn status_and_a_drain_say_that_a_container_on_the_lan_restarts() {
    let mut home = Home::with_three_nodes_on_the_lan();
    home.run_idle_service("hub", "--lan macvlan --lan-ip 10.77.0.70");
    let drain = format!("cluster drain {}", home.machine() + 1);
    home.run_idle_service("web", "");

    let world = &mut home.site.world;
    let note = world.exec_ok(0, "status problems | match migrate");
    assert_contains(&note, "a drain or an update restarts these");
    assert!(note.contains("hub") && !note.contains("web"), "{note}");

    let why = "it has an address on the LAN";
    assert_contains(&world.exec_ok(0, "schedule show hub"), why);
    assert_contains(&world.exec_ok(0, &drain), why);
}
