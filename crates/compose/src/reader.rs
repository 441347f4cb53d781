//! Takes typed values from YAML nodes and files, and records the errors.

use crate::dotenv;
use crate::errors::ComposeErrors;
use crate::interpolate::{Interpolator, Variables};
use crate::model::{Located, OtherKeys};
use crate::plain;
use crate::scalars::{self, Parsed};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt::Display;
use rayos_yaml::{YamlEntry, YamlNode, YamlValue};

const FILES_MAX: usize = 64;
const PATH_BYTES_MAX: usize = 255;
/// The items of a list are compared with each other.
pub(crate) const ITEMS_MAX: usize = 1024;

pub struct ComposeInput<'a> {
    pub(crate) text: &'a str,
    /// The project's name, whatever the file and `.env` say, as with Compose's `-p`.
    pub name: Option<&'a str>,
    pub default_name: Option<String>,
    /// The active profiles, separated by commas. The default is `COMPOSE_PROFILES` of `.env`.
    pub profiles: Option<&'a str>,
    /// The answers to [`NeededFiles`]; `None` for a file that does not exist.
    pub files: BTreeMap<String, Option<Vec<u8>>>,
    /// Whether other projects may have the same `.env`, which then cannot name this one.
    pub shares_directory: bool,
}

impl<'a> ComposeInput<'a> {
    pub const fn new(text: &'a str, default_name: Option<String>) -> Self {
        Self {
            text,
            name: None,
            default_name,
            profiles: None,
            files: BTreeMap::new(),
            shares_directory: false,
        }
    }
}

/// The files to add to the input before the next attempt. They are all below the directory of the Compose file.
#[derive(Debug)]
pub struct NeededFiles(pub Vec<String>);

