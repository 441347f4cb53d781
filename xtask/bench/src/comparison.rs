//! Runs a benchmark: two systems take turns, and their medians are compared.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use xtask::table::Table;

use super::guest::Guest;
use super::host::Host;
use super::quantity::{RatioTarget, Unit};
use super::statistics::Samples;
use super::summary;

/// Failed runs allowed per contender before the benchmark is aborted.
const FAILURES_MAX: u32 = 3;

/// One measurement.
pub struct Sample {
    /// The measured value, in the unit of the comparison.
    pub value: f64,
    /// The exact command that was measured.
    pub command_line: String,
}

impl Sample {
    pub fn from_duration(time: Duration, command_line: String) -> Self {
        Sample {
            value: time.as_secs_f64(),
            command_line,
        }
    }
}

/// A system being measured.
pub struct Contender {
    pub name: String,
    pub measure: Box<dyn FnMut() -> anyhow::Result<Sample>>,
}

impl Contender {
    pub fn new(name: &str, measure: impl FnMut() -> anyhow::Result<Sample> + 'static) -> Self {
        Contender {
            name: name.to_string(),
            measure: Box::new(measure),
        }
    }

    /// Creates a contender whose guest is paused between measurements.
    pub fn from_guest<T: AsMut<Guest> + 'static>(
        name: &str,
        system: &Rc<RefCell<T>>,
        measure: impl Fn(&mut T) -> anyhow::Result<f64> + 'static,
    ) -> Self {
        let system = system.clone();
        Contender::new(name, move || {
            let system = &mut *system.borrow_mut();
            system.as_mut().resume()?;
            let value = measure(system);
            system.as_mut().pause()?;
            Ok(Sample {
                value: value?,
                command_line: system.as_mut().command_line().to_string(),
            })
        })
    }
}

/// Our system and a peer, doing the same work under the same conditions.
pub struct Comparison {
    pub conditions: String,
    pub ours: Contender,
    pub peer: Contender,
    pub unit: Unit,
    /// Target ratio of our result to the peer's.
    pub promise: RatioTarget,
}

pub struct Bench {
    pub name: &'static str,
    /// Notes on the method, printed with the results.
    pub notes: Vec<String>,
    pub comparisons: Vec<Comparison>,
}

impl Bench {
    /// Keeps the comparisons whose conditions contain one of `texts`, or all if there is no text.
    pub fn select(&mut self, texts: &[String]) -> anyhow::Result<()> {
        for text in texts {
            let mut loads = self.comparisons.iter().map(|it| &it.conditions);
            ensure!(
                loads.any(|it| it.contains(text)),
                "no load contains {text:?}"
            );
        }
        if !texts.is_empty() {
            let is_wanted = |load: &str| texts.iter().any(|text| load.contains(text));
            self.comparisons.retain(|it| is_wanted(&it.conditions));
        }
        Ok(())
    }

    /// Runs each contender `runs` times, interleaved so that host load affects all equally. With `system`, only the
    /// contenders of that name run.
    pub fn run(self, runs: u32, system: Option<&str>) -> anyhow::Result<Results> {
        let mut rows = Vec::new();
        let mut names = BTreeSet::new();
        for comparison in self.comparisons {
            let contenders = [comparison.ours, comparison.peer];
            names.extend(contenders.iter().map(|it| it.name.to_string()));
            let contenders = contenders.into_iter();
            let wanted = contenders.filter(|it| system.is_none_or(|name| it.name == name));
            let collected = Vec::from_iter(wanted.map(Collected::new));
            let outcome = Outcome {
                conditions: comparison.conditions,
                contenders: Vec::new(),
                unit: comparison.unit,
                promise: comparison.promise,
            };
            if !collected.is_empty() {
                rows.push((outcome, collected));
            }
        }
        ensure!(
            !rows.is_empty(),
            "no row has that system; choose one of {names:?}"
        );

        for run in 1..=runs {
            for (outcome, collected) in &mut rows {
                for collected in collected {
                    let name = &collected.contender.name;
                    eprintln!("run {run} of {runs}: {}, {name}", outcome.conditions);
                    collected.measure()?;
                }
            }
        }

        let mut outcomes = Vec::new();
        for (mut outcome, collected) in rows {
            for collected in collected {
                outcome.contenders.push(collected.finish()?);
            }
            outcomes.push(outcome);
        }
        Ok(Results {
            name: self.name,
            notes: self.notes,
            host: Host::inspect(),
            outcomes,
        })
    }
}

