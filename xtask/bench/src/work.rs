//! `bench work`: compares the instruction counts of two kernels under load.
//!
//! With QEMU's `-icount`, one guest nanosecond is one instruction. Host load therefore does not affect the results, and
//! small differences show.

use std::cell::RefCell;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use anyhow::ensure;
use rayos_base::span::TraceSampler;
use xtask::kernel::{self, BuildProfile};
use xtask::qemu_options::ICOUNT_ARGS;

use super::comparison::{Bench, Comparison, Contender};
use super::disk::image::Image;
use super::disk::load::{self as disk_load, RUN_SECONDS};
use super::guest::Guest;
use super::instructions::InstructionCounter;
use super::mesh::{self, Backend};
use super::net::guest::{GUEST, PREFIX_LEN, TapGuest};
use super::net::load::{self, HTTP_SECONDS, ROUND_TRIPS, TRANSFER_BYTES, WARM_UP_TRIPS};
use super::quantity::{RatioTarget, Unit};
use super::raft::single;
use super::raft::writers::{self, WriteProtocol};
use super::tls_loads::{self, LargeObject};

const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
/// The disk size: 256 MiB for the load, plus 1 MiB at each end.
const DISK_MIB: usize = 258;
/// The size of the store's disk, which determines the store's quota.
const STORE_DISK_MIB: usize = 1024;
const IDLE_FOR: Duration = Duration::from_secs(5);
const NO_MORE: RatioTarget = RatioTarget::AtMost(1.03);
/// A loose target for idling. An idle second takes so few instructions that a few extra timers change the ratio.
const HARDLY_MORE: RatioTarget = RatioTarget::AtMost(2.0);
const IDLE_CONNECTIONS: usize = 100;
/// What `IDLE_CONNECTIONS` may add to a request.
const WITH_IDLE_CONNECTIONS: RatioTarget = RatioTarget::AtMost(1.02);
/// What the default sampling of traces may add to a request through the mesh.
const WITH_SAMPLING: RatioTarget = RatioTarget::AtMost(1.01);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// A machine whose disk the loads may overwrite.
    Plain,
    /// A machine that runs the replicated store.
    Store,
    /// A machine with two cores that serves S3 from an encrypted disk.
    Objects,
}

struct Load {
    on: Kind,
    conditions: &'static str,
    unit: &'static str,
    promise: RatioTarget,
    /// Runs the load and returns the number of units done.
    run: Run,
}

type Run = fn(&mut TapGuest) -> anyhow::Result<f64>;

impl Kind {
    const fn load(self, conditions: &'static str, unit: &'static str, run: Run) -> Load {
        Load {
            on: self,
            conditions,
            unit,
            promise: NO_MORE,
            run,
        }
    }
}

const HTTPS: Load = Kind::Store.load("HTTPS, 1 connection", "request", |machine| {
    tls_loads::send_https_requests(machine)
});
const SET: Load = Kind::Store.load("store, SET, 50 connections", "request", |machine| {
    machine.use_store("SET", 10_000)
});

const LOADS: &[Load] = &[
    Load {
        on: Kind::Plain,
        conditions: "idle",
        unit: "second",
        promise: HARDLY_MORE,
        run: |_| {
            // Idling is the load being measured.
            std::thread::sleep(IDLE_FOR);
            Ok(IDLE_FOR.as_secs_f64())
        },
    },
    Kind::Plain.load("TCP into the guest", "KiB", |machine| {
        machine.transfer(load::measure_upload)
    }),
    Kind::Plain.load("TCP out of the guest", "KiB", |machine| {
        machine.transfer(load::measure_download)
    }),
    Kind::Plain.load("TCP round trip of a byte", "round trip", |machine| {
        machine
            .namespace
            .run_inside(|| load::round_trip_times(GUEST))??;
        Ok((WARM_UP_TRIPS + ROUND_TRIPS) as f64)
    }),
    Kind::Plain.load("HTTP, 16 connections", "request", |machine| {
        Ok(load::http_request_rate(&machine.namespace, GUEST)? * HTTP_SECONDS as f64)
    }),
    Kind::Plain.load("disk, randread-4k, depth 1", "request", |machine| {
        machine.use_disk("randread-4k", 1)
    }),
    Kind::Plain.load("disk, randwrite-4k, depth 32", "request", |machine| {
        machine.use_disk("randwrite-4k", 32)
    }),
    HTTPS,
    SET,
    Kind::Store.load("store, GET, 50 connections", "request", |machine| {
        machine.use_store("GET", 30_000)
    }),
];

