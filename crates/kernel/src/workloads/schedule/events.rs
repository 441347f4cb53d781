//! What has happened to containers, images, volumes and networks.
//!
//! These are the events of `docker events`. Each node derives them from changes of the replicated state, and stamps
//! each event with the time at which it saw the change. A container's status changes when the container's node writes a
//! new report.
//!
//! Limits: the kept events take at most 1/`HEAP_DIVISOR` of the heap, and at most `BYTES_MAX`.

use super::view::{ContainerKind, ContainerView};
use super::{Lookup, Scheduler};
use crate::subsystem::KernelContext;
use crate::workloads::containers::ImageResource;
use crate::workloads::containers::images::has_name;
use crate::workloads::containers::images::image_name::NameParts;
use crate::workloads::containers::service::record::{Labels, label_bytes};
use crate::workloads::networking::networks::NetworkView;
use alloc::collections::VecDeque;
use alloc::rc::Rc;
use alloc::string::{String, ToString};
use rayos_config::Configuration;
use rayos_planner::run::{Health, RunState, RunStatus};
use serde_json::Value;

const HEAP_DIVISOR: usize = 128;
const BYTES_MAX: usize = 2 << 20;
/// If a container has started several times between two reports, only this many of the last starts get events.
const MISSED_STARTS_MAX: u32 = 4;

#[derive(Clone, Default)]
pub(crate) struct Event {
    pub unix_ns: u64,
    /// `container`, `image`, `volume` or `network`.
    pub kind: &'static str,
    pub action: &'static str,
    pub id: String,
    pub name: String,
    pub project: Option<String>,
    /// The image's name, if the event is about a container.
    pub image: Option<String>,
    pub labels: Rc<Labels>,
    /// How a container has ended, for `die` and `destroy`.
    pub status: Option<RunStatus>,
}

impl Event {
    fn size_bytes(&self) -> usize {
        let texts = [&self.id, &self.name].into_iter().chain(&self.image);
        size_of::<Self>() + texts.map(String::len).sum::<usize>() + label_bytes(&self.labels)
    }
}

#[derive(Default)]
pub(crate) struct EventLog {
    ring: VecDeque<Event>,
    bytes: usize,
    bytes_max: Option<usize>,
    /// The sequence number of the oldest event in `ring`.
    first: u64,
    config: Option<Configuration>,
}

impl EventLog {
    pub(crate) fn of(cx: &KernelContext) -> &Self {
        &cx.get::<Scheduler>().inventory.events
    }

    /// The sequence numbers of the events that are still kept.
    pub(crate) fn numbers(&self) -> core::ops::Range<u64> {
        self.first..self.first + self.ring.len() as u64
    }

    pub(crate) fn get(&self, number: u64) -> Option<&Event> {
        self.ring.get(number.checked_sub(self.first)? as usize)
    }

    pub(crate) fn final_status(&self, id: &str) -> Option<&RunStatus> {
        self.ring.iter().rfind(|it| it.id == id)?.status.as_ref()
    }

    pub(super) fn on_reconfigured(&mut self, cx: &KernelContext) {
        let config = cx.config.current();
        let Some(old) = self.config.replace(config.clone()) else {
            return;
        };
        for change in old.changes_to(config) {
            let kind = match change.key.kind.as_str() {
                "image" => {
                    self.on_image(&old, &change.key.name, cx);
                    continue;
                }
                "volume" => "volume",
                "container-network" => "network",
                _ => continue,
            };

            let (action, json) = match (change.old, change.new) {
                (None, Some(json)) => ("create", json),
                (Some(json), None) => ("destroy", json),
                _ => continue,
            };

            let resource: Value = serde_json::from_str(&json).unwrap_or_default();
            let name = resource["name"].as_str().unwrap_or(&change.key.name);
            let event = Event {
                kind,
                action,
                id: match kind {
                    "network" => NetworkView::named(&change.key.name).id(),
                    _ => name.into(),
                },
                name: name.into(),
                project: resource["project"].as_str().map(String::from),
                ..Event::default()
            };
            self.push(event, cx);
        }
    }

