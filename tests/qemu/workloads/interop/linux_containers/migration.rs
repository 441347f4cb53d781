//! A small Linux container that migrates.

use std::collections::BTreeSet;
use std::io::{BufReader, Write};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rayos_tests::poll;
use xtask::cluster::ClusterConfig;
use xtask::serve_once::read_message;

use super::{RegistrySite, WITHIN};

/// Counts in its memory, in a file of its root disk and in a volume, and says if they ever differ.
const COUNTER: &str = "services:
  app:
    image: busybox:1
    restart: unless-stopped
    mem_limit: 64M
    ports: ['8081:80']
    volumes: [data:/srv]
    healthcheck: {test: [CMD, wget, -qO-, '127.0.0.1:80']}
    command: sh -c 'httpd -p 80; n=0; while echo $$n > /tmp/n; echo $$n > /srv/n; sync; sleep 1; \
        test $$(cat /tmp/n) = $$n -a $$(cat /srv/n) = $$n; do n=$$((n + 1)); echo counted $$n.; done; \
        echo LOST; sleep 9999'
volumes:
  data:
";

/// Counts on from the number in its volume, and tells the host each number once it is durable. So a number arrives
/// twice if a write has been lost, or if a copy of the container runs beside another.
const REPORTER: &str = "services:
  app:
    image: busybox:1
    restart: unless-stopped
    mem_limit: 64M
    volumes: [data:/srv]
    command: sh -c 'n=$$(cat /srv/n); while n=$$((n + 1)); echo $$n > /srv/new; sync; mv /srv/new /srv/n; sync; do \
        timeout 3 wget -qO- 10.0.2.2:PORT/$$n; sleep 0.2; done'
volumes:
  data:
";

/// The steps of `debug migration`.
const STEPS: [&str; 5] = ["copied", "saved", "given-up", "committed", "attached"];
/// It outlasts the stall, so that a node goes on with its migration while it is cut off.
const CUT_DURATION: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Debug)]
enum Fault {
    SourceDies,
    DestinationDies,
    /// Both nodes still reach the third.
    LinkFails,
    /// The node that is at the step reaches no other.
    NodeIsCutOff,
}

/// The numbers that `REPORTER` has sent.
#[derive(Clone, Default)]
struct Reports(Arc<Mutex<Vec<String>>>);

impl Reports {
    /// Returns the port at which the numbers are taken.
    fn listen(&self) -> Result<u16> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let port = listener.local_addr()?.port();
        let all = self.0.clone();
        thread::spawn(move || {
            for mut stream in listener.incoming().map_while(Result::ok) {
                let all = all.clone();
                thread::spawn(move || -> Result<()> {
                    let (head, _) = read_message(BufReader::new(&stream))?;
                    let path = head.split(' ').nth(1).context("no path")?;
                    all.lock().unwrap().push(path.into());
                    Ok(stream.write_all(b"HTTP/1.0 200 OK\r\n\r\n")?)
                });
            }
        });
        Ok(port)
    }

    /// Waits for some more numbers, and checks that none has ever arrived twice.
    fn wait_and_check(&self) -> Result<()> {
        let count = || self.0.lock().unwrap().len();
        let before = count();
        poll::until("more numbers", WITHIN, || {
            Ok((count() > before + 3).then_some(()))
        })?;

        let all = self.0.lock().unwrap();
        ensure!(BTreeSet::from_iter(&*all).len() == all.len(), "{all:?}");
        Ok(())
    }
}

impl RegistrySite {
    /// Returns the lines in the nodes' logs that report a stall, each with its node.
    fn stalls(&mut self) -> Result<BTreeSet<(u8, String)>> {
        let mut all = BTreeSet::new();
        for node in 1..=3 {
            let log = self
                .nodes
                .cluster
                .run(node, "log show warn | match stalls")?;
            let lines = log.output.lines().filter(|it| it.contains("on purpose"));
            all.extend(lines.map(|it| (node, it.to_string())));
        }
        Ok(all)
    }

