//! Servers that register themselves: workloads write it, the mesh reads it.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_socket::packet::Endpoint;

/// The servers of each service, with their regions.
pub type Listings = BTreeMap<String, Vec<(Endpoint, Option<String>)>>;

#[derive(Default)]
pub struct Directory {
    listings: Listings,
    version: u64,
}

impl Directory {
    pub fn replace(&mut self, listings: Listings) {
        self.version += u64::from(listings != self.listings);
        self.listings = listings;
    }

    pub const fn listings(&self) -> &Listings {
        &self.listings
    }

    /// Changes when the listings do.
    pub const fn version(&self) -> u64 {
        self.version
    }
}
