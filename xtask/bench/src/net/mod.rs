//! `bench net`: TCP, UDP and HTTP between this host and a guest, RayOS beside Linux.

pub mod guest;
pub mod linux_guest;
pub mod load;
mod services;

use std::cell::RefCell;
use std::rc::Rc;

use xtask::qemu::model::Model;

use super::comparison::{Bench, Comparison, Contender, Sample};
use super::quantity::{RatioTarget, Unit};
use guest::{GUEST, Guest};

/// One measurement of a guest.
struct Task {
    conditions: &'static str,
    unit: Unit,
    promise: RatioTarget,
    measure: fn(&mut Guest) -> anyhow::Result<f64>,
}

const FASTER: RatioTarget = RatioTarget::AtLeast(2.0);
const SOONER: RatioTarget = RatioTarget::AtMost(1.0);

/// The only load that needs no replies, and so the only one that the `boot_limit` guest supports.
const FLOOD: Task = Task {
    conditions: "UDP into the guest, flooded",
    unit: Unit::PerSecond("packets"),
    promise: FASTER,
    measure: |guest| load::flood(guest),
};

const TASKS: &[Task] = &[
    Task {
        conditions: "TCP into the guest",
        unit: Unit::BytesPerSecond,
        promise: FASTER,
        measure: |guest| guest.within(|| load::send_stream(GUEST)),
    },
    Task {
        conditions: "TCP out of the guest",
        unit: Unit::BytesPerSecond,
        promise: FASTER,
        measure: |guest| guest.within(|| load::receive_stream(GUEST)),
    },
    FLOOD,
    Task {
        conditions: "UDP echo, 64 on their way",
        unit: Unit::PerSecond("packets"),
        promise: FASTER,
        measure: |guest| guest.within(|| load::udp_request_rate(GUEST, services::ECHO)),
    },
    Task {
        conditions: "UDP out of the guest, 512 bytes for 64",
        unit: Unit::PerSecond("packets"),
        promise: FASTER,
        measure: |guest| guest.within(|| load::udp_request_rate(GUEST, services::CHARGEN)),
    },
    Task {
        conditions: "TCP round trip of a byte, P50",
        unit: Unit::Time,
        promise: SOONER,
        measure: |guest| guest.within(|| load::latency(GUEST, 50)),
    },
    Task {
        conditions: "TCP round trip of a byte, P99",
        unit: Unit::Time,
        promise: RatioTarget::AtMost(0.8),
        measure: |guest| guest.within(|| load::latency(GUEST, 99)),
    },
    Task {
        conditions: "HTTP, 16 connections",
        unit: Unit::PerSecond("requests"),
        promise: FASTER,
        measure: |guest| load::http(&guest.namespace, GUEST),
    },
];

pub fn bench() -> anyhow::Result<Bench> {
    let mut rayos = Guest::boot_rayos()?;
    let page_bytes = rayos.within(|| load::page_bytes(GUEST))?;
    rayos.pause()?;
    let guest = linux_guest::prepare()?;
    let linux = Guest::boot_linux(&guest, page_bytes)?;
    Ok(compare(
        ("RayOS", rayos),
        (&format!("Linux {}", guest.version), linux),
        Guest::boot_limit()?,
        page_bytes,
    ))
}

fn compare(ours: (&str, Guest), peer: (&str, Guest), limit: Guest, page_bytes: usize) -> Bench {
    let share = |(name, guest): (&str, Guest)| (name.to_string(), Rc::new(RefCell::new(guest)));
    let (ours, peer) = (share(ours), share(peer));
    let card = Model::chosen_card();
    let comparisons = TASKS.iter().map(|task| Comparison {
        conditions: task.conditions.to_string(),
        ours: contender(&ours, task),
        peer: contender(&peer, task),
        unit: task.unit,
        // With an emulated hardware card, emulation dominates the cost for both systems.
        promise: match (card, task.promise) {
            (None, promise) => promise,
            (_, RatioTarget::AtLeast(_)) => RatioTarget::AtLeast(1.0),
            _ => SOONER,
        },
    });
    let with_limit = Comparison {
        conditions: FLOOD.conditions.to_string(),
        ours: contender(&ours, &FLOOD),
        peer: contender(&share(("the limit", limit)), &FLOOD),
        unit: FLOOD.unit,
        promise: RatioTarget::AtLeast(0.8),
    };
    let device = card.map_or("virtio-net-pci", |it| it.device);
    Bench {
        name: "net",
        notes: vec![
            format!(
                "Each guest has a network namespace of its own on this host: a tap with virtio's header, which QEMU's {device} is on, without vhost. The measuring side is the same code of xtask, in that namespace; `wrk` for HTTP."
            ),
            format!(
                "The guest offers discard, echo and chargen over TCP and UDP and a page of {page_bytes} bytes over HTTP: the kernel itself in RayOS, a program of ours and nginx (one worker, a file) in Linux. The guest that is not measured stands still."
            ),
        ],
        comparisons: comparisons.chain([with_limit]).collect(),
    }
}

fn contender((name, guest): &(String, Rc<RefCell<Guest>>), task: &'static Task) -> Contender {
    let guest = guest.clone();
    Contender {
        name: name.clone(),
        measure: Box::new(move || {
            let mut guest = guest.borrow_mut();
            let value = guest.while_running(|guest| (task.measure)(guest))?;
            Ok(Sample {
                value,
                command_line: guest.command_line().to_string(),
            })
        }),
    }
}
