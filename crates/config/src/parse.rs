//! Reads a configuration file, and maps errors back to its lines.
//!
//! Tables are converted to JSON before they are decoded, so that each resource type is compiled for one format only.

use crate::{Configuration, FILE_VERSION, ResourceError, ResourceKey, Schema, Scope, Visibility};
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt::Display;
use rayos_base::closest::closest_match;
use rayos_base::failure::{Failure, excerpt};
use serde_json::Value;
use toml::Spanned;
use toml::de::{DeTable, DeValue};
use toml_parser::lexer::TokenKind;

/// The deepest nesting of brackets, and the most dots in a key. The parser recurses, and kernel stacks are small.
const DEPTH_MAX: usize = 6;
const NAME_BYTES_MAX: usize = 253;
/// The most keys of one table that are decoded one by one to find the line of an error.
const SEARCHED_KEYS_MAX: usize = 32;
/// Upper bounds on the heap that parsing needs for a token, for each of its bytes, and for a table.
const HEAP_PER_TOKEN: usize = 384;
const HEAP_PER_BYTE: usize = 16;
const HEAP_PER_TABLE: usize = 3072;

type Item<'a> = Spanned<DeValue<'a>>;

/// A parsed file whose resources have the right types.
pub struct ConfigFile<'a> {
    text: &'a str,
    schemas: &'a [Schema],
    /// Each resource's table and stored form. A reference to a secret has no stored form.
    resources: BTreeMap<ResourceKey, (Item<'a>, Option<String>)>,
}

impl<'a> ConfigFile<'a> {
    /// Parses `text`, using at most `heap_bytes` of memory.
    pub fn parse(text: &'a str, schemas: &'a [Schema], heap_bytes: usize) -> Result<Self, Failure> {
        let mut file = Self {
            text,
            schemas,
            resources: BTreeMap::new(),
        };
        file.check_bounds(heap_bytes)?;

        let root = DeTable::parse(text).map_err(|error| {
            file.error_at(error.span().unwrap_or_default().start, error.message())
        });
        let mut root = root?.into_inner();

        // An empty file, as from a failed download, must not remove everything.
        let version = root.remove("version").ok_or_else(|| {
            file.error_at(0, format_args!("missing \"version = {FILE_VERSION}\""))
        })?;
        if version.get_ref().as_integer().map(|it| it.as_str()) != Some(FILE_VERSION) {
            return Err(file.error(
                &version,
                format_args!("unsupported version; expected {FILE_VERSION}"),
            ));
        }

        let nodes = root.remove("node");
        file.add_section(None, root)?;
        for (number, section) in nodes.map_or(Ok(DeTable::new()), |it| file.table(it))? {
            let node = (1..u8::MAX).find(|it| it.to_string() == **number.get_ref());
            let node = node.ok_or_else(|| {
                file.error(&number, "invalid node; expected a number from 1 to 254")
            })?;
            file.add_section(Some(node), file.table(section)?)?;
        }

        Ok(file)
    }

    /// Replaces the public resources of `config` by those of the file. Secrets are neither created nor removed.
    pub fn apply_to(&self, config: &mut Configuration) {
        config.retain(|key| key.visibility(self.schemas) != Visibility::Public);
        for (key, (_, json)) in self.resources.iter().filter(|(_, it)| it.1.is_some()) {
            config.set_raw(key.clone(), json.clone());
        }
    }

    /// Returns the secrets that the file refers to and `config` lacks.
    pub fn missing_secrets(&self, config: &Configuration) -> impl Iterator<Item = &ResourceKey> {
        let missing = self
            .resources
            .iter()
            .filter(|(key, it)| it.1.is_none() && config.raw(key).is_none());
        missing.map(|(key, _)| key)
    }

    /// Adds the resource and its line to an error.
    pub fn locate(&self, error: &ResourceError) -> Failure {
        let message = format!("{}: {}", error.key, error.failure.text);
        let Some((table, _)) = self.resources.get(&error.key) else {
            return message.into();
        };
        // Errors about options have no path, but start with the option's name, as in `invalid --weight "0"`.
        let words = error
            .failure
            .text
            .split(' ')
            .take(3)
            .map(|word| word.trim_matches(['-', '"', ';']));
        let item = error
            .path
            .split('.')
            .skip(1)
            .chain(words)
            .fold(table, |item, segment| {
                let element = || item.get_ref().get(segment.parse::<usize>().ok()?);
                let found = find_field(item, segment).or_else(element);
                found.unwrap_or(item)
            });
        self.error(item, message)
    }