    fn on_image(&mut self, before: &Configuration, name: &str, cx: &KernelContext) {
        let after = cx.config.current();
        let action = match [before, after].map(|it| it.get::<ImageResource>(name)) {
            [Some(old), Some(new)] if old.sha256 == new.sha256 => return,
            [_, Some(new)] if has_name(before, &new) => "tag",
            [_, Some(new)] if new.manifest.is_some() => "pull",
            [_, Some(_)] => "load",
            [Some(old), None] if has_name(after, &old) => "untag",
            [Some(_), None] => "delete",
            [None, None] => return,
        };
        let namespace = NameParts::parse(name).and_then(|it| it.namespace);
        let event = Event {
            kind: "image",
            action,
            id: name.into(),
            name: name.into(),
            project: namespace.map(String::from),
            ..Event::default()
        };
        self.push(event, cx);
    }

    pub(super) fn on_container(
        &mut self,
        old: Option<&ContainerView>,
        new: &ContainerView,
        cx: &KernelContext,
    ) {
        let Some(old) = old else {
            self.add("create", new, cx);
            return self.on_status(&RunStatus::default(), new, cx);
        };
        if old.name != new.name {
            self.add("rename", new, cx);
        }

        let is_same_run =
            old.status.state.has_process() && new.status.exits() == old.status.exits();
        let is_restarted = old.status.state.has_process() && new.request != old.request;
        if is_restarted || (is_same_run && old.is_enabled && !new.is_enabled) {
            self.add("kill", new, cx);
        }

        let is_replaced = new.kind != ContainerKind::Retained
            && (new.replica_id != old.replica_id || new.status.starts < old.status.starts);
        if is_replaced {
            if old.status.state.has_process() {
                self.add("die", old, cx);
            }
            self.on_status(&RunStatus::default(), new, cx);
        } else {
            self.on_status(&old.status, new, cx);
        }

        if old.status.state.is_alive() && !new.status.state.is_alive() && !old.is_enabled {
            self.add("stop", new, cx);
        }
        if is_restarted {
            self.add("restart", new, cx);
        }
    }

    pub(super) fn on_removed(
        &mut self,
        old: &ContainerView,
        mut last: ContainerView,
        cx: &KernelContext,
    ) {
        last.status.state = RunState::Exited;
        self.on_status(&old.status, &last, cx);
        self.add("destroy", &last, cx);
    }

    /// Adds the events for a change of a container's status. It compares the counts of starts and exits, so it also
    /// notices a container that has started and ended between two reports.
    fn on_status(&mut self, old: &RunStatus, view: &ContainerView, cx: &KernelContext) {
        let new = &view.status;
        if new.is_oom_killed && !old.is_oom_killed {
            self.add("oom", view, cx);
        }

        let first = old
            .exits()
            .max(new.starts.saturating_sub(MISSED_STARTS_MAX));
        for index in first..new.starts {
            if index >= old.starts {
                self.add("start", view, cx);
            }
            if index < new.exits() {
                self.add("die", view, cx);
            }
        }

        match (old.state, new.state) {
            (RunState::Paused, RunState::Running) => self.add("unpause", view, cx),
            (RunState::Paused, _) => {}
            (_, RunState::Paused) => self.add("pause", view, cx),
            _ => {}
        }

        match new.health {
            _ if new.health == old.health => {}
            Some(Health::Healthy) => self.add("health_status: healthy", view, cx),
            Some(Health::Unhealthy) => self.add("health_status: unhealthy", view, cx),
            _ => {}
        }
    }

    fn add(&mut self, action: &'static str, view: &ContainerView, cx: &KernelContext) {
        let event = Event {
            unix_ns: 0,
            kind: "container",
            action,
            id: view.id.clone(),
            name: view.name.to_string(),
            project: view.project.clone(),
            image: Some(view.settings.image.clone()),
            labels: view.labels.clone(),
            status: matches!(action, "die" | "destroy").then(|| view.status.clone()),
        };
        self.push(event, cx);
    }

    fn push(&mut self, mut event: Event, cx: &KernelContext) {
        event.unix_ns = cx.unix_ns();
        self.bytes += event.size_bytes();
        let bytes_max = *self
            .bytes_max
            .get_or_insert_with(|| BYTES_MAX.min(cx.memory().heap_bytes as usize / HEAP_DIVISOR));
        while self.bytes > bytes_max
            && let Some(oldest) = self.ring.pop_front()
        {
            self.bytes -= oldest.size_bytes();
            self.first += 1;
        }
        self.ring.push_back(event);
    }
}
