//! DHCP against third-party servers (QEMU's, dnsmasq, busybox's udhcpd), and NTP against chrony.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::Context;
use rayos_tests::lab::dhcp_server::{DhcpServer, POOL_FIRST, POOL_LAST};
use rayos_tests::lab::guest::Guest;
use rayos_tests::lab::{HOST, Lab};
use rayos_tests::poll;
use xtask::qemu::devices::Device;
use xtask::qemu::{Boot, QemuConfig};

/// How long to wait for a lease. This exceeds the one-minute retransmission interval of a renewal.
const LEASED_WITHIN: Duration = Duration::from_secs(120);
/// The number of DHCP clients: one for the NIC itself and one per tenant.
const CLIENTS: usize = 8;
const LOGGED_WITHIN: Duration = Duration::from_secs(60);
/// The shortest lease that dnsmasq grants. Tests shorten the renewal (T1) and rebinding (T2) timers instead.
const DNSMASQ_LEASE_SECONDS: u32 = 120;

/// Returns the field `key` of the first client in `dhcp status`.
fn client(guest: &mut Guest, key: &str) -> anyhow::Result<String> {
    let report = guest.run("dhcp status")?;
    let value = report.fields("client")?.get(key).cloned();
    let value = value.with_context(|| format!("the client has no {key}"))?;
    Ok(value
        .as_str()
        .map_or_else(|| value.to_string(), String::from))
}

fn expect_state(guest: &mut Guest, states: &[&str], within: Duration) {
    let mut last = String::new();
    poll::until(&format!("a client in one of {states:?}"), within, || {
        last = client(guest, "state")?;
        Ok(states.contains(&last.as_str()).then_some(()))
    })
    .with_context(|| format!("it is {last}"))
    .unwrap();
}

/// Waits for a lease, and returns its address.
fn leased(guest: &mut Guest, within: Duration) -> Ipv4Addr {
    poll::until("a lease", within, || {
        let report = guest.run("dhcp status")?;
        let client = report.fields("client")?;
        if client["state"] != "bound" {
            return Ok(None);
        }
        let address = client["address"]
            .as_str()
            .and_then(|it| it.split('/').next());
        Ok(Some(address.context("no address")?.parse()?))
    })
    .unwrap()
}

#[test]
fn the_second_port_gets_the_lease_if_the_first_has_no_server() -> anyhow::Result<()> {
    let config = QemuConfig::new(Boot::Pvh)
        .qemu_args(&[
            "-netdev",
            "hubport,id=dead-end,hubid=0",
            "-netdev",
            "user,id=lan",
        ])
        .qemu_args(&[
            "-device",
            "e1000e,netdev=dead-end",
            "-device",
            "e1000e,netdev=lan",
        ]);
    let mut guest = Guest::boot_plain(&config)?;

    guest.wait_for_output("log", "the uplink is now eth1")?;
    guest.expect_output("net interfaces | where role=uplink", "eth1")?;
    guest.wait_for_output("net routes", "10.0.2.2")?;
    guest.run("net ping 10.0.2.2 --count 1")?;
    guest.check_health()
}

/// Number of occurrences of an event in the history, including repetitions.
fn times(guest: &mut Guest, event: &str) -> u64 {
    let report = guest.run("dhcp history").unwrap();
    let events = report.column("transactions", "event").unwrap();
    let times = report.column("transactions", "count").unwrap();
    let rows = events.iter().zip(times);
    let rows = rows.filter(|(known, _)| **known == event);
    rows.map(|(_, times)| times.as_u64().unwrap()).sum()
}

/// The addresses of all clients.
fn leases(guest: &mut Guest) -> anyhow::Result<Vec<Ipv4Addr>> {
    let report = guest.run("dhcp leases")?;
    let addresses = report.column("leases", "address")?.into_iter();
    let texts = addresses.filter_map(|address| address.as_str()?.split('/').next());
    Ok(texts.filter_map(|word| word.parse().ok()).collect())
}

fn is_in_pool(address: Ipv4Addr) -> bool {
    (POOL_FIRST..=POOL_LAST).contains(&address)
}

fn dnsmasq_with_timers(lab: &Lab, renew: u32, rebind: u32) -> DhcpServer {
    let timers = [
        format!("--dhcp-option=option:T1,{renew}"),
        format!("--dhcp-option=option:T2,{rebind}"),
    ];
    let options = timers.each_ref().map(String::as_str);
    DhcpServer::dnsmasq(lab, DNSMASQ_LEASE_SECONDS, &options).unwrap()
}

#[test]
fn qemu_s_own_server_gives_a_lease() {
    let network = Device::user_network();
    let config = QemuConfig::new(Boot::Pvh).with_device(network);
    let mut guest = Guest::boot_plain(&config).unwrap();
    assert_eq!(
        leased(&mut guest, LEASED_WITHIN),
        Ipv4Addr::new(10, 0, 2, 15)
    );
    for (key, value) in [
        ("server", "10.0.2.2"),
        ("gateway", "10.0.2.2"),
        ("name_servers", "10.0.2.3"),
    ] {
        assert_eq!(client(&mut guest, key).unwrap(), value, "{key}");
    }
    guest.check_health().unwrap();
}

