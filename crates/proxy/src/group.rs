//! A group of interchangeable back ends, with selection and health checks.
//!
//! The `source` algorithm is rendezvous hashing with one hash per unit of weight. A client maps to the same back end on
//! every node, and when a back end is removed only its own clients move.

use crate::affinity::Affinity;
use crate::backend::{AdminState, Backend, BackendId, BackendState};
use crate::probe::{HealthCheck, HealthProbe};
use crate::settings::UpstreamProtocol;
use crate::{BACKENDS_MAX, breaker};
use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_base::fixed::Text;
use rayos_base::prng::Prng;
use rayos_base::report::Report;
use rayos_base::time::{Duration, Instant};
use rayos_http::probe::{HealthThresholds, ServerHealth};
use rayos_socket::packet::Endpoint;
use rayos_socket::stream::{Streams, TlsMode};

/// Balancing and health check settings of a group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BalancePolicy {
    pub algorithm: BalanceAlgorithm,
    pub check: HealthCheck,
    pub protocol: UpstreamProtocol,
    pub interval: Duration,
    pub thresholds: HealthThresholds,
    /// Time over which a recovered back end ramps up to its full share.
    pub slow_start: Duration,
    /// How long an idle client stays bound to its back end; 0 disables affinity.
    pub stick: Duration,
    pub tls_mode: TlsMode,
}

impl Default for BalancePolicy {
    fn default() -> Self {
        Self {
            algorithm: BalanceAlgorithm::RoundRobin,
            check: HealthCheck::Connect,
            protocol: UpstreamProtocol::Http1,
            interval: Duration::from_secs(2),
            thresholds: HealthThresholds { rise: 2, fall: 3 },
            slow_start: Duration::ZERO,
            stick: Duration::ZERO,
            tls_mode: TlsMode::None,
        }
    }
}

pub struct BackendGroup {
    pub policy: BalancePolicy,
    backends: Vec<Backend>,
    /// The health checks of removed back ends. The connections of these checks still need to be closed.
    abandoned: Vec<HealthProbe>,
    affinity: Affinity,
    prng: Prng,
    last_id: u32,
    high_water: usize,
    pub refused: u64,
}

pub(crate) const FULL: &str = "too many servers (at most 32); remove one";
pub const DUPLICATE: &str = "the server was already added; see lb show";
pub const UNKNOWN: &str = "there is no such server; see lb show";

impl BackendGroup {
    pub fn new(policy: BalancePolicy, seed: u64) -> Self {
        Self {
            policy,
            backends: Vec::new(),
            abandoned: Vec::new(),
            affinity: Affinity::default(),
            prng: Prng::new(seed),
            last_id: 0,
            high_water: 0,
            refused: 0,
        }
    }

