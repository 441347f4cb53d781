//! `vm clone`, `snapshot` and `restore`: copies of a running machine.

use super::commands::name_argument;
use super::guest::{
    COPY_TIMEOUT, VmClaim, change_volumes, next_tick, read_chunk, transfer, with_guests,
};
use super::records::{
    EMPTY_PAGE, PAGES_PER_TICK, RECORD_BYTES_MAX, VmManifest, VmRecordBuffer, VmRecordKind,
};
use super::resources::VmConfig;
use super::settings::{VmSettings, apply_option, parse_name};
use super::{Guests, Lookup};
use crate::storage::Storage;
use crate::storage::commands::files::is_storage_ready;
use crate::storage::volume_client::{
    self, CHUNK_BYTES, VolumeTransfer, WRITE, change_distributed, is_distributed,
};
use crate::subsystem::{
    Call, CommandOutcome, CommandResult, ConfigChange, KernelContext, TaskContext,
};
use alloc::string::ToString;
use alloc::vec::Vec;
use rayos_base::digest::{Digest, Hasher};
use rayos_base::failure::Failure;
use rayos_base::options;
use rayos_base::report::Report;
use rayos_base::subject::UserId;
use rayos_base::time::Duration;
use rayos_service_spec::VmSpec;
use rayos_vmm::{STATE_DAMAGED, VmParts};
use rayos_volumes::{DistributedAction, VolumeChange, VolumeName, VolumeOwner};

/// Returns the name for the snapshot of a VM's disk, `<of>-disk`. `of` is the name of the VM snapshot or of the clone
/// for which the disk snapshot is taken.
fn disk_snapshot(of: &str) -> Result<VolumeName, Failure> {
    let name = VolumeName::format(format_args!("{of}-disk"));
    if name.is_truncated() {
        let max = rayos_volumes::limits::VOLUME_NAME_MAX - "-disk".len();
        Err(format_args!("the name is too long (at most {max} characters)").into())
    } else {
        Ok(name)
    }
}

/// Takes a snapshot of the volume `disk`, and returns the snapshot's name, `<of>-disk`. `of` is the name of the VM
/// snapshot or of the clone that needs the disk snapshot.
async fn snapshot_disk(
    cx: &mut TaskContext,
    disk: &str,
    of: &str,
    user: Option<UserId>,
) -> Result<VolumeName, Failure> {
    let volume = VolumeName::truncated(disk);
    let name = disk_snapshot(of)?;
    if cx.with(|kernel, _| is_distributed(kernel, disk)) {
        let action = DistributedAction::Snapshot {
            snapshot: name.to_string(),
            has_quota: user.is_some(),
        };
        change_distributed(cx, disk, action).await?;
        return Ok(name);
    }
    change_volumes(
        cx,
        VolumeOwner::Users,
        VolumeChange::Snapshot { volume, name, user },
    )
    .await?;
    disk_snapshot(of)
}

async fn clone_distributed_disk(
    cx: &mut TaskContext,
    disk: &str,
    name: &str,
    user: Option<UserId>,
) -> Result<(), Failure> {
    let snapshot = snapshot_disk(cx, disk, name, user).await?.to_string();
    let action = DistributedAction::Clone {
        volume: disk.into(),
        snapshot: snapshot.clone(),
        user,
    };
    let cloned = change_distributed(cx, name, action).await;
    let deleted =
        change_distributed(cx, disk, DistributedAction::DeleteSnapshot { snapshot }).await;
    cloned.and(deleted)
}

/// The options in which a clone may differ from its original.
pub(super) fn clone_options() -> Vec<&'static options::OptionSpec<VmSpec>> {
    let all = super::settings::OPTIONS.iter();
    all.filter(|it| matches!(it.name, "mac=" | "net=" | "zone=" | "parent="))
        .collect()
}

