//! IPv6 stateless address autoconfiguration (RFC 4862).
//!
//! Invariants: an address is used only after duplicate address detection (DAD) has passed; preferred lifetimes are at
//! most valid lifetimes.

use super::limits::IPV6_ADDRESSES_MAX;
use super::routers::{
    AdvertisedPrefix, Router, RouterAdvertisement, RouterList, SLAAC_PREFIX_LENGTH, remove, until,
};
use core::net::Ipv6Addr;
use rayos_base::fixed::Vec;
use rayos_base::time::{Duration, Instant};
use rayos_socket::address::{eui64_address, is_link_local};
use smoltcp::wire::EthernetAddress;

/// How long to wait for a reply to a DAD probe (RFC 4861 10, RETRANS_TIMER).
const DAD_TIMEOUT: Duration = Duration::from_secs(1);
/// The interval between router solicitations (RFC 4861 10).
const SOLICIT_INTERVAL: Duration = Duration::from_secs(4);
const SOLICITATIONS_MAX: u8 = 3;
/// An unauthenticated advertisement cannot shorten a valid lifetime below this (RFC 4862 5.5.3).
const TWO_HOURS: Duration = Duration::from_secs(7200);
const LINK_LOCAL: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0);

/// The DAD state of an address.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AddressState {
    /// The DAD probe is due at this time.
    Tentative(Instant),
    /// The DAD probe was sent; the address is valid unless a host answers by this time.
    Probed(Instant),
    Valid,
    /// Another host has the address.
    Duplicate,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SlaacAddress {
    pub address: Ipv6Addr,
    pub prefix_length: u8,
    pub state: AddressState,
    /// When the address is deprecated for new connections; `None` means never.
    pub preferred_until: Option<Instant>,
    pub valid_until: Option<Instant>,
    is_deprecated: bool,
}

impl SlaacAddress {
    pub const fn is_usable(&self) -> bool {
        matches!(self.state, AddressState::Valid)
    }

    const fn dad_deadline(&self) -> Option<Instant> {
        match self.state {
            AddressState::Tentative(at) | AddressState::Probed(at) => Some(at),
            _ => None,
        }
    }

    pub const fn is_preferred(&self) -> bool {
        !self.is_deprecated
    }

    pub const fn state_name(&self) -> &'static str {
        match self.state {
            AddressState::Tentative(_) | AddressState::Probed(_) => "tentative",
            AddressState::Valid if self.is_deprecated => "deprecated",
            AddressState::Valid => "preferred",
            AddressState::Duplicate => "duplicate",
        }
    }
}

/// An action that the caller must perform.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SlaacAction {
    /// Send a DAD probe for this address.
    SendDadProbe(Ipv6Addr),
    /// Send a router solicitation.
    SolicitRouters,
    /// Send a neighbour solicitation to this router.
    ProbeRouter(Ipv6Addr),
    /// Addresses or routers have changed; rebuild the routes.
    Changed,
}

#[derive(Clone, Copy, Debug)]
struct Solicitation {
    sent: u8,
    at: Instant,
}

#[derive(Debug, Default)]
pub struct Slaac {
    addresses: Vec<SlaacAddress, IPV6_ADDRESSES_MAX>,
    routers: RouterList,
    solicitation: Option<Solicitation>,
    mac: EthernetAddress,
    has_changed: bool,
    /// The number of advertisements and addresses that were dropped because a table was full.
    refused: u64,
}

impl Slaac {
    /// Restarts DAD for all addresses, and solicits routers.
    pub fn on_link_up(&mut self, now: Instant, mac: EthernetAddress, delay: Duration) {
        if self.mac != mac {
            self.addresses.clear();
            self.mac = mac;
        }
        let at = now + delay;
        for own in self.addresses.iter_mut() {
            own.state = AddressState::Tentative(at);
        }
        self.add_address(LINK_LOCAL, None, None, at);
        self.routers.reset_reachability();
        self.solicitation = Some(Solicitation { sent: 0, at });
        self.has_changed = true;
    }

    /// Stops soliciting routers; addresses and routers are retained.
    pub fn on_link_down(&mut self) {
        self.solicitation = None;
    }

