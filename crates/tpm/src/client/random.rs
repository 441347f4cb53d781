//! Reads random bytes.

use super::job::{RANDOM_BYTES_MAX, TpmError, TpmOutput};
use super::procedure::{CommandWriter, LastResponse, Next};
use crate::codec::bytes::Malformed;
use crate::codec::simple::{GetRandom, parse_one_sized};
use rayos_base::fixed::Vec;

pub(crate) struct Random {
    wanted: usize,
    bytes: Vec<u8, RANDOM_BYTES_MAX>,
}

impl Random {
    pub(crate) const fn new(wanted: usize) -> Self {
        Self {
            wanted,
            bytes: Vec::new(),
        }
    }

    /// A response may have fewer bytes than requested, but at least one.
    pub(crate) fn step(&mut self, response: LastResponse<'_>, out: &mut CommandWriter<'_>) -> Next {
        if self.wanted > RANDOM_BYTES_MAX {
            return TpmError::TooManyBytes.into();
        }
        let taken = match response {
            None => Ok(()),
            Some(Ok(parts)) => self.take(parts.parameters),
            Some(Err(error)) => Err(error),
        };
        if let Err(error) = taken {
            return error.into();
        }
        match self.wanted - self.bytes.len() {
            0 => Next::End(Ok(TpmOutput::Random(self.bytes.clone()))),
            missing => out.without_auth(&GetRandom {
                bytes: missing as u16,
            }),
        }
    }

    fn take(&mut self, parameters: &[u8]) -> Result<(), TpmError> {
        let bytes = parse_one_sized(parameters, "random bytes")?;
        let missing = self.wanted - self.bytes.len();
        if bytes.is_empty() || bytes.len() > missing {
            return Err(Malformed("random bytes").into());
        }
        let added = self.bytes.extend_from_slice(bytes);
        added.map_err(|_| Malformed("random bytes").into())
    }
}
