//! Converts between the JSON of a field and the values of its option.

use crate::{ApiError, json};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::ops::RangeInclusive;
use rayos_base::failure::excerpt;
use rayos_compose::{
    is_supported_security_option, join_words, parse_duration, parse_size, remedy, split_words,
};
use serde_json::{Value, json};

const NANO_CPUS_PER_PERCENT: i64 = 10_000_000;
const NANOS_PER_MILLI: i64 = 1_000_000;
const NO_NEW_PRIVILEGES: &str = "no-new-privileges";
const HEALTH_SPAN_MILLIS: RangeInclusive<i64> = 100..=24 * 3_600_000;
/// The durations of a health check, with their keys in `--health`.
const HEALTH_SPANS: [(&str, &str); 4] = [
    ("Interval", "period"),
    ("Timeout", "timeout"),
    ("StartPeriod", "start-period"),
    ("StartInterval", "start-interval"),
];

#[derive(Clone, Copy)]
pub(super) enum Format {
    Flag,
    Text,
    Texts,
    Variables,
    Pairs,
    Command,
    /// A limit, for which 0 and -1 stand for the default.
    Number,
    Seconds,
    NanoCpus,
    Restart,
    Security,
    Ulimits,
    Healthcheck,
}

impl Format {
    /// Returns a value for each time that the option is given. That of a flag is empty.
    pub(super) fn to_values(self, object: &Value, name: &str) -> Result<Vec<String>, ApiError> {
        let field = json::field(object, name);
        let only = match self {
            _ if field.is_null() => None,
            Self::Flag => json::flag(object, name)?.then(String::new),
            Self::Text => Some(json::text(object, name)?.to_string()).filter(|it| !it.is_empty()),
            Self::Texts => return json::texts(object, name),
            Self::Variables => {
                let mut variables = json::texts(object, name)?;
                // A name without a value stays unset.
                variables.retain(|it| it.contains('='));
                return Ok(variables);
            }
            Self::Pairs => {
                let pairs = json::pairs(object, name)?.into_iter();
                return Ok(pairs.map(|(key, value)| format!("{key}={value}")).collect());
            }
            Self::Command => match &json::texts(object, name)?[..] {
                [only] if only.is_empty() => Some(String::new()),
                words => Some(join_words(words)),
            },
            Self::Number => match json::number(object, name)? {
                -1 | 0 => None,
                number => Some(number.to_string()),
            },
            Self::Seconds => Some(json::number(object, name)?.to_string()),
            Self::NanoCpus => match json::number(object, name)? {
                0 => None,
                nanos => {
                    let rounded = nanos.saturating_add(NANO_CPUS_PER_PERCENT / 2);
                    Some(format!("{}%", rounded / NANO_CPUS_PER_PERCENT))
                }
            },
            Self::Restart => restart_value(field)?,
            Self::Security => {
                forbids_new_privileges(&json::texts(object, name)?)?.then(String::new)
            }
            Self::Ulimits => return json::list(object, name)?.iter().map(ulimit_value).collect(),
            Self::Healthcheck => health_value(field)?,
        };
        Ok(Vec::from_iter(only))
    }

    /// Also takes the values as they are typed in the shell.
    pub(super) fn to_json(self, values: &[String]) -> Value {
        let last = values.last().map_or("", String::as_str);
        match self {
            Self::Flag => (!values.is_empty()).into(),
            Self::Text => last.into(),
            Self::Number => parse_size(last).unwrap_or(0).into(),
            Self::NanoCpus => {
                let percent = integer(last.trim_end_matches('%'));
                percent.saturating_mul(NANO_CPUS_PER_PERCENT).into()
            }
            Self::Restart => restart_json(last),
            _ if values.is_empty() => Value::Null,
            Self::Texts | Self::Variables => values.into(),
            Self::Pairs => values.iter().filter_map(|it| it.split_once('=')).collect(),
            Self::Command => split_words(last).unwrap_or_default().into(),
            Self::Seconds => match parse_duration(last) {
                Ok(duration) => duration.as_secs().into(),
                Err(_) => integer(last).into(),
            },
            Self::Security => json!([NO_NEW_PRIVILEGES]),
            Self::Ulimits => values.iter().map(|it| ulimit_json(it)).collect(),
            Self::Healthcheck => health_json(last),
        }
    }
}

