//! Field types that many resources share.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use base64ct::{Base64, Encoding};
use rayos_base::failure::{Failure, excerpt};
use rayos_base::options::{OptionSpec, parse_options, split_option};
use rayos_base::sort::IndirectSort;
use rayos_base::sorted::SortedMap;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Binary data, stored as Base64.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Base64Bytes(pub Vec<u8>);

impl TryFrom<String> for Base64Bytes {
    type Error = base64ct::Error;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        Base64::decode_vec(&text).map(Self)
    }
}

impl From<Base64Bytes> for String {
    fn from(bytes: Base64Bytes) -> Self {
        Base64::encode_string(&bytes.0)
    }
}

/// A command's options as the keys of a resource, so that the shell and the file share one parser.
///
/// `--weight 2` and `weight=2` become `weight = 2`, a flag becomes `true`, and a repeated option an array. The order of
/// different options is lost. Embed the map with `#[serde(flatten)]`.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct OptionMap(SortedMap<String, Value>);

impl OptionMap {
    /// Parses `words` into `settings`, as `parse_options` does, and records them.
    pub fn from_words<T>(
        words: &[&str],
        choices: &[&[OptionSpec<T>]],
        settings: &mut T,
    ) -> Result<Self, Failure> {
        parse_options(words, choices, settings)?;
        let mut map = SortedMap::new();
        let mut words = words.iter();
        while let Some((name, attached)) = words.next().map(|word| split_option(word)) {
            let (_, choice) = find(choices, key_of(name))?;
            let value = match choice.expected {
                "" => Value::Bool(true),
                _ if name.ends_with('=') => scalar(attached),
                _ => scalar(words.next().unwrap_or(&"")),
            };
            match map.entry(key_of(name).into()).or_insert(Value::Null) {
                slot @ (Value::Null | Value::Bool(_)) => *slot = value,
                Value::Array(values) => values.push(value),
                first => *first = Value::Array([first.take(), value].into()),
            }
        }
        Ok(Self(map))
    }

    /// Records options of the form `weight=2` that have been parsed before. No option may be repeated.
    pub fn from_assignments(words: &[String]) -> Self {
        let options = words.iter().map(|it| split_option(it));
        let entries = options.map(|(name, value)| (key_of(name).into(), scalar(value)));
        Self(entries.collect())
    }

    /// Returns the options as they would be typed, in the order of `choices`.
    pub fn to_words<T>(&self, choices: &[&[OptionSpec<T>]]) -> Result<Vec<String>, Failure> {
        let mut words = Vec::new();
        let mut options = Vec::new();
        for (key, value) in &self.0 {
            let (position, choice) = find(choices, key)?;
            options.push((position, choice, key, value));
        }
        options.sort_indirect_by_key(|(position, ..)| *position);

        for (_, choice, key, value) in options {
            let OptionSpec { name, expected, .. } = *choice;
            for value in value
                .as_array()
                .map_or(core::slice::from_ref(value), Vec::as_slice)
            {
                let text = match (expected, value) {
                    ("", Value::Bool(is_set)) => {
                        words.extend(is_set.then(|| name.into()));
                        continue;
                    }
                    ("", _) => return Err(invalid(key, "true or false")),
                    (_, Value::String(text)) => text.clone(),
                    (_, Value::Number(number)) => number.to_string(),
                    _ => return Err(invalid(key, expected)),
                };
                if name.ends_with('=') {
                    words.push(format!("{name}{text}"))
                } else {
                    words.extend([name.into(), text])
                }
            }
        }
        Ok(words)
    }

    pub fn parse_into<T>(
        &self,
        choices: &[&[OptionSpec<T>]],
        settings: &mut T,
    ) -> Result<(), Failure> {
        let words = self.to_words(choices)?;
        parse_options(
            &Vec::from_iter(words.iter().map(String::as_str)),
            choices,
            settings,
        )
    }

    pub fn remove(&mut self, option: &str) {
        self.0.remove(key_of(option));
    }

    /// Adds the options of `newer`, which replace those of the same name.
    pub fn merge(&mut self, newer: &Self) {
        self.0.extend(newer.0.clone());
    }
}

fn key_of(option: &str) -> &str {
    option.trim_matches(['-', '='])
}

/// Returns the option for a key, and its position among all choices.
fn find<'a, T>(
    choices: &[&'a [OptionSpec<T>]],
    key: &str,
) -> Result<(usize, &'a OptionSpec<T>), Failure> {
    let options = || choices.iter().copied().flatten();
    // A name is its key after `--` or before `=`. Comparing the lengths first saves trimming most names.
    let has_key = |name: &str| name.len().abs_diff(key.len()) <= 2 && key_of(name) == key;
    let found = options().enumerate().find(|(_, it)| has_key(it.name));
    found.ok_or_else(|| {
        let known = Vec::from_iter(options().map(|it| key_of(it.name))).join(", ");
        Failure::malformed(format_args!(
            "unknown key \"{}\"; options are {known}",
            excerpt(key)
        ))
    })
}

fn scalar(word: &str) -> Value {
    let number = word.parse::<i64>().ok().filter(|it| it.to_string() == word);
    number.map_or_else(|| word.into(), Value::from)
}

fn invalid(key: &str, expected: &str) -> Failure {
    Failure::malformed(format_args!("invalid {key}; expected {expected}"))
}
