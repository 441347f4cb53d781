//! `netio bench`: times the data path between two in-memory NICs.

use crate::net::netio::Netio;
use crate::net::netio::path::{BATCH_FRAMES, DataPath};
use crate::net::netio::pool::FabricPool;
use crate::net::network::Network;
use crate::subsystem::KernelContext;
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::hint::black_box;
use core::net::{Ipv4Addr, SocketAddrV4};
use rayos_base::network_port::{Frame, NetworkPort, NicCounters, NicInfo, Offload};
use rayos_base::report::Report;
use rayos_base::sort::IndirectSort;
use rayos_base::time::{Clock, Duration};
use rayos_fabric::headers::{FrameHeaders, Mac};
use rayos_fabric::packet::FabricPacket;
use rayos_fabric::queues::Dequeued;
use rayos_fabric::rewrite::{set_macs, write_datagram_headers};
use rayos_fabric::switch::{NetworkState, PortKind, PortPeer, Switch, SwitchPort};
use rayos_ip::handoff::FramePool;
use rayos_ip::nics::Nics;

const ROUNDS: usize = 33;
const FRAME_BYTES: usize = 1514;
const SENDER: Mac = Mac(0x0200_0000_0001);
const RECEIVER: Mac = Mac(0x0200_0000_0002);

/// Acts as both NICs: sent frames are recycled and received again.
#[derive(Default)]
struct LoopbackNic {
    ready: Vec<Frame>,
    sent: Vec<(u8, Frame)>,
    counters: NicCounters,
}

impl NetworkPort for LoopbackNic {
    fn info(&self) -> NicInfo {
        NicInfo {
            name: "loop",
            hardware_address: [0; 6],
            is_link_up: true,
            mtu: 1500,
            has_checksum_offload: false,
            tso_bytes_max: 0,
            ..NicInfo::default()
        }
    }

    fn receive(&mut self) -> Option<Frame> {
        self.ready.pop()
    }

    fn recycle(&mut self, frame: Frame) {
        self.ready.push(frame);
    }

    fn take_frame(&mut self, _: usize) -> Option<Frame> {
        None
    }

    fn transmit(&mut self, frame: Frame, _: Offload) {
        self.recycle(frame);
    }

    fn transmit_borrowed(&mut self, frame: Frame, owner: u8) -> Result<(), Frame> {
        self.counters.sent_frames += 1;
        self.sent.push((owner, frame));
        Ok(())
    }

    fn return_borrowed(&mut self, returned: &mut Vec<(u8, Frame)>) {
        returned.append(&mut self.sent);
    }

    fn flush(&mut self) {}

    fn counters(&self) -> NicCounters {
        self.counters
    }
}

impl Nics for LoopbackNic {
    fn port(&mut self, index: usize) -> Option<&mut dyn NetworkPort> {
        (index < 2).then_some(self as &mut dyn NetworkPort)
    }
}

/// The median time per packet; `None` if the clock does not advance.
fn time(clock: &Clock, mut batch: impl FnMut()) -> Option<Duration> {
    let mut times = [(); ROUNDS].map(|()| {
        let start = clock();
        batch();
        clock().since(start).as_nanos() / BATCH_FRAMES as u64
    });
    times.sort_indirect();
    let median = times[ROUNDS / 2];
    (median > 0).then_some(Duration::from_nanos(median))
}

fn bridge(cx: &KernelContext) -> Box<Netio> {
    let mut netio = Box::new(Netio::new(0, cx.machine.clock_handle(), 0));
    let mut switch = Switch::new("bench", NetworkState::Active);
    switch
        .addresses
        .learn(cx.now(), (1, RECEIVER), PortPeer::at(1));
    netio.fabric.switches.push(switch);
    netio.fabric.ports[..2].fill_with(|| SwitchPort {
        network: Some(0),
        is_up: true,
        ..SwitchPort::new(PortKind::Nic, "loop")
    });
    netio
}

/// Times parsing, flow look-up and queueing.
fn time_steps(clock: &Clock, netio: &mut Netio, frames: &mut Vec<Frame>) -> [Option<Duration>; 3] {
    let mut keys = Vec::with_capacity(BATCH_FRAMES);
    let now = clock();
    let parse = time(clock, || {
        keys.clear();
        keys.extend(black_box(&*frames).iter().filter_map(|frame| {
            let mut headers = FrameHeaders::default();
            headers.read(PortPeer::at(0), frame).ok()?;
            Some(headers.key)
        }));
    });
    let look_up = time(clock, || {
        for key in &keys {
            let tag = netio.fabric.flows.find(key);
            black_box(netio.fabric.flows.on_packet(now, tag, FRAME_BYTES));
        }
    });
    let queues = &mut netio.fabric.ports[1].queues;
    let store = &mut netio.store;
    let queue = time(clock, || {
        for frame in frames.drain(..) {
            let pushed = queues.push(store, FabricPacket::new(0, frame));
            invariant!(pushed.is_ok(), "an empty store has no room for a batch");
        }
        while let Some(Dequeued::Send(packet)) = queues.pop(now, store) {
            frames.push(packet.frame);
        }
    });
    [parse, look_up, queue]
}

/// Runs the benchmark. Returns `None` if the frames cannot be allocated.
pub(super) fn run(
    network: &mut Network,
    cx: &mut KernelContext,
    report: &mut Report,
) -> Option<()> {
    let mut pool = FabricPool::default();
    let mut nics = LoopbackNic::default();
    // RFC 2544 reserves these addresses.
    let end = |host, port| SocketAddrV4::new(Ipv4Addr::new(198, 18, 0, host), port);
    for flow in 0..BATCH_FRAMES as u16 {
        let Some(mut frame) = pool.take(FRAME_BYTES) else {
            break;
        };
        set_macs(frame.bytes_mut(), SENDER, RECEIVER);
        write_datagram_headers(frame.bytes_mut(), end(1, 1024 + flow), end(2, 9));
        nics.ready.push(frame);
    }

    let has_frames = nics.ready.len() == BATCH_FRAMES;
    if has_frames {
        let clock = cx.machine.clock_handle();
        let now = cx.now();
        let mut netio = bridge(cx);

        // Set the node's own pending frames aside, so that they do not enter the benchmark's data path.
        let own = core::mem::take(&mut network.stack.handoff.waiting);
        let mut path = DataPath {
            netio: &mut netio,
            rx: network
                .stack
                .rx(&mut network.tcp, now, &mut nics, &mut *cx.handlers),
            now,
        };
        let whole = time(&clock, || _ = path.receive_batch(0));
        network.stack.handoff.waiting = own;

        let [parse, look_up, queue] = time_steps(&clock, &mut netio, &mut nics.ready);
        let forwarded = nics.counters.sent_frames;
        report
            .fields("per packet")
            .value("parse_ns", parse)
            .value("lookup_ns", look_up)
            .value("queue_ns", queue)
            .value("port_to_port_ns", whole.filter(|_| forwarded > 0))
            .value(
                "copied_bytes",
                (forwarded > 0).then(|| netio.counters.copied_bytes.div_ceil(forwarded)),
            )
            .count("forwarded", forwarded);
    }

    for frame in nics.ready {
        pool.put(frame);
    }
    has_frames.then_some(())
}
