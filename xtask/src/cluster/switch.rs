//! An Ethernet switch that can drop, duplicate, delay and reorder frames, and cut links.
//!
//! Each QEMU connects to a Unix socket and sends its frames, each after its length. A single thread forwards them, and
//! a stalled machine delays only its own frames. Datagram sockets would be simpler, but Linux queues as few as ten
//! datagrams, and QEMU spins while that queue is full.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io::{ErrorKind, Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::Context;
use fastrand::Rng;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::qemu::devices::NetBackend;

/// The most that is read from one machine before the others have their turn.
const READ_BYTES: usize = 1 << 16;
/// The maximum number of bytes queued for a machine. Further frames are dropped.
const QUEUE_BYTES_MAX: usize = 4 << 20;
/// Longest sleep between checks for shutdown.
const SLEEP_MAX: Duration = Duration::from_millis(20);
const REORDER_DELAY_MIN: Duration = Duration::from_millis(1);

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
    /// The number of frames dropped because their destination was off.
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
        NetBackend::Stream(switch_socket(&self.directory, index))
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

fn switch_socket(directory: &Path, index: usize) -> PathBuf {
    directory.join(format!("switch{index}"))
}

#[derive(Debug)]
struct Port {
    listener: UnixListener,
    /// The connection of the machine, while it runs.
    stream: Option<UnixStream>,
    /// Bytes from the machine that have not been forwarded yet.
    input: Vec<u8>,
    /// Delayed frames, by due time and sequence number.
    held: BTreeMap<(Instant, u64), Vec<u8>>,
    held_bytes: usize,
    /// Frames that are due but not yet sent.
    output: Vec<u8>,
}

impl Port {
    fn new(directory: &Path, index: usize) -> anyhow::Result<Port> {
        let listener =
            UnixListener::bind(switch_socket(directory, index)).context("a port of the switch")?;
        listener.set_nonblocking(true)?;
        Ok(Port {
            listener,
            stream: None,
            input: Vec::new(),
            held: BTreeMap::new(),
            held_bytes: 0,
            output: Vec::new(),
        })
    }

    fn maybe_accept(&mut self) {
        if self.stream.is_none()
            && let Ok((stream, _)) = self.listener.accept()
        {
            self.stream = stream.set_nonblocking(true).is_ok().then_some(stream);
        }
    }

    fn receive(&mut self, buffer: &mut [u8]) {
        match self.stream.as_mut().map(|it| it.read(buffer)) {
            Some(Ok(length @ 1..)) => self.input.extend_from_slice(&buffer[..length]),
            Some(Err(error)) if error.kind() == ErrorKind::WouldBlock => {}
            // The next machine must not continue the frames of this one.
            _ => (self.stream, self.input, self.output) = Default::default(),
        }
    }

    /// Sends the frames that are due and returns the next deadline.
    fn deliver(&mut self, now: Instant, refused: &mut u64) -> Option<Instant> {
        self.maybe_accept();
        while let Some(held) = self.held.first_entry().filter(|it| it.key().0 <= now) {
            let frame = held.remove();
            self.held_bytes -= frame.len();
            match self.stream {
                Some(_) => push_frame(&mut self.output, &frame),
                None => *refused += 1,
            }
        }
        // If the machine has gone, the next read finds out.
        if let Some(stream) = self.stream.as_mut().filter(|_| !self.output.is_empty())
            && let Ok(length) = stream.write(&self.output)
        {
            self.output.drain(..length);
        }
        self.held.keys().next().map(|(due, _)| *due)
    }

    fn poll_fd(&self) -> PollFd<'_> {
        match &self.stream {
            None => PollFd::new(&self.listener, PollFlags::IN),
            Some(stream) if self.output.is_empty() => PollFd::new(stream, PollFlags::IN),
            Some(stream) => PollFd::new(stream, PollFlags::IN | PollFlags::OUT),
        }
    }
}

fn push_frame(bytes: &mut Vec<u8>, frame: &[u8]) {
    bytes.extend_from_slice(&(frame.len() as u32).to_be_bytes());
    bytes.extend_from_slice(frame);
}

