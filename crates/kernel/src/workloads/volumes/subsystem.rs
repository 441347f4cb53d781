//! The subsystem that serves directories, and cleans up volumes.

use super::directory::{forward, server::DirectoryServer};
use super::leftovers::LeftoverCollector;
use super::{Lookup, fsck, shared_paths};
use crate::subsystem::{Failure, KernelContext, Subsystem, SubsystemEntry};
use crate::workloads::schedule::{RoundCursor, Scheduler};
use alloc::boxed::Box;
use rayos_config::Configuration;

pub const ENTRY: SubsystemEntry = SubsystemEntry {
    commands: &[shared_paths::COMMANDS, fsck::COMMANDS],
    ..SubsystemEntry::with_constructor(|cx| {
        forward::listen(cx);
        fsck::listen(cx);
        Box::<VolumeServices>::default()
    })
};

#[derive(Default)]
pub struct VolumeServices {
    pub(super) directories: DirectoryServer,
    pub(super) fsck_cleanup: fsck::FsckCleanup,
    leftovers: LeftoverCollector,
    rounds: RoundCursor,
}

impl Subsystem for VolumeServices {
    fn receive(&mut self, cx: &mut KernelContext) {
        if self.rounds.maybe_advance(cx) {
            self.leftovers.step(cx);
            self.fsck_cleanup.step(cx);
        }
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        true
    }

    fn visit_warnings(&self, visit: &mut dyn FnMut(&str, core::fmt::Arguments<'_>)) {
        if let Some(name) = &self.leftovers.oversized {
            visit(
                "storage status",
                format_args!(
                    "the files of {name} fill the pool; save them with docker cp, and use docker rm"
                ),
            );
        }
    }

    fn complete_change(
        &self,
        cx: &KernelContext,
        draft: &mut Configuration,
    ) -> Result<(), Failure> {
        let state = &cx.get::<Scheduler>().state;
        shared_paths::check_servers_stay(state, cx.config.current(), draft)
    }
}
