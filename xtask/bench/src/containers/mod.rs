//! `bench containers`: compares RayOS containers with Linux.
//!
//! On Linux, the same programs run both in Wasmtime and as native processes.

pub mod node;
mod programs;

use std::cell::{Cell, RefCell};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use xtask::namespace::Namespace;
use xtask::workspace::TempDir;

use super::comparison::{Bench, Comparison, Contender, Sample};
use super::net::guest::GUEST;
use super::net::load::{HTTP_CONNECTIONS, measure_http};
use super::quantity::{RatioTarget, Unit};
use node::{Node, Runtime};

const FIRST_PORT: u16 = 20_000;
const MANY: u16 = 128;
/// The number of starts per run. The median time is reported.
const STARTS: usize = 5;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);
const PAGE: &[u8] = b"\r\n\r\nhello from /first\n";

/// A runtime under test, and the guest that hosts it.
struct System {
    name: &'static str,
    runtime: Runtime,
    instance: Rc<RefCell<(Node, Namespace)>>,
    /// Memory per server, from the last `start_many`.
    bytes_each: Cell<Option<f64>>,
}

type Measure = fn(&System, &mut Node, &Namespace) -> anyhow::Result<f64>;

pub fn bench() -> anyhow::Result<Bench> {
    let scratch = TempDir::new().context("cannot create a temporary directory")?;
    let modules = programs::build_modules(scratch.path())?;
    let rayos = Rc::new(RefCell::new(Node::boot_rayos(
        &modules,
        node::MEMORY_MIB,
        node::DISK_MIB,
        "",
    )?));
    let linux = Rc::new(RefCell::new(Node::boot_linux(&modules)?));

    let [component, serve, rayos, wasmtime, native] = [
        ("RayOS", Runtime::RayOsComponent, rayos.clone()),
        ("wasmtime serve", Runtime::WasmtimeServe, linux.clone()),
        ("RayOS", Runtime::RayOs, rayos),
        ("Wasmtime", Runtime::Wasmtime, linux.clone()),
        ("native", Runtime::Native, linux),
    ]
    .map(|(name, runtime, instance)| {
        Rc::new(System {
            name,
            runtime,
            instance,
            bytes_each: Cell::default(),
        })
    });

    let mut comparisons = compare_components(&component, &serve);
    comparisons.extend(compare_modules(rayos, wasmtime, native));

    let mut notes = vec![format!(
        "Programs are compiled beforehand; RayOS fetches the code from xtask's compile service. RayOS, `wasmtime serve` ({}) and Wasmtime (the library of {}, in a minimal server for modules) start an instance for each request; the native server calls a function. `wrk` asks over {HTTP_CONNECTIONS} connections that stay. A start lasts from the typed command to the first answer.",
        programs::WASMTIME_CLI,
        programs::WASMTIME_PACKAGE
    )];
    if programs::coremark_dir().is_none() {
        notes.push("CoreMark was not run: RAYOS_COREMARK names no folder with its sources.".into());
    }
    Ok(Bench {
        name: "containers",
        notes,
        comparisons,
    })
}

fn compare_components(ours: &Rc<System>, peer: &Rc<System>) -> Vec<Comparison> {
    let compare = |load: &str, measure: Measure, unit, promise| Comparison {
        conditions: format!("component, {load}"),
        ours: contender(ours.clone(), Some(measure), Rc::default()),
        peer: contender(peer.clone(), Some(measure), Rc::default()),
        unit,
        promise,
    };
    let time = Unit::Time;
    let rate = Unit::PerSecond("requests");
    vec![
        compare("cold start", cold_start, time, RatioTarget::AtMost(0.2)),
        compare("further start", further_start, time, RatioTarget::Nothing),
        compare("HTTP handler", requests, rate, RatioTarget::AtLeast(2.0)),
    ]
}

fn compare_modules(rayos: Rc<System>, wasmtime: Rc<System>, native: Rc<System>) -> Vec<Comparison> {
    let mut comparisons = Vec::new();
    let mut add = |conditions: &str, measure: Measure, unit, promise| {
        // RayOS is measured once per run, and that result is compared with each peer.
        let latest = Rc::new(Cell::new(None));
        for (peer, promise) in [(&wasmtime, promise), (&native, RatioTarget::Nothing)] {
            comparisons.push(Comparison {
                conditions: conditions.to_string(),
                ours: contender(
                    rayos.clone(),
                    Rc::ptr_eq(peer, &wasmtime).then_some(measure),
                    latest.clone(),
                ),
                peer: contender(peer.clone(), Some(measure), Rc::default()),
                unit,
                promise,
            });
        }
    };

    let rate = Unit::PerSecond("requests");
    add(
        "cold start",
        cold_start,
        Unit::Time,
        RatioTarget::AtMost(0.2),
    );
    add("HTTP handler", requests, rate, RatioTarget::AtLeast(2.0));
    add("start of 128", start_many, Unit::Time, RatioTarget::Nothing);
    add(
        "memory of each",
        bytes_each,
        Unit::Bytes,
        RatioTarget::Nothing,
    );

    if programs::coremark_dir().is_some() {
        let measure: Measure = |system, node, _| node.coremark(system.runtime);
        add(
            "CoreMark",
            measure,
            Unit::PerSecond("iterations"),
            RatioTarget::AtLeast(0.95),
        );
    }
    comparisons
}

