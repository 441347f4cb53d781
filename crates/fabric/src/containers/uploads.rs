//! What the threat monitor learns from a container's outgoing traffic.

/// Prefix of the method names of the Stratum mining protocol.
const MINING_METHOD: &[u8] = b"\"mining.";
const INSPECTED_BYTES: usize = 96;

/// Traffic that a container has sent on outgoing connections.
#[derive(Default)]
pub struct UploadStats {
    pub bytes: u64,
    pub is_mining: bool,
}

impl UploadStats {
    pub fn on_sent(&mut self, bytes: &[u8]) {
        self.bytes += bytes.len() as u64;
        if bytes.first() == Some(&b'{') {
            let mut parts = bytes[..bytes.len().min(INSPECTED_BYTES)].windows(MINING_METHOD.len());
            self.is_mining |= parts.any(|part| part == MINING_METHOD);
        }
    }
}
