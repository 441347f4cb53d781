//! Reports a container's listening ports, processor time and memory.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use rayos_oci::{Event, NetworkFaults, REPORT_INTERVAL_SECONDS_MAX, listening_address};
use rustix::process::Pid;

use crate::network_mount::ShareProbe;
use crate::stream::NodeStream;
use crate::{container, network};

const INTERVAL_MIN: Duration = Duration::from_millis(50);
const INTERVAL_MAX: Duration = Duration::from_secs(REPORT_INTERVAL_SECONDS_MAX);
/// The interval is this part of the container's age, so that it adds little to a start and an idle machine sleeps.
const AGE_DIVISOR: u32 = 16;
/// This many fit in one message.
const PORTS_MAX: usize = 2048;

pub fn report(stream: &NodeStream, id: u32) -> Result<()> {
    let start = Instant::now();
    let mut probe = ShareProbe::default();
    loop {
        let container = container::find(id)?;
        // Reading can fail while memory is short.
        if let Ok(ports) = listening_ports(container.pid) {
            stream.send(&Event::Listening(ports))?;
        }
        if let Ok(usage) = container.setup.cgroup.usage() {
            stream.send(&Event::Usage(usage))?;
        }
        if let Ok(bytes) = container.setup.cgroup.unreclaimable_bytes() {
            stream.send(&Event::Unreclaimable(bytes))?;
        }
        if container.setup.cgroup.has_oom_kill() {
            stream.send(&Event::OutOfMemory)?;
        }

        let spec = &container.setup.spec;
        if spec.network.lan.is_some() || !spec.options.network_mounts.is_empty() {
            stream.send(&Event::Faults(NetworkFaults {
                has_lost_lease: network::has_lost_lease(&spec.network),
                has_silent_share: probe.step(container.pid, &spec.options.network_mounts),
            }))?;
        }
        drop(container);
        thread::sleep((start.elapsed() / AGE_DIVISOR).clamp(INTERVAL_MIN, INTERVAL_MAX));
    }
}

/// A thread that entered the network namespace of the process would keep it alive.
fn listening_ports(pid: Pid) -> io::Result<Vec<u16>> {
    let mut ports = BTreeSet::new();
    for table in ["tcp", "tcp6"] {
        let path = format!("/proc/{}/net/{table}", pid.as_raw_nonzero());
        for line in BufReader::new(File::open(path)?).lines().skip(1) {
            // Linux lists all listeners before the connections, of which there may be many.
            let Some(address) = listening_address(&line?) else {
                break;
            };
            // Databases listen on loopback while they are set up.
            if !address.ip().is_loopback() {
                ports.insert(address.port());
            }
        }
    }
    Ok(ports.into_iter().take(PORTS_MAX).collect())
}
