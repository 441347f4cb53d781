//! A back end: its address, state and counters.
//!
//! Invariant: a back end gets new connections only while it passes its health checks and is in service.

use crate::breaker::{self, CircuitBreaker};
use crate::group::digest;
use crate::probe::HealthProbe;
use crate::rate::EventRate;
use rayos_base::fixed::Text;
use rayos_base::histogram::Histogram;
use rayos_base::log::{Level, LogFn};
use rayos_base::membership::Region;
use rayos_base::time::{Duration, Instant};
use rayos_http::probe::ServerHealth;
use rayos_socket::packet::Endpoint;

pub(crate) const WEIGHT_MAX: u8 = 100;

/// Identifies a back end within its group; never reused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BackendId(pub u32);

/// The state requested by the operator.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AdminState {
    Active,
    /// Open connections may finish; the back end then goes offline.
    Draining,
    Offline,
}

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum BackendState {
        Healthy => "healthy",
        /// The last health check failed, but the back end has not yet failed enough checks in a row to be unhealthy.
        Degraded => "degraded",
        Unhealthy => "unhealthy",
        Draining => "draining",
        Offline => "offline",
    }
}

counters! {
    /// Traffic and error counters of a back end.
    pub struct BackendCounters: "backend" {
        /// Connections accepted by a back end.
        connections,
        /// Requests sent to a back end. One is counted whenever a client sends data that needs a response.
        requests,
        /// Failed attempts to reach a back end.
        refused,
        /// Connections aborted by a back end.
        broken,
        /// Responses with a 5xx status that a back end sent.
        server_errors,
        /// Bytes forwarded from clients to a back end.
        sent_bytes,
        /// Bytes forwarded from a back end to clients.
        received_bytes,
        /// Time from a request to the start of the back end's response.
        latency: Histogram,
    }
}

pub struct Backend {
    pub id: BackendId,
    pub address: Endpoint,
    pub weight: u8,
    pub region: Option<Region>,
    /// Whether the back end is in a different region from this node.
    pub is_remote: bool,
    pub admin_state: AdminState,
    pub health: ServerHealth,
    pub breaker: CircuitBreaker,
    /// Why the back end is unhealthy.
    pub problem: Text<48>,
    /// Whether the state has changed since it was last logged.
    pub has_changed: bool,
    /// The time at which the back end recovered. Its slow start begins at this time.
    recovered_at: Option<Instant>,
    pub check_at: Instant,
    pub probe: Option<HealthProbe>,
    /// Number of connections that are open or being opened.
    pub open: usize,
    /// Credit for smooth weighted round-robin.
    pub credit: i64,
    /// Whether the back end is to be removed when its last connection ends.
    pub is_leaving: bool,
    /// Hash of the address; the same on every node.
    pub identity: u64,
    pub counters: BackendCounters,
    pub rate: EventRate,
}

impl Backend {
    pub(crate) fn new(address: Endpoint, weight: u8) -> Self {
        let name = Text::<64>::format(format_args!("{address}"));
        Self {
            id: BackendId(0),
            address,
            weight,
            region: None,
            is_remote: false,
            admin_state: AdminState::Active,
            health: ServerHealth::with_initial_state(true),
            breaker: CircuitBreaker::default(),
            problem: Text::new(),
            has_changed: false,
            recovered_at: None,
            check_at: Instant::ZERO,
            probe: None,
            open: 0,
            credit: 0,
            is_leaving: false,
            identity: digest(name.as_bytes()),
            counters: BackendCounters::default(),
            rate: EventRate::default(),
        }
    }

    pub fn state(&self, now: Instant) -> BackendState {
        self.state_with(self.admin_state, now)
    }

