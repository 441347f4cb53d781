//! Runs one workload with one scheduler on one simulated disk.

use super::disk::{ModelDisk, SECTORS};
use super::workload::{AccessPattern, RequestPacing, RequestStream, TENANT_WEIGHTS, Workload};
use crate::disk::ModelKind;
use rayos_base::buffer::Buffer;
use rayos_base::disk::{DiskOperation, SECTOR_BYTES};
use rayos_base::histogram::Histogram;
use rayos_base::prng::Prng;
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};
use rayos_block::schedulers::IoPolicy;
use rayos_block::{BlockQueue, IoOwner, IoRequest, IoTag};

const STREAMS_MAX: usize = 4;
/// The number of low bits in a request number that identify the stream. The remaining bits hold the request's arrival
/// time.
const STREAM_BITS: u32 = 2;

/// The parameters of one run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RoundConfig {
    pub policy: IoPolicy,
    pub workload: Workload,
    pub kind: ModelKind,
}

pub struct Round {
    setting: RoundConfig,
    queue: BlockQueue,
    disk: ModelDisk,
    prng: Prng,
    /// Simulated time since the round began.
    now: Instant,
    states: Vec<State>,
    /// The latencies of the streams that have `is_timed` set. All other latencies are in `others`.
    latencies: Histogram,
    others: Histogram,
    outcome: RoundOutcome,
}

/// The progress of a stream.
struct State {
    in_flight: usize,
    /// The next sector of a sequential stream.
    next_sector: u64,
    /// Earliest time of the next request.
    next_at: Instant,
}

/// The results of a round, in model time.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RoundOutcome {
    pub requests: u64,
    pub bytes: u64,
    pub took: Duration,
    pub p50: Option<Duration>,
    pub p99: Option<Duration>,
    pub others_p99: Option<Duration>,
    /// Number of requests that were merged into another.
    pub merged: u64,
    /// The number of completed requests that had a deadline.
    pub deadlines: u64,
    pub missed: u64,
    /// The number of bytes transferred by each of the first `TENANT_WEIGHTS.len()` streams.
    pub shares: [u64; TENANT_WEIGHTS.len()],
    /// Measured host time for the whole round.
    pub cpu_time: std::time::Duration,
}

impl Round {
    #[inline(never)]
    pub fn new_boxed(setting: RoundConfig) -> Box<Self> {
        let streams = setting.workload.streams();
        let states = (0..streams.len().min(STREAMS_MAX)).map(|index| State {
            in_flight: 0,
            next_sector: SECTORS / STREAMS_MAX as u64 * index as u64,
            next_at: Instant::ZERO,
        });
        Box::new(Self {
            setting,
            queue: BlockQueue::new(setting.policy.new_scheduler()),
            disk: ModelDisk::new(setting.kind),
            // A fixed seed, so that all schedulers get the same requests.
            prng: Prng::new(1),
            now: Instant::ZERO,
            states: states.collect(),
            latencies: Histogram::default(),
            others: Histogram::default(),
            outcome: RoundOutcome::default(),
        })
    }

    pub const fn is_over(&self) -> bool {
        let RoundConfig { workload, kind, .. } = self.setting;
        self.outcome.requests >= workload.request_count(kind)
    }

    /// Advances to the next event and handles it.
    pub fn step(&mut self) {
        for index in 0..self.states.len() {
            self.submit_due(index);
        }
        self.queue.step(self.now, Some(&mut self.disk));
        // Overdue requests are submitted once the queue has space.
        let arrivals = self.states.iter().map(|state| state.next_at);
        let next = [
            self.disk.next_completion(),
            self.queue.next_deadline(self.now),
        ];
        let next = arrivals
            .filter(|at| *at > self.now)
            .chain(next.into_iter().flatten())
            .min();
        rayos_base::invariant!(
            next.is_some_and(|next| next > self.now),
            "simulated time stands still"
        );
        self.now = next.unwrap_or(self.now);
        self.disk.advance(self.now);
        while let Some(done) = rayos_base::disk::Disk::completed(&mut self.disk) {
            self.queue.on_completion(self.now, done);
        }
        while let Some(done) = self.queue.take_completion() {
            rayos_base::invariant!(done.result.is_ok(), "a model has failed a request");
            self.on_done(&done.request);
        }
    }

