//! Walks through the changed blocks of an image, and copies or compares them.

use super::session::{Link, Session, SessionPhase};
use super::{
    ALL_BLOCKS, COPIES_MAX, ChangeBase, ImageOperation, VolumeCall, VolumeFault, VolumeReply,
    WriteKind, pieces,
};
use crate::error::{ObjectStoreError, ObjectStoreResult};
use crate::space::RangeSet;
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::iter::from_fn;
use core::ops::Range;
use rayos_base::time::Instant;

/// Asks a replica where one of its images has changed.
#[derive(Clone, Copy)]
pub(super) struct ChangeQuery {
    pub link: Link,
    pub image: u64,
    pub base: ChangeBase,
}

#[derive(Clone, Copy)]
pub(super) enum WalkAction {
    /// Makes all holders equal to the first.
    Reconcile,
    CopyTo(Link),
    /// Like `CopyTo`, but only where the lists have holes.
    TrimOn(Link),
    /// Repairs the holders that are damaged, or differ from most others.
    Scrub,
    /// Like `Scrub`, and repairs lost blocks from a replica whose block map is damaged.
    SalvageFrom(Link),
}

impl Session {
    /// Applies `action` to `image` wherever one of the queries reports a change.
    pub(super) async fn walk(
        &self,
        image: u64,
        queries: &[ChangeQuery],
        action: WalkAction,
    ) -> ObjectStoreResult<()> {
        let mut rest = ALL_BLOCKS;
        self.walk_until(image, queries, action, &mut rest, Instant::FAR_FUTURE)
            .await
    }

    /// Like `walk`, but only in `rest`, which it advances. It stops soon after `deadline`.
    pub(super) async fn walk_until(
        &self,
        image: u64,
        queries: &[ChangeQuery],
        action: WalkAction,
        rest: &mut Range<u64>,
        deadline: Instant,
    ) -> ObjectStoreResult<()> {
        let mut result = Ok(());
        while !rest.is_empty() && self.node.now() < deadline {
            let (holes, mut written) = self.next_changes(queries, rest).await?;
            if matches!(action, WalkAction::TrimOn(_)) {
                written = RangeSet::default();
            }

            let written = from_fn(|| written.pop_first()).flat_map(pieces);
            let mut ranges = holes.into_iter().chain(written).peekable();
            while ranges.peek().is_some() {
                let batch = ranges.by_ref().take(COPIES_MAX).collect();
                match (self.visit_batch(image, batch, action).await, action) {
                    // A block that no replica can read must not keep the others from being repaired or used.
                    (
                        Err(ObjectStoreError::Lost),
                        WalkAction::Scrub | WalkAction::SalvageFrom(_) | WalkAction::Reconcile,
                    ) => {
                        result = Err(ObjectStoreError::Lost);
                    }
                    (visited, _) => visited?,
                }
            }
        }

        result
    }

    /// Returns the holes and the written blocks that the queries report at the start of `rest`, and advances that.
    pub(super) async fn next_changes(
        &self,
        queries: &[ChangeQuery],
        rest: &mut Range<u64>,
    ) -> ObjectStoreResult<(Vec<Range<u64>>, RangeSet)> {
        let mut window = rest.clone();
        let mut extents = Vec::new();
        for query in queries {
            self.record()?;
            let list = ImageOperation::ListChanges(window.clone(), query.base);
            let mut changes = self.run_on(query.link, query.image, list).await?.changes;
            window.end = changes.end;
            extents.append(&mut changes.extents);
        }
        let mut holes = RangeSet::default();
        let mut written = RangeSet::default();
        for extent in extents {
            let set = if extent.is_hole {
                &mut holes
            } else {
                &mut written
            };
            set.insert(extent.blocks.start..extent.blocks.end.min(window.end));
        }
        rest.start = window.end;
        let holes = from_fn(|| holes.pop_first()).flat_map(|it| written.gaps(it));
        Ok((holes.collect(), written))
    }

