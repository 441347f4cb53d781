//! Tables of the back ends of all load balancers, or of all services.

use crate::subsystem::{Around, Call, Subsystem};
use alloc::string::{String, ToString};
use rayos_base::failure::Failure;
use rayos_base::report::Report;
use rayos_proxy::backend::Backend;
use rayos_proxy::group::Group;
use rayos_proxy::probe::Check;

/// A subsystem that has groups of back ends, each with a name.
pub trait Groups: Subsystem {
    fn groups(&self) -> impl Iterator<Item = (&str, &Group)>;
}

fn rows<G: Groups>(around: &Around) -> impl Iterator<Item = (&str, String, &Group, &Backend)> {
    around.get::<G>().groups().flat_map(|(name, group)| {
        let backends = group.backends().iter();
        backends.map(move |it| (name, it.address.to_string(), group, it))
    })
}

pub fn backends<G: Groups>(
    _: &Call<'_>,
    around: &Around,
    report: &mut Report,
) -> Result<(), Failure> {
    let mut table = report.table("servers", columns![name server state weight open]);
    for (name, address, _, it) in rows::<G>(around) {
        let state = it.state(around.now()).name();
        table.row(cells! { name, address.as_str(), state, u64::from(it.weight), it.open });
    }
    Ok(())
}

pub fn health<G: Groups>(
    _: &Call<'_>,
    around: &Around,
    report: &mut Report,
) -> Result<(), Failure> {
    let mut table = report.table("health", columns![name server state check problem]);
    for (name, address, group, it) in rows::<G>(around) {
        let check = match &group.rules.check {
            Check::None => "none",
            Check::Connect => "tcp",
            Check::Http { path, .. } => path,
        };
        let state = it.state(around.now()).name();
        table.row(cells! { name, address.as_str(), state, check, it.problem.as_str() });
    }
    Ok(())
}

pub fn breakers<G: Groups>(
    _: &Call<'_>,
    around: &Around,
    report: &mut Report,
) -> Result<(), Failure> {
    let mut table = report.table("breakers", columns![name server breaker failures_in_a_row]);
    for (name, address, _, it) in rows::<G>(around) {
        let state = it.breaker.state(around.now()).name();
        table.row(cells! { name, address.as_str(), state, u64::from(it.breaker.failures) });
    }
    Ok(())
}

pub fn metrics<G: Groups>(
    _: &Call<'_>,
    around: &Around,
    report: &mut Report,
) -> Result<(), Failure> {
    let columns = columns![name server requests rate_per_s p50_ns p99_ns errors];
    let mut table = report.table("metrics", columns);
    for (name, address, _, it) in rows::<G>(around) {
        let counters = &it.counters;
        table.row(cells! {
            name,
            address.as_str(),
            counters.requests,
            it.rate.per_s(around.now()),
            counters.latency.per_mille(500),
            counters.latency.per_mille(990),
            counters.refused + counters.broken + counters.server_errors
        });
    }
    Ok(())
}
