//! Benchmark workload: a full mesh whose requests match the last route.

use super::registry::MeshRegistry;
use super::routes::RouteQuery;
use super::{INSTANCES_MAX, MESH_ROUTES_MAX, SERVICES_MAX};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::time::Instant;

pub fn full_registry() -> MeshRegistry {
    let mut fields: Vec<(String, String)> = Vec::new();
    for number in 0..INSTANCES_MAX {
        let service = number % SERVICES_MAX;
        let field = format!("instance service-{service} 10.0.0.1:{}", 1000 + number);
        fields.push((field, String::new()));
    }
    for number in 1..MESH_ROUTES_MAX {
        let options = format!("--path /api/service-{number} --to service-{number}");
        fields.push((format!("route route-{number}"), options));
    }
    fields.push(("route last".into(), "--path /api --to service-0".into()));
    let mut registry = MeshRegistry::new(1);
    let fields = fields.iter();
    registry.reload(fields.map(|(field, options)| (field.as_str(), options.as_str())));
    registry
}

/// Resolves route, service and instance for one request. Returns whether all were found.
pub fn resolve_request(registry: &mut MeshRegistry, now: Instant, client: u64) -> bool {
    let query = RouteQuery::new("shop.example", "/api/service-x/orders?page=2", &|_| None);
    let index = registry.route_request(&query);
    let service = index.and_then(|index| registry.services.get_mut(index));
    let Some(group) = service.map(|service| &mut service.group) else {
        return false;
    };
    let chosen = group.choose(now, client, &[]);
    let backend = chosen.and_then(|id| group.backend_mut(id));
    backend
        .map(|backend| backend.on_connection_closed())
        .is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_mesh_finds_an_instance_by_its_last_route() {
        let mut registry = full_registry();
        assert_eq!(registry.services.len(), SERVICES_MAX);
        assert_eq!(registry.routes.len(), MESH_ROUTES_MAX);
        assert_eq!(
            registry.routes.last().map(|route| &*route.name),
            Some("last")
        );
        assert!(resolve_request(&mut registry, Instant::ZERO, 1));
    }
}
