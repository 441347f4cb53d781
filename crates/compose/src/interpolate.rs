//! Replaces `$NAME`, `${NAME}` and `${NAME:-DEFAULT}` with its relatives.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;

/// Bounds the memory and time for a project, which variables, `env_file`, `extends` and port ranges multiply.
const EXPANDED_BYTES_MAX: usize = 2 << 20;
/// What a value costs apart from its text.
const VALUE_BYTES: usize = 48;
const NESTING_MAX: usize = 8;
const INVALID: &str =
    "invalid variable; write ${NAME} or ${NAME:-DEFAULT}, or $$ for a dollar sign";

pub(crate) type Variables = BTreeMap<String, String>;

#[derive(Default)]
pub(crate) struct Interpolator {
    /// Those of `.env`.
    pub variables: Variables,
    pub unset: BTreeSet<String>,
    expanded_bytes: usize,
}

impl Interpolator {
    pub(crate) const fn is_exhausted(&self) -> bool {
        self.expanded_bytes > EXPANDED_BYTES_MAX
    }

    /// Accounts for one value.
    pub(crate) fn charge(&mut self, bytes: usize) -> Result<(), String> {
        self.expanded_bytes += VALUE_BYTES + bytes;
        if self.is_exhausted() {
            return Err(format!(
                "the project expands to more than {} MiB; split it",
                EXPANDED_BYTES_MAX >> 20
            ));
        }
        Ok(())
    }

    /// `local` has the earlier variables of an environment file. As with Docker, `.env` overrides them.
    pub(crate) fn lookup(
        &mut self,
        name: &str,
        local: &Variables,
    ) -> Result<Option<String>, String> {
        let value = self.variables.get(name).or(local.get(name)).cloned();
        self.charge(value.as_ref().map_or(0, String::len))?;
        Ok(value)
    }

    pub(crate) fn expand(&mut self, text: &str, local: &Variables) -> Result<String, String> {
        self.charge(text.len())?;
        let mut result = String::new();
        let mut rest = text;
        while let Some((before, after)) = rest.split_once('$') {
            result += before;
            let (expression, tail) = match after.strip_prefix('{') {
                Some(inner) => split_at_closing_brace(inner).ok_or(INVALID)?,
                None => split_name(after),
            };
            if tail.len() == after.len() {
                result.push('$');
                rest = after.trim_prefix('$');
            } else {
                result += &self.evaluate(expression, local)?;
                rest = tail;
            }
        }
        Ok(result + rest)
    }

    fn evaluate(&mut self, expression: &str, local: &Variables) -> Result<String, String> {
        let (name, mut modifier) = split_name(expression);
        if name.is_empty() {
            return Err(INVALID.into());
        }
        let mut value = self.lookup(name, local)?;
        if modifier.is_empty() {
            if value.is_none() {
                self.unset.insert(name.into());
            }
            return Ok(value.unwrap_or_default());
        }
        if let Some(rest) = modifier.strip_prefix(':') {
            modifier = rest;
            value = value.filter(|it| !it.is_empty());
        }
        let (operator, operand) = modifier.split_at_checked(1).ok_or(INVALID)?;
        match (operator, value) {
            ("-" | "?", Some(value)) => Ok(value),
            ("-", None) | ("+", Some(_)) => self.expand(operand, local),
            ("+", None) => Ok(String::new()),
            ("?", None) if operand.is_empty() => Err(format!("set {name} in .env")),
            ("?", None) => Err(format!("set {name} in .env: {operand}")),
            _ => Err(INVALID.into()),
        }
    }
}

fn split_name(text: &str) -> (&str, &str) {
    if text.starts_with(|it: char| it.is_ascii_digit()) {
        return ("", text);
    }
    let end = text.find(|it: char| !it.is_ascii_alphanumeric() && it != '_');
    text.split_at(end.unwrap_or(text.len()))
}

/// Refuses deep nesting, which bounds the recursion of `expand`.
fn split_at_closing_brace(text: &str) -> Option<(&str, &str)> {
    let mut depth = 0;
    for (index, byte) in text.bytes().enumerate() {
        match byte {
            b'{' if depth == NESTING_MAX => return None,
            b'{' => depth += 1,
            b'}' if depth == 0 => return Some((&text[..index], &text[index + 1..])),
            b'}' => depth -= 1,
            _ => {}
        }
    }
    None
}