#[test]
fn dnsmasq_options_are_applied_and_commands_reach_the_server() {
    let lab = Lab::new().unwrap();
    let options = [
        "--domain=lab.test",
        "--dhcp-option=option:mtu,1400",
        "--dhcp-option=option:ntp-server,10.77.0.1",
        "--dhcp-option=option:domain-search,a.test,b.test",
        "--dhcp-option=option:classless-static-route,192.0.2.0/24,10.77.0.9,0.0.0.0/0,10.77.0.1",
    ];
    let mut dhcp = DhcpServer::dnsmasq(&lab, DNSMASQ_LEASE_SECONDS, &options).unwrap();
    let mut guest = Guest::boot_plain(&lab.machine()).unwrap();

    let address = leased(&mut guest, LEASED_WITHIN);
    assert!(is_in_pool(address));
    for (key, value) in [
        ("server", HOST.to_string()),
        ("gateway", HOST.to_string()),
        ("time_servers", HOST.to_string()),
        ("domain_name", "lab.test".to_string()),
        ("mtu", "1400".to_string()),
        ("search_domains", "a.test, b.test".to_string()),
    ] {
        assert_eq!(client(&mut guest, key).unwrap(), value, "{key}");
    }
    guest.wait_until_reachable(&lab, address.into()).unwrap();

    for (command, message) in [
        ("dhcp inform", "DHCPINFORM(bridge0)"),
        ("dhcp release", "DHCPRELEASE(bridge0)"),
    ] {
        guest.run(command).unwrap();
        let logged = format!("{message} {address}");
        dhcp.server.wait_for_log(&logged, LOGGED_WITHIN).unwrap();
    }
    assert_eq!(client(&mut guest, "state").unwrap(), "released");

    guest.run("dhcp renew").unwrap();
    assert_eq!(leased(&mut guest, LEASED_WITHIN), address);
}

#[test]
fn eight_clients_side_by_side_have_eight_addresses() {
    let lab = Lab::new().unwrap();
    let mut dhcp = DhcpServer::dnsmasq(&lab, DNSMASQ_LEASE_SECONDS, &[]).unwrap();
    let mut guest = Guest::boot_plain(&lab.machine()).unwrap();
    for tenant in 1..CLIENTS {
        let grant = format!("cap grant tenant-{tenant} NET 1h");
        guest.run(&grant).unwrap();
        guest.run(&format!("device tenant {tenant}")).unwrap();
    }
    let mut addresses = Vec::new();
    poll::until("eight leases", LEASED_WITHIN, || {
        addresses = leases(&mut guest)?;
        Ok((addresses.len() == CLIENTS).then_some(()))
    })
    .unwrap();
    let different: BTreeSet<_> = addresses.iter().collect();
    assert_eq!(different.len(), CLIENTS);
    for address in &addresses {
        let acknowledged = format!("DHCPACK(bridge0) {address}");
        dhcp.server
            .wait_for_log(&acknowledged, LOGGED_WITHIN)
            .unwrap();
    }
    // Each client has its own MAC address, and hence its own lease on the server.
    let macs = String::from_utf8(dhcp.read_lease_file()).unwrap();
    let macs = macs.lines().filter_map(|line| line.split(' ').nth(1));
    let macs: BTreeSet<_> = macs.filter(|word| word.len() == 17).collect();
    assert_eq!(macs.len(), CLIENTS);
    guest.check_health().unwrap();
}

#[test]
fn a_server_that_was_down_at_t1_extends_the_lease_at_t2() {
    let lab = Lab::new().unwrap();
    let mut dhcp = dnsmasq_with_timers(&lab, 3, 6);
    let mut guest = Guest::boot_plain(&lab.machine()).unwrap();
    let address = leased(&mut guest, LEASED_WITHIN);
    dhcp.server.stop();
    expect_state(&mut guest, &["renewing", "rebinding"], LEASED_WITHIN);
    // The next request is the broadcast at T2, because renewals are a minute apart.
    let mut again = dnsmasq_with_timers(&lab, 60, 90);
    let acknowledged = format!("DHCPACK(bridge0) {address}");
    again
        .server
        .wait_for_log(&acknowledged, LEASED_WITHIN)
        .unwrap();
    assert_eq!(leased(&mut guest, LEASED_WITHIN), address);
    assert!(times(&mut guest, "lease extended") >= 1);
}

