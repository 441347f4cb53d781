//! Tests the writer and the queries on a chunk store.

use crate::*;
use rayos_base::time::{Duration, Instant};
use rayos_history::{Testbed, TimeRange};
use rayos_planner::planner::bound_plan;
use rayos_planner::state::{
    ProbeStatus, Readiness, ReplicaCrash, ReplicaPhase, ReplicaStatus, ScheduleState,
};

const NODE: u8 = 3;
const NOW_NS: u64 = 1_800_000_000_000_000_000;

struct Node {
    disk: Testbed,
    writer: TimelineWriter,
}

impl Node {
    fn new() -> Self {
        Self {
            disk: Testbed::new(256 << 20),
            writer: TimelineWriter::default(),
        }
    }

    fn record(&mut self, unix_ns: u64, event: TimelineEvent) {
        self.writer.record(Instant::ZERO, unix_ns, None, event);
        self.writer.store(&mut self.disk.store);
        self.disk.advance(Duration::ZERO);
    }

    fn query(&mut self, query: TimelineQuery) -> TimelinePage {
        let mut scan = TimelineScan::new(query.clone(), NODE, &self.disk.store);
        while scan.poll(&mut self.disk.store).is_pending() {
            self.disk.advance(Duration::ZERO);
        }
        let mut page = TimelinePage::new(query);
        page.merge(&scan.answer()).unwrap();
        page
    }
}

fn event(kind: EventKind, text: impl ToString) -> TimelineEvent {
    TimelineEvent::new(kind, "web", text.to_string())
}

fn newest(count: usize) -> TimelineQuery {
    TimelineQuery::new(TimeRange::ALL, count)
}

fn texts(page: &TimelinePage) -> Vec<&str> {
    page.records()
        .iter()
        .map(|it| it.event.text.as_str())
        .collect()
}

#[test]
fn pages_miss_nothing_when_the_clock_stands_still_or_goes_back() {
    let mut node = Node::new();
    node.record(NOW_NS + 1000, event(EventKind::Scaled, "late"));
    for index in 0..5 {
        node.record(NOW_NS, event(EventKind::Scaled, index));
    }
    let mut until = None::<String>;
    for expected in [["4", "late"], ["2", "3"], ["0", "1"]] {
        let range = TimeRange::parse(None, until.as_deref(), NOW_NS).unwrap();
        let page = node.query(TimelineQuery::new(range, 2));
        assert_eq!(texts(&page), expected);
        until = page.next_until();
    }
    assert_eq!(until, None);
}

#[test]
fn of_the_events_with_one_id_the_first_is_shown() {
    let mut node = Node::new();
    for (id, text) in [(7, "first"), (7, "again"), (8, "other")] {
        let mut alert = event(EventKind::AlertFired, text);
        alert.id = Some(id);
        node.record(NOW_NS, alert);
    }
    assert_eq!(texts(&node.query(newest(9))), ["first", "other"]);
}

#[test]
fn a_crash_loop_is_coalesced_but_another_exit_code_is_not() {
    let mut node = Node::new();
    for text in ["1"; 7].into_iter().chain(["2"]) {
        node.record(NOW_NS, event(EventKind::Failed, text));
    }
    assert_eq!(
        texts(&node.query(newest(9))),
        ["1", "1 (2 times in a row)", "1 (4 times in a row)", "2"]
    );
}

#[test]
fn a_flood_of_failures_evicts_no_deployment() {
    let mut node = Node::new();
    node.record(NOW_NS, event(EventKind::Deployed, "deployed"));
    let mut random = rayos_base::prng::Prng::new(1);
    let budget = node.disk.store.budget(rayos_history::StreamClass::Events);
    for _ in 0..budget / 200 {
        let noise = [(); 20].map(|()| format!("{:016x}", random.next_u64()));
        node.record(NOW_NS, event(EventKind::JobFailed, noise.concat()));
    }
    let oldest = TimelineQuery::new(TimeRange::new(0, NOW_NS + 5), 9);
    assert_eq!(texts(&node.query(oldest)), ["deployed"]);

    let mut report = rayos_base::report::Report::new();
    node.query(newest(QUERY_COUNT_MAX)).report(&mut report);
    assert!(!report.is_truncated());
    assert_eq!(report.block(1).unwrap().title(), "more");
}

#[test]
fn the_leader_reports_changes_of_membership() {
    for (leader_term, expected) in [
        (
            Some(1),
            &[EventKind::NodeJoined, EventKind::NodeRemoved][..],
        ),
        (None, &[][..]),
    ] {
        let view = |other| MemberView {
            node: 1,
            members: vec![1, other],
            reachable: vec![other],
            leader_term,
        };
        let mut observer = MemberObserver::default();
        observer.observe(view(2));
        let events = observer.observe(view(3));
        assert_eq!(Vec::from_iter(events.iter().map(|it| it.kind)), expected);
    }
}

