//! The rules of a home, and the checks of those that ask the cluster: 3, 4 and 5.

use super::history::RunState;
use super::project::{Project, Service};
use super::{Home, Intent, NAS_PATH};
use crate::chaos::{Sim, rows};
use rayos_base::time::{Duration, Instant};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fmt::Display;

/// A container that is resumed may wait two minutes for its database, and as long again for its shared path.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(300);
/// The time within which `status` must notice a container that does nothing. The init probes a share once a minute.
const NOTICE_WITHIN: Duration = Duration::from_secs(90);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// An event is on the other nodes within this time.
const EVENT_DELAY: Duration = Duration::from_secs(3);
/// The kinds of events that explain why all containers of a node, or of the cluster, have started again.
const NODE_CAUSES: [&str; 3] = ["node-lost", "node-booted", "node-removed"];

#[derive(Clone, Copy)]
pub(super) enum Rule {
    NoRecordIsLost,
    NothingHasTwoUsers,
    EverythingRuns,
    RestartsHaveCauses,
    StatusIsTrue,
    NoBystanderIsKilled,
    RehearsalsChangeNothing,
}

impl Rule {
    pub fn fail(self, sim: &Sim, text: impl Display) {
        let name = match self {
            Self::NoRecordIsLost => "no record is lost",
            Self::NothingHasTwoUsers => "nothing has two users",
            Self::EverythingRuns => "everything runs",
            Self::RestartsHaveCauses => "restarts have causes",
            Self::StatusIsTrue => "status is true",
            Self::NoBystanderIsKilled => "no bystander is killed",
            Self::RehearsalsChangeNothing => "rehearsals change nothing",
        };
        sim.fail(name, text);
    }
}

impl Home {
    pub(super) async fn settle(&self, sim: &Sim) {
        let start = sim.now();
        let mut failure = (Rule::EverythingRuns, String::new());
        let attempt = async || {
            let result = self.check_settled(sim, start).await;
            result
                .map_err(|it| failure = it)
                .map_err(|()| String::new())
        };
        if sim.retry(SETTLE_TIMEOUT, attempt).await.is_err() {
            let (rule, text) = failure;
            rule.fail(sim, format_args!("after {SETTLE_TIMEOUT}: {text}"));
        }
    }

    async fn check_settled(&self, sim: &Sim, since: Instant) -> Result<(), (Rule, String)> {
        let not_running = |text| (Rule::EverythingRuns, text);
        self.check_runs(since).map_err(not_running)?;
        let projects = self.projects.borrow().clone();
        for (project, _) in projects.iter().filter(|it| it.1 == Intent::Up) {
            for service in &project.services {
                check_answer(sim, project, service)
                    .await
                    .map_err(not_running)?;
            }
        }

        let whole = sim.is_whole().await;
        whole.map_err(|text| (Rule::StatusIsTrue, text))?;
        self.check_runs(since).map_err(not_running)
    }

    /// Checks that exactly the containers that should run have done something after `since`.
    fn check_runs(&self, since: Instant) -> Result<(), String> {
        let history = self.history.borrow();
        for (project, intent) in self.projects.borrow().iter() {
            for service in &project.services {
                let run = history.latest_run(&service.name);
                let is_running = run
                    .is_some_and(|it| it.state == RunState::Running && it.synced_at > Some(since));
                if *intent == Intent::Changing || is_running != (*intent == Intent::Up) {
                    let last = run.map(|it| (it.state, it.machine, it.active_at.to_string()));
                    return Err(format!(
                        "{} should be {intent:?}; its last run is {last:?}",
                        service.name
                    ));
                }
            }
        }
        Ok(())
    }

