//! Network settings across power cuts and in files.

use rayos_base::time::Duration;

use super::site::{Host::Wire, *};

fn with_disk(commands: &[&str]) -> Site {
    let mut site = Site::single_node(&[]);
    site.world.format_disk(0, "disk0");
    commands.iter().for_each(|it| _ = site.ask(0, it));
    site
}

fn cut_power(site: &mut Site) {
    site.world.run_for(Duration::from_secs(1));
    site.world.power_cycle(0);
    site.world.run_for(Duration::from_secs(20));
    site.world.serial(0).take_output();
}

/// A boot creates networks in the order of their names.
fn sorted_lines(site: &mut Site, query: &str) -> Vec<String> {
    let mut lines = Vec::from_iter(site.ask(0, query).lines().map(String::from));
    lines.sort();
    lines
}

#[test]
fn all_settings_come_back_and_deleted_ones_do_not() {
    let mut site = with_disk(&[
        "network create db --subnet 10.9.0.0/24 --no-dhcp",
        "network create web --nat --limit 80mbit",
        "network create all --overlay 42",
        "network create lan --uplink eth1 --priority 4096 --ageing 60s",
        "network connect lan eth1 --trunk 10,20 --native 1",
        "network connect lan one --access 10 --class voice --limit 1MB/s",
        "network routes add web db; network routes add db eth0; network suspend db",
        "network nat add tcp 8080 10.88.0.2:80; network peers add all 192.0.2.7",
        "netio shape lan/one --rate 100mbit --scheduler wfq",
        "netio class lan/one video --weight 3 --rate 20mbit",
        "firewall add deny in tcp from 10.0.0.0/8 source-port 5-9 port 23",
        "firewall add reject udp to fd00::1 at 1",
    ]);
    site.world.run_for(Duration::from_secs(20));

    let queries = [
        "network",
        "network vlans",
        "network routes",
        "network nat",
        "network peers",
        "netio queues | match lan/one",
        "firewall list",
    ];

    let before = queries.map(|it| sorted_lines(&mut site, it));
    cut_power(&mut site);
    assert_eq!(queries.map(|it| sorted_lines(&mut site, it)), before);

    site.ask(
        0,
        "network delete web; firewall remove 1; firewall remove 1",
    );
    cut_power(&mut site);
    assert!(!site.ask(0, "network; network routes").contains("web"));
    assert!(site.network(0).firewall().rules().is_empty());
    assert!(!site.ask(0, "log warn").contains("not in force"));
}

#[test]
fn a_machine_keeps_its_address_and_its_forward_and_a_rule_its_interface() {
    let mut site = with_disk(&[
        "network create first --nat; network create web --nat; network delete first",
        "network nat add udp 7 10.88.1.2:7",
    ]);
    let interface = site.network(0).stack().interfaces.find("web").unwrap();
    site.ask(0, &format!("firewall add deny tcp interface {interface}"));
    site.world.run_for(Duration::from_secs(1));
    let machine = site.attach(0, 1, "web");
    assert_eq!(site.lease(machine, mac(1)), [10, 88, 1, 2]);
    cut_power(&mut site);

    let other = site.attach(0, 2, "web");
    let machine = site.attach(0, 1, "web");
    assert_eq!(site.lease(other, mac(2)), [10, 88, 1, 3]);
    assert_eq!(site.lease(machine, mac(1)), [10, 88, 1, 2]);
    site.exchange_arp(machine, mac(1), [10, 88, 1, 2]);
    let card = site.exchange_arp(Wire(0), mac(99), [192, 0, 2, 99]);
    let request = udp((mac(99), card), "192.0.2.99:5", "192.0.2.1:7", b"?");
    assert_eq!(site.exchange(Wire(0), &request, machine).len(), 1);
    let network = site.network(0);
    assert_ne!(network.stack().interfaces.find("web"), Some(interface));
    assert_eq!(
        network.firewall().rules()[0].rule.interface,
        network.stack().interfaces.find("web")
    );
}

