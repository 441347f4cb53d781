//! Registry of services, instances and routes, identical on all nodes.
//!
//! Each is loaded from a field that holds its options as typed: `instance web 10.0.2.2:9001` holds `--weight 2`.
//! Limits: `SERVICES_MAX`, `INSTANCES_MAX`, `MESH_ROUTES_MAX`.

use super::budget::RetryBudget;
use super::message::{MeshRejection, MeshRequest};
use super::mirror::MirrorCopies;
use super::routes::{MeshRoute, RouteQuery, RouteStats, normalized};
use super::session::ProxiedRequest;
use super::{INSTANCES_MAX, MESH_ROUTES_MAX, SERVICES_MAX};
use crate::backend::{Backend, BackendId};
use crate::group::{BackendGroup, digest, hash_address};
use crate::probe::HealthCheck;
use crate::settings::{
    self, COUNT_HINT, Name, ProxySettings, SERVICE_OPTIONS, SHARED_OPTIONS, parse_count,
};
use alloc::string::String;
use alloc::vec::Vec;
use core::net::{IpAddr, SocketAddr};
use rayos_base::membership::{Region, parse_region};
use rayos_base::options::{OptionSpec, parse_options};
use rayos_base::prng::Prng;
use rayos_base::sort::IndirectSort;
use rayos_base::sorted::SortedMap;
use rayos_base::time::Instant;
use rayos_base::token_bucket::TokenBucket;
use rayos_http::StatusCode;
use rayos_http::virtual_hosts::HostSet;
use rayos_socket::packet::Endpoint;

const NO_SERVICE: MeshRejection = MeshRejection(
    StatusCode::NOT_FOUND,
    "no route matches; name a service in the Host header",
);
const LIMITED: MeshRejection = MeshRejection(
    StatusCode::TOO_MANY_REQUESTS,
    "the service's rate limit was exceeded",
);

pub const ROUTE_OPTIONS: &[OptionSpec<MeshRoute>] = choices! { route, word;
    "--host HOST" "match this host, also on ports 80 and 443",
        "a host without port or wildcard" => {
        route.host = word.into();
        (!word.is_empty() && !word.contains([':', '/', '*'])).then_some(())?;
    };
    "--path PATH" "match this path prefix",
        "a path prefix, such as /api" => {
        route.path = normalized(word).into();
        word.starts_with('/').then_some(())?;
    };
    "--header NAME=VALUE" "match this header; repeatable",
        "a header and its value, such as x-beta=1" => {
        let (name, value) = word.split_once('=').filter(|(name, _)| !name.is_empty())?;
        route.headers.push((name.into(), value.into()));
    };
    "--to SERVICE[=SHARE]" "where requests go; repeatable",
        "a service, or its share of the requests, such as web=90" => {
        let (name, weight) = word.split_once('=').unwrap_or((word, "1"));
        let weight = weight
            .parse()
            .ok()
            .filter(|weight| (1..=100).contains(weight));
        settings::parse_name(name)?;
        route.to.push((name.into(), weight?));
    };
};

pub struct MeshRegistry {
    pub services: Vec<MeshService>,
    pub routes: Vec<MeshRoute>,
    /// The hosts of routes that are served on ports 80 and 443.
    pub virtual_hosts: HostSet,
    /// The names that port 80 redirects to HTTPS.
    pub https_hosts: HostSet,
    /// This node's region.
    pub region: Option<Region>,
    /// The servers that registered themselves, and their regions, keyed by service name.
    ///
    /// `reload` merges them with the instances in the configuration.
    pub listings: SortedMap<String, Vec<(Endpoint, Option<String>)>>,
    pub copies: MirrorCopies,
    last_id: u32,
    prng: Prng,
}

impl MeshRegistry {
    pub fn new(seed: u64) -> Self {
        Self {
            services: Vec::new(),
            routes: Vec::new(),
            virtual_hosts: HostSet::default(),
            https_hosts: HostSet::default(),
            region: None,
            listings: SortedMap::new(),
            copies: MirrorCopies::default(),
            last_id: 0,
            prng: Prng::new(seed),
        }
    }

    /// Updates the registry from the configured fields. Unchanged entries keep their state and counters.
    pub fn reload<'a>(&mut self, fields: impl Iterator<Item = (&'a str, &'a str)>) {
        let mut instances: Vec<(String, Endpoint, InstanceOptions)> = Vec::new();
        let mut diversions = Vec::new();
        let mut settings: Vec<(String, ProxySettings)> = Vec::new();
        let mut old_routes = core::mem::take(&mut self.routes);