    pub fn add(&mut self, address: Endpoint, weight: u8) -> Result<(), &'static str> {
        if self.backends.iter().any(|it| it.address == address) {
            return Err(DUPLICATE);
        }
        if self.backends.len() >= BACKENDS_MAX {
            self.refused += 1;
            return Err(FULL);
        }
        self.last_id += 1;
        let mut backend = Backend::new(address, weight);
        backend.id = BackendId(self.last_id);
        self.backends.push(backend);
        self.high_water = self.high_water.max(self.backends.len());
        Ok(())
    }

    fn remove_drained(&mut self) {
        let drained = self
            .backends
            .extract_if(.., |it| it.is_leaving && it.open == 0);
        self.abandoned.extend(drained.filter_map(|it| it.probe));
    }

    /// Whether all back ends and health check connections are gone.
    pub fn is_empty(&self) -> bool {
        self.backends.is_empty() && self.abandoned.is_empty()
    }

    /// Sets the back ends and their weights. Back ends that are not in `wanted` are drained and then removed.
    pub fn set_backends(&mut self, wanted: &[(Endpoint, u8)]) {
        for backend in &mut self.backends {
            let weight = wanted
                .iter()
                .find(|(address, _)| *address == backend.address);
            backend.is_leaving = weight.is_none();
            backend.admin_state = match weight {
                Some((_, weight)) => {
                    backend.weight = *weight;
                    AdminState::Active
                }
                None => AdminState::Draining,
            };
        }
        self.remove_drained();
        for (address, weight) in wanted {
            // The error can be ignored: existing back ends were updated above, and those that do not fit are counted in
            // `refused`.
            let _ = self.add(*address, *weight);
        }
    }

    pub(crate) fn by_address(&mut self, address: Endpoint) -> Result<&mut Backend, &'static str> {
        let mut backends = self.backends.iter_mut();
        backends.find(|it| it.address == address).ok_or(UNKNOWN)
    }

    /// Takes a back end out of service, or returns it to service.
    pub fn set_admin_state(
        &mut self,
        address: Endpoint,
        admin_state: AdminState,
    ) -> Result<&Backend, &'static str> {
        let backend = self.by_address(address)?;
        backend.admin_state = match admin_state {
            AdminState::Draining if backend.open == 0 => AdminState::Offline,
            admin_state => admin_state,
        };
        Ok(backend)
    }

    pub fn backends(&self) -> &[Backend] {
        &self.backends
    }

    pub const fn peak_backend_count(&self) -> usize {
        self.high_water
    }

    pub fn backend_mut(&mut self, id: BackendId) -> Option<&mut Backend> {
        self.backends.iter_mut().find(|it| it.id == id)
    }

    pub fn healthy_count(&self, now: Instant) -> usize {
        let backends = self.backends.iter();
        backends
            .filter(|it| it.state(now) == BackendState::Healthy)
            .count()
    }

    /// Returns a function that computes a back end's share of the traffic. Back ends in `tried` get no share.
    pub(crate) fn shares<'a>(
        &self,
        now: Instant,
        tried: &'a [BackendId],
    ) -> impl Fn(&Backend) -> u64 + use<'a> {
        let best = self.best_rank(now, tried);
        let slow_start = self.policy.slow_start;
        move |backend| match best {
            _ if tried.contains(&backend.id) => 0,
            Some(best) if backend.rank() == best => backend.effective_weight(now, slow_start),
            // Trying a back end is better than failing outright, so circuit breakers are ignored if there is no
            // alternative.
            None if backend.is_last_resort() => u64::from(backend.weight),
            _ => 0,
        }
    }

    /// Chooses a back end for a client's connection, skipping the back ends in `tried`.
    pub fn choose(&mut self, now: Instant, client: u64, tried: &[BackendId]) -> Option<BackendId> {
        let algorithm = self.policy.algorithm;
        let stick = self.policy.stick;
        let share = self.shares(now, tried);
        let known = self.affinity.find(now, client, stick);
        let mut known = self
            .backends
            .iter()
            .filter(|it| Some(it.id) == known && share(it) > 0);
        let id = match known.next() {
            Some(backend) => backend.id,
            None => {
                let prng = &mut self.prng;
                let index = choose(algorithm, &mut self.backends, &share, client, prng)?;
                self.backends.get(index)?.id
            }
        };
        if stick > Duration::ZERO {
            self.affinity.record(now, client, id);
        }
        let backend = self.backend_mut(id)?;
        backend.open += 1;
        backend.breaker.on_attempt(now);
        Some(id)
    }

    /// Whether a back end outside `tried` is available.
    pub(crate) fn has_others(&self, now: Instant, tried: &[BackendId]) -> bool {
        self.best_rank(now, tried).is_some()
    }

    fn best_rank(&self, now: Instant, tried: &[BackendId]) -> Option<(bool, bool)> {
        let others = self.backends.iter().filter(|it| !tried.contains(&it.id));
        let eligible = others.filter(|it| it.effective_weight(now, self.policy.slow_start) > 0);
        eligible.map(Backend::rank).min()
    }

    /// Records that a back end accepted a connection or responded.
    pub fn on_success(&mut self, now: Instant, id: BackendId) {
        if let Some(backend) = self.backend_mut(id)
            && backend.breaker.on_success()
        {
            backend.on_health_change(now, None);
        }
    }

    /// Records a failed connection or request.
    pub fn on_failure(&mut self, now: Instant, id: BackendId, problem: &str) {
        if let Some(backend) = self.backend_mut(id)
            && backend.breaker.on_failure(now)
        {
            backend.on_health_change(now, Some(problem));
        }
    }

    /// Records that an attempt has failed and that its connection is closed.
    pub fn on_refused(&mut self, now: Instant, id: BackendId, problem: &str) {
        if let Some(backend) = self.backend_mut(id) {
            backend.counters.refused += 1;
            backend.on_connection_closed();
        }
        self.on_failure(now, id, problem);
    }

    /// Starts the health checks that are due, and collects the results of those that have finished.
    pub fn poll_health_checks(&mut self, now: Instant, streams: &mut dyn Streams) {
        self.remove_drained();
        if self.policy.check == HealthCheck::None {
            return self.cancel_health_checks(streams);
        }
        self.abandoned
            .drain(..)
            .for_each(|probe| probe.abort(streams));

        let policy = &self.policy;
        for backend in &mut self.backends {
            if backend.probe.is_none()
                && backend.check_at <= now
                && backend.admin_state != AdminState::Offline
            {
                backend.check_at = now + policy.interval;
                backend.probe = HealthProbe::begin(now, backend.address, policy, streams);
            }

            let Some(probe) = &mut backend.probe else {
                continue;
            };
            let Some(result) = probe.step(now, streams) else {
                continue;
            };
            backend.probe = None;

            let problem = result.as_ref().err().map(|problem| problem.as_str());
            if backend
                .health
                .on_check(problem.is_none(), policy.thresholds)
            {
                backend.on_health_change(now, problem);
            } else if matches!(
                backend.state(now),
                BackendState::Healthy | BackendState::Degraded
            ) {
                backend.problem.set_truncated(problem.unwrap_or_default());
            }

            if problem.is_none() && backend.breaker.state(now) == breaker::BreakerState::HalfOpen {
                backend.breaker.on_success();
                backend.on_health_change(now, None);
            }
        }
    }

    /// Adds a table of all back ends to the report.
    pub fn report(&self, title: &'static str, now: Instant, report: &mut Report) {
        let columns = columns![
            server state weight open connections requests rate_per_s p50_ns p99_ns refused broken problem
        ];
        let mut table = report.table(title, columns);
        for backend in &self.backends {
            let address = Text::<64>::format(format_args!("{}", backend.address));
            let counters = &backend.counters;
            table.row(cells! {
                address.as_str(),
                backend.state(now).name(),
                u64::from(backend.weight),
                backend.open,
                counters.connections,
                counters.requests,
                backend.rate.per_second(now),
                counters.latency.quantile_per_mille(500),
                counters.latency.quantile_per_mille(990),
                counters.refused,
                counters.broken,
                backend.problem.as_str()
            });
        }
    }

    /// Closes the connections of all health checks, and discards the checks' results.
    pub fn cancel_health_checks(&mut self, streams: &mut dyn Streams) {
        self.abandoned
            .drain(..)
            .for_each(|probe| probe.abort(streams));
        for backend in &mut self.backends {
            if core::mem::replace(&mut backend.health, ServerHealth::with_initial_state(true))
                .failures
                > 0
            {
                backend.problem.set_truncated("");
            }
            if let Some(probe) = backend.probe.take() {
                probe.abort(streams);
            }
        }
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        let checked = self
            .backends
            .iter()
            .filter(|it| it.admin_state != AdminState::Offline);
        let checked = checked.filter(|_| self.policy.check != HealthCheck::None);
        let deadlines = checked.map(|it| match &it.probe {
            Some(probe) => probe.deadline(),
            None => it.check_at,
        });
        deadlines.min()
    }

    /// Visits the back ends whose state has changed since the last call.
    pub fn take_changes(&mut self, visit: &mut dyn FnMut(&Backend)) {
        for backend in self.backends.iter_mut().filter(|it| it.has_changed) {
            backend.has_changed = false;
            visit(backend);
        }
    }
}

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum BalanceAlgorithm {
        RoundRobin => "roundrobin",
        LeastConnections => "leastconn",
        Source => "source",
        Random => "random",
    }
}

