//! Lets tests and fuzzers send arbitrary frames in correctly sealed packets.

use super::Quic;
use super::wire::OutgoingHeader;
use rayos_tls::quic::EncryptionLevel;

impl Quic {
    /// Seals arbitrary frames into a valid packet of the first connection.
    pub fn forge_packet(&mut self, payload: &[u8]) -> Option<Vec<u8>> {
        let connection = &mut self.slots.values_mut().next()?.connection;
        let space = &mut connection.spaces[EncryptionLevel::Application as usize];
        let keys = &space.keys.as_ref()?.local;
        let mut out = Vec::new();
        let header = OutgoingHeader {
            level: EncryptionLevel::Application,
            destination: &connection.peer_ids.get(&0)?.id,
            source: &[],
            token: &[],
            key_phase: false,
            number: space.next_number,
        };
        header.seal(payload, keys, &mut out);
        space.next_number += 1;
        Some(out)
    }
}
