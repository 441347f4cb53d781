//! DHCP clients and every kind of server, on a simulated link.

use rayos_base::seeds::seeds;
use rayos_base::time::Duration;
use rayos_dhcp::{DhcpError, DhcpInput, DhcpMessageType, LEASE_INFINITE};
use rayos_sim::dhcp::{DhcpServer, Fault, Link};
use std::net::Ipv4Addr;

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);

const fn hours(hours: u64) -> Duration {
    Duration::from_secs(3600 * hours)
}

const fn minutes(minutes: u64) -> Duration {
    Duration::from_secs(60 * minutes)
}

const fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn one(seed: u64, fault: Option<Fault>) -> Link {
    let mut server = DhcpServer::new(1, seed);
    server.fault = fault;
    Link::new(seed, 1, vec![server])
}

fn bind(link: &mut Link) -> Ipv4Addr {
    assert!(
        link.run_until(seconds(2), |link| link.is_bound(0)),
        "no lease"
    );
    address(link, 0).expect("a bound client has an address")
}

fn address(link: &Link, index: usize) -> Option<Ipv4Addr> {
    let lease = link.checkers[index].configured.as_ref();
    lease.map(|lease| lease.address)
}

fn sent(link: &Link, kind: DhcpMessageType) -> u64 {
    link.clients[0].view().messages.count_of(kind)
}

#[test]
fn an_honest_server_gives_a_lease_within_two_seconds() {
    for seed in 0..20 {
        let mut link = one(seed, None);
        bind(&mut link);
        let view = link.clients[0].view();
        let lease = view.lease.expect("bound");
        assert_eq!(lease.gateway(), Some(Ipv4Addr::new(10, 1, 0, 1)));
        assert_eq!(
            (lease.prefix, &lease.parameters.domain_name[..]),
            (24, "sim.test")
        );
        assert_eq!(view.errors.nonzero().count(), 0);
    }
}

#[test]
fn renews_at_half_of_the_lease_and_never_loses_it() {
    let mut link = one(1, None);
    let first = bind(&mut link);
    link.run_for(hours(10));
    // One initial request, then a renewal every half hour (T1) for ten hours.
    assert_eq!(sent(&link, DhcpMessageType::Request), 1 + 2 * 10);
    assert_eq!(address(&link, 0), Some(first));
    assert_eq!(link.checkers[0].configurations, 1);
}

#[test]
fn rebinds_where_the_renewal_is_not_answered() {
    let mut link = one(2, Some(Fault::IgnoresRenewals));
    bind(&mut link);
    assert!(link.run_until(HOUR, |link| link.clients[0].view().state == "renewing"));
    let began = link.now();
    assert!(link.run_until(HOUR, |link| link.clients[0].view().state == "rebinding"));
    let waited = link.now().since(began).as_millis();
    assert_eq!(waited, 3_600_000 * 3 / 8);
    assert!(link.run_until(SECOND, |link| link.is_bound(0)));
    assert_eq!(link.checkers[0].configurations, 1);
}

#[test]
fn keeps_the_address_and_keeps_asking_when_the_lease_expires() {
    let mut link = one(3, None);
    let own = bind(&mut link);
    link.servers[0].fault = Some(Fault::Silent);
    link.run_for(HOUR);
    assert_eq!(address(&link, 0), Some(own));
    assert_eq!(link.clients[0].view().state, "selecting");
    link.servers[0].fault = None;
    assert!(link.run_until(minutes(2), |link| link.is_bound(0)));
}

#[test]
fn drops_the_address_on_a_nak() {
    let mut link = one(4, None);
    let before = bind(&mut link);
    link.servers[0].clear_bindings();
    link.servers[0].fault = Some(Fault::NakStorm);
    assert!(link.run_until(HOUR, |link| address(link, 0).is_none()));
    assert!(sent(&link, DhcpMessageType::Nak) >= 1);
    link.servers[0].fault = None;
    assert!(link.run_until(minutes(2), |link| link.is_bound(0)));
    assert_eq!(address(&link, 0), Some(before));
}

#[test]
fn declines_an_address_that_answers_its_probe_and_takes_another() {
    let mut link = one(5, None);
    let taken = Ipv4Addr::new(10, 1, 0, 20);
    link.add_static_host(1, taken);
    assert!(link.run_until(SECOND, |link| link.checkers[0].declines == 1));
    let declined_at = link.now();
    assert_eq!(link.clients[0].view().state, "declined");
    assert!(link.run_until(MINUTE, |link| link.is_bound(0)));
    assert!(link.now().since(declined_at) >= seconds(10));
    assert!(address(&link, 0).is_some_and(|address| address != taken));
    assert!(link.servers[0].received.contains(&DhcpMessageType::Decline));
}