/// Returns the index of the back end for this client. `share` gives a back end's effective weight, or 0 if it is
/// ineligible.
pub(crate) fn choose(
    algorithm: BalanceAlgorithm,
    backends: &mut [Backend],
    share: &dyn Fn(&Backend) -> u64,
    client: u64,
    prng: &mut Prng,
) -> Option<usize> {
    match algorithm {
        BalanceAlgorithm::RoundRobin => round_robin(backends, share, |_| 0),
        BalanceAlgorithm::LeastConnections => {
            round_robin(backends, share, |backend| backend.open as u64 + 1)
        }
        BalanceAlgorithm::Source => rendezvous(backends, share, client),
        BalanceAlgorithm::Random => {
            let mut draw = || weighted_random(backends.iter().map(share), prng);
            let one = draw()?;
            let other = draw()?;
            let load = |index: usize| {
                let backend = &backends[index];
                load(backend.open as u64 + 1, share(backend))
            };
            Some(if load(other) < load(one) { other } else { one })
        }
    }
}

/// Picks a random index with a probability proportional to its share.
pub(crate) fn weighted_random(
    shares: impl Iterator<Item = u64> + Clone,
    prng: &mut Prng,
) -> Option<usize> {
    let mut drawn = prng.below(shares.clone().sum());
    shares.enumerate().find_map(|(index, share)| {
        let is_chosen = drawn < share;
        drawn = drawn.saturating_sub(share);
        is_chosen.then_some(index)
    })
}

