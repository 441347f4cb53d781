//! Derives events from a change of the configuration.
//!
//! Invariant: the texts name resources and their keys. Of the values, they quote only images, nodes and counts of replicas.

use crate::{EventKind, TimelineEvent};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_config::{PendingRevision, ResourceChange, Schema, Visibility};
use serde_json::Value;

/// The keys of a service that say how many replicas run, and not what they run.
const SCALE_KEYS: [&str; 4] = ["replicas", "stopped", "numbers", "container"];

/// Returns an event for each service, and one for all other resources of a project.
pub fn revision_events(revision: &PendingRevision, schemas: &[Schema]) -> Vec<TimelineEvent> {
    let command = &revision.info.command;
    let user = Some(&revision.info.author).filter(|it| *it != "kernel");

    let mut events = Vec::<TimelineEvent>::new();
    for change in &revision.changes {
        let [old, new] = match change.key.visibility(schemas) {
            Visibility::Public => [change.old.as_deref(), change.new.as_deref()].map(parse),
            Visibility::Secret if user.is_some() => [Value::Null, Value::Null],
            Visibility::Secret | Visibility::Internal => continue,
        };
        let resource = if new.is_null() { &old } else { &new };
        // The kernel tidies up after each run of a retained container.
        if user.is_none() && resource["container"].is_object() {
            continue;
        }

        let mut event = if change.key.kind == "service" {
            service_event(&change.key.name, &old, &new, command)
        } else if let Some(event) = drain_event(&old, &new) {
            event
        } else {
            resource_event(change)
        };
        event.project = project_of(resource);

        let is_sibling =
            |it: &&mut TimelineEvent| it.kind == event.kind && it.project == event.project;
        if event.kind == EventKind::Configured
            && let Some(first) = events.iter_mut().find(is_sibling)
        {
            first.text += &format!(", {}", event.text);
        } else {
            event.user = user.cloned();
            events.push(event);
        }
    }

    for event in &mut events {
        event.text += &format!(" ({command})");
    }
    events
}

fn parse(json: Option<&str>) -> Value {
    serde_json::from_str(json.unwrap_or("null")).unwrap_or_default()
}

fn project_of(resource: &Value) -> Option<String> {
    match &resource["project"] {
        Value::String(name) => Some(name.to_ascii_lowercase()),
        Value::Number(name) => Some(name.to_string()),
        _ => None,
    }
}

/// Describes a change of the scheduler's settings that drains or undrains a node.
fn drain_event(old: &Value, new: &Value) -> Option<TimelineEvent> {
    let [before, after] =
        [old, new].map(|it| it["drained"].as_array().cloned().unwrap_or_default());
    let (verb, node) = match after.iter().find(|it| !before.contains(it)) {
        Some(node) => ("drained", node),
        None => ("undrained", before.iter().find(|it| !after.contains(it))?),
    };
    let node = node.as_u64()?.try_into().ok()?;
    Some(TimelineEvent::of_node(
        EventKind::Configured,
        node,
        format!("{verb} node {node}"),
    ))
}

fn resource_event(change: &ResourceChange) -> TimelineEvent {
    let verb = match (&change.old, &change.new) {
        // A resource without a name is absent while it has its defaults.
        _ if change.key.name.is_empty() => "changed",
        (None, _) => "created",
        (_, None) => "deleted",
        _ => "changed",
    };
    let key = change.key.to_string();
    TimelineEvent::new(EventKind::Configured, &key, format!("{verb} {key}"))
}

fn service_event(name: &str, old: &Value, new: &Value, command: &str) -> TimelineEvent {
    let [before, after] = [old, new].map(|it| it["replicas"].as_u64().unwrap_or(1));
    let without_image = if new["cron"]["exec"].is_null() {
        "a virtual machine"
    } else {
        "a command"
    };
    let pinned = new["image"].as_str().unwrap_or(without_image);
    let image = pinned.split('@').next().unwrap_or_default();
    let keys = changed_keys(old, new).join(", ");
    let is_new_run = old["container"]["run"] != new["container"]["run"];

    let (kind, text) = if old.is_null() {
        (EventKind::Deployed, format!("deployed {image} as {name}"))
    } else if new.is_null() {
        (EventKind::Deleted, format!("deleted {name}"))
    } else if command.ends_with("rollback") {
        (
            EventKind::RolledBack,
            format!("rolled back {name} to {image}"),
        )
    } else if command.ends_with("restart") && after > 0 {
        (EventKind::Restarted, format!("restarted {name}"))
    } else if command == "cron pause" {
        (EventKind::Stopped, format!("paused {name}"))
    } else if command == "cron resume" {
        (EventKind::Started, format!("resumed {name}"))
    } else if old["image"] != new["image"] {
        (EventKind::Updated, format!("updated {name} to {image}"))
    } else if !keys.is_empty() {
        (EventKind::Updated, format!("changed {keys} of {name}"))
    } else if after == 0 && before > 0 {
        (EventKind::Stopped, format!("stopped {name}"))
    } else if after > 0 && (before == 0 || is_new_run) {
        (EventKind::Started, format!("started {name}"))
    } else if after != before {
        (
            EventKind::Scaled,
            format!("scaled {name} from {before} to {after}"),
        )
    } else {
        (EventKind::Updated, format!("updated {name}"))
    };
    TimelineEvent::new(kind, name, text)
}

/// Returns the keys of a service that differ. Those in a group, such as `resources.memory`, come without the group's
/// name, so they read like the options of the shell.
fn changed_keys<'a>(old: &'a Value, new: &'a Value) -> Vec<&'a str> {
    let mut keys = Vec::new();
    for key in differing_keys(old, new) {
        if SCALE_KEYS.contains(&key) {
            continue;
        }
        let is_group = key != "cron" && (old[key].is_object() || new[key].is_object());
        if is_group {
            keys.extend(differing_keys(&old[key], &new[key]));
        } else {
            keys.push(key);
        }
    }
    keys
}

fn differing_keys<'a>(old: &'a Value, new: &'a Value) -> Vec<&'a str> {
    let objects = [old, new].into_iter().filter_map(Value::as_object);
    let mut keys = Vec::new();
    for (key, _) in objects.flatten() {
        let key = key.as_str();
        if old[key] != new[key] && !keys.contains(&key) {
            keys.push(key);
        }
    }
    keys
}
