//! Finds out at boot which update's compiler and Linux runtime the node uses.

use super::area::UpdateArea;
use super::{Lookup, measure_own_code};
use crate::storage::Storage;
use crate::storage::bundle_source::BundleSource;
use crate::subsystem::{Failure, TaskContext};
use rayos_boot::{KernelSlot, TrialState, UpdatePackage};

/// Returns the update that is running, if any. Must run before anything changes the boot state; containers wait for it.
pub(super) async fn select(cx: &mut TaskContext, area: UpdateArea) -> Option<UpdatePackage> {
    set_source(cx, BundleSource::Pending);
    let (package, source) = match running_slot(cx, area).await {
        Ok(Some(slot)) => (Some(slot.package), open(cx, area, &slot).await),
        Ok(None) => (None, Ok(BundleSource::Installation)),
        Err(failure) => (None, Err(failure)),
    };
    set_source(
        cx,
        source.unwrap_or_else(|failure| BundleSource::Refused(failure.text)),
    );
    package
}

fn set_source(cx: &mut TaskContext, source: BundleSource) {
    cx.with(|kernel, _| {
        kernel.get_mut::<Storage>().bundle.source = source;
        kernel.wake_all();
    });
}

async fn running_slot(
    cx: &mut TaskContext,
    area: UpdateArea,
) -> Result<Option<KernelSlot>, Failure> {
    let state = area.read_boot_state(cx).await?;
    // Both slots may have the same kernel, so only the state tells which one the loader has started.
    let slot = match state.trial {
        TrialState::Started => state.new,
        _ => state.good,
    };
    if slot.package.bytes == 0 {
        return Ok(None);
    }
    // The loader skips a damaged kernel, and a stick has its own.
    if measure_own_code(cx).await?.digest != slot.package.code {
        return Err("another kernel is running".into());
    }
    Ok(Some(slot))
}

async fn open(
    cx: &mut TaskContext,
    area: UpdateArea,
    slot: &KernelSlot,
) -> Result<BundleSource, Failure> {
    // Whoever can write to the disk can change the boot state, and the compiler's output becomes a part of the kernel.
    let key = cx.with(|kernel, _| kernel.boot_view().config.update_key);
    if !key.is_some_and(|key| slot.package.is_signed_by(&key)) {
        return Err("it is not signed with the key in update-key".into());
    }
    Ok(BundleSource::Update(area.read_bundle(cx, slot).await?))
}
