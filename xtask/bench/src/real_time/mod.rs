//! `bench rt`: compares real-time performance with Linux's PREEMPT_RT.
//!
//! It measures wake-up latency and runs the Thread-Metric suite.

use std::cell::RefCell;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::Command;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use xtask::examples::run_checked;
use xtask::linux;
use xtask::qemu::QemuConfig;
use xtask::workspace;

use super::comparison::{Bench, Comparison, Contender};
use super::disk::image::Image;
use super::guest::{Guest, cell, table};
use super::net::guest::{GUEST, PREFIX_LEN, TapGuest};
use super::quantity::{RatioTarget, Unit};

const TIMEOUT: Duration = Duration::from_secs(60);
const READS_PER_S: u64 = 1000;
const TEST_MS: u32 = 50;
/// Test names as used by `rt bench`, in the order of `guest.c`.
const TESTS: [&str; 8] = [
    "basic",
    "cooperative",
    "preemptive",
    "interrupt",
    "interrupt-preemption",
    "message",
    "synchronization",
    "memory",
];

const READY: &str = "ready for a line";
const INIT: &str = r#"#!/bin/busybox sh
/bin/busybox --install -s /bin
mkdir -p /proc /dev /sys
mount -t proc none /proc
mount -t sysfs none /sys
mount -t devtmpfs none /dev
mkdir /dev/shm
MODULES
ip addr add $address dev eth0
ip link set eth0 up
echo -1 >/proc/sys/kernel/sched_rt_runtime_us
/guest echo
stty -echo
latency() {
  /guest processor & loads=$!
  /guest heap & loads="$loads $!"
  /guest disk $2 & loads="$loads $!"
  read before rest </sys/block/vda/stat
  /usr/bin/cyclictest --mlockall --priority=99 --interval=1000 --nsecs --quiet --duration=$1
  read after rest </sys/block/vda/stat
  echo "Reads: $((after - before))"
  kill $loads
}
while echo 'ready for a line' && read line; do $line; done
"#;

struct RealTimeGuest {
    tap: TapGuest,
    /// Average latency of the last run, in seconds.
    average: Option<f64>,
}

/// Sets up the benchmark with a guest clock on which an instruction takes 2^`shift` ns.
pub fn bench(seconds: u32, shift: u8) -> Result<Bench> {
    let clock = ["-icount", &format!("shift={shift},sleep=on")];
    let modules = [linux::NETWORK_MODULES, &["virtio_blk"]].concat();
    let (kernel, version) = linux::real_time_kernel(&modules)?;
    let initramfs = make_initramfs(&version, &modules)?;

    let ours = RealTimeGuest::boot("rt-rayos.img", |config| {
        let settings = format!("ip={GUEST}/{PREFIX_LEN} services=echo");
        Guest::boot_rayos(config.qemu_args(&clock).setting(&settings))
    })?;
    let peer = RealTimeGuest::boot("rt-linux.img", |config| {
        let settings =
            format!("net.ifnames=0 mitigations=off cryptomgr.notests address={GUEST}/{PREFIX_LEN}");
        let config = config.qemu_args(&clock).setting(&settings);
        Guest::boot_linux(config, &kernel, &initramfs, READY)
    })?;

    let contender = |name: &str, guest, measure: Measure| {
        Contender::from_guest(name, guest, move |it| measure(it))
    };
    let compare = |conditions: &str, unit, promise, measure: Measure| Comparison {
        conditions: conditions.to_string(),
        ours: contender("RayOS", &ours, measure.clone()),
        peer: contender(&format!("Linux {version}"), &peer, measure),
        unit,
        promise,
    };

    let half = RatioTarget::AtMost(0.5);
    let mut comparisons = vec![
        compare(
            "latency, maximum",
            Unit::Time,
            half,
            Rc::new(move |it| it.latency(seconds)),
        ),
        compare(
            "latency, average",
            Unit::Time,
            half,
            Rc::new(|it| it.average.take().context("the run failed")),
        ),
    ];
    comparisons.extend(TESTS.iter().enumerate().map(|(test, name)| {
        compare(
            name,
            Unit::PerSecond("operations"),
            RatioTarget::Nothing,
            Rc::new(move |it| it.thread_metric(test)),
        )
    }));

    let notes = vec![
        format!(
            "One core whose clock counts instructions, {} ns each: the host's load does not count, and neither do caches. RayOS runs kernel threads, Linux a process.",
            1 << shift
        ),
        format!(
            "Latency: `rt latency` and cyclictest wake every millisecond at priority 99, for {seconds} s a run. Meanwhile one thread computes, one allocates and fills memory, the disk is read up to {READS_PER_S} times a second, and this host keeps a TCP echo busy. The column max has the worst of all runs."
        ),
        format!("Thread-Metric: {TEST_MS} ms a test. On Linux, signals stand in for interrupts."),
    ];
    Ok(Bench {
        name: "rt",
        notes,
        comparisons,
    })
}

