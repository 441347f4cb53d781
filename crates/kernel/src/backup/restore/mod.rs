//! Restores a backup, in steps that can be repeated after an interruption.
//!
//! 1. Layers, and distributed volumes under temporary names. This is nearly all of the data, and changes nothing yet.
//! 2. Local volumes, files, the store and objects. With `--force`, they are verified first.
//! 3. The distributed volumes get their names, and replace their namesakes.
//! 4. Images, and last the configuration, so that the services that it starts find their data.

pub(super) mod record;
pub(super) mod selection;
mod space;

use self::record::RestoreRecord;
use self::selection::{RestoreOptions, Selection};
use self::space::SpaceNeeds;
use super::progress::{OUTAGE_MAX, Progress, persevere};
use super::target::is_outside_cluster;
use super::volumes::{self, RestoredVolume};
use super::{BackupTarget, NO_BACKUP, backend, describe, object_node, other_nodes_note};
use crate::cluster::kv::backup as store;
use crate::cluster::objects;
use crate::security::users::{describe_revived, exclude_revoked};
use crate::storage::commands::files::access_file;
use crate::storage::volume_client::change_distributed;
use crate::subsystem::{ChangeError, ConfigChange, Failure, KernelContext, TaskContext};
use crate::workloads::containers::images::backup::PinnedLayer;
use crate::workloads::containers::service::{ServiceDefinition, ServiceResource};
use crate::workloads::containers::{Containers, keep_run_count};
use crate::workloads::volumes::directory::sync::unsynced_note;
use crate::workloads::volumes::release_volumes;
use alloc::boxed::Box;
use alloc::format;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_backup::volumes::{self as distributed_volumes, StagingVolume};
use rayos_backup::{
    CHECKPOINT, ExtentReader, KeyFile, LocalVolume, Manifest, Repository, Result, Section,
    SectionKind, StreamEntry, StreamPosition, StreamReader, distributed,
};
use rayos_base::digest::{Digest, sha256};
use rayos_base::sort::IndirectSort;
use rayos_base::sorted::SortedMap;
use rayos_base::time::Duration;
use rayos_base::verdict::Verdict;
use rayos_base::wall_time::WallTime;
use rayos_config::{CONFIG_BYTES_MAX, Configuration, Resource};
use rayos_diststore::node::ObjectNode;
use rayos_fat::files::FileAction;
use rayos_planner::state::{Binding, encode};
use rayos_volumes::DistributedAction;

const INCOMPLETE: &str = "the backup is incomplete";
/// The record is updated after 1/`RECORD_DIVISOR` of the data so far, but at least and at most the size of so many packs.
const RECORD_DIVISOR: u64 = 100;
const RECORD_PACKS_MIN: u64 = 2;
const RECORD_PACKS_MAX: u64 = 64;
const SPACE_WAIT: Duration = Duration::from_secs(3600);
const SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// What a restore brings back.
struct RestorePlan {
    number: u64,
    /// Has none of its sections.
    manifest: Manifest,
    selection: Selection,
    /// Those that the record counts, in order.
    sections: Vec<Section>,
    layers: Vec<Section>,
    programs: Option<Section>,
    /// Lines for the answer.
    notes: Vec<String>,
}

impl RestorePlan {
    /// `number` overrides the choice of `options`, for a restore that has begun.
    async fn new(
        task: &mut TaskContext,
        repository: &Repository,
        options: &RestoreOptions,
        origin: u8,
        number: Option<u64>,
    ) -> Result<Self> {
        let author = options.is_local.then_some(origin);
        let selected = repository.select(number.or(options.number), author).await?;
        let (number, mut manifest) = selected.ok_or(NO_BACKUP)?;
        let mut notes = Vec::new();
        if manifest.node != origin && options.number.is_none() && !options.is_selective() {
            notes.push(use_own_volumes(repository, &mut manifest, origin).await?);
        }
        if number == CHECKPOINT {
            let note = "this backup is not finished: it may lack volumes, or have them from different times";
            notes.push(note.into());
        }

        let saved = read_config(repository, &manifest, origin).await?;
        let mut selection = task.with(|cx, _| Selection::new(cx, options, saved, &mut manifest))?;
        selection.read_programs(repository, &mut manifest).await?;

        let mut sections = core::mem::take(&mut manifest.sections);
        let is_layer = |it: &mut Section| matches!(it.kind, SectionKind::Layer { .. });
        let layers = sections.extract_if(.., is_layer).collect();
        let is_programs = |it: &mut Section| it.kind == SectionKind::Programs;
        let programs = sections.extract_if(.., is_programs).next();
        sections.sort_indirect_by_key(|it| (!is_staged(it), it.data_bytes()));
        Ok(Self {
            number,
            manifest,
            selection,
            sections,
            layers,
            programs,
            notes,
        })
    }

