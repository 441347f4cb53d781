//! The guest's init, which serves the node's requests. This follows `crates/init/src/main.rs`.
//!
//! Requests that need a file system, such as `docker cp`, `scp` and `storage check`, are refused.

use super::container::Container;
use super::disk::Disk;
use super::memory::PageAllocator;
use super::network::Card;
use super::script::IMAGE_RECORD;
use super::vcpu::{Cpu, Instruction};
use super::vsock::{StreamId, Vsock};
use rayos_base::prng::Prng;
use rayos_init_protocol::{CacheAllowance, Event, GuestRequest, HostRequest, VERSION};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// The interval of a container's reports grows with its age, between these bounds.
const REPORT_INTERVAL_MIN: Duration = Duration::from_millis(250);
const REPORT_INTERVAL_MAX: Duration = Duration::from_secs(5);
const AGE_DIVISOR: u32 = 8;

/// What all containers of the virtual machine share.
#[derive(Serialize, Deserialize)]
pub(super) struct System {
    /// From the node's seed, so each clone of the template has its own.
    pub id: u32,
    pub observation_count: u64,
    pub vsock: Vsock,
    pub card: Card,
    pub memory: PageAllocator,
    disks: BTreeMap<usize, Disk>,
    random_state: u64,
}

impl System {
    /// Returns a number that is not zero.
    pub fn random(&mut self) -> u32 {
        self.random_state = Prng::new(self.random_state).next_u64();
        (self.random_state as u32).max(1)
    }

    pub fn plug(&mut self, cpu: &mut Cpu, slot: usize) -> &mut Disk {
        let entry = self.disks.entry(slot);
        entry.or_insert_with(|| Disk::plug(cpu, slot))
    }

    pub fn volume(&mut self, slot: usize) -> Result<&mut Disk, String> {
        let volume = self.disks.get_mut(&slot).filter(|it| it.is_volume);
        volume.ok_or(format!("slot {slot} has no volume"))
    }
}

/// What the init does on one of the node's streams.
#[derive(Serialize, Deserialize)]
enum Session {
    AwaitingRequest,
    Unpacking {
        layer_bytes: usize,
    },
    Syncing {
        slot: usize,
        counts: Vec<(u8, usize)>,
    },
    Unplugging {
        slot: usize,
    },
    Watching {
        container: u32,
        since: Duration,
        report_at: Duration,
    },
    LimitingCaches {
        is_oom_victim: bool,
    },
}

#[derive(Serialize, Deserialize)]
pub(super) struct Init {
    system: System,
    sessions: BTreeMap<StreamId, Session>,
    containers: BTreeMap<u32, Container>,
    has_seen_button: bool,
}

impl Init {
    pub fn boot(cpu: &mut Cpu) -> Option<Self> {
        let mut vsock = Vsock::start(cpu);
        let stream = vsock.connect();
        vsock.finish(stream, &GuestRequest::Ready { version: VERSION });

        let system = System {
            id: 0,
            observation_count: 0,
            vsock,
            card: Card::start(cpu),
            memory: PageAllocator::start(cpu)?,
            disks: BTreeMap::new(),
            random_state: 0,
        };
        Some(Self {
            system,
            sessions: BTreeMap::new(),
            containers: BTreeMap::new(),
            has_seen_button: false,
        })
    }

    pub fn step(&mut self, cpu: &mut Cpu) {
        self.receive(cpu);
        if cpu.is_button_pressed && !self.has_seen_button {
            self.on_power_button(cpu);
        }

        for (stream, session) in std::mem::take(&mut self.sessions) {
            match self.serve(cpu, stream, session) {
                Ok(Some(session)) => drop(self.sessions.insert(stream, session)),
                Ok(None) => {}
                Err(why) => self.system.vsock.finish(stream, &Event::Failed(why)),
            }
        }
        self.containers.retain(|_, container| {
            let Some((stream, last)) = container.step(cpu, &mut self.system) else {
                return true;
            };
            self.system.vsock.finish(stream, &last);
            false
        });

        self.transmit(cpu);
    }

    fn receive(&mut self, cpu: &mut Cpu) {
        let system = &mut self.system;
        for stream in system.vsock.receive(cpu) {
            self.sessions.insert(stream, Session::AwaitingRequest);
        }
        system.memory.receive(cpu);
        system.disks.values_mut().for_each(|it| it.receive(cpu));
        while let Some(frame) = system.card.receive(cpu) {
            for container in self.containers.values_mut() {
                container.on_frame(cpu, system, &frame);
            }
        }
    }

    fn transmit(&mut self, cpu: &mut Cpu) {
        let system = &mut self.system;
        system.disks.values_mut().for_each(|it| it.transmit(cpu));
        system.card.transmit(cpu);
        system.memory.transmit(cpu);
        system.vsock.transmit(cpu);
    }

    /// Like the real init, this handles only the first press. The node ends a machine that has containers or volumes.
    fn on_power_button(&mut self, cpu: &mut Cpu) {
        self.has_seen_button = true;
        let mut is_in_use = self.system.disks.values().any(|it| it.is_volume);
        for container in self.containers.values_mut().filter(|it| it.has_processes()) {
            container.on_power_button(cpu, &mut self.system);
            is_in_use = true;
        }
        if !is_in_use {
            cpu.execute(Instruction::PowerOff);
        }
    }

