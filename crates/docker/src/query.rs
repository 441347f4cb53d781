//! The parameters in the URL of a request.

use crate::time::parse_time;
use crate::{ApiError, Filters};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::failure::excerpt;
use rayos_base::wall_time::WallTime;
use rayos_http::percent_decode;

/// A parameter with an empty value counts as absent.
#[derive(Clone, Default, Debug)]
pub struct Query(Vec<(String, String)>);

impl Query {
    pub fn parse(text: &str) -> Self {
        let text = text.replace('+', " ");
        let pairs = text.split('&').filter_map(|pair| pair.split_once('='));
        let given = pairs.filter(|(_, value)| !value.is_empty());
        Self(
            given
                .map(|(name, value)| (decode(name), decode(value)))
                .collect(),
        )
    }

    /// The values of a parameter that may be repeated.
    pub fn all(&self, name: &str) -> Vec<&str> {
        let named = self.0.iter().filter(|(key, _)| key == name);
        named.map(|(_, value)| value.as_str()).collect()
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.all(name).first().copied()
    }

    pub fn flag(&self, name: &str) -> bool {
        self.flag_or(name, false)
    }

    pub fn flag_or(&self, name: &str, default: bool) -> bool {
        let Some(value) = self.get(name) else {
            return default;
        };
        !["0", "no", "false", "none"].contains(&value.to_ascii_lowercase().as_str())
    }

    pub fn number(&self, name: &str) -> Result<Option<i64>, ApiError> {
        let parse = |value: &str| value.parse().map_err(|_| invalid(name, value));
        self.get(name).map(parse).transpose()
    }

    pub fn time(&self, name: &str) -> Result<Option<WallTime>, ApiError> {
        let parse = |value: &str| parse_time(value).ok_or_else(|| invalid(name, value));
        self.get(name).map(parse).transpose()
    }

    /// Fails if a filter is not one of `known`.
    pub fn filters(&self, known: &[&str]) -> Result<Filters, ApiError> {
        Filters::parse(self.get("filters").unwrap_or_default(), known)
    }
}

fn invalid(name: &str, value: &str) -> ApiError {
    ApiError::bad_request(format!("invalid value for {name}: {}", excerpt(value)))
}

pub(crate) fn decode(text: &str) -> String {
    String::from_utf8_lossy_owned(percent_decode(text))
}
