//! Benchmarks the work done for every packet, operation and measurement.
//!
//! Each sample times a batch of operations between two clock reads, which spreads the cost of reading the clock over
//! the batch. That cost is also measured separately. Capability checks use the live grants. Everything else works on
//! copies made for the benchmark.
//!
//! Limits: one benchmark at a time; `BENCH_SAMPLES` samples per operation, one operation
//! per tick.

use super::OptimizeLevel;
use alloc::boxed::Box;
use alloc::string::{String, ToString};
use core::hint::black_box;
use ed25519_dalek::{Signature, Signer, SigningKey};
use rayos_audit::{AuditTrail, Kind, TrailEvent, Verb as AuditVerb};
use rayos_base::capability::{Capability, CapabilitySet, Grants};
use rayos_base::fixed::Vec;
use rayos_base::limits::BENCH_SAMPLES;
use rayos_base::measurement::{Measurement, Value as MetricValue};
use rayos_base::oneshot::Sender;
use rayos_base::report::{Report, Value};
use rayos_base::sort::IndirectSort;
use rayos_base::span::{SpanKind, SpanRecorder, TraceContext};
use rayos_base::subject::Subject;
use rayos_base::time::{Duration, Instant};
use rayos_firewall::{Firewall, workload};
use rayos_monitoring::history::MetricHistory;
use rayos_policy::limits::POLICY_RULES_MAX;
use rayos_policy::{Object, ObjectClass, Policy, Verb};
use rayos_proxy::gateway::registry::MeshRegistry;
use rayos_proxy::gateway::workload as mesh;
use rayos_socket::packet::PacketInfo;

named_enum! {
    /// The measured operations, in order.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    enum Series {
        Clock => "two clock reads",
        FirewallCheck => "firewall check, packets of a busy node",
        FirewallLastRule => "firewall check, last of 256 rules",
        CapabilityCheck => "capability check",
        PolicyCheck => "policy check, last of 256 rules",
        MeshLookup => "mesh look-up, last of 256 routes",
        MetricWrite => "metric write, with its look-up",
        Span => "span, from its begin to its end",
        AuditAppend => "audit append",
        Signature => "Ed25519 signature",
        SignatureCheck => "check of an Ed25519 signature",
    }
}

impl Series {
    const fn batch_size(self) -> u32 {
        match self {
            Self::Clock | Self::Signature | Self::SignatureCheck => 1,
            Self::FirewallCheck | Self::FirewallLastRule => PACKETS as u32,
            Self::CapabilityCheck | Self::MetricWrite => 1_024,
            Self::PolicyCheck | Self::MeshLookup => 16,
            Self::Span => 64,
            Self::AuditAppend => 8,
        }
    }
}

/// The distribution of the time that one operation takes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Percentiles {
    series: Series,
    /// The 50th, 90th, 99th and 100th percentile. They are in picoseconds, because a check takes a few nanoseconds.
    picos: [u64; 4],
}

/// Private copies of the tables that the benchmark operates on.
struct Tables {
    firewall: Firewall,
    packets: [PacketInfo; PACKETS],
    history: MetricHistory,
    /// The label of each series in `history`.
    labels: [String; METRIC_SERIES],
    spans: SpanRecorder,
    policy: Policy,
    mesh: MeshRegistry,
    trail: AuditTrail,
    key: SigningKey,
    signature: Signature,
    samples: [u64; BENCH_SAMPLES],
}

#[derive(Default)]
pub(super) struct Bench {
    running: Option<Run>,
}

struct Run {
    reply: Sender<BenchResults>,
    tables: Box<Tables>,
    results: BenchResults,
}

#[derive(Default)]
pub struct BenchResults {
    percentiles: Vec<Percentiles, { Series::ALL.len() }>,
    /// How many packets of the busy-node workload took the fast path, and how many there were in total.
    fast_path: (u64, u64),
}

/// The `traceparent` header of a sampled request. The benchmark's spans use it as their parent.
const SAMPLED: &[u8] = b"00-00000000000000000000000000000001-0000000000000001-01";
/// Number of packets per sample.
const PACKETS: usize = 64;
/// The number of series in the benchmark's history. They have one name, so only their labels tell them apart.
const METRIC_SERIES: usize = 32;

