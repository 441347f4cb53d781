//! Lists, verifies and extracts backups.

mod backend;
mod http;
#[cfg(test)]
mod tests;

use std::ops::Range;
use std::path::Path;
use std::rc::Rc;

use rayos_backup::{
    ExtentReader, Manifest, ReadError, Repository, RepositoryKey, Section, SectionKind, VolumeImage,
};
use rayos_base::disk::BLOCK_BYTES;
use rayos_base::failure::Failure;
use rayos_base::report::ByteSize;
use rayos_base::task::poll_once;
use rayos_base::wall_time::WallTime;
use rayos_diststore::space::RangeSet;
use rayos_volumes::VolumeKind;

use crate::Result;
use crate::extraction::{BlockSink, ImageFile, damage_error, find_volume};
use crate::output::Output;
use crate::progress::Progress;
use backend::ReadOnlyBackend;
pub(crate) use backend::{Location, S3Options};

/// A gap is searched for damage in parts of up to this size, which is also what a read of them allocates.
const PROBE_BLOCKS: u64 = 16 << 10;

pub(crate) struct Backups {
    repository: Repository,
    progress: Rc<Progress>,
    /// The backups, newest first.
    numbers: Vec<u64>,
    /// The backup that the user has chosen.
    wanted: Option<u64>,
    skips_damage: bool,
}

/// The backend blocks until its result is there, so one poll is enough.
fn block_on<T>(future: impl Future<Output = Result<T>>) -> Result<T> {
    poll_once(future).ok_or("the backup engine waits for nothing")?
}

impl Backups {
    pub(crate) fn open(
        location: Location,
        key: RepositoryKey,
        wanted: Option<u64>,
        skips_damage: bool,
    ) -> Result<Self> {
        let progress = Rc::new(Progress::new());
        let backend = Rc::new(ReadOnlyBackend::new(location, progress.clone()));
        let repository = block_on(Repository::open(backend, key))?;
        let numbers = block_on(repository.backups())?;
        if numbers.is_empty() {
            return Err("there is no backup at this location".into());
        }
        Ok(Self {
            repository,
            progress,
            numbers,
            wanted,
            skips_damage,
        })
    }

    pub(crate) fn list(&self, output: &mut Output<'_>) -> Result {
        let mut rows = Vec::new();
        let mut manifests = self.repository.manifests(&self.numbers);
        while let Some((number, manifest)) = block_on(async { Ok(manifests.next().await) })? {
            match manifest {
                Ok(Some(manifest)) => rows.push([
                    number.to_string(),
                    WallTime::from_secs(manifest.unix_secs).to_string(),
                    manifest.node.to_string(),
                    ByteSize(manifest.size_bytes()).to_string(),
                    manifest.state(number).into(),
                ]),
                Ok(None) => {}
                Err(failure) => output.warn(format_args!("backup {number}: {}", failure.text)),
            }
        }
        output.table(["id", "time", "node", "size", "state"], rows);
        output.line("");

        let manifest = self.select(&|_| true, output)?;
        let manifest = manifest.ok_or("no such backup")?;
        let volumes = manifest.sections.iter().filter_map(|section| {
            let volume = SavedVolume::of(section)?;
            Some([
                volume.name.into(),
                volume.kind.into(),
                ByteSize(volume.size_bytes).to_string(),
                ByteSize(section.data_bytes()).to_string(),
                WallTime::from_secs(section.unix_secs).to_string(),
            ])
        });
        output.table(
            ["volume", "kind", "size", "used", "saved"],
            volumes.collect(),
        );
        Ok(())
    }

    pub(crate) fn verify(&self, output: &mut Output<'_>) -> Result {
        let manifest = self.select(&|_| true, output)?;
        let manifest = manifest.ok_or("no such backup")?;
        self.progress.start(manifest.size_bytes());

        let mut damaged_count = 0;
        for section in &manifest.sections {
            let verified = block_on(self.repository.verify(std::slice::from_ref(section)));
            self.progress.erase();
            if let Some(failure) = verified?.first_error {
                output.line(format_args!("{}: {}", section.kind, failure.text));
                damaged_count += 1;
            }
        }

        if damaged_count > 0 {
            let count = manifest.sections.len();
            return Err(
                format!("{damaged_count} of the backup's {count} parts are damaged").into(),
            );
        }
        output.line(format_args!("verified {}", ByteSize(manifest.size_bytes())));
        Ok(())
    }