/// Picks the least busy back end. Ties are broken by smooth weighted round-robin: each back end gains its share as
/// credit, and the chosen one loses the sum of the shares.
fn round_robin(
    backends: &mut [Backend],
    share: &dyn Fn(&Backend) -> u64,
    busy: fn(&Backend) -> u64,
) -> Option<usize> {
    let mut total = 0;
    let mut best = None;
    for (index, backend) in backends.iter_mut().enumerate() {
        let share = share(backend);
        if share == 0 {
            continue;
        }
        backend.credit += share as i64;
        total += share as i64;
        let rank = (load(busy(backend), share), -backend.credit);
        if best.is_none_or(|(best_rank, _)| rank < best_rank) {
            best = Some((rank, index));
        }
    }
    let (_, index) = best?;
    backends[index].credit -= total;
    Some(index)
}

/// Returns how busy a back end is relative to its share, in arbitrary units.
fn load(busy: u64, share: u64) -> u64 {
    (busy << 32) / share.max(1)
}

fn rendezvous(backends: &[Backend], share: &dyn Fn(&Backend) -> u64, client: u64) -> Option<usize> {
    let candidates = backends.iter().enumerate();
    let candidates = candidates.filter(|(_, backend)| share(backend) > 0);
    let best = candidates.max_by_key(|(_, backend)| {
        let replicas = 0..u64::from(backend.weight);
        replicas
            .map(|replica| mix(client ^ mix(backend.identity.wrapping_add(replica))))
            .max()
    });
    best.map(|(index, _)| index)
}

/// A well-mixed hash that is the same on every node.
pub(crate) fn digest(bytes: &[u8]) -> u64 {
    let start = 0xcbf2_9ce4_8422_2325;
    let hash = bytes.iter().fold(start, |hash: u64, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    });
    mix(hash)
}

pub fn hash_address(address: IpAddr) -> u64 {
    match address {
        IpAddr::V4(address) => digest(&address.octets()),
        IpAddr::V6(address) => digest(&address.octets()),
    }
}

