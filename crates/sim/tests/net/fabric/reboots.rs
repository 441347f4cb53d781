//! Network settings that are restored after a power cut.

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

#[test]
fn all_settings_come_back_and_deleted_ones_do_not() {
    let mut site = with_disk(&[
        "network create web --nat --limit 80mbit",
        "network create db --subnet 10.9.0.0/24 --no-dhcp",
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
    let before = queries.map(|it| site.ask(0, it));
    cut_power(&mut site);
    assert_eq!(queries.map(|it| site.ask(0, it)), before);
    site.ask(
        0,
        "network delete web; firewall remove 1; firewall remove 1",
    );
    cut_power(&mut site);
    assert!(!site.ask(0, "network; network routes").contains("web"));
    assert!(site.network(0).firewall().rules().is_empty());
    assert!(!site.ask(0, "log warn").contains("not restored"));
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

    let (other, machine) = (site.attach(0, 2, "web"), site.attach(0, 1, "web"));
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
    for port in 1..=2000 {
        site.ask(0, &format!("firewall add deny in tcp port {port}"));
    }
    site.world.run_for(Duration::from_secs(1));
    site.world.serial(0).take_output();
    let log = site.ask(0, "log error");
    assert!(log.contains("not saved"), "{log}");
    cut_power(&mut site);
    assert!(site.ask(0, "network").contains("web"));
}
