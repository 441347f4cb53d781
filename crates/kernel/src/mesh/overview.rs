//! Tables of the back ends of all load balancers, or of all services.

use crate::subsystem::{Call, KernelContext, Subsystem};
use alloc::string::{String, ToString};
use rayos_base::failure::Failure;
use rayos_base::report::Report;
use rayos_proxy::backend::Backend;
use rayos_proxy::group::BackendGroup;
use rayos_proxy::probe::HealthCheck;

/// A subsystem that has groups of back ends, each with a name.
pub(super) trait BackendGroups: Subsystem {
    fn of(cx: &KernelContext) -> &Self;

    fn groups(&self) -> impl Iterator<Item = (&str, &BackendGroup)>;
}

fn rows<G: BackendGroups>(
    cx: &KernelContext,
) -> impl Iterator<Item = (&str, String, &BackendGroup, &Backend)> {
    G::of(cx).groups().flat_map(|(name, group)| {
        let backends = group.backends().iter();
        backends.map(move |it| (name, it.address.to_string(), group, it))
    })
}

pub(super) fn backends<G: BackendGroups>(
    _: &Call,
    cx: &KernelContext,
    report: &mut Report,
) -> Result<(), Failure> {
    let mut table = report.table("servers", columns![name server state weight open]);
    for (name, address, _, it) in rows::<G>(cx) {
        let state = it.state(cx.now()).name();
        table.row(cells! { name, address.as_str(), state, u64::from(it.weight), it.open });
    }
    Ok(())
}

pub(super) fn health<G: BackendGroups>(
    _: &Call,
    cx: &KernelContext,
    report: &mut Report,
) -> Result<(), Failure> {
    let mut table = report.table("health", columns![name server state check problem]);
    for (name, address, group, it) in rows::<G>(cx) {
        let check = match &group.policy.check {
            HealthCheck::None => "none",
            HealthCheck::Connect => "tcp",
            HealthCheck::Http { path, .. } => path,
        };
        let state = it.state(cx.now()).name();
        table.row(cells! { name, address.as_str(), state, check, it.problem.as_str() });
    }
    Ok(())
}

pub(super) fn breakers<G: BackendGroups>(
    _: &Call,
    cx: &KernelContext,
    report: &mut Report,
) -> Result<(), Failure> {
    let mut table = report.table(
        "breakers",
        columns![name server breaker consecutive_failures],
    );
    for (name, address, _, it) in rows::<G>(cx) {
        let state = it.breaker.state(cx.now()).name();
        table.row(cells! { name, address.as_str(), state, u64::from(it.breaker.failures) });
    }
    Ok(())
}

pub(super) fn metrics<G: BackendGroups>(
    _: &Call,
    cx: &KernelContext,
    report: &mut Report,
) -> Result<(), Failure> {
    let columns = columns![name server requests rate_per_s p50_ns p99_ns errors];
    let mut table = report.table("metrics", columns);
    for (name, address, _, it) in rows::<G>(cx) {
        let counters = &it.counters;
        table.row(cells! {
            name,
            address.as_str(),
            counters.requests,
            it.rate.per_second(cx.now()),
            counters.latency.quantile_per_mille(500),
            counters.latency.quantile_per_mille(990),
            counters.refused + counters.broken + counters.server_errors
        });
    }
    Ok(())
}
