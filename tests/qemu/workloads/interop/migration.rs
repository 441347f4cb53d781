//! Live migration and exclusive containers on three real nodes, in both engines.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context, anyhow, ensure};
use rayos_tests::form;
use xtask::demo::Demo;
use xtask::workspace::TempDir;
use xtask::{compile, examples, migratable};

const ENGINES: [&str; 2] = ["interpreted", "compiled"];

/// Boots a cluster, and installs `program` under each name in `ENGINES`.
fn boot_with(program: &Path) -> anyhow::Result<Demo> {
    let module = program.with_extension("wasm");
    migratable::prepare(program, &module)?;
    let compiled = compile::program(&module, &module.with_extension("native"))?;
    let mut demo = Demo::boot(&compiled.setting)?;
    for (image, file) in ENGINES.iter().zip([module, compiled.path]) {
        demo.pull_image(image, fs::read(file)?)?;
    }
    Ok(demo)
}

/// Waits until exactly `count` containers exist and are ready, none on node `excluded`. Returns the first one's node.
fn wait_until_ready(demo: &mut Demo, count: usize, excluded: u8) -> anyhow::Result<u8> {
    let mut node = None;
    demo.wait_until("the containers are ready", |demo| {
        let rows = demo.query_rows("schedule containers")?;
        node = rows.first().and_then(|it| it["node"].as_u64());
        Ok(rows.len() == count
            && rows
                .iter()
                .all(|it| it["state"] == "ready" && it["node"] != excluded))
    })?;
    Ok(node.unwrap_or(0) as u8)
}

/// Heartbeats of `programs/witness.wat` as (connection, count), in the order in which they were answered.
#[derive(Clone, Default)]
struct History(Arc<Mutex<Vec<(usize, u32)>>>);

impl History {
    fn record(self, listener: TcpListener) {
        for (connection, mut stream) in listener.incoming().flatten().enumerate() {
            let beats = self.0.clone();
            let mut count = [0; 4];
            thread::spawn(move || -> std::io::Result<()> {
                loop {
                    stream.read_exact(&mut count)?;
                    beats
                        .lock()
                        .unwrap()
                        .push((connection, u32::from_le_bytes(count)));
                    stream.write_all(b".")?;
                }
            });
        }
    }

    /// Waits for the next ten heartbeats.
    fn wait_for_heartbeats(&self, demo: &mut Demo) -> anyhow::Result<()> {
        let length = || self.0.lock().unwrap().len();
        let wanted = length() + 10;
        demo.wait_until("the witness beats", |_| Ok(length() >= wanted))
            .map(drop)
    }

    /// Number of times the program has started counting from 1.
    fn starts(&self) -> usize {
        self.0.lock().unwrap().iter().filter(|it| it.1 == 1).count()
    }

    /// Returns whether two instances ran at the same time.
    ///
    /// One heartbeat of the old instance may be in flight when the new instance starts. A second late heartbeat proves
    /// that the old instance was still running.
    fn shows_two_at_once(&self) -> bool {
        let mut newest = 0;
        let mut late = std::collections::BTreeSet::new();
        self.0.lock().unwrap().iter().any(|&(connection, _)| {
            newest = connection.max(newest);
            connection < newest && !late.insert(connection)
        })
    }
}

#[test]
#[ignore = "it takes minutes"]
fn an_exclusive_container_never_runs_twice_when_it_migrates_or_its_node_fails() -> anyhow::Result<()>
{
    let scratch = TempDir::new()?;
    let history = History::default();
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let port = listener.local_addr()?.port().to_string();
    let recorder = history.clone();
    thread::spawn(move || recorder.record(listener));

    let source = scratch.path().join("witness.wat");
    fs::write(
        &source,
        include_str!("../../../programs/witness.wat").replace("PORT", &port),
    )?;
    let demo = &mut boot_with(&source)?;

    let run = |engine| format!("schedule run {engine} --name one --connect 10.0.2.2:{port}");
    for engine in ENGINES {
        // The service is not exclusive, so a busy host cannot cause a restart through a lost lease.
        demo.run(&run(engine))?;
        let node = wait_until_ready(demo, 1, 0)?;
        history.wait_for_heartbeats(demo)?;

        let starts = history.starts();
        print!(
            "{engine}: {}",
            demo.run(&format!("schedule migrate one {}", node % 3 + 1))?
        );
        history.wait_for_heartbeats(demo)?;
        ensure!(
            history.starts() == starts,
            "{engine}: it has lost its count"
        );

        demo.run("schedule delete one")?;
        wait_until_ready(demo, 0, 0)?;
    }

    demo.run(&format!("{} --exclusive", run("compiled")))?;
    for is_crash in form::select_cases(vec![false, true], || [false, true].repeat(3)) {
        fail_its_node(demo, is_crash)?;
        history.wait_for_heartbeats(demo)?;
    }
    ensure!(!history.shows_two_at_once(), "{:?}", history.0);

    demo.run("schedule scale one 2")?;
    demo.wait_until("the history shows two when there are two", |_| {
        Ok(history.shows_two_at_once())
    })?;
    Ok(())
}

