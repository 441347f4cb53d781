//! An Ethernet switch that can drop, duplicate, delay and reorder frames, and cut links.
//!
//! Each QEMU sends its frames to a Unix socket, one per datagram, and a single thread forwards them. A stalled machine
//! delays only its own frames.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::Context;
use fastrand::Rng;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::qemu::devices::NetBackend;

const FRAME_BYTES_MAX: usize = 1 << 16;
/// The maximum number of frames queued for a machine. Further frames are dropped.
const QUEUE_MAX: usize = 4096;
/// Longest sleep between checks for shutdown.
const SLEEP_MAX: Duration = Duration::from_millis(20);
/// Retry delay when a machine's socket is full.
const RETRY_DELAY: Duration = Duration::from_millis(1);

/// Faults applied to each frame, per destination.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct NetworkFaults {
    pub lost_percent: f64,
    pub doubled_percent: f64,
    /// The percentage of frames that are delayed so that later frames overtake them.
    pub reordered_percent: f64,
    pub delay: Duration,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    pub carried: u64,
    pub lost: u64,
    pub cut: u64,
    /// The number of frames dropped because their destination was off or too slow.
    pub refused: u64,
}

/// The switch. The machines attached to it are numbered from 0.
#[derive(Debug)]
pub struct Switch {
    directory: PathBuf,
    state: Arc<Mutex<State>>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug, Default)]
struct State {
    faults: NetworkFaults,
    /// Blocked (source, destination) pairs.
    cuts: BTreeSet<(usize, usize)>,
    counters: Counters,
    is_over: bool,
}

impl Switch {
    /// Creates a switch with `count` ports, whose sockets are in `directory`.
    pub fn new(
        directory: &Path,
        count: usize,
        faults: NetworkFaults,
        seed: u64,
    ) -> anyhow::Result<Switch> {
        let ports: anyhow::Result<Vec<Port>> = (0..count)
            .map(|index| Port::new(directory, index))
            .collect();
        let state = Arc::new(Mutex::new(State {
            faults,
            ..State::default()
        }));
        let mut forwarder = Forwarder {
            state: state.clone(),
            ports: ports?,
            mac_table: HashMap::new(),
            prng: Rng::with_seed(seed),
            count: 0,
        };
        Ok(Switch {
            directory: directory.to_path_buf(),
            state,
            thread: Some(std::thread::spawn(move || forwarder.run())),
        })
    }

    /// The backend for a machine's network device.
    pub fn backend(&self, index: usize) -> NetBackend {
        NetBackend::Datagrams {
            local: machine_socket(&self.directory, index),
            remote: switch_socket(&self.directory, index),
        }
    }

    pub fn set_faults(&self, faults: NetworkFaults) {
        self.lock().faults = faults;
    }

    pub fn faults(&self) -> NetworkFaults {
        self.lock().faults
    }

    /// Blocks traffic from `from` to `to`, in that direction only.
    pub fn cut_link(&self, from: usize, to: usize) {
        self.lock().cuts.insert((from, to));
    }

    /// Restores all cut links.
    pub fn heal(&self) {
        self.lock().cuts.clear();
    }

    pub fn blocked_links(&self) -> Vec<(usize, usize)> {
        self.lock().cuts.iter().copied().collect()
    }