    /// Drains the container's node, and causes `fault` when the migration has reached `step`.
    fn fail_migration(&mut self, step: &str, fault: Fault) -> Result<()> {
        let name = self.go_to_replica()?;
        let source = self.nodes.at;
        for node in 1..=3 {
            self.nodes.at = node;
            self.run(&format!("debug migration {step}"))?;
        }

        let before = self.stalls()?;
        self.wait_for(&format!("cluster drain {source}"), "draining node")?;
        let stalled = poll::until("the stall", WITHIN, || {
            Ok(self.stalls()?.difference(&before).next().map(|it| it.0))
        })?;
        let mut destination = source % 3 + 1;
        let cluster = &mut self.nodes.cluster;
        if !cluster
            .run(destination, "containers")?
            .output
            .contains(&name)
        {
            destination = destination % 3 + 1;
        }

        match fault {
            Fault::SourceDies => cluster.crash(source)?,
            Fault::DestinationDies => cluster.crash(destination)?,
            Fault::LinkFails => {
                cluster.cut_link(source, destination)?;
                cluster.cut_link(destination, source)?;
            }
            Fault::NodeIsCutOff => cluster.isolate(stalled)?,
        }
        poll::prolong_fault(CUT_DURATION);
        match fault {
            Fault::SourceDies => cluster.start(&[source])?,
            Fault::DestinationDies => cluster.start(&[destination])?,
            Fault::LinkFails | Fault::NodeIsCutOff => cluster.switch().heal(),
        }

        self.wait_until_ready()?;
        let on_source = format!("schedule containers | where node={source}");
        self.wait_until(&on_source, |it| it.trim() == "none")?;
        self.wait_for(&format!("cluster undrain {source}"), "is schedulable")?;
        self.wait_for("diststore volumes", "1,2,3")
    }

    /// Waits until the only replica is ready. Returns its name, and makes further commands go to its node.
    fn go_to_replica(&mut self) -> Result<String> {
        self.wait_for("schedule containers | where state=ready", "count-app")?;
        let rows = self.nodes.query_rows("schedule containers")?;
        ensure!(rows.len() == 1, "{rows:?}");
        self.nodes.at = rows[0]["node"].as_u64().context("no node")? as u8;
        Ok(rows[0]["name"].as_str().context("no name")?.into())
    }

    /// Waits until the counter is at least `count`, and returns it.
    fn wait_for_count(&mut self, count: u32) -> Result<u32> {
        let last = |log: &str| {
            log.rsplit("counted ")
                .find_map(|it| it.split_once('.')?.0.parse::<u32>().ok())
        };
        let log = self.wait_until("schedule logs count-app --tail 5", |it| {
            last(it) >= Some(count) || it.contains("LOST")
        })?;
        last(&log).filter(|_| !log.contains("LOST")).context(log)
    }
}

#[test]
#[ignore = "it boots three nodes with Linux machines"]
fn a_linux_container_migrates_with_its_memory_files_and_volume() -> Result<()> {
    let mut site = RegistrySite::boot(3, 768)?;
    site.put_file("count.yml", COUNTER)?;
    site.apply("count.yml", "started count-app-1")?;
    let name = site.go_to_replica()?;
    let boot_id_line = format!("containers exec {name} cat /proc/sys/kernel/random/boot_id");
    let boot_id = site.nodes.run(&boot_id_line)?;

    // The second migration returns to a node that has had the container.
    let home = site.nodes.at;
    for node in [home % 3 + 1, home] {
        let count = site.wait_for_count(1)?;
        let line = format!("schedule migrate {name} {node}");
        let result = site.expect_within(&line, true, "migrated", 3 * WITHIN);
        println!("{}", site.nodes.run("schedule migration")?);
        result?;

        ensure!(site.go_to_replica()? == name && site.nodes.at == node);
        ensure!(site.nodes.run(&boot_id_line)? == boot_id);
        let count = site.wait_for_count(count)?;
        site.wait_for_count(count + 3)?;
        site.wait_for_page("app", 8081, "hello from busybox")?;
    }

    // The guest has never read these files, so they come from the copy of the root disk.
    let check = format!("containers exec {name} check-layers");
    site.expect(&check, true, "the layers are applied")
}

#[test]
#[ignore = "it takes 20 minutes"]
fn a_container_never_runs_twice_or_loses_a_write_whichever_step_of_its_migration_fails()
-> Result<()> {
    let mut plan = ClusterConfig::new(3);
    plan.machine = plan.machine.setting("debug=1");
    let mut site = RegistrySite::boot_with(plan, 768)?;
    let reports = Reports::default();
    site.put_file(
        "count.yml",
        &REPORTER.replace("PORT", &reports.listen()?.to_string()),
    )?;
    site.apply("count.yml", "started count-app-1")?;
    reports.wait_and_check()?;

    for step in STEPS {
        for fault in [
            Fault::SourceDies,
            Fault::DestinationDies,
            Fault::LinkFails,
            Fault::NodeIsCutOff,
        ] {
            let result = site
                .fail_migration(step, fault)
                .and_then(|()| reports.wait_and_check());
            println!(
                "{step}, {fault:?}:\n{}",
                site.nodes.run("schedule migration")?
            );
            result?;
        }
    }
    Ok(())
}
