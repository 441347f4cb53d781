//! Replays a write-ahead log.

use rayos_base::failure::Failure;
use rayos_base::time::Instant;
use rayos_block::IoCompletion;
use rayos_wal::{Log, LogSetup, LogState, Lsn};

use super::device::{Buffers, Device, Engine};
use crate::Result;
use crate::extraction::damage_error;
use crate::output::Output;

type RecordVisitor<'a> = dyn FnMut(Lsn, &[u8]) -> Result + 'a;

pub(super) struct LogFacts {
    pub identity: u64,
    pub sectors: u64,
}

struct LogReplay<'a> {
    log: Log,
    visit: &'a mut RecordVisitor<'a>,
    /// Why `visit` has refused a record.
    failure: Option<Failure>,
}

impl Engine for LogReplay<'_> {
    fn step(&mut self, device: &mut Device) {
        self.log.step(device.now, device, &mut |lsn, record| {
            if self.failure.is_none() {
                self.failure = (self.visit)(lsn, record).err();
            }
        });
    }

    fn on_done(&mut self, done: IoCompletion, device: &mut Device) {
        self.log.on_done(device.now, done);
    }

    fn next_deadline(&self) -> Option<Instant> {
        self.log.next_deadline()
    }
}

pub(super) struct LogReader<'a> {
    /// The log's name in messages.
    pub name: &'a str,
    pub setup: LogSetup,
    /// Whether the records before a damaged one will do.
    pub skips_damage: bool,
}

impl LogReader<'_> {
    /// Passes each record to `visit`.
    pub(super) fn replay<'a>(
        &self,
        device: &mut Device,
        output: &mut Output<'_>,
        visit: &'a mut RecordVisitor<'a>,
    ) -> Result<LogFacts> {
        let name = self.name;
        let failed = |text| Failure::from(format!("cannot read the {name} log: {text}"));
        let log = Log::open(&self.setup, &mut Buffers);
        let mut replay = LogReplay {
            log: log.map_err(|error| failed(error.to_string()))?,
            visit,
            failure: None,
        };
        let has_ended = |it: &mut LogReplay<'_>| !it.log.is_recovering() || it.failure.is_some();
        let ended = device.run(&mut replay, |it| has_ended(it).then_some(()));

        let view = replay.log.view();
        let identity = replay.log.identity();
        replay.log.close(&mut Buffers::release);
        ended?;
        if let Some(failure) = replay.failure {
            return Err(failed(failure.text));
        }

        match view.state {
            LogState::Failed(error) => return Err(failed(error.to_string())),
            LogState::Damaged(damage) if !self.skips_damage => {
                return Err(damage_error(&format_args!("{name} log: {damage}")));
            }
            LogState::Damaged(damage) => output.warn(format_args!(
                "{name} log: {damage}; what follows is an earlier state"
            )),
            LogState::Open | LogState::Recovering => {}
        }
        Ok(LogFacts {
            identity,
            sectors: view.area_sectors,
        })
    }
}