pub(super) fn clone(call: &Call, kernel: &mut KernelContext, _: &mut Report) -> CommandResult {
    let started_at = kernel.now();
    let original = kernel
        .get::<Guests>()
        .get(name_argument(call))?
        .settings
        .clone();

    let name = parse_name(call.text(1).unwrap_or_default())?;
    let mut settings = VmSettings {
        name: name.clone(),
        is_scheduled: false,
        ..original.clone()
    };
    settings.spec.assign_mac(kernel.random_bytes());
    settings.spec.set_parent(&original.name);
    for option in call.rest() {
        let may_differ = clone_options().iter().any(|it| option.starts_with(it.name));
        if !may_differ || apply_option(&mut settings.spec, option).is_err() {
            return Err("a clone takes only valid --mac, --network, --zone and --parent".into());
        }
    }

    kernel.get_mut::<Guests>().check_new(&settings)?;
    let change = ConfigChange::by_caller(call, kernel);
    let planned = VmConfig::new(&settings.spec, Vec::new());
    change.check_quota(kernel, |config| config.put(&name, &planned))?;
    let claim = VmClaim::new(kernel, &original.name)?;
    let user = kernel.charged_user(call.subject);

    Ok(CommandOutcome::wait(COPY_TIMEOUT, async move |mut cx| {
        let mut parts = with_guests(&mut cx, |guests, kernel| {
            guests.new_parts(kernel, &settings)
        })?;
        let saved = claim.suspend(&mut cx).await?;
        for batch in claim.batches(&mut cx, false).await? {
            let copy = &mut parts.board.memory;
            claim
                .with_board(&mut cx, |_, board, _| board.memory.share(&batch, copy))
                .await??;
            next_tick(&mut cx, Duration::ZERO).await?;
        }
        parts.restore(&saved)?;

        if cx.with(|kernel, _| is_distributed(kernel, &settings.spec.volume)) {
            clone_distributed_disk(&mut cx, &settings.spec.volume, &name, user).await?;
            settings.spec.set_volume(&name);
        } else if !settings.spec.volume.is_empty() {
            let snapshot = snapshot_disk(&mut cx, &settings.spec.volume, &name, user).await?;
            let cloned = change_volumes(
                &mut cx,
                VolumeOwner::Users,
                VolumeChange::Clone {
                    snapshot: snapshot.clone(),
                    name: name.clone(),
                    user,
                },
            )
            .await;
            // The disk snapshot was needed to clone the disk, and can normally be deleted now. Keep it if the new disk
            // counts against a user's storage quota. Without the snapshot, the blocks that the two disks share would be
            // counted twice, once for each disk.
            if user.is_none() || cloned.is_err() {
                with_guests(&mut cx, |guests, kernel| {
                    guests.volume_client.submit_change(
                        kernel,
                        VolumeOwner::Users,
                        VolumeChange::Delete { name: snapshot },
                    )
                });
            }
            cloned?;
            settings.spec.set_volume(&name);
        }

        let elapsed = with_guests(&mut cx, |guests, kernel| {
            let vm = VmConfig::new(&settings.spec, Vec::new());
            guests.start_clone(kernel, settings, parts, claim.digest)?;
            change.record(kernel, |config| config.put(&name, &vm));
            Ok::<_, Failure>(kernel.now().since(started_at))
        })?;
        cx.print_line(format_args!(
            "cloned {} to {name} in {elapsed}",
            claim.settings.name
        ));
        // Let the original VM resume while the clone's configuration is written.
        drop(claim);
        ConfigChange::flush(&mut cx).await
    }))
}

impl Guests {
    /// Starts a clone; on failure, removes the clone and its new volume.
    fn start_clone(
        &mut self,
        cx: &mut KernelContext,
        settings: VmSettings,
        parts: VmParts,
        digest: Digest,
    ) -> Result<(), Failure> {
        let name = settings.name.clone();
        let has_disk = !settings.spec.volume.is_empty();
        let started = self.start_copy(cx, settings, Vec::new(), parts, digest);
        if started.is_err() && has_disk && is_distributed(cx, &name) {
            let volumes = &mut cx.get_mut::<Storage>().volumes;
            // Ignore the result: the caller needs to know why the start failed, not whether the deletion did.
            let _ = volumes.change_distributed(name, DistributedAction::Delete);
        } else if started.is_err() && has_disk {
            self.volume_client
                .submit_change(cx, VolumeOwner::Users, VolumeChange::Delete { name });
        }
        started
    }
}

