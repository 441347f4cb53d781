//! The files that `docker cp` put into a container before its first start.
//!
//! Docker Compose delivers configs and secrets in this way. `docker cp` sends the files as tar archives. The archives
//! are kept in the cluster's configuration, and are extracted again whenever the container gets a fresh root disk.

use alloc::vec::Vec;
use rayos_config::{Base64Bytes, Configuration, Kind, Resource};
use rayos_init_protocol::archive::ExtractSpec;
use serde::{Deserialize, Serialize};

/// The maximum size of all stored archives of one container together.
pub(crate) const INITIAL_BYTES_MAX: usize = 32 << 10;

/// The stored archives of one container. The resource's name is the container's ID.
#[derive(Serialize, Deserialize)]
pub(crate) struct InitialFiles {
    value: Base64Bytes,
}

impl Resource for InitialFiles {
    const KIND: Kind = Kind::named("container-files").secret();
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct InitialArchives {
    pub kept: Vec<(ExtractSpec, Vec<u8>)>,
    /// Whether an archive was left out because it was too large.
    pub is_incomplete: bool,
}

impl InitialFiles {
    pub(crate) fn archives(config: &Configuration, id: &str) -> InitialArchives {
        let stored = config.get::<Self>(id).map(|it| it.value.0);
        postcard::from_bytes(&stored.unwrap_or_default()).unwrap_or_default()
    }

    /// Stores another archive for the container `id`. If the container's archives would then exceed
    /// `INITIAL_BYTES_MAX`, the archive is left out and `is_incomplete` is set. So the caller need not buffer all of a
    /// large archive: any prefix longer than `INITIAL_BYTES_MAX` has the same effect.
    pub(crate) fn add(config: &mut Configuration, id: &str, spec: &ExtractSpec, archive: &[u8]) {
        // Drop the zeros at the end of the tar archive, to save space. The init process of the container's sandbox adds
        // them again when it extracts the archive.
        let length = archive
            .iter()
            .rposition(|it| *it != 0)
            .map_or(0, |it| it + 1);

        let encode = |it: &InitialArchives| postcard::to_vec(it).unwrap_or_default();
        let mut archives = Self::archives(config, id);
        archives.kept.push((spec.clone(), archive[..length].into()));
        if archive.len().max(encode(&archives).len()) > INITIAL_BYTES_MAX {
            archives.kept.pop();
            archives.is_incomplete = true;
        }
        let value = Base64Bytes(encode(&archives));
        config.put(id, &Self { value });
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
        let archives = InitialFiles::archives(&config, "a");
        assert!(archives.is_incomplete);
        let kept = archives.kept.into_iter();
        assert_eq!(
            Vec::from_iter(kept.map(|(_, it)| it)),
            [vec![1, 0, 2], vec![4]]
        );
    }
}