type Measure = Rc<dyn Fn(&mut RealTimeGuest) -> Result<f64>>;

impl AsMut<Guest> for RealTimeGuest {
    fn as_mut(&mut self) -> &mut Guest {
        &mut self.tap.guest
    }
}

impl RealTimeGuest {
    fn boot(
        disk: &str,
        boot: impl FnOnce(QemuConfig) -> Result<Guest>,
    ) -> Result<Rc<RefCell<Self>>> {
        let tap = TapGuest::boot(Some(Image::create_in_cache(disk, 18)?), |config, _| {
            boot(config)
        })?;
        Ok(Rc::new(RefCell::new(Self { tap, average: None })))
    }

    /// Returns the maximum latency, and stores the average in `self.average`.
    fn latency(&mut self, seconds: u32) -> Result<f64> {
        let stream = self
            .tap
            .namespace
            .run_inside(|| TcpStream::connect_timeout(&(GUEST, 7).into(), TIMEOUT))??;
        let is_over = AtomicBool::new(false);
        let (figures, echoed) = std::thread::scope(|scope| {
            let traffic = scope.spawn(|| keep_busy(stream, &is_over));
            let figures = self.measure_wakeups(seconds);
            is_over.store(true, Relaxed);
            (figures, traffic.join())
        });
        let [max, average, reads] = figures?;
        let echoed = echoed.map_err(|_| anyhow!("the traffic failed"))??;
        eprintln!(
            "maximum {max} ns, average {average} ns, beside {reads} disk reads and {echoed} echoed bytes"
        );
        ensure!(reads > 0.0 && echoed > 0, "a load did not run");
        self.average = Some(average / 1e9);
        Ok(max / 1e9)
    }

    /// Returns the maximum and average wake-up latency in nanoseconds, and the number of disk reads.
    fn measure_wakeups(&mut self, seconds: u32) -> Result<[f64; 3]> {
        let timeout = TIMEOUT + Duration::from_secs(20) * seconds;
        if !self.tap.guest.is_rayos() {
            let output = self.tap.guest.run_linux(
                &format!("latency {seconds} {READS_PER_S}"),
                READY,
                timeout,
            )?;
            return Ok([
                after(&output, "Max:")?,
                after(&output, "Avg:")?,
                after(&output, "Reads:")?,
            ]);
        }
        let mut ask = |line: &str| self.tap.guest.run_rayos(line, timeout);
        ask(&format!(
            "device load start 0 block {} --seconds 3600",
            READS_PER_S * 4096
        ))?;
        let latency = ask(&format!("rt latency --load --for {seconds}s"))?;
        let loads = ask("device load")?;
        ask("device load stop 0")?;
        let field = |key: &str| table(&latency, "latency")?["fields"][key].as_f64();
        let reads = || cell(table(&loads, "loads")?, ("device", "block"), "done")?.as_f64();
        let figures = || Some([field("max_ns")?, field("avg_ns")?, reads()?]);
        figures().with_context(|| format!("unexpected answers: {latency} {loads}"))
    }

    fn thread_metric(&mut self, test: usize) -> Result<f64> {
        if !self.tap.guest.is_rayos() {
            return after(
                &self.tap.guest.run_linux(
                    &format!("/guest test {test} {TEST_MS}"),
                    READY,
                    TIMEOUT,
                )?,
                "Rate:",
            );
        }
        let name = TESTS[test];
        let document = self.tap.guest.run_rayos(
            &format!("rt bench --milliseconds {TEST_MS} {name}"),
            TIMEOUT,
        )?;
        let rate = table(&document, "thread-metric")
            .and_then(|it| cell(it, ("test", name), "operations_per_s")?.as_f64());
        rate.with_context(|| format!("unexpected answer: {document}"))
    }
}

/// Keeps the connection busy until `is_over` is set. Returns the number of bytes received back.
fn keep_busy(mut stream: TcpStream, is_over: &AtomicBool) -> Result<usize> {
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_nodelay(true)?;
    let mut block = [0; 8192];
    let mut echoed = 0;
    while !is_over.load(Relaxed) {
        stream.write_all(&block)?;
        stream.read_exact(&mut block)?;
        echoed += block.len();
    }
    Ok(echoed)
}

fn after(text: &str, label: &str) -> Result<f64> {
    let number = text
        .rsplit_once(label)
        .and_then(|(_, rest)| rest.split_whitespace().next()?.parse().ok());
    number.with_context(|| format!("no {label} in {text:?}"))
}

fn make_initramfs(version: &str, modules: &[&str]) -> Result<PathBuf> {
    let source = workspace::root().join("xtask/bench/src/real_time/guest.c");
    let programs = ["/usr/bin/cyclictest"];
    linux::make_initramfs("initramfs-rt", version, &programs, modules, INIT, |root| {
        let mut cc = Command::new("cc");
        cc.args(["-O2", "-funroll-loops", "-static", "-pthread", "-o"]);
        run_checked(cc.args([root.join("guest"), source]))
    })
}
