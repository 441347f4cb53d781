//! Finds out at boot which update's compiler and Linux runtime the node uses.

use super::area::UpdateArea;
use super::{Lookup, measure_own_code};
use crate::storage::Storage;
use crate::storage::bundle::BundleSource;
use crate::subsystem::{Failure, TaskContext};
use rayos_boot::TrialState;

/// Must run before anything changes the boot state. Containers wait for it.
pub(super) async fn select(cx: &mut TaskContext, area: UpdateArea) {
    set_source(cx, BundleSource::Pending);
    let source = match find_source(cx, area).await {
        Ok(source) => source,
        Err(failure) => BundleSource::Refused(failure.text),
    };
    set_source(cx, source);
}

fn set_source(cx: &mut TaskContext, source: BundleSource) {
    cx.with(|kernel, _| {
        kernel.get_mut::<Storage>().bundle.source = source;
        kernel.wake_all();
    });
}

async fn find_source(cx: &mut TaskContext, area: UpdateArea) -> Result<BundleSource, Failure> {
    let state = area.read_boot_state(cx).await?;
    // Both slots may have the same kernel, so only the state tells which one the loader has started.
    let slot = match state.trial {
        TrialState::Started => state.new,
        _ => state.good,
    };
    if slot.package.bytes == 0 {
        return Ok(BundleSource::Installation);
    }
    // The loader skips a damaged kernel, and a stick has its own.
    if measure_own_code(cx).await?.digest != slot.package.code {
        return Err("another kernel is running".into());
    }
    // Whoever can write to the disk can change the boot state, and the compiler's output becomes a part of the kernel.
    let key = cx.with(|kernel, _| kernel.boot_view().config.update_key);
    if !key.is_some_and(|key| slot.package.is_signed_by(&key)) {
        return Err("it is not signed with the key in update-key".into());
    }
    Ok(BundleSource::Update(area.read_bundle(cx, &slot).await?))
}
