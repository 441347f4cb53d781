//! A wire that drops, duplicates, delays, reorders and corrupts frames, driven by a seed.
//!
//! QEMU exchanges the machine's frames over one pair of Unix sockets and the tap's frames over another. Two test
//! threads forward frames between them, so the peer is the host's TCP stack.

use std::collections::BTreeMap;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::Context;
use rayos_base::prng::Prng;
use xtask::qemu::devices::{DEFAULT_MAC_ADDRESS, Device, NetBackend};

/// The maximum size of a frame from either side.
const FRAME_BYTES_MAX: usize = 1 << 16;
/// Maximum time a thread sleeps before it checks the stop flag.
const SLEEP_MAX: Duration = Duration::from_millis(20);
/// A frame is dropped if the receiver does not accept it within this time.
const SEND_WITHIN: Duration = Duration::from_secs(60);

/// Fault rates per thousand frames, the same in both directions.
#[derive(Clone, Copy, Debug, Default)]
pub struct Impairments {
    pub seed: u64,
    pub lost: u64,
    pub duplicated: u64,
    /// The number of frames per thousand that have one bit flipped.
    pub corrupted: u64,
    /// The number of frames per thousand that are delayed so that later frames overtake them.
    pub held_back: u64,
    pub held_back_for: Duration,
    /// Delay added to every frame.
    pub delay: Duration,
}

/// Frame counts, summed over both directions.
#[derive(Debug, Default)]
pub struct Counters {
    pub forwarded: AtomicU64,
    pub lost: AtomicU64,
    pub duplicated: AtomicU64,
    pub corrupted: AtomicU64,
    pub held_back: AtomicU64,
    /// The number of frames that the receiver did not accept in time.
    pub refused: AtomicU64,
}

#[derive(Debug)]
pub struct Wire {
    directory: PathBuf,
    pub counters: Arc<Counters>,
    should_stop: Arc<AtomicBool>,
    to_guest: UnixDatagram,
    threads: Vec<JoinHandle<()>>,
}

impl Wire {
    pub fn new(directory: &Path, impairments: Impairments) -> anyhow::Result<Wire> {
        let bind = |name: &str| -> anyhow::Result<UnixDatagram> {
            let socket = UnixDatagram::bind(directory.join(name))
                .with_context(|| format!("the wire's socket {name}"))?;
            socket.set_write_timeout(Some(SEND_WITHIN))?;
            Ok(socket)
        };
        let guest = bind("wire-guest")?;
        let host = bind("wire-host")?;

        let counters = Arc::new(Counters::default());
        let should_stop = Arc::new(AtomicBool::new(false));
        let to_guest = guest.try_clone()?;
        let directions = [
            (guest.try_clone()?, host.try_clone()?, "host", 1),
            (host, guest, "guest", 2),
        ];
        let threads = directions.map(|(from, via, to, number)| {
            let mut forwarder = Forwarder {
                from,
                via,
                to: directory.join(format!("qemu-{to}")),
                impairments,
                prng: Prng::new(impairments.seed.wrapping_mul(2).wrapping_add(number)),
                held: BTreeMap::new(),
                count: 0,
                counters: counters.clone(),
            };
            let should_stop = should_stop.clone();
            std::thread::spawn(move || forwarder.run(&should_stop))
        });

        Ok(Wire {
            directory: directory.to_path_buf(),
            counters,
            should_stop,
            to_guest,
            threads: threads.into_iter().collect(),
        })
    }

    /// Returns the network device that attaches the machine to this wire.
    pub fn network_device(&self) -> Device {
        let backend = NetBackend::Datagrams {
            local: self.directory.join("qemu-guest"),
            remote: self.directory.join("wire-guest"),
        };
        Device::network("net0", backend, DEFAULT_MAC_ADDRESS)
    }

    /// QEMU arguments that attach the far end of the wire to a tap.
    pub fn tap_arguments(&self, tap: &str) -> Vec<String> {
        let socket = |name: &str| self.directory.join(name).display().to_string();
        let end = format!(
            "dgram,id=wire-end,local.type=unix,local.path={},remote.type=unix,remote.path={}",
            socket("qemu-host"),
            socket("wire-host")
        );
        let tap = format!("tap,id=wire-tap,ifname={tap},script=no,downscript=no");
        let hub =
            |number: u32, peer: &str| format!("hubport,id=wire-hub{number},hubid=1,netdev={peer}");
        [tap, end, hub(0, "wire-tap"), hub(1, "wire-end")]
            .into_iter()
            .flat_map(|argument| ["-netdev".to_string(), argument])
            .collect()
    }

    /// Sends a frame to the machine without impairments. Returns `false` if the machine does not accept it.
    pub fn inject(&self, frame: &[u8]) -> bool {
        self.to_guest
            .send_to(frame, self.directory.join("qemu-guest"))
            .is_ok()
    }
}

impl Drop for Wire {
    fn drop(&mut self) {
        self.should_stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            // Ignore a panic in the thread. The test will already have noticed that forwarding stopped.
            let _ = thread.join();
        }
    }
}

/// Forwards frames in one direction.
struct Forwarder {
    from: UnixDatagram,
    via: UnixDatagram,
    to: PathBuf,
    impairments: Impairments,
    prng: Prng,
    /// Delayed frames, by due time and sequence number.
    held: BTreeMap<(Instant, u64), Vec<u8>>,
    count: u64,
    counters: Arc<Counters>,
}

