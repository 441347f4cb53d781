//! Router advertisements: valid ones apply, and forged ones evict nothing.

use super::{OWN_MAC, Rig, ethernet};
use crate::limits::{ROUTER_PREFIXES_MAX, ROUTERS_MAX};
use crate::routes::RouteSource;
use core::net::{IpAddr, Ipv6Addr};
use rayos_base::time::Duration;
use rayos_socket::checksum::InternetChecksum;
use std::string::{String, ToString};
use std::vec::Vec;

const NODES: &str = "ff02::1";
const REAL: &str = "fe80::1";
/// The on-link and autonomous flags.
const BOTH: u8 = 0xc0;

fn ip(text: &str) -> Ipv6Addr {
    text.parse().unwrap()
}

/// An ICMPv6 message from a neighbour, with a valid checksum.
fn message(source: Ipv6Addr, destination: Ipv6Addr, hop_limit: u8, bytes: &[u8]) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    let from = IpAddr::V6(source);
    let to = IpAddr::V6(destination);
    let mut sum = InternetChecksum::pseudo_header(from, to, 58, bytes.len());
    sum.add(&bytes);
    bytes[2..4].copy_from_slice(&sum.checksum().to_be_bytes());
    let mut packet = std::vec![0x60, 0, 0, 0, 0, bytes.len() as u8, 58, hop_limit];
    packet.extend_from_slice(&source.octets());
    packet.extend_from_slice(&destination.octets());
    packet.extend_from_slice(&bytes);
    let [.., a, b] = source.octets();
    let to = if destination.is_multicast() {
        [0x33, 0x33, 0, 0, 0, 1]
    } else {
        OWN_MAC
    };
    ethernet(to, [2, 0, 0, 0, a, b], 0x86dd, &packet)
}

/// A router advertisement with a router lifetime of 30 minutes and the given options.
fn advertisement(options: &[Vec<u8>]) -> Vec<u8> {
    let mut bytes = std::vec![134, 0, 0, 0, 1, 0, 0x07, 0x08, 0, 0, 0, 0, 0, 0, 0, 0];
    bytes.extend(options.concat());
    bytes
}

fn prefix(text: &str, length: u8, flags: u8) -> Vec<u8> {
    let mut option = std::vec![
        3, 4, length, flags, 0, 0, 0x1c, 0x20, 0, 0, 0x0e, 0x10, 0, 0, 0, 0
    ];
    option.extend_from_slice(&ip(text).octets());
    option
}

fn servers(list: &[&str]) -> Vec<u8> {
    let mut option = std::vec![25, 1 + 2 * list.len() as u8, 0, 0, 0, 0, 0x0e, 0x10];
    list.iter()
        .for_each(|server| option.extend_from_slice(&ip(server).octets()));
    option
}

fn announce(rig: &mut Rig, router: &str, options: &[Vec<u8>]) {
    let frame = message(ip(router), ip(NODES), 255, &advertisement(options));
    let sent = rig.inject(&frame);
    answer(rig, ip(REAL), sent);
}

/// Answers neighbour solicitations for `router`; returns all frames that the stack sent.
fn answer(rig: &mut Rig, router: Ipv6Addr, sent: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
    let mut all = sent.clone();
    for sent in sent {
        let is_solicitation = sent.get(54) == Some(&135) && sent[62..78] == router.octets();
        if is_solicitation {
            let source = <[u8; 16]>::try_from(&sent[22..38]).unwrap();
            let mut answer = std::vec![136, 0, 0, 0, 0xe0, 0, 0, 0];
            answer.extend_from_slice(&router.octets());
            answer.extend_from_slice(&[2, 1, 2, 0, 0, 0, 0, 1]);
            all.extend(rig.inject(&message(router, source.into(), 255, &answer)));
        }
    }
    all
}

/// Non-link-local addresses, in order of creation.
fn addresses(rig: &Rig) -> Vec<String> {
    let (_, known) = rig.stack.interfaces().nth(1).unwrap();
    let all = known.slaac.addresses().map(|own| own.address.to_string());
    all.filter(|text| !text.starts_with("fe80")).collect()
}

