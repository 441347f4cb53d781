//! The timeline: what has happened in the cluster, when, by whom and why.
//!
//! The node that knows an event best records it, and pushes it to the others, so it needs no majority and outlives its
//! node. A node can miss pushes, so a query asks all.

mod commands;

use super::Cluster;
use super::streams::{self, NodeStream, NodeStreams, StreamService};
use crate::cmdline::VERSION;
use crate::storage::chunks::Chunks;
use crate::subsystem::{
    ConfigDisk, Failure, KernelContext, SavedSettings, Subsystem, SubsystemEntry, TaskContext, uses,
};
use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;
pub(crate) use commands::show;
use core::cell::RefCell;
use rayos_base::sorted::SortedMap;
use rayos_base::time::{Duration, Instant};
use rayos_timeline::{
    ContainerIdentity, TimelineRequest, TimelineScan, TimelineWriter, revision_events,
};
pub use rayos_timeline::{EventKind, TimelineEvent, TimelineQuery};

uses!(Timeline: Chunks, Cluster, NodeStreams);

const RECORDED_PANIC_LIST: &str = "recorded panic";

pub const ENTRY: SubsystemEntry = SubsystemEntry {
    commands: &[commands::COMMANDS],
    ..SubsystemEntry::with_constructor(|cx| {
        streams::listen(cx, StreamService::Timeline, |task, stream| {
            Box::pin(stream.serve(task, serve))
        });
        Box::new(Timeline {
            booted_at: cx.now(),
            ..Timeline::default()
        })
    })
};

const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const PUSH_ATTEMPTS_MAX: u32 = 5;
/// How long the event of a boot waits for the clock to be set.
const CLOCK_TIMEOUT: Duration = Duration::from_secs(60);

/// Identifies a container of Docker Compose by its service, its project and its name.
type IdentifyContainer = fn(&KernelContext, &str, Option<&str>, &str) -> ContainerIdentity;

#[derive(Default)]
pub struct Timeline {
    /// Set by the scheduler, which knows the containers.
    identify_container: Option<IdentifyContainer>,
    /// Each step empties it.
    new_events: RefCell<Vec<TimelineEvent>>,
    booted_at: Instant,
    phase: BootPhase,
    /// The uptime of the last recorded panic, in nanoseconds. After a power cut, the firmware may report it again.
    recorded_panic: Option<u64>,
    has_new_panic: bool,
    is_shutting_down: bool,
    writer: TimelineWriter,
    peers: SortedMap<u8, PushProgress>,
    retry_at: Instant,
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum BootPhase {
    #[default]
    Unrecorded,
    /// The pool is missing or locked, or has no history yet.
    AwaitingMount,
    MarkedRunning,
    ShutDown,
}

#[derive(Default)]
struct PushProgress {
    /// How many of this node's records the peer has, or will never get.
    delivered: usize,
    /// The push that is under way, and the value of `delivered` after it.
    in_flight: Option<(NodeStream<Vec<u8>>, usize)>,
    failures: u32,
}

/// Tells the timeline how to identify containers. The caller must come after `Timeline` in the registry.
pub(crate) fn identify_containers_with(cx: &mut KernelContext, identify: IdentifyContainer) {
    cx.get_mut::<Timeline>().identify_container = Some(identify);
}

/// Adds an event that has just happened. The caller must come after `Timeline` in the registry.
pub fn record(cx: &KernelContext, event: TimelineEvent) {
    cx.get::<Timeline>().new_events.borrow_mut().push(event);
}

/// Adds an event about this node. `predicate` follows its name in the sentence.
pub(crate) fn record_own(cx: &KernelContext, kind: EventKind, predicate: &str) {
    record(cx, own_event(cx, kind, predicate));
}

fn own_event(cx: &KernelContext, kind: EventKind, predicate: &str) -> TimelineEvent {
    let node = cx.config.current().node();
    TimelineEvent::of_node(kind, node, format!("node {node} {predicate}"))
}

async fn serve(
    task: &mut TaskContext,
    client: &NodeStream<Vec<u8>>,
    request: Vec<u8>,
) -> Result<(), Failure> {
    match TimelineRequest::decode(&request).ok_or_else(streams::unexpected_frame)? {
        TimelineRequest::Push(records) => {
            task.with(|cx, _| {
                let timeline = cx.get_mut::<Timeline>();
                for record in records {
                    timeline.writer.enqueue(record);
                }
                timeline.retry_at = Instant::ZERO;
            });
            client.push(&Vec::new());
        }
        TimelineRequest::Query(query) => {
            let is_ready = |cx: &KernelContext| cx.get::<Chunks>().store.is_ready();
            task.wait_until(|cx| is_ready(cx) || client.is_closed())
                .await;
            if !task.with(|cx, _| is_ready(cx)) {
                return Err("the history is still being loaded".into());
            }

            let mut scan = task.with(|cx, _| {
                cx.with(Timeline::store);
                TimelineScan::new(query, cx.config.current().node(), &cx.get::<Chunks>().store)
            });
            // A cancelled command no longer counts towards its user's share, so its scan must end too.
            let poll = |cx: &mut KernelContext| {
                let is_over =
                    client.is_closed() || scan.poll(&mut cx.get_mut::<Chunks>().store).is_ready();
                is_over.then_some(())
            };
            task.poll_each_tick(poll).await;
            client.push(&scan.answer());
        }
    }
    Ok(())
}

impl Timeline {
    fn add(&mut self, cx: &KernelContext, at: Instant, event: TimelineEvent) {
        let clock_ns = match cx.clock.at(at) {
            Some(time) => time.as_nanos(),
            None => TimelineWriter::latest_stored_ns(&cx.get::<Chunks>().store).saturating_add(1),
        };
        self.writer.record(at, clock_ns, cx.node_number(), event);
        self.retry_at = Instant::ZERO;
    }