pub(super) fn snapshot(call: &Call, kernel: &mut KernelContext, _: &mut Report) -> CommandResult {
    let claim = VmClaim::new(kernel, name_argument(call))?;
    let name = parse_name(call.text(1).unwrap_or_default())?;
    let user = kernel.charged_user(call.subject);
    Ok(CommandOutcome::wait(COPY_TIMEOUT, async move |mut cx| {
        // Make the volume large enough for all of the VM's memory. A generous size costs nothing, because only the
        // blocks that are written take up space in the storage pool.
        let bytes = (claim.settings.spec.memory_bytes / 64 * 65 + RECORD_BYTES_MAX + CHUNK_BYTES)
            .next_multiple_of(CHUNK_BYTES) as u64;
        change_volumes(
            &mut cx,
            VolumeOwner::Users,
            volume_client::creation(&name, bytes, user),
        )
        .await?;
        if let Err(failure) = save(&mut cx, &claim, &name, user).await {
            change_volumes(&mut cx, VolumeOwner::Users, VolumeChange::Delete { name }).await?;
            return Err(failure);
        }
        cx.print_line(format_args!(
            "saved {} to volume {name}",
            claim.settings.name
        ));
        Ok(())
    }))
}

async fn save(
    cx: &mut TaskContext,
    claim: &VmClaim,
    name: &str,
    user: Option<UserId>,
) -> Result<(), Failure> {
    let volume = cx.with(|kernel, _| volume_client::find(kernel, VolumeOwner::Users, name))?;
    let saved = claim.suspend(cx).await?;
    let mut records = VmRecordBuffer::with_manifest(&VmManifest {
        options: claim.settings.spec.spelling.clone(),
        ..VmManifest::default()
    });

    let mut written = 0;
    let mut hasher = Hasher::default();
    let mut write = async |cx: &mut TaskContext, records: &mut VmRecordBuffer| {
        while records.bytes.len() >= CHUNK_BYTES {
            transfer(
                cx,
                VolumeTransfer::for_chunk(volume, WRITE, written),
                &records.bytes,
            )
            .await?;
            hasher.update(&records.bytes[..CHUNK_BYTES]);
            records.bytes.drain(..CHUNK_BYTES);
            written += 1;
        }
        next_tick(cx, Duration::ZERO).await
    };

    for batch in claim.batches(cx, false).await? {
        let used = claim.with_board(cx, |_, board, _| board.memory.used_page_numbers(&batch));
        for numbers in used.await?.chunks(PAGES_PER_TICK) {
            claim
                .with_board(cx, |_, board, _| {
                    for number in numbers {
                        records.put_page(*number, &board.read_page(*number), Some(EMPTY_PAGE));
                    }
                })
                .await?;
            write(cx, &mut records).await?;
        }
        next_tick(cx, Duration::ZERO).await?;
    }

    records.put_record(VmRecordKind::State, 0, &saved);
    records
        .bytes
        .resize(records.bytes.len().next_multiple_of(CHUNK_BYTES), 0);
    write(cx, &mut records).await?;

    // The last chunk holds the SHA-256 of all earlier chunks.
    let mut last = hasher.finish().to_vec();
    last.resize(CHUNK_BYTES, 0);
    transfer(cx, VolumeTransfer::for_chunk(volume, WRITE, written), &last).await?;
    transfer(cx, VolumeTransfer::flush(volume.id), &[]).await?;

    if !claim.settings.spec.volume.is_empty() {
        snapshot_disk(cx, &claim.settings.spec.volume, name, user).await?;
    }
    Ok(())
}

