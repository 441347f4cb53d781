//! Lists, verifies and extracts the volumes on the disk of one node.

mod contents;
mod device;
mod log;
mod partitions;
mod pool;
mod store;

use std::path::Path;

use rayos_base::report::ByteSize;
use rayos_diststore::CATALOG_TABLE;
use rayos_volumes::BLOCK_BYTES;

use crate::Result;
use crate::extraction::{BlockSink, ImageFile, LostBlocks, find_volume};
use crate::output::Output;
use crate::progress::Progress;
use contents::{DiskVolume, Replicas, VolumeData};
use device::Device;
pub use device::{Buffers, DiskSource};
use pool::Pool;

pub struct NodeDisk {
    pool: Pool,
    volumes: Vec<DiskVolume>,
    skips_damage: bool,
}

impl NodeDisk {
    /// `keys` is the text of the user's key files.
    pub fn open(
        source: Box<dyn DiskSource>,
        keys: &str,
        skips_damage: bool,
        output: &mut Output<'_>,
    ) -> Result<Self> {
        let mut device = Device::new(source)?;
        let layout = partitions::open(&mut device, keys)?;
        let mut pool = Pool::mount(device, &layout, skips_damage, output)?;
        if pool.row.members > 1 {
            output.warn(
                "this is one disk of a mirror; if the node went on without it, another has newer data",
            );
        }

        let store = store::replay(&mut pool, &layout, skips_damage, output);
        let mut replicas = Replicas::new(pool.volumes());
        let added = store.and_then(|store| match store.table(CATALOG_TABLE) {
            Some((_, catalog)) => replicas.add_catalog(catalog, output),
            None => Ok(()),
        });
        if let Err(failure) = added {
            output.warn(format_args!(
                "distributed volumes are listed as images without names, because the catalog is unreadable: {}",
                failure.text
            ));
        }

        let mut volumes = contents::local_volumes(pool.volumes());
        volumes.extend(replicas.finish());
        volumes.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(Self {
            pool,
            volumes,
            skips_damage,
        })
    }

    pub fn list(&self, output: &mut Output<'_>) -> Result {
        let rows = self.volumes.iter().map(|volume| {
            [
                volume.name.clone(),
                volume.kind.into(),
                ByteSize(volume.size_bytes).to_string(),
                ByteSize(volume.used_bytes).to_string(),
                volume.state.into(),
            ]
        });
        output.table(["volume", "kind", "size", "used", "state"], rows.collect());
        if self.volumes.iter().any(|it| it.warning.is_some()) {
            output.warn("the states are the last that this disk knows; other nodes may have gone on without it");
        }
        Ok(())
    }

    /// Leaves out snapshots, each of which would take as long as its volume.
    pub fn verify(&mut self, output: &mut Output<'_>) -> Result {
        let mut damaged_count = 0;
        for volume in self.volumes.iter().filter(|it| !it.is_snapshot) {
            let name = &volume.name;
            if let VolumeData::Unavailable(reason) = &volume.data {
                output.line(format_args!("skipped: {name} {reason}"));
                continue;
            }

            let mut lost = LostBlocks::default();
            copy(&mut self.pool, volume, &mut lost)?;
            match lost.report(output) {
                0 => output.line(format_args!("verified {name} ({})", volume.state)),
                bytes => {
                    output.line(format_args!("{name} has lost up to {}", ByteSize(bytes)));
                    damaged_count += 1;
                }
            }
        }

        if damaged_count > 0 {
            return Err(format!("damaged volumes: {damaged_count}").into());
        }
        Ok(())
    }

    pub(crate) fn extract(&mut self, name: &str, path: &Path, output: &mut Output<'_>) -> Result {
        let volume = find_volume(&self.volumes, name, |it| Some(&it.name));
        let volume = volume.ok_or_else(|| format!("no volume {name}; see rayos-recover list"))?;
        if let VolumeData::Unavailable(reason) = &volume.data {
            return Err(format!("{} {reason}", volume.name).into());
        }
        if let Some(warning) = volume.warning {
            output.warn(warning);
        }

        let mut image = ImageFile::create(path, volume.size_bytes, self.skips_damage)?;
        copy(&mut self.pool, volume, &mut image)?;
        image.finish(output)
    }
}

fn copy(pool: &mut Pool, volume: &DiskVolume, sink: &mut dyn BlockSink) -> Result {
    let source = match &volume.data {
        VolumeData::Volume(owner, name) => pool.open(*owner, name)?,
        VolumeData::LocalSnapshot(name) => pool.open_snapshot(name)?,
        VolumeData::Empty | VolumeData::Unavailable(_) => return Ok(()),
    };
    let progress = Progress::new();
    progress.start(volume.used_bytes);
    let block_count = volume.size_bytes / BLOCK_BYTES as u64;
    let copied = pool.copy(source, block_count, sink, &progress);
    progress.erase();
    copied
}
