//! The text forms of small values, such as `8081:80` for a published port.
//!
//! People read and edit the configuration file, so serde stores such a value as its text and not as a table of its
//! fields. A field opts in with `#[serde(with = "...")]`, naming the module `one`, `optional` or `list` below.

use alloc::format;
use alloc::string::{String, ToString};
use core::net::IpAddr;
use rayos_base::failure::excerpt;
use rayos_base::quantity::{self, parse_size};
use rayos_base::tenant::Tenant;
use rayos_base::time::Duration;
use serde::de::Error;

/// A value that users write as one word.
pub trait TextForm: Sized + PartialEq {
    /// Describes the valid texts, for error messages.
    const EXPECTED: &str;

    fn parse_text(text: &str) -> Option<Self>;

    fn to_text(&self) -> String;

    /// Whether the value is valid: parsing its text form gives the same value again. A parser that fills in the fields
    /// directly can build invalid values, such as a mount point with a colon, and those could not be stored.
    fn is_valid(&self) -> bool {
        Self::parse_text(&self.to_text()).as_ref() == Some(self)
    }
}

/// Implements `TextForm` for a type that has a function `parse` and implements `Display`.
macro_rules! text_form {
    ($type:ty, $expected:literal) => {
        impl $crate::text::TextForm for $type {
            const EXPECTED: &str = $expected;

            fn parse_text(text: &str) -> Option<Self> {
                Self::parse(text)
            }

            fn to_text(&self) -> alloc::string::String {
                alloc::string::ToString::to_string(self)
            }
        }
    };
}
pub(crate) use text_form;

/// Parses a duration as the shell writes it (`7d`, `10min`) or as Docker does (`1m30s`).
pub fn parse_duration(text: &str) -> Option<Duration> {
    quantity::parse_duration(text).or_else(|| {
        let nanos = rayos_compose::parse_duration(text).ok()?.as_nanos();
        u64::try_from(nanos).ok().map(Duration::from_nanos)
    })
}

/// Formats `amount` in the first of `units` that divides it, or else with the suffix `base`.
fn in_whole_units(amount: u64, units: &[(&str, u64)], base: &str) -> String {
    let mut units = units.iter();
    match units.find(|(_, factor)| amount >= *factor && amount.is_multiple_of(*factor)) {
        Some((unit, factor)) => format!("{}{unit}", amount / factor),
        None => format!("{amount}{base}"),
    }
}

impl TextForm for Duration {
    const EXPECTED: &str = "a duration, such as 1m30s or 7d";

    fn parse_text(text: &str) -> Option<Self> {
        parse_duration(text)
    }

    fn to_text(&self) -> String {
        const SECOND: u64 = 1_000_000_000;
        const UNITS: [(&str, u64); 5] = [
            ("d", 86_400 * SECOND),
            ("h", 3_600 * SECOND),
            ("s", SECOND),
            ("ms", SECOND / 1000),
            ("us", SECOND / 1_000_000),
        ];
        let base = if *self == Self::ZERO { "s" } else { "ns" };
        in_whole_units(self.as_nanos(), &UNITS, base)
    }
}

/// The text form of a `u64` is a size in bytes, such as `16M`. Other numbers do not use `TextForm`.
impl TextForm for u64 {
    const EXPECTED: &str = "a size, such as 16M";

    fn parse_text(text: &str) -> Option<Self> {
        parse_size(text)
    }

    fn to_text(&self) -> String {
        in_whole_units(*self, &[("G", 1 << 30), ("M", 1 << 20), ("K", 1 << 10)], "")
    }
}

impl TextForm for Tenant {
    const EXPECTED: &str = "the number of a tenant, from 1 to 63";

    fn parse_text(text: &str) -> Option<Self> {
        Self::parse(text).filter(|it| !it.is_temporary())
    }

    fn to_text(&self) -> String {
        self.to_string()
    }
}

/// Accepts only addresses that a container can have: no unspecified, loopback or multicast address.
impl TextForm for IpAddr {
    const EXPECTED: &str = "a unicast address, such as 172.20.0.2";

    fn parse_text(text: &str) -> Option<Self> {
        let address: Self = text.parse().ok()?;
        let is_special =
            address.is_unspecified() || address.is_loopback() || address.is_multicast();
        (!is_special).then_some(address)
    }

    fn to_text(&self) -> String {
        self.to_string()
    }
}

fn decode<T: TextForm, E: Error>(text: &str) -> Result<T, E> {
    T::parse_text(text).ok_or_else(|| invalid(text, T::EXPECTED))
}

fn invalid<E: Error>(text: &str, expected: &str) -> E {
    E::custom(format_args!(
        "invalid value \"{}\"; expected {expected}",
        excerpt(text)
    ))
}

/// Serialises a field of type `T` as its text form.
pub(crate) mod one {
    use super::{String, TextForm, decode};
    use serde::{Deserialize, Deserializer, Serializer};

    pub(crate) fn serialize<T: TextForm, S: Serializer>(
        value: &T,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&value.to_text())
    }

    pub(crate) fn deserialize<'de, T: TextForm, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<T, D::Error> {
        decode(&String::deserialize(deserializer)?)
    }
}

/// Serialises a field of type `Option<T>` as an optional text.
pub(crate) mod optional {
    use super::{String, TextForm, decode};
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(crate) fn serialize<T: TextForm, S: Serializer>(
        value: &Option<T>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        value.as_ref().map(T::to_text).serialize(serializer)
    }

    pub(crate) fn deserialize<'de, T: TextForm, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Option<T>, D::Error> {
        let text = Option::<String>::deserialize(deserializer)?;
        text.as_deref().map(decode).transpose()
    }
}

/// Serialises a field of type `Vec<T>` as a list of texts.
pub(crate) mod list {
    use super::{String, TextForm, decode};
    use alloc::vec::Vec;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(crate) fn serialize<T: TextForm, S: Serializer>(
        values: &[T],
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        let mut texts = Vec::new();
        for value in values {
            texts.push(value.to_text());
        }
        texts.serialize(serializer)
    }

    pub(crate) fn deserialize<'de, T: TextForm, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Vec<T>, D::Error> {
        let mut values = Vec::new();
        for text in &Vec::<String>::deserialize(deserializer)? {
            values.push(decode(text)?);
        }
        Ok(values)
    }
}