    fn fingerprint(&self) -> Digest {
        sha256(&[&encode(&self.sections)])
    }

    /// Fails if the restore would replace what it must not.
    async fn check(&self, task: &mut TaskContext, options: &RestoreOptions) -> Result {
        // The checks must see the distributed volumes, also right after a boot.
        let storage = object_node(task).await?;
        let selection = &self.selection;
        task.with(|cx, _| selection.check_unused(cx, options))?;
        if options.is_forced {
            release_volumes(task, &selection.volumes).await?;
        }
        task.with(|cx, _| selection.check_conflicts(cx, options, storage.as_ref()))?;
        if !options.is_selective() {
            check_blank(task, options).await?;
        }
        Ok(())
    }
}

const fn is_staged(section: &Section) -> bool {
    matches!(section.kind, SectionKind::DistributedVolume(_))
}

/// Replaces the local volumes in another node's manifest with the newest of `node`. Returns a line for the answer.
async fn use_own_volumes(
    repository: &Repository,
    manifest: &mut Manifest,
    node: u8,
) -> Result<String> {
    let author = manifest.node;
    manifest.sections.retain(|it| !it.kind.is_local());
    manifest
        .left_out
        .retain(|it| *it != other_nodes_note(author));
    manifest.left_out.push(other_nodes_note(node));

    let Some((number, mut own)) = repository.select(None, Some(node)).await? else {
        return Ok(format!(
            "node {node} has no backup; add --id for the local volumes of node {author}"
        ));
    };

    let time = WallTime::from_secs(own.unix_secs);
    for volume in own.sections.iter().filter_map(Section::local_volume) {
        let note = unsynced_note(&volume.name);
        if own.left_out.contains(&note) && !manifest.left_out.contains(&note) {
            manifest.left_out.push(note);
        }
    }

    own.sections.retain(|it| it.kind.is_local());
    manifest.sections.extend(own.sections);
    Ok(format!(
        "local volumes are from backup {number} (node {node}, {time})"
    ))
}

/// Fails if the restore could overwrite data.
async fn check_blank(task: &mut TaskContext, options: &RestoreOptions) -> Result {
    let has_keys = !options.is_local && store::count_keys(task).await? > 0;
    let node = object_node(task).await?.filter(|_| !options.is_local);
    let list = async |it: ObjectNode| it.list_records("o/", String::new(), String::new()).await;
    let has_objects = match &node {
        Some(node) if !options.is_forced => !node.spawn(list).await??.is_empty(),
        _ => false,
    };
    task.with(|cx, _| {
        let found = match node {
            _ if options.is_forced => return Ok(()),
            _ if has_keys => "the store has keys",
            _ if !volumes::list(cx).is_empty() => "this node has volumes",
            _ if !Containers::volume_directories(cx).is_empty() => "containers use volumes",
            Some(it) if has_objects || !distributed_volumes::names(&it).is_empty() => {
                "distributed storage has data"
            }
            _ => return Ok(()),
        };
        Err(format!("{found}; add --force to overwrite existing data with the backup's").into())
    })
}

async fn read_config(
    repository: &Repository,
    manifest: &Manifest,
    node: u8,
) -> Result<Configuration> {
    let mut sections = manifest.sections.iter();
    let section = sections.find(|it| it.kind == SectionKind::Configuration);
    let mut stream = StreamReader::new(repository, section.ok_or(INCOMPLETE)?);
    let mut config = Configuration::new(node);
    let mut bytes = 0;
    while let Some(StreamEntry::Resource(key, json)) = stream.next_entry().await? {
        bytes += 1 + key.kind.len() + key.name.len() + json.len();
        if bytes > CONFIG_BYTES_MAX {
            return Err(
                format!("the backup's configuration exceeds {CONFIG_BYTES_MAX} bytes").into(),
            );
        }
        config.set_raw(key, Some(json));
    }
    Ok(config)
}

