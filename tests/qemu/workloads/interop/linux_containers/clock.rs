//! A running container's clock follows that of its node.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use rayos_tests::poll;

use super::{RegistrySite, WITHIN};

/// Answers each line with the time.
const CLOCK: &str = "services:
  app:
    image: busybox:1
    ports: ['8081:80']
    command: [nc, -ll, -p, '80', -e, sh, -c, 'while read line; do echo $$EPOCHREALTIME; done']
";
const NEW_DATE: &str = "2040-01-01T00:00:00Z";
const NEW_DATE_S: f64 = 2_208_988_800.0;
const ERROR_MAX_S: f64 = 0.1;

/// Returns the bounds of how far the container's clock is ahead of one that showed `NEW_DATE` at `set_at`.
fn offset_bounds_s(port: u16, set_at: Instant) -> Result<[f64; 2]> {
    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(WITHIN))?;
    let mut answers = BufReader::new(stream.try_clone()?);

    let mut lowest = f64::MIN;
    let mut highest = f64::MAX;
    for _ in 0..50 {
        let asked_s = set_at.elapsed().as_secs_f64();
        stream.write_all(b"\n")?;
        let mut line = String::new();
        answers.read_line(&mut line)?;
        let time_s = line.trim().parse::<f64>()? - NEW_DATE_S;
        lowest = lowest.max(time_s - set_at.elapsed().as_secs_f64());
        highest = highest.min(time_s - asked_s);
    }
    Ok([lowest, highest])
}

#[test]
#[ignore = "it watches the clock for more than a minute"]
fn a_running_container_follows_a_correction_of_its_nodes_clock() -> Result<()> {
    let mut site = RegistrySite::boot(1, 768)?;
    site.put_file("clock.yml", CLOCK)?;
    site.apply("clock.yml", "started clock-app-1")?;
    let port = site.nodes.cluster.forward_port(1, 8081)?;

    // The node sets its clock at some time during the command.
    let set_at = Instant::now();
    site.run(&format!("date set {NEW_DATE}"))?;
    let command_s = set_at.elapsed().as_secs_f64();
    poll::until("the new date", WITHIN, || {
        let bounds = offset_bounds_s(port, set_at).ok();
        Ok(bounds.filter(|[lowest, highest]| lowest.abs().max(highest.abs()) < 3600.0))
    })?;

    // The second look comes after the node has sent the time again.
    for wait_s in [1, 65] {
        poll::prolong_fault(Duration::from_secs(wait_s));
        let [lowest, highest] = offset_bounds_s(port, set_at)?;
        println!("ahead by {lowest:.3} to {:.3} s", highest + command_s);
        ensure!(lowest <= ERROR_MAX_S && highest + command_s >= -ERROR_MAX_S);
    }
    Ok(())
}