/// The capacity of the benchmark's audit trail. It is small, so that most samples measure a full ring.
const TRAIL_ENTRIES: usize = 256;
/// A subject with all capabilities, and one without any.
const SUBJECTS: [Subject; 2] = [Subject::KERNEL, Subject::Anonymous];

pub(super) const TIMEOUT: Duration = Duration::from_secs(60);

impl Bench {
    const BUSY: &str = "a benchmark is already running; wait for it to finish";

    pub(super) fn start(&mut self, reply: Sender<BenchResults>) -> Result<(), &'static str> {
        if self.running.is_some() {
            return Err(Self::BUSY);
        }
        self.running = Some(Run {
            reply,
            tables: Tables::boxed(),
            results: BenchResults::default(),
        });
        Ok(())
    }

    /// Measures the next series.
    pub(super) fn step(
        &mut self,
        clock: &mut dyn FnMut() -> Instant,
        grants: &Grants,
        level: OptimizeLevel,
    ) {
        let Some(mut run) = self.running.take() else {
            return;
        };
        if run.reply.is_closed() {
            return;
        }
        let Run {
            tables, results, ..
        } = &mut run;
        if let Some(series) = Series::ALL.get(results.percentiles.len()) {
            let is_fast = level >= OptimizeLevel::Cache;
            tables.firewall.set_fast_paths_enabled(is_fast);
            results.measure(tables, *series, clock, grants);
        }
        if results.percentiles.is_full() {
            run.reply.send(run.results);
        } else {
            self.running = Some(run);
        }
    }

    /// Whether a benchmark is running, in which case it continues in the next tick.
    pub(super) const fn is_running(&self) -> bool {
        self.running.is_some()
    }
}

impl BenchResults {
    /// Runs all benchmarks in one blocking call, instead of one per tick.
    pub fn measure_all(clock: &mut dyn FnMut() -> Instant) -> Self {
        let mut results = Self::default();
        let mut tables = Tables::boxed();
        for series in Series::ALL {
            results.measure(&mut tables, series, clock, &Grants::new());
        }
        results
    }

    fn measure(
        &mut self,
        tables: &mut Tables,
        series: Series,
        clock: &mut dyn FnMut() -> Instant,
        grants: &Grants,
    ) {
        let percentiles = tables.measure(series, clock, grants);
        if series == Series::FirewallCheck {
            self.fast_path = tables.firewall.fast_path_hits();
        }
        // The vector has capacity for every series.
        let _ = self.percentiles.push(percentiles);
    }

    pub fn write_report(&self, report: &mut Report) {
        let columns = columns![operation samples per_sample p50_ns p90_ns p99_ns max_ns];
        let mut table = report.table("operations", columns);
        for Percentiles { series, picos } in &self.percentiles {
            let [p50, p90, p99, max] = picos.map(|of| Value::Ratio { of, to: 1_000 });
            let name = series.name();
            let batch = series.batch_size();
            table.row(cells! { name, BENCH_SAMPLES, batch, p50, p90, p99, max });
        }
        let (of, to) = self.fast_path;
        report
            .fields("firewall, packets of a busy node")
            .value("rules", workload::RULE_COUNT)
            .value("packets", to)
            .value("fast_path_ratio", Value::Ratio { of, to });
    }
}

impl Tables {
    /// Builds full rule lists in which only the last rule matches, and a small audit trail.
    fn boxed() -> Box<Self> {
        let key = SigningKey::from_bytes(&[7; 32]);
        Box::new(Self {
            firewall: workload::firewall(0),
            packets: core::array::from_fn(|_| workload::packet(0)),
            history: MetricHistory::default(),
            labels: core::array::from_fn(|core| core.to_string()),
            spans: SpanRecorder::new(0),
            policy: Policy::with_full_table(),
            mesh: mesh::full_registry(),
            trail: AuditTrail::with_capacity(TRAIL_ENTRIES),
            signature: key.sign(SAMPLED),
            key,
            samples: [0; BENCH_SAMPLES],
        })
    }

