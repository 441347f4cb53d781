//! Reads and writes volumes at their three levels of consistency.
//!
//! Callers must have checked that the blocks lie within the volume.

use super::primary::Primary;
use super::range_lock::LockMode;
use super::{
    ALL_BLOCKS, ChangeBase, ChangeList, ImageOperation, PIECE_BLOCKS, VolumeCall, VolumeClient,
    VolumeRecord, VolumeReply, VolumeRequest, WriteKind, pieces,
};
use crate::chunk::BLOCK_BYTES;
use crate::error::{ObjectStoreError, ObjectStoreResult};
use crate::map::Consistency;
use crate::node::{ObjectNode, REQUEST_TIMEOUT};
use crate::quorum::RETRY_AFTER;
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::mem::take;
use core::ops::Range;

/// A write or a discard that fits into a message.
type ChangePiece = (ImageOperation, Rc<Vec<u8>>);

impl VolumeClient<'_> {
    pub async fn read(&self, id: u64, blocks: Range<u64>) -> ObjectStoreResult<Vec<u8>> {
        self.read_image(id, None, blocks).await
    }

    pub async fn read_snapshot(
        &self,
        id: u64,
        image: u64,
        blocks: Range<u64>,
    ) -> ObjectStoreResult<Vec<u8>> {
        self.read_image(id, Some(image), blocks).await
    }

    /// Lists where a snapshot may differ from `base`, or without one, its written blocks.
    pub async fn changes(
        &self,
        id: u64,
        image: u64,
        base: Option<u64>,
        blocks: Range<u64>,
    ) -> ObjectStoreResult<ChangeList> {
        let base = base.map_or(ChangeBase::Empty, ChangeBase::Image);
        let list = ImageOperation::ListChanges(blocks, base);
        Ok(self.query(id, Some(image), list).await?.changes)
    }

    async fn read_image(
        &self,
        id: u64,
        snapshot: Option<u64>,
        blocks: Range<u64>,
    ) -> ObjectStoreResult<Vec<u8>> {
        let start = |piece| {
            let read = ImageOperation::Read(piece);
            self.node
                .spawn(async move |node| node.volumes().query(id, snapshot, read).await)
        };
        let reads: Vec<_> = pieces(blocks).map(start).collect();
        let mut all = Vec::new();
        for read in reads {
            let result = self.node.wait_result(read).await;
            let data = result
                .inspect_err(|_| self.node.state().counters.failed += 1)?
                .data;
            if all.is_empty() {
                all = Rc::unwrap_or_clone(data);
            } else {
                all.extend_from_slice(&data);
            }
        }
        self.node.state().counters.read_bytes += all.len() as u64;
        Ok(all)
    }

    /// Has the primary answer, wherever that is.
    pub(super) async fn query(
        &self,
        id: u64,
        snapshot: Option<u64>,
        operation: ImageOperation,
    ) -> ObjectStoreResult<VolumeReply> {
        let started_at = self.node.now();
        loop {
            match self.try_query(id, snapshot, operation.clone()).await {
                Err(ObjectStoreError::NoQuorum | ObjectStoreError::NotAttached) => {}
                result => return result,
            }
            if self.node.now() >= started_at + REQUEST_TIMEOUT {
                return Err(ObjectStoreError::NoQuorum);
            }
            self.node.count_retry(started_at);
            self.node.tasks.sleep(RETRY_AFTER).await;
        }
    }

    async fn try_query(
        &self,
        id: u64,
        snapshot: Option<u64>,
        operation: ImageOperation,
    ) -> ObjectStoreResult<VolumeReply> {
        let record = self.find(id)?;
        if record.is_lost() {
            return Err(ObjectStoreError::LostInRescue);
        }
        if let Some(image) = snapshot {
            record.snapshot_with(image)?;
        } else if let Some(reply) = self.try_eventual_read(&record, &operation).await {
            return Ok(reply);
        }
        if self.may_lead(&record) {
            let record = self.find(id)?;
            return self
                .primary_of(&record)
                .query(self.node, snapshot, operation)
                .await;
        }
        let request = VolumeRequest::new(id, VolumeCall::Query(snapshot, operation));
        Ok(self.call(record.primary, request).await?)
    }

    /// Reads from this node's replica without asking the primary, if the volume's level allows that.
    async fn try_eventual_read(
        &self,
        record: &VolumeRecord,
        operation: &ImageOperation,
    ) -> Option<VolumeReply> {
        let is_read = matches!(operation, ImageOperation::Read(_));
        if !is_read || record.consistency != Consistency::Eventual {
            return None;
        }
        let own = record
            .in_sync()
            .find(|it| Some(*it) == self.node.member())?;
        let read = self.image_io(own.disk, record.head, operation.clone(), Rc::default());
        read.await.ok()
    }

    /// Writes blocks, which are durable after the next flush.
    pub async fn write(&self, id: u64, blocks: Range<u64>, data: &[u8]) -> ObjectStoreResult<()> {
        self.write_as(WriteKind::Data, id, blocks, data.into())
            .await
    }

    pub async fn write_as(
        &self,
        kind: WriteKind,
        id: u64,
        blocks: Range<u64>,
        data: Vec<u8>,
    ) -> ObjectStoreResult<()> {
        const PIECE_BYTES: usize = PIECE_BLOCKS as usize * BLOCK_BYTES;
        let parts: Vec<_> = if data.len() <= PIECE_BYTES {
            [Rc::new(data)].into()
        } else {
            data.chunks(PIECE_BYTES)
                .map(|it| Rc::new(it.into()))
                .collect()
        };
        let writes = pieces(blocks.clone()).map(|it| ImageOperation::Write(it, kind));
        self.change(id, blocks, writes.zip(parts).collect()).await
    }

    /// Frees blocks, which then read as zeroes.
    pub async fn discard(&self, id: u64, blocks: Range<u64>) -> ObjectStoreResult<()> {
        /// A replica must get through this many before it counts as silent.
        const STEP_BLOCKS: u64 = 16 * 1024;
        let (primary, _) = self.writer_of(id)?;
        // The earlier writes must show in the lists.
        primary
            .lock(self.node, blocks.clone(), LockMode::Shared)
            .await?;
        let mut rest = blocks;
        while !rest.is_empty() {
            if rest.end - rest.start > STEP_BLOCKS {
                let list = ImageOperation::ListChanges(rest.clone(), ChangeBase::Empty);
                let mapped = primary.query(self.node, None, list).await?.changes;
                let Some(first) = mapped.extents.first() else {
                    rest.start = mapped.end;
                    continue;
                };
                rest.start = first.blocks.start;
            }
            let step = rest.start..rest.end.min(rest.start + STEP_BLOCKS);
            rest.start = step.end;
            let discard = (ImageOperation::Discard(step.clone()), Rc::default());
            self.change(id, step, [discard].into()).await?;
        }
        Ok(())
    }

    fn writer_of(&self, id: u64) -> ObjectStoreResult<(Rc<Primary>, Consistency)> {
        let record = self.find(id)?;
        if record.writer != self.node.number {
            return Err(ObjectStoreError::NotAttached);
        }
        Ok((self.primary_of(&record), record.consistency))
    }

    async fn change(
        &self,
        id: u64,
        blocks: Range<u64>,
        parts: Vec<ChangePiece>,
    ) -> ObjectStoreResult<()> {
        let (primary, consistency) = self.writer_of(id)?;
        // The next request to a causal volume waits for this one, wherever it goes.
        let blocks = if consistency == Consistency::Causal {
            ALL_BLOCKS
        } else {
            blocks
        };
        let locked = primary.lock(self.node, blocks, LockMode::Exclusive).await?;
        let permit = self.state().early_writes.try_acquire();
        let Some(permit) = permit.filter(|_| consistency != Consistency::Strong) else {
            return apply(self.node, &primary, &parts).await;
        };
        self.node.spawn(async move |node| {
            let mut result = Err(ObjectStoreError::NoQuorum);
            while result == Err(ObjectStoreError::NoQuorum) {
                result = apply(&node, &primary, &parts).await;
            }
            primary.state().has_lost_writes |= result.is_err();
            drop((locked, permit));
        });
        Ok(())
    }

    /// Waits until all acknowledged writes are durable on a majority. Like `fsync`, it reports lost writes only once.
    pub async fn flush(&self, id: u64) -> ObjectStoreResult<()> {
        let primary = self.flushed_primary(id).await?;
        if take(&mut primary.state().has_lost_writes) {
            return Err(ObjectStoreError::Lost);
        }
        Ok(())
    }

    /// Like `flush`, for a caller other than the writer. Lost writes are reported again, until the writer has flushed.
    pub async fn commit(&self, id: u64) -> ObjectStoreResult<()> {
        let primary = self.flushed_primary(id).await?;
        if primary.state().has_lost_writes {
            return Err(ObjectStoreError::Lost);
        }
        Ok(())
    }

    async fn flushed_primary(&self, id: u64) -> ObjectStoreResult<Rc<Primary>> {
        let (primary, _) = self.writer_of(id)?;
        if self.state().early_writes.used_permits() > 0 {
            primary
                .lock(self.node, ALL_BLOCKS, LockMode::Shared)
                .await?;
        }
        primary.flush(self.node).await?;
        Ok(primary)
    }
}

/// Waits for all pieces even if one fails, because the caller's lock covers them.
async fn apply(
    node: &ObjectNode,
    primary: &Rc<Primary>,
    parts: &[ChangePiece],
) -> ObjectStoreResult<()> {
    let start = |(operation, data): ChangePiece| {
        let primary = primary.clone();
        node.spawn(async move |node| {
            let result = primary.change(&node, &operation, &data).await;
            node.quorum().count_write(result.is_ok(), data.len());
            result
        })
    };
    let changes: Vec<_> = parts.iter().cloned().map(start).collect();
    let mut result = Ok(());
    for change in changes {
        result = result.and(node.wait_result(change).await);
    }
    result
}