/// The MurmurHash3 finaliser: each input bit flips half of the output bits.
const fn mix(mut word: u64) -> u64 {
    word = (word ^ (word >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
    word = (word ^ (word >> 33)).wrapping_mul(0xc4ce_b9fe_1a85_ec53);
    word ^ (word >> 33)
}

#[cfg(test)]
mod tests {
    use super::*;
    use core::net::{IpAddr, Ipv4Addr};
    use rayos_socket::packet::Endpoint;
    use rayos_socket::stream::memory::MemoryStreams;
    use std::vec::Vec;

    const CLIENTS: u64 = 20_000;

    fn end(port: u16) -> Endpoint {
        let address = IpAddr::V4(Ipv4Addr::LOCALHOST);
        Endpoint { address, port }
    }

    fn group(ports: core::ops::RangeInclusive<u16>) -> BackendGroup {
        let mut group = BackendGroup::new(BalancePolicy::default(), 1);
        for port in ports {
            assert_eq!(group.add(end(port), 1), Ok(()));
        }
        group
    }

    fn at(seconds: u64) -> Instant {
        Instant::ZERO + Duration::from_secs(seconds)
    }

    #[test]
    fn a_check_without_a_free_connection_changes_nothing() {
        for is_reachable in [false, true] {
            let mut group = group(1..=1);
            let mut streams = MemoryStreams::default();
            streams.is_reachable = is_reachable;
            for minute in 0..9 {
                group.poll_health_checks(at(60 * minute), &mut streams);
                assert_eq!(group.backends()[0].health.is_healthy, is_reachable);
                streams.is_full = true;
            }
        }
    }

    #[test]
    fn a_client_stays_with_its_back_end_until_that_one_is_dead() {
        let mut group = group(1..=3);
        group.policy.stick = Duration::from_secs(60);
        let first = group.choose(at(0), 7, &[]).expect("three are healthy");
        for second in 1..50 {
            assert!(group.choose(at(second), second + 100, &[]).is_some());
            assert_eq!(group.choose(at(second), 7, &[]), Some(first));
        }
        (0..3).for_each(|_| group.on_failure(at(50), first, "connection refused"));
        let second = group.choose(at(50), 7, &[]).expect("two are healthy");
        assert_ne!(second, first);
        // The first back end is eligible again, but the client stays with the second.
        assert_eq!(group.choose(at(52), 7, &[]), Some(second));
    }

    #[test]
    fn draining_backend_goes_offline_after_its_last_connection() {
        let mut group = group(1..=2);
        let open = [(); 4].map(|()| group.choose(at(0), 0, &[]).expect("both are healthy"));
        let drained = group
            .set_admin_state(end(1), AdminState::Draining)
            .expect("it is there");
        let id = drained.id;
        assert_eq!(drained.state(at(0)), BackendState::Draining);
        for _ in 0..9 {
            assert_ne!(group.choose(at(1), 0, &[]), Some(id));
        }
        for id in open {
            group
                .backend_mut(id)
                .expect("it is there")
                .on_connection_closed();
        }
        assert_eq!(group.backends()[0].state(at(1)), BackendState::Offline);
    }

    #[test]
    fn refusing_backend_is_not_retried_for_the_same_connection() {
        let mut group = group(1..=3);
        let mut tried = Vec::new();
        while let Some(id) = group.choose(at(0), 0, &tried) {
            tried.push(id);
        }
        assert_eq!(tried.len(), 3);
    }

    #[test]
    fn a_full_group_refuses_and_counts() {
        let mut group = group(1..=BACKENDS_MAX as u16);
        assert_eq!(group.add(end(1), 1), Err(DUPLICATE));
        assert_eq!(group.add(end(99), 1), Err(FULL));
        assert_eq!(
            (group.refused, group.peak_backend_count()),
            (1, BACKENDS_MAX)
        );
    }

    #[test]
    fn first_failed_check_removes_a_backend_and_two_passes_restore_it() {
        let mut group = group(1..=1);
        let mut streams = MemoryStreams::default();
        let mut states = Vec::new();
        for second in 0..8 {
            streams.is_reachable = second > 1;
            group.poll_health_checks(at(second), &mut streams);
            states.push(group.healthy_count(at(second)));
        }
        assert_eq!(states, [0, 0, 0, 0, 1, 1, 1, 1]);
        assert_eq!(
            streams.open_end_count(),
            3,
            "the servers' ends of three checks"
        );
    }

    #[test]
    fn one_failed_check_moves_traffic_away_unless_nobody_else_is_left() {
        let mut group = group(1..=2);
        for has_passed in [true, false] {
            group.backends[0]
                .health
                .on_check(has_passed, group.policy.thresholds);
        }
        assert_eq!(group.backends[0].state(at(0)), BackendState::Degraded);
        assert_eq!(
            [(); 3].map(|()| group.choose(at(0), 0, &[])),
            [Some(BackendId(2)); 3]
        );
        assert_eq!(group.choose(at(0), 0, &[BackendId(2)]), Some(BackendId(1)));
    }

    #[test]
    fn removing_a_back_end_closes_its_check() {
        let check = HealthCheck::Http {
            path: "/".into(),
            expected: "".into(),
        };
        let mut group = group(1..=1);
        group.policy.check = check;
        let mut streams = MemoryStreams::default();
        group.poll_health_checks(at(0), &mut streams);
        assert_eq!(streams.open_end_count(), 2);
        group.set_backends(&[]);
        group.poll_health_checks(at(0), &mut streams);
        assert_eq!(streams.open_end_count(), 1, "the server's end");
    }

    fn backends(weights: &[u8]) -> Vec<Backend> {
        let weights = weights.iter().enumerate();
        let backends = weights.map(|(index, weight)| {
            let address = IpAddr::V4(Ipv4Addr::new(10, 0, 0, index as u8));
            Backend::new(Endpoint { address, port: 80 }, *weight)
        });
        backends.collect()
    }

    fn weight(backend: &Backend) -> u64 {
        backend.weight.into()
    }

    /// The index of the back end chosen for each client.
    fn choices(algorithm: BalanceAlgorithm, backends: &mut [Backend]) -> Vec<usize> {
        let prng = &mut Prng::new(1);
        let clients = 0..CLIENTS;
        let choice = clients.map(|client| choose(algorithm, backends, &weight, mix(client), prng));
        choice.map(|it| it.expect("there are some")).collect()
    }

    #[test]
    fn each_gets_its_share_whatever_the_algorithm() {
        for algorithm in [BalanceAlgorithm::RoundRobin, BalanceAlgorithm::Source] {
            let mut backends = backends(&[1, 2, 7]);
            let choices = choices(algorithm, &mut backends);
            for (index, weight) in [1, 2, 7].into_iter().enumerate() {
                let count = choices.iter().filter(|it| **it == index).count() as u64;
                let expected = CLIENTS * weight / 10;
                assert!(count.abs_diff(expected) < CLIENTS / 100, "{algorithm:?}");
            }
        }
    }

    #[test]
    fn weighted_round_robin_is_smooth() {
        let mut backends = backends(&[5, 1, 1]);
        let picks = choices(BalanceAlgorithm::RoundRobin, &mut backends);
        assert_eq!(picks[..7], [0, 0, 1, 0, 2, 0, 0]);
        assert_eq!(picks[..7], picks[7..14]);
    }

    #[test]
    fn when_one_of_ten_goes_only_its_own_clients_move() {
        let mut backends = backends(&[1; 10]);
        let before = choices(BalanceAlgorithm::Source, &mut backends);
        backends[3].weight = 0;
        let after = choices(BalanceAlgorithm::Source, &mut backends);
        let moved = before
            .iter()
            .zip(&after)
            .filter(|(one, other)| one != other);
        let moved: Vec<_> = moved.map(|(one, _)| *one).collect();
        assert!(moved.iter().all(|index| *index == 3));
        let share = moved.len() as u64 * 100 / CLIENTS;
        assert!((9..=11).contains(&share), "{share} % have moved");
    }

    #[test]
    fn the_least_busy_for_its_weight_is_next_and_idle_ones_take_turns() {
        for algorithm in [BalanceAlgorithm::LeastConnections, BalanceAlgorithm::Random] {
            let mut backends = backends(&[1, 1, 2]);
            let prng = &mut Prng::new(1);
            for _ in 0..400 {
                let index = choose(algorithm, &mut backends, &weight, 0, prng);
                backends[index.expect("there are some")].open += 1;
            }
            let open: Vec<_> = backends.iter().map(|it| it.open).collect();
            for (open, expected) in open.into_iter().zip([100_usize, 100, 200]) {
                assert!(open.abs_diff(expected) <= 8, "{algorithm:?}: {open}");
            }
        }
        let mut idle = backends(&[1; 4]);
        let picks = choices(BalanceAlgorithm::LeastConnections, &mut idle);
        assert_eq!(picks[..5], [0, 1, 2, 3, 0]);
    }

    #[test]
    fn backend_without_a_share_is_never_chosen() {
        for algorithm in BalanceAlgorithm::ALL {
            let mut backends = backends(&[0, 3, 0]);
            assert!(choices(algorithm, &mut backends).iter().all(|it| *it == 1));
            let nobody = choose(algorithm, &mut backends, &|_| 0, 1, &mut Prng::new(1));
            assert_eq!(nobody, None);
        }
    }
}
