//! Compares, repairs and copies single blocks during a scrub.

use crate::BlockPool;
use crate::pointer::BlockPointer;
use crate::scrub::ScrubRun;
use crate::transfers::{CompletedTransfer, TransferPurpose, TransferSpec};
use rayos_base::disk::DiskOperation;
use rayos_block::IoPriority;

#[derive(Clone, Copy)]
pub(crate) struct ScrubJob {
    pub pointer: BlockPointer,
    /// Block number within the volume.
    pub block: u64,
    pub stage: ScrubJobStage,
    /// Whether a transfer has been started.
    pub is_submitted: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ScrubJobStage {
    /// Verifying this member's copy.
    Checking(usize),
    /// Reading from another member, because this one's copy is bad.
    Repairing(usize),
    /// Reading a block in order to write it to this member.
    Reading(usize),
    Writing,
}

impl ScrubRun {
    pub(crate) fn begin_job(
        &mut self,
        pool: &mut BlockPool,
        pointer: BlockPointer,
        block: u64,
        stage: ScrubJobStage,
    ) {
        let free = self.jobs.iter().position(Option::is_none);
        let at = invariant!(some free, "the walk waits for a free job");
        self.jobs[at] = Some(ScrubJob {
            pointer,
            block,
            stage,
            is_submitted: false,
        });
        self.submit_job(pool, at);
    }

    /// Starts the read for a job's current stage.
    pub(crate) fn submit_job(&mut self, pool: &mut BlockPool, at: usize) {
        let Some(job) = self.jobs[at].as_mut().filter(|job| !job.is_submitted) else {
            return;
        };
        if pool.transfers.space() == 0 {
            return;
        }
        let Some(buffer) = pool.bounce_buffers.pop() else {
            return;
        };
        job.is_submitted = true;
        let job = *job;
        let spec = TransferPurpose::Scrub(at).spec(
            DiskOperation::Read,
            job.pointer.block,
            IoPriority::IDLE,
        );
        match job.stage {
            ScrubJobStage::Checking(member) => pool.transfers.start_on(spec, Some(buffer), member),
            ScrubJobStage::Repairing(bad) => {
                pool.transfers
                    .start_excluding(spec, Some(buffer), bad, &pool.members);
            }
            ScrubJobStage::Reading(_) | ScrubJobStage::Writing => {
                pool.transfers.start(spec, Some(buffer), &pool.members);
            }
        }
    }

    pub(crate) fn on_scrubbed(
        &mut self,
        pool: &mut BlockPool,
        at: usize,
        completed: CompletedTransfer,
    ) {
        let job = invariant!(some self.jobs[at], "a job outlives its transfer");
        if job.stage == ScrubJobStage::Writing {
            self.progress.repaired += u64::from(completed.result.is_ok());
            pool.bounce_buffers.extend(completed.buffer);
            self.jobs[at] = None;
            return;
        }
        let damage = completed.verify(job.pointer.crc).err();
        match (job.stage, damage) {
            (ScrubJobStage::Checking(member), None) => {
                pool.bounce_buffers.extend(completed.buffer);
                self.check_next_member(pool, at, member);
            }
            (ScrubJobStage::Checking(member), Some(damage)) => {
                pool.bounce_buffers.extend(completed.buffer);
                if pool.members.healthy().any(|other| other != member) {
                    self.advance_job(pool, at, ScrubJobStage::Repairing(member));
                } else {
                    self.jobs[at] = None;
                    self.on_lost(pool, job.block, job.pointer.block, member, damage);
                }
            }
            (ScrubJobStage::Repairing(member), None) => {
                if let Some(buffer) = completed.buffer {
                    pool.repair(job.pointer, member, buffer);
                }
                self.progress.repaired += 1;
                self.check_next_member(pool, at, member);
            }
            (ScrubJobStage::Reading(member), None) => {
                let stage = ScrubJobStage::Writing;
                self.jobs[at] = Some(ScrubJob { stage, ..job });
                let spec = TransferSpec {
                    operation: DiskOperation::Write,
                    ..completed.spec
                };
                pool.transfers.start_on(spec, completed.buffer, member);
            }
            (_, Some(damage)) => {
                let member = completed.member;
                if let Err(completed) = pool.transfers.fail_over(completed, &pool.members) {
                    pool.bounce_buffers.extend(completed.buffer);
                    self.jobs[at] = None;
                    self.on_lost(pool, job.block, job.pointer.block, member, damage);
                }
            }
            (ScrubJobStage::Writing, None) => {}
        }
    }

    fn advance_job(&mut self, pool: &mut BlockPool, at: usize, stage: ScrubJobStage) {
        if let Some(job) = &mut self.jobs[at] {
            job.stage = stage;
            job.is_submitted = false;
        }
        self.submit_job(pool, at);
    }

    fn check_next_member(&mut self, pool: &mut BlockPool, at: usize, member: usize) {
        let next = pool.members.healthy().find(|next| *next > member);
        match next {
            Some(next) => self.advance_job(pool, at, ScrubJobStage::Checking(next)),
            None => self.jobs[at] = None,
        }
    }
}