/// Kills the container's node or cuts it off, waits for the replacement, and brings the node back.
fn fail_its_node(demo: &mut Demo, is_crash: bool) -> anyhow::Result<()> {
    let node = wait_until_ready(demo, 1, 0)?;
    demo.wait_until("all nodes have the image", |demo| {
        Ok(!demo.run("schedule show one | json")?.contains("false"))
    })?;
    let began = Instant::now();
    demo.at = node % 3 + 1;
    if is_crash {
        demo.cluster.crash(node)?;
    }
    demo.cluster.isolate(node)?;
    wait_until_ready(demo, 1, node)?;
    let how = if is_crash { "killed" } else { "cut off" };
    println!(
        "node {node} was {how}; the replacement was ready after {:.1?}",
        began.elapsed()
    );
    demo.cluster.switch().heal();
    if is_crash {
        demo.cluster.start(&[node])?;
    }
    demo.wait_until("the node is back", |demo| {
        Ok(demo
            .query_rows("schedule nodes")?
            .iter()
            .all(|it| it["state"] == "ready"))
    })?;
    Ok(())
}

/// Sends requests to `examples/counter.c` until `is_over`, and returns the highest latency. The program's two counts
/// stay equal only as long as the connection between the mesh and the container survives.
fn run_client(
    stream: &TcpStream,
    count: &mut u32,
    is_over: &AtomicBool,
) -> anyhow::Result<Duration> {
    let mut lines = BufReader::new(stream).lines();
    let mut longest = Duration::ZERO;
    loop {
        let began = Instant::now();
        (&*stream).write_all(b"GET / HTTP/1.1\r\nHost: one\r\n\r\n")?;
        while !lines
            .next()
            .context("the connection has ended")??
            .is_empty()
        {}
        let page = lines.next().context("the page is missing")??;
        longest = longest.max(began.elapsed());
        *count += 1;
        ensure!(
            page == format!("visits {count:10} {count:10}"),
            "request {count}: {page}"
        );
        if is_over.load(Relaxed) {
            return Ok(longest);
        }
    }
}

/// Also prints the pauses for BENCHMARKS.md. They depend on the host, so they are not checked.
#[test]
#[ignore = "it takes minutes"]
fn a_web_server_keeps_its_connection_when_it_migrates() -> anyhow::Result<()> {
    let scratch = TempDir::new()?;
    let demo = &mut boot_with(&examples::build("examples/counter.c", scratch.path())?)?;
    for (engine, mebibytes) in ENGINES.iter().flat_map(|it| [(it, 1), (it, 4)]).rev() {
        demo.run(&format!(
            "schedule run {engine} --name one --expose 80 --memory 5M -- {mebibytes}"
        ))?;
        let first = wait_until_ready(demo, 1, 0)?;

        let stream = TcpStream::connect((
            "127.0.0.1",
            demo.cluster.host_port(1, 8000).context("the mesh's port")?,
        ))?;
        stream.set_read_timeout(Some(Duration::from_secs(60)))?;

        let mut count = 0;
        let mut pauses = Vec::new();
        let mut waits = Vec::new();
        run_client(&stream, &mut count, &true.into())?;
        for node in (first..first + 6).map(|it| it % 3 + 1) {
            let is_over = AtomicBool::new(false);
            waits.push(thread::scope(|scope| {
                let client = scope.spawn(|| run_client(&stream, &mut count, &is_over));
                let answer = demo.run(&format!("schedule migrate one {node}"));
                is_over.store(true, Relaxed);
                answer.and(client.join().unwrap())
            })?);

            let pause = demo
                .query_rows("schedule migration")?
                .pop()
                .and_then(|it| it["pause_ns"].as_u64());
            pauses.push(Duration::from_nanos(
                pause.context("the pause is not known")?,
            ));
        }

        println!(
            "{engine}, {mebibytes} MiB, {count} requests: pauses {pauses:.0?}, slowest requests {waits:.0?}"
        );
        demo.run("schedule delete one")?;
        wait_until_ready(demo, 0, 0)?;
    }
    Ok(())
}

#[test]
#[ignore = "the rate of placements is measured on a quiet host"]
fn hundreds_of_containers_are_placed_at_once() -> anyhow::Result<()> {
    let demo = &mut Demo::boot("")?;
    demo.pull_image(
        "one",
        rayos_sim::programs::compile("web").map_err(|why| anyhow!(why))?,
    )?;
    for service in 0..12 {
        demo.run(&format!(
            "schedule run one --name s{service} --expose 80 --memory 64K"
        ))?;
    }
    wait_until_ready(demo, 12, 0)?;

    let began = Instant::now();
    for service in 0..12 {
        demo.run(&format!("schedule scale s{service} 30"))?;
    }

    for (what, command, column) in [
        ("placed", "schedule nodes", "containers"),
        ("ready", "schedule status", "ready"),
    ] {
        demo.wait_until(what, |demo| {
            Ok(demo
                .query_rows(command)?
                .iter()
                .filter_map(|it| it[column].as_u64())
                .sum::<u64>()
                == 360)
        })?;
        println!(
            "348 more containers were {what} after {:.2?}",
            began.elapsed()
        );
    }
    Ok(())
}
