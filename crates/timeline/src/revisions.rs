//! Derives events from a change of the configuration.
//!
//! Invariant: the texts name resources and their keys. Of the values, they quote only images, nodes and counts of replicas.
//!
//! Compose replaces a container in several revisions, during which the old and the new container both exist, and one of
//! the two has a *temporary name*. Each is then the other's *twin*. The timeline shows the replacement as one update.

use crate::{EventKind, TimelineEvent};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_config::{PendingRevision, ResourceChange, Schema, Visibility};
use serde_json::Value;

/// The keys of a service that say how many replicas run, and not what they run.
const SCALE_KEYS: [&str; 4] = ["replicas", "stopped", "numbers", "container"];

/// A temporary name starts with this many digits of a container's ID.
const TEMPORARY_ID_DIGITS: usize = 12;

/// What a revision does not tell about a container of Compose.
pub struct ContainerIdentity {
    /// The name that the container's service would have without a temporary name or a twin.
    pub subject: String,
    pub twin_created_unix_ns: Option<u64>,
}

/// Identifies a container by its service, its project and its `lasting_name`.
type Identify<'a> = dyn Fn(&str, Option<&str>, &str) -> ContainerIdentity + 'a;

/// Returns an event for each service, and one for all other resources of a project.
pub fn revision_events(
    revision: &PendingRevision,
    schemas: &[Schema],
    identify: &Identify<'_>,
) -> Vec<TimelineEvent> {
    if is_temporary_rename(revision) {
        return Vec::new();
    }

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

        let is_compose = resource["container"]["labels"]["com.docker.compose.service"].is_string();
        let mut event = if is_compose {
            let project = project_of(resource);
            let identity = identify(
                &change.key.name,
                project.as_deref(),
                container_name(resource),
            );
            let Some(event) = compose_event(&identity, &old, &new, command) else {
                continue;
            };
            event
        } else if change.key.kind == "service" {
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

/// Returns Docker's name of a container without the prefix of a temporary name: `ID_`, or `ID_old_`.
pub fn lasting_name(name: &str) -> &str {
    let is_id =
        |it: &str| it.len() == TEMPORARY_ID_DIGITS && it.bytes().all(|it| it.is_ascii_hexdigit());
    match name.split_once('_') {
        Some((id, rest)) if is_id(id) => rest.trim_prefix("old_"),
        _ => name,
    }
}

fn container_name(service: &Value) -> &str {
    lasting_name(service["container"]["name"].as_str().unwrap_or_default())
}

/// Whether the revision gives a container a temporary name, or takes it away. A rename changes one service, or replaces
/// it with another.
fn is_temporary_rename(revision: &PendingRevision) -> bool {
    let services = revision
        .changes
        .iter()
        .filter(|it| it.key.kind == "service");
    let versions = services.flat_map(|it| [it.old.as_deref(), it.new.as_deref()]);
    let versions = Vec::from_iter(versions.filter(Option::is_some).take(3).map(parse));
    let [first, second] = &versions[..] else {
        return false;
    };

    first["container"]["id"] == second["container"]["id"]
        && first["container"]["name"] != second["container"]["name"]
        && container_name(first) == container_name(second)
}

/// Describes a change of a container of Compose. Returns `None` for a step of a replacement that is already recorded.
fn compose_event(
    identity: &ContainerIdentity,
    old: &Value,
    new: &Value,
    command: &str,
) -> Option<TimelineEvent> {
    let name = &identity.subject;
    let Some(twin_created_unix_ns) = identity.twin_created_unix_ns else {
        return Some(service_event(name, old, new, command));
    };

    if old.is_null() {
        let text = format!("updated {name} to {}", image_of(new));
        return Some(TimelineEvent::new(EventKind::Updated, name, text));
    }
    if new.is_null() {
        let is_newer = old["container"]["created-unix-ns"].as_u64()? > twin_created_unix_ns;
        let text = format!("rolled back {name}");
        return is_newer.then(|| TimelineEvent::new(EventKind::RolledBack, name, text));
    }
    let is_stopped = new["replicas"].as_u64() == Some(0);
    (!is_stopped).then(|| service_event(name, old, new, command))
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

fn image_of(service: &Value) -> &str {
    let without_image = if service["cron"]["exec"].is_null() {
        "a virtual machine"
    } else {
        "a command"
    };
    let pinned = service["image"].as_str().unwrap_or(without_image);
    pinned.split('@').next().unwrap_or_default()
}

fn service_event(name: &str, old: &Value, new: &Value, command: &str) -> TimelineEvent {
    let [before, after] = [old, new].map(|it| it["replicas"].as_u64().unwrap_or(1));
    let image = image_of(new);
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