    /// Compares `status` with the truth, whenever a container that should run has synced nothing for `NOTICE_WITHIN`.
    pub(super) async fn watch_status(&self, sim: &Sim) {
        let mut working_at = BTreeMap::new();
        loop {
            sim.sleep(SAMPLE_INTERVAL).await;
            let Some(stalled) = self.find_stalled(sim, &mut working_at) else {
                continue;
            };
            let is_ok = sim.is_status_ok(sim.any_member()).await;
            sim.count("status compared");
            if is_ok == Ok(true)
                && self.find_stalled(sim, &mut working_at).as_ref() == Some(&stalled)
            {
                let text =
                    format!("status is ok, but {stalled} has done nothing for {NOTICE_WITHIN}");
                Rule::StatusIsTrue.fail(sim, text);
            }
        }
    }

    /// `working_at` has the last time at which each container worked, or did not have to.
    fn find_stalled(
        &self,
        sim: &Sim,
        working_at: &mut BTreeMap<String, Instant>,
    ) -> Option<String> {
        let history = self.history.borrow();
        let mut stalled = None;
        for (project, intent) in self.projects.borrow().iter() {
            for service in &project.services {
                let at = working_at.entry(service.name.clone()).or_insert(sim.now());
                let run = history.latest_run(&service.name);
                *at = match (intent, run) {
                    // It is starting, or has only just begun to wait.
                    (Intent::Up, Some(run)) if run.state == RunState::Running => {
                        run.synced_at.unwrap_or(run.active_at).max(*at)
                    }
                    (Intent::Up, _) => *at,
                    _ => sim.now(),
                };
                if sim.now().since(*at) > NOTICE_WITHIN {
                    stalled = Some(service.name.clone());
                }
            }
        }
        stalled
    }

    fn uses_nas(&self, container: &str) -> bool {
        let projects = self.projects.borrow();
        let mut services = projects.iter().flat_map(|it| &it.0.services);
        services.any(|it| it.name == container && it.shared_path == NAS_PATH)
    }

    pub(super) async fn check_timeline(&self, sim: &Sim) {
        sim.sleep(EVENT_DELAY).await;
        let restarts = std::mem::take(&mut self.history.borrow_mut().episode.restarts);
        let report = match sim
            .json(sim.any_member(), "cluster timeline --count 400")
            .await
        {
            Ok(report) => report,
            Err(failure) => return Rule::RestartsHaveCauses.fail(sim, failure),
        };

        let mut events = rows(&report, "events");
        let seen = &mut self.history.borrow_mut().seen_events;
        events.retain(|it| seen.insert(it.to_string()));
        for event in &events {
            sim.trace(format_args!("TIMELINE {} {}", event["kind"], event["text"]));
        }
        for (name, machine) in restarts {
            let node = format!("node {}", sim.node_id(machine));
            let uses_nas = self.uses_nas(&name);
            if !events.iter().any(|it| is_cause(it, &name, &node, uses_nas)) {
                let text = format!("{name} has started again, but no event names it or its {node}");
                Rule::RestartsHaveCauses.fail(sim, text);
            }
        }
    }
}

/// Whether the event can be why the container, which was on that node, has started again.
fn is_cause(event: &Value, container: &str, node: &str, uses_nas: bool) -> bool {
    let kind = event["kind"].as_str().unwrap_or_default();
    let text = event["text"].as_str().unwrap_or_default();
    let names = |name: &str| text.contains(name);
    match kind {
        "paused" | "resumed" | "alert-fired" | "alert-resolved" => false,
        "restore-done" => true,
        "configured" if uses_nas && names(NAS_PATH) => true,
        _ if NODE_CAUSES.contains(&kind) => names(node),
        _ => names(container),
    }
}

async fn check_answer(sim: &Sim, project: &Project, service: &Service) -> Result<(), String> {
    let mut stream = sim
        .connect(*service.address.ip(), service.address.port())
        .await?;
    stream.write(b"\n").await?;
    let answer = stream.read(ANSWER_TIMEOUT).await?;

    let answer = String::from_utf8_lossy(&answer);
    let expected = project.answer_of(service);
    if answer.trim_end() != expected {
        return Err(format!(
            "{} answers {answer:?} in place of {expected}",
            service.address
        ));
    }
    Ok(())
}