/// Checks a restore, and records it for `resume`. If the same restore has stopped before, it goes on from there.
pub(super) async fn begin(
    task: &mut TaskContext,
    target: BackupTarget,
    keys: KeyFile,
    options: RestoreOptions,
    user: String,
) -> Result {
    let origin = task.with(|cx, _| cx.config.current().node());
    let repository = backend::open(task, &target, keys.clone()).await?;
    let earlier = RestoreRecord::load(task, origin).await?;
    if let Some(earlier) = &earlier
        && earlier.runner != origin
        && earlier.error.is_none()
    {
        let runner = earlier.runner;
        return Err(format!(
            "node {runner} has taken over this node's restore; see backup status there"
        )
        .into());
    }

    let same = earlier.filter(|it| it.target.location == target.location && it.options == options);
    let number = same.as_ref().map(|it| it.number);
    let plan = RestorePlan::new(task, &repository, &options, origin, number).await?;
    let same = same.filter(|it| it.fingerprint == plan.fingerprint());
    if same.is_none() {
        plan.check(task, &options).await?;
        RestoreRecord::delete(task, origin).await?;
    }

    let has_local_data =
        |it: &Section| it.local_volume().is_some() || (it.kind.is_local() && it.data_bytes() > 0);
    let record = RestoreRecord {
        origin,
        runner: origin,
        needs_origin: !target.is_shared() || plan.sections.iter().any(has_local_data),
        user,
        target,
        keys,
        options,
        number: plan.number,
        fingerprint: plan.fingerprint(),
        section: same.as_ref().map_or(0, |it| it.section),
        position: same.as_ref().and_then(|it| it.position),
        section_bytes: same.as_ref().map_or(0, |it| it.section_bytes),
        error: None,
    };
    record.store(task).await
}

/// Runs the recorded restore of the node `origin` to its end, unless another node takes it over.
pub(super) async fn resume(
    task: &mut TaskContext,
    origin: u8,
    progress: &Rc<Progress>,
) -> Result<String> {
    let attempt = async |task: &mut TaskContext| Box::pin(try_resume(task, origin, progress)).await;
    let failure = match persevere(task, progress, attempt).await {
        Ok(answer) => return Ok(answer),
        Err(failure) => failure,
    };

    let Ok(mut record) = own_record(task, origin).await else {
        return Err(failure);
    };
    if record.section == 0 && record.section_bytes == 0 {
        RestoreRecord::delete(task, origin).await?;
        return Err(failure);
    }
    // The command that repeats the restore brings the keys again.
    let stop = |it: &mut RestoreRecord| {
        it.error = Some(failure.text.clone());
        it.keys = KeyFile::default();
    };
    record.change(task, &stop).await?;
    Err(format!(
        "{}\nrepeat the command to go on, or run backup cancel",
        failure.text
    )
    .into())
}

async fn own_record(task: &mut TaskContext, origin: u8) -> Result<RestoreRecord> {
    let record = RestoreRecord::load(task, origin).await?;
    let record = record.ok_or("the restore was cancelled")?;
    if record.runner != task.with(|cx, _| cx.config.current().node()) {
        return Err(format!("node {} has taken over the restore", record.runner).into());
    }
    Ok(record)
}

async fn try_resume(task: &mut TaskContext, origin: u8, progress: &Rc<Progress>) -> Result<String> {
    let record = own_record(task, origin).await?;
    let keys = record.keys.clone();
    let repository =
        backend::open_with_timeout(task, &record.target, keys, OUTAGE_MAX, progress).await?;
    let number = Some(record.number);
    let plan = RestorePlan::new(task, &repository, &record.options, origin, number).await?;
    if plan.fingerprint() != record.fingerprint {
        return Err("the backup has changed since the restore began".into());
    }

    if let Some(replicas) = plan.manifest.replicas {
        objects::start_storage(task, replicas.clamp(1, 3)).await?;
    }
    let mut manifest = plan.manifest.clone();
    manifest.contents = SortedMap::new();
    let mut restorer = Restorer {
        storage: object_node(task).await?,
        manifest,
        notes: plan.notes.clone(),
        repository,
        plan: &plan,
        record,
        progress,
        unrecorded_bytes: 0,
    };
    let answer = restorer.run(task).await?;
    RestoreRecord::delete(task, origin).await?;
    Ok(answer)
}

