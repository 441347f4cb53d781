//! The service directory: written by workloads, read by the mesh.

use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::sorted::SortedMap;
use rayos_socket::packet::Endpoint;

/// The servers of each service, with their regions.
pub(crate) type ServiceListings = SortedMap<String, Vec<(Endpoint, Option<String>)>>;

#[derive(Default)]
pub struct ServiceDirectory {
    listings: ServiceListings,
    version: u64,
}

impl ServiceDirectory {
    pub fn replace(&mut self, listings: ServiceListings) {
        if listings != self.listings {
            self.version += 1;
        }
        self.listings = listings;
    }

    pub const fn listings(&self) -> &ServiceListings {
        &self.listings
    }

    /// Returns a version number that changes whenever the listings change.
    pub const fn version(&self) -> u64 {
        self.version
    }
}
