//! Resolves a host name to one address: IPv4, or else IPv6.

use crate::name::Name;
use crate::resolver::{LookupId, Resolver};
use crate::view::{Failure, Kind};
use core::net::IpAddr;
use rayos_base::time::Instant;

#[derive(Debug)]
pub struct HostLookup {
    kind: Kind,
    id: LookupId,
}

impl HostLookup {
    pub fn begin(now: Instant, name: &Name, resolver: &mut Resolver) -> Result<Self, Failure> {
        let kind = Kind::A;
        let id = resolver.ask(now, name, kind)?;
        Ok(Self { kind, id })
    }

    /// `None` while it is being looked for. Lookups that are over go to `released`, and
    /// so must `id` when nobody waits any more.
    pub fn step(
        &mut self,
        now: Instant,
        name: &Name,
        resolver: &mut Resolver,
        released: &mut dyn FnMut(LookupId),
    ) -> Option<Result<IpAddr, Failure>> {
        loop {
            let found = match resolver.answer(self.id)? {
                Ok(answer) => answer.addresses.first().copied().ok_or(Failure::NoAddress),
                Err(failure) => Err(*failure),
            };
            if found != Err(Failure::NoAddress) || self.kind == Kind::Aaaa {
                released(self.id);
                return Some(found);
            }
            match resolver.ask(now, name, Kind::Aaaa) {
                Ok(id) => released(core::mem::replace(&mut self.id, id)),
                Err(failure) => {
                    released(self.id);
                    return Some(Err(failure));
                }
            }
            self.kind = Kind::Aaaa;
        }
    }

    pub const fn id(&self) -> LookupId {
        self.id
    }
}