#[test]
fn events_from_before_a_node_joined_get_its_number() {
    let mut node = Node::new();
    node.record(NOW_NS, event(EventKind::Failed, "failed on node 1"));
    let page = node.query(newest(9));
    assert_eq!(texts(&page), ["failed on node 3"]);
    assert_eq!(page.records()[0].node, NODE);
    let request = node.writer.push_request(NODE, 0);
    assert!(matches!(request, Some(TimelineRequest::Push(it)) if it == page.records()));
}

#[test]
fn lost_events_are_reported_for_an_hour() {
    let mut writer = TimelineWriter::default();
    while writer.dropped() == 0 {
        writer.record(Instant::ZERO, NOW_NS, None, event(EventKind::Scaled, ""));
    }
    for (secs, dropped) in [(0, 1), (3599, 1), (3600, 0)] {
        writer.expire_drops(Instant::ZERO + Duration::from_secs(secs));
        assert_eq!(writer.dropped(), dropped);
    }
}

#[test]
fn events_of_a_clock_far_ahead_do_not_stay_the_newest() {
    let mut node = Node::new();
    node.record(2 * NOW_NS, event(EventKind::Scaled, "wrong"));
    node.record(NOW_NS, event(EventKind::Scaled, "right"));
    for (now_ns, since_ns, expected) in [
        (NOW_NS, 0, "right"),
        (NOW_NS, NOW_NS + 1, "wrong"),
        (0, 0, "wrong"),
    ] {
        let mut query = TimelineQuery::new(TimeRange::new(since_ns, u64::MAX), 1);
        query.exclude_far_future(now_ns);
        assert_eq!(texts(&node.query(query)), [expected]);
    }
}

fn pod_on_node_1() -> ScheduleState {
    let mut state = ScheduleState::default();
    let web = state.desired.services.entry("web".into()).or_default();
    web.replicas = 1;
    web.template.needs.pod = Some("shop".into());
    state.plan = bound_plan(1, &state.desired);
    state
}

#[test]
fn a_replica_that_follows_its_pod_has_moved() {
    let mut state = pod_on_node_1();
    let mut observer = PlanObserver::default();
    state.plan.number += 1;
    observer.observe(&state);
    let mut successor = state.plan.replicas[0].clone();
    successor.id += 1;
    successor.node = 2;
    state.plan.number += 1;
    state.plan.replicas[0].phase = ReplicaPhase::Leaving(1);
    observer.observe(&state);
    state.plan.number += 1;
    state.plan.replicas = vec![successor];
    let text = "moved web from node 1 to node 2 because it must run beside its pod or its volume";
    assert_eq!(observer.observe(&state), [event(EventKind::Moved, text)]);
}

#[test]
fn a_replica_that_has_stopped_for_a_drain_and_returns_to_its_node_has_restarted() {
    // The replica of a Docker container keeps its ID.
    for id_step in [1, 0] {
        let mut state = pod_on_node_1();
        let mut observer = PlanObserver::default();
        let mut successor = state.plan.replicas[0].clone();
        successor.id += id_step;
        state.plan.number += 1;
        observer.observe(&state);

        state.desired.drained.insert(1);
        state.plan.number += 1;
        state.plan.replicas[0].phase = ReplicaPhase::Leaving(1);
        observer.observe(&state);
        // A node that boots meanwhile sees the old replica for the first time.
        assert_eq!(PlanObserver::default().observe(&state), []);

        state.desired.drained.clear();
        state.plan.number += 1;
        state.plan.replicas = vec![successor];
        let text = "restarted web on node 1, whose drain had stopped it";
        assert_eq!(
            observer.observe(&state),
            [event(EventKind::Restarted, text)]
        );
    }
}

#[test]
fn a_lasting_problem_is_recorded_once_and_without_output() {
    let crash = ReplicaCrash {
        reason: "why".into(),
        output: "secret".into(),
        is_clean_exit: false,
    };
    let probes = ProbeStatus {
        readiness: Readiness::Ready,
        error: String::new(),
        failure: Some(crash.clone()),
    };
    let unplaced = "a replica of web cannot run: it fits on no node (node 1: the node is drained)";

    for (status, text) in [
        (
            Some(ReplicaStatus::Probing(probes)),
            "web-1 is unhealthy on node 1: why",
        ),
        (
            Some(ReplicaStatus::Failed(crash)),
            "web-1 cannot run on node 1: why",
        ),
        (None, unplaced),
    ] {
        let mut state = pod_on_node_1();
        let report = state.reports.entry(1).or_default();
        if let Some(status) = status {
            report.replicas.insert(1, status);
        } else {
            state.plan.replicas.clear();
            state.desired.drained.insert(1);
        }

        let mut observer = ProblemObserver::default();
        let events = [0, 5, 10]
            .map(|secs| observer.observe(Instant::ZERO + Duration::from_secs(secs), &state));
        assert_eq!(
            events,
            [vec![], vec![event(EventKind::Failed, text)], vec![]]
        );
    }
}
