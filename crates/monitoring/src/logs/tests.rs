//! Writes and reads logs on a chunk store in memory.

use super::reader::POLL_BYTES;
use super::*;
use rayos_base::time::{Duration, Instant};
use rayos_history::{CHUNK_BYTES_MAX, Testbed};

const HOUR_NS: u64 = 3_600_000_000_000;
const TICK: Duration = Duration::from_millis(10);

struct Node {
    disk: Testbed,
    writers: LogWriters,
    now: Instant,
    time_ns: u64,
    /// By the last query.
    searched_bytes: u64,
}

impl Node {
    fn new() -> Self {
        Self {
            disk: Testbed::new(16 << 30),
            writers: LogWriters::new(1, 1 << 20),
            now: Instant::ZERO,
            time_ns: 500_000 * HOUR_NS,
            searched_bytes: 0,
        }
    }

    fn tick(&mut self) {
        self.now = self.now + TICK;
        self.time_ns += TICK.as_nanos();
        self.writers.step(self.now, &mut self.disk.store);
        self.disk.advance(TICK);
    }

    fn write(&mut self, service: &str, text: &str) {
        let log = self
            .writers
            .open(stream_name("shop", service, false), LogRetention::default());
        log.write(
            LogOrigin::default(),
            RecordKind::Stdout,
            self.time_ns,
            text.as_bytes(),
        );
        self.tick();
    }

    fn snapshot(&mut self) -> LogSnapshot {
        let all = LogSelector::default();
        let snapshot = self.writers.snapshot(self.now, self.time_ns, &all);
        while !self.writers.is_stored(snapshot, &all) {
            self.tick();
        }
        snapshot
    }

    fn read(
        &mut self,
        query: &LogQuery,
        start: Option<LogSnapshot>,
        end: LogSnapshot,
    ) -> Vec<LogLine> {
        let mut reader = LogReader::new(query.clone(), start, end, &self.disk.store);
        let mut merge = LogMerge::new(None);
        merge.add_node(1);
        self.searched_bytes = 0;
        loop {
            let state = reader.poll(&mut self.disk.store, &mut |frame| merge.on_frame(0, frame));
            assert!(
                reader.searched_bytes - self.searched_bytes <= POLL_BYTES + CHUNK_BYTES_MAX as u64
            );
            self.searched_bytes = reader.searched_bytes;
            if state == ReadState::Done {
                return core::iter::from_fn(|| merge.next_line()).collect();
            }
            self.tick();
        }
    }

    fn query(&mut self, query: &LogQuery) -> String {
        let end = self.snapshot();
        text(&self.read(query, None, end))
    }
}

fn text(lines: &[LogLine]) -> String {
    lines
        .iter()
        .map(|it| str::from_utf8(&it.bytes).unwrap())
        .collect()
}

fn tail(lines: usize) -> LogQuery {
    LogQuery {
        tail: Some(lines),
        ..LogQuery::default()
    }
}

#[test]
fn a_follower_gets_each_line_once_although_the_clock_is_set_back() {
    let mut node = Node::new();
    node.write("web", "a\nb\nc");
    let first = node.snapshot();
    node.write("web", "d\n");
    node.time_ns -= HOUR_NS;
    node.write("web", "e\n");
    let second = node.snapshot();
    assert_eq!(text(&node.read(&tail(1), None, first)), "b\n");
    assert_eq!(text(&node.read(&tail(1), Some(first), second)), "cd\ne\n");
}

#[test]
fn an_unfinished_line_is_durable_soon_and_a_wrong_clock_hides_no_later_one() {
    let mut node = Node::new();
    node.time_ns += HOUR_NS;
    node.write("web", "last words");
    (0..310).for_each(|_| node.tick());
    node.disk.cut_power();
    node.writers = LogWriters::new(2, 1 << 20);
    node.time_ns -= HOUR_NS;
    node.write("web", "new\n");
    assert_eq!(node.query(&tail(2)), "last wordsnew\n");
    assert_eq!(node.query(&tail(1)), "new\n");
    let start = node.snapshot();
    node.write("web", "next\n");
    let end = node.snapshot();
    let read_bytes = node.disk.read_bytes;
    assert_eq!(text(&node.read(&tail(1), Some(start), end)), "next\n");
    assert_eq!(node.disk.read_bytes, read_bytes);
}

