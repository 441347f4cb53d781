//! What was copied into a retained container before its first start.
//!
//! Compose delivers configs and secrets in this way, so every fresh root disk gets the archives again.

use alloc::vec::Vec;
use rayos_config::{Base64Bytes, Configuration, Kind, Resource};
use rayos_oci::archive::ExtractSpec;
use serde::{Deserialize, Serialize};

/// For all archives of a container.
pub(crate) const INITIAL_BYTES_MAX: usize = 32 << 10;

/// Its name is the container's ID.
#[derive(Serialize, Deserialize)]
pub(crate) struct InitialFiles {
    value: Base64Bytes,
}

impl Resource for InitialFiles {
    const KIND: Kind = Kind::named("container-files").secret();
}

impl InitialFiles {
    pub(super) fn archives(config: &Configuration, id: &str) -> Vec<(ExtractSpec, Vec<u8>)> {
        let stored = config.get::<Self>(id).map(|it| it.value.0);
        postcard::from_bytes(&stored.unwrap_or_default()).unwrap_or_default()
    }

    /// Does nothing if the archives would be too large.
    pub(crate) fn add(config: &mut Configuration, id: &str, spec: &ExtractSpec, archive: &[u8]) {
        // The init adds the padding again.
        let length = archive
            .iter()
            .rposition(|it| *it != 0)
            .map_or(0, |it| it + 1);
        let mut archives = Self::archives(config, id);
        archives.push((spec.clone(), archive[..length].into()));
        let value = Base64Bytes(postcard::to_allocvec(&archives).unwrap_or_default());
        if value.0.len() <= INITIAL_BYTES_MAX {
            config.put(id, &Self { value });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    #[test]
    fn small_archives_are_kept_in_order_without_padding() {
        let mut config = Configuration::new(0);
        for archive in [vec![1, 0, 2, 0, 0], vec![3; INITIAL_BYTES_MAX], vec![4]] {
            InitialFiles::add(&mut config, "a", &ExtractSpec::default(), &archive);
        }
        let kept = InitialFiles::archives(&config, "a").into_iter();
        assert_eq!(
            Vec::from_iter(kept.map(|(_, it)| it)),
            [vec![1, 0, 2], vec![4]]
        );
    }
}
