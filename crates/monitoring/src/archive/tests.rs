//! Tests of the archive on a real store of chunks.

use super::*;
use rayos_base::prng::Prng;
use rayos_base::report::Report;
use rayos_base::task::poll_once;
use rayos_base::time::Duration;
use rayos_history::{StreamClass, Testbed};

/// A midnight in 2030.
const START: u64 = 22_000 * DAY;

struct Node {
    archive: MetricArchive,
    bed: Testbed,
    now: Instant,
    unix_secs: u64,
}

impl ArchiveHost for Node {
    fn access(&mut self, work: &mut dyn FnMut(&mut MetricArchive, &mut ChunkStore)) {
        work(&mut self.archive, &mut self.bed.store);
    }

    fn next_chunk<'a>(&'a mut self, cursor: &'a mut Cursor) -> LocalBoxFuture<'a, Option<Chunk>> {
        Box::pin(async move { self.bed.next_chunk(cursor) })
    }
}

impl Node {
    fn new(pool_bytes: u64) -> Self {
        Self {
            archive: MetricArchive::default(),
            bed: Testbed::new(pool_bytes),
            now: Instant::ZERO,
            unix_secs: START,
        }
    }

    /// Takes a sample, and lets `secs` pass.
    fn sample(&mut self, secs: u64, record: &mut dyn FnMut(&mut MetricArchive)) {
        self.archive
            .begin_sample(self.now, self.unix_secs * NANOS_PER_SEC);
        record(&mut self.archive);
        self.archive.end_sample();
        if self.archive.is_write_due() {
            poll_once(write_rows(self)).unwrap();
        }
        self.unix_secs += secs;
        self.now = self.now + Duration::from_secs(secs);
        self.bed.advance(Duration::from_secs(secs));
    }

    /// Runs the service `web` with this much memory, or nothing.
    fn run(&mut self, secs: u64, memory: Option<u64>) {
        for _ in 0..secs {
            self.sample(1, &mut |archive| {
                if let Some(bytes) = memory {
                    record_memory(archive, "shop", "web", bytes);
                }
            });
        }
    }

    fn flush_and_reboot_at(&mut self, unix_secs: u64) {
        self.archive.request_flush();
        poll_once(write_rows(self)).unwrap();
        self.bed.advance(Duration::ZERO);
        self.bed.cut_power();
        self.archive = MetricArchive::default();
        self.unix_secs = unix_secs;
    }

    fn read(&mut self, query: &MetricQuery) -> NodeRows {
        poll_once(read_rows(self, query)).unwrap()
    }

    fn points(&mut self, query: &MetricQuery) -> Vec<Option<Point>> {
        Chart::merge(query, &[self.read(query)])
            .series
            .remove(0)
            .points
    }
}

fn source<'a>(project: &'a str, name: &'a str) -> Source<'a> {
    Source {
        project: Some(project),
        subject: name,
        instance: name,
    }
}

fn record_memory(archive: &mut MetricArchive, project: &str, service: &str, bytes: u64) {
    archive.record(
        source(project, service),
        Metric::ServiceMemory,
        Value::Gauge(bytes),
    );
}

fn node_query(since_secs: u64, secs: u64) -> MetricQuery {
    let until_ns = (since_secs + secs) * NANOS_PER_SEC - 1;
    MetricQuery::new(
        TimeRange::new(since_secs * NANOS_PER_SEC, until_ns),
        until_ns,
    )
}

fn query(service: &str, since_secs: u64, secs: u64) -> MetricQuery {
    let mut query = node_query(since_secs, secs);
    query.select_subject(SubjectKind::Service, service);
    query
}

fn point(min: u64, mean: u64, max: u64) -> Option<Point> {
    Some(Point { min, mean, max })
}

