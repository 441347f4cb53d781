//! Binds the disks' master key to the TPM, the kernel and the boot settings.
//!
//! An update is sealed for by the kernel before it, so `PCRS` and `slot_secret` are part of the disk's format.

use super::Lookup;
use crate::cmdline::Config;
use crate::security::measured::boot::RootOfTrust;
use crate::security::measured::request::TpmRequest;
use crate::security::{Security, request_tpm};
use crate::storage::Storage;
use crate::subsystem::{Failure, TaskContext};
use alloc::vec::Vec;
use rayos_base::boot_inputs::SizedDigest;
use rayos_base::digest::{Digest, sha256};
use rayos_base::token::Secret;
use rayos_partition::keys::{DiskKeys, KeySlots, TpmSlot};
use rayos_tpm::client::TpmOutput;
use rayos_tpm::codec::pcr::PcrSelection;
use rayos_tpm::codec::seal::pcr_policy;
use rayos_tpm::event_log::{BootChange, KernelDigests, pcr};

/// The kernel, its settings, and all code that runs before it and could forge their measurements. `PCR_CONFIG` also has
/// the boot loader.
const PCRS: PcrSelection = PcrSelection::sha256(
    1 << pcr::PCR_FIRMWARE
        | 1 << pcr::PCR_OPTION_ROMS
        | 1 << pcr::PCR_CONFIG
        | 1 << pcr::PCR_KERNEL
        | 1 << pcr::PCR_RAMDISK,
);
/// A shorter `disk-key` gets no slot, because a thief can try guesses offline.
const SETTING_BYTES_MIN: usize = 32;
pub(super) const OUTDATED: &str =
    "the disk is not sealed for this kernel and its settings; see storage seal";
const NO_TPM: &str = "the TPM is missing or has failed";

pub(crate) fn keys(cx: &mut TaskContext) -> Option<DiskKeys> {
    cx.with(|kernel, _| kernel.get::<Storage>().layouts.keys().as_deref().cloned())
}

pub(super) async fn save(cx: &mut TaskContext, keys: DiskKeys) -> Result<(), Failure> {
    cx.wait_until(|kernel| kernel.get::<Storage>().layouts.is_idle())
        .await;
    let saved = cx.request(|kernel, reply| {
        let storage = kernel.get_mut::<Storage>();
        storage
            .layouts
            .start_saving_keys(reply, keys, &storage.queues)
    });
    Ok(saved.await??)
}

/// Replaces all slots but that of the recovery key by one for this boot, if there is a TPM or a `disk-key`.
pub(super) async fn seal(
    cx: &mut TaskContext,
    keys: &mut DiskKeys,
    is_installed: bool,
) -> Result<(), Failure> {
    let has_tpm = cx.with(|kernel, _| {
        let measured = &kernel.get::<Security>().measured;
        *measured.root_of_trust() == RootOfTrust::Tpm || measured.has_tpm_failed()
    });
    keys.boot_slot = if has_tpm {
        let secrets = running_secrets(cx);
        Some(new_slot(cx, keys, None, &secrets).await?)
    } else {
        None
    };
    keys.slots.tpm = Vec::from_iter(keys.boot_slot.clone());
    // An installed disk holds its own boot settings, in plain text.
    let setting = disk_key_setting(cx)
        .filter(|it| !has_tpm && !is_installed && it.byte_count() >= SETTING_BYTES_MIN);
    keys.slots.setting = setting.map(|it| keys.wrap(it.expose()));
    Ok(())
}

/// Fails if the next boot would wait for the recovery key.
pub(crate) fn check_unattended_boot(cx: &mut TaskContext) -> Result<(), Failure> {
    if keys(cx).is_some_and(|it| it.boot_slot.is_none()) {
        return Err("the disk needs its recovery key after a reboot; see storage seal, or use update install".into());
    }
    Ok(())
}

/// Lets `update` open the disks, besides the running kernel.
pub(crate) async fn seal_for_update(
    cx: &mut TaskContext,
    mut keys: DiskKeys,
    update: &KernelDigests,
) -> Result<(), Failure> {
    let running = keys.boot_slot.clone().ok_or(OUTDATED)?;
    let secrets = running_secrets(cx);
    let next = new_slot(cx, &keys, Some(BootChange::Kernel(update)), &secrets).await?;
    keys.slots.tpm = [running, next].into();
    save(cx, keys).await
}

/// Lets the boot settings `text` open the disks, if the running ones do.
pub(crate) async fn seal_for_settings(cx: &mut TaskContext, text: &str) -> Result<(), Failure> {
    let Some(mut keys) = keys(cx) else {
        return Ok(());
    };
    let Some(running) = keys.boot_slot.clone() else {
        return Ok(());
    };
    let config = Config::parse(text);
    let change = BootChange::Settings {
        text: SizedDigest::of_settings(text.as_bytes()),
        token: config.token.as_ref().map(Secret::fingerprint),
    };
    let next = new_slot(cx, &keys, Some(change), &unmeasured_secrets(&config)).await?;
    keys.slots.tpm = [running, next].into();
    save(cx, keys).await
}