    /// Submits a stream's due requests.
    fn submit_due(&mut self, index: usize) {
        let stream = &self.setting.workload.streams()[index];
        while self.queue.free_slots() > 0 {
            let state = &mut self.states[index];
            let arrived = match stream.pace {
                RequestPacing::AtOnce(max)
                    if state.in_flight < max && state.next_at <= self.now =>
                {
                    self.now
                }
                RequestPacing::Every { hdd, ssd } if state.next_at <= self.now => {
                    let due = state.next_at;
                    let gap = match self.setting.kind {
                        ModelKind::Hdd => hdd,
                        ModelKind::Ssd => ssd,
                    };
                    state.next_at = due + gap;
                    due
                }
                _ => return,
            };
            state.in_flight += 1;
            let request = self.request(index, stream, arrived);
            let taken = self.queue.submit(self.now, request);
            rayos_base::invariant!(taken.is_ok(), "a queue with space is full");
        }
    }

    fn request(&mut self, index: usize, stream: &RequestStream, arrived: Instant) -> IoRequest {
        let state = &mut self.states[index];
        let sector = match stream.pattern {
            AccessPattern::Random => self.prng.below(SECTORS / stream.sectors) * stream.sectors,
            AccessPattern::Sequential => {
                let start = state.next_sector % SECTORS;
                state.next_sector = start + stream.sectors;
                start
            }
        };

        let operation = if self.prng.below(8) < stream.writes {
            DiskOperation::Write
        } else {
            DiskOperation::Read
        };

        IoRequest {
            disk: 0,
            tag: IoTag {
                owner: IoOwner::Bench(None),
                number: arrived.as_nanos() << STREAM_BITS | index as u64,
            },
            operation,
            sector,
            sectors: stream.sectors,
            // The model ignores data, and requests with empty buffers are still merged.
            data: Some(Buffer::new(&mut [], 0)),
            priority: stream.priority,
            deadline: stream.deadline.map(|within| arrived + within),
            tenant: Tenant::new(stream.tenant).unwrap_or(Tenant::KERNEL),
        }
    }

    fn on_done(&mut self, request: &IoRequest) {
        if self.is_over() {
            // The round is over, so ignore any other requests that complete at the same instant.
            return;
        }

        let index = request.tag.number as usize % STREAMS_MAX;
        let arrived = Instant::from_nanos(request.tag.number >> STREAM_BITS);
        let bytes = request.sectors * SECTOR_BYTES as u64;
        let stream = &self.setting.workload.streams()[index];

        let state = &mut self.states[index];
        state.in_flight -= 1;
        if stream.think_time > Duration::ZERO {
            state.next_at = self.now + stream.think_time;
        }

        if arrived >= Instant::ZERO + self.setting.workload.warm_up_time() {
            let latencies = if stream.is_timed {
                &mut self.latencies
            } else {
                &mut self.others
            };
            latencies.add(self.now.since(arrived));
        }

        let outcome = &mut self.outcome;
        outcome.requests += 1;
        outcome.bytes += bytes;
        outcome.took = self.now.since(Instant::ZERO);
        if let Some(share) = outcome.shares.get_mut(index) {
            *share += bytes;
        }
        if let Some(deadline) = request.deadline {
            outcome.deadlines += 1;
            outcome.missed += u64::from(self.now > deadline);
        }
    }

    pub fn outcome(&self, cpu_time: std::time::Duration) -> RoundOutcome {
        RoundOutcome {
            cpu_time,
            p50: self.latencies.quantile_per_mille(500),
            p99: self.latencies.quantile_per_mille(990),
            others_p99: self.others.quantile_per_mille(990),
            merged: self.queue.view().counts.merged,
            ..self.outcome
        }
    }
}
