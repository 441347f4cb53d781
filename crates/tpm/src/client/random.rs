//! Reads random bytes.

use super::job::{RANDOM_BYTES_MAX, TpmError, TpmOutput};
use super::procedure::Tpm;
use crate::codec::packet::Malformed;
use crate::codec::simple::{GetRandom, parse_one_sized};
use rayos_base::fixed::Vec;

pub(crate) async fn read(tpm: &Tpm, wanted: usize) -> Result<TpmOutput, TpmError> {
    if wanted > RANDOM_BYTES_MAX {
        return Err(TpmError::TooManyBytes);
    }
    let mut random = Vec::new();
    while random.len() < wanted {
        let bytes = (wanted - random.len()) as u16;
        let response = tpm.send(&GetRandom { bytes }).await?;
        let more = parse_one_sized(response.parts().parameters, "random bytes")?;
        // A response may have fewer bytes than requested, but at least one.
        if more.is_empty() || random.extend_from_slice(more).is_err() || random.len() > wanted {
            return Err(Malformed("random bytes").into());
        }
    }
    Ok(TpmOutput::Random(random))
}
