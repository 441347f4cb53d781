//! The leader of the first shard moves keys until the directory's goal is met.
//!
//! It keeps nothing of its own. The next leader repeats a transfer from its beginning, and an old one does no harm.

use super::hub::Link;
use super::{ShardError, ShardOrder};
use rayos_redis::session::Failure;
use rayos_redis::sharding::{Answer, Directory, FIRST, Operation, Piece, ShardId, Transfer};

impl Link {
    pub async fn carry_out(&self, order: ShardOrder) -> Result<(), ShardError> {
        let since = self.now();
        // Nodes report only once they are asked to, and some may be dead.
        while !self.view().has_all_reports() && self.now().since(since).as_millis() < 1000 {
            self.back_off(since).await?;
        }
        loop {
            let next = self.view().after(order)?;
            let version = next.version;
            if self.maybe_publish(next).await? {
                while self.directory().version <= version && self.back_off(since).await.is_ok() {}
                return Ok(());
            }
            self.back_off(since).await?;
        }
    }

    /// False if somebody else has changed the directory first.
    async fn maybe_publish(&self, mut next: Directory) -> Result<bool, Failure> {
        next.version += 1;
        Ok(self.call(FIRST, &Operation::Publish(next)).await? == Answer::Done)
    }

    /// Takes one step. What fails is found again by the next one.
    pub async fn plan(&self) -> Option<()> {
        self.view().plans_since?;
        let advice = self.view().advise();
        if let Some(next) = advice
            && !self.maybe_publish(next).await.ok()?
        {
            return None;
        }
        let directory = self.directory();
        let next = match directory.transfer {
            Some(transfer) => self.transfer(transfer).await?,
            None => {
                let is_empty = |it: &ShardId| {
                    *it != FIRST && !directory.owners.contains(it) && !directory.goal.contains(it)
                };
                let shard = directory.shards.keys().copied().find(is_empty)?;
                self.call(shard, &Operation::IsIdle)
                    .await
                    .ok()
                    .filter(|it| *it == Answer::Done)?;
                let mut next = Directory::clone(&directory);
                next.shards.remove(&shard);
                next
            }
        };
        self.maybe_publish(next).await.ok().map(drop)
    }

    async fn complete_step(&self, shard: ShardId, operation: Operation) -> Option<()> {
        (self.insist(shard, &operation, self.now()).await == Ok(Answer::Done)).then_some(())
    }

    /// Returns the directory in which the transfer has ended.
    async fn transfer(&self, transfer: Transfer) -> Option<Directory> {
        let Transfer { from, to, .. } = transfer;
        // No key is frozen for a shard that does not answer.
        self.complete_step(to, Operation::Import(transfer, Piece::default()))
            .await?;
        self.complete_step(from, Operation::Freeze(transfer))
            .await?;
        let mut cursor = Some((0, 0));
        while let Some(at) = cursor {
            let Ok(Answer::Exported(piece, next)) = self
                .insist(from, &Operation::Export(transfer, at), self.now())
                .await
            else {
                return None;
            };
            self.complete_step(to, Operation::Import(transfer, piece))
                .await?;
            cursor = next;
        }
        self.complete_step(to, Operation::Adopt(transfer)).await?;
        self.complete_step(from, Operation::Release(transfer))
            .await?;
        let mut next = Directory::clone(&self.directory());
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