#[test]
fn defends_its_address_once_and_yields_on_a_second_conflict() {
    let mut link = one(6, None);
    let own = bind(&mut link);
    link.run_for(MINUTE);
    link.add_static_host(1, own);
    link.run_for(SECOND);
    assert_eq!(address(&link, 0), Some(own));
    link.announce_address(own);
    link.run_for(SECOND);
    assert_eq!((address(&link, 0), link.checkers[0].declines), (None, 1));
    assert!(link.run_until(MINUTE, |link| link.is_bound(0)));
    assert!(address(&link, 0).is_some_and(|address| address != own));
}

#[test]
fn its_own_packets_are_no_conflict() {
    let mut link = one(7, None);
    let own = bind(&mut link);
    for _ in 0..50 {
        let sender_mac = link.clients[0].view().identity.hardware_address;
        let sender_ip = own;
        let target_ip = own;
        link.step_client(
            0,
            DhcpInput::ArpSeen {
                sender_mac,
                sender_ip,
                target_ip,
            },
        );
    }
    assert_eq!(address(&link, 0), Some(own));
}

#[test]
fn a_released_address_is_known_to_the_server_and_asked_for_again() {
    let mut link = one(8, None);
    let own = bind(&mut link);
    let client_id = link.clients[0].view().identity.client_id.clone();
    link.step_client(0, DhcpInput::Release);
    link.run_for(HOUR);
    assert_eq!(link.clients[0].view().state, "released");
    assert!(link.servers[0].binding(&client_id).is_none());
    link.step_client(0, DhcpInput::Renew);
    assert_eq!(bind(&mut link), own);
}

#[test]
fn inform_asks_for_parameters_beside_the_lease() {
    let mut link = one(9, None);
    bind(&mut link);
    link.step_client(0, DhcpInput::Inform { address: None });
    link.run_for(MINUTE);
    assert_eq!(
        link.servers[0].received.last(),
        Some(&DhcpMessageType::Inform)
    );
    assert_eq!(sent(&link, DhcpMessageType::Ack), 2);
    assert!(link.is_bound(0));
    link.servers[0].fault = Some(Fault::Silent);
    link.step_client(0, DhcpInput::Inform { address: None });
    link.run_for(minutes(5));
    assert_eq!(sent(&link, DhcpMessageType::Inform), 1 + 4);
    assert!(link.is_bound(0));
}

#[test]
fn a_renewal_on_demand_that_nobody_answers_leaves_the_lease() {
    let mut link = one(10, None);
    let own = bind(&mut link);
    link.step_client(0, DhcpInput::Renew);
    link.run_for(SECOND);
    assert!(link.is_bound(0));
    link.servers[0].fault = Some(Fault::Silent);
    link.step_client(0, DhcpInput::Renew);
    assert_eq!(link.clients[0].view().state, "renewing");
    assert!(link.run_until(minutes(2), |link| link.is_bound(0)));
    assert_eq!(address(&link, 0), Some(own));
}

#[test]
fn the_address_is_verified_after_link_loss() {
    let mut link = one(11, None);
    let own = bind(&mut link);
    link.step_client(0, DhcpInput::LinkDown);
    link.run_for(MINUTE);
    assert_eq!(address(&link, 0), Some(own));
    link.step_client(0, DhcpInput::LinkUp);
    assert_eq!(link.clients[0].view().state, "init-reboot");
    assert_eq!(bind(&mut link), own);
    assert_eq!(sent(&link, DhcpMessageType::Discover), 1);
}

#[test]
fn after_link_loss_without_a_server_the_lease_stays_in_use() {
    let mut link = one(12, None);
    let own = bind(&mut link);
    link.servers[0].fault = Some(Fault::Silent);
    link.step_client(0, DhcpInput::LinkDown);
    link.step_client(0, DhcpInput::LinkUp);
    assert!(!link.run_until(hours(2), |link| address(link, 0) != Some(own)));
}

#[test]
fn uses_a_link_local_address_until_a_server_appears() {
    let mut link = one(13, Some(Fault::Silent));
    assert!(link.run_until(MINUTE, |link| link.checkers[0].link_local.is_some()));
    let first = link.checkers[0].link_local.expect("just seen");
    assert!(first.is_link_local());
    link.run_for(MINUTE);
    link.add_static_host(1, first);
    link.announce_address(first);
    link.run_for(MINUTE);
    let second = link.checkers[0].link_local.expect("another one");
    assert_ne!(first, second);
    link.servers[0].fault = None;
    assert!(link.run_until(minutes(2), |link| link.is_bound(0)));
    assert_eq!(link.checkers[0].link_local, None);
}

