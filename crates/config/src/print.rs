//! Writes resources, and the differences between them, as TOML.

use crate::{Configuration, FILE_VERSION, ResourceChange, ResourceKey, Schema, Visibility};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use serde_json::{Map, Value};

/// Returns the file that describes `config`.
pub fn export(config: &Configuration, schemas: &[Schema]) -> String {
    let mut text = format!("version = {FILE_VERSION}\n");
    for (key, json) in config.iter() {
        let table = table(key, json, schemas);
        if !table.is_empty() {
            text.extend(["\n", &table]);
        }
    }
    text
}

/// Returns the lines that `changes` remove from the file (`-`) and add to it (`+`), below their headers.
pub fn diff(changes: &[ResourceChange], schemas: &[Schema]) -> String {
    let mut text = String::new();
    for change in changes {
        let [old, new] = [&change.old, &change.new].map(|json| {
            json.as_ref()
                .map(|json| table(&change.key, json, schemas))
                .unwrap_or_default()
        });
        diff_lines(&old, &new, &mut text);
    }
    text
}

/// Pairs each new line with the next equal old line. This takes O(n log n) time, but is not always the shortest diff.
fn diff_lines(old: &str, new: &str, text: &mut String) {
    let old = Vec::from_iter(old.lines());
    let mut positions = BTreeMap::<_, VecDeque<_>>::new();
    for (index, line) in old.iter().enumerate() {
        positions.entry(*line).or_default().push_back(index);
    }
    let mut write =
        |sign: &str, lines: &[&str]| text.extend(lines.iter().flat_map(|line| [sign, *line, "\n"]));
    let mut next = 0;
    let mut added = Vec::new();
    for line in new.lines() {
        let mut equal = core::iter::from_fn(|| positions.get_mut(line)?.pop_front());
        let Some(index) = equal.find(|index| *index >= next) else {
            added.push(line);
            continue;
        };
        write("- ", &old[next..index]);
        write("+ ", &core::mem::take(&mut added));
        if index == 0 || line.ends_with('[') || line == "]" {
            write("  ", &[line]);
        }
        next = index + 1;
    }
    write("- ", &old[next..]);
    write("+ ", &added);
}

/// Returns a resource's table, which is empty for an internal resource.
fn table(resource: &ResourceKey, json: &str, schemas: &[Schema]) -> String {
    let mut text = format!("[{resource}]\n");
    match resource.visibility(schemas) {
        Visibility::Internal => text.clear(),
        Visibility::Secret => text += "# The value is secret, and is not part of this file.\n",
        Visibility::Public => {
            for (name, value) in fields(&serde_json::from_str(json).unwrap_or_default()) {
                match value {
                    Value::Array(items) if !items.is_empty() => push_array(&mut text, &name, items),
                    Value::Object(group) if fields(group).next().is_some() => {
                        push_group(&mut text, &name, group)
                    }
                    _ => text += &format!("{name} = {}\n", inline(value)),
                }
            }
        }
    }
    text
}

/// Writes a nested table with dotted keys, as in `resources.memory = "16M"`.
fn push_group(text: &mut String, name: &str, group: &Map<String, Value>) {
    for (inner, value) in fields(group) {
        let path = format!("{name}.{inner}");
        match value {
            Value::Array(items) if items.len() > 1 => push_array(text, &path, items),
            _ => text.extend([path.as_str(), " = ", &inline(value), "\n"]),
        }
    }
}

/// Writes each item on its own line, so that a diff shows only the items that change.
fn push_array(text: &mut String, name: &str, items: &[Value]) {
    text.extend([name, " = [\n"]);
    text.extend(items.iter().map(|item| format!("  {},\n", inline(item))));
    text.push_str("]\n");
}

/// Returns the fields that are set; TOML has no null.
fn fields(map: &Map<String, Value>) -> impl Iterator<Item = (String, &Value)> {
    map.iter()
        .filter(|it| !it.1.is_null())
        .map(|(name, value)| (key(name), value))
}

fn inline(value: &Value) -> String {
    match value {
        Value::Array(items) => format!("[{}]", Vec::from_iter(items.iter().map(inline)).join(", ")),
        Value::Object(map) if fields(map).next().is_none() => "{}".into(),
        Value::Object(map) => {
            let pairs = fields(map).map(|(name, value)| format!("{name} = {}", inline(value)));
            format!("{{ {} }}", Vec::from_iter(pairs).join(", "))
        }
        // A JSON scalar is valid TOML, except that TOML forbids an unescaped DEL.
        _ => value.to_string().replace('\x7f', "\\u007f"),
    }
}

/// Quotes a key unless it can be bare.
pub(crate) fn key(name: &str) -> String {
    if !name.is_empty()
        && name
            .bytes()
            .all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it))
    {
        name.into()
    } else {
        inline(&name.into())
    }
}
