//! A hash whose large updates run on another core, one at a time.

use alloc::sync::Arc;
use rayos_base::offload::{Batch, Offload};
use rayos_base::task::ExecutorHandle;
use rayos_base::time::Instant;

pub(crate) struct OffloadedHasher<H> {
    /// The state before `batch`.
    state: H,
    batch: Option<Batch<H>>,
}

pub(crate) async fn wait_for_batch<T: 'static>(batch: &Batch<T>, tasks: &ExecutorHandle) {
    let check = || batch.is_ready().then_some(());
    tasks.timeout_at(Instant::FAR_FUTURE, check).await;
}

impl<H: Clone + Send + Sync + 'static> OffloadedHasher<H> {
    pub(crate) fn new(state: H) -> Self {
        Self { state, batch: None }
    }

    /// Waits for the job of the last update. Without this, the other methods repeat its work on this core.
    pub(crate) async fn ready(&self, tasks: &ExecutorHandle) {
        if let Some(batch) = &self.batch {
            wait_for_batch(batch, tasks).await;
        }
    }

    /// A job gets a copy of `data`, unless that is an `Arc`.
    pub(crate) fn update(
        &mut self,
        data: impl AsRef<[u8]> + Into<Arc<[u8]>>,
        offload: Option<&Offload>,
        update: impl Fn(&mut H, &[u8]) + Send + Sync + 'static,
    ) {
        self.finish_batch();
        let bytes = data.as_ref().len();
        let Some(offload) = offload.filter(|it| it.accepts(bytes)) else {
            return update(&mut self.state, data.as_ref());
        };
        let before = self.state.clone();
        let copy: Arc<[u8]> = data.into();
        self.batch = Some(offload.spawn(bytes, move || {
            let mut state = before.clone();
            update(&mut state, &copy);
            state
        }));
    }

    /// The state after all updates.
    pub(crate) fn state(&mut self) -> H {
        self.finish_batch();
        self.state.clone()
    }

    fn finish_batch(&mut self) {
        if let Some(batch) = self.batch.take() {
            self.state = batch.finish();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chunk::CHUNK_BYTES;
    use rayos_base::digest::{Hasher, sha256};

    #[test]
    fn the_hash_is_the_same_whether_a_job_ends_fails_or_is_overtaken() {
        let offload = Offload::default();
        offload.run_jobs(true);
        let chunks = [1, 2, 3].map(|byte| alloc::vec![byte; CHUNK_BYTES]);
        let mut hasher = OffloadedHasher::new(Hasher::default());
        hasher.update(&chunks[0][..], Some(&offload), Hasher::update);
        assert_eq!(offload.run_jobs(true), 1);
        hasher.update(&chunks[1][..], Some(&offload), Hasher::update);
        assert_eq!(offload.run_jobs(false), 1);
        hasher.update(&chunks[2][..], Some(&offload), Hasher::update);
        hasher.update(&b"end"[..], Some(&offload), Hasher::update);
        assert_eq!(offload.run_jobs(true), 1);
        assert_eq!(hasher.state().finish(), sha256(&[&chunks.concat(), b"end"]));
    }
}
