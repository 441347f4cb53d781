//! Lists the lost records of a damaged log, and deletes them on request.

use crate::area::LogCursor;
use crate::machine::{Log, LogState};
use crate::recovery::Stage;
use crate::requests::Walker;
use crate::walk::{ChainWalk, WalkLimit, WalkStep};
use crate::{LogError, Lsn};
use rayos_base::time::Instant;
use rayos_block::SubmitIo;

impl Log {
    /// Reads the valid records after the damage, so that users can see what they changed.
    pub(crate) fn begin_survey(&mut self, before: Option<ChainWalk>, from: Option<LogCursor>) {
        before.into_iter().for_each(|walk| self.release_walk(walk));
        self.survey = from.and_then(|from| self.walk_from(from, WalkLimit::Never));
    }

    /// Starts a walk, if two buffers are free.
    pub(crate) fn walk_from(&mut self, from: LogCursor, stop: WalkLimit) -> Option<ChainWalk> {
        if self.buffers.len() < 2 {
            return None;
        }
        let (first, second) = self.buffers.pop().zip(self.buffers.pop())?;
        Some(ChainWalk::new(from, stop, &self.rules(), [first, second]))
    }

    pub(crate) fn step_survey(
        &mut self,
        now: Instant,
        io: &mut dyn SubmitIo,
        lost: &mut dyn FnMut(Lsn, &[u8]),
    ) {
        let rules = self.rules();
        let Some(walk) = &mut self.survey else {
            return;
        };
        let has_ended = walk.error().is_some()
            || !walk.is_waiting()
                && !matches!(walk.advance(&rules, &mut |_| {}, lost), WalkStep::Read);
        if !has_ended {
            let (requests, block) = (&mut self.requests, &mut self.block);
            walk.step(now, &rules, Walker::Survey, requests, block, io);
        } else if let Some(walk) = self.survey.take() {
            self.release_walk(walk);
        }
    }

    /// Deletes the damaged batch and all later ones; new records continue there.
    pub fn accept_loss(&mut self) -> Result<(), LogError> {
        let stage = self.recovery.as_ref().map(|recovery| recovery.stage);
        let (LogState::Damaged(_), Some(Stage::Classified(broken))) = (&self.state, stage) else {
            return Err(LogError::NotDamaged);
        };
        if self.survey.is_some() {
            return Err(LogError::Recovering);
        }
        let walk = self.walk_from(broken.at, WalkLimit::Never);
        self.counters.losses_accepted += 1;
        self.known_durable = None;
        self.state = LogState::Recovering;
        if let Some(mut recovery) = self.recovery.take() {
            recovery.walk = walk;
            self.begin_repair(&mut recovery, broken);
            self.recovery = Some(recovery);
        }
        Ok(())
    }
}
