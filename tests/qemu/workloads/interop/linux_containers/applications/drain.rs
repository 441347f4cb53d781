//! One connection to the database, while each PC in turn is drained and rebooted.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rayos_tests::lab::pcs::{FLOATING, Pc, WITHIN};
use rayos_tests::poll;

use super::{ApplicationSite, NODES, with_cluster};

const DATABASE_PORT: u16 = 5432;
const PROTOCOL_VERSION: u32 = 3 << 16;
const DRAINED_WITHIN: Duration = Duration::from_secs(1800);
/// The client leaves most of the emulated processors to the migration.
const WRITE_INTERVAL: Duration = Duration::from_millis(200);

/// A client of PostgreSQL that never reconnects.
struct Session(TcpStream);

impl Session {
    fn open(applications: &ApplicationSite) -> Result<Self> {
        let lab = &applications.site.lab;
        let stream = lab.in_namespace(|| Ok(TcpStream::connect((FLOATING, DATABASE_PORT))?))?;
        stream.set_read_timeout(Some(WITHIN))?;
        let mut session = Self(stream);

        let startup = [&PROTOCOL_VERSION.to_be_bytes()[..], b"user\0postgres\0\0"].concat();
        session.send(b"", &startup)?;
        session.wait_for(b'R')?;
        session.send(b"p", b"sesame\0")?;
        session.wait_for(b'Z')?;
        Ok(session)
    }

    fn send(&mut self, kind: &[u8], body: &[u8]) -> Result<()> {
        let length = (body.len() as u32 + 4).to_be_bytes();
        Ok(self.0.write_all(&[kind, &length, body].concat())?)
    }

    /// Skips messages up to one of `kind`.
    fn wait_for(&mut self, kind: u8) -> Result<()> {
        loop {
            let mut header = [0; 5];
            self.0.read_exact(&mut header)?;
            let [found, length @ ..] = header;
            let mut body = vec![0; u32::from_be_bytes(length) as usize - 4];
            self.0.read_exact(&mut body)?;
            if found == b'E' {
                bail!("{}", String::from_utf8_lossy(&body));
            }
            if found == kind {
                return Ok(());
            }
        }
    }

    /// Inserts rows until `is_done` is set, and returns the longest time that one has taken.
    fn write(&mut self, applications: &ApplicationSite, is_done: &AtomicBool) -> Result<Duration> {
        let mut longest = Duration::ZERO;
        while !is_done.load(Ordering::Relaxed) {
            let number = applications.new_number();
            let start = Instant::now();
            self.send(
                b"Q",
                format!("insert into orders values ({number})\0").as_bytes(),
            )?;
            self.wait_for(b'Z').context("the connection has ended")?;
            applications.rows.add(number);
            longest = longest.max(start.elapsed());
            poll::prolong_fault(WRITE_INTERVAL);
        }
        Ok(longest)
    }
}

/// Returns the name and the number of restarts of each container. A container that is replaced gets a new name.
fn containers(pcs: &mut [Pc]) -> Result<BTreeSet<(String, u64)>> {
    let mut all = BTreeSet::new();
    for pc in pcs {
        if pc.run("containers")?.trim() != "none" {
            let report = pc.report("containers")?;
            let names = report.text_column("containers", "name")?;
            let restarts = report.number_column("containers", "restarts")?;
            all.extend(names.into_iter().zip(restarts));
        }
    }
    Ok(all)
}

fn drain_and_reboot(applications: &ApplicationSite, pcs: &mut Vec<Pc>, number: u8) -> Result<()> {
    let pc = pcs.iter_mut().find(|it| it.number == number);
    let pc = pc.context("no such PC")?;
    pc.retry(&format!("cluster drain {number}"))?;
    poll::rarely_until("an empty node", DRAINED_WITHIN, || {
        let is_empty = pc.run("containers")?.trim() == "none" && !pc.holds_address()?;
        Ok(is_empty.then_some(()))
    })?;

    pc.retry("poweroff --drain")?;
    pcs.retain(|it| it.number != number);

    let mut pc = applications.site.boot(number)?;
    pc.retry(&format!("cluster undrain {number}"))?;
    pcs.push(pc);
    applications.wait_for_redundancy(pcs)
}

#[test]
#[ignore = "it takes ten minutes"]
fn a_connection_to_a_database_lives_while_each_node_is_drained_and_rebooted() -> Result<()> {
    with_cluster(|applications, pcs| {
        applications.deploy()?;
        applications.verify()?;
        applications.wait_for_redundancy(pcs)?;
        let before = containers(pcs)?;
        let mut session = Session::open(applications)?;

        for number in NODES {
            let is_done = AtomicBool::new(false);
            let longest = thread::scope(|scope| {
                let writer = scope.spawn(|| session.write(applications, &is_done));
                let rebooted = drain_and_reboot(applications, pcs, number);
                is_done.store(true, Ordering::Relaxed);
                rebooted.and(writer.join().expect("no panic"))
            })?;
            applications.log(&format!(
                "node {number}: the longest write took {longest:.1?}"
            ));

            let after = containers(pcs)?;
            ensure!(after == before, "{before:?} have become {after:?}");
        }

        // The pauses depend on the host's speed, so only the simulator bounds them.
        applications.log(&pcs[0].retry("schedule migration")?);
        applications.verify()
    })
}