    fn check_bounds(&self, heap_bytes: usize) -> Result<(), Failure> {
        let mut brackets = 0_usize;
        let mut dots = 0;
        let mut needed = self.text.len() * HEAP_PER_BYTE;

        for token in toml_parser::Source::new(self.text).lex() {
            needed += HEAP_PER_TOKEN;
            match token.kind() {
                TokenKind::LeftSquareBracket | TokenKind::LeftCurlyBracket => {
                    brackets += 1;
                    needed += HEAP_PER_TABLE;
                }
                TokenKind::RightSquareBracket | TokenKind::RightCurlyBracket => {
                    brackets = brackets.saturating_sub(1)
                }
                TokenKind::Dot => {
                    dots += 1;
                    needed += HEAP_PER_TABLE;
                }
                TokenKind::Equals | TokenKind::Comma | TokenKind::Newline => dots = 0,
                _ => {}
            }

            if brackets.max(dots) > DEPTH_MAX {
                return Err(self.error_at(token.span().start(), "nested too deeply"));
            }
        }

        if needed > heap_bytes {
            Err("not enough free memory to read the file; see mem".into())
        } else {
            Ok(())
        }
    }

    fn add_section(&mut self, node: Option<u8>, section: DeTable<'a>) -> Result<(), Failure> {
        let schemas = self
            .schemas
            .iter()
            .filter(|it| it.kind.visibility != Visibility::Internal);
        for (word, item) in section {
            let Some(schema) = schemas.clone().find(|it| it.kind.name == word.get_ref()) else {
                let closest = closest_match(word.get_ref(), schemas.map(|it| it.kind.name));
                let hint = closest.map_or("see config kinds".into(), |it| {
                    format!("did you mean \"{it}\"?")
                });
                return Err(self.error(
                    &word,
                    format_args!("unknown kind \"{}\"; {hint}", excerpt(word.get_ref())),
                ));
            };

            let kind = schema.kind.name;
            match (schema.kind.scope, node) {
                (Scope::Node, None) => {
                    return Err(self.error(
                        &word,
                        format_args!("{kind} belongs to a node; write node.NUMBER.{kind}"),
                    ));
                }
                (Scope::Cluster, Some(_)) => {
                    return Err(self.error(
                        &word,
                        format_args!("{kind} belongs to the cluster, not to a node"),
                    ));
                }
                _ if !schema.kind.is_named => {
                    self.add(ResourceKey::new(node, schema.kind, ""), schema, item)?
                }
                _ => {
                    for (name, item) in self.table(item)? {
                        let text = name.get_ref();
                        if !(1..=NAME_BYTES_MAX).contains(&text.len())
                            || text.contains(char::is_control)
                        {
                            return Err(self.error(&name, "invalid name"));
                        }
                        self.add(ResourceKey::new(node, schema.kind, text), schema, item)?;
                    }
                }
            }
        }
        Ok(())
    }

    fn add(&mut self, key: ResourceKey, schema: &Schema, item: Item<'a>) -> Result<(), Failure> {
        let json = match (item.get_ref().as_table(), schema.kind.visibility) {
            (None, _) => {
                let name = if schema.kind.is_named { ".NAME" } else { "" };
                return Err(self.error(
                    &item,
                    format_args!("expected a table, such as [{}{name}]", key.kind),
                ));
            }
            (Some(_), Visibility::Public) => Some(self.normalize(&key, schema, &item)?),
            (Some(table), _) if table.is_empty() => None,
            _ => {
                return Err(self.error(
                    &item,
                    format_args!("{key} is secret; a file can only refer to it"),
                ));
            }
        };
        self.resources.insert(key, (item, json));
        Ok(())
    }

    fn normalize(
        &self,
        key: &ResourceKey,
        schema: &Schema,
        item: &Item<'_>,
    ) -> Result<String, Failure> {
        let mut json = MappedJson::default();
        json.push(item);
        let mut value = (schema.normalize)(&json.text).map_err(|error| {
            let message = message_of(&error);
            let offset = json.offsets.get(error.line().saturating_sub(2));
            let mut offset = offset.copied().unwrap_or_default();
            // Serde decodes flattened fields after it has read the whole table, so it blames the table for them.
            if offset == item.span().start {
                offset = find_invalid_field(schema, item, &message).span().start;
            }
            self.error_at(offset, format_args!("{key}: {message}"))
        })?;

        // The keys are checked first, because the file may spell out a default.
        self.check_keys(item.get_ref(), &value)?;
        (schema.remove_defaults)(&mut value);
        Ok(value.to_string())
    }

