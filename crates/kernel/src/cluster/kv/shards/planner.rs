//! The leader of the first shard moves keys until the directory's goal is met.
//!
//! The planner is stateless. The next leader repeats a transfer from the start, and a stale leader does no harm.

use super::hub::HubHandle;
use super::{ShardAdminRequest, ShardError};
use rayos_redis::session::Failure;
use rayos_redis::sharding::{
    FIRST_SHARD, ShardDirectory, ShardId, ShardOperation, ShardResponse, SlotTransfer,
    TransferChunk,
};

impl HubHandle {
    pub async fn execute_admin(&self, request: ShardAdminRequest) -> Result<(), ShardError> {
        let since = self.now();
        // Nodes report only once they are asked to, and some may be dead.
        while !self.view().has_all_reports() && self.now().since(since).as_millis() < 1000 {
            self.back_off(since).await?;
        }
        loop {
            let next = self.view().directory_after(request)?;
            let version = next.version;
            if self.try_publish(next).await? {
                while self.directory().version <= version && self.back_off(since).await.is_ok() {}
                return Ok(());
            }
            self.back_off(since).await?;
        }
    }

    /// Returns `false` if the directory was changed concurrently.
    async fn try_publish(&self, mut next: ShardDirectory) -> Result<bool, Failure> {
        next.version += 1;
        Ok(self
            .call(FIRST_SHARD, &ShardOperation::Publish(next))
            .await?
            == ShardResponse::Done)
    }

    /// Takes one planning step. The next step retries whatever fails.
    pub async fn plan(&self) -> Option<()> {
        self.view().planner_since?;
        let proposed = self.view().next_directory();
        if let Some(next) = proposed
            && !self.try_publish(next).await.ok()?
        {
            return None;
        }
        let directory = self.directory();
        let next = match directory.transfer {
            Some(transfer) => self.transfer(transfer).await?,
            None => {
                let is_empty = |it: &ShardId| {
                    *it != FIRST_SHARD
                        && !directory.owners.contains(it)
                        && !directory.goal.contains(it)
                };
                let shard = directory.shards.keys().copied().find(is_empty)?;
                self.call(shard, &ShardOperation::IsIdle)
                    .await
                    .ok()
                    .filter(|it| *it == ShardResponse::Done)?;
                let mut next = ShardDirectory::clone(&directory);
                next.shards.remove(&shard);
                next
            }
        };
        self.try_publish(next).await.ok().map(drop)
    }

    async fn complete_step(&self, shard: ShardId, operation: ShardOperation) -> Option<()> {
        (self.call_with_retry(shard, &operation, self.now()).await == Ok(ShardResponse::Done))
            .then_some(())
    }

    /// Runs a transfer, and returns the directory that records its completion.
    async fn transfer(&self, transfer: SlotTransfer) -> Option<ShardDirectory> {
        let SlotTransfer { from, to, .. } = transfer;
        // Probe the target first, so that no key is frozen for an unresponsive shard.
        self.complete_step(
            to,
            ShardOperation::Import(transfer, TransferChunk::default()),
        )
        .await?;
        self.complete_step(from, ShardOperation::Freeze(transfer))
            .await?;
        let mut cursor = Some((0, 0));
        while let Some(at) = cursor {
            let Ok(ShardResponse::Exported(chunk, next)) = self
                .call_with_retry(from, &ShardOperation::Export(transfer, at), self.now())
                .await
            else {
                return None;
            };
            self.complete_step(to, ShardOperation::Import(transfer, chunk))
                .await?;
            cursor = next;
        }
        self.complete_step(to, ShardOperation::Adopt(transfer))
            .await?;
        self.complete_step(from, ShardOperation::Release(transfer))
            .await?;
        let mut next = ShardDirectory::clone(&self.directory());
        next.transfer.take_if(|it| *it == transfer)?;
        transfer
            .blocks
            .iter()
            .for_each(|block| next.owners[block] = to);
        for shard in [from, to] {
            next.shards.get_mut(&shard)?.epoch = transfer.number;
        }
        self.hub().counters.transfers += 1;
        Some(next)
    }
}
