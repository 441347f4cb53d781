//! The settings that `CONFIG SET` changes.
//!
//! They are part of the first shard's state. The leaders of other shards copy them from there.

use super::eviction::{EvictionPolicy, POLICIES};
use super::prefixes::PrefixConfig;
use super::{StoreState, WriteContext};
use crate::arguments::Arguments;
use crate::commands::is;
use crate::entry::EntryBuilder;
use crate::error::{RedisError, RedisResult};
use crate::notify::EventFlags;
use crate::number::integer;
use crate::resp::{RespVersion, RespWriter};
use alloc::string::{String, ToString};
use alloc::{vec, vec::Vec};
use serde::{Deserialize, Serialize};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StoreConfig {
    /// The number of changes so far. A shard never goes back to older settings.
    pub(super) revision: i64,
    /// 0 if only the quota limits the data.
    maxmemory: u64,
    pub(crate) policy: EvictionPolicy,
    pub(crate) events: EventFlags,
    pub slowlog_slower_than_us: i64,
    pub slowlog_len_max: usize,
    /// The size of the batches that trimming with `~` removes.
    pub(crate) stream_batch_entries: u64,
    /// How long a script may run before other clients get `BUSY`.
    pub(super) busy_after_ms: u64,
    /// It has a snapshot record of its own.
    #[serde(skip)]
    pub(super) prefixes: PrefixConfig,
}

impl Default for StoreConfig {
    fn default() -> Self {
        Self {
            revision: 0,
            maxmemory: 0,
            policy: EvictionPolicy::default(),
            events: EventFlags::default(),
            slowlog_slower_than_us: 10_000,
            slowlog_len_max: 128,
            stream_batch_entries: 100,
            busy_after_ms: 5000,
            prefixes: PrefixConfig::default(),
        }
    }
}

impl StoreConfig {
    /// Lowers `quota` to `maxmemory`.
    pub fn cap(&self, quota: u64) -> u64 {
        match self.maxmemory {
            0 => quota,
            bytes => bytes.min(quota),
        }
    }

    pub(crate) fn settings(&self) -> [(&'static str, String); 9] {
        [
            ("lua-time-limit", self.busy_after_ms.to_string()),
            ("maxmemory", self.maxmemory.to_string()),
            ("maxmemory-policy", self.policy.name().into()),
            ("notify-keyspace-events", self.events.letters()),
            ("prefix-share", self.prefixes.default_percent.to_string()),
            ("prefix-share-overrides", self.prefixes.overrides.clone()),
            (
                "slowlog-log-slower-than",
                self.slowlog_slower_than_us.to_string(),
            ),
            ("slowlog-max-len", self.slowlog_len_max.to_string()),
            (
                "stream-node-max-entries",
                self.stream_batch_entries.to_string(),
            ),
        ]
    }

    /// Returns the settings after a `CONFIG SET` with these names and values.
    pub(crate) fn with(&self, mut pairs: Arguments<'_>) -> RedisResult<Self> {
        let mut config = self.clone();
        let names = self.settings().map(|it| it.0);
        let mut seen = Vec::new();
        while let Some(arg) = pairs.next() {
            let value = pairs.next().ok_or(RedisError::Syntax)?;
            let name = names.into_iter().find(|it| is(arg, it)).ok_or_else(|| {
                RedisError::format(format_args!(
                    "ERR Unknown option or number of arguments for CONFIG SET - '{}'",
                    String::from_utf8_lossy(arg)
                ))
            })?;
            let result = if seen.contains(&name) {
                Err("duplicate parameter")
            } else {
                config.set(name, value)
            };
            result.map_err(|reason| {
                RedisError::format(format_args!(
                    "ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}"
                ))
            })?;
            seen.push(name);
        }
        Ok(config)
    }

    fn set(&mut self, name: &str, value: &[u8]) -> Result<(), &'static str> {
        let at_least = |min| match integer(value) {
            Ok(number) if number >= min => Ok(number),
            Ok(_) => Err("argument is out of range"),
            Err(_) => Err("argument couldn't be parsed into an integer"),
        };
        match name {
            "maxmemory" => {
                self.maxmemory = bytes(value).ok_or("argument must be a memory value")?
            }
            "maxmemory-policy" => {
                let policy = POLICIES.iter().find(|it| is(value, it.0));
                self.policy = policy
                    .ok_or("argument must be an eviction policy, such as allkeys-lru")?
                    .1;
            }
            "notify-keyspace-events" => {
                self.events = EventFlags::parse(value)
                    .ok_or("Invalid event class character. Use 'Ag$lshzxeKEtmdn'.")?;
            }
            "prefix-share" => self.prefixes.set_default(value)?,
            "prefix-share-overrides" => self.prefixes.set_overrides(value)?,
            "slowlog-log-slower-than" => self.slowlog_slower_than_us = at_least(-1)?,
            "lua-time-limit" => self.busy_after_ms = at_least(0)? as u64,
            "stream-node-max-entries" => self.stream_batch_entries = at_least(1)? as u64,
            _ => self.slowlog_len_max = at_least(0)? as usize,
        }
        Ok(())
    }
}

/// Parses a size such as `100mb`.
fn bytes(text: &[u8]) -> Option<u64> {
    let (digits, unit) = text.split_at(text.iter().take_while(|it| it.is_ascii_digit()).count());
    let factor = match &*unit.to_ascii_lowercase() {
        b"" | b"b" => 1,
        b"k" => 1000,
        b"m" => 1_000_000,
        b"g" => 1_000_000_000,
        b"kb" => 1 << 10,
        b"mb" => 1 << 20,
        b"gb" => 1 << 30,
        _ => return None,
    };
    Some(integer(digits).ok()?.checked_mul(factor)? as u64)
}

impl StoreState {
    pub const fn config(&self) -> &StoreConfig {
        &self.config
    }

    /// Builds the entry that gives this shard the settings of the first one, if those are newer.
    pub fn config_entry(&self, first: &Self) -> Option<Vec<u8>> {
        (first.config.revision > self.config.revision).then(|| {
            let revision = first.config.revision.to_string();
            let settings = first.config.settings();
            let mut args = vec![b"rayos.config", revision.as_bytes()];
            args.extend(
                settings
                    .iter()
                    .flat_map(|it| [it.0.as_bytes(), it.1.as_bytes()]),
            );
            let mut builder = EntryBuilder::new(RespVersion::Resp2, 0);
            let mut prefixes = vec![b"rayos.prefixes", revision.as_bytes()];
            prefixes.extend(first.config.prefixes.leased());
            // The settings come last, because they raise the revision.
            builder.push_args(&prefixes);
            builder.push_args(&args);
            builder.as_bytes().into()
        })
    }
}

/// Handles `RAYOS.CONFIG SET|revision name value...`.
pub(crate) fn apply(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let config = &mut to.state.config;
    let revision = integer(args.at(1)).unwrap_or(config.revision.saturating_add(1));
    if revision > config.revision {
        *config = StoreConfig {
            revision,
            ..config.with(args.after(2))?
        };
        to.state.update_shares();
        to.state.count_prefixes(to.clients);
        // An admin's `CONFIG SET` may be followed by writes in the same entry, which need the usage.
        while integer(args.at(1)).is_err() && to.state.is_counting_prefixes() {
            to.state.count_prefixes(to.clients);
        }
        to.state
            .evict_excess(to.quota, to.seed, to.budget, to.clients);
    }
    reply.ok();
    Ok(())
}