/// Sets up the comparison. `against` is either another kernel executable or other settings for this kernel.
pub fn bench(against: &str) -> anyhow::Result<Bench> {
    let kernel = kernel::ensure_built(BuildProfile::Release)?;
    let (other, settings) = if against.contains('=') {
        (kernel.clone(), against)
    } else {
        (PathBuf::from(against), "")
    };
    ensure!(
        other.is_file(),
        "there is no kernel {against:?}; settings have the form KEY=VALUE"
    );

    let mut comparisons = Vec::new();
    let mut notes = vec![
        "QEMU counts the instructions of the first core, which runs the control loop. The guest that is not measured stands still.".to_string(),
    ];
    for kind in [Kind::Plain, Kind::Store] {
        let share = |machine| Rc::new(RefCell::new(machine));
        let ours = share(boot(kind, &kernel, "", "ours")?);
        let peer = share(boot(kind, &other, settings, "peer")?);
        if kind == Kind::Store && !peer.borrow_mut().machine.has_store()? {
            notes.push("The other kernel has no store.".to_string());
            continue;
        }

        let loads = LOADS.iter().filter(|load| load.on == kind);
        comparisons.extend(loads.map(|load| Comparison {
            conditions: load.conditions.to_string(),
            ours: contender("this kernel", &ours, load, 0),
            peer: contender(against, &peer, load, 0),
            unit: Unit::InstructionsPer(load.unit),
            promise: load.promise,
        }));

        if kind == Kind::Store {
            comparisons.extend([&HTTPS, &SET].map(|load| Comparison {
                conditions: format!(
                    "{}, {IDLE_CONNECTIONS} idle TLS connections",
                    load.conditions
                ),
                ours: contender("this kernel", &ours, load, IDLE_CONNECTIONS),
                peer: contender("without them", &ours, load, 0),
                unit: Unit::InstructionsPer(load.unit),
                promise: WITH_IDLE_CONNECTIONS,
            }));

            let ours = boot(Kind::Objects, &kernel, "", "ours-s3")?;
            let peer = boot(Kind::Objects, &other, settings, "peer-s3")?;
            let ours = object_contender("this kernel", ours)?;
            let peer = object_contender(against, peer)?;
            comparisons.extend(["PUT", "GET"].map(|method| Comparison {
                conditions: format!("large S3 {method}, TLS, encrypted disk, first of two cores"),
                ours: ours(method),
                peer: peer(method),
                unit: Unit::InstructionsPer("KiB"),
                promise: NO_MORE,
            }));

            let ours = boot(Kind::Store, &kernel, "", "ours-mesh")?;
            let peer = boot(Kind::Store, &other, settings, "peer-mesh")?;
            comparisons.extend(mesh_comparisons(ours, peer, against)?);
        }
    }

    Ok(Bench {
        name: "work",
        notes,
        comparisons,
    })
}

fn contender(
    name: &str,
    machine: &Rc<RefCell<CountedGuest>>,
    load: &'static Load,
    idle_connections: usize,
) -> Contender {
    Contender::from_guest(name, machine, move |counted| {
        let clients =
            (0..idle_connections).map(|_| tls_loads::open_idle_connection(&counted.machine));
        let _clients = clients.collect::<anyhow::Result<Vec<_>>>()?;
        counted.instructions_per_unit(load.run)
    })
}

/// Stores a large object. The returned function gives the contender for an HTTP method.
fn object_contender(
    name: &str,
    mut counted: CountedGuest,
) -> anyhow::Result<impl Fn(&'static str) -> Contender> {
    let object = LargeObject::create(&mut counted.machine)?;
    let machine = Rc::new(RefCell::new(counted));
    Ok(move |method: &'static str| {
        let object = object.clone();
        Contender::from_guest(name, &machine, move |counted| {
            counted.instructions_per_unit(|machine| object.transfer(machine, method))
        })
    })
}

/// Compares requests through the mesh with those of the peer, and with those of the same machine without sampling.
fn mesh_comparisons(
    ours: CountedGuest,
    peer: CountedGuest,
    against: &str,
) -> anyhow::Result<Vec<Comparison>> {
    let ours = mesh_contender(ours)?;
    let peer = mesh_contender(peer)?;
    let percent = TraceSampler::default().percent();

    let mut comparisons = Vec::new();
    for (protocol, url) in [
        ("HTTP", format!("http://{GUEST}:{}/", mesh::REQUESTS)),
        ("HTTPS", format!("https://{GUEST}:{}/", mesh::TLS)),
    ] {
        comparisons.push(Comparison {
            conditions: format!("mesh, {protocol}, 1 connection"),
            ours: ours("this kernel", &url, percent),
            peer: peer(against, &url, percent),
            unit: Unit::InstructionsPer("request"),
            promise: NO_MORE,
        });
        comparisons.push(Comparison {
            conditions: format!("mesh, {protocol}, 1 connection, default sampling of traces"),
            ours: ours("this kernel", &url, percent),
            peer: ours("no sampling", &url, 0),
            unit: Unit::InstructionsPer("request"),
            promise: WITH_SAMPLING,
        });
    }
    Ok(comparisons)
}

