//! The interface for starting operations and collecting their output.

use super::operation::FileOperation;
use super::{FileError, FileRequest, Files, State, report};
use crate::limits::FILE_WORKS_MAX;
use alloc::boxed::Box;
use rayos_base::file_sink::FileId;
use rayos_base::oneshot::Sender;
use rayos_base::report::Report;

impl Files {
    /// Whether another command can start.
    pub fn has_free_slot(&self) -> bool {
        self.operations[..FILE_WORKS_MAX]
            .iter()
            .any(Option::is_none)
    }

    /// Starts an operation. `notifier`, if given, is signalled whenever `show` has output.
    pub fn start(
        &mut self,
        request: FileRequest,
        notifier: Option<Sender<()>>,
    ) -> Result<FileId, FileError> {
        self.drop_abandoned();
        if let State::Failed(_, Some(volume)) = &self.state {
            // Retry the mount; the error may have been transient.
            self.state = State::Mounting(*volume);
            self.has_more = true;
        }
        let failure = match &self.state {
            State::NoDisk => return Err(FileError::NoDisk),
            State::Failed(reason, _) => Some(*reason),
            State::Mounting(_) | State::Mounted(_) => None,
        };
        let generation = match &self.state {
            State::Mounted(mounted) => mounted.generation,
            _ => 0,
        };
        let mut slots = self.operations[..FILE_WORKS_MAX].iter_mut();
        let free = slots.find(|slot| slot.is_none());
        let Some((slot, buffer)) = free.and_then(|slot| Some((slot, self.spare.pop()?))) else {
            self.counts.works_refused += 1;
            return Err(FileError::Busy);
        };
        self.counts.works += 1;
        let id = FileId(self.counts.works);
        let mut operation = Box::new(FileOperation::new(Some(id), request, buffer, generation));
        operation.notifier = notifier;
        if let Some(reason) = failure {
            operation.fail(FileError::NotMounted(reason));
        }
        *slot = Some(operation);
        let used = self.operations[..FILE_WORKS_MAX].iter().flatten().count();
        self.counts.works_high_water = self.counts.works_high_water.max(used);
        self.has_more = true;
        Ok(id)
    }

    /// Whether all commands that write have finished.
    pub fn is_quiesced(&self) -> bool {
        let mut operations = self.operations[..FILE_WORKS_MAX].iter().flatten();
        operations.all(|operation| operation.is_ended() || operation.request.is_read_only())
    }

    /// Cancels the operations whose caller has gone.
    pub(super) fn drop_abandoned(&mut self) {
        for operation in self.operations.iter_mut().flatten() {
            if operation
                .notifier
                .take_if(|notifier| notifier.is_closed())
                .is_some()
            {
                operation.abandon();
                self.has_more = true;
            }
        }
        self.drop_ended();
    }

    /// Notifies the callers whose operations are ready for them.
    pub(super) fn notify_callers(&self) {
        for operation in self
            .operations
            .iter()
            .flatten()
            .filter(|operation| operation.needs_caller())
        {
            if let Some(notifier) = &operation.notifier {
                notifier.send_replace(());
            }
        }
    }

    pub(super) fn operation(&mut self, id: FileId) -> Option<&mut FileOperation> {
        let mut operations = self.operations.iter_mut().flatten();
        operations
            .find(|operation| operation.id == Some(id))
            .map(|operation| &mut **operation)
    }

    /// Appends the output so far to `out`; returns true when it is complete.
    pub fn show(&mut self, id: FileId, out: &mut Report) -> bool {
        let mut stats = self.stats();
        let Some(operation) = self.operation(id) else {
            return true;
        };
        let is_shown =
            operation.needs_caller() && operation.streams_output() && operation.result.is_ok();
        if is_shown {
            report::show(operation, out);
        }
        if !operation.is_ended() {
            self.has_more |= is_shown;
            return false;
        }
        if let Some(stats) = &mut stats {
            stats.free = stats.free.or(operation.counted);
        }
        report::finish(operation, stats, out);
        operation.abandon();
        self.drop_ended();
        true
    }

    pub fn cancel(&mut self, id: FileId) {
        if let Some(operation) = self.operation(id) {
            operation.abandon();
            self.has_more = true;
        }
        self.drop_ended();
    }
}
