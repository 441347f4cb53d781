//! A mesh service: its instances, settings and rate limit.

use super::budget::RetryBudget;
use crate::group::BackendGroup;
use crate::settings::{self, Name, ProxySettings};
use rayos_base::prng::Prng;
use rayos_base::time::Instant;
use rayos_base::token_bucket::TokenBucket;

counters! {
    /// Request counters of a service.
    pub struct Counters: "mesh" {
        /// Requests for a service.
        requests,
        /// Requests retried on another instance after a failure.
        retries,
        /// Requests that failed in the gateway or received a 5xx response.
        errors,
        /// Requests rejected by a service's rate limit.
        limited,
        /// Mirrored requests that received a response.
        mirrored,
        /// Mirrored requests dropped because of a size or concurrency limit, or for lack of a response.
        mirrors_dropped,
    }
}

/// A percentage of a service's requests that goes to another service.
#[derive(Clone)]
pub struct Diversion {
    pub to: Name,
    pub percent: u8,
}

impl Diversion {
    pub fn parse(arguments: &[&str]) -> Option<Self> {
        Some(Self {
            to: settings::name(arguments.first()?)?,
            percent: settings::count(arguments.get(1)?)?,
        })
    }

    /// Returns the target service with a probability of `percent`.
    pub(crate) fn pick(&self, prng: &mut Prng) -> Option<&str> {
        (prng.below(100) < self.percent.into()).then_some(self.to.as_str())
    }
}

pub struct MeshService {
    /// Never reused, even after removal.
    pub id: u32,
    pub name: Name,
    pub settings: ProxySettings,
    pub group: BackendGroup,
    pub counters: Counters,
    pub budget: RetryBudget,
    /// Answers requests instead of this service.
    pub canary: Option<Diversion>,
    /// Gets copies of requests.
    pub mirror: Option<Diversion>,
    /// The service has been removed and is finishing its last requests.
    pub is_leaving: bool,
    limiter: Option<TokenBucket>,
}

impl MeshService {
    pub(crate) fn new(id: u32, name: Name, settings: ProxySettings, seed: u64) -> Self {
        let group = BackendGroup::new(settings.policy.clone(), seed);
        let mut service = Self {
            id,
            name,
            settings: ProxySettings::default(),
            group,
            counters: Counters::default(),
            budget: RetryBudget::default(),
            canary: None,
            mirror: None,
            is_leaving: false,
            limiter: None,
        };
        service.set(settings);
        service
    }

    /// Applies the settings. Does nothing if they are unchanged, which preserves all state.
    pub fn set(&mut self, settings: ProxySettings) {
        if self.settings == settings {
            return;
        }
        self.group.policy = settings.policy.clone();
        let rate = settings.requests_per_s;
        self.limiter = (rate > 0).then(|| TokenBucket::new(rate, rate));
        self.settings = settings;
    }

    /// Counts a request and returns whether the rate limit allows it.
    pub(crate) fn admit(&mut self, now: Instant) -> bool {
        self.counters.requests += 1;
        self.budget.on_request();
        let limiter = self.limiter.as_mut();
        let is_taken = limiter.is_none_or(|limiter| limiter.take(now, 1).is_ok());
        self.counters.limited += u64::from(!is_taken);
        is_taken
    }
}
