//! The filters and the column `Status` of the list of containers.

use crate::{ApiError, Filters};
use alloc::format;
use alloc::string::String;
use core::ops::RangeInclusive;
use rayos_base::failure::excerpt;
use serde_json::Value;

pub const LIST_FILTERS: &[&str] = &[
    "ancestor",
    "before",
    "exited",
    "expose",
    "health",
    "id",
    "is-task",
    "isolation",
    "label",
    "name",
    "network",
    "publish",
    "since",
    "status",
    "volume",
];
const STATES: &str = "created restarting running removing paused exited dead";

const MINUTE: u64 = 60;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;
const UNITS: [(&str, u64); 7] = [
    ("years", 365 * DAY),
    ("months", 30 * DAY),
    ("weeks", 7 * DAY),
    ("days", DAY),
    ("hours", HOUR),
    ("minutes", MINUTE),
    ("seconds", 1),
];

/// Fails on a value that no container could match.
pub fn check_filters(filters: &Filters) -> Result<(), ApiError> {
    filters.flag("is-task")?;
    for name in LIST_FILTERS {
        for value in filters.values(name) {
            let is_valid = match *name {
                "status" => STATES.split(' ').any(|it| it == value),
                "health" => matches!(value, "starting" | "healthy" | "unhealthy" | "none"),
                "exited" => value.parse::<i64>().is_ok(),
                "publish" | "expose" => port_range(value).is_some(),
                _ => true,
            };
            if !is_valid {
                return Err(ApiError::bad_request(format!(
                    "invalid filter '{name}={}'",
                    excerpt(value)
                )));
            }
        }
    }
    Ok(())
}

/// Applies the filters to an entry of the list, except `ancestor`, `before` and `since`, which need a lookup.
pub fn is_listed(filters: &Filters, entry: &Value, exit_code: i64, health: Option<&str>) -> bool {
    let name = text(&entry["Names"][0]);
    let has_name = filters.matches_pattern("name", name)
        || filters.matches_pattern("name", name.trim_start_matches('/'));
    let has_exited_with = |code: &str| entry["State"] == "exited" && code.parse() == Ok(exit_code);
    has_name
        && filters.matches("id", |id| text(&entry["Id"]).starts_with(id))
        && filters.matches_labels(|key| entry["Labels"][key].as_str())
        && filters.matches("status", |state| entry["State"] == state)
        && filters.matches("exited", has_exited_with)
        && filters.matches("health", |it| it == health.unwrap_or("none"))
        && filters.matches("volume", |it| has_volume(entry, it))
        && filters.matches("network", |it| has_network(entry, it))
        && filters.matches("publish", |it| has_port(entry, "PublicPort", it))
        && filters.matches("expose", |it| has_port(entry, "PrivatePort", it))
        && filters.matches("isolation", |it| it == "default")
        && filters.flag("is-task") != Ok(Some(true))
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn has_volume(entry: &Value, volume: &str) -> bool {
    let mut mounts = entry["Mounts"].as_array().into_iter().flatten();
    mounts.any(|it| it["Name"] == volume || it["Source"] == volume || it["Destination"] == volume)
}

fn has_network(entry: &Value, network: &str) -> bool {
    let networks = entry["NetworkSettings"]["Networks"].as_object();
    let mut endpoints = networks.into_iter().flatten();
    endpoints.any(|(name, it)| name == network || text(&it["NetworkID"]).starts_with(network))
}

fn has_port(entry: &Value, key: &str, filter: &str) -> bool {
    let Some((range, protocol)) = port_range(filter) else {
        return false;
    };
    let ports = entry["Ports"].as_array().into_iter().flatten();
    let of_protocol = ports.filter(|it| it["Type"] == protocol);
    of_protocol
        .filter_map(|it| it[key].as_u64())
        .any(|it| range.contains(&it))
}

/// Parses `PORT[-PORT][/PROTOCOL]`.
fn port_range(filter: &str) -> Option<(RangeInclusive<u64>, &str)> {
    let (ports, protocol) = filter.split_once('/').unwrap_or((filter, "tcp"));
    let (first, last) = ports.split_once('-').unwrap_or((ports, ports));
    Some((first.parse().ok()?..=last.parse().ok()?, protocol))
}

/// `seconds` have passed since the container started or ended, if the time is known.
pub fn status_text(
    state: &str,
    exit_code: i64,
    health: Option<&str>,
    seconds: Option<u64>,
) -> String {
    let span = seconds.map_or_else(|| "some time".into(), span_text);
    match (state, health) {
        ("running", None) => format!("Up {span}"),
        ("running", Some("starting")) => format!("Up {span} (health: starting)"),
        ("running", Some(health)) => format!("Up {span} ({health})"),
        ("paused", _) => format!("Up {span} (Paused)"),
        ("restarting", _) => format!("Restarting ({exit_code}) {span} ago"),
        ("created", _) => "Created".into(),
        _ => format!("Exited ({exit_code}) {span} ago"),
    }
}

fn span_text(seconds: u64) -> String {
    match UNITS.iter().find(|(_, unit)| seconds >= 2 * unit) {
        Some((name, unit)) => format!("{} {name}", seconds / unit),
        None if seconds == 1 => "1 second".into(),
        None => "Less than a second".into(),
    }
}
