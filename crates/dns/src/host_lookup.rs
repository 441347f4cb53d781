//! Resolves a host name to one address: IPv4, or else IPv6.

use crate::name::DomainName;
use crate::resolver::{LookupId, Resolver};
use crate::view::{DnsError, DnsRecordType};
use core::net::IpAddr;
use rayos_base::time::Instant;

#[derive(Debug)]
pub struct HostLookup {
    kind: DnsRecordType,
    id: LookupId,
}

impl HostLookup {
    pub fn begin(
        now: Instant,
        name: &DomainName,
        resolver: &mut Resolver,
    ) -> Result<Self, DnsError> {
        let kind = DnsRecordType::A;
        let id = resolver.resolve(now, name, kind)?;
        Ok(Self { kind, id })
    }

    /// Returns `None` while pending. Finished lookups are passed to `released`; a caller that stops waiting must
    /// release `id` itself.
    pub fn step(
        &mut self,
        now: Instant,
        name: &DomainName,
        resolver: &mut Resolver,
        released: &mut dyn FnMut(LookupId),
    ) -> Option<Result<IpAddr, DnsError>> {
        loop {
            let found = match resolver.answer(self.id)? {
                Ok(answer) => answer.addresses.first().copied().ok_or(DnsError::NoAddress),
                Err(failure) => Err(*failure),
            };
            if found != Err(DnsError::NoAddress) || self.kind == DnsRecordType::Aaaa {
                released(self.id);
                return Some(found);
            }
            match resolver.resolve(now, name, DnsRecordType::Aaaa) {
                Ok(id) => released(core::mem::replace(&mut self.id, id)),
                Err(failure) => {
                    released(self.id);
                    return Some(Err(failure));
                }
            }
            self.kind = DnsRecordType::Aaaa;
        }
    }

    pub const fn id(&self) -> LookupId {
        self.id
    }
}
