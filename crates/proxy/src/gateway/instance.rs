//! The options of an instance, as held in the store.

use crate::settings::{COUNT, count};
use rayos_base::membership::{Region, parse_region};
use rayos_base::options::Choice;

pub struct InstanceOptions {
    pub weight: u8,
    pub region: Option<Region>,
}

impl Default for InstanceOptions {
    fn default() -> Self {
        Self {
            weight: 1,
            region: None,
        }
    }
}

pub const INSTANCE_OPTIONS: &[Choice<InstanceOptions>] = &[
    Choice {
        name: "--weight",
        expected: COUNT,
        set: |instance, word| {
            instance.weight = count(word)?;
            Some(())
        },
    },
    Choice {
        name: "--region",
        expected: "at most 32 letters, digits and -",
        set: |instance, word| {
            instance.region = Some(parse_region(word).ok()?);
            Some(())
        },
    },
];