#[test]
fn coarse_rows_count_each_sample_once_across_a_power_cut_and_downtime_is_a_gap() {
    let mut node = Node::new(1 << 30);
    node.run(95, Some(100));
    node.flush_and_reboot_at(START + 240);
    node.run(95, Some(300));
    let minutes = node.points(&query("web", START, 8 * HOUR));
    assert_eq!(
        minutes[1..5],
        [point(100, 100, 100), None, None, point(300, 300, 300)]
    );
    let year = query("web", START, 365 * DAY);
    assert_eq!(node.points(&year)[0], point(100, 200, 300));
    node.flush_and_reboot_at(START + 10 * DAY);
    node.run(20, Some(1));
    assert_eq!(node.points(&year)[..2], [point(100, 200, 300), None]);
}

#[test]
fn a_wrong_clock_neither_hides_nor_doubles_samples() {
    for wrong_secs in [5, START - HOUR, 47_200 * DAY] {
        let mut node = Node::new(1 << 30);
        node.run(95, Some(100));
        node.flush_and_reboot_at(wrong_secs);
        node.run(95, Some(7));
        node.unix_secs = START + 190;
        node.run(95, Some(300));
        for secs in [DAY, 365 * DAY] {
            assert_eq!(
                node.points(&query("web", START, secs))[0],
                point(100, 200, 300),
                "{wrong_secs}"
            );
        }
    }
}

#[test]
fn replicas_add_up_but_one_that_moves_counts_once() {
    let mut nodes = [(); 3].map(|()| Node::new(1 << 30));
    nodes[0].run(300, Some(1000));
    for (secs, host) in [(72, 1), (101, 2), (127, 1)] {
        nodes[host].run(secs, Some(100));
        nodes[3 - host].run(secs, None);
    }
    let query = query("web", START, DAY);
    let chart = Chart::merge(&query, &nodes.map(|mut it| it.read(&query)));
    assert_eq!(chart.series[0].points[0], point(1100, 1100, 1100));
}

#[test]
fn counters_become_rates_and_a_replaced_replica_causes_no_spike() {
    let mut node = Node::new(1 << 30);
    for (instance, count) in [
        ("web-1", 0),
        ("web-1", 20),
        ("web-2", 9000),
        ("web-2", 9060),
    ] {
        let source = Source {
            instance,
            ..source("shop", "web")
        };
        node.sample(2, &mut |it| {
            it.record(source, Metric::ServiceNetwork, Value::Counter(count))
        });
    }
    assert_eq!(
        node.points(&query("web", START, HOUR))[0],
        point(10, 20, 30)
    );
}

#[test]
fn ten_projects_cause_less_than_five_times_the_writes_of_one() {
    let [one, ten] = [1, 10].map(|projects| {
        let mut node = Node::new(1 << 30);
        for _ in 0..2 * HOUR / 10 {
            node.sample(10, &mut |archive| {
                for project in 0..projects {
                    record_memory(archive, &format!("shop{project}"), "web", 1);
                }
            });
        }
        node.bed.written_bytes
    });
    assert!(ten < 5 * one, "{ten} against {one}");
}

#[test]
fn the_sum_of_nodes_does_not_dip_when_one_samples_late() {
    for secs in [20, 25] {
        let mut nodes = [(); 2].map(|()| Node::new(1 << 30));
        nodes[0].run(secs + 1, Some(100));
        nodes[1].run(7, Some(100));
        nodes[1].sample(4, &mut |it| record_memory(it, "shop", "web", 100));
        nodes[1].run(secs - 11, Some(100));
        let query = query("web", START, secs + 1);
        let chart = Chart::merge(&query, &nodes.map(|mut it| it.read(&query)));
        assert_eq!(
            Point::over_time(&chart.series[0].points),
            point(200, 200, 200)
        );
    }
}

#[test]
fn a_coarser_tier_stands_in_for_a_trimmed_one() {
    let mut node = Node::new(1 << 30);
    node.run(30, Some(100));
    node.run(31, Some(300));
    node.bed.store.delete(&stream_name("shop", 0));
    assert_eq!(
        node.points(&query("web", START, 60)),
        [point(100, 200, 300); 6]
    );
}