#[test]
fn a_nak_on_renewal_leads_to_a_new_address() {
    let lab = Lab::new().unwrap();
    let mut dhcp = DhcpServer::dnsmasq(&lab, DNSMASQ_LEASE_SECONDS, &[]).unwrap();
    let mut guest = Guest::boot_plain(&lab.machine()).unwrap();
    let address = leased(&mut guest, LEASED_WITHIN);
    dhcp.server.stop();
    std::fs::remove_file(&dhcp.leases).unwrap();
    // The address is now reserved for another client.
    let reserved = format!("--dhcp-host=02:00:00:00:00:77,{address}");
    let options = ["--dhcp-authoritative", &reserved];
    let mut other = DhcpServer::dnsmasq(&lab, DNSMASQ_LEASE_SECONDS, &options).unwrap();
    guest.run("dhcp renew").unwrap();
    let refused = format!("DHCPNAK(bridge0) {address}");
    other.server.wait_for_log(&refused, LOGGED_WITHIN).unwrap();
    other.server.wait_for_log("DHCPACK", LOGGED_WITHIN).unwrap();
    let next = leased(&mut guest, LEASED_WITHIN);
    assert!(is_in_pool(next) && next != address);
}

#[test]
fn an_address_in_use_by_another_host_is_declined() {
    let lab = Lab::new().unwrap();
    let mut dhcp = DhcpServer::dnsmasq(&lab, DNSMASQ_LEASE_SECONDS, &[]).unwrap();
    let mut guest = Guest::boot_plain(&lab.machine()).unwrap();
    let address = leased(&mut guest, LEASED_WITHIN);
    guest.run("dhcp release").unwrap();
    let released = format!("DHCPRELEASE(bridge0) {address}");
    dhcp.server.wait_for_log(&released, LOGGED_WITHIN).unwrap();
    // The lab's host answers ARP for all of its addresses.
    lab.namespace()
        .run_ip(&format!("addr add {address}/32 dev lo"))
        .unwrap();
    guest.run("dhcp renew").unwrap();
    let declined = format!("DHCPDECLINE(bridge0) {address}");
    dhcp.server.wait_for_log(&declined, LOGGED_WITHIN).unwrap();
    let next = leased(&mut guest, LEASED_WITHIN);
    assert!(is_in_pool(next) && next != address);
    assert_eq!(times(&mut guest, "decline sent"), 1);
}

#[test]
#[ignore = "it waits for half a minute"]
fn without_any_server_there_is_a_link_local_address() {
    let lab = Lab::new().unwrap();
    let mut guest = Guest::boot_plain(&lab.machine()).unwrap();
    poll::until("an address of 169.254.0.0/16", LEASED_WITHIN, || {
        let address = client(&mut guest, "address")?;
        Ok(address.starts_with("169.254.").then_some(()))
    })
    .unwrap();
    let _server = DhcpServer::dnsmasq(&lab, DNSMASQ_LEASE_SECONDS, &[]).unwrap();
    assert!(is_in_pool(leased(&mut guest, LEASED_WITHIN)));
}

mod interop {
    use rayos_tests::lab::server::Server;

    use super::*;

    #[test]
    fn the_time_server_of_a_lease_sets_the_clock() {
        let lab = Lab::new().unwrap();
        let options = ["--dhcp-option=option:ntp-server,10.77.0.1"];
        let _dhcp = DhcpServer::dnsmasq(&lab, DNSMASQ_LEASE_SECONDS, &options).unwrap();
        let _chrony = Server::chrony(&lab, &[]).unwrap();
        let mut guest = Guest::boot_plain(&lab.machine()).unwrap();
        poll::until("the time of chrony", LEASED_WITHIN, || {
            let date = guest.run("date")?;
            let source = date.fields("date")?.get("source").cloned();
            Ok((source == Some(format!("ntp {HOST}").into())).then_some(()))
        })
        .unwrap();
    }

    #[test]
    #[ignore = "the leases from dnsmasq are the short form"]
    fn udhcpd_gives_a_lease_that_is_renewed_at_t1_and_expires_without_the_server() {
        let lab = Lab::new().unwrap();
        let mut dhcp = DhcpServer::udhcpd(&lab, 6, "").unwrap();
        let mut guest = Guest::boot_plain(&lab.machine()).unwrap();
        let address = leased(&mut guest, LEASED_WITHIN);
        assert!(is_in_pool(address));
        let acknowledged = format!("sending ACK to {address}");
        dhcp.server
            .wait_for_log_count(&acknowledged, 3, LEASED_WITHIN)
            .unwrap();
        poll::until("a renewal", LEASED_WITHIN, || {
            Ok((times(&mut guest, "lease extended") >= 1).then_some(()))
        })
        .unwrap();
        dhcp.server.stop();
        expect_state(&mut guest, &["selecting"], LEASED_WITHIN);
        let kept = client(&mut guest, "address").unwrap();
        assert_eq!(kept, format!("{address}/24"));
        // Allow more than one expiry: a stalled host can also make such a short lease run out.
        assert!(times(&mut guest, "lease expired") >= 1);
        guest.check_health().unwrap();
    }
}