fn name_servers(rig: &Rig) -> Vec<String> {
    let servers = rig.stack.name_servers(&[]);
    servers.iter().map(ToString::to_string).collect()
}

fn default_router(rig: &mut Rig) -> Option<String> {
    let mut routes = rig.stack.routes();
    let route =
        routes.find(|route| route.source == RouteSource::Router && route.prefix.length == 0)?;
    route.gateway.map(|gateway| gateway.to_string())
}

#[test]
fn only_valid_on_link_advertisements_are_accepted() {
    let mut rig = Rig::new();
    let good = advertisement(&[prefix("2001:db8:1::", 64, BOTH)]);
    let mut other_code = good.clone();
    other_code[1] = 1;
    let mut cut_off = good.clone();
    cut_off.truncate(good.len() - 8);
    for (source, hop_limit, bytes) in [
        (REAL, 254, &good),
        ("2001:db8::1", 255, &good),
        (REAL, 255, &other_code),
        (REAL, 255, &cut_off),
    ] {
        rig.inject(&message(ip(source), ip(NODES), hop_limit, bytes));
        assert!(addresses(&rig).is_empty());
        assert_eq!(default_router(&mut rig), None);
    }
    rig.inject(&message(ip(REAL), ip(NODES), 255, &good));
    assert_eq!(addresses(&rig), ["2001:db8:1:0:5054:ff:fe00:1"]);
    assert_eq!(default_router(&mut rig).as_deref(), Some(REAL));
}

#[test]
fn only_routable_autonomous_prefixes_create_addresses() {
    for bad in [
        prefix("ff02::", 64, BOTH),
        prefix("fe80::", 64, BOTH),
        prefix("::", 64, BOTH),
        prefix("::1", 64, BOTH),
        prefix("::ffff:10.0.0.0", 64, BOTH),
        prefix("64:ff9b::", 64, BOTH),
        prefix("100::", 64, BOTH),
        prefix("2001:db8::", 48, BOTH),
        prefix("2001:db8::", 0, BOTH),
        prefix("2001:db8::", 200, BOTH),
        prefix("2001:db8::", 64, 0),
    ] {
        let mut rig = Rig::new();
        announce(&mut rig, REAL, std::slice::from_ref(&bad));
        assert!(addresses(&rig).is_empty(), "{bad:x?}");
        let mut routes = rig.stack.routes();
        // Only a prefix of plausible length becomes an on-link route.
        assert!(
            routes.all(|route| route.gateway.is_some()
                || route.prefix.address.is_ipv4()
                || route.prefix.length == 48),
            "{bad:x?}"
        );
    }
}

#[test]
fn invalid_name_servers_are_ignored() {
    let mut rig = Rig::new();
    let advertised = ["::", "::1", "ff02::1", "fe80::1", "2001:db8::53"];
    announce(&mut rig, REAL, &[servers(&advertised)]);
    assert_eq!(name_servers(&rig), ["fe80::1", "2001:db8::53"]);
    // An option with an invalid length is ignored.
    let mut rig = Rig::new();
    let mut cut = servers(&["2001:db8::53"]);
    cut[1] = 4;
    cut.extend_from_slice(&[0; 8]);
    announce(&mut rig, REAL, &[cut]);
    assert!(name_servers(&rig).is_empty());
}

/// Advertises forged routers, each with many prefixes and name servers.
fn flood(rig: &mut Rig, routers: core::ops::Range<u16>) {
    for number in routers {
        let router = std::format!("fe80::bad:{number:x}");
        let prefixes = (0..9).map(|index| {
            let network = std::format!("2001:bad:{number:x}:{index}::");
            prefix(&network, 64, BOTH)
        });
        let mut options: Vec<_> = prefixes.collect();
        options.push(servers(&["2001:bad::1", "2001:bad::2", "2001:bad::3"]));
        announce(rig, &router, &options);
    }
}