/// The error for something that is refused like `key` in a Compose file.
pub(super) fn refusal(what: &str, key: &str) -> ApiError {
    let remedy = remedy(key).unwrap_or("remove it");
    ApiError::bad_request(format!("{} is not supported; {remedy}", excerpt(what)))
}

fn integer(text: &str) -> i64 {
    text.parse().unwrap_or(0)
}

fn restart_value(policy: &Value) -> Result<Option<String>, ApiError> {
    let name = json::text(policy, "Name")?;
    Ok(match json::number(policy, "MaximumRetryCount")? {
        0 if name.is_empty() => None,
        0 => Some(name.into()),
        count => Some(format!("{name}:{count}")),
    })
}

fn restart_json(value: &str) -> Value {
    let (name, count) = match value {
        "" | "never" | "on-node-failure" => ("no", ""),
        "unless-stopped" => ("always", ""),
        _ => value.split_once(':').unwrap_or((value, "")),
    };
    json!({ "Name": name, "MaximumRetryCount": integer(count) })
}

fn forbids_new_privileges(options: &[String]) -> Result<bool, ApiError> {
    if let Some(option) = options.iter().find(|it| !is_supported_security_option(it)) {
        return Err(refusal(option, "isolation"));
    }
    let last = options.iter().rfind(|it| it.starts_with(NO_NEW_PRIVILEGES));
    Ok(last.is_some_and(|it| !it.ends_with("false")))
}

fn ulimit_value(limit: &Value) -> Result<String, ApiError> {
    let name = json::text(limit, "Name")?;
    let soft = json::number(limit, "Soft")?;
    let hard = json::number(limit, "Hard")?;
    Ok(format!("{name}={soft}:{hard}"))
}

fn ulimit_json(value: &str) -> Value {
    let (name, limits) = value.split_once('=').unwrap_or_default();
    let (soft, hard) = limits.split_once(':').unwrap_or((limits, limits));
    json!({ "Name": name, "Soft": integer(soft), "Hard": integer(hard) })
}

fn health_value(check: &Value) -> Result<Option<String>, ApiError> {
    let mut text = match &json::texts(check, "Test")?[..] {
        [] => String::from("image"),
        [form, ..] if form == "NONE" => "none".into(),
        [form, words @ ..] if form == "CMD" => format!("exec:{}", join_words(words)),
        [form, words @ ..] if form == "CMD-SHELL" => {
            format!("exec:/bin/sh -c {}", join_words(words))
        }
        _ => {
            return Err(ApiError::bad_request(
                "the Test of a Healthcheck starts with NONE, CMD or CMD-SHELL",
            ));
        }
    };

    for (name, key) in HEALTH_SPANS {
        let nanos = json::number(check, name)?;
        let millis = nanos / NANOS_PER_MILLI;
        if HEALTH_SPAN_MILLIS.contains(&millis) {
            text += &format!(",{key}={millis}ms");
        } else if nanos != 0 {
            return Err(ApiError::bad_request(format!(
                "{name} in Healthcheck must be from 100ms to 24h"
            )));
        }
    }

    let retries = json::number(check, "Retries")?;
    if retries != 0 {
        text += &format!(",failures={retries}");
    }
    Ok(Some(text).filter(|it| it != "image"))
}

fn health_json(mut value: &str) -> Value {
    let mut check = json!({});
    // A comma within the command is followed by a closing quote.
    while let Some((rest, setting)) = value.rsplit_once(',')
        && !setting.contains(['\'', '"'])
    {
        let (key, text) = setting.split_once('=').unwrap_or_default();
        if key == "failures" {
            check["Retries"] = integer(text).into();
        } else if let Some((name, _)) = HEALTH_SPANS.iter().find(|(_, known)| *known == key) {
            let nanos = parse_duration(text).unwrap_or_default().as_nanos();
            check[name] = u64::try_from(nanos).unwrap_or(0).into();
        }
        value = rest;
    }
    let (form, command) = match value {
        "image" => return check,
        "none" => ("NONE", ""),
        _ if let Some(script) = value.strip_prefix("exec:/bin/sh -c ") => ("CMD-SHELL", script),
        _ if let Some(command) = value.strip_prefix("exec:") => ("CMD", command),
        // Docker has no form for the node's own HTTP and TCP probes.
        _ => ("PROBE", value),
    };
    let mut test = split_words(command).unwrap_or_default();
    test.insert(0, form.into());
    check["Test"] = test.into();
    check
}
