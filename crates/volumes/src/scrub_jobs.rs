//! Compares, repairs and copies single blocks during a scrub.

use crate::Volumes;
use crate::error::DamageKind;
use crate::pointer::{BLOCK_BYTES, BlockPointer};
use crate::scrub::ScrubMode;
use crate::transfers::{CompletedTransfer, TransferPurpose, TransferSpec};
use rayos_base::crc32c::crc32c;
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
    Reading,
    Writing,
}

impl Volumes {
    pub(crate) fn begin_job(&mut self, pointer: BlockPointer, block: u64, stage: ScrubJobStage) {
        let Some(at) = self.scrub.jobs.iter().position(Option::is_none) else {
            return;
        };
        self.scrub.jobs[at] = Some(ScrubJob {
            pointer,
            block,
            stage,
            is_submitted: false,
        });
        self.submit_job(at);
    }

    /// Starts the read for a job's current stage.
    pub(crate) fn submit_job(&mut self, at: usize) {
        let Some(job) = self.scrub.jobs[at].as_mut().filter(|job| !job.is_submitted) else {
            return;
        };
        if self.transfers.space() == 0 {
            return;
        }
        let Some(buffer) = self.bounce_buffers.pop() else {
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
            ScrubJobStage::Checking(member) => self.transfers.start_on(spec, Some(buffer), member),
            ScrubJobStage::Repairing(bad) => {
                self.transfers
                    .start_excluding(spec, Some(buffer), bad, &self.members);
            }
            ScrubJobStage::Reading | ScrubJobStage::Writing => {
                self.transfers.start(spec, Some(buffer), &self.members);
            }
        }
    }

    pub(crate) fn on_scrubbed(&mut self, at: usize, completed: CompletedTransfer) {
        let Some(job) = self.scrub.jobs[at] else {
            self.bounce_buffers.extend(completed.buffer);
            return;
        };
        if job.stage == ScrubJobStage::Writing {
            if completed.result.is_ok()
                && let Some(run) = &mut self.scrub.run
            {
                run.progress.repaired += 1;
            }
            self.bounce_buffers.extend(completed.buffer);
            self.scrub.jobs[at] = None;
            return;
        }
        let damage = match (&completed.result, &completed.buffer) {
            (Ok(()), Some(buffer)) if crc32c(&buffer.bytes()[..BLOCK_BYTES]) == job.pointer.crc => {
                None
            }
            (Err(error), _) => Some(DamageKind::Unreadable(*error)),
            _ => Some(DamageKind::Data),
        };
        match (job.stage, damage) {
            (ScrubJobStage::Checking(member), None) => {
                self.bounce_buffers.extend(completed.buffer);
                self.check_next_member(at, member);
            }
            (ScrubJobStage::Checking(member), Some(damage)) => {
                self.bounce_buffers.extend(completed.buffer);
                if self.members.healthy().any(|other| other != member) {
                    self.advance_job(at, ScrubJobStage::Repairing(member));
                } else {
                    self.scrub.jobs[at] = None;
                    self.on_lost(job.block, job.pointer.block, member, damage);
                }
            }
            (ScrubJobStage::Repairing(member), None) => {
                if let Some(buffer) = completed.buffer {
                    self.repair(job.pointer, member, buffer);
                }
                if let Some(run) = &mut self.scrub.run {
                    run.progress.repaired += 1;
                }
                self.check_next_member(at, member);
            }
            (ScrubJobStage::Reading, None) => self.resync_block(at, completed),
            (_, Some(damage)) => {
                let member = completed.member;
                if let Err(completed) = self.transfers.fail_over(completed, &self.members) {
                    self.bounce_buffers.extend(completed.buffer);
                    self.scrub.jobs[at] = None;
                    self.on_lost(job.block, job.pointer.block, member, damage);
                }
            }
            (ScrubJobStage::Writing, None) => {}
        }
    }

    fn advance_job(&mut self, at: usize, stage: ScrubJobStage) {
        if let Some(job) = &mut self.scrub.jobs[at] {
            job.stage = stage;
            job.is_submitted = false;
        }
        self.submit_job(at);
    }

    fn check_next_member(&mut self, at: usize, member: usize) {
        let next = self.members.healthy().find(|next| *next > member);
        match next {
            Some(next) => self.advance_job(at, ScrubJobStage::Checking(next)),
            None => self.scrub.jobs[at] = None,
        }
    }

    fn resync_block(&mut self, at: usize, completed: CompletedTransfer) {
        let mode = self.scrub.run.as_ref().map(|run| run.progress.mode);
        let Some(ScrubMode::Resync(member)) = mode else {
            self.bounce_buffers.extend(completed.buffer);
            self.scrub.jobs[at] = None;
            return;
        };
        if let Some(job) = &mut self.scrub.jobs[at] {
            job.stage = ScrubJobStage::Writing;
        }
        let spec = TransferSpec {
            operation: DiskOperation::Write,
            ..completed.spec
        };
        self.transfers.start_on(spec, completed.buffer, member);
    }
}