    /// Returns the state that the back end would have with another admin state.
    pub fn state_with(&self, admin_state: AdminState, now: Instant) -> BackendState {
        let is_closed = self.breaker.state(now) == breaker::BreakerState::Closed;
        match admin_state {
            AdminState::Draining if self.open > 0 => BackendState::Draining,
            AdminState::Draining | AdminState::Offline => BackendState::Offline,
            AdminState::Active if !self.health.is_healthy || !is_closed => BackendState::Unhealthy,
            AdminState::Active if self.health.failures > 0 => BackendState::Degraded,
            AdminState::Active => BackendState::Healthy,
        }
    }

    /// Returns a sort key that puts healthy back ends before degraded ones, and then local before remote.
    ///
    /// Only the back ends with the lowest key get traffic.
    pub(crate) const fn rank(&self) -> (bool, bool) {
        (self.health.failures > 0, self.is_remote)
    }

    /// Whether the back end may be used when no other is available. Ignores the circuit breaker.
    pub(crate) fn is_last_resort(&self) -> bool {
        self.admin_state == AdminState::Active && self.health.is_healthy
    }

    /// Returns the weight to use for balancing. It is 0 while the back end is ineligible, and is reduced during slow
    /// start.
    pub(crate) fn effective_weight(&self, now: Instant, slow_start: Duration) -> u64 {
        let is_open = self.breaker.state(now) == breaker::BreakerState::Open;
        if self.admin_state != AdminState::Active || !self.health.is_healthy || is_open {
            return 0;
        }
        let whole = u64::from(self.weight) * 1000;
        let warm = self
            .recovered_at
            .map_or(slow_start, |since| now.since(since));
        if warm >= slow_start {
            return whole;
        }
        // Does not overflow for a slow start of up to an hour.
        (whole * warm.as_nanos() / slow_start.as_nanos()).max(1)
    }

    /// Records a change of health, found by checks or by real traffic.
    pub(crate) fn on_health_change(&mut self, now: Instant, problem: Option<&str>) {
        self.has_changed = true;
        self.problem.set_truncated(problem.unwrap_or_default());
        self.recovered_at = problem.is_none().then_some(now);
    }

    /// Logs the current state under the name of the balancer or service.
    pub fn log_state(&self, now: Instant, name: &str, log: &mut LogFn<'_>) {
        let address = self.address;
        let state = self.state(now);
        let (level, why) = match state {
            BackendState::Unhealthy => (Level::Warn, self.problem.as_str()),
            _ => (Level::Info, ""),
        };
        let colon = if why.is_empty() { "" } else { ": " };
        let state = state.name();
        let text = format_args!("{name}: {address} is {state}{colon}{why}");
        log(level, text);
    }

    /// Whether open connections must be closed.
    pub fn is_offline(&self) -> bool {
        self.admin_state == AdminState::Offline
    }

    pub(crate) fn on_response(&mut self, now: Instant, latency: Duration) {
        self.counters.requests += 1;
        self.counters.latency.add(latency);
        self.rate.record_event(now);
    }

    /// Records that a connection has ended.
    pub fn on_connection_closed(&mut self) {
        invariant!(self.open > 0, "a connection of a back end has ended twice");
        self.open = self.open.saturating_sub(1);
        if self.admin_state == AdminState::Draining && self.open == 0 {
            self.admin_state = AdminState::Offline;
            self.has_changed = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use core::net::{IpAddr, Ipv4Addr};

    #[test]
    fn recovered_backend_ramps_up_its_share() {
        let address = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let mut backend = Backend::new(Endpoint { address, port: 80 }, 2);
        let at = |seconds| Instant::ZERO + Duration::from_secs(seconds);
        let slow_start = Duration::from_secs(10);
        assert_eq!(backend.effective_weight(at(0), slow_start), 2000);
        backend.on_health_change(at(5), Some("connection refused"));
        backend.on_health_change(at(20), None);
        let shares = [20, 21, 25, 30, 99].map(|now| backend.effective_weight(at(now), slow_start));
        assert_eq!(shares, [1, 200, 1000, 2000, 2000]);
        assert_eq!(backend.effective_weight(at(20), Duration::ZERO), 2000);
    }
}
