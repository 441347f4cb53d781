//! Persists the cluster key of a node that joined with a token.
//!
//! The key is stored in the same log as Raft's records, which the node needs for its membership anyway.

use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_base::codec::{DecodeError, WireReader, WireWriter};
use rayos_peer::Key;
use rayos_wal::{Log, Lsn};

/// Raft's records have version 1.
const VERSION: u8 = 2;

pub struct ClusterCredential {
    pub key: Key,
    /// Address of another node, which broadcasts may not reach.
    pub contact: IpAddr,
    /// The latest record written, and the latest durable one.
    written: Option<Lsn>,
    durable: Option<Lsn>,
}

impl ClusterCredential {
    pub const fn new(key: Key, contact: IpAddr) -> Self {
        Self {
            key,
            contact,
            written: None,
            durable: None,
        }
    }

    /// Returns `None` if `record` is not a credential.
    pub fn parse(lsn: Lsn, record: &[u8]) -> Option<Self> {
        let (key, contact) = read(record).ok()?;
        let (written, durable) = (Some(lsn), Some(lsn));
        Some(Self {
            key,
            contact,
            written,
            durable,
        })
    }

    fn bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut out = WireWriter::new(&mut bytes, VERSION);
        out.u8(1).bytes(&self.key);
        match self.contact {
            IpAddr::V4(address) => out.bytes(&address.octets()),
            IpAddr::V6(address) => out.bytes(&address.octets()),
        };
        bytes
    }

    /// Notes that the log no longer holds the credential.
    pub const fn on_lost(&mut self) {
        (self.written, self.durable) = (None, None);
    }

    /// Appends the credential to the log, and rewrites it before its record is truncated. `needed` is the oldest record
    /// that other users of the log need. Returns the oldest record to retain, taking the credential into account.
    pub fn persist(&mut self, log: &mut Log, needed: Option<Lsn>) -> Option<Lsn> {
        let is_retained = |record| needed.is_none_or(|needed| record >= needed);
        if !self.written.is_some_and(is_retained) {
            // If the log is busy, the next tick retries.
            self.written = log.append(&self.bytes()).ok().or(self.written);
        }
        self.durable = self
            .written
            .filter(|written| log.durable().covers(*written))
            .or(self.durable);
        needed.map(|needed| self.durable.map_or(needed, |durable| durable.min(needed)))
    }

    pub const fn is_durable(&self) -> bool {
        self.durable.is_some()
    }
}

fn read(record: &[u8]) -> Result<(Key, IpAddr), DecodeError> {
    let mut reader = WireReader::new(record, VERSION)?;
    if reader.u8()? != 1 {
        return Err(DecodeError::Malformed);
    }
    let (key, address) = (reader.array()?, reader.rest());
    let v4 = <[u8; 4]>::try_from(address).map(IpAddr::from);
    let v6 = <[u8; 16]>::try_from(address).map(IpAddr::from);
    let address = v4.or(v6).map_err(|_| DecodeError::Malformed)?;
    Ok((key, address))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_credential_round_trips() {
        for contact in ["10.77.0.1", "fd77::1"] {
            let contact = contact.parse().unwrap();
            let written = ClusterCredential::new([7; 32], contact);
            let read = ClusterCredential::parse(Lsn(3), &written.bytes()).unwrap();
            assert_eq!((read.key, read.contact), ([7; 32], contact));
            assert!(read.is_durable() && !written.is_durable());
        }
        assert!(ClusterCredential::parse(Lsn(1), &[1, 1, 0]).is_none());
    }
}