    fn advance_boot(&mut self, cx: &mut KernelContext) {
        if self.phase == BootPhase::Unrecorded {
            self.record_boot(cx);
        }
        if self.phase == BootPhase::AwaitingMount && cx.get::<Chunks>().store.is_mounted() {
            self.phase = BootPhase::MarkedRunning;
            let was_running = TimelineWriter::mark_running(&mut cx.get_mut::<Chunks>().store);
            if was_running && !self.has_new_panic {
                let text = "came back without a shutdown; it had lost power or was reset";
                self.add(cx, self.booted_at, own_event(cx, EventKind::Failed, text));
            }
        }
        if self.phase == BootPhase::MarkedRunning && self.is_shutting_down {
            self.phase = BootPhase::ShutDown;
            TimelineWriter::mark_shut_down(&mut cx.get_mut::<Chunks>().store);
        }
    }

    fn record_boot(&mut self, cx: &mut KernelContext) {
        let at = self.booted_at;
        let store = &cx.get::<Chunks>().store;
        let knows_number = cx.has_started() && cx.config.disk != ConfigDisk::Loading;
        let awaits_clock = cx.clock.at(at).is_none() && cx.now() < at + CLOCK_TIMEOUT;
        if !knows_number || !store.is_ready() || (awaits_clock && !self.is_shutting_down) {
            return;
        }
        self.phase = BootPhase::AwaitingMount;
        let is_mounted = store.is_mounted();
        if let Some(panic) = &cx.boot_view().last_panic
            && self.recorded_panic != Some(panic.at.as_nanos())
        {
            self.recorded_panic = Some(panic.at.as_nanos());
            self.has_new_panic = true;
            let text = format!("panicked: {}", panic.reason);
            self.add(cx, at, own_event(cx, EventKind::Failed, &text));
            cx.is_unsaved = true;
        }

        let text = format!("booted RayOS {VERSION}");
        self.add(cx, at, own_event(cx, EventKind::NodeBooted, &text));
        // Only a first boot finds no history.
        if is_mounted {
            self.writer.push_all();
        }
    }

    fn store(&mut self, cx: &mut KernelContext) {
        if self.writer.has_unstored() {
            self.writer.store(&mut cx.get_mut::<Chunks>().store);
        }
    }

    fn start_pushes(&mut self, cx: &mut KernelContext) {
        let own_node = cx.config.current().node();
        for node in cx.get::<Cluster>().joined_nodes() {
            let peer = self.peers.entry(node).or_default();
            if peer.in_flight.is_none()
                && let Some(request) = self.writer.push_request(own_node, peer.delivered)
            {
                let stream = streams::open(cx, node, StreamService::Timeline, &request.encode());
                peer.in_flight = Some((stream, self.writer.recorded()));
            }
        }
    }

    fn finish_pushes(&mut self) {
        for peer in self.peers.values_mut() {
            let Some((stream, through)) = &peer.in_flight else {
                continue;
            };
            match stream.try_receive() {
                Ok(None) => continue,
                Err(_) if peer.failures + 1 < PUSH_ATTEMPTS_MAX => peer.failures += 1,
                Ok(Some(_)) | Err(_) => {
                    peer.delivered = *through;
                    peer.failures = 0;
                    self.retry_at = Instant::ZERO;
                }
            }
            peer.in_flight = None;
        }
    }

    fn has_new_events(&self, cx: &KernelContext) -> bool {
        !self.new_events.borrow().is_empty() || !cx.config.new_revisions.is_empty()
    }
}

impl Subsystem for Timeline {
    fn save(&self, saved: &mut SavedSettings) {
        saved.put_list(RECORDED_PANIC_LIST, self.recorded_panic.iter());
    }

    fn restore(&mut self, _: &mut KernelContext, saved: &SavedSettings) {
        let recorded = saved.list::<u64>(RECORDED_PANIC_LIST).pop();
        self.recorded_panic = self.recorded_panic.or(recorded);
    }

    fn step(&mut self, cx: &mut KernelContext) {
        let now = cx.now();
        self.advance_boot(cx);
        if let Some(identify) = self.identify_container {
            for revision in core::mem::take(&mut cx.config.new_revisions) {
                let events =
                    revision_events(&revision, cx.config.schemas(), &|service, project, name| {
                        identify(cx, service, project, name)
                    });
                for event in events {
                    self.add(cx, now, event);
                }
            }
        }
        for event in self.new_events.take() {
            self.add(cx, now, event);
        }
        self.finish_pushes();
        if now >= self.retry_at {
            self.retry_at = now + RETRY_INTERVAL;
            self.store(cx);
            self.writer.expire_drops(now);
            self.start_pushes(cx);
        }
    }

    /// A push needs no deadline for its retry, because the pings of its peer cause ticks.
    fn next_deadline(&self, cx: &KernelContext) -> Option<Instant> {
        if self.has_new_events(cx) {
            return Some(Instant::ZERO);
        }
        self.writer.has_unstored().then_some(self.retry_at)
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        true
    }

    fn stop_workloads(&mut self, cx: &KernelContext) {
        self.is_shutting_down = true;
        let event = own_event(cx, EventKind::Stopped, "was shut down");
        self.new_events.get_mut().push(event);
    }

    fn is_quiesced(&self, cx: &KernelContext) -> bool {
        !self.has_new_events(cx)
    }

    fn visit_warnings(&self, visit: &mut dyn FnMut(&str, core::fmt::Arguments<'_>)) {
        let dropped = self.writer.dropped();
        if dropped > 0 {
            visit(
                "storage status",
                format_args!("{dropped} events of the timeline could not be stored"),
            );
        }
    }
}
