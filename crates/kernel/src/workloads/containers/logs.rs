//! Connects containers to the logs of their services.
//!
//! All containers of a service write to one log, which is stored as a named *log stream*.

use super::{Container, ContainerSettings, ContainerTable, Containers, Lookup};
use crate::storage::chunks::Chunks;
use crate::subsystem::KernelContext;
use crate::workloads::stdout::log_time_ns;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::time::Instant;
use rayos_monitoring::logs::{LogRetention, LogSelector, RecordKind, stream_name};
use rayos_planner::state::Binding;
use rayos_service_spec::project::ProjectName;

impl ContainerSettings {
    pub(crate) fn log_retention(&self) -> LogRetention {
        let resources = &self.spec.resources;
        let default = LogRetention::default();
        LogRetention {
            bytes: resources.log_bytes.unwrap_or(default.bytes),
            age: resources.log_age.unwrap_or(default.age),
        }
    }

    fn log_project(&self) -> &str {
        self.project().map_or("", ProjectName::as_str)
    }

    pub(crate) fn log_stream(&self, binding: Binding) -> String {
        stream_name(self.log_project(), self.service(), binding == Binding::Node)
    }

    /// Returns a selector for the output of all containers of this service.
    pub(crate) fn log_selector(&self, binding: Binding) -> LogSelector {
        LogSelector {
            project: Some(self.log_project().into()),
            service: Some(self.service().as_str().into()),
            is_bound: Some(binding == Binding::Node),
            ..LogSelector::default()
        }
    }
}

impl Container {
    pub(crate) fn log_selector(&self) -> LogSelector {
        LogSelector {
            replica: self.settings.replica.as_ref().map(|it| it.id.into()),
            container: Some(self.stdout.origin.container),
            ..self.settings.log_selector(self.settings.binding())
        }
    }

    pub(super) fn log_exit(&self, cx: &KernelContext) {
        let (Some(log), Some(code)) = (&self.stdout.log, self.lifecycle.exit_code()) else {
            return;
        };
        let mut line = format!("exit code {code}");
        let reason = &*self.lifecycle.reason();
        if reason.starts_with(&line) {
            line = reason.into();
        } else if !matches!(reason, "" | "exited") {
            line.extend([": ", reason]);
        }
        if self.lifecycle.is_oom_killed() {
            line += " (out of memory)";
        }
        line.push('\n');
        log.write(
            self.stdout.origin,
            RecordKind::Exit,
            log_time_ns(cx),
            line.as_bytes(),
        );
    }
}

impl ContainerTable {
    /// Returns the name and the log number of each container of a bound service, to be saved across reboots. The log
    /// number is a random ID that marks the container's lines in its service's log.
    pub(super) fn saved_log_numbers(&self) -> impl Iterator<Item = (&str, u64)> {
        self.replicas(Binding::Node)
            .map(|it| (it.settings.name.as_str(), it.stdout.origin.container))
    }

    pub(super) fn restore_log_numbers(&mut self, numbers: &[(String, u64)]) {
        for (name, number) in numbers.iter().filter(|(_, number)| *number != 0) {
            if let Ok(container) = self.find(name) {
                container.stdout.origin.container = *number;
            }
        }
    }
}

impl Containers {
    /// Opens the log of a container that has not run yet. The output of `exec` commands and probes is not logged.
    pub(super) fn open_log(&mut self, index: usize, cx: &mut KernelContext) {
        let container = &mut self.table.all[index];
        let has_log = container.is_listed() && container.settings.parent.is_none();
        if !has_log || container.lifecycle.has_run() || container.stdout.log.is_some() {
            return;
        }

        let Container {
            settings, stdout, ..
        } = container;
        if let Some(replica) = &settings.replica {
            stdout.origin.replica = replica.id.into();
        } else if stdout.origin.container == 0 {
            stdout.origin.container = u64::from_le_bytes(cx.random_bytes());
            cx.is_unsaved = true;
        }
        let stream = settings.log_stream(settings.binding());
        stdout.log = Some(self.logs.open(stream, settings.log_retention()));
    }

    pub(super) fn store_logs(&mut self, cx: &mut KernelContext) {
        if self.logs.needs_retentions(&cx.get::<Chunks>().store) {
            self.logs
                .apply_retentions(&mut cx.get_mut::<Chunks>().store);
        }
        let now = cx.now();
        let is_due = self.logs.next_deadline().is_some_and(|at| at <= now);
        if is_due && self.logs.step(now, &mut cx.get_mut::<Chunks>().store) {
            // New log data has been stored. The tasks that wait to read it have already been polled in this pass of the
            // control loop, so request another pass.
            cx.request_tick();
        }
    }

    pub(crate) fn last_log_flood(cx: &KernelContext) -> Option<(&str, Instant)> {
        cx.get::<Self>().logs.last_flood()
    }

    /// Sets how much of each service's log is kept, and for how long. Each entry of `retentions` is the name of a log
    /// stream and the limits for that stream.
    pub(crate) fn configure_logs(cx: &mut KernelContext, retentions: Vec<(String, LogRetention)>) {
        cx.with(|own: &mut Self, cx| {
            own.logs
                .configure(retentions, &mut cx.get_mut::<Chunks>().store)
        });
    }
}