#[test]
fn churn_of_series_and_projects_takes_nothing_from_another_project() {
    let mut node = Node::new(64 << 20);
    let mut prng = Prng::new(1);
    node.run(120, Some(100));
    for round in 0..200 {
        node.sample(10, &mut |archive| {
            record_memory(archive, &format!("ci{round}"), "test", 1);
            for _ in 0..700 {
                record_memory(archive, "flood", &format!("{:x}", prng.below(u64::MAX)), 1);
            }
        });
    }
    assert_eq!(
        node.points(&query("web", START, 120)),
        [point(100, 100, 100); 12]
    );
    assert!(node.archive.groups.len() < 20);
    assert!(node.bed.used_bytes() <= 2 * node.bed.store.budget(StreamClass::Metrics));
    let mut total = node_query(START, 365 * DAY);
    total.select_projects(vec!["flood".into()]);
    assert_eq!(node.points(&total)[0], point(700, 700, 700));
}

#[test]
fn the_largest_chart_is_paged_and_never_truncated() {
    let points = vec![point(u64::MAX - 2, u64::MAX - 1, u64::MAX); 500];
    let series = Metric::ALL.map(|metric| ChartSeries {
        metric,
        points: points.clone(),
    });
    let chart = Chart {
        start_ns: 0,
        step_ns: 1,
        point_count: 500,
        series: series.into(),
    };
    for (skip, last_title) in [(0, "more"), (Metric::ALL.len() - 1, "points")] {
        let mut report = Report::new();
        chart.report(skip, &mut report);
        assert!(!report.is_truncated());
        let last = report.blocks().last().unwrap();
        assert_eq!((last.title(), last.row_count()), (last_title, 1));
    }
}

/// Takes two random samples for each row of a tier, for a quarter longer than it is kept.
fn check_year(projects: usize, services: usize) {
    const BYTES_PER_SERVICE: u64 = 1 << 20;
    let mut node = Node::new(16 << 30);
    let mut prng = Prng::new(1);
    let names = Vec::from_iter((0..services).map(|it| {
        (
            format!("shop{}", it % projects),
            format!("shop-service{it}"),
        )
    }));
    let levels = [
        (Metric::ServiceCpu, NANOS_PER_SEC),
        (Metric::ServiceMemory, 1 << 30),
        (Metric::ServiceReady, 3),
        (Metric::ServiceRestarts, 1),
        (Metric::ServiceNetwork, 1 << 20),
    ];

    let end = START + 420 * DAY;
    while node.unix_secs < end {
        let left_secs = end - node.unix_secs;
        let tier = TIERS
            .iter()
            .find(|it| left_secs <= it.retention_secs * 5 / 4)
            .unwrap();
        for secs in [1, tier.step_secs - 1] {
            node.sample(secs, &mut |archive| {
                for (project, service) in &names {
                    for (metric, limit) in levels {
                        archive.record(
                            source(project, service),
                            metric,
                            Value::Gauge(prng.below(limit)),
                        );
                    }
                }
            });
        }
    }

    let used_bytes = node.bed.used_bytes();
    let costs = [HOUR, 8 * HOUR, DAY, 7 * DAY, 30 * DAY, 365 * DAY].map(|secs| {
        let before = node.bed.read_bytes;
        let points = node.points(&query("shop-service0", end - secs, secs));
        assert!(
            points.len() >= 240 && points.iter().all(Option::is_some),
            "{secs} s"
        );
        node.bed.read_bytes - before
    });

    println!("{used_bytes} bytes used; the ranges read {costs:?}");
    assert!(used_bytes <= (services + projects) as u64 * BYTES_PER_SERVICE);
    // A long range also reads the last segment of each finer tier.
    let tails = (projects * (TIERS.len() - 1) * (128 << 10)) as u64;
    let cheapest = costs.iter().min().unwrap();
    assert!(costs.iter().all(|cost| *cost <= 2 * cheapest + tails));
}

#[test]
fn a_year_of_a_project_stays_within_its_size_and_all_ranges_cost_alike() {
    check_year(1, 5);
}

#[test]
#[ignore = "it takes ten million samples"]
fn a_year_of_100_services_stays_within_its_size_and_all_ranges_cost_alike() {
    check_year(10, 100);
}