    /// Fails if the file has a key that the resource's type has ignored.
    fn check_keys(&self, written: &DeValue<'_>, decoded: &Value) -> Result<(), Failure> {
        match (written, decoded) {
            (DeValue::Array(items), Value::Array(values)) => items
                .iter()
                .zip(values)
                .try_for_each(|(item, value)| self.check_keys(item.get_ref(), value)),
            (DeValue::Table(table), Value::Object(fields)) => {
                table.iter().try_for_each(|(key, item)| {
                    let value = fields.get(&**key.get_ref()).ok_or_else(|| {
                        let known = Vec::from_iter(fields.keys().map(String::as_str)).join(", ");
                        self.error(
                            key,
                            format_args!(
                                "unknown key \"{}\"; expected one of {known}",
                                excerpt(key.get_ref())
                            ),
                        )
                    })?;
                    self.check_keys(item.get_ref(), value)
                })
            }
            _ => Ok(()),
        }
    }

    fn table(&self, item: Item<'a>) -> Result<DeTable<'a>, Failure> {
        match (item.span().start, item.into_inner()) {
            (_, DeValue::Table(table)) => Ok(table),
            (offset, _) => Err(self.error_at(offset, "expected a table")),
        }
    }

    fn error<T>(&self, place: &Spanned<T>, message: impl Display) -> Failure {
        self.error_at(place.span().start, message)
    }

    fn error_at(&self, offset: usize, message: impl Display) -> Failure {
        let line = 1 + self
            .text
            .bytes()
            .take(offset)
            .filter(|it| *it == b'\n')
            .count();
        Failure::malformed(format_args!("line {line}: {message}"))
    }
}

/// Looks for a key in a table, and then in the tables directly inside it.
fn find_field<'t, 'a>(table: &'t Item<'a>, key: &str) -> Option<&'t Item<'a>> {
    let groups = table.get_ref().as_table()?.iter().map(|(_, group)| group);
    let mut tables = [table].into_iter().chain(groups);
    tables.find_map(|it| it.get_ref().get(key))
}

/// Returns the innermost field of a resource that fails with `message` when it is decoded without the other fields. If
/// there is none, returns the resource's table.
fn find_invalid_field<'t, 'a>(
    schema: &Schema,
    resource: &'t Item<'a>,
    message: &str,
) -> &'t Item<'a> {
    let fails_alike = |path: &[&str], json: &str| {
        let mut nested = String::from(json);
        for key in path.iter().rev() {
            nested = format!("{{{}:{nested}}}", Value::from(*key));
        }
        (schema.normalize)(&nested).is_err_and(|error| message_of(&error) == message)
    };

    let mut item = resource;
    let mut path: Vec<&str> = Vec::new();
    // If even an empty table fails, as with a missing field, then none of the table's keys is the cause.
    while let Some(table) = item.get_ref().as_table()
        && !fails_alike(&path, "{}")
    {
        let mut fields = table.iter().take(SEARCHED_KEYS_MAX);
        let found = fields.find(|(key, value)| {
            let mut inner = path.clone();
            inner.push(&**key.get_ref());
            let mut json = MappedJson::default();
            json.push(value);
            fails_alike(&inner, &json.text)
        });
        let Some((key, value)) = found else { break };
        path.push(&**key.get_ref());
        item = value;
    }
    item
}

/// Returns the text of an error without its position in the JSON.
fn message_of(error: &serde_json::Error) -> String {
    let mut text = error.to_string();
    text.truncate(text.rfind(" at line ").unwrap_or(text.len()));
    text
}

/// JSON with a line for each value, so that the line of an error leads back to the TOML.
#[derive(Default)]
struct MappedJson {
    text: String,
    /// The offset in the file for each line after the first.
    offsets: Vec<usize>,
}

impl MappedJson {
    fn push(&mut self, item: &Item<'_>) {
        let last = match item.get_ref() {
            DeValue::String(text) => Value::from(&**text).to_string(),
            DeValue::Datetime(time) => format!("\"{time}\""),
            DeValue::Boolean(value) => value.to_string(),
            DeValue::Float(number) => number.as_str().into(),
            DeValue::Integer(number) => i128::from_str_radix(number.as_str(), number.radix())
                .unwrap_or(i128::MAX)
                .to_string(),
            DeValue::Array(items) => {
                self.push_line(item, "[");
                for (index, item) in items.iter().enumerate() {
                    self.text.extend((index > 0).then_some(','));
                    self.push(item);
                }
                "]".into()
            }
            DeValue::Table(table) => {
                self.push_line(item, "{");
                for (index, (key, item)) in table.iter().enumerate() {
                    self.text.extend((index > 0).then_some(','));
                    self.push_line(key, &format!("{}:", Value::from(&**key.get_ref())));
                    self.push(item);
                }
                "}".into()
            }
        };
        self.push_line(item, &last);
    }

    fn push_line<T>(&mut self, source: &Spanned<T>, line: &str) {
        // The decoder looks one character ahead; the space keeps that on the same line.
        self.text.extend(["\n", line, " "]);
        self.offsets.push(source.span().start);
    }
}
