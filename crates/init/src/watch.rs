//! Reports the container's listening ports, and whether memory has run out.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use rayos_oci::{Event, REPORT_INTERVAL_SECONDS_MAX, listening_address};

use crate::container;
use crate::stream::NodeStream;

const INTERVAL_MIN: Duration = Duration::from_millis(50);
const INTERVAL_MAX: Duration = Duration::from_secs(REPORT_INTERVAL_SECONDS_MAX);
/// The interval is this part of the container's age, so that it adds little to a start and an idle machine sleeps.
const AGE_DIVISOR: u32 = 16;
/// This many fit in one message.
const PORTS_MAX: usize = 2048;

pub fn report(stream: &NodeStream) -> Result<()> {
    let start = Instant::now();
    loop {
        // Reading can fail while memory is short.
        if let Ok(ports) = listening_ports() {
            stream.send(&Event::Listening(ports))?;
        }
        if container::has_run_out_of_memory() {
            stream.send(&Event::OutOfMemory)?;
        }
        thread::sleep((start.elapsed() / AGE_DIVISOR).clamp(INTERVAL_MIN, INTERVAL_MAX));
    }
}

fn listening_ports() -> io::Result<Vec<u16>> {
    let mut ports = BTreeSet::new();
    for path in ["/proc/net/tcp", "/proc/net/tcp6"] {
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
