//! Reports a container's listening ports, processor time and memory.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use rayos_init_protocol::{Event, NetworkFaults, listening_address};
use rustix::process::Pid;

use crate::activity::Activity;
use crate::network_mount::ShareProbe;
use crate::stream::NodeStream;
use crate::{container, network};

const INTERVAL_MIN: Duration = Duration::from_millis(50);
const YOUNG_INTERVAL_MAX: Duration = Duration::from_secs(2);
/// The interval is this part of a young container's age, so that it adds little to a start.
const AGE_DIVISOR: u32 = 16;
/// This many fit in one message.
const PORTS_MAX: usize = 2048;

pub fn report(stream: &NodeStream, id: u32) -> Result<()> {
    let start = Instant::now();
    let mut activity = Activity::new()?;
    let mut probe = ShareProbe::default();
    let mut ports = None;
    loop {
        let container = container::find(id)?;
        let cgroup = &container.setup.cgroup;
        let mut events = Vec::new();
        if !activity.check_asleep() || ports.is_none() {
            // Reading can fail while memory is short.
            ports = listening_ports(container.pid).ok();
            events.extend(cgroup.usage().map(Event::Usage));
            events.extend(cgroup.unreclaimable_bytes().map(Event::Unreclaimable));
            events.extend(cgroup.has_oom_kill().then_some(Event::OutOfMemory));
        }
        // This also tells the node that the sandbox does not hang.
        events.extend(ports.clone().map(Event::Listening));

        let spec = &container.setup.spec;
        if spec.network.lan.is_some() || !spec.options.network_mounts.is_empty() {
            events.push(Event::Faults(NetworkFaults {
                has_lost_lease: network::has_lost_lease(&spec.network),
                has_silent_share: probe.step(container.pid, &spec.options.network_mounts),
            }));
        }
        drop(container);
        stream.send_all(&events)?;

        let interval = (start.elapsed() / AGE_DIVISOR).max(INTERVAL_MIN);
        thread::sleep(if interval < YOUNG_INTERVAL_MAX {
            interval
        } else {
            activity.until_next_check()
        });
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
