//! An emulated SHA-256 PCR bank, which behaves like a TPM's.

use super::format::{EV_NO_ACTION, LogBanks, TcgEvent};
use rayos_base::digest::{DIGEST_BYTES, Digest, sha256};
use rayos_base::hash::HashAlgorithm;

/// PCRs of a PC Client TPM; the last eight are for debugging and dynamic launch.
pub const PCRS: usize = 24;
const STARTUP_LOCALITY: &[u8] = b"StartupLocality\0";

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PcrBank([Digest; PCRS]);

impl PcrBank {
    /// The reset state (PC Client Platform TPM Profile, 4.6).
    pub const fn new() -> Self {
        let mut registers = [[0; DIGEST_BYTES]; PCRS];
        let mut index = 17;
        while index < 23 {
            registers[index] = [0xff; DIGEST_BYTES];
            index += 1;
        }
        Self(registers)
    }

    pub fn get(&self, pcr: usize) -> Option<&Digest> {
        self.0.get(pcr)
    }

    pub fn shown<const N: usize>(&self) -> [Digest; N] {
        core::array::from_fn(|pcr| self.0.get(pcr).copied().unwrap_or_default())
    }

    /// PCR extend: hashes the old value with the digest, so that neither order nor number of
    /// extends can be forged.
    pub fn extend(&mut self, pcr: usize, digest: &[u8]) {
        if let Some(register) = self.0.get_mut(pcr) {
            *register = sha256(&[&register[..], digest]);
        }
    }

    /// Replays an event; false for one that extends nothing.
    pub fn replay(&mut self, event: &TcgEvent<'_>, banks: &LogBanks) -> bool {
        let pcr = event.pcr as usize;
        if event.kind == EV_NO_ACTION {
            // A TPM started from another locality says so in the log (10.4.5.3).
            if pcr == 0
                && let Some([locality]) = event.data.strip_prefix(STARTUP_LOCALITY)
            {
                self.0[0] = [0; DIGEST_BYTES];
                self.0[0][DIGEST_BYTES - 1] = *locality;
            }
            return false;
        }
        let digest = event.digest(banks, HashAlgorithm::Sha256);
        digest.is_some_and(|digest| {
            self.extend(pcr, digest);
            true
        })
    }
}

impl Default for PcrBank {
    fn default() -> Self {
        Self::new()
    }
}
