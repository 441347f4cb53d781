//! Parses JSON within a bound on memory, and reads its fields.
//!
//! As in Go, a field that is missing or `null` has the zero value of its type. One of another type is an error.

use crate::ApiError;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The size limit of a JSON body.
pub const JSON_BYTES_MAX: usize = 128 * 1024;
/// A parsed object takes a node of a B-tree, which is a hundred times the size of `{"":0}`.
const OBJECTS_MAX: usize = 512;
const VALUES_MAX: usize = 4096;
/// The parser is recursive, and the kernel's stack is small.
const DEPTH_MAX: usize = 10;

/// JSON that is stored only to be shown to clients again. It is kept as text, because the configuration file has no
/// `null`, and because parsed JSON takes much more memory.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct JsonText(String);

impl JsonText {
    pub(crate) fn new(value: &Value) -> Self {
        Self(value.to_string())
    }

    /// Returns `None` if `parse` would refuse the text. A text that is too long is never built.
    pub(crate) fn within_limits(value: &Value) -> Option<Self> {
        let text = (text_bytes(value) <= JSON_BYTES_MAX).then(|| Self::new(value));
        text.filter(|it| is_within_limits(it.0.as_bytes()))
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    pub(crate) fn to_value(&self) -> Value {
        parse(self.0.as_bytes()).unwrap_or_default()
    }
}

/// Returns the length of a value's JSON text without building the text, which can be six times as large as the value.
pub(crate) fn text_bytes(value: &Value) -> usize {
    // One opening bracket, and a comma or the closing bracket after each item.
    let punctuation = |items: usize| 1 + items.max(1);
    match value {
        Value::String(text) => string_bytes(text),
        Value::Array(items) => {
            punctuation(items.len()) + items.iter().map(text_bytes).sum::<usize>()
        }
        Value::Object(fields) => {
            let sizes = fields
                .iter()
                .map(|(key, it)| string_bytes(key) + 1 + text_bytes(it));
            punctuation(fields.len()) + sizes.sum::<usize>()
        }
        scalar => scalar.to_string().len(),
    }
}

fn string_bytes(text: &str) -> usize {
    let sizes = text.bytes().map(|byte| match byte {
        b'"' | b'\\' | 0x08 | b'\t' | b'\n' | 0x0c | b'\r' => 2,
        ..b' ' => 6,
        _ => 1,
    });
    2 + sizes.sum::<usize>()
}

/// An empty text is `null`.
pub fn parse(bytes: &[u8]) -> Result<Value, ApiError> {
    if bytes.trim_ascii().is_empty() {
        return Ok(Value::Null);
    }
    if !is_within_limits(bytes) {
        return Err(ApiError::bad_request("the JSON is too large or too deep"));
    }
    serde_json::from_slice(bytes)
        .map_err(|error| ApiError::bad_request(format!("invalid JSON: {error}")))
}

fn is_within_limits(bytes: &[u8]) -> bool {
    let mut objects = 0;
    let mut values = 0;
    let mut depth = 0_usize;
    let mut is_in_string = false;
    let mut rest = bytes.iter();
    while let Some(byte) = rest.next() {
        match byte {
            b'"' => is_in_string = !is_in_string,
            b'\\' => {
                rest.next();
            }
            _ if is_in_string => {}
            b'{' | b'[' if depth == DEPTH_MAX => return false,
            b'{' | b'[' => {
                objects += 1;
                depth += 1;
            }
            b'}' | b']' => depth = depth.saturating_sub(1),
            b',' => values += 1,
            _ => {}
        }
    }
    bytes.len() <= JSON_BYTES_MAX && objects <= OBJECTS_MAX && values <= VALUES_MAX
}

fn wrong_type(name: &str, expected: &str) -> ApiError {
    ApiError::bad_request(format!("invalid JSON: {name} must be {expected}"))
}

/// Like Go, this ignores the case of the name, and clients rely on that.
pub fn field<'a>(object: &'a Value, name: &str) -> &'a Value {
    let mut fields = object.as_object().into_iter().flatten();
    match fields.find(|(key, _)| key.eq_ignore_ascii_case(name)) {
        Some((_, value)) => value,
        None => &Value::Null,
    }
}

pub fn text<'a>(object: &'a Value, name: &str) -> Result<&'a str, ApiError> {
    match field(object, name) {
        Value::Null => Ok(""),
        value => value.as_str().ok_or_else(|| wrong_type(name, "a string")),
    }
}

pub fn flag(object: &Value, name: &str) -> Result<bool, ApiError> {
    match field(object, name) {
        Value::Null => Ok(false),
        value => value.as_bool().ok_or_else(|| wrong_type(name, "a boolean")),
    }
}

pub fn number(object: &Value, name: &str) -> Result<i64, ApiError> {
    match field(object, name) {
        Value::Null => Ok(0),
        value => value.as_i64().ok_or_else(|| wrong_type(name, "an integer")),
    }
}

pub fn list<'a>(object: &'a Value, name: &str) -> Result<&'a [Value], ApiError> {
    match field(object, name) {
        Value::Null => Ok(&[]),
        Value::Array(items) => Ok(items),
        _ => Err(wrong_type(name, "an array")),
    }
}

/// Reads an object whose keys are data, such as ports.
pub fn entries<'a>(
    object: &'a Value,
    name: &str,
) -> Result<Vec<(&'a String, &'a Value)>, ApiError> {
    match field(object, name) {
        Value::Null => Ok(Vec::new()),
        Value::Object(fields) => Ok(fields.iter().collect()),
        _ => Err(wrong_type(name, "an object")),
    }
}

/// A single string counts as a list of one.
pub fn texts(object: &Value, name: &str) -> Result<Vec<String>, ApiError> {
    if let Value::String(only) = field(object, name) {
        return Ok(Vec::from([only.clone()]));
    }
    let mut texts = Vec::new();
    for item in list(object, name)? {
        let text = item
            .as_str()
            .ok_or_else(|| wrong_type(name, "an array of strings"))?;
        texts.push(text.into());
    }
    Ok(texts)
}

/// Reads an object of strings, such as labels.
pub fn pairs(object: &Value, name: &str) -> Result<Vec<(String, String)>, ApiError> {
    let error = || wrong_type(name, "an object of strings");
    let fields = match field(object, name) {
        Value::Null => return Ok(Vec::new()),
        value => value.as_object().ok_or_else(error)?,
    };
    let mut pairs = Vec::new();
    for (key, value) in fields {
        let text = match value {
            Value::Null => "",
            value => value.as_str().ok_or_else(error)?,
        };
        pairs.push((key.clone(), text.into()));
    }
    Ok(pairs)
}

/// Returns an array, or `null` for an empty list, which is how Docker's Go code encodes it.
pub fn list_or_null<T: Into<Value>>(items: Vec<T>) -> Value {
    if items.is_empty() {
        Value::Null
    } else {
        items.into()
    }
}

/// Returns an object of strings, or `null` if there are no pairs.
pub fn pairs_or_null<'a>(pairs: impl IntoIterator<Item = (&'a String, &'a String)>) -> Value {
    let mut object = Value::Null;
    for (key, value) in pairs {
        object[key] = value.as_str().into();
    }
    object
}