    pub fn addresses(&self) -> impl Iterator<Item = &SlaacAddress> + Clone {
        self.addresses.iter()
    }

    pub const fn routers(&self) -> &RouterList {
        &self.routers
    }

    pub const fn refused_count(&self) -> u64 {
        self.refused
    }

    pub fn has_usable_address(&self, address: Ipv6Addr) -> bool {
        let own = self.find(address);
        own.is_some_and(SlaacAddress::is_usable)
    }

    /// Whether DAD is in progress for the address, in which case another host's probe is a conflict too.
    pub fn is_tentative(&self, address: Ipv6Addr) -> bool {
        let own = self.find(address);
        own.is_some_and(|own| own.dad_deadline().is_some())
    }

    /// Marks an address as a duplicate (RFC 4862 5.4.5).
    pub fn on_duplicate_address(&mut self, address: Ipv6Addr) {
        let mut own = self.addresses.iter_mut();
        if let Some(own) = own.find(|own| own.address == address) {
            own.state = AddressState::Duplicate;
            self.has_changed = true;
        }
    }

    pub fn on_advertisement(
        &mut self,
        now: Instant,
        router: Ipv6Addr,
        advertised: &RouterAdvertisement,
    ) {
        let Ok(displaced) = self.routers.on_advertisement(now, router, advertised) else {
            self.refused += 1;
            return;
        };
        self.has_changed = true;
        if let Some(displaced) = displaced {
            self.remove_addresses_of(&displaced);
        }
        for prefix in advertised
            .prefixes
            .iter()
            .filter(|advertised| advertised.is_autonomous)
        {
            self.on_address_prefix(now, prefix);
        }
    }

    /// Handles a solicited neighbour advertisement, which may confirm a new router.
    pub fn on_neighbour_advertisement(&mut self, address: Ipv6Addr) {
        if self.routers.on_reachable(address) {
            self.has_changed = true;
            if self.routers.has_reachable_default() {
                self.solicitation = None;
            }
        }
    }

    /// Demotes a router that no longer answers.
    pub fn on_unreachable(&mut self, address: Ipv6Addr) {
        if self.routers.on_unreachable(address) {
            self.has_changed = true;
        }
    }

    /// Whether router solicitation or DAD is still in progress.
    pub fn is_configuring(&self) -> bool {
        let is_tentative = |own: &SlaacAddress| own.dad_deadline().is_some();
        self.solicitation.is_some() || self.addresses.iter().any(is_tentative)
    }

    /// The next action; call until it returns `None`.
    pub fn next_action(&mut self, now: Instant) -> Option<SlaacAction> {
        self.expire(now);
        if self.has_changed {
            self.has_changed = false;
            return Some(SlaacAction::Changed);
        }

        for own in self.addresses.iter_mut() {
            match own.state {
                AddressState::Tentative(at) if at <= now => {
                    own.state = AddressState::Probed(now + DAD_TIMEOUT);
                    return Some(SlaacAction::SendDadProbe(own.address));
                }
                AddressState::Probed(at) if at <= now => {
                    own.state = AddressState::Valid;
                    return Some(SlaacAction::Changed);
                }
                _ => {}
            }
        }

        if self.addresses.iter().any(SlaacAddress::is_usable)
            && let Some(router) = self.routers.next_to_solicit()
        {
            return Some(SlaacAction::ProbeRouter(router));
        }

        let solicitation = self.solicitation.as_mut()?;
        if solicitation.at > now {
            return None;
        }
        solicitation.sent += 1;
        solicitation.at = now + SOLICIT_INTERVAL;
        if solicitation.sent == SOLICITATIONS_MAX {
            self.solicitation = None;
        }
        Some(SlaacAction::SolicitRouters)
    }