    pub fn counters(&self) -> Counters {
        self.lock().counters
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

impl Drop for Switch {
    fn drop(&mut self) {
        self.lock().is_over = true;
        // A panic in the thread has already been printed.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

fn machine_socket(directory: &Path, index: usize) -> PathBuf {
    directory.join(format!("machine{index}"))
}

fn switch_socket(directory: &Path, index: usize) -> PathBuf {
    directory.join(format!("switch{index}"))
}

#[derive(Debug)]
struct Port {
    socket: UnixDatagram,
    machine: PathBuf,
    /// Delayed frames, by due time and sequence number.
    held: BTreeMap<(Instant, u64), Vec<u8>>,
    /// Frames that are due but not yet sent.
    due: VecDeque<Vec<u8>>,
}

impl Port {
    fn new(directory: &Path, index: usize) -> anyhow::Result<Port> {
        let socket =
            UnixDatagram::bind(switch_socket(directory, index)).context("a port of the switch")?;
        socket.set_nonblocking(true)?;
        Ok(Port {
            socket,
            machine: machine_socket(directory, index),
            held: BTreeMap::new(),
            due: VecDeque::new(),
        })
    }

    /// Sends the frames that are due and returns the next deadline.
    fn deliver(&mut self, now: Instant, refused: &mut u64) -> Option<Instant> {
        while let Some(held) = self.held.first_entry().filter(|it| it.key().0 <= now) {
            self.due.push_back(held.remove());
        }
        while let Some(frame) = self.due.front() {
            match self.socket.send_to(frame, &self.machine) {
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {
                    return Some(now + RETRY_DELAY);
                }
                result => *refused += u64::from(result.is_err()),
            }
            self.due.pop_front();
        }
        self.held.keys().next().map(|(due, _)| *due)
    }
}

struct Forwarder {
    state: Arc<Mutex<State>>,
    ports: Vec<Port>,
    /// The port on which each MAC address was last seen.
    mac_table: HashMap<[u8; 6], usize>,
    prng: Rng,
    count: u64,
}

impl Forwarder {
    fn run(&mut self) {
        let mut buffer = vec![0; FRAME_BYTES_MAX];
        while !lock(&self.state).is_over {
            for from in 0..self.ports.len() {
                // Round robin, so that a flooding machine does not starve the others.
                for _ in 0..64 {
                    let Ok(length) = self.ports[from].socket.recv(&mut buffer) else {
                        break;
                    };
                    self.forward(from, &buffer[..length]);
                }
            }
            let (now, mut refused) = (Instant::now(), 0);
            let next = self
                .ports
                .iter_mut()
                .filter_map(|port| port.deliver(now, &mut refused));
            let next = next.min().unwrap_or(now + SLEEP_MAX).min(now + SLEEP_MAX);
            lock(&self.state).counters.refused += refused;
            self.sleep(next.saturating_duration_since(Instant::now()));
        }
    }

    /// Sleeps until a frame arrives or `span` elapses.
    fn sleep(&self, span: Duration) {
        let span = Timespec {
            tv_sec: 0,
            tv_nsec: i64::from(span.subsec_nanos()),
        };
        let sockets = self
            .ports
            .iter()
            .map(|port| PollFd::new(&port.socket, PollFlags::IN));
        // Waking early is harmless.
        let _ = poll(&mut sockets.collect::<Vec<_>>(), Some(&span));
    }

    fn forward(&mut self, from: usize, frame: &[u8]) {
        let (&[to, source, ..], _) = frame.as_chunks::<6>() else {
            return;
        };
        self.mac_table.insert(source, from);
        match self.mac_table.get(&to) {
            Some(port) if *port == from => {}
            Some(port) => self.enqueue(from, *port, frame),
            None => (0..self.ports.len())
                .filter(|to| *to != from)
                .for_each(|to| self.enqueue(from, to, frame)),
        }
    }

    fn enqueue(&mut self, from: usize, to: usize, frame: &[u8]) {
        let mut state = lock(&self.state);
        if state.cuts.contains(&(from, to)) {
            state.counters.cut += 1;
            return;
        }
        let faults = state.faults;
        let mut is_hit = |percent: f64| self.prng.f64() * 100.0 < percent;
        let port = &mut self.ports[to];
        if is_hit(faults.lost_percent) || port.held.len() + port.due.len() >= QUEUE_MAX {
            state.counters.lost += 1;
            return;
        }
        state.counters.carried += 1;
        let mut due = Instant::now() + faults.delay;
        if is_hit(faults.reordered_percent) {
            due += faults.delay.max(RETRY_DELAY);
        }
        for _ in 0..1 + usize::from(is_hit(faults.doubled_percent)) {
            self.count += 1;
            port.held.insert((due, self.count), frame.to_vec());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workspace::TempDir;

    /// Creates a switch, and sockets that stand in for the QEMU machines.
    fn network(faults: NetworkFaults) -> (Switch, Vec<UnixDatagram>, TempDir) {
        let scratch = TempDir::new().unwrap();
        let switch = Switch::new(scratch.path(), 3, faults, 1).unwrap();
        let machine = |index| {
            let socket = UnixDatagram::bind(machine_socket(scratch.path(), index)).unwrap();
            socket
                .connect(switch_socket(scratch.path(), index))
                .unwrap();
            socket
                .set_read_timeout(Some(Duration::from_secs(60)))
                .unwrap();
            socket
        };
        let machines = (0..3).map(machine).collect();
        (switch, machines, scratch)
    }

    fn frame(to: u8, from: u8, text: u8) -> [u8; 13] {
        [0, 0, 0, 0, 0, to, 0, 0, 0, 0, 0, from, text]
    }

    fn next(machine: &UnixDatagram) -> u8 {
        let mut buffer = [0; 13];
        assert_eq!(machine.recv(&mut buffer).unwrap(), 13);
        buffer[12]
    }

    #[test]
    fn a_frame_for_a_known_machine_goes_there_alone() {
        let (_switch, machines, _scratch) = network(NetworkFaults::default());
        machines[1].send(&frame(0xff, 1, 7)).unwrap();
        assert_eq!((next(&machines[0]), next(&machines[2])), (7, 7));
        machines[0].send(&frame(1, 0, 8)).unwrap();
        assert_eq!(next(&machines[1]), 8);
        machines[0].send(&frame(0xff, 0, 9)).unwrap();
        assert_eq!((next(&machines[1]), next(&machines[2])), (9, 9));
    }

    #[test]
    fn a_cut_is_one_way_until_it_is_healed() {
        let (switch, machines, _scratch) = network(NetworkFaults::default());
        switch.cut_link(0, 1);
        machines[0].send(&frame(0xff, 0, 1)).unwrap();
        assert_eq!(next(&machines[2]), 1);
        machines[1].send(&frame(0xff, 1, 2)).unwrap();
        assert_eq!(next(&machines[0]), 2);
        switch.heal();
        machines[0].send(&frame(0xff, 0, 3)).unwrap();
        assert_eq!(next(&machines[1]), 3);
        assert_eq!(switch.counters().cut, 1);
    }

    #[test]
    fn about_as_much_is_lost_and_doubled_as_was_asked_for() {
        let faults = NetworkFaults {
            lost_percent: 50.0,
            doubled_percent: 100.0,
            ..NetworkFaults::default()
        };
        let (switch, machines, _scratch) = network(faults);
        for _ in 0..400 {
            machines[0].send(&frame(0xff, 0, 1)).unwrap();
        }
        let count = |machine| (0..).take_while(|_| next(machine) != 2).count();
        let is_over = || switch.counters().lost + switch.counters().carried >= 800;
        while !is_over() {
            std::thread::yield_now();
        }
        switch.set_faults(NetworkFaults::default());
        machines[0].send(&frame(0xff, 0, 2)).unwrap();
        let counts = [count(&machines[1]), count(&machines[2])];
        assert!(
            counts.iter().all(|count| (250..550).contains(count)),
            "{counts:?}"
        );
    }
}