/// Returns the first frame and the bytes after it, if the frame is complete.
fn split_frame(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    rest.split_at_checked(u32::from_be_bytes(*length) as usize)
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
        let mut buffer = vec![0; READ_BYTES];
        while !lock(&self.state).is_over {
            for from in 0..self.ports.len() {
                self.ports[from].receive(&mut buffer);
                let input = std::mem::take(&mut self.ports[from].input);
                let mut rest = &input[..];
                while let Some((frame, after)) = split_frame(rest) {
                    self.forward(from, frame);
                    rest = after;
                }
                self.ports[from].input = rest.to_vec();
            }
            let now = Instant::now();
            let mut refused = 0;
            let next = self
                .ports
                .iter_mut()
                .filter_map(|port| port.deliver(now, &mut refused));
            let next = next.min().unwrap_or(now + SLEEP_MAX).min(now + SLEEP_MAX);
            lock(&self.state).counters.refused += refused;
            self.sleep(next.saturating_duration_since(Instant::now()));
        }
    }

    /// Sleeps until a socket is ready or `span` elapses.
    fn sleep(&self, span: Duration) {
        let span = Timespec {
            tv_sec: 0,
            tv_nsec: i64::from(span.subsec_nanos()),
        };
        let sockets = self.ports.iter().map(Port::poll_fd);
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
        if is_hit(faults.lost_percent) || port.held_bytes + port.output.len() >= QUEUE_BYTES_MAX {
            state.counters.lost += 1;
            return;
        }
        state.counters.carried += 1;
        let mut due = Instant::now() + faults.delay;
        if is_hit(faults.reordered_percent) {
            due += faults.delay.max(REORDER_DELAY_MIN);
        }
        for _ in 0..1 + usize::from(is_hit(faults.doubled_percent)) {
            self.count += 1;
            port.held_bytes += frame.len();
            port.held.insert((due, self.count), frame.to_vec());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workspace::TempDir;

    /// Creates a switch, and sockets that stand in for the QEMU machines.
    fn network(faults: NetworkFaults) -> (Switch, Vec<UnixStream>, TempDir) {
        let scratch = TempDir::new().unwrap();
        let switch = Switch::new(scratch.path(), 3, faults, 1).unwrap();
        let machines = (0..3).map(|index| connect(&scratch, index)).collect();
        (switch, machines, scratch)
    }

    fn connect(scratch: &TempDir, index: usize) -> UnixStream {
        let stream = UnixStream::connect(switch_socket(scratch.path(), index)).unwrap();
        stream
            .set_read_timeout(Some(Duration::from_secs(60)))
            .unwrap();
        stream
    }

    fn send(mut machine: &UnixStream, to: u8, from: u8, text: u8) {
        let mut bytes = Vec::new();
        push_frame(&mut bytes, &[0, 0, 0, 0, 0, to, 0, 0, 0, 0, 0, from, text]);
        machine.write_all(&bytes).unwrap();
    }

    fn next(mut machine: &UnixStream) -> u8 {
        let mut buffer = [0; 17];
        machine.read_exact(&mut buffer).unwrap();
        split_frame(&buffer).unwrap().0[12]
    }

    #[test]
    fn a_machine_that_ends_within_a_frame_can_start_again() {
        let (_switch, mut machines, scratch) = network(NetworkFaults::default());
        machines[0].write_all(&[0, 0, 0, 13, 0]).unwrap();
        machines[0] = connect(&scratch, 0);
        send(&machines[0], 0xff, 0, 7);
        assert_eq!(next(&machines[1]), 7);
    }

    #[test]
    fn a_frame_for_a_known_machine_goes_there_alone() {
        let (_switch, machines, _scratch) = network(NetworkFaults::default());
        send(&machines[1], 0xff, 1, 7);
        assert_eq!((next(&machines[0]), next(&machines[2])), (7, 7));
        send(&machines[0], 1, 0, 8);
        assert_eq!(next(&machines[1]), 8);
        send(&machines[0], 0xff, 0, 9);
        assert_eq!((next(&machines[1]), next(&machines[2])), (9, 9));
    }

    #[test]
    fn a_cut_is_one_way_until_it_is_healed() {
        let (switch, machines, _scratch) = network(NetworkFaults::default());
        switch.cut_link(0, 1);
        send(&machines[0], 0xff, 0, 1);
        assert_eq!(next(&machines[2]), 1);
        send(&machines[1], 0xff, 1, 2);
        assert_eq!(next(&machines[0]), 2);
        switch.heal();
        send(&machines[0], 0xff, 0, 3);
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
            send(&machines[0], 0xff, 0, 1);
        }
        let count = |machine| (0..).take_while(|_| next(machine) != 2).count();
        let is_over = || switch.counters().lost + switch.counters().carried >= 800;
        while !is_over() {
            std::thread::yield_now();
        }
        switch.set_faults(NetworkFaults::default());
        send(&machines[0], 0xff, 0, 2);
        let counts = [count(&machines[1]), count(&machines[2])];
        assert!(
            counts.iter().all(|count| (250..550).contains(count)),
            "{counts:?}"
        );
    }
}