pub(crate) struct Reader<'a> {
    input: &'a ComposeInput<'a>,
    pub interpolator: Interpolator,
    pub errors: ComposeErrors,
    pub needed: BTreeSet<String>,
    /// The files that `extends` has named.
    pub documents: BTreeMap<String, Option<YamlNode>>,
    /// The path of the one that is being read, if any.
    pub document: Option<Located<String>>,
    has_given_up: bool,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(input: &'a ComposeInput<'a>) -> Self {
        Self {
            input,
            interpolator: Interpolator::default(),
            errors: ComposeErrors::default(),
            needed: BTreeSet::new(),
            documents: BTreeMap::new(),
            document: None,
            has_given_up: false,
        }
    }

    pub(crate) fn fail(&mut self, line: usize, why: impl Display) {
        if self.has_given_up {
            return;
        }
        self.has_given_up = self.interpolator.is_exhausted();
        match &self.document {
            Some(path) => self.errors.add(
                path.line,
                format_args!("{}: line {line}: {why}", path.value),
            ),
            None => self.errors.add(line, why),
        }
    }

    pub(crate) fn check<T>(&mut self, line: usize, result: Result<T, impl Display>) -> Option<T> {
        result.map_err(|why| self.fail(line, why)).ok()
    }

    pub(crate) fn charge(&mut self, line: usize, bytes: usize) -> Option<()> {
        let result = self.interpolator.charge(bytes);
        self.check(line, result)
    }

    pub(crate) fn at<T>(&self, line: usize, value: T) -> Located<T> {
        let line = self.document.as_ref().map_or(line, |it| it.line);
        Located { line, value }
    }

    pub(crate) fn text(&mut self, node: &YamlNode) -> Option<String> {
        let result = match &node.value {
            YamlValue::Scalar(text) if text.contains('\0') => {
                Err("a value cannot contain a null character".into())
            }
            YamlValue::Scalar(text) => self.interpolator.expand(text, &Variables::new()),
            _ => Err("expected a single value; put it in quotes".into()),
        };
        self.check(node.line, result)
    }

    /// Like `text`, for a key whose value may also be a number or a boolean.
    pub(crate) fn value(&mut self, node: &YamlNode) -> Option<String> {
        let text = self.text(node)?;
        match &node.value {
            // The type depends on the text in the file, so the value of a variable stays as it is.
            YamlValue::Scalar(written) if node.is_plain => plain::respell(written).or(Some(text)),
            _ => Some(text),
        }
    }

    /// An empty string counts as unset.
    pub(crate) fn string(&mut self, node: &YamlNode) -> Option<Located<String>> {
        let text = self.text(node).filter(|it| !it.is_empty())?;
        Some(self.at(node.line, text))
    }

    pub(crate) fn parse<T>(&mut self, node: &YamlNode, parse: fn(&str) -> Parsed<T>) -> Option<T> {
        let text = self.value(node)?;
        self.check(node.line, parse(&text))
    }

    pub(crate) fn located<T>(
        &mut self,
        node: &YamlNode,
        parse: fn(&str) -> Parsed<T>,
    ) -> Option<Located<T>> {
        let value = self.parse(node, parse)?;
        Some(self.at(node.line, value))
    }

    pub(crate) fn flag(&mut self, node: &YamlNode) -> bool {
        self.parse(node, scalars::boolean) == Some(true)
    }

    pub(crate) fn required<'n>(&mut self, node: &'n YamlNode, key: &str) -> Option<&'n YamlNode> {
        self.check(
            node.line,
            node.get(key).ok_or(format_args!("{key} is missing")),
        )
    }

    /// A single value counts as a list of one.
    pub(crate) fn items<'n>(&mut self, node: &'n YamlNode) -> &'n [YamlNode] {
        let items = match &node.value {
            YamlValue::Null => &[],
            YamlValue::Sequence(items) => &items[..],
            _ => core::slice::from_ref(node),
        };
        if items.len() > ITEMS_MAX {
            self.fail(
                node.line,
                format_args!("too many items (at most {ITEMS_MAX})"),
            );
            return &[];
        }
        self.charge(node.line, size_of_val(items))
            .map_or(&[], |()| items)
    }

    pub(crate) fn texts(&mut self, node: &YamlNode) -> Vec<String> {
        self.items(node)
            .iter()
            .filter_map(|it| self.text(it))
            .collect()
    }

    /// Returns the entries of a mapping whose keys the user chooses.
    pub(crate) fn entries<'n>(&mut self, node: &'n YamlNode) -> &'n [YamlEntry] {
        match &node.value {
            YamlValue::Mapping(entries) if entries.iter().any(|it| it.key.contains('\0')) => {
                self.fail(node.line, "a key cannot contain a null character");
            }
            YamlValue::Mapping(entries) => {
                let bytes = entries.iter().map(|it| size_of_val(it) + it.key.len());
                return self
                    .charge(node.line, bytes.sum())
                    .map_or(&[], |()| entries);
            }
            YamlValue::Null => {}
            YamlValue::Scalar(_) => {
                self.fail(node.line, "a colon is missing, or the space after it")
            }
            YamlValue::Sequence(_) => self.fail(node.line, "expected keys, not a list"),
        }
        &[]
    }

    /// Returns the entries of a mapping with fixed keys, except for extensions.
    pub(crate) fn fields<'n>(
        &mut self,
        node: &'n YamlNode,
    ) -> impl Iterator<Item = &'n YamlEntry> + use<'n> {
        self.entries(node)
            .iter()
            .filter(|it| !it.key.starts_with("x-"))
    }

    pub(crate) fn unknown(&mut self, entry: &YamlEntry) {
        self.fail(entry.line, format_args!("unknown key {}", entry.key));
    }

    pub(crate) fn allow_keys(&mut self, node: &YamlNode, keys: &[&str]) {
        for entry in self.fields(node) {
            if !keys.contains(&&*entry.key) {
                self.unknown(entry);
            }
        }
    }

    /// Reads a mapping, or a list of `NAME=VALUE`. A name may have no value.
    pub(crate) fn pairs(
        &mut self,
        node: &YamlNode,
        separators: &[char],
    ) -> Vec<(String, Located<Option<String>>)> {
        let mut pairs = Vec::new();
        if is_mapping(node) {
            for YamlEntry { key, line, node } in self.entries(node) {
                let value = if is_null(node) {
                    None
                } else {
                    self.value(node)
                };
                pairs.push((String::from(&**key), self.at(*line, value)));
            }
            return pairs;
        }
        for item in self.items(node) {
            let Some(text) = self.text(item) else {
                continue;
            };
            let (name, value) = text.split_once(separators).unzip();
            pairs.push((
                name.unwrap_or(&text).into(),
                self.at(item.line, value.map(String::from)),
            ));
        }
        pairs
    }

    /// Keeps an entry that has no field in the model. `prefix` is empty, or ends with a dot.
    pub(crate) fn keep(&mut self, prefix: &str, entry: &YamlEntry, other: &mut OtherKeys) {
        if self.charge(entry.line, prefix.len()).is_none() {
            return;
        }
        let path = format!("{prefix}{}", entry.key);
        let inner_prefix = format!("{path}.");
        let mut values = Vec::new();
        for item in self.items(&entry.node) {
            if is_mapping(item) {
                for inner in self.fields(item) {
                    self.keep(&inner_prefix, inner, other);
                }
            } else {
                values.extend(self.value(item));
            }
        }
        if values.iter().any(|it| !it.is_empty()) {
            other.insert(path, self.at(entry.line, values));
        }
    }

    /// Resolves a path against the directory of the file that it is written in.
    pub(crate) fn resolve(&self, path: &str) -> String {
        let parts = self
            .document
            .as_ref()
            .and_then(|it| it.value.rsplit_once('/'));
        scalars::join_path(parts.map_or("", |it| it.0), path)
    }

    pub(crate) fn path(&mut self, node: &YamlNode) -> Option<String> {
        self.text(node).map(|it| self.resolve(&it))
    }

    /// Takes a resolved path. Asks for the file if the input does not have it yet.
    pub(crate) fn file(&mut self, line: usize, path: &str, is_required: bool) -> Option<&'a [u8]> {
        // Somebody else's Compose file must not reach all that the caller may read.
        let is_outside = matches!(path.split('/').next(), Some("" | ".." | "~"));
        let is_full = self.input.files.len() + self.needed.len() >= FILES_MAX;
        match self.input.files.get(path) {
            Some(Some(bytes)) => return self.charge(line, bytes.len()).map(|()| &bytes[..]),
            Some(None) if is_required => self.fail(
                line,
                format_args!("{path} does not exist; put it beside the Compose file"),
            ),
            Some(None) => {}
            None if is_outside => self.fail(
                line,
                format_args!("{path} is outside the directory of the Compose file; move it there"),
            ),
            None if path.len() > PATH_BYTES_MAX => self.fail(line, "the path is too long"),
            None if is_full => {
                self.fail(line, format_args!("too many files (at most {FILES_MAX})"))
            }
            None => {
                self.needed.insert(path.into());
            }
        }
        None
    }

    pub(crate) fn text_file(
        &mut self,
        line: usize,
        path: &str,
        is_required: bool,
    ) -> Option<&'a str> {
        let bytes = self.file(line, path, is_required)?;
        let text = str::from_utf8(bytes).ok().filter(|it| !it.contains('\0'));
        self.check(line, text.ok_or(format_args!("{path} is not a text file")))
    }

    pub(crate) fn read_env_file(&mut self, file: &EnvFile, variables: &mut Variables) {
        let Some(text) = self.text_file(file.line, &file.path, file.is_required) else {
            return;
        };
        if let Err(why) = dotenv::parse(text, file.is_raw, &mut self.interpolator, variables) {
            self.fail(file.line, format_args!("{}: {why}", file.path));
        }
    }
}

pub(crate) struct EnvFile {
    pub line: usize,
    pub path: String,
    pub is_required: bool,
    pub is_raw: bool,
}

pub(crate) const fn is_mapping(node: &YamlNode) -> bool {
    matches!(node.value, YamlValue::Mapping(_))
}

pub(crate) const fn is_scalar(node: &YamlNode) -> bool {
    matches!(node.value, YamlValue::Scalar(_))
}

pub(crate) const fn is_null(node: &YamlNode) -> bool {
    matches!(node.value, YamlValue::Null)
}
