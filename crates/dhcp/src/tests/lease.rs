//! Lease validation and the routes derived from a lease.

use crate::*;
use DhcpError::{Address, Mask, ServerAddress};
use rayos_base::time::{Duration, Instant};
use std::vec::Vec;

fn ack(address: [u8; 4], mask: [u8; 4]) -> DhcpMessage {
    let mut message = DhcpMessage::new(DhcpMessageType::Ack, 1, [2, 0, 0, 0, 0, 1]);
    message.your_address = Ipv4Addr::from(address);
    message.server = Some(Ipv4Addr::new(10, 0, 0, 1));
    message.lease_seconds = Some(800);
    message.parameters.subnet_mask = Some(Ipv4Addr::from(mask));
    message
}

fn accept(message: &DhcpMessage) -> Result<Lease, DhcpError> {
    Lease::from_reply(message, Instant::ZERO, &mut DhcpErrorCounts::default())
}

fn routed(lease: &Lease) -> Vec<(Ipv4Addr, u8, Ipv4Addr)> {
    let routes = lease.routes();
    routes
        .map(|route| (route.destination, route.prefix, route.router))
        .collect()
}

#[test]
fn t1_and_t2_use_defaults_unless_the_server_sends_valid_ones() {
    let at = |seconds| Some(Instant::ZERO + Duration::from_secs(seconds));
    for (given, times) in [
        ((None, None), (400, 700)),
        ((Some(100), Some(200)), (100, 200)),
        ((Some(200), Some(100)), (400, 700)),
        ((Some(100), Some(800)), (400, 700)),
        ((Some(0), Some(100)), (400, 700)),
        ((Some(100), None), (400, 700)),
    ] {
        let mut message = ack([10, 0, 0, 9], [255, 255, 255, 0]);
        (message.renew_seconds, message.rebind_seconds) = given;
        let found = accept(&message).unwrap().times;
        assert_eq!(
            (found.renew, found.rebind),
            (at(times.0), at(times.1)),
            "{given:?}"
        );
        assert_eq!(found.expire, at(800));
    }
}

#[test]
fn invalid_addresses_and_masks_are_rejected() {
    for (address, mask, expected) in [
        ([10, 0, 0, 9], [255, 255, 255, 0], None),
        ([10, 0, 0, 9], [255, 255, 255, 255], None),
        ([10, 0, 0, 8], [255, 255, 255, 254], None),
        ([10, 0, 0, 8], [255, 255, 255, 252], Some(Address)),
        ([10, 0, 0, 11], [255, 255, 255, 252], Some(Address)),
        ([0, 0, 0, 9], [255, 255, 255, 0], Some(Address)),
        ([240, 0, 0, 9], [255, 255, 255, 0], Some(Address)),
        ([10, 0, 0, 9], [0, 0, 0, 0], Some(Mask)),
        ([10, 0, 0, 9], [255, 0, 255, 0], Some(Mask)),
    ] {
        assert_eq!(
            accept(&ack(address, mask)).err(),
            expected,
            "{address:?} {mask:?}"
        );
    }
    let mut message = ack([172, 16, 0, 9], [0; 4]);
    message.parameters.subnet_mask = None;
    assert_eq!(accept(&message).unwrap().prefix, 16);
}

#[test]
fn a_router_outside_of_the_subnet_is_reached_over_a_route_of_its_own() {
    let mut message = ack([10, 0, 0, 9], [255, 255, 255, 255]);
    let any = Ipv4Addr::UNSPECIFIED;
    let router = Ipv4Addr::new(10, 9, 9, 1);
    message.parameters.routers.push(router).unwrap();
    let lease = accept(&message).unwrap();
    assert_eq!(routed(&lease), [(router, 32, any), (any, 0, router)]);
    assert_eq!(lease.gateway(), Some(router));
}

#[test]
fn classless_routes_replace_the_routers() {
    let mut message = ack([10, 0, 0, 9], [255, 255, 255, 0]);
    let any = Ipv4Addr::UNSPECIFIED;
    let router = Ipv4Addr::new(10, 0, 0, 1);
    let destination = Ipv4Addr::new(192, 168, 0, 0);
    message.parameters.routers.push(router).unwrap();
    let prefix = 16;
    let route = LeasedRoute {
        destination,
        prefix,
        router,
    };
    message.parameters.routes.push(route).unwrap();
    let mut lease = accept(&message).unwrap();
    assert_eq!(routed(&lease), [(destination, 16, router)]);
    assert_eq!(lease.gateway(), None);
    lease.parameters.routes.clear();
    assert_eq!(routed(&lease), [(any, 0, router)]);
}

#[test]
fn the_leased_address_is_not_accepted_as_a_router() {
    let mut message = ack([10, 0, 0, 9], [255, 255, 255, 0]);
    message
        .parameters
        .routers
        .push(message.your_address)
        .unwrap();
    let mut errors = DhcpErrorCounts::default();
    let lease = Lease::from_reply(&message, Instant::ZERO, &mut errors).unwrap();
    assert_eq!((lease.gateway(), errors.count_of(ServerAddress)), (None, 1));
}