pub(super) fn restore(call: &Call, kernel: &mut KernelContext, _: &mut Report) -> CommandResult {
    let guest = kernel.get::<Guests>().get(name_argument(call))?;
    guest.check_off()?;
    let settings = guest.settings.clone();
    let by = call.subject;
    let name = parse_name(call.text(1).unwrap_or_default())?;

    Ok(CommandOutcome::wait(COPY_TIMEOUT, async move |mut cx| {
        cx.wait_until(is_storage_ready).await;
        let (parts, digest) = load(&mut cx, &settings, &name).await?;

        // Roll the disk back to the time of the snapshot too, so that it matches the file system caches in the restored
        // memory.
        let has_disks = with_guests(&mut cx, |guests, kernel| {
            let disks = guests.open_disks(kernel, &settings)?;
            Ok::<_, Failure>(!disks.is_empty())
        })?;
        if cx.with(|kernel, _| is_distributed(kernel, &settings.spec.volume)) {
            let snapshot = disk_snapshot(&name)?.to_string();
            let action = DistributedAction::Restore {
                others: Vec::new(),
                snapshot,
            };
            change_distributed(&mut cx, &settings.spec.volume, action).await?;
        } else if has_disks {
            change_volumes(
                &mut cx,
                VolumeOwner::Users,
                VolumeChange::Restore {
                    volume: VolumeName::truncated(&settings.spec.volume),
                    snapshot: disk_snapshot(&name)?,
                },
            )
            .await?;
        }

        with_guests(&mut cx, |guests, kernel| {
            guests
                .power_on(kernel, &settings.name, parts, by, digest)
                .map(drop)
        })?;
        cx.print_line(format_args!(
            "restored {} from volume {name}",
            settings.name
        ));
        Ok(())
    }))
}

async fn load(
    cx: &mut TaskContext,
    settings: &VmSettings,
    name: &str,
) -> Result<(VmParts, Digest), Failure> {
    const NO_SNAPSHOT: &str = "the volume holds no complete snapshot of a machine";
    let volume = cx.with(|kernel, _| volume_client::find(kernel, VolumeOwner::Users, name))?;
    let mut records = VmRecordBuffer::default();
    let mut hasher = Hasher::default();
    let mut parts = None::<VmParts>;

    for index in 0..volume.blocks.div_ceil(volume_client::CHUNK_BLOCKS) {
        let chunk = read_chunk(cx, volume, index).await?;
        hasher.update(chunk.bytes());
        records.feed(chunk.bytes());
        while let Some((kind, number, bytes)) = records.next_record().map_err(|_| NO_SNAPSHOT)? {
            match (kind, &mut parts) {
                (VmRecordKind::Manifest, None) if !bytes.is_empty() => {
                    let manifest = VmManifest::parse(number, bytes)?;
                    let saved = VmSettings::parse(name, &manifest.options)?;
                    if saved.spec.memory_bytes != settings.spec.memory_bytes
                        || saved.spec.volume != settings.spec.volume
                    {
                        return Err("the machine was saved with another --memory or --disk".into());
                    }
                    parts = Some(with_guests(cx, |guests, kernel| {
                        guests.new_parts(kernel, settings)
                    })?);
                }
                (VmRecordKind::Memory, Some(parts)) => parts
                    .board
                    .memory
                    .write(number, bytes)
                    .ok_or(STATE_DAMAGED)?,
                (VmRecordKind::State, parts) => {
                    let mut parts = parts.take().ok_or(NO_SNAPSHOT)?;
                    let digest = hasher.finish();
                    let last = read_chunk(cx, volume, index + 1).await?;
                    if !last.bytes().starts_with(&digest) {
                        return Err(STATE_DAMAGED.into());
                    }
                    parts.restore(bytes)?;
                    return Ok((parts, digest));
                }
                _ => return Err(NO_SNAPSHOT.into()),
            }
        }
    }
    Err(NO_SNAPSHOT.into())
}