#[test]
fn forged_routers_do_not_displace_a_reachable_one() {
    let real = [prefix("2001:db8:1::", 64, BOTH), servers(&["2001:db8::53"])];
    for is_first in [true, false] {
        let mut rig = Rig::new();
        if !is_first {
            flood(&mut rig, 0..100);
        }
        announce(&mut rig, REAL, &real);
        flood(&mut rig, 100..400);
        rig.run_for(Duration::from_secs(2));
        assert_eq!(default_router(&mut rig).as_deref(), Some(REAL));
        let own = "2001:db8:1:0:5054:ff:fe00:1";
        assert!(addresses(&rig).iter().any(|known| known == own));
        assert!(addresses(&rig).len() <= 1 + (ROUTERS_MAX - 1) * ROUTER_PREFIXES_MAX);
        assert_eq!(name_servers(&rig)[0], "2001:db8::53");
        // Packets through the real router use the address from its prefix.
        let to = "2001:bad:18f::7".parse().unwrap();
        let path = rig.tx().path(super::TENANT, None, to, None);
        let source = path.map(|path| path.source.to_string());
        assert_eq!(source.as_deref(), Some(own));
        rig.stack.visit_usages(&mut |usage| {
            assert!(usage.name != "ROUTES_MAX" || usage.refused == Some(0));
        });
    }
}

#[test]
fn an_unreachable_router_is_replaced_by_another() {
    let mut rig = Rig::new();
    announce(&mut rig, REAL, &[prefix("2001:db8:1::", 64, BOTH)]);
    rig.run_for(Duration::from_secs(2));
    let other = "fe80::2";
    let frame = message(ip(other), ip(NODES), 255, &advertisement(&[]));
    let sent = rig.inject(&frame);
    answer(&mut rig, ip(other), sent);
    assert_eq!(default_router(&mut rig).as_deref(), Some(REAL));
    // Traffic triggers probes, which the first router does not answer.
    let _ping = rig.ping(ip("2001:db8:9::1"));
    rig.run_for(Duration::from_secs(20));
    assert_eq!(default_router(&mut rig).as_deref(), Some(other));
}

#[test]
fn the_lowest_valid_mtu_is_used() {
    let mtu = |rig: &Rig| rig.stack.interfaces().nth(1).unwrap().1.mtu();
    let option = |mtu: u32| {
        let mut option = std::vec![5, 1, 0, 0];
        option.extend_from_slice(&mtu.to_be_bytes());
        option
    };

    let mut rig = Rig::new();
    for (advertised, expected) in [(9000, 1500), (1279, 1500), (1500, 1500), (1400, 1400)] {
        announce(&mut rig, REAL, &[option(advertised)]);
        assert_eq!(mtu(&rig), expected, "{advertised}");
    }

    // A lease may lower the MTU, but IPv6 keeps its minimum.
    let known = rig.stack.interfaces.get_mut(1).unwrap();
    known.leased_mtu = Some(600);
    assert_eq!(known.mtu(), 600);

    rig.introduce_peer();
    for (to, segment) in [("10.0.0.2", 560_u16), (REAL, 1220)] {
        let remote = rayos_socket::packet::Endpoint::new(to.parse().unwrap(), 80);
        let source = rig.tx().path(super::TENANT, None, remote.address, None);
        let source = source.unwrap().source;
        let now = rig.now;
        let tcp = &mut rig.tcp;
        tcp.connect(now, super::TENANT, source, remote).unwrap();
        rig.tick();

        let advertised = [&[2, 4][..], &segment.to_be_bytes()].concat();
        let sent = rig.take_sent();
        let sent = answer(&mut rig, ip(REAL), sent);
        let mut syns = sent.iter().filter(|frame| frame[12..14] != [8, 6]);
        assert!(
            syns.any(|syn| syn.windows(4).any(|option| option == advertised)),
            "{to}"
        );
    }
}