/// Puts a server behind the mesh. The returned function takes a name, a URL and the percentage of traces to sample.
fn mesh_contender(
    mut counted: CountedGuest,
) -> anyhow::Result<impl Fn(&str, &str, u8) -> Contender> {
    let backend = Rc::new(Backend::behind_mesh(&mut counted.machine)?);
    let machine = Rc::new(RefCell::new(counted));
    Ok(move |name: &str, url: &str, percent: u8| {
        let backend = backend.clone();
        let url = url.to_string();
        Contender::from_guest(name, &machine, move |counted| {
            // The server must last as long as the contender.
            let _backend = &backend;
            let line = format!("trace sampling {percent}");
            counted.machine.guest.run_rayos(&line, COMMAND_TIMEOUT)?;
            counted.instructions_per_unit(|machine| tls_loads::send_requests(machine, &url))
        })
    })
}

fn boot(kind: Kind, kernel: &Path, settings: &str, name: &str) -> anyhow::Result<CountedGuest> {
    let (offers, mib) = match kind {
        Kind::Plain => ("services=discard,echo,chargen", DISK_MIB),
        Kind::Store | Kind::Objects => ("store=open", STORE_DISK_MIB),
    };
    let name = format!("work-{name}-{mib}.img");
    let counter = InstructionCounter::new()?;
    let machine = TapGuest::boot(Some(Image::create_in_cache(&name, mib)?), |config, _| {
        let config = counter
            .attach(config)
            .cores(if kind == Kind::Objects { 2 } else { 1 })
            .setting(&format!("ip={GUEST}/{PREFIX_LEN} {offers} {settings}"))
            .qemu_args(&ICOUNT_ARGS);
        let mut guest = Guest::boot_kernel(config, kernel)?;
        match kind {
            Kind::Plain => disk_load::check_disk_is_blank(&mut guest)?,
            Kind::Store => guest.format_disk()?,
            Kind::Objects => {}
        }
        // An older kernel hashes its code after the prompt. This waits for that, so that no load includes it.
        guest.run_rayos("tpm pcrs", COMMAND_TIMEOUT)?;
        Ok(guest)
    })?;
    Ok(CountedGuest { machine, counter })
}

struct CountedGuest {
    machine: TapGuest,
    counter: InstructionCounter,
}

impl AsMut<Guest> for CountedGuest {
    fn as_mut(&mut self) -> &mut Guest {
        &mut self.machine.guest
    }
}

impl CountedGuest {
    /// Measures `run`, which returns the number of units done.
    fn instructions_per_unit(
        &mut self,
        run: impl FnOnce(&mut TapGuest) -> anyhow::Result<f64>,
    ) -> anyhow::Result<f64> {
        let before = self.counter.read()?;
        let units = run(&mut self.machine)?;
        Ok((self.counter.read()? - before) as f64 / units)
    }
}

impl TapGuest {
    /// Runs a transfer from `bench net`, and returns the number of KiB transferred.
    fn transfer(&self, work: fn(Ipv4Addr) -> anyhow::Result<f64>) -> anyhow::Result<f64> {
        self.namespace.run_inside(|| work(GUEST))??;
        Ok((TRANSFER_BYTES / 1024) as f64)
    }

    fn has_store(&mut self) -> anyhow::Result<bool> {
        self.guest.resume()?;
        let has_store = self.guest.run_rayos("help kv", COMMAND_TIMEOUT).is_ok();
        self.guest.pause()?;
        Ok(has_store)
    }

    fn use_store(&self, command: &str, requests: u32) -> anyhow::Result<f64> {
        let address = (GUEST, single::PORT).into();
        let served = || writers::wait_until_writable(WriteProtocol::Redis, address);
        self.namespace.run_inside(served)??;
        single::redis_benchmark(&self.namespace, command, 1, requests)?;
        Ok(requests.into())
    }

    fn use_disk(&mut self, name: &str, depth: u64) -> anyhow::Result<f64> {
        let rate = disk_load::measure_rayos(&mut self.guest, name, depth)?;
        Ok(rate * RUN_SECONDS as f64)
    }
}
