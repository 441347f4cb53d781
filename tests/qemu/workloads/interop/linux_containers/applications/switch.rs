//! The applications under load while the switch is off.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::time::Duration;

use anyhow::{Result, ensure};
use rayos_tests::lab::pcs::{FLOATING, Pc, WITHIN};
use rayos_tests::poll;

use super::load::{APPLICATIONS, with_load};
use super::{ApplicationSite, NODES, with_cluster};

const PROXY_PORT: u16 = 3128;
/// For each outage: how long the switch is off, and the time between the returns of two of its ports, in seconds.
const OUTAGES: [(u64, u64); 4] = [(1, 0), (5, 0), (90, 15), (600, 15)];
/// A connection must outlast the outages of up to this many seconds.
const SHORT_SECONDS_MAX: u64 = 5;
/// A router needs longer to boot than its switch does.
const DHCP_DELAY: Duration = Duration::from_secs(120);
/// A node keeps a refused address for this long, so that its peers can learn the new one.
const OLD_ADDRESS_LIFETIME: Duration = Duration::from_secs(30);

/// Returns the PC, name and number of restarts of each container. A container that moves gets a new name.
pub(super) fn containers(pcs: &mut [Pc]) -> Result<Vec<String>> {
    let mut all = Vec::new();
    for pc in pcs {
        if pc.run("containers")?.trim() == "none" {
            continue;
        }
        let report = pc.report("containers")?;
        let names = report.text_column("containers", "name")?;
        let restarts = report.number_column("containers", "restarts")?;
        for (name, count) in names.iter().zip(restarts) {
            all.push(format!("node {}: {name}, {count} restarts", pc.number));
        }
    }
    Ok(all)
}

pub(super) fn switch_off(pcs: &mut [Pc], span: Duration, stagger: Duration) -> Result<()> {
    for pc in pcs.iter_mut() {
        pc.machine.qmp().set_link("net0", false)?;
    }
    let mut wait = span;
    for pc in pcs {
        poll::prolong_fault(wait);
        pc.machine.qmp().set_link("net0", true)?;
        wait = stagger;
    }
    Ok(())
}

/// Sends a request to the proxy, except for the empty line that ends it.
fn begin_request(applications: &ApplicationSite) -> Result<TcpStream> {
    let lab = &applications.site.lab;
    let mut stream = lab.in_namespace(|| Ok(TcpStream::connect((FLOATING, PROXY_PORT))?))?;
    stream.set_read_timeout(Some(WITHIN))?;
    let port = applications.outside_port;
    write!(
        stream,
        "GET http://www.example.test:{port}/open HTTP/1.0\r\n"
    )?;
    Ok(stream)
}

fn finish_request(mut stream: TcpStream) -> Result<()> {
    stream.write_all(b"\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    ensure!(response.ends_with("/open"), "{response}");
    Ok(())
}

#[test]
#[ignore = "it takes a quarter of an hour"]
fn no_process_restarts_or_moves_when_the_switch_is_off() -> Result<()> {
    with_cluster(|applications, pcs| {
        applications.deploy()?;
        applications.verify()?;
        applications.wait_for_redundancy(pcs)?;
        let before = containers(pcs)?;

        with_load(applications, |load| {
            for (seconds, stagger_seconds) in OUTAGES {
                let connection = begin_request(applications)?;
                let stagger = Duration::from_secs(stagger_seconds);
                switch_off(pcs, Duration::from_secs(seconds), stagger)?;

                // The delays depend on the host's speed, so only the simulator bounds them.
                let delays = load.time_new_clients()?;
                applications.log(&format!(
                    "off for {seconds} s: {APPLICATIONS:?} answer {delays:.1?} after the last link"
                ));
                load.wait_until_served()?;

                if seconds <= SHORT_SECONDS_MAX {
                    finish_request(connection)?;
                }
                applications.wait_for_redundancy(pcs)?;
                let after = containers(pcs)?;
                ensure!(after == before, "{before:?} have become {after:?}");
            }
            Ok(())
        })?;
        applications.verify()
    })
}

#[test]
#[ignore = "it takes ten minutes"]
fn no_process_restarts_or_moves_when_dhcp_returns_late_with_other_addresses() -> Result<()> {
    with_cluster(|applications, pcs| {
        applications.deploy()?;
        applications.verify()?;
        applications.wait_for_redundancy(pcs)?;
        let before = containers(pcs)?;

        with_load(applications, |load| {
            applications.site.stop_dhcp()?;
            switch_off(pcs, Duration::from_secs(5), Duration::ZERO)?;
            let delays = load.time_new_clients()?;
            applications.log(&format!("without DHCP: answers after {delays:.1?}"));
            poll::prolong_fault(DHCP_DELAY);

            let addresses = NODES.map(|it| (it, Ipv4Addr::new(10, 77, 0, 100 + it)));
            load.take_outages();
            applications.site.start_dhcp(&addresses)?;
            for (pc, (_, address)) in pcs.iter_mut().zip(addresses) {
                pc.wait_for_count("dhcp leases", &address.to_string(), 1)?;
            }
            poll::prolong_fault(OLD_ADDRESS_LIFETIME);
            load.wait_until_served()?;
            applications.log(&format!("longest gaps: {:.1?}", load.take_outages()));

            applications.wait_for_redundancy(pcs)?;
            let after = containers(pcs)?;
            ensure!(after == before, "{before:?} have become {after:?}");
            Ok(())
        })?;
        applications.verify()
    })
}
