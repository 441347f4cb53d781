//! A lease, validated before it is used.

use crate::parameters::{DhcpParameters, LeasedRoute, mask_of};
use crate::replies::{DhcpError, DhcpErrorCounts};
use crate::wire::DhcpMessage;
use core::net::Ipv4Addr;
use rayos_base::time::{Duration, Instant};
use rayos_socket::address::is_host_address;

/// The shortest lease accepted. A shorter one would expire before it could be probed and renewed.
pub(crate) const LEASE_SECONDS_MIN: u32 = 5;
/// The lease time that denotes an infinite lease (RFC 2131 3.3).
pub const LEASE_INFINITE: u32 = u32::MAX;

/// A complete, validated lease from an OFFER or ACK.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lease {
    pub address: Ipv4Addr,
    pub prefix: u8,
    pub server: Ipv4Addr,
    pub times: LeaseTimes,
    pub parameters: DhcpParameters,
}

/// The times of a lease, where renew <= rebind <= expire. All three are `None` for an infinite lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseTimes {
    /// The start of the lease: when the acknowledged request was sent.
    pub obtained: Instant,
    pub renew: Option<Instant>,
    pub rebind: Option<Instant>,
    pub expire: Option<Instant>,
}

impl Lease {
    /// Validates the lease in the reply to a request sent at `requested_at`.
    pub(crate) fn from_reply(
        message: &DhcpMessage,
        requested_at: Instant,
        errors: &mut DhcpErrorCounts,
    ) -> Result<Self, DhcpError> {
        let server = message.server.filter(|server| is_host_address(*server));
        let server = server.ok_or(DhcpError::Server)?;
        let address = message.your_address;
        if !is_host_address(address) {
            return Err(DhcpError::Address);
        }

        let prefix = prefix_of(
            message
                .parameters
                .subnet_mask
                .unwrap_or(class_mask(address)),
        )?;
        let hosts = !mask_of(prefix);
        let host = address.to_bits() & hosts;
        // In a /31 (RFC 3021) or /32 every address is usable.
        if prefix <= 30 && (host == 0 || host == hosts) {
            return Err(DhcpError::Address);
        }

        let mut lease = Self {
            address,
            prefix,
            server,
            times: LeaseTimes::new(message, requested_at, errors)?,
            parameters: message.parameters.clone(),
        };
        lease.drop_own_address(errors);
        Ok(lease)
    }

    /// Removes routers and routes that point at the leased address itself.
    fn drop_own_address(&mut self, errors: &mut DhcpErrorCounts) {
        let mut is_other = |router| {
            if router == self.address {
                errors.increment(DhcpError::ServerAddress);
            }
            router != self.address
        };
        self.parameters.routers.retain(|router| is_other(*router));
        self.parameters.routes.retain(|it| is_other(it.router));
    }

    pub(crate) fn set_parameters(
        &mut self,
        parameters: DhcpParameters,
        errors: &mut DhcpErrorCounts,
    ) {
        self.parameters = parameters;
        self.drop_own_address(errors);
    }

    /// Whether `address` is in the leased subnet.
    pub(crate) fn is_on_link(&self, address: Ipv4Addr) -> bool {
        (address.to_bits() ^ self.address.to_bits()) & mask_of(self.prefix) == 0
    }

    /// Returns the routes to other subnets, in the order in which they must be added.
    ///
    /// If the lease has classless routes, its router option is ignored (RFC 3442). If a router is outside the subnet, a
    /// direct route to that router comes first, as with Linux clients.
    pub fn routes(&self) -> impl Iterator<Item = LeasedRoute> {
        let classless = self.parameters.routes.iter().copied();
        let default = self.parameters.routers.first().map(|router| LeasedRoute {
            destination: Ipv4Addr::UNSPECIFIED,
            prefix: 0,
            router: *router,
        });
        let default = default.filter(|_| self.parameters.routes.is_empty());
        classless.chain(default).flat_map(|route| {
            let is_outside = !route.router.is_unspecified() && !self.is_on_link(route.router);
            let to_router = is_outside.then_some(LeasedRoute {
                destination: route.router,
                prefix: 32,
                router: Ipv4Addr::UNSPECIFIED,
            });
            to_router.into_iter().chain([route])
        })
    }

    /// The router of the default route.
    pub fn gateway(&self) -> Option<Ipv4Addr> {
        let default = self.routes().find(|route| route.prefix == 0)?;
        Some(default.router)
    }

    /// Whether both leases configure an interface identically.
    pub(crate) fn has_same_config(&self, other: &Self) -> bool {
        self.address == other.address
            && self.prefix == other.prefix
            && self.parameters == other.parameters
    }
}

impl LeaseTimes {
    fn new(
        message: &DhcpMessage,
        obtained: Instant,
        errors: &mut DhcpErrorCounts,
    ) -> Result<Self, DhcpError> {
        let seconds = match message.lease_seconds {
            Some(seconds) if seconds >= LEASE_SECONDS_MIN => seconds,
            _ => return Err(DhcpError::LeaseTime),
        };
        let lease = Duration::from_secs(seconds.into());
        let (renew, rebind) = match (message.renew_seconds, message.rebind_seconds) {
            _ if seconds == LEASE_INFINITE => (lease, lease),
            (Some(renew), Some(rebind)) if 0 < renew && renew < rebind && rebind < seconds => (
                Duration::from_secs(renew.into()),
                Duration::from_secs(rebind.into()),
            ),
            (None, None) => default_timers(lease),
            _ => {
                errors.increment(DhcpError::Timers);
                default_timers(lease)
            }
        };
        let after = |span| (seconds != LEASE_INFINITE).then(|| obtained + span);
        Ok(Self {
            obtained,
            renew: after(renew),
            rebind: after(rebind),
            expire: after(lease),
        })
    }

    /// Makes the lease end at `end`, unless it ends sooner.
    pub(crate) fn limit(&mut self, end: Instant) {
        for time in [&mut self.renew, &mut self.rebind, &mut self.expire] {
            *time = Some(time.map_or(end, |at| at.min(end)));
        }
    }

    pub fn is_expired(&self, now: Instant) -> bool {
        self.expire.is_some_and(|expire| expire <= now)
    }
}

/// Returns the default renewal time (T1) and rebinding time (T2), which are 1/2 and 7/8 of the lease (RFC 2131 4.4.5).
const fn default_timers(lease: Duration) -> (Duration, Duration) {
    let nanos = lease.as_nanos();
    let seven_eighths = nanos - nanos / 8;
    (
        Duration::from_nanos(nanos / 2),
        Duration::from_nanos(seven_eighths),
    )
}

fn prefix_of(mask: Ipv4Addr) -> Result<u8, DhcpError> {
    let prefix = mask.to_bits().leading_ones() as u8;
    if prefix == 0 || mask_of(prefix) != mask.to_bits() {
        return Err(DhcpError::Mask);
    }
    Ok(prefix)
}

/// The classful mask, used if the server sends none.
const fn class_mask(address: Ipv4Addr) -> Ipv4Addr {
    match address.octets()[0] {
        0..128 => Ipv4Addr::new(255, 0, 0, 0),
        128..192 => Ipv4Addr::new(255, 255, 0, 0),
        _ => Ipv4Addr::new(255, 255, 255, 0),
    }
}
