//! The settings of disk queues, and tenants' bandwidth limits, as resources.

use super::{Lookup, Storage};
use crate::subsystem::{Controller, Failure, KernelContext, number_in, tenant_named};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::limits::{BLOCK_REQUESTS_MAX, DISKS_MAX};
use rayos_base::quantity::Quantity;
use rayos_base::sorted::SortedMap;
use rayos_base::tenant::Tenant;
use rayos_base::unit::Unit;
use rayos_block::schedulers::IoPolicy;
use rayos_block::{BlockQueues, SubmitIo};
use rayos_config::{Configuration, Kind, Resource, ResourceError, Schema};
use serde::{Deserialize, Serialize};

/// The queue of the disk that the resource is named after.
#[derive(Default, PartialEq, Serialize, Deserialize)]
pub(super) struct QueueConfig {
    pub policy: Option<String>,
    pub depth: Option<u64>,
}

impl Resource for QueueConfig {
    const KIND: Kind = Kind::named("io").per_node();
}

impl QueueConfig {
    fn parse(&self) -> Result<(IoPolicy, usize), Failure> {
        let policy = match &self.policy {
            Some(name) => IoPolicy::parse(name).ok_or("unknown policy; see io policy")?,
            None => BlockQueues::DEFAULT_POLICY,
        };
        let max = BLOCK_REQUESTS_MAX as u64;
        let depth = number_in(1..=max)(&self.depth.unwrap_or(max))?;
        Ok((policy, depth as usize))
    }
}

/// The bytes per second that a tenant may move on each disk.
#[derive(Default, PartialEq, Serialize, Deserialize)]
pub(super) struct IoLimitConfig {
    pub rate: Option<String>,
}

impl Resource for IoLimitConfig {
    const KIND: Kind = Kind::named("io-limit").overridable();
}

impl IoLimitConfig {
    fn parse(&self, name: &str) -> Result<Option<u64>, Failure> {
        match (tenant_named(name)?, &self.rate) {
            (Tenant::KERNEL, _) => Err("the kernel cannot be limited".into()),
            (_, Some(rate)) => parse_rate_limit(rate, Unit::Bytes, "bytes/s"),
            (_, None) => Ok(None),
        }
    }
}

pub(super) const CONTROLLER: Controller = Controller {
    kinds: &[Schema::of::<QueueConfig>(), Schema::of::<IoLimitConfig>()],
    check,
    apply,
};

fn check(config: &Configuration) -> Result<(), ResourceError> {
    for (name, it) in config.all::<QueueConfig>() {
        it.parse()
            .map_err(|error| config.error::<QueueConfig>(name, error))?;
    }
    for (name, it) in config.all::<IoLimitConfig>() {
        it.parse(name)
            .map_err(|error| config.error::<IoLimitConfig>(name, error))?;
    }
    Ok(())
}

fn apply(config: &Configuration, cx: &mut KernelContext) -> Vec<ResourceError> {
    let now = cx.now();
    let queues = &mut cx.get_mut::<Storage>().queues;
    for tenant in Tenant::all().filter(|it| !it.is_temporary()) {
        let name = format!("tenant-{tenant}");
        let wanted: IoLimitConfig = config.get(&name).unwrap_or_default();
        if let Ok(rate) = wanted.parse(&name)
            && rate != queues.bandwidth_limit(tenant)
        {
            queues.set_bandwidth_limit(now, tenant, rate);
        }
    }
    let mut unused = SortedMap::from_iter(config.all::<QueueConfig>());
    for disk in 0..DISKS_MAX {
        let wanted = queues.facts(disk).and_then(|it| unused.remove(it.name));
        if let Ok((policy, depth)) = wanted.unwrap_or_default().parse()
            && let Some(queue) = queues.queue_mut(disk)
        {
            queue.set_depth(depth);
            if queues.policy(disk) != Some(policy) {
                queues.set_policy(now, disk, policy);
            }
        }
    }
    let absent = |name| config.error::<QueueConfig>(name, "there is no such disk; see disk list");
    Vec::from_iter(unused.into_keys().map(absent).chain(check(config).err()))
}

fn to_integer(quantity: Quantity) -> Option<u64> {
    let denominator = i128::from(quantity.denominator);
    let is_whole = quantity.numerator % denominator == 0;
    is_whole.then(|| u64::try_from(quantity.numerator / denominator).ok())?
}

/// Parses a rate limit, which is a positive integer or `none`. Zero is rejected because no request would ever complete.
pub(super) fn parse_rate_limit(
    word: &str,
    unit: Unit,
    name: &'static str,
) -> Result<Option<u64>, Failure> {
    if word == "none" {
        return Ok(None);
    }
    let limit = Quantity::parse(word, unit)
        .and_then(to_integer)
        .filter(|limit| *limit > 0);
    limit
        .map(Some)
        .ok_or_else(|| Failure::invalid_limit(word, name))
}