    /// Returns what remains to be done on the stream.
    fn serve(
        &mut self,
        cpu: &mut Cpu,
        id: StreamId,
        session: Session,
    ) -> Result<Option<Session>, String> {
        let system = &mut self.system;
        let Some(stream) = system.vsock.streams.get_mut(&id) else {
            return Ok(None);
        };

        match session {
            Session::AwaitingRequest => {
                let Some(request) = stream.receive() else {
                    return Ok(Some(session));
                };
                return match self.on_request(cpu, id, request)? {
                    Some(next) => self.serve(cpu, id, next),
                    None => Ok(None),
                };
            }
            Session::Unpacking { layer_bytes } => {
                let has_layers = stream.received.len() == layer_bytes;
                let image = system.plug(cpu, 0).file(0);
                if has_layers && image.is_loaded {
                    image.records = vec![IMAGE_RECORD];
                    return self.serve(cpu, id, Session::Unplugging { slot: 0 });
                }
            }
            Session::Syncing { slot, ref counts } => {
                if system.volume(slot)?.is_synced(counts) {
                    return Ok(self.succeed(id));
                }
            }
            Session::Unplugging { slot } => {
                if system.disks.get_mut(&slot).is_none_or(Disk::flush) {
                    system
                        .disks
                        .remove(&slot)
                        .into_iter()
                        .for_each(|it| it.unplug(cpu));
                    return Ok(self.succeed(id));
                }
            }
            Session::Watching {
                container,
                since,
                report_at,
            } if cpu.is_due(report_at) => {
                running(&mut self.containers, container)?.report(cpu, system, id);

                let interval = (cpu.now - since) / AGE_DIVISOR;
                let report_at = cpu.now + interval.clamp(REPORT_INTERVAL_MIN, REPORT_INTERVAL_MAX);
                cpu.wake_at(report_at);
                return Ok(Some(Session::Watching {
                    container,
                    since,
                    report_at,
                }));
            }
            Session::Watching { .. } => {}
            Session::LimitingCaches {
                is_oom_victim: was_oom_victim,
            } => {
                if let Some(CacheAllowance { is_oom_victim, .. }) = stream.receive() {
                    if is_oom_victim && !was_oom_victim {
                        self.kill_largest_borrower(cpu);
                    }
                    return self.serve(cpu, id, Session::LimitingCaches { is_oom_victim });
                }
            }
        }
        Ok(Some(session))
    }

    fn on_request(
        &mut self,
        cpu: &mut Cpu,
        id: StreamId,
        request: HostRequest,
    ) -> Result<Option<Session>, String> {
        let system = &mut self.system;
        let session = match request {
            HostRequest::Resume { seed, .. } => {
                system.random_state = u64::from_le_bytes(seed.as_chunks().0[0]);
                system.id = system.random();
                system.vsock.finish(id, &Event::Started);
                None
            }
            HostRequest::Start(spec) => {
                let number = spec.id;
                let container = Container::new(cpu, system, id, *spec)?;
                self.containers.insert(number, container);
                None
            }
            HostRequest::Exec { container, spec } => {
                running(&mut self.containers, container)?.exec(id, &spec.arguments)?;
                system.vsock.send(id, &Event::Spawned(2));
                None
            }
            HostRequest::MeasureUsage { container } => {
                let usage = running(&mut self.containers, container)?.usage();
                system.vsock.finish(id, &Event::Usage(usage));
                None
            }
            HostRequest::AcceptDockerClient { container } => {
                let container = self.containers.get_mut(&container);
                container.ok_or("the container has ended")?.socket.acceptor = Some(id);
                None
            }
            HostRequest::Mount { slot } => {
                if system.volume(slot).is_err() {
                    system.plug(cpu, slot).is_volume = true;
                    system.vsock.send(id, &Event::Plugged(format!("vd{slot}")));
                }
                self.succeed(id)
            }
            HostRequest::Sync { slot } | HostRequest::MakeReadOnly { slot } => {
                let counts = system.volume(slot)?.begin_sync();
                Some(Session::Syncing { slot, counts })
            }
            HostRequest::Unpack { layer_sizes } => {
                let layer_bytes = layer_sizes.iter().sum::<u64>() as usize;
                Some(Session::Unpacking { layer_bytes })
            }
            HostRequest::Watch { container } => Some(Session::Watching {
                container,
                since: cpu.now,
                report_at: cpu.now + REPORT_INTERVAL_MIN,
            }),
            HostRequest::Unplug { slot } => Some(Session::Unplugging { slot }),
            HostRequest::LimitCaches => Some(Session::LimitingCaches {
                is_oom_victim: false,
            }),
            HostRequest::FitVolumes(_) | HostRequest::SetTime(_) => self.succeed(id),
            other => return Err(format!("the simulated guest cannot serve {other:?}")),
        };
        Ok(session)
    }

    fn succeed(&mut self, stream: StreamId) -> Option<Session> {
        self.system.vsock.finish(stream, &Event::Exited(0));
        None
    }

    fn kill_largest_borrower(&mut self, cpu: &mut Cpu) {
        let borrowers = self
            .containers
            .values_mut()
            .filter(|it| it.borrowed_bytes() > 0);
        if let Some(container) = borrowers.max_by_key(|it| it.borrowed_bytes()) {
            container.kill_for_memory(cpu, &mut self.system);
        }
    }
}

fn running(
    containers: &mut BTreeMap<u32, Container>,
    id: u32,
) -> Result<&mut Container, &'static str> {
    let container = containers.get_mut(&id).filter(|it| it.has_processes());
    container.ok_or("the container has ended")
}