    /// Reschedules an action whose message could not be sent.
    pub fn reschedule(&mut self, now: Instant, due: SlaacAction) {
        match due {
            SlaacAction::SendDadProbe(address) => {
                let mut own = self.addresses.iter_mut();
                if let Some(own) = own.find(|own| own.address == address) {
                    own.state = AddressState::Tentative(now + DAD_TIMEOUT);
                }
            }
            SlaacAction::SolicitRouters => {
                let known = self.solicitation.take();
                let sent = known.map_or(SOLICITATIONS_MAX, |known| known.sent);
                self.solicitation = Some(Solicitation {
                    sent: sent.saturating_sub(1),
                    at: now + SOLICIT_INTERVAL,
                });
            }
            // The router's next advertisement triggers another probe.
            SlaacAction::ProbeRouter(_) | SlaacAction::Changed => {}
        }
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        if self.has_changed {
            return Some(Instant::ZERO);
        }
        let tentative = self.addresses.iter().filter_map(SlaacAddress::dad_deadline);
        let lifetimes = self.addresses.iter().flat_map(|own| {
            let preferred = own.preferred_until.filter(|_| !own.is_deprecated);
            preferred.into_iter().chain(own.valid_until)
        });
        let solicitation = self.solicitation.iter().map(|known| known.at);
        let times = tentative.chain(lifetimes).chain(solicitation);
        times.chain(self.routers.next_deadline()).min()
    }

    fn find(&self, address: Ipv6Addr) -> Option<&SlaacAddress> {
        self.addresses.iter().find(|own| own.address == address)
    }

    fn add_address(
        &mut self,
        prefix: Ipv6Addr,
        preferred_until: Option<Instant>,
        valid_until: Option<Instant>,
        at: Instant,
    ) {
        let address = eui64_address(prefix, self.mac);
        if self.find(address).is_some() {
            return;
        }
        if self.addresses.is_full() {
            self.evict_orphan();
        }
        let added = self.addresses.push(SlaacAddress {
            address,
            prefix_length: SLAAC_PREFIX_LENGTH,
            state: AddressState::Tentative(at),
            preferred_until,
            valid_until,
            is_deprecated: false,
        });
        if added.is_err() {
            self.refused += 1;
        }
    }

    /// Removes an address whose prefix is no longer advertised. A full table always contains such an address, because
    /// it has more slots than there are advertised prefixes.
    fn evict_orphan(&mut self) {
        let mut own = self.addresses.iter();
        let orphan = own.position(|own| {
            !is_link_local(own.address) && !self.routers.is_prefix_advertised(own.address)
        });
        if let Some(index) = orphan {
            self.addresses.remove(index);
        }
    }

    fn remove_addresses_of(&mut self, router: &Router) {
        let routers = &self.routers;
        remove(&mut self.addresses, |own| {
            router.advertises_prefix_of(own.address) && !routers.is_prefix_advertised(own.address)
        });
    }

    fn on_address_prefix(&mut self, now: Instant, option: &AdvertisedPrefix) {
        let prefix = option.address;
        let preferred = option.preferred_seconds;
        let valid = option.valid_seconds;
        let address = eui64_address(prefix, self.mac);
        let mut own = self.addresses.iter_mut();
        let Some(own) = own.find(|own| own.address == address) else {
            if valid > 0 {
                self.add_address(prefix, until(now, preferred), until(now, valid), now);
            }
            return;
        };
        own.preferred_until = until(now, preferred);
        own.is_deprecated = preferred == 0;
        let advertised = until(now, valid);
        let remaining = own.valid_until.map(|until| until.since(now));
        own.valid_until = match (advertised, remaining) {
            (None, _) => None,
            (Some(advertised), _) if advertised.since(now) > TWO_HOURS => Some(advertised),
            (Some(advertised), Some(remaining)) if advertised.since(now) > remaining => {
                Some(advertised)
            }
            (_, Some(remaining)) if remaining <= TWO_HOURS => own.valid_until,
            _ => Some(now + TWO_HOURS),
        };
        // If the old valid lifetime was kept, it may end before the new preferred lifetime does.
        if let (Some(preferred), Some(valid)) = (own.preferred_until, own.valid_until) {
            own.preferred_until = Some(preferred.min(valid));
        }
    }

    fn expire(&mut self, now: Instant) {
        let is_over = |until: Option<Instant>| until.is_some_and(|until| until <= now);
        if remove(&mut self.addresses, |own| is_over(own.valid_until)) {
            self.has_changed = true;
        }
        if self.routers.expire(now) {
            self.has_changed = true;
        }
        for own in self.addresses.iter_mut() {
            own.is_deprecated |= is_over(own.preferred_until);
        }
    }
}