        for (field, value) in fields {
            let field: Vec<_> = field.split(' ').collect();
            let value: Vec<_> = value.split_whitespace().collect();
            match field[..] {
                ["service", name] => {
                    let mut wanted = ProxySettings::service_defaults();
                    let _ = parse_options(&value, &[SHARED_OPTIONS, SERVICE_OPTIONS], &mut wanted);
                    settings.push((name.into(), wanted));
                }
                ["instance", name, address] if instances.len() < INSTANCES_MAX => {
                    let mut instance = InstanceOptions::default();
                    let _ = parse_options(&value, &[INSTANCE_OPTIONS], &mut instance);
                    if let Some(address) = parse_endpoint(address) {
                        instances.push((name.into(), address, instance));
                    }
                }
                ["route", name] if self.routes.len() < MESH_ROUTES_MAX => {
                    let mut route = MeshRoute {
                        name: name.into(),
                        ..MeshRoute::default()
                    };
                    let _ = parse_options(&value, &[ROUTE_OPTIONS], &mut route);
                    if let Some(index) = old_routes.iter().position(|it| it.name == route.name) {
                        route.stats = old_routes.swap_remove(index).stats;
                    } else {
                        self.last_id += 1;
                        route.stats.id = self.last_id;
                    }
                    self.routes.push(route);
                }
                [kind @ ("canary" | "mirror"), name] => {
                    diversions.push((kind, name, TrafficSplit::parse(&value)))
                }
                _ => {}
            }
        }

        for (name, servers) in &self.listings {
            settings.push((name.clone(), ProxySettings::service_defaults()));
            for (address, region) in servers.iter().filter(|it| is_specified(&it.0)) {
                let region = region.as_ref().and_then(|it| parse_region(it).ok());
                instances.push((
                    name.clone(),
                    *address,
                    InstanceOptions { weight: 1, region },
                ));
            }
        }

        instances.truncate(INSTANCES_MAX);
        self.routes.sort_indirect_by_key(MeshRoute::rank);
        // Sort for a predictable round-robin order.
        instances.sort_indirect_by_key(|(_, address, _)| *address);
        self.set_services(&settings, &instances);

