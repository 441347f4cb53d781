//! Tests a burst of requests from thousands of Redis clients.
//!
//! All must be served, as must an unrelated client (the bystander) at another address.

use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use rayos_tests::lab::guest::Guest;
use rayos_tests::lab::host::connect_from;
use rayos_tests::lab::{HOST, Lab};
use rayos_tests::{form, poll};

use super::client;

const PORT: u16 = 6379;
const BURST_SOURCE: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 66);
const THREADS: usize = 8;
const DISK_MEBIBYTES: u64 = 512;
/// The time after which a request counts as lost.
const SERVED_WITHIN: Duration = Duration::from_secs(120);
/// The number of writes that the bystander makes before the burst, to measure a baseline.
const BASELINE_WRITES: usize = 200;
const SET: &[u8] = b"*3\r\n$3\r\nSET\r\n$5\r\ncrowd\r\n$5\r\nhello\r\n";
const DONE: &str = "+OK\r\n";

#[test]
fn all_clients_that_send_at_once_are_answered() -> anyhow::Result<()> {
    // Both the short and the long form of the test have more clients than there are TCP buffer chunks.
    let (clients, mebibytes) = form::short_or_long((400, form::TIGHT_MEMORY_MIB), (10_000, 1024));
    let lab = Lab::new()?;
    let config = lab.machine().memory_mib(mebibytes).setting("store=open");
    let mut guest = Guest::boot_with_disk(&lab, config, DISK_MEBIBYTES)?;
    client::run(&mut guest.session, "kv set crowd nobody")?;
    lab.add_address(BURST_SOURCE)?;
    // Lengthen the tap's queue to match a real switch. By default it holds only 1,000 frames, and would drop the burst.
    lab.namespace().run_ip("link set tap0 txqueuelen 20000")?;

    let is_over = AtomicBool::new(false);
    let (baseline, bystander, latencies) = lab.in_namespace(|| {
        let mut stream = connect_from(HOST, PORT)?;
        let baseline: anyhow::Result<Vec<_>> =
            (0..BASELINE_WRITES).map(|_| set(&mut stream)).collect();
        thread::scope(|scope| {
            let bystander = scope.spawn(|| {
                let writes = (0..).take_while(|it| *it == 0 || !is_over.load(Ordering::Relaxed));
                let latencies =
                    writes.map(|_| set(&mut stream).context("the client beside the crowd"));
                latencies.collect::<anyhow::Result<Vec<_>>>()
            });
            let latencies = send_burst(clients);
            is_over.store(true, Ordering::Relaxed);
            let bystander = bystander.join().expect("it does not panic")?;
            Ok((baseline?, bystander, latencies?))
        })
    })?;
    println!("{clients} clients: {}", describe(latencies));
    println!("the client beside them: {}", describe(bystander));
    println!("the same before they came: {}", describe(baseline));
    let sockets = guest.run("net sockets")?;
    println!("{:?}", sockets.fields("tcp")?);
    guest.check_health()
}

fn describe(mut latencies: Vec<Duration>) -> String {
    latencies.sort_unstable();
    let percentile = |percent: usize| latencies[(latencies.len() - 1) * percent / 100];
    let median = percentile(50);
    let p90 = percentile(90);
    let max = percentile(100);
    format!("half waited for {median:.1?} at most, 90 % for {p90:.1?}, the last for {max:.1?}")
}

fn expect_done(stream: &mut TcpStream) -> anyhow::Result<()> {
    poll::until("a write", SERVED_WITHIN, || {
        let mut reply = String::new();
        BufReader::new(&*stream).read_line(&mut reply)?;
        // The node timed the write out. This happens when the host stalls the disk.
        if reply.starts_with("-UNKNOWN") {
            stream.write_all(SET)?;
            return Ok(None);
        }
        ensure!(reply == DONE, "{reply}");
        Ok(Some(()))
    })
}

fn set(stream: &mut TcpStream) -> anyhow::Result<Duration> {
    let began = Instant::now();
    stream.write_all(SET)?;
    expect_done(stream)?;
    Ok(began.elapsed())
}

/// Sends from all clients at once, and returns the latencies. Half of the clients send the first half of their command
/// in advance.
fn send_burst(clients: usize) -> anyhow::Result<Vec<Duration>> {
    let barrier = Barrier::new(THREADS);
    let run_clients = || -> anyhow::Result<Vec<Duration>> {
        let connected = (0..clients / THREADS).map(|number| {
            let mut stream =
                connect_from(BURST_SOURCE, PORT).with_context(|| format!("connection {number}"))?;
            let sent = SET.len() / 2 * (number % 2);
            stream.write_all(&SET[..sent])?;
            Ok((stream, sent))
        });
        let connected: anyhow::Result<Vec<_>> = connected.collect();
        barrier.wait();
        let mut connected = connected?;

        let began = Instant::now();
        for (stream, sent) in &mut connected {
            stream.write_all(&SET[*sent..])?;
        }
        let latencies = connected.iter_mut().enumerate().map(|(number, it)| {
            expect_done(&mut it.0).with_context(|| format!("answer {number}"))?;
            Ok(began.elapsed())
        });
        latencies.collect()
    };

    thread::scope(|scope| {
        let threads: Vec<_> = (0..THREADS).map(|_| scope.spawn(run_clients)).collect();
        let latencies = threads
            .into_iter()
            .map(|thread| thread.join().expect("it does not panic"));
        Ok(latencies.collect::<anyhow::Result<Vec<_>>>()?.concat())
    })
}