#[test]
fn a_disk_that_is_too_small_says_so_and_keeps_the_last_settings_that_fit() {
    let mut site = with_disk(&["network create web --nat"]);
    site.world.run_for(Duration::from_secs(1));
    let rules = Vec::from_iter(
        (1..=2000)
            .map(|port| format!("deny in tcp from 203.0.113.0/24 to 192.0.2.0/24 port {port}")),
    );
    let answer = apply(&mut site, &format!("[firewall]\nrules = {rules:?}"));
    assert!(answer.contains("the disk is too small"), "{answer}");
    cut_power(&mut site);
    assert!(site.ask(0, "network").contains("web"));
}

#[test]
fn polling_survives_a_power_cut_and_an_export_and_apply() {
    let mut site = with_disk(&["netio poll eth1 on"]);
    site.world.power_cycle(0);
    assert!(site.ask(0, "netio packets").contains("yes"));
    let file = site.ask(0, "config export");
    let mut blank = with_disk(&["ls"]);
    apply(&mut blank, &file.replace("version = 1", ""));
    assert!(blank.ask(0, "netio packets").contains("yes"));
}

fn apply(site: &mut Site, tables: &str) -> String {
    let file = format!("version = 1\n{tables}\n");
    site.world.put_file(0, "net.toml", file.as_bytes()).unwrap();
    site.world.exec(0, "config apply net.toml").text
}

#[test]
fn a_rule_waits_for_its_interface_and_keeps_its_hits() {
    let mut site = Site::single_node(&["firewall add deny udp port 9 interface web"]);
    let hits_in = |site: &mut Site, network: &str, number: u8| {
        site.ask(0, &format!("network create {network} --nat"));
        let machine = site.attach(0, number.into(), network);
        let own = mac(number.into());
        let gateway = site.exchange_arp(machine, own, [10, 88, number, 2]);
        let [from, to] = [2, 1].map(|host| format!("10.88.{number}.{host}:9"));
        site.exchange(machine, &udp((own, gateway), &from, &to, b"?"), machine);
        site.ask(0, "firewall add deny tcp port 23 at 1");
        site.network(0)
            .firewall()
            .rules()
            .last()
            .unwrap()
            .hits
            .packets
    };
    site.ask(0, "network create web --nat; network delete web");
    assert_eq!(hits_in(&mut site, "other", 0), 0, "it reuses the index");
    assert_eq!(hits_in(&mut site, "web", 1), 1);
}

#[test]
fn a_file_changes_a_network_but_not_the_subnet_of_a_running_machine() {
    let mut site = with_disk(&["network create web --nat"]);
    let file =
        |subnet, rest| format!("[network.web]\nnat = true\nsubnet = '{subnet}.0.0/24'\n{rest}");
    apply(&mut site, &file("10.7", ""));
    let machine = site.attach(0, 1, "web");
    assert_eq!(site.lease(machine, mac(1)), [10, 7, 0, 2]);
    apply(&mut site, &file("10.7", "limit = '80mbit'"));
    for (subnet, rest, error) in [
        ("10.8", "", "stop them first"),
        ("10.7", "uplink = 'eth1'", "belongs to one node"),
        ("10.7", "routes = ['db']", "no network has that name"),
        ("10.7", "forwards.80 = '10.7.0.2:80'", "invalid port"),
        ("10.7", "ports.one.access = 4095", "a VLAN from"),
        ("10.7", "[firewall]\nrules = ['deny']", "missing condition"),
        ("10.7", "[lb.'a b']\nport = 1", "invalid name"),
        ("10.7", "[lb.ssh]\nport = 22", "reserved for SSH"),
        ("10.7", "[mesh.a]\ninstances.b = {}", "invalid address"),
    ] {
        let answer = apply(&mut site, &file(subnet, rest));
        assert!(answer.contains(error), "{answer}");
    }
    assert!(site.ask(0, "network").contains("9.5 MiB/s"));
    assert!(site.ask(0, "network leases").contains("10.7.0.2"));
}