        for service in &mut self.services {
            let find = |kind| {
                let mut all = diversions.iter();
                all.find(|it| (it.0, it.1) == (kind, service.name.as_str()))?
                    .2
                    .clone()
            };
            service.canary = find("canary");
            service.mirror = find("mirror");
        }
    }

    fn set_services(
        &mut self,
        settings: &[(String, ProxySettings)],
        instances: &[(String, Endpoint, InstanceOptions)],
    ) {
        let named = settings.iter().map(|(name, _)| name);
        let mut names: Vec<_> = named
            .chain(instances.iter().map(|(name, ..)| name))
            .collect();
        names.sort_indirect();
        names.dedup();
        names.truncate(SERVICES_MAX);

        for service in &mut self.services {
            service.is_leaving = !names.iter().any(|name| service.name.as_str() == **name);
            if service.is_leaving {
                service.group.set_backends(&[]);
            }
        }
        self.remove_drained();

        for name in names {
            let wanted = settings.iter().find(|(it, _)| it == name);
            let mut wanted =
                wanted.map_or_else(ProxySettings::service_defaults, |(_, it)| it.clone());
            let own = instances.iter().filter(|(service, ..)| service == name);
            let weights: Vec<_> = own
                .clone()
                .map(|(_, address, it)| (*address, it.weight))
                .collect();

            // Only ready replicas are listed, and empty connections from every node would fill their logs.
            let listed = self.listings.get(name);
            let has_only_replicas = listed.is_some_and(|it| weights.len() <= it.len());
            if has_only_replicas && wanted.policy.check == HealthCheck::Connect {
                wanted.policy.check = HealthCheck::None;
            }

            let here = self.region.clone();
            let Some(service) = self.service(name, wanted) else {
                continue;
            };
            service.group.set_backends(&weights);
            for (_, address, InstanceOptions { region, .. }) in own {
                if let Ok(backend) = service.group.by_address(*address) {
                    backend.is_remote = here.is_some() && region.is_some() && here != *region;
                    backend.region = region.clone();
                }
            }
        }
    }

    /// Drops each removed service whose last request has ended.
    pub(crate) fn remove_drained(&mut self) {
        self.services
            .retain(|it| !it.is_leaving || !it.group.is_empty());
    }

    /// Finds or creates the named service and applies the settings.
    fn service(&mut self, name: &str, settings: ProxySettings) -> Option<&mut MeshService> {
        let index = self.index_of(name);
        if let Err(index) = index {
            self.last_id += 1;
            let seed = self.prng.next_u64();
            let service = MeshService::new(
                self.last_id,
                settings::parse_name(name)?,
                settings.clone(),
                seed,
            );
            self.services.insert(index, service);
        }
        let service = self.services.get_mut(index.unwrap_or_else(|index| index))?;
        service.apply_settings(settings);
        Some(service)
    }

    /// Returns the index of the named service, or the index at which to insert it to keep `services` sorted.
    fn index_of(&self, name: &str) -> Result<usize, usize> {
        self.services
            .binary_search_by(|service| service.name.as_str().cmp(name))
    }

    pub fn service_named(&self, name: &str) -> Option<&MeshService> {
        self.services.get(self.index_of(name).ok()?)
    }

    pub(crate) fn get(&mut self, id: u32) -> Option<&mut MeshService> {
        self.services.iter_mut().find(|it| it.id == id)
    }

    pub(crate) fn backend(&mut self, service: u32, id: BackendId) -> Option<&mut Backend> {
        self.get(service)?.group.backend_mut(id)
    }

    pub(crate) fn route_stats(&mut self, id: u32) -> Option<&mut RouteStats> {
        self.routes
            .iter_mut()
            .map(|it| &mut *it.stats)
            .find(|it| it.id == id)
    }

    /// Returns the index of the service that a request is routed to.
    pub fn route_request(&mut self, query: &RouteQuery<'_>) -> Option<usize> {
        self.pick_service(self.matching_route(query), query)
    }

    fn matching_route(&self, query: &RouteQuery<'_>) -> Option<usize> {
        self.routes
            .iter()
            .position(|route| route.mismatch(query).is_none())
    }

    fn pick_service(&mut self, route: Option<usize>, query: &RouteQuery<'_>) -> Option<usize> {
        let name = match route {
            Some(route) => self.routes[route].pick(&mut self.prng)?,
            None => query.service_name()?,
        };
        let index = self.index_of_host(name)?;
        let canary = self.services.get(index)?.canary.as_ref();
        let canary = canary.and_then(|it| it.pick(&mut self.prng));
        Some(
            canary
                .and_then(|name| self.index_of(name).ok())
                .unwrap_or(index),
        )
    }

    pub fn index_of_host(&self, name: &str) -> Option<usize> {
        let services = self.services.iter();
        self.index_of(name).ok().or_else(|| {
            // Host names are case-insensitive.
            let mut names = services.map(|it| it.name.as_str());
            names.position(|it| it.eq_ignore_ascii_case(name))
        })
    }

    /// Routes a request and applies the service's rate limit.
    pub fn admit(
        &mut self,
        now: Instant,
        request: &MeshRequest<'_>,
        client: IpAddr,
    ) -> Result<ProxiedRequest, MeshRejection> {
        let header = |name: &str| request.header(name);
        let mut query = RouteQuery::new(request.host, request.target, &header);
        query.is_for_virtual_host = request.is_for_virtual_host;

        let route = self.matching_route(&query);
        let admitted = match self.pick_service(route, &query) {
            Some(index) if self.services[index].admit(now) => Ok(index),
            Some(_) => Err(LIMITED),
            None => Err(NO_SERVICE),
        };

        if let Some(route) = route {
            let stats = &mut self.routes[route].stats;
            stats.requests += 1;
            stats.errors += u64::from(admitted.is_err());
        }

        let index = admitted?;
        let service = &self.services[index];
        let mut head = Vec::with_capacity(request.length + 64);
        request.write_head(client, &mut head);

        let hashed = &service.settings.hash_header;
        let hashed = match hashed.strip_prefix("cookie:") {
            Some(name) => request.cookie(name),
            None => request.header(hashed),
        };
        let key = hashed.map_or_else(|| hash_address(client), |value| digest(value.trim_ascii()));

        let mut pending = ProxiedRequest::new(now, service.id, request, head, key);
        pending.route = route.map(|it| self.routes[it].stats.id);
        pending.copy = self
            .mirror_of(index)
            .filter(|_| !pending.upgrades)
            .and_then(|mirror| self.copies.begin(self.services.get_mut(mirror)?, &pending));
        Ok(pending)
    }

    /// Returns the index of the service that gets a copy of this request, if any.
    fn mirror_of(&mut self, index: usize) -> Option<usize> {
        let name = self
            .services
            .get(index)?
            .mirror
            .as_ref()?
            .pick(&mut self.prng)?;
        self.index_of(name).ok()
    }
}

/// Parses a server's `ADDRESS:PORT`.
pub fn parse_endpoint(word: &str) -> Option<Endpoint> {
    let address = word.parse::<SocketAddr>().ok()?;
    let port = address.port();
    let address = address.ip();
    Some(Endpoint { address, port }).filter(is_specified)
}

