//! Finds out at boot which update's compiler and Linux runtime the node uses.

use super::area::UpdateArea;
use super::{Lookup, TASK_TIMEOUT, Updates, measure_own_code};
use crate::storage::Storage;
use crate::storage::bundle_source::BundleSource;
use crate::subsystem::{Failure, TaskContext};
use rayos_base::time::Duration;
use rayos_boot::{BootState, KernelSlot, TrialState, UpdatePackage};

const RETRY_DELAY_MIN: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(300);

/// Returns the boot state, and the update that is running, if any. Must run before anything changes that state.
///
/// Containers wait for it, unless the disk fails.
pub(super) async fn select(
    cx: &mut TaskContext,
    area: UpdateArea,
) -> (BootState, Option<UpdatePackage>) {
    set_source(cx, BundleSource::Pending);
    let state = read_until_ok(cx, async |cx| area.read_boot_state(cx).await).await;
    let (package, source) = match running_slot(cx, &state).await {
        Ok(Some(slot)) => (Some(slot.package), open(cx, area, slot).await),
        Ok(None) => (None, Ok(BundleSource::Installation)),
        Err(failure) => (None, Err(failure)),
    };
    set_source(
        cx,
        source.unwrap_or_else(|failure| BundleSource::Refused(failure.text)),
    );
    (state, package)
}

/// Repeats a read with exponential back-off. Meanwhile the installation's files are used, and `status` says why.
async fn read_until_ok<T>(
    cx: &mut TaskContext,
    read: impl AsyncFn(&mut TaskContext) -> Result<T, Failure>,
) -> T {
    let mut delay = RETRY_DELAY_MIN;
    loop {
        match read(cx).await {
            Ok(value) => return value,
            Err(failure) => set_source(cx, BundleSource::Refused(failure.text)),
        }
        cx.sleep(delay).await;
        delay = delay.saturating_add(delay).min(RETRY_DELAY_MAX);
    }
}

fn set_source(cx: &mut TaskContext, source: BundleSource) {
    cx.with(|kernel, _| {
        kernel.get_mut::<Storage>().bundle.source = source;
        kernel.wake_all();
    });
}

async fn running_slot(
    cx: &mut TaskContext,
    state: &BootState,
) -> Result<Option<KernelSlot>, Failure> {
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
    slot: KernelSlot,
) -> Result<BundleSource, Failure> {
    // Whoever can write to the disk can change the boot state, and the compiler's output becomes a part of the kernel.
    let key = cx.with(|kernel, _| kernel.boot_view().config.update_key);
    if !key.is_some_and(|key| slot.package.is_signed_by(&key)) {
        return Err("it is not signed with the key in update-key".into());
    }
    let bundle = area.read_bundle(cx, &slot).await;
    if bundle.is_err() {
        retry_in_background(cx, area, slot);
    }
    Ok(BundleSource::Update(bundle?))
}

/// A trial must not wait for an index that may never become readable.
fn retry_in_background(cx: &mut TaskContext, area: UpdateArea, slot: KernelSlot) {
    cx.with(|kernel, _| {
        let task = kernel.start_task(TASK_TIMEOUT, async move |mut cx| {
            let bundle = read_until_ok(&mut cx, async |cx| area.read_bundle(cx, &slot).await).await;
            set_source(&mut cx, BundleSource::Update(bundle));
            Ok(())
        });
        kernel.get_mut::<Updates>().bundle_task = Some(task);
    });
}
