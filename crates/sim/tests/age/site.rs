//! Test rig: a cluster with a service that counts its visits in the store.

use super::SECOND;
use crate::api::lab::Lab;
use rayos_base::measurement::Value;
use rayos_base::time::Duration;
use rayos_sim::{Settings, programs};

const TIMEOUT: Duration = Duration::from_secs(120);

pub struct Site {
    pub lab: Lab,
    pub visits: usize,
}

impl Site {
    pub fn new(nodes: usize) -> Self {
        let key = "a-cluster-key-0123456789abcdef0123";
        let line = |node| format!("node={node} founders={nodes} cluster-key={key}");
        let lines = Vec::from_iter((1..=nodes).map(line));
        let lines = Vec::from_iter(lines.iter().map(String::as_str));
        let mut lab = Lab::boot_with(&lines, |it| Settings {
            memory_bytes: 256 << 20,
            ..it
        });
        let program = programs::compile("guestbook").unwrap();
        lab.world.put_file(0, "app.wasm", &program).unwrap();
        lab.world.put_file(0, "motto", b"carpe diem").unwrap();
        lab.run("containers secrets create motto motto");
        lab.run("schedule run app.wasm --handler cgi --expose 80 --key-prefix guestbook: --secret motto");
        let mut site = Self { lab, visits: 0 };
        site.visit();
        site
    }

    /// Repeats a command until its output contains `words`, with any white space between them.
    #[track_caller]
    pub fn wait_for(&mut self, node: usize, line: &str, words: &str) {
        let world = &mut self.lab.world;
        let deadline = world.now() + TIMEOUT;
        loop {
            let text = world.exec(node, line).text;
            if squeeze(&text).contains(words) {
                return;
            }
            assert!(world.now() < deadline, "{line}: no {words:?} in {text}");
            world.run_for(SECOND);
        }
    }

    /// Checks that the service answers, has its secret, and has lost no visit.
    #[track_caller]
    pub fn visit(&mut self) {
        self.visits += 1;
        let page = format!("visits {} carpe diem", self.visits);
        self.wait_for(0, "net fetch http://app.mesh:8000/", &page);
    }

    #[track_caller]
    pub fn assert_healthy(&mut self) {
        for node in 0..self.lab.world.node_count() {
            self.wait_for(node, "status", "health ok");
            self.lab.world.exec_ok(node, "audit verify");
        }
    }

    /// The heap that all nodes use.
    pub fn heap_bytes(&mut self) -> u64 {
        let world = &mut self.lab.world;
        let nodes = 0..world.node_count();
        nodes
            .map(|node| world.machine(node).heap.used_bytes() as u64)
            .sum()
    }

    /// The space that all nodes use.
    pub fn pool_bytes(&mut self) -> u64 {
        let mut total = 0;
        for node in 0..self.lab.world.node_count() {
            let cx = self.lab.world.kernel(node).cx();
            cx.visit_measurements(&mut |measured| {
                if measured.name == "pool_used_bytes"
                    && let Value::Gauge(bytes) = measured.value
                {
                    total += bytes;
                }
            });
        }
        assert_ne!(total, 0);
        total
    }
}

/// Replaces each run of white space by one blank.
pub fn squeeze(text: &str) -> String {
    Vec::from_iter(text.split_whitespace()).join(" ")
}