fn is_specified(server: &Endpoint) -> bool {
    server.port != 0 && !server.address.is_unspecified()
}

counters! {
    /// Request counters of a service.
    pub struct Counters: "mesh" {
        /// Requests routed to a service.
        requests,
        /// Requests retried on another instance after a failure.
        retries,
        /// Requests that failed in the gateway or received a 5xx response.
        errors,
        /// Requests rejected by a service's rate limit.
        limited,
        /// Mirrored requests that received a response.
        mirrored,
        /// Mirrored requests that exceeded a size or concurrency limit, or received no response.
        mirrors_dropped,
    }
}

/// A percentage of a service's requests that goes to another service.
#[derive(Clone)]
pub struct TrafficSplit {
    pub to: Name,
    pub percent: u8,
}

impl TrafficSplit {
    pub fn parse(arguments: &[&str]) -> Option<Self> {
        Some(Self {
            to: settings::parse_name(arguments.first()?)?,
            percent: settings::parse_count(arguments.get(1)?)?,
        })
    }

    /// Returns the target service with a probability of `percent`.
    pub(crate) fn pick(&self, prng: &mut Prng) -> Option<&str> {
        (prng.below(100) < self.percent.into()).then_some(self.to.as_str())
    }
}

pub struct MeshService {
    /// The service's ID. It is never reused, even after the service is removed.
    pub id: u32,
    pub name: Name,
    pub settings: ProxySettings,
    pub group: BackendGroup,
    pub counters: Counters,
    pub budget: RetryBudget,
    /// Another service that answers a share of the requests in place of this one.
    pub canary: Option<TrafficSplit>,
    /// Another service that receives copies of requests.
    pub mirror: Option<TrafficSplit>,
    /// Whether the service has been removed and is finishing its last requests.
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
        service.apply_settings(settings);
        service
    }

    /// Applies the settings. Does nothing if they are unchanged, which preserves all state.
    pub fn apply_settings(&mut self, settings: ProxySettings) {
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

pub const INSTANCE_OPTIONS: &[OptionSpec<InstanceOptions>] = choices! { instance, word;
    "--weight NUMBER" "its share of the requests, from 1 to 100",
        COUNT_HINT => instance.weight = parse_count(word)?;
    "--region REGION" "its region",
        "at most 32 letters, digits and -" => instance.region = Some(parse_region(word).ok()?);
};

#[cfg(test)]
mod tests {
    use super::*;

    fn host<'a>(host: &'a str, path: &'a str) -> RouteQuery<'a> {
        RouteQuery::new(host, path, &|_| None)
    }

    #[test]
    fn replicas_are_checked_only_by_http_or_beside_other_instances() {
        let mut registry = MeshRegistry::new(1);
        let replica = (parse_endpoint("10.0.0.1:80").unwrap(), None);
        registry.listings.insert("db".into(), [replica].into());
        for (field, is_checked) in [
            (None, false),
            (Some(("service db", "--algorithm leastconn")), false),
            (Some(("service db", "--check /health")), true),
            (Some(("instance db 10.0.0.2:80", "")), true),
        ] {
            registry.reload(field.into_iter());
            let next_check = registry.services[0].group.next_deadline();
            assert_eq!(next_check.is_some(), is_checked, "{field:?}");
        }
    }

    #[test]
    fn reload_follows_the_store_and_keeps_counters() {
        let mut registry = MeshRegistry::new(1);
        let fields = [
            ("instance web 10.0.0.1:80", "--weight 2"),
            ("instance web 10.0.0.2:80", ""),
            ("service web", "--algorithm leastconn --future 1"),
            ("route api", "--path /api --to web"),
            ("nonsense", "x"),
            ("instance web nowhere", ""),
        ];
        registry.reload(fields.into_iter());
        assert_eq!(registry.route_request(&host("web.mesh", "/")), Some(0));
        assert_eq!(registry.route_request(&host("Web.MESH", "/")), Some(0));
        assert_eq!(registry.route_request(&host("other", "/api/v1")), Some(0));
        assert_eq!(registry.route_request(&host("other", "/")), None);
        let service = &mut registry.services[0];
        assert_eq!(service.settings.policy.algorithm.name(), "leastconn");
        assert!(service.admit(Instant::ZERO));
        registry.reload(fields[1..3].iter().copied());
        let service = registry.service_named("web").expect("it is known");
        assert_eq!(service.counters.requests, 1);
        let addresses = service.group.backends().iter().map(|it| it.address.port);
        assert_eq!(addresses.collect::<Vec<_>>(), [80]);
        registry.reload([].into_iter());
        assert!(registry.services.is_empty() && registry.routes.is_empty());
    }
}