#[test]
fn pages_of_several_services_join_without_gap_in_either_direction() {
    let mut node = Node::new();
    let mut written = String::new();
    for number in 0..300 {
        let lines = format!("{number}\n{}\nend\n", "x".repeat(number));
        node.write(["a", "b", "c"][number % 3], &lines);
        written += &lines;
    }
    let end = node.snapshot();
    for mut query in [LogQuery::default(), tail(usize::MAX)] {
        query.row_bytes = Some(100);
        let mut pages = Vec::new();
        loop {
            let (lines, next_ns) = LogPage::cut(&query, node.read(&query, None, end));
            pages.insert(query.tail.map_or(pages.len(), |_| 0), text(&lines));
            match (next_ns, query.tail) {
                (Some(next_ns), Some(_)) => query.range.until_ns = next_ns,
                (Some(next_ns), None) => query.range.since_ns = next_ns,
                (None, _) => break,
            }
        }
        assert_eq!(pages.len(), 3);
        assert_eq!(pages.concat(), written);
    }
}

#[test]
fn a_new_size_or_age_applies_to_stored_lines() {
    let mut node = Node::new();
    for service in ["a", "b", "c"] {
        node.write(service, &format!("{service}\n"));
    }
    node.snapshot();
    let age = Duration::from_nanos(HOUR_NS);
    let limit = |service, bytes| {
        (
            stream_name("shop", service, false),
            LogRetention { bytes, age },
        )
    };
    node.writers.configure(
        vec![limit("a", 0), limit("b", 1 << 20)],
        &mut node.disk.store,
    );
    assert_eq!(node.query(&LogQuery::default()).lines().count(), 2);
    node.disk.advance(Duration::from_nanos(2 * HOUR_NS));
    assert_eq!(node.query(&LogQuery::default()), "c\n");
}

#[test]
fn a_line_is_durable_soon_beside_a_flood() {
    let mut node = Node::new();
    let flood = format!("{:4095}\n", "flood").repeat(8);
    for tick in 0..250 {
        node.write("loud", &flood);
        if tick == 50 {
            node.write("web", "last words\n");
        }
    }
    node.disk.cut_power();
    node.writers = LogWriters::new(2, 1 << 20);
    let mut query = LogQuery::default();
    query.source.service = Some("web".into());
    assert_eq!(node.query(&query), "last words\n");
}

#[test]
fn a_service_that_outruns_the_store_is_named() {
    let mut node = Node::new();
    node.write("web", "a line\n");
    assert_eq!(node.writers.last_flood(), None);
    node.write("loud", &format!("{:4095}\n", "flood").repeat(1024));
    let flooding = node.writers.last_flood().map(|(service, _)| service);
    assert_eq!(flooding, Some("loud"));
}

fn search(bytes: usize) {
    let mut node = Node::new();
    node.write("web", "a Nee");
    node.write("web", "DLE\n");
    let hay = format!("{:127}\n", "hay").repeat(128);
    (0..bytes / hay.len()).for_each(|_| node.write("web", &hay));
    let mut query = tail(1);
    assert_eq!(node.query(&query).trim(), "hay");
    assert!(node.searched_bytes < POLL_BYTES);
    query.text = "neeDle".into();
    assert_eq!(node.query(&query), "a NeeDLE\n");
    assert!(node.searched_bytes > bytes as u64);
}

#[test]
fn a_search_takes_little_of_each_tick_and_a_tail_reads_only_the_end() {
    search(2 << 20);
}

#[test]
#[ignore = "it writes 1 GiB"]
fn searching_a_gibibyte_stalls_no_tick() {
    search(1 << 30);
}