#[test]
fn a_server_that_offers_but_never_acknowledges_is_skipped_next_time() {
    let mut faulty = DhcpServer::new(1, 14);
    faulty.fault = Some(Fault::OffersOnly);
    let mut honest = DhcpServer::new(2, 15);
    honest.fault = Some(Fault::Slow(Duration::from_millis(500)));
    let mut link = Link::new(14, 1, vec![faulty, honest]);
    assert!(link.run_until(minutes(2), |link| link.is_bound(0)));
    let lease = link.clients[0].view().lease.expect("bound").clone();
    assert_eq!(lease.server, Ipv4Addr::new(10, 1, 0, 2));
}

#[test]
fn of_two_servers_one_gives_the_lease() {
    for seed in 0..20 {
        let servers = vec![DhcpServer::new(1, seed), DhcpServer::new(2, seed)];
        let mut link = Link::new(seed, 1, servers);
        link.duplicate_one_in = 2;
        bind(&mut link);
        link.run_for(HOUR);
        assert_eq!(link.checkers[0].configurations, 1);
    }
}

#[test]
fn an_infinite_lease_has_no_timers() {
    let mut link = one(16, Some(Fault::LeaseSeconds(LEASE_INFINITE)));
    bind(&mut link);
    link.run_for(hours(20_000));
    assert_eq!(sent(&link, DhcpMessageType::Request), 1);
    assert!(link.is_bound(0));
}

#[test]
fn absurd_leases_and_addresses_are_refused_and_counted_by_kind() {
    let address = |octets| Fault::Address(Ipv4Addr::from(octets));
    for (fault, flaw) in [
        (Fault::LeaseSeconds(0), DhcpError::LeaseTime),
        (Fault::LeaseSeconds(1), DhcpError::LeaseTime),
        (Fault::NoLeaseTime, DhcpError::LeaseTime),
        (Fault::BadMask, DhcpError::Mask),
        (address([0, 0, 0, 0]), DhcpError::Address),
        (address([127, 0, 0, 1]), DhcpError::Address),
        (address([224, 0, 0, 1]), DhcpError::Address),
        (address([255, 255, 255, 255]), DhcpError::Address),
        (address([10, 1, 0, 0]), DhcpError::Address),
        (address([10, 1, 0, 255]), DhcpError::Address),
        (Fault::WrongTransaction, DhcpError::OtherClient),
        (Fault::WrongHardwareAddress, DhcpError::HardwareAddress),
        (Fault::WrongServer, DhcpError::Server),
        (Fault::NoServer, DhcpError::Server),
        (Fault::NoMessageType, DhcpError::MessageType),
        (Fault::TruncatedOptions, DhcpError::OptionTruncated),
    ] {
        let mut link = one(17, Some(fault));
        link.run_for(MINUTE);

        assert_eq!(crate::net::dhcp::address(&link, 0), None, "{fault:?}");
        let view = link.clients[0].view();
        let met = view.errors.count_of(flaw) + view.errors.count_of(DhcpError::Transaction);
        assert!(
            met > 0,
            "{fault:?}: {:?}",
            view.errors.nonzero().collect::<Vec<_>>()
        );
    }
}

#[test]
fn eight_clients_side_by_side_have_eight_addresses_for_any_seed() {
    for seed in seeds(0..10) {
        let mut link = Link::new(seed, 8, vec![DhcpServer::new(1, seed)]);
        link.loss_one_in = 5;
        link.duplicate_one_in = 5;
        let all = |link: &Link| (0..8).all(|index| link.is_bound(index));
        assert!(link.run_until(minutes(10), all), "seed {seed}");
        let addresses: std::collections::BTreeSet<_> =
            (0..8).map(|index| address(&link, index)).collect();
        assert_eq!(addresses.len(), 8);
    }
}

#[test]
fn whatever_a_server_did_a_healed_one_gives_a_lease_for_any_seed() {
    for seed in seeds(0..10) {
        for fault in Fault::all() {
            let mut link = one(seed, Some(fault));
            link.loss_one_in = 4;
            link.duplicate_one_in = 4;
            link.run_for(hours(2));
            link.servers[0].fault = None;
            link.loss_one_in = 0;
            let is_bound = |link: &Link| {
                address(link, 0).is_some() && !link.clients[0].view().is_lease_expired
            };
            assert!(
                link.run_until(minutes(3), is_bound),
                "{fault:?}, seed {seed}"
            );
            link.run_for(hours(2));
            assert!(is_bound(&link), "{fault:?}, seed {seed}");
        }
    }
}

#[test]
fn a_faulty_server_beside_a_good_one_never_prevents_a_lease_for_any_seed() {
    for seed in seeds(0..10) {
        for fault in Fault::all() {
            let mut faulty = DhcpServer::new(1, seed);
            faulty.fault = Some(fault);
            let mut link = Link::new(seed, 1, vec![faulty, DhcpServer::new(2, seed)]);
            let is_bound = |link: &Link| address(link, 0).is_some();
            assert!(
                link.run_until(minutes(5), is_bound),
                "{fault:?}, seed {seed}"
            );
        }
    }
}