struct Restorer<'a> {
    repository: Repository,
    storage: Option<ObjectNode>,
    plan: &'a RestorePlan,
    record: RestoreRecord,
    progress: &'a Progress,
    /// What has been written since the record was updated.
    unrecorded_bytes: u64,
    /// Describes what has been restored.
    manifest: Manifest,
    notes: Vec<String>,
}

impl Restorer<'_> {
    async fn run(&mut self, task: &mut TaskContext) -> Result<String> {
        let plan = self.plan;
        let mut layers = Vec::new();
        for section in &plan.layers {
            let layer = PinnedLayer::of_section(task, &section.kind);
            layers.extend(layer.map(|it| (it, section)));
        }
        self.create_staging_volumes().await?;
        self.begin_progress(task, &layers).await?;

        // The layers come first, because a pool takes no layer once it is nearly full.
        for (layer, section) in &layers {
            self.restore_layer(task, layer, section).await?;
        }

        let staged_count = plan.sections.iter().filter(|it| is_staged(it)).count();
        for (index, section) in plan.sections.iter().enumerate().skip(self.record.section) {
            if index == staged_count && self.record.position.is_none() {
                self.check_replacement(task, &plan.sections[index..])
                    .await?;
            }
            let restored = self.restore_section(task, index, section).await;
            restored.map_err(|it| in_section(section, it))?;
            self.unrecorded_bytes = 0;
            let advance = |it: &mut RestoreRecord| {
                it.section = index + 1;
                it.position = None;
                it.section_bytes = 0;
            };
            self.record.change(task, &advance).await?;
        }

        self.check_replacement(task, &[]).await?;
        for (index, section) in plan.sections.iter().enumerate() {
            let published = self.publish(task, index, section).await;
            published.map_err(|it| in_section(section, it))?;
            self.manifest.count(section.kind.label());
        }
        if let Some(programs) = &plan.programs {
            let mut stream = StreamReader::new(&self.repository, programs);
            while let Some(entry) = stream.next_entry().await? {
                self.restore_entry(task, entry, &mut stream).await?;
            }
        }
        self.restore_configuration(task).await?;
        Ok(task.with(|cx, _| self.answer(cx)))
    }

    fn storage(&self) -> Result<ObjectNode> {
        Ok(self.storage.clone().ok_or(INCOMPLETE)?)
    }

    /// Creates all at the start, because only then is it known which nodes need room.
    async fn create_staging_volumes(&self) -> Result {
        let RestoreRecord {
            origin, position, ..
        } = self.record;
        for (index, section) in self.plan.sections.iter().enumerate() {
            let SectionKind::DistributedVolume(volume) = &section.kind else {
                continue;
            };
            let node = self.storage()?;
            let staging = StagingVolume::new(&node, origin, index);
            let is_begun = (index, false) < (self.record.section, position.is_some());
            let may_be_published = self.record.section == self.plan.sections.len();
            if staging.maybe_attach().await? || may_be_published {
                continue;
            }
            if is_begun {
                return Err(format!("the copy of {} has been deleted", section.kind).into());
            }
            staging.create(volume.bytes).await?;
        }
        Ok(())
    }

    async fn begin_progress(
        &mut self,
        task: &mut TaskContext,
        layers: &[(PinnedLayer, &Section)],
    ) -> Result {
        let mut layer_bytes = 0;
        for (layer, _) in layers {
            if !task.with(|cx, _| layer.is_stored(cx)) {
                layer_bytes = layer.bytes().saturating_add(layer_bytes);
            }
        }
        self.check_space(task, layer_bytes).await?;

        let sum = |sections: &[Section]| {
            let sizes = sections.iter().map(Section::data_bytes);
            sizes.fold(0, u64::saturating_add)
        };
        let done = self.plan.sections.get(..self.record.section);
        let done_bytes = sum(done.unwrap_or_default()).saturating_add(self.record.section_bytes);
        let total_bytes = sum(&self.plan.sections).saturating_add(layer_bytes);
        task.with(|cx, _| self.progress.begin(cx.now(), done_bytes, total_bytes));
        Ok(())
    }

    /// Checks that the rest fits. If it does not, the restore gives back the space of its unpublished volumes. One that
    /// has something to lose waits for a while before that, because an application may need the space only briefly.
    async fn check_space(&self, task: &mut TaskContext, layer_bytes: u64) -> Result {
        let needs = self.space_needs(task, layer_bytes)?;
        let has_begun = self.record.section > 0 || self.record.section_bytes > 0;
        let deadline = task.with(|cx, _| cx.now()) + SPACE_WAIT;

        let mut has_waited = false;
        while let Err(failure) = needs.check(task) {
            let now = task.with(|cx, _| cx.now());
            if !has_begun || now >= deadline || needs.has_full_pool(task) {
                RestoreRecord::delete(task, self.record.origin).await?;
                return Err(failure);
            }
            self.progress.on_failure(now, &failure);
            task.sleep(SPACE_CHECK_INTERVAL).await;
            has_waited = true;
        }

        if has_waited {
            self.progress.outage.take();
        }
        Ok(())
    }

    fn space_needs(&self, task: &mut TaskContext, layer_bytes: u64) -> Result<SpaceNeeds<'_>> {
        let mut needs = SpaceNeeds::new(task, self.storage.as_ref());
        needs.add_layer(layer_bytes);
        let mut done_bytes = self.record.section_bytes;
        let remaining = self.plan.sections.iter().enumerate();
        for (index, section) in remaining.skip(self.record.section) {
            let done_bytes = core::mem::take(&mut done_bytes);
            let bytes = section.data_bytes().saturating_sub(done_bytes);
            match &section.kind {
                SectionKind::DistributedVolume(_) => {
                    let node = self.storage()?;
                    let record = StagingVolume::new(&node, self.record.origin, index).record()?;
                    needs.add_distributed(&record, bytes);
                }
                SectionKind::LocalVolume(it) => needs.add_local(task, it, section.data_bytes()),
                SectionKind::Objects => needs.add_objects(bytes),
                _ => {}
            }
        }
        Ok(needs)
    }

    /// Data must not be given up for a backup that turns out to be damaged, nor while a container that has started in
    /// the meantime uses it. `sections` are those that replace data while they are read.
    async fn check_replacement(&self, task: &mut TaskContext, sections: &[Section]) -> Result {
        let options = &self.record.options;
        if !options.is_forced {
            return Ok(());
        }
        if let Some(failure) = self.repository.verify(sections).await?.first_error {
            return Err(failure);
        }
        let selection = &self.plan.selection;
        task.with(|cx, _| selection.check_unused(cx, options))?;
        release_volumes(task, &selection.volumes).await
    }

    /// A layer that cannot be restored may still come from its registry.
    async fn restore_layer(
        &mut self,
        task: &mut TaskContext,
        layer: &PinnedLayer,
        section: &Section,
    ) -> Result {
        let mut result = Ok(());
        if !task.with(|cx, _| layer.is_stored(cx)) {
            let stream = StreamReader::new(&self.repository, section);
            result = layer.restore(task, stream).await;
        }
        match result {
            Ok(()) => self.manifest.count(section.kind.label()),
            Err(failure) if failure.verdict == Verdict::Unavailable => return Err(failure),
            Err(failure) => {
                let text = in_section(section, failure).text;
                self.notes.push(format!("not restored: {text}"));
            }
        }
        Ok(())
    }

    async fn restore_section(
        &mut self,
        task: &mut TaskContext,
        index: usize,
        section: &Section,
    ) -> Result {
        match &section.kind {
            SectionKind::DistributedVolume(_) => self.fill_staging(task, index, section).await,
            SectionKind::LocalVolume(volume) => self.restore_local(task, volume, section).await,
            SectionKind::Store => {
                let mut stream = StreamReader::new(&self.repository, section);
                let mut upload = store::StoreUpload::new(task);
                while let data @ [_, ..] = &stream.read(store::CHUNK_BYTES).await?[..] {
                    upload.send(task, data).await?;
                }
                upload.finish(task).await.map(drop)
            }
            _ => {
                let start = self.record.position.unwrap_or_default();
                let mut stream = StreamReader::starting_at(&self.repository, section, start);
                let mut read_bytes = self.progress.done_bytes();
                while let Some(entry) = stream.next_entry().await? {
                    self.unrecorded_bytes += self.progress.done_bytes() - read_bytes;
                    read_bytes = self.progress.done_bytes();
                    if self.is_record_due() {
                        self.record_position(task, stream.entry_position()).await?;
                    }
                    self.restore_entry(task, entry, &mut stream).await?;
                }
                Ok(())
            }
        }
    }

    fn is_record_due(&self) -> bool {
        let interval = self.progress.done_bytes() / RECORD_DIVISOR;
        let pack_bytes = self.repository.limits().pack_bytes as u64;
        let interval = interval.clamp(RECORD_PACKS_MIN * pack_bytes, RECORD_PACKS_MAX * pack_bytes);
        self.unrecorded_bytes >= interval
    }

    /// Everything before `position` must be durable.
    async fn record_position(
        &mut self,
        task: &mut TaskContext,
        position: StreamPosition,
    ) -> Result {
        let bytes = core::mem::take(&mut self.unrecorded_bytes);
        let advance = |it: &mut RestoreRecord| {
            it.position = Some(position);
            it.section_bytes += bytes;
        };
        self.record.change(task, &advance).await?;
        self.check_space(task, 0).await
    }

    fn read_extents(&self, section: &Section) -> ExtentReader {
        let start = self.record.position.unwrap_or_default();
        ExtentReader::new(&self.repository, section, start.chunk)
    }

    async fn fill_staging(
        &mut self,
        task: &mut TaskContext,
        index: usize,
        section: &Section,
    ) -> Result {
        let node = self.storage()?;
        let mut staging = StagingVolume::new(&node, self.record.origin, index);
        let mut extents = self.read_extents(section);
        while let Some(extent) = extents.next().await? {
            if self.is_record_due() {
                staging.flush().await?;
                self.record_position(task, extent.position.into()).await?;
            }
            self.unrecorded_bytes += extent.data.len() as u64;
            staging
                .write(extent, self.repository.limits().jobs())
                .await?;
        }
        staging.flush().await
    }

    async fn restore_local(
        &mut self,
        task: &mut TaskContext,
        saved: &LocalVolume,
        section: &Section,
    ) -> Result {
        if self.record.position.is_none() {
            if !self.record.options.is_forced && volumes::data_bytes(task, &saved.name).is_some() {
                return Err("it already exists".into());
            }
            // From here on, a volume of that name is the restore's own.
            self.record_position(task, StreamPosition::default())
                .await?;
        }
        let volume = if self.record.section_bytes == 0 {
            RestoredVolume::create(task, saved).await?
        } else {
            RestoredVolume::open(task, saved)?
        };

        let mut extents = self.read_extents(section);
        while let Some(extent) = extents.next().await? {
            if self.is_record_due() {
                volume.flush(task).await?;
                self.record_position(task, extent.position.into()).await?;
            }
            self.unrecorded_bytes += extent.data.len() as u64;
            volume.write(task, extent).await?;
        }
        volume.flush(task).await?;
        volume.finish(task).await
    }

    async fn restore_entry(
        &mut self,
        task: &mut TaskContext,
        entry: StreamEntry,
        stream: &mut StreamReader,
    ) -> Result {
        if !self.plan.selection.includes(&entry) {
            return Ok(());
        }
        self.manifest.count(entry.label());
        match entry {
            StreamEntry::Directory(path) => {
                let made = access_file(task, &path, FileAction::MakeDirectory, Vec::new());
                made.await.map(drop)
            }
            StreamEntry::File(path) => {
                backend::write_file(task, &path, stream.read(usize::MAX).await?).await
            }
            StreamEntry::Program(digest) => {
                Containers::store_program(task, digest, stream.read(usize::MAX).await?).await
            }
            entry => distributed::restore(&self.storage()?, entry, stream).await,
        }
    }

    /// Gives a distributed volume its name, unless an earlier attempt has done that.
    async fn publish(&self, task: &mut TaskContext, index: usize, section: &Section) -> Result {
        let SectionKind::DistributedVolume(volume) = &section.kind else {
            return Ok(());
        };
        let node = self.storage()?;
        let staging = StagingVolume::new(&node, self.record.origin, index);
        if !staging.maybe_attach().await? {
            return Ok(());
        }
        if self.record.options.is_forced && node.volumes().get(&volume.name).is_ok() {
            for action in [DistributedAction::Attach, DistributedAction::Delete] {
                change_distributed(task, &volume.name, action).await?;
            }
        }
        staging.publish(volume.clone()).await
    }

    async fn restore_configuration(&mut self, task: &mut TaskContext) -> Result {
        let resources = &self.plan.selection.resources;
        for _ in resources.iter() {
            self.manifest.count(Some("resource"));
        }

        let mut warnings = String::new();
        let mut merge = |config: &mut Configuration, cx: &KernelContext| {
            for (key, json) in resources.iter() {
                config.set_raw(key.clone(), Some(json.into()));
                keep_run_count(cx.config.current(), config, key);
            }
            warnings = exclude_revoked(cx.config.current(), config);
            warnings += &describe_revived(cx.config.current(), config);
            Ok(String::new())
        };
        let change = ConfigChange::by_kernel("backup restore").on_behalf_of(&self.record.user);
        match change.keeping_errors().commit(task, &mut merge).await {
            Err(ChangeError::Resource(it)) => Err(format!("{}: {}", it.key, it.failure.text))?,
            result => result?,
        }
        self.notes.extend(warnings.lines().map(String::from));
        Ok(())
    }

    fn answer(&mut self, cx: &KernelContext) -> String {
        let plan = self.plan;
        let sections = plan.sections.iter().chain(&plan.layers);
        self.manifest.sections = sections.chain(&plan.programs).cloned().collect();
        let mut answer = describe("restored", plan.number, &self.manifest);

        let options = &self.record.options;
        if let Some(project) = &options.project
            && let Some(name) = options.new_name.as_ref().filter(|it| *it != project)
        {
            answer += &format!(
                "\n{name} is a rehearsal; deploy the Compose file under that name\
                \nits shared paths are read-only, but it reaches the servers and external networks of the file\
                \nend it with: project delete {name} --volumes"
            );
        } else if options.project.is_some() && !options.is_local {
            answer += "\ncontainers that ran at the time of the backup start by themselves; see ps";
        }
        for line in &self.notes {
            answer += &format!("\n{line}");
        }
        for error in cx.config.errors() {
            answer += &format!("\nnot in force: {}: {}", error.key, error.failure.text);
        }
        for (node, names) in resources_by_node(&plan.selection.resources) {
            if is_outside_cluster(cx, node) {
                let names = names.join(", ");
                answer += &format!("\nnode {node} is not a member, but is named by: {names}");
            }
        }
        answer
    }
}

fn in_section(section: &Section, failure: Failure) -> Failure {
    let text = format_args!("{}: {}", section.kind, failure.text);
    Failure::with_verdict(failure.verdict, text)
}

/// Lists the services and backup schedules that are tied to each node. A new cluster may have other numbers.
fn resources_by_node(config: &Configuration) -> SortedMap<u8, Vec<String>> {
    let mut by_node = SortedMap::<u8, Vec<String>>::new();
    let mut add = |node: u8, name: String| by_node.entry(node).or_default().push(name);
    for (key, _) in config.iter() {
        if let Some(node) = key.node
            && key.kind == ServiceResource::KIND.name
        {
            add(node, format!("service {}", key.name));
        }
    }
    for service in ServiceDefinition::all(config, Binding::Cluster) {
        if let Some(node) = service.needs.node {
            add(node, format!("service {}", service.settings.name));
        }
    }
    for (name, target) in config.all::<BackupTarget>() {
        if target.interval_secs().is_some() {
            add(target.node, format!("backup target {name}"));
        }
    }
    by_node
}
