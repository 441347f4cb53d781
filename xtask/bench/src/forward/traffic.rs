//! Sends UDP through a forwarder, at its maximum rate or a given one.

use std::fs;
use std::net::{Ipv4Addr, SocketAddrV4, UdpSocket};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use rustix::net::sockopt;

use super::forwarder::Forwarder;
use crate::statistics::Samples;

const DURATION: Duration = Duration::from_millis(400);
const HEADERS_BYTES: usize = 42;
/// The location of the counter of frames that the guest received, as (side, `net/dev` column).
const TAKEN: (usize, usize) = (0, 9);
const ARRIVED: (usize, usize) = (1, 1);
/// The number of frames kept queued in the tap: twice a NIC's ring size, so that the guest never runs dry.
const WINDOW: u64 = 512;
const PAUSE: Duration = Duration::from_micros(200);
const LOST_AFTER: Duration = Duration::from_millis(100);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
const PORT: u16 = 9;
/// The IP TOS byte of the highest traffic class (DSCP CS6). The lowest class is CS1.
const HIGHEST: u8 = 48 << 2;
const LOWEST: u8 = 8 << 2;

#[derive(Clone, Copy)]
pub struct Load {
    pub frame_bytes: usize,
    pub flows: u64,
}

pub struct Traffic<'a> {
    forwarder: &'a Forwarder,
    load: Load,
    sender: UdpSocket,
    receiver: UdpSocket,
}

fn target(flow: u64) -> SocketAddrV4 {
    SocketAddrV4::new(Ipv4Addr::from_bits(0x0a09_0001 + flow as u32), PORT)
}

fn bind(address: Ipv4Addr, port: u16) -> anyhow::Result<UdpSocket> {
    let socket = UdpSocket::bind((address, port))?;
    socket.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    Ok(socket)
}

impl<'a> Traffic<'a> {
    /// Sets up the flows and sends one reply on each. Linux's flowtable needs to see a reply, and a switch learns
    /// addresses from it.
    pub fn open(forwarder: &'a Forwarder, load: Load) -> anyhow::Result<Self> {
        let sender = forwarder.sides[0].run_inside(|| bind(Ipv4Addr::UNSPECIFIED, PORT))??;
        let receiver = forwarder.sides[1].run_inside(|| {
            for flow in (0..load.flows).map(target) {
                let socket = bind(*flow.ip(), PORT)?;
                sender.send_to(&[0], flow)?;
                socket.send_to(
                    &[0],
                    socket
                        .recv_from(&mut [0])
                        .context("nothing is forwarded")?
                        .1,
                )?;
                sender.recv(&mut [0]).context("no answer is forwarded")?;
            }
            bind(Ipv4Addr::UNSPECIFIED, PORT)
        })??;
        Ok(Traffic {
            forwarder,
            load,
            sender,
            receiver,
        })
    }

    /// Reads a tap's frame counter. Reading the frames themselves would cost as much as forwarding them.
    fn counted(&self, (side, column): (usize, usize)) -> anyhow::Result<u64> {
        let process = self.forwarder.sides[side].proc_path().ancestors().nth(2);
        let counters = fs::read_to_string(
            process
                .context("no process holds the namespace")?
                .join("net/dev"),
        )?;
        let line = counters.split(&format!("tap{side}:")).nth(1);
        let packets = line.and_then(|it| it.split_whitespace().nth(column));
        Ok(packets.context("the tap is gone")?.parse()?)
    }

    pub fn packets_per_second(&self) -> anyhow::Result<f64> {
        let payload = vec![0; self.load.frame_bytes - HEADERS_BYTES];
        let mut sent = self.counted(TAKEN)?;
        let before = self.counted(ARRIVED)?;
        let started = Instant::now();
        while started.elapsed() < DURATION {
            let allowed = self.counted(TAKEN)? + WINDOW;
            if allowed < sent + WINDOW / 8 {
                thread::sleep(PAUSE);
                continue;
            }
            for number in sent..allowed {
                self.sender
                    .send_to(&payload, target(number % self.load.flows))?;
            }
            sent = allowed;
        }
        let rate = (self.counted(ARRIVED)? - before) as f64 / started.elapsed().as_secs_f64();
        // Let in-flight frames drain before the next load.
        thread::sleep(LOST_AFTER);
        Ok(rate)
    }

    /// Measures the P99 one-way latency of the highest traffic class, while the lowest class is flooded with full-size
    /// frames.
    pub fn latency(&self, per_second: f64, flood_per_second: f64) -> anyhow::Result<f64> {
        let flooder = self.forwarder.sides[0].run_inside(|| bind(Ipv4Addr::UNSPECIFIED, 0))??;
        let _sink =
            self.forwarder.sides[1].run_inside(|| bind(Ipv4Addr::UNSPECIFIED, PORT + 1))??;
        sockopt::set_ip_tos(&flooder, LOWEST)?;
        sockopt::set_ip_tos(&self.sender, HIGHEST)?;
        sockopt::set_socket_recv_buffer_size_force(&self.receiver, 16 << 20)?;
        self.receiver.set_read_timeout(Some(2 * LOST_AFTER))?;

        let started = Instant::now();
        let receiver = &self.receiver;
        let now = || started.elapsed().as_secs_f64();
        thread::scope(|scope| {
            let times = scope.spawn(|| {
                let mut stamp = [0; 8];
                let next = || {
                    receiver
                        .recv(&mut stamp)
                        .ok()
                        .map(|_| now() - f64::from_le_bytes(stamp))
                };
                std::iter::from_fn(next).collect::<Vec<_>>()
            });

            let mut payload = vec![0; self.load.frame_bytes - HEADERS_BYTES];
            let mut sent = 0;
            let mut flooded = 0.0;
            while started.elapsed() < 2 * DURATION {
                if (sent as f64) < now() * per_second {
                    payload[..8].copy_from_slice(&now().to_le_bytes());
                    self.sender
                        .send_to(&payload, target(sent % self.load.flows))?;
                    sent += 1;
                } else if flooded < now() * flood_per_second {
                    flooder.send_to(&[0; 1472], (*target(0).ip(), PORT + 1))?;
                    flooded += 1.0;
                } else {
                    thread::sleep(PAUSE / 2);
                }
            }

            let mut times = times.join().ok().context("the receiver broke")?;
            ensure!(!times.is_empty(), "nothing is forwarded");
            // Lost packets count as taking the whole run.
            times.resize(sent as usize, now());
            Ok(Samples::new(times)
                .context("nothing was sent")?
                .quantile(99, 100))
        })
    }
}
