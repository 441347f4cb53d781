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

pub const INSTANCE_OPTIONS: &[Choice<InstanceOptions>] = choices! { instance, word;
    "--weight" COUNT => instance.weight = count(word)?;
    "--region" "at most 32 letters, digits and -" => instance.region = Some(parse_region(word).ok()?);
};