/// Creates a contender. Without `measure`, it reports the `latest` value measured by another contender.
fn contender(
    system: Rc<System>,
    measure: Option<Measure>,
    latest: Rc<Cell<Option<f64>>>,
) -> Contender {
    Contender {
        name: system.name.to_string(),
        measure: Box::new(move || {
            let (node, namespace) = &mut *system.instance.borrow_mut();
            if let Some(measure) = measure {
                latest.set(None);
                node.guest.resume()?;
                let value = measure(&system, node, namespace);
                node.stop_servers()?;
                node.guest.pause()?;
                latest.set(Some(value?));
            }
            Ok(Sample {
                value: latest.get().context("the run failed")?,
                command_line: node.guest.command_line().to_string(),
            })
        }),
    }
}

fn cold_start(system: &System, node: &mut Node, namespace: &Namespace) -> anyhow::Result<f64> {
    median_of_starts(|_| {
        let time = start(system, node, namespace, FIRST_PORT)?;
        node.stop_servers().map(|()| time)
    })
}

/// Starts servers while another one keeps the program's code in memory.
fn further_start(system: &System, node: &mut Node, namespace: &Namespace) -> anyhow::Result<f64> {
    start(system, node, namespace, FIRST_PORT)?;
    median_of_starts(|number| start(system, node, namespace, FIRST_PORT + number))
}

fn median_of_starts(mut start: impl FnMut(u16) -> anyhow::Result<f64>) -> anyhow::Result<f64> {
    let mut times = [0.0; STARTS];
    for (number, time) in (1..).zip(&mut times) {
        *time = start(number)?;
    }
    times.sort_by(f64::total_cmp);
    Ok(times[STARTS / 2])
}

fn requests(system: &System, node: &mut Node, namespace: &Namespace) -> anyhow::Result<f64> {
    start(system, node, namespace, FIRST_PORT)?;
    Ok(measure_http(namespace, GUEST, FIRST_PORT)?.per_second)
}

fn start_many(system: &System, node: &mut Node, namespace: &Namespace) -> anyhow::Result<f64> {
    system.bytes_each.set(None);
    let free = node.free_bytes()?;
    let begun = Instant::now();
    let mut ports = FIRST_PORT..FIRST_PORT + MANY;
    ports
        .clone()
        .try_for_each(|port| node.start_server(system.runtime, port))?;
    namespace.run_inside(|| ports.try_for_each(|port| first_answer(port).map(drop)))??;
    let took = begun.elapsed();
    system
        .bytes_each
        .set(Some((free - node.free_bytes()?) / f64::from(MANY)));
    Ok(took.as_secs_f64())
}

fn bytes_each(system: &System, _: &mut Node, _: &Namespace) -> anyhow::Result<f64> {
    system.bytes_each.get().context("the servers did not start")
}

/// Starts a server, and returns the seconds until its first response.
fn start(
    system: &System,
    node: &mut Node,
    namespace: &Namespace,
    port: u16,
) -> anyhow::Result<f64> {
    let begun = Instant::now();
    node.start_server(system.runtime, port)?;
    let answered = namespace.run_inside(|| first_answer(port))??;
    Ok((answered - begun).as_secs_f64())
}

/// Waits for a server's first response, and returns the time at which the page was received.
fn first_answer(port: u16) -> anyhow::Result<Instant> {
    let mut stream = TcpStream::connect_timeout(&(GUEST, port).into(), RESPONSE_TIMEOUT)?;
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    stream.write_all(b"GET /first HTTP/1.1\r\nHost: guest\r\n\r\n")?;
    let mut answer = Vec::new();
    let mut chunk = [0; 1024];
    while !answer.ends_with(PAGE) {
        let count = stream.read(&mut chunk)?;
        ensure!(
            count > 0,
            "wrong answer: {}",
            String::from_utf8_lossy(&answer)
        );
        answer.extend_from_slice(&chunk[..count]);
    }
    Ok(Instant::now())
}