impl Forwarder {
    fn run(&mut self, should_stop: &AtomicBool) {
        let mut buffer = vec![0; FRAME_BYTES_MAX];
        while !should_stop.load(Ordering::Relaxed) {
            let now = Instant::now();
            while let Some(held) = self.held.first_entry().filter(|it| it.key().0 <= now) {
                let frame = held.remove();
                self.deliver(&frame);
            }
            let due = self.held.keys().next().map(|(due, _)| *due - now);
            let timeout = due.unwrap_or(SLEEP_MAX).min(SLEEP_MAX);
            // A zero timeout would mean no timeout.
            let timeout = timeout.max(Duration::from_micros(50));
            if self.from.set_read_timeout(Some(timeout)).is_err() {
                return;
            }
            if let Ok(count) = self.from.recv(&mut buffer) {
                self.on_frame(&mut buffer[..count]);
            }
        }
    }

    fn on_frame(&mut self, frame: &mut [u8]) {
        let impairments = self.impairments;
        if self.happens(impairments.lost) {
            self.counters.lost.fetch_add(1, Ordering::Relaxed);
            return;
        }

        if self.happens(impairments.corrupted) {
            self.counters.corrupted.fetch_add(1, Ordering::Relaxed);
            let bit = self.prng.below(frame.len() as u64 * 8) as usize;
            frame[bit / 8] ^= 1 << (bit % 8);
        }
        let copies = if self.happens(impairments.duplicated) {
            self.counters.duplicated.fetch_add(1, Ordering::Relaxed);
            2
        } else {
            1
        };

        for _ in 0..copies {
            let mut delay = impairments.delay;
            if self.happens(impairments.held_back) {
                self.counters.held_back.fetch_add(1, Ordering::Relaxed);
                delay += impairments.held_back_for;
            }
            if delay.is_zero() {
                self.deliver(frame);
                continue;
            }

            self.count += 1;
            let due = Instant::now() + delay;
            self.held.insert((due, self.count), frame.to_vec());
        }
    }

    fn happens(&mut self, per_mille: u64) -> bool {
        self.prng.below(1000) < per_mille
    }

    fn deliver(&self, frame: &[u8]) {
        let counter = match self.via.send_to(frame, &self.to) {
            Ok(_) => &self.counters.forwarded,
            Err(_) => &self.counters.refused,
        };
        counter.fetch_add(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use xtask::deadline::Deadline;
    use xtask::workspace::TempDir;

    const FRAMES: usize = 400;

    /// Sends numbered frames from the host's end and returns those that reach the machine's end.
    fn arrivals(impairments: Impairments) -> (Vec<u16>, Arc<Counters>) {
        let scratch = TempDir::new().unwrap();
        let wire = Wire::new(scratch.path(), impairments).unwrap();
        let host = UnixDatagram::bind(scratch.path().join("qemu-host")).unwrap();
        let guest = UnixDatagram::bind(scratch.path().join("qemu-guest")).unwrap();
        guest.set_nonblocking(true).unwrap();

        let sender = std::thread::spawn({
            let wire_end = scratch.path().join("wire-host");
            move || {
                for number in 0..FRAMES as u16 {
                    host.send_to(&number.to_be_bytes(), &wire_end).unwrap();
                }
            }
        });

        let mut received = Vec::new();
        let mut frame = [0; 2];
        let mut receive = || {
            while guest.recv(&mut frame).is_ok() {
                received.push(u16::from_be_bytes(frame));
            }
            received.len()
        };

        let counters = wire.counters.clone();
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed) as usize;
        let deadline = Deadline::after(SEND_WITHIN);
        while receive() + count(&counters.lost) < FRAMES + count(&counters.duplicated) {
            assert!(!deadline.is_expired(), "frames are missing: {counters:?}");
            std::thread::yield_now();
        }

        sender.join().unwrap();
        drop(wire);
        receive();
        (received, counters)
    }

    #[test]
    fn a_good_wire_carries_everything_in_order() {
        let (received, _) = arrivals(Impairments::default());
        assert_eq!(received, (0..FRAMES as u16).collect::<Vec<_>>());
    }

    #[test]
    fn impairments_are_counted_and_deterministic_for_a_seed() {
        let impairments = Impairments {
            seed: 7,
            lost: 100,
            duplicated: 50,
            ..Impairments::default()
        };
        let (received, counters) = arrivals(impairments);
        let lost = counters.lost.load(Ordering::Relaxed) as usize;
        let duplicated = counters.duplicated.load(Ordering::Relaxed) as usize;
        assert!(lost > 10 && duplicated > 5, "{counters:?}");
        assert_eq!(received.len(), FRAMES - lost + duplicated);
        assert_eq!(arrivals(impairments).0, received);
    }

    #[test]
    fn held_back_frames_are_overtaken() {
        let (received, counters) = arrivals(Impairments {
            seed: 3,
            held_back: 100,
            held_back_for: Duration::from_millis(30),
            ..Impairments::default()
        });
        assert_eq!(received.len(), FRAMES);
        assert!(counters.held_back.load(Ordering::Relaxed) > 10);
        assert!(received.windows(2).any(|pair| pair[0] > pair[1]));
    }
}
