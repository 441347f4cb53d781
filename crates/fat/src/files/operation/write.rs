//! Steps that modify the volume, each as one transaction.

use super::read::CHUNKS_PER_STEP;
use super::{FatContext, FileOperation, Phase, freeing};
use crate::files::request::FileAction;
use crate::{
    ClusterReclaimer, DirectoryWalk, EntryTarget, FatAbort, FatEntry, FatError, FatGeometry,
    FatLookupResult, NewChain,
};
use alloc::boxed::Box;

impl FileOperation {
    pub(super) fn write(&mut self, cx: &mut FatContext<'_>) -> Result<(), FatAbort> {
        let data = &self.buffer.bytes()[..self.filled];
        let search = self.search.unwrap_or(cx.search.restarted());
        let geometry = cx.geometry;
        let extended = crate::extend(cx.sectors, geometry, search, self.new_chain, data)?;
        self.search = Some(extended.search);
        *cx.search = extended.search;
        deduct_free(cx.free, extended.clusters);
        self.new_chain = extended.new_chain;
        self.buffer
            .bytes_mut()
            .copy_within(extended.bytes..self.filled, 0);
        self.filled -= extended.bytes;
        if self.filled > 0 {
            return Ok(());
        }
        if self.is_input_complete {
            self.size = u64::from(self.new_chain.size);
            self.begin_publishing(cx.generation);
        } else if let Some(reading) = self.paused.take() {
            // A copy continues with its next chunk.
            self.phase = Phase::Reading(reading);
        }
        Ok(())
    }

    pub(super) fn publish(&mut self, cx: &mut FatContext<'_>) -> Result<(), FatAbort> {
        let Phase::Publishing(name, found) = &self.phase else {
            unreachable!("not publishing");
        };
        let (first, size) = (self.new_chain.first, self.new_chain.size);
        let entry = match self.request.action {
            FileAction::MakeDirectory => EntryTarget::Directory { first },
            _ => EntryTarget::File { first, size },
        };
        let search = self.search.unwrap_or(cx.search.restarted());
        let geometry = cx.geometry;
        let published = crate::publish(cx.sectors, geometry, search, name, found, entry)?;
        self.search = Some(published.search);
        *cx.search = published.search;
        if published.at.is_some() {
            deduct_free(cx.free, published.clusters);
            self.has_replaced = matches!(found, FatLookupResult::Present(_));
            self.new_chain = NewChain::default();
            self.phase = freeing(found.first_cluster());
        }
        Ok(())
    }

    /// Uses the otherwise unused buffer as the mark bitmap.
    pub(super) fn reclaim(&mut self, cx: &mut FatContext<'_>) -> Result<(), FatAbort> {
        let Phase::Reclaiming(reclaim) = &mut self.phase else {
            unreachable!("not reclaiming");
        };
        let marks = self.buffer.bytes_mut();
        let reclaim = match reclaim {
            Some(reclaim) => reclaim,
            none => none.insert(Box::new(ClusterReclaimer::new(cx.geometry, marks))),
        };
        if let Some(found) = reclaim.step(marks, cx.sectors, cx.geometry)? {
            *cx.free = Some(found.free);
            *cx.reclaimed = Some(found);
            self.phase = Phase::Ended;
        }
        Ok(())
    }

    pub(super) fn seek(&mut self, cx: &mut FatContext<'_>) -> Result<(), FatAbort> {
        for _ in 0..CHUNKS_PER_STEP {
            let Phase::Seeking(item, chain, last) = &mut self.phase else {
                return Ok(());
            };
            let clusters = item.size.div_ceil(cx.geometry.cluster_bytes());
            if chain.walked() == clusters {
                *last = chain.cluster;
            }
            // Follow the chain to its end to rule out a cycle.
            if chain.advance(cx.sectors, cx.geometry)? {
                continue;
            }
            if chain.walked() < clusters {
                let cluster = chain.cluster;
                return Err(FatError::BrokenChain { cluster }.into());
            }
            self.phase = Phase::Appending(item.clone(), *last);
        }
        Ok(())
    }

    pub(super) fn append(&mut self, cx: &mut FatContext<'_>) -> Result<(), FatAbort> {
        let Phase::Appending(item, last) = &self.phase else {
            unreachable!("not appending");
        };
        let data = &self.buffer.bytes()[..self.filled];
        let search = self.search.unwrap_or(cx.search.restarted());
        let geometry = cx.geometry;
        let appended = crate::append(cx.sectors, geometry, search, item, *last, data)?;
        self.search = Some(appended.search);
        *cx.search = appended.search;
        if appended.is_done {
            deduct_free(cx.free, appended.clusters);
            self.size = u64::from(appended.size);
            // An empty file may still have clusters.
            let unused = if *last == 0 { item.first } else { 0 };
            self.phase = freeing(unused);
        }
        Ok(())
    }

    pub(super) fn make_directory(
        &mut self,
        parent: u32,
        cx: &mut FatContext<'_>,
    ) -> Result<(), FatAbort> {
        let search = self.search.unwrap_or(cx.search.restarted());
        let geometry = cx.geometry;
        let (made, search) = crate::make_directory(cx.sectors, geometry, search, parent)?;
        self.search = Some(search);
        *cx.search = search;
        if let Some(first) = made {
            deduct_free(cx.free, 1);
            self.new_chain = NewChain::of_directory(first);
            self.begin_publishing(cx.generation);
        }
        Ok(())
    }
}

/// Returns the first phase of removing `item`.
pub(crate) fn removal(item: Box<FatEntry>, geometry: &FatGeometry) -> Result<Phase, FatError> {
    if item.is_read_only {
        return Err(FatError::ReadOnly);
    }
    if !item.is_directory {
        return Ok(Phase::Removing(item));
    }
    geometry.check_cluster(item.first)?;
    let walk = Box::new(DirectoryWalk::new(item.first));
    Ok(Phase::CheckingEmpty(item, walk))
}

pub(crate) fn deduct_free(free: &mut Option<u32>, clusters: u32) {
    *free = free.map(|free| free.saturating_sub(clusters));
}
