//! The applications under load while the switch is off.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use rayos_tests::lab::pcs::{FLOATING, Pc, WITHIN};
use rayos_tests::poll;

use super::load::with_load;
use super::{ApplicationSite, with_cluster};

const PROXY_PORT: u16 = 3128;
/// For each outage: how long the switch is off, and the time between the returns of two of its ports, in seconds.
const OUTAGES: [(u64, u64); 4] = [(1, 0), (5, 0), (90, 15), (600, 15)];
/// A connection must outlast the outages of up to this many seconds.
const SHORT_SECONDS_MAX: u64 = 5;

/// Returns the PC, name and number of restarts of each container. A container that moves gets a new name.
fn containers(pcs: &mut [Pc]) -> Result<Vec<String>> {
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

fn switch_off(pcs: &mut [Pc], span: Duration, stagger: Duration) -> Result<()> {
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
#[ignore = "it takes half an hour"]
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

                // The delay depends on the host's speed, so it is only printed.
                let returned_at = Instant::now();
                load.wait_until_served()?;
                let delay = returned_at.elapsed();
                applications.log(&format!(
                    "off for {seconds} s: served {delay:.1?} after the last link"
                ));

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