    pub(crate) fn extract(&self, name: &str, path: &Path, output: &mut Output<'_>) -> Result {
        let missing = || format!("no volume {name} in the backup; see rayos-recover list");
        let manifest = self.select(&|it| find_section(it, name).is_some(), output)?;
        let manifest = manifest.ok_or_else(missing)?;
        let section = find_section(&manifest, name).ok_or_else(missing)?;
        let volume = SavedVolume::of(section).ok_or_else(missing)?;
        if !volume.has_blocks {
            let kind = volume.kind;
            return Err(format!("{name} is a volume of type {kind}, which has no image").into());
        }

        let time = WallTime::from_secs(section.unix_secs);
        output.line(format_args!("extracting {} as of {time}", volume.name));
        let mut image = ImageFile::create(path, volume.size_bytes, self.skips_damage)?;
        self.progress.start(section.data_bytes());
        let blocks = 0..volume.size_bytes / BLOCK_BYTES as u64;
        let copied = block_on(self.copy(section, blocks, &mut image));
        self.progress.erase();
        copied?;
        image.finish(output)
    }

    /// Returns the chosen backup, or else the newest, if `is_wanted` holds for it. Says what it is and what it lacks.
    fn select(
        &self,
        is_wanted: &dyn Fn(&Manifest) -> bool,
        output: &mut Output<'_>,
    ) -> Result<Option<Manifest>> {
        let numbers = self.numbers.iter().copied();
        for number in numbers.filter(|it| self.wanted.is_none_or(|wanted| wanted == *it)) {
            let manifest = match block_on(self.repository.select(Some(number), None)) {
                Ok(Some((_, manifest))) if is_wanted(&manifest) => manifest,
                Ok(_) => continue,
                Err(failure) => {
                    let text = format!("cannot read backup {number} ({})", failure.text);
                    if !self.skips_damage {
                        return Err(format!("{text}; choose another with --id").into());
                    }
                    output.warn(text);
                    continue;
                }
            };

            let time = WallTime::from_secs(manifest.unix_secs);
            let state = manifest.state(number);
            output.line(format_args!(
                "backup {number} (node {}, {time}, {state})",
                manifest.node
            ));
            for what in &manifest.failures {
                output.warn(format_args!("it could not save {what}"));
            }
            for what in &manifest.left_out {
                output.line(format_args!("left out: {what}"));
            }
            return Ok(Some(manifest));
        }
        Ok(None)
    }

    async fn copy(
        &self,
        section: &Section,
        blocks: Range<u64>,
        sink: &mut dyn BlockSink,
    ) -> Result {
        let mut extents = ExtentReader::new(&self.repository, section, 0);
        let mut copied = RangeSet::default();
        let mut has_damage = false;
        while let Some(extent) = extents.next().await.transpose() {
            match extent {
                Ok(extent) => {
                    sink.write(extent.blocks.start, &extent.data)?;
                    if self.skips_damage {
                        copied.insert(extent.blocks);
                    }
                }
                Err(ReadError::Backend(failure)) => return Err(failure),
                Err(_) if self.skips_damage => has_damage = true,
                Err(error) => return Err(damage_error(&Failure::from(error).text)),
            }
        }

        if has_damage {
            self.find_lost(section, copied.gaps(blocks), sink).await?;
        }
        Ok(())
    }

    /// Tells the gaps that are holes from those that damage has left, because an error does not name its blocks.
    async fn find_lost(
        &self,
        section: &Section,
        gaps: Vec<Range<u64>>,
        sink: &mut dyn BlockSink,
    ) -> Result {
        let mut image = VolumeImage::new(&self.repository, section);
        let mut is_found = false;
        for mut gap in gaps {
            while !gap.is_empty() {
                let end = (gap.start + 1).next_multiple_of(PROBE_BLOCKS).min(gap.end);
                match image.read(gap.start..end).await {
                    Ok(_) => {}
                    Err(ReadError::Backend(failure)) => return Err(failure),
                    Err(error) => {
                        sink.on_lost(gap.start..end, &Failure::from(error).text)?;
                        is_found = true;
                    }
                }
                gap.start = end;
            }
        }

        if !is_found {
            return Err("a part of the backup was unreadable only at first; try again".into());
        }
        Ok(())
    }
}

struct SavedVolume<'a> {
    name: &'a str,
    kind: &'a str,
    size_bytes: u64,
    /// A volume of keys or files is not a disk.
    has_blocks: bool,
}

impl<'a> SavedVolume<'a> {
    fn of(section: &'a Section) -> Option<Self> {
        match &section.kind {
            SectionKind::DistributedVolume(volume) => Some(Self {
                name: &volume.name,
                kind: "distributed",
                size_bytes: volume.bytes,
                has_blocks: true,
            }),
            SectionKind::LocalVolume(volume) => Some(Self {
                name: &volume.name,
                kind: &volume.kind,
                size_bytes: volume.bytes,
                has_blocks: volume.kind == VolumeKind::Block.name(),
            }),
            _ => None,
        }
    }
}

fn find_section<'a>(manifest: &'a Manifest, name: &str) -> Option<&'a Section> {
    find_volume(&manifest.sections, name, |it| it.kind.volume_name())
}