struct Collected {
    contender: Contender,
    values: Vec<f64>,
    failures: u32,
    command_line: String,
}

impl Collected {
    fn new(contender: Contender) -> Self {
        Collected {
            contender,
            values: Vec::new(),
            failures: 0,
            command_line: String::new(),
        }
    }

    fn measure(&mut self) -> anyhow::Result<()> {
        match (self.contender.measure)() {
            Ok(sample) => {
                self.values.push(sample.value);
                self.command_line = sample.command_line;
            }
            // Tolerate a few failed runs, so that an occasional hang does not abort the whole benchmark.
            Err(error) if self.failures < FAILURES_MAX => {
                eprintln!("{}: {error:#}; ignoring this run", self.contender.name);
                self.failures += 1;
            }
            Err(error) => return Err(error.context(self.contender.name.clone())),
        }
        Ok(())
    }

    fn finish(self) -> anyhow::Result<Measured> {
        let name = self.contender.name;
        let samples =
            Samples::new(self.values).with_context(|| format!("no measurement of {name}"))?;
        Ok(Measured {
            name,
            samples,
            failures: self.failures,
            command_line: self.command_line,
        })
    }
}

struct Measured {
    name: String,
    samples: Samples,
    failures: u32,
    command_line: String,
}

struct Outcome {
    conditions: String,
    /// Ours and the peer, unless only one system has run.
    contenders: Vec<Measured>,
    unit: Unit,
    promise: RatioTarget,
}

impl Outcome {
    fn ratio(&self) -> Option<f64> {
        let [ours, peer] = self.contenders.first_chunk()?;
        Some(ours.samples.median() / peer.samples.median())
    }

    fn as_json(&self) -> Value {
        let contender = |measured: &Measured| {
            let samples = &measured.samples;
            let number = |value: f64| self.unit.as_json(value);
            let key = |name: &str| format!("{name}{}", self.unit.key_suffix());
            let mut document = json!({
                "name": measured.name,
                "command_line": measured.command_line,
                "failed_runs": measured.failures,
            });
            document[key("median")] = number(samples.median());
            document[key("quartile_range")] = number(samples.interquartile_range());
            document[key("min")] = number(samples.min());
            document[key("max")] = number(samples.max());
            document[key("samples")] = samples
                .as_slice()
                .iter()
                .map(|value| number(*value))
                .collect();
            document
        };

        let mut document = json!({
            "conditions": self.conditions,
            "ratio": self.ratio(),
            "contenders": Vec::from_iter(self.contenders.iter().map(contender)),
        });
        if let Some((key, bound)) = self.promise.as_json() {
            document[key] = bound.into();
        }
        document
    }
}

pub struct Results {
    name: &'static str,
    notes: Vec<String>,
    host: Host,
    outcomes: Vec<Outcome>,
}

impl Results {
    pub fn record(&self, is_complete: bool) -> anyhow::Result<()> {
        let rows = self.outcomes.iter().filter_map(|it| {
            let [ours, peer] = it.contenders.first_chunk()?;
            let ratio = it.ratio()?;
            Some([
                it.conditions.clone(),
                ours.name.clone(),
                it.unit.format(ours.samples.median()),
                peer.name.clone(),
                it.unit.format(peer.samples.median()),
                format!("{ratio:.3}"),
                it.promise.verdict(ratio),
            ])
        });
        summary::record(self.name, &Vec::from_iter(rows), is_complete)
    }

    pub fn as_text(&self) -> String {
        let mut table = Table::new([
            "conditions",
            "system",
            "runs",
            "failed",
            "median",
            "quartile range",
            "min",
            "max",
            "ratio",
            "promised",
        ]);
        for outcome in &self.outcomes {
            let verdicts = match outcome.ratio() {
                Some(ratio) => [
                    (format!("{ratio:.3}"), outcome.promise.verdict(ratio)),
                    ("1".into(), String::new()),
                ],
                None => Default::default(),
            };
            for (measured, (ratio, verdict)) in outcome.contenders.iter().zip(verdicts) {
                let samples = &measured.samples;
                table.add_row([
                    outcome.conditions.clone(),
                    measured.name.clone(),
                    samples.as_slice().len().to_string(),
                    measured.failures.to_string(),
                    outcome.unit.format(samples.median()),
                    outcome.unit.format(samples.interquartile_range()),
                    outcome.unit.format(samples.min()),
                    outcome.unit.format(samples.max()),
                    ratio,
                    verdict,
                ]);
            }
        }

        let mut text = format!(
            "bench {} on {}\n\n{table}\n",
            self.name,
            self.host.as_text()
        );
        self.notes
            .iter()
            .for_each(|note| text.push_str(&format!("{note}\n")));

        text.push_str("\ncommand lines:\n");
        let mut seen: Vec<&str> = Vec::new();
        for outcome in &self.outcomes {
            for measured in &outcome.contenders {
                // Several comparisons may share one guest; print its command line once.
                if !seen.contains(&measured.command_line.as_str()) {
                    seen.push(&measured.command_line);
                    text.push_str(&format!(
                        "  {}, {}:\n    {}\n",
                        outcome.conditions, measured.name, measured.command_line
                    ));
                }
            }
        }
        text
    }