    async fn visit_batch(
        &self,
        image: u64,
        batch: Vec<Range<u64>>,
        action: WalkAction,
    ) -> ObjectStoreResult<()> {
        let started_at = self.node.now();
        let start = |blocks| {
            let session = self.clone();
            self.node
                .spawn(async move |_| session.visit(image, blocks, action).await)
        };
        let visits: Vec<_> = batch.into_iter().map(start).collect();
        let mut result = Ok(());
        for visit in visits {
            let visited = self.node.wait_result(visit).await;
            // `Lost` may be tolerated, so it must not hide another error.
            if visited.is_err() && matches!(result, Ok(()) | Err(ObjectStoreError::Lost)) {
                result = visited;
            }
        }
        if self.state().phase == SessionPhase::Serving {
            self.node.yield_to_users(started_at).await;
        }
        result
    }

    async fn visit(
        &self,
        image: u64,
        blocks: Range<u64>,
        action: WalkAction,
    ) -> ObjectStoreResult<()> {
        let acquire = || self.node.volumes().state().copies.try_acquire();
        let _permit = self
            .node
            .tasks
            .timeout_at(Instant::FAR_FUTURE, acquire)
            .await;
        let _paused = self.pause_writes(blocks.clone()).await?;
        let holders = self.holders(image)?;
        match action {
            WalkAction::Reconcile => self.copy_blocks(image, blocks, &holders, &holders).await,
            WalkAction::CopyTo(target) | WalkAction::TrimOn(target) => {
                let is_evicted = self.links().iter().all(|it| it.token != target.token);
                if is_evicted || self.has_quicker_start(target)? {
                    return Err(ObjectStoreError::NoQuorum);
                }
                self.copy_blocks(image, blocks, &holders, &[target]).await
            }
            WalkAction::Scrub => self.scrub_piece(image, blocks, &holders, None).await,
            WalkAction::SalvageFrom(damaged) => {
                let holders = self.sound_holders(image)?;
                self.scrub_piece(image, blocks, &holders, Some(damaged))
                    .await
            }
        }
    }

    /// Gives the targets the data and the holes of a source. The caller must hold back other writes.
    ///
    /// A block that no source can read does not stop it. It fails in the end if a target was complete before.
    pub(super) async fn copy_blocks(
        &self,
        image: u64,
        mut rest: Range<u64>,
        sources: &[Link],
        targets: &[Link],
    ) -> ObjectStoreResult<()> {
        // The volume cannot go on until its replicas are equal, so that may use the reserve.
        let is_urgent = image == self.data.head && targets.iter().any(|it| it.is_in_sync);
        let kind = if is_urgent {
            WriteKind::Log
        } else {
            WriteKind::Data
        };

        let mut result = Ok(());
        while !rest.is_empty() {
            let list = ImageOperation::ListChanges(rest.clone(), ChangeBase::Empty);
            let (mut source, mut reply) = self.query_any(sources, image, &list).await?;
            let mapped = reply.changes.extents.first();
            let operation = match mapped.and_then(|it| pieces(it.blocks.clone()).next()) {
                Some(mut piece) if piece.start == rest.start => {
                    self.node.state().counters.copied += 1;
                    match self.read_piece(sources, image, &mut piece).await {
                        Err(ObjectStoreError::Lost) => {
                            if !self.copy_lost_block(image, piece.start, targets).await? {
                                result = Err(ObjectStoreError::Lost);
                            }
                            rest.start = piece.end;
                            continue;
                        }
                        read => (source, reply) = read?,
                    }
                    ImageOperation::Write(piece, kind)
                }
                Some(piece) => ImageOperation::Discard(rest.start..piece.start),
                None => ImageOperation::Discard(rest.start..reply.changes.end),
            };

            let mut others = targets.to_vec();
            others.retain(|it| it.token != source.token);
            let responses = self
                .run_on_each(&others, image, &operation, &reply.data)
                .await;
            for (target, response) in others.into_iter().zip(responses) {
                match response {
                    Ok(_) => {}
                    Err(_) if is_urgent => self.evict(target),
                    Err(fault) => return Err(fault.into()),
                }
            }

            rest.start = operation.blocks().end;
        }
        result
    }

    /// Shortens `piece` to its first block if no source can read all of it.
    async fn read_piece(
        &self,
        sources: &[Link],
        image: u64,
        piece: &mut Range<u64>,
    ) -> ObjectStoreResult<(Link, VolumeReply)> {
        loop {
            let read = ImageOperation::Read(piece.clone());
            let first_end = piece.start + 1;
            match self.query_any(sources, image, &read).await {
                Err(ObjectStoreError::Lost) if piece.end > first_end => piece.end = first_end,
                result => return result,
            }
        }
    }

