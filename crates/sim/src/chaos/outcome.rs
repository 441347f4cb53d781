//! The result of a run: its findings, figures and trace.

use rayos_base::time::{Duration, Instant};
use std::collections::BTreeMap;
use std::fmt;

#[derive(Default)]
pub struct Outcome {
    /// The events that each workload has counted.
    pub counts: BTreeMap<&'static str, BTreeMap<&'static str, u64>>,
    pub trace: String,
    /// The number of members when the cluster was formed.
    pub(super) nodes: usize,
    pub(super) phases: Vec<PhaseTime>,
    /// The kinds of faults and admin actions, and whether each was enabled.
    pub(super) kinds: BTreeMap<&'static str, bool>,
    /// Each member's use of heap and pool, before and after the load.
    pub(super) levels: Vec<String>,
    /// The first finding of each check, oldest first.
    pub(super) findings: Vec<Finding>,
    /// The nodes' reports after each phase that had a new finding.
    pub(super) reports: String,
}

pub(super) struct PhaseTime {
    pub name: &'static str,
    pub simulated: Duration,
    pub host: std::time::Duration,
}

pub(super) struct Finding {
    at: Instant,
    check: String,
    text: String,
    count: u64,
}

impl Outcome {
    pub fn has_passed(&self) -> bool {
        self.findings.is_empty()
    }

    pub(super) fn add_finding(&mut self, at: Instant, check: String, text: String) {
        match self.findings.iter_mut().find(|it| it.check == check) {
            Some(first) => first.count += 1,
            None => self.findings.push(Finding {
                at,
                check,
                text,
                count: 1,
            }),
        }
    }
}

impl fmt::Display for Outcome {
    /// Writes a summary line, and then the findings.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verdict = if self.has_passed() { "ok" } else { "FAILED" };
        write!(
            f,
            "{verdict}; {} nodes; simulated/host seconds:",
            self.nodes
        )?;

        for phase in &self.phases {
            let simulated = phase.simulated.as_millis() / 1000;
            write!(
                f,
                " {} {simulated}/{:.1}",
                phase.name,
                phase.host.as_secs_f64()
            )?;
        }

        for (workload, counts) in &self.counts {
            let counts = Vec::from_iter(
                counts
                    .iter()
                    .map(|(event, count)| format!("{event} {count}")),
            );
            write!(f, "; {workload}: {}", counts.join(", "))?;
        }
        for level in &self.levels {
            write!(f, "; {level}")?;
        }

        for Finding {
            at,
            check,
            text,
            count,
        } in &self.findings
        {
            write!(f, "\n  [{check}] {count}x, first at {at}: {text}")?;
        }
        Ok(())
    }
}