    pub fn as_json(&self) -> Value {
        let comparisons: Vec<Value> = self.outcomes.iter().map(Outcome::as_json).collect();
        json!({ "bench": self.name, "host": self.host.as_json(), "notes": self.notes, "comparisons": comparisons })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A contender that cycles through the given times and records each run.
    fn contender(name: &str, milliseconds: &[u64], turns: &Rc<RefCell<Vec<String>>>) -> Contender {
        let milliseconds = milliseconds.to_vec();
        let mut index = 0;
        let name = name.to_string();
        let turns = turns.clone();
        let noted = name.clone();
        let measure = move || {
            turns.borrow_mut().push(noted.clone());
            index += 1;
            let time = Duration::from_millis(milliseconds[(index - 1) % milliseconds.len()]);
            Ok(Sample::from_duration(time, format!("run {noted}")))
        };
        Contender::new(&name, measure)
    }

    fn bench(turns: &Rc<RefCell<Vec<String>>>) -> Bench {
        Bench {
            name: "test",
            notes: vec!["from start to end".to_string()],
            comparisons: vec![Comparison {
                conditions: "q35".to_string(),
                ours: contender("ours", &[10, 30, 20], turns),
                peer: contender("peer", &[100, 120, 80], turns),
                unit: Unit::Time,
                promise: RatioTarget::AtMost(0.25),
            }],
        }
    }

    #[test]
    fn contenders_take_turns() {
        let turns = Rc::default();
        bench(&turns).run(3, None).unwrap();
        assert_eq!(
            *turns.borrow(),
            ["ours", "peer", "ours", "peer", "ours", "peer"]
        );
    }

    #[test]
    fn one_system_can_run_alone_and_has_no_ratio() {
        let turns = Rc::default();
        let results = bench(&turns).run(2, Some("peer")).unwrap();
        assert_eq!(*turns.borrow(), ["peer", "peer"]);
        assert!(results.as_json()["comparisons"][0]["ratio"].is_null());
        assert!(!results.as_text().contains("at most"));
        assert!(bench(&turns).run(2, Some("other")).is_err());
    }

    #[test]
    fn a_run_that_fails_is_counted_and_not_measured() {
        let mut bench = bench(&Rc::default());
        let mut results = vec![Err(anyhow::anyhow!("it hangs"))];
        bench.comparisons[0].peer.measure = Box::new(move || match results.pop() {
            Some(failure) => failure,
            None => Ok(Sample::from_duration(
                Duration::from_millis(100),
                "run peer".to_string(),
            )),
        });
        let document = bench.run(3, None).unwrap().as_json();
        let peer = &document["comparisons"][0]["contenders"][1];
        assert_eq!(peer["failed_runs"], 1);
        assert_eq!(peer["samples_us"].as_array().map(Vec::len), Some(2));
    }

    #[test]
    fn a_contender_that_never_finishes_ends_the_benchmark() {
        let mut bench = bench(&Rc::default());
        bench.comparisons[0].peer.measure = Box::new(|| Err(anyhow::anyhow!("it hangs")));
        assert_eq!(
            format!("{:#}", bench.run(9, None).err().unwrap()),
            "peer: it hangs"
        );
    }

    #[test]
    fn the_ratio_is_that_of_the_medians() {
        let results = bench(&Rc::default()).run(3, None).unwrap();
        let document = results.as_json();
        let ratio = document["comparisons"][0]["ratio"].as_f64().unwrap();
        assert!((ratio - 0.2).abs() < 1e-9, "{ratio}");
        assert_eq!(
            document["comparisons"][0]["contenders"][0]["median_us"],
            20_000
        );
        let text = results.as_text();
        assert!(
            text.contains("at most 0.25 (met)") && text.contains("run peer"),
            "{text}"
        );
    }
}