    /// Scrubs a piece. If no holder can read all of it, they may still have lost different blocks.
    async fn scrub_piece(
        &self,
        image: u64,
        blocks: Range<u64>,
        holders: &[Link],
        damaged: Option<Link>,
    ) -> ObjectStoreResult<()> {
        match self.scrub_blocks(image, blocks.clone(), holders).await {
            Err(ObjectStoreError::Lost) => {}
            result => return result,
        }

        let mut result = Ok(());
        for block in blocks {
            match self.scrub_blocks(image, block..block + 1, holders).await {
                Err(ObjectStoreError::Lost) => {
                    if let Some(damaged) = damaged
                        && self.maybe_salvage_block(damaged, image, block).await?
                    {
                        continue;
                    }
                    self.watch_unreadable(image, block);
                    result = Err(ObjectStoreError::Lost);
                }
                scrubbed => scrubbed?,
            }
        }
        result
    }

    async fn scrub_blocks(
        &self,
        image: u64,
        blocks: Range<u64>,
        holders: &[Link],
    ) -> ObjectStoreResult<()> {
        let Some(piece) = pieces(blocks.clone()).next().filter(|it| *it == blocks) else {
            // Only a hole is longer, and no replica has data there.
            return Ok(());
        };
        let call = |token| VolumeCall::Checksum(token, image, piece.clone());
        let responses = self.call_each(holders, image, &call, &Rc::default()).await;
        let checksums: Vec<_> = responses
            .into_iter()
            .map(|response| response.map(|it| it.checksum))
            .collect();
        let votes = |checksum: &&u32| checksums.iter().filter(|it| **it == Ok(**checksum)).count();
        let Some(&best) = checksums.iter().flatten().max_by_key(votes) else {
            let fault = checksums.iter().find_map(|it| it.err());
            return Err(fault.map_or(ObjectStoreError::NoQuorum, Into::into));
        };
        let mut good = Vec::new();
        let mut bad = Vec::new();
        for (link, checksum) in holders.iter().zip(checksums) {
            let group = if checksum == Ok(best) {
                &mut good
            } else {
                &mut bad
            };
            group.push(*link);
        }
        if bad.is_empty() {
            return Ok(());
        }

        for &holder in &bad {
            for &source in &good {
                self.repair_shared_blocks(image, blocks.clone(), source, holder)
                    .await?;
            }
        }
        self.copy_blocks(image, blocks, &good, &bad).await?;
        self.node.state().counters.repaired += bad.len() as u64;
        Ok(())
    }

    /// Repairs the snapshots that `source` lacks, where `holder` shares an unreadable block between them and `image`.
    ///
    /// Must precede the repair of `image`, after which nothing shows that `source` has the snapshots' data.
    async fn repair_shared_blocks(
        &self,
        image: u64,
        blocks: Range<u64>,
        source: Link,
        holder: Link,
    ) -> ObjectStoreResult<()> {
        for snapshot in self.snapshots_for(holder, source) {
            for block in blocks.clone().map(|it| it..it + 1) {
                let list = ImageOperation::ListChanges(block.clone(), ChangeBase::Image(image));
                let is_shared = match self.run_on(holder, snapshot, list).await {
                    // A snapshot with a damaged block map must not keep `image` from being repaired.
                    Err(VolumeFault::NoImage) => false,
                    listed => listed?.changes.extents.is_empty(),
                };
                if !is_shared {
                    continue;
                }

                let read = ImageOperation::Read(block.clone());
                let own = self.run_on(holder, snapshot, read.clone()).await;
                if !matches!(own, Err(VolumeFault::Damaged)) {
                    continue;
                }

                let data = self.run_on(source, image, read).await?.data;
                let write = ImageOperation::Write(block, WriteKind::Log);
                let mut responses = self.run_on_each(&[holder], snapshot, &write, &data).await;
                responses.remove(0)?;
                self.run_on(holder, snapshot, ImageOperation::Flush).await?;
                self.node.state().counters.repaired += 1;
            }
        }
        Ok(())
    }
}