    fn measure(
        &mut self,
        series: Series,
        clock: &mut dyn FnMut() -> Instant,
        grants: &Grants,
    ) -> Percentiles {
        for index in 0..BENCH_SAMPLES {
            self.prepare(series, index);
            let begin = clock();
            self.run(series, begin, index, grants);
            let elapsed = clock().since(begin).as_nanos();
            self.samples[index] = elapsed * 1_000 / u64::from(series.batch_size());
        }
        self.samples.sort_indirect();
        let of = |percent| percentile(&self.samples, percent).unwrap_or_default();
        let picos = [50, 90, 99, 100].map(of);
        Percentiles { series, picos }
    }

    /// Prepares the packets for a firewall sample. This work is not timed.
    fn prepare(&mut self, series: Series, sample: usize) {
        let packet = match series {
            Series::FirewallCheck => workload::packet,
            Series::FirewallLastRule => workload::last_rule_packet,
            _ => return,
        };
        for (number, slot) in (sample * PACKETS..).zip(&mut self.packets) {
            *slot = packet(number as u32);
        }
    }

    fn run(&mut self, series: Series, now: Instant, sample: usize, grants: &Grants) {
        let count = series.batch_size();
        match series {
            Series::Clock => {}
            Series::FirewallCheck | Series::FirewallLastRule => {
                for packet in &self.packets {
                    black_box(self.firewall.check(now, packet, || false));
                }
            }
            Series::MetricWrite => {
                for row in 0..count as usize / METRIC_SERIES {
                    for label in &self.labels {
                        self.history.record(black_box(&Measurement {
                            name: "cpu_busy",
                            help: "",
                            value: MetricValue::Counter(row as u64),
                            labels: &[("core", label.as_str())],
                        }));
                    }
                    self.history.end_row(now);
                }
            }
            Series::CapabilityCheck => {
                let all = Capability::ALL.len() as u32;
                for number in 0..count {
                    let capability = Capability::ALL[(number % (all - 1)) as usize];
                    let subject = SUBJECTS[(number as usize + sample) % SUBJECTS.len()];
                    let needed = CapabilitySet::of(capability);
                    black_box(grants.allows_unconstrained(black_box(subject), black_box(needed)));
                }
            }
            Series::PolicyCheck => {
                let object = Object::new(ObjectClass::Network, Policy::FULL_TABLE_LAST_HOST);
                for _ in 0..count {
                    let subject = black_box(SUBJECTS[0]);
                    let decision = self.policy.check(subject, Verb::Connect, &object);
                    invariant!(
                        decision.rule == Some(POLICY_RULES_MAX - 1),
                        "the last rule was not the one that decided"
                    );
                }
            }
            Series::MeshLookup => {
                for number in 0..count {
                    let is_found = mesh::resolve_request(&mut self.mesh, now, number.into());
                    invariant!(is_found, "a full mesh has no instance for a request");
                }
            }
            Series::Span => {
                let sampled = TraceContext::parse(SAMPLED);
                for request in core::iter::repeat_n(sampled, count as usize).flatten() {
                    let open = self.spans.begin(now, "bench", SpanKind::Internal, request);
                    self.spans.end(now, black_box(open));
                }
            }
            Series::AuditAppend => {
                for number in 0..count {
                    // Use a distinct text for each event, so that the events are not merged.
                    let event =
                        TrailEvent::new(Kind::Performance, AuditVerb::Run, "optimize.bench")
                            .with_text(format_args!("sample {sample}, entry {number}"));
                    black_box(self.trail.append(now, event));
                }
            }
            Series::Signature => {
                black_box(self.key.sign(black_box(SAMPLED)));
            }
            Series::SignatureCheck => {
                let key = self.key.verifying_key();
                let is_valid = key
                    .verify_strict(SAMPLED, black_box(&self.signature))
                    .is_ok();
                invariant!(is_valid, "a valid signature failed to verify");
            }
        }
    }
}

/// The `percent`th percentile of sorted samples.
pub(super) fn percentile(sorted: &[u64], percent: usize) -> Option<u64> {
    let index = (sorted.len() * percent / 100).min(sorted.len().checked_sub(1)?);
    sorted.get(index).copied()
}
