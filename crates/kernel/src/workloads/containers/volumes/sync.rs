//! Flushes the cached writes of this node's containers to a volume.

use super::OpenVolume;
use super::mount::PREFIX;
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::containers::{Containers, Lookup};
use alloc::rc::{Rc, Weak};
use core::cell::RefCell;
use rayos_base::time::Duration;

pub(crate) const VOLUME_SYNC_TIMEOUT: Duration = Duration::from_secs(30);

/// Makes the cached changes to a volume durable. `pool_name` is the name of the underlying block volume, such as
/// `fs.data`. Succeeds at once if the volume is not mounted on this node.
pub(crate) async fn sync_mounted(cx: &mut TaskContext, pool_name: &str) -> Result<(), Failure> {
    let guest = cx.with(|cx, _| cx.get::<Containers>().table.sandboxes.start_sync(pool_name));
    if let Some(guest) = guest {
        return wait_for_sync(cx, || guest.poll()).await;
    }

    let Some(volume) = cx.with(|cx, _| find_open(cx, pool_name)) else {
        return Ok(());
    };
    let mut version = None;
    let poll = || match volume.upgrade() {
        Some(volume) => volume.borrow_mut().poll_sync(&mut version),
        // The volume has been unmounted in the meantime, and unmounting writes all changes to disk.
        None => Ok(true),
    };
    wait_for_sync(cx, poll).await
}

fn find_open(cx: &KernelContext, pool_name: &str) -> Option<Weak<RefCell<OpenVolume>>> {
    let name = pool_name.strip_prefix(PREFIX)?;
    let open = &cx.get::<Containers>().volumes.open;
    let volume = open.iter().find(|it| it.borrow().name.as_str() == name);
    volume.map(Rc::downgrade)
}

async fn wait_for_sync(
    cx: &mut TaskContext,
    mut poll: impl FnMut() -> Result<bool, Failure>,
) -> Result<(), Failure> {
    cx.with(|cx, _| cx.request_tick());
    let deadline = cx.with(|cx, _| cx.now() + VOLUME_SYNC_TIMEOUT);
    let result = cx.poll_each_tick(|cx| match poll() {
        Ok(false) if cx.now() < deadline => None,
        Ok(false) => Some(Err(Failure::from("timed out"))),
        result => Some(result.map(drop)),
    });
    result.await
}

impl OpenVolume {
    /// Requests a flush of the volume's changes up to `version`, and returns whether the flush has finished.
    ///
    /// `version` is a value of the file tree's change counter. The caller starts with `None` and polls with the same
    /// variable. The first call that finds the tree not in use by a running program stores the current value there.
    fn poll_sync(&mut self, version: &mut Option<u64>) -> Result<bool, Failure> {
        if let Some(failure) = &self.failure {
            return Err(failure.clone().into());
        }
        let Some(tree) = self.tree() else {
            self.is_claimed = true;
            return Ok(false);
        };
        let version = *version.get_or_insert(tree.version());
        Ok(tree.sync(version).is_ok())
    }
}
