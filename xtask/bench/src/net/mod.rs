//! `bench net`: compares TCP, UDP and HTTP performance in RayOS and Linux.

pub mod guest;
pub mod linux_guest;
pub mod load;
mod services;

use std::cell::RefCell;
use std::rc::Rc;

use xtask::qemu::devices::HardwareModel;

use super::comparison::{Bench, Comparison, Contender};
use super::guest::Guest;
use super::quantity::{RatioTarget, Unit};
use guest::{GUEST, PREFIX_LEN, TapGuest};

/// One measurement of a guest.
struct Task {
    conditions: &'static str,
    unit: Unit,
    promise: RatioTarget,
    measure: fn(&mut TapGuest) -> anyhow::Result<f64>,
}

const FASTER: RatioTarget = RatioTarget::AtLeast(2.0);
const SOONER: RatioTarget = RatioTarget::AtMost(1.0);

/// A UDP flood. It needs no replies, so it is the only load that the baseline guest can run.
const FLOOD: Task = Task {
    conditions: "UDP into the guest, flooded",
    unit: Unit::PerSecond("packets"),
    promise: FASTER,
    measure: |guest| load::udp_flood_rate(guest, TapGuest::discarded_datagrams),
};

const TASKS: &[Task] = &[
    Task {
        conditions: "TCP into the guest",
        unit: Unit::BytesPerSecond,
        promise: FASTER,
        measure: |guest| guest.in_namespace(|| load::measure_upload(GUEST)),
    },
    Task {
        conditions: "TCP out of the guest",
        unit: Unit::BytesPerSecond,
        promise: FASTER,
        measure: |guest| guest.in_namespace(|| load::measure_download(GUEST)),
    },
    FLOOD,
    Task {
        conditions: "UDP echo, 64 on their way",
        unit: Unit::PerSecond("packets"),
        promise: FASTER,
        measure: |guest| guest.in_namespace(|| load::udp_request_rate(GUEST, services::ECHO_PORT)),
    },
    Task {
        conditions: "UDP out of the guest, 512 bytes for 64",
        unit: Unit::PerSecond("packets"),
        promise: FASTER,
        measure: |guest| {
            guest.in_namespace(|| load::udp_request_rate(GUEST, services::CHARGEN_PORT))
        },
    },
    Task {
        conditions: "TCP round trip of a byte, P50",
        unit: Unit::Time,
        promise: SOONER,
        measure: |guest| guest.in_namespace(|| load::latency(GUEST, 50)),
    },
    Task {
        conditions: "TCP round trip of a byte, P99",
        unit: Unit::Time,
        promise: RatioTarget::AtMost(0.8),
        measure: |guest| guest.in_namespace(|| load::latency(GUEST, 99)),
    },
    Task {
        conditions: "HTTP, 16 connections",
        unit: Unit::PerSecond("requests"),
        promise: FASTER,
        measure: |guest| load::http_request_rate(&guest.namespace, GUEST),
    },
];

pub fn bench() -> anyhow::Result<Bench> {
    let mut page_bytes = 0;
    let ours = TapGuest::boot(None, |config, namespace| {
        let settings = format!("ip={GUEST}/{PREFIX_LEN} services=discard,echo,chargen");
        let guest = Guest::boot_rayos(config.setting(&settings))?;
        page_bytes = namespace.run_inside(|| load::web_page_size(GUEST))??;
        Ok(guest)
    })?;

    let linux = linux_guest::prepare()?;
    let peer = TapGuest::boot(None, |config, _| {
        let settings =
            format!("net.ifnames=0 address={GUEST}/{PREFIX_LEN} page_bytes={page_bytes}");
        let config = config.setting(&settings);
        Guest::boot_linux(
            config,
            &linux.kernel,
            &linux.initramfs,
            linux_guest::READY_MARKER,
        )
    })?;

    let guests = [ours, peer, TapGuest::boot_baseline()?];
    let [ours, peer, limit] = guests.map(|it| Rc::new(RefCell::new(it)));
    let card = HardwareModel::nic_from_env();
    let comparisons = TASKS.iter().map(|task| Comparison {
        conditions: task.conditions.to_string(),
        ours: Contender::from_guest("RayOS", &ours, task.measure),
        peer: Contender::from_guest(&format!("Linux {}", linux.version), &peer, task.measure),
        unit: task.unit,
        // With an emulated hardware card, emulation dominates the cost for both systems, so aim only for parity.
        promise: match (card, task.promise) {
            (None, promise) => promise,
            (_, RatioTarget::AtLeast(_)) => RatioTarget::AtLeast(1.0),
            _ => SOONER,
        },
    });

    let with_limit = Comparison {
        conditions: FLOOD.conditions.to_string(),
        ours: Contender::from_guest("RayOS", &ours, FLOOD.measure),
        peer: Contender::from_guest("the limit", &limit, |it| {
            load::udp_flood_rate(it, TapGuest::received_frames)
        }),
        unit: FLOOD.unit,
        promise: RatioTarget::AtLeast(0.8),
    };

    let device = card.map_or("virtio-net-pci", |it| it.device);
    Ok(Bench {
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
    })
}
