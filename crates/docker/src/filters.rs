//! The parameter `filters` of lists, prunes and events.

use crate::time::parse_time;
use crate::{ApiError, json};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::failure::excerpt;
use rayos_base::wall_time::WallTime;
use serde_json::Value;

/// Each filter is compared with each object.
const FILTERS_BYTES_MAX: usize = 2048;
/// The total size of the `name` and `id` values that are not plain text. Matching takes a pass over the name for each
/// byte of such a value.
const PATTERNS_BYTES_MAX: usize = 512;
/// How many bytes of filters a list applies in one step of the control loop, summed over the objects.
const STEP_BYTES: usize = 512;
const STEP_OBJECTS_MAX: usize = 64;

/// Pairs of a filter's name and one of its values.
#[derive(Clone, Default, Debug)]
pub struct Filters(Vec<(String, String)>);

impl Filters {
    /// Parses `{"name":["value"]}` or `{"name":{"value":true}}`. Fails if a name is not one of `known`.
    pub fn parse(text: &str, known: &[&str]) -> Result<Self, ApiError> {
        if text.len() > FILTERS_BYTES_MAX {
            return Err(ApiError::bad_request("the filters are too long"));
        }
        let object = json::parse(text.as_bytes())?;
        if !object.is_object() && !object.is_null() {
            return Err(invalid(text));
        }
        let mut pairs: Vec<(String, String)> = Vec::new();
        for (name, values) in object.as_object().into_iter().flatten() {
            if !known.contains(&name.as_str()) {
                return Err(invalid(name));
            }
            let values: Vec<String> = match values {
                Value::Object(set) => set.keys().cloned().collect(),
                _ => json::texts(&object, name)?,
            };
            if name == "name" && !values.iter().all(|it| is_supported_pattern(it)) {
                return Err(ApiError::bad_request(
                    "invalid filter 'name': groups, classes and counts are not supported",
                ));
            }
            pairs.extend(values.into_iter().map(|value| (name.clone(), value)));
        }

        let patterns = pairs
            .iter()
            .filter(|(name, value)| matches!(name.as_str(), "name" | "id") && !is_plain(value));
        let pattern_bytes: usize = patterns.map(|(_, value)| value.len()).sum();
        if pattern_bytes > PATTERNS_BYTES_MAX {
            return Err(ApiError::bad_request(
                "the regular expressions in the filters are too long",
            ));
        }
        Ok(Self(pairs))
    }

    /// Whether a list must yield to the control loop before it examines the object with this index. The longer the
    /// filters are, the fewer objects fit into one step.
    pub fn must_yield_before(&self, index: usize) -> bool {
        let sizes = self.0.iter().map(|(name, value)| name.len() + value.len());
        let bytes: usize = sizes.sum();
        let objects_per_step = (STEP_BYTES / bytes.max(1)).clamp(1, STEP_OBJECTS_MAX);
        index > 0 && index.is_multiple_of(objects_per_step)
    }

    pub fn values(&self, name: &str) -> Vec<&str> {
        let named = self.0.iter().filter(|(key, _)| key == name);
        named.map(|(_, value)| value.as_str()).collect()
    }

    /// Whether the filter is absent, or `is_match` accepts one of its values.
    pub fn matches(&self, name: &str, is_match: impl FnMut(&str) -> bool) -> bool {
        let values = self.values(name);
        values.is_empty() || values.iter().copied().any(is_match)
    }

    /// Like `matches`, for values that are regular expressions. Of their syntax, `^`, `$`, `.`, `*`, `+`, `?`, `|` and
    /// escaped punctuation are supported.
    pub fn matches_pattern(&self, name: &str, text: &str) -> bool {
        self.matches(name, |pattern| {
            if is_plain(pattern) {
                return text.contains(pattern);
            }
            pattern
                .split('|')
                .any(|branch| is_found(branch, text.as_bytes()))
        })
    }

    /// Applies `label` and `label!`. `label_of` returns the value of an object's label.
    pub fn matches_labels<'a>(&self, label_of: impl Fn(&str) -> Option<&'a str>) -> bool {
        let has = |label: &&str| match label.split_once('=') {
            Some((key, value)) => label_of(key) == Some(value),
            None => label_of(label).is_some(),
        };
        let excluded = self.values("label!");
        let is_excluded = !excluded.is_empty() && excluded.iter().all(has);
        !is_excluded && self.values("label").iter().all(has)
    }

    /// The earliest value of `until`. Each is a time, or an age such as `24h`.
    pub fn until(&self, now: Option<WallTime>) -> Result<Option<WallTime>, ApiError> {
        let ago = |text: &str| {
            let age = rayos_compose::parse_duration(text).ok()?;
            let unix_ns = u128::from(now?.as_nanos()).saturating_sub(age.as_nanos());
            Some(WallTime::from_nanos(unix_ns as u64))
        };
        let mut times = Vec::new();
        for text in self.values("until") {
            let time = parse_time(text).or_else(|| ago(text));
            times.push(time.ok_or_else(|| invalid("until"))?);
        }
        Ok(times.into_iter().min())
    }

    /// The value of a filter such as `dangling`.
    pub fn flag(&self, name: &str) -> Result<Option<bool>, ApiError> {
        match self.values(name)[..] {
            [] => Ok(None),
            ["true" | "1"] => Ok(Some(true)),
            ["false" | "0"] => Ok(Some(false)),
            _ => Err(invalid(name)),
        }
    }
}

fn invalid(filter: &str) -> ApiError {
    ApiError::bad_request(format!("invalid filter '{}'", excerpt(filter)))
}

fn is_supported_pattern(pattern: &str) -> bool {
    let mut escaped = pattern.split('\\').skip(1);
    !pattern.contains(['(', '[', '{']) && !escaped.any(|it| it.starts_with(char::is_alphanumeric))
}

/// Whether a pattern matches only its own text.
fn is_plain(pattern: &str) -> bool {
    !pattern.bytes().any(|it| br"^$.*+?|\".contains(&it))
}

/// Tracks all positions at which a match of the pattern so far can end, so it never backtracks.
fn is_found(pattern: &str, text: &[u8]) -> bool {
    let mut ends = alloc::vec![true; text.len() + 1];
    let mut symbols = pattern.bytes().peekable();
    while let Some(symbol) = symbols.next() {
        let literal = match symbol {
            b'^' => {
                ends[1..].fill(false);
                continue;
            }
            b'$' => {
                ends[..text.len()].fill(false);
                continue;
            }
            b'.' => None,
            b'\\' => symbols.next(),
            _ => Some(symbol),
        };

        let quantifier = symbols.next_if(|next| b"*+?".contains(next));
        let is_optional = matches!(quantifier, Some(b'*' | b'?'));
        let is_repeated = matches!(quantifier, Some(b'*' | b'+'));

        let starts = ends.clone();
        if !is_optional {
            ends.fill(false);
        }
        for (index, byte) in text.iter().enumerate() {
            let is_reached = starts[index] || (is_repeated && ends[index]);
            if is_reached && literal.is_none_or(|it| it == *byte) {
                ends[index + 1] = true;
            }
        }
    }

    ends.contains(&true)
}