/// Removes the other slot, once a kernel or settings have been confirmed or rolled back.
pub(crate) async fn remove_stale_slot(cx: &mut TaskContext) -> Result<(), Failure> {
    match keys(cx) {
        Some(mut keys) if keys.boot_slot.is_some() && keys.slots.tpm.len() > 1 => {
            keys.slots.tpm = Vec::from_iter(keys.boot_slot.clone());
            save(cx, keys).await
        }
        _ => Ok(()),
    }
}

/// With `tpm=off`, removes the slots that a thief could use by bringing the earlier settings back.
pub(crate) async fn remove_slots_if_tpm_is_off(cx: &mut TaskContext) -> Result<(), Failure> {
    let is_tpm_used = cx.with(|kernel, _| kernel.boot_view().config.is_tpm_used);
    match keys(cx) {
        Some(mut keys) if !is_tpm_used => {
            keys.slots.tpm.clear();
            save(cx, keys).await
        }
        _ => Ok(()),
    }
}

async fn new_slot(
    cx: &mut TaskContext,
    keys: &DiskKeys,
    change: Option<BootChange<'_>>,
    secrets: &[Option<Secret>],
) -> Result<TpmSlot, Failure> {
    let TpmOutput::Pcrs(mut pcrs) = run(cx, TpmRequest::Pcrs).await? else {
        return Err(NO_TPM.into());
    };
    if let Some(change) = change {
        for &pcr in change.affected_pcrs() {
            let value = &mut pcrs.values[usize::from(pcr)];
            let predicted = cx.with(|kernel, _| {
                let log = kernel.get::<Security>().measured.event_log();
                log.predict_pcr(pcr, value, &change)
            });
            *value = predicted.ok_or("cannot seal the disk for the next boot; see tpm verify")?;
        }
    }
    let secret = cx.with(|kernel, _| kernel.random_bytes());
    let policy = pcr_policy(PCRS, &pcrs.values);
    let TpmOutput::Sealed(sealed) = run(cx, TpmRequest::Seal { secret, policy }).await? else {
        return Err(NO_TPM.into());
    };
    let key = keys.wrap(&slot_secret(&secret, secrets));
    Ok(TpmSlot { sealed, key })
}

/// Unlocks the disks with the first slot that opens without the operator.
pub(super) async fn unlock(cx: &mut TaskContext, disks: &[KeySlots]) -> Result<(), Failure> {
    cx.poll_each_tick(|kernel| {
        kernel
            .get::<Security>()
            .measured
            .accepts_commands()
            .then_some(())
    })
    .await;
    let mut keys = Err("it needs the recovery key".into());
    for slots in disks {
        if let (Err(_), Some(slot)) = (&keys, &slots.setting) {
            let opened = disk_key_setting(cx).and_then(|it| slots.open(slot, it.expose()));
            keys = opened.ok_or_else(|| "the setting disk-key is missing or wrong".into());
        }
        for slot in &slots.tpm {
            if keys.is_err() {
                keys = unseal(cx, slots, slot).await;
            }
        }
    }
    cx.with(|kernel, _| Ok(kernel.get_mut::<Storage>().layouts.unlock(keys?)?))
}

async fn unseal(
    cx: &mut TaskContext,
    slots: &KeySlots,
    slot: &TpmSlot,
) -> Result<DiskKeys, Failure> {
    let request = TpmRequest::Unseal(slot.sealed.clone(), PCRS);
    let TpmOutput::Unsealed(secret) = run(cx, request).await? else {
        return Err(NO_TPM.into());
    };
    let keys = slots.open(&slot.key, &slot_secret(&secret, &running_secrets(cx)));
    Ok(keys.ok_or("a secret in the boot settings has changed")?)
}

/// Combines the TPM's secret with the secret boot settings that grant access, because their values are not measured.
fn slot_secret(sealed_secret: &Digest, secrets: &[Option<Secret>]) -> Digest {
    secrets.iter().fold(*sealed_secret, |digest, it| {
        sha256(&[&digest, it.as_ref().map_or(&[], Secret::expose)])
    })
}

fn unmeasured_secrets(config: &Config) -> [Option<Secret>; 3] {
    [
        config.cluster.key.clone(),
        config.store_password().unwrap_or_default().cloned(),
        config.disk_key.clone(),
    ]
}

fn running_secrets(cx: &mut TaskContext) -> [Option<Secret>; 3] {
    cx.with(|kernel, _| unmeasured_secrets(&kernel.boot_view().config))
}

fn disk_key_setting(cx: &mut TaskContext) -> Option<Secret> {
    cx.with(|kernel, _| kernel.boot_view().config.disk_key.clone())
}

async fn run(cx: &mut TaskContext, request: TpmRequest) -> Result<TpmOutput, Failure> {
    let exchange =
        cx.request(
            |kernel, reply| match kernel.get::<Security>().measured.root_of_trust() {
                RootOfTrust::Tpm => request_tpm(kernel, request, reply),
                _ => Err(NO_TPM),
            },
        );
    Ok(exchange.await?.outcome().ok_or(NO_TPM)?.clone()?)
}
