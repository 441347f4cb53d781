//! A whole kernel: shell commands with their arguments, and frames for the virtual switch.
//!
//! Booting takes far longer than running an input, so inputs share a node. A failure may therefore depend on earlier
//! inputs.

use super::net::fix_up_packet;
use crate::{Harness, messages, text};
use rayos_base::time::Duration;
use rayos_sim::segment::{Segment, SegmentPort};
use rayos_sim::{DiskSettings, Settings, World};
use std::cell::RefCell;
use std::thread::LocalKey;

pub const HARNESSES: &[(&str, Harness)] = &[("command", command), ("switch", switch)];

const INPUTS_PER_BOOT: u32 = 2000;
const HEAP_BYTES: usize = 64 << 20;

struct Node {
    world: World,
    /// The far ends of `eth0` and `eth1`.
    wires: [SegmentPort; 2],
    inputs: u32,
}

impl Node {
    fn boot() -> Self {
        let segments = [0, 1].map(Segment::new);
        let mut world = World::single(Settings {
            command_line: "shell=framed observe=off foresight=off ip=192.0.2.1/24".into(),
            segments: segments.to_vec(),
            disks: vec![DiskSettings::ssd(24)],
            ..Settings::default()
        });
        world.machine(0).heap.set_free_bytes(HEAP_BYTES);
        world.run_for(Duration::from_secs(3));
        world.format_disk(0, "disk0");
        for line in [
            "network create lan --nat --subnet 10.88.0.0/24 --overlay 42",
            "network connect lan eth1 --trunk 10,20 --native 1",
            "network peers add lan 192.0.2.99",
            "network nat add udp 8000 10.88.0.2:5",
        ] {
            world.exec_ok(0, line);
        }
        world.run_for(Duration::from_secs(3));
        Self {
            world,
            wires: segments.map(|it| it.add_port("host")),
            inputs: 0,
        }
    }
}

type Slot = RefCell<Option<Node>>;

fn with_node(slot: &'static LocalKey<Slot>, body: impl FnOnce(&mut Node) -> bool) -> Option<()> {
    let mut node = slot.take().unwrap_or_else(Node::boot);
    let is_accepted = body(&mut node);
    node.inputs += 1;
    if node.inputs < INPUTS_PER_BOOT {
        slot.set(Some(node));
    }
    is_accepted.then_some(())
}

fn command(input: &[u8]) -> Option<()> {
    thread_local!(static NODE: Slot = const { RefCell::new(None) });
    let line = text(input).filter(|it| !it.contains(char::is_control))?;
    with_node(&NODE, |Node { world, .. }| {
        let timeout = Duration::from_millis(5);
        let answer = world.try_exec(0, line, timeout);
        if answer.is_none() {
            world.feed(0, b"\x03");
            world.read_answer(0, timeout);
        }
        answer.is_some_and(|it| it.has_succeeded)
    })
}

/// Fuzzes the virtual switch. Each message is a port number and an Ethernet frame. Returns `Some` if the last message
/// makes the node send a frame on `eth1`.
fn switch(input: &[u8]) -> Option<()> {
    thread_local!(static NODE: Slot = const { RefCell::new(None) });
    with_node(&NODE, |Node { world, wires, .. }| {
        let mut counts = [0; 2];
        for (port, frame) in messages(input).filter_map(<[u8]>::split_first).take(8) {
            let mut frame = frame.to_vec();
            frame
                .get_mut(14..)
                .and_then(|packet| fix_up_packet(packet, 0));
            wires[usize::from(*port) % 2].send(&frame);
            world.run_for(Duration::from_millis(1));
            counts = wires
                .each_mut()
                .map(|it| std::iter::from_fn(|| it.receive_bytes()).count());
        }
        counts[1] > 0
    })
}
