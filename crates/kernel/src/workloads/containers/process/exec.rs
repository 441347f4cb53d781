//! The shell commands `containers health` and `containers exec`.

use super::OnDetach;
use super::attach::{Attachment, ProcessEvent, ProcessExit};
use crate::subsystem::*;
use crate::workloads::containers::images::command_task;
use crate::workloads::containers::service::record::listed_name;
use crate::workloads::containers::{Containers, Lookup};
use crate::workloads::name::DockerName;
use crate::workloads::stdout::{OutputStream, StdoutBuffer};
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::console::Console;
use rayos_base::report::{Report, Value};
use rayos_init_protocol::WindowSize;
use rayos_reconciler::State;

pub(crate) const COMMANDS: CommandTable = &[extend_command(
    "containers",
    actions! {
        "health" [] "show how containers answer their probes", READ_ONLY, read_only(health);
        "exec" [required("NAME", ArgumentKind::Text), any_number_of("ARGUMENT", ArgumentKind::Text)]
            "run a command in a Linux container (-i, -t, -u, -e, -w before NAME), or a program again", ADMINISTER, mutating(exec);
    },
)];

fn health(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let now = cx.now();
    let containers = cx.get::<Containers>();
    let mut table = report.table(
        "health",
        columns![name probe health failures answered_ago_ns error],
    );
    for container in containers.table.listed() {
        for probe in &container.probes.0 {
            let health = match container.state() {
                State::Running => probe.state_name(),
                state => state.name(),
            };
            let last_passed = probe.last_passed.map(|at| now.since(at).into());
            table.row(cells! {
                container.settings.name.as_str(), probe.settings.kind.name(), health, probe.health.failures,
                last_passed.unwrap_or(Value::Unknown), probe.error.as_str()
            });
        }
    }
    Ok(())
}

fn exec(call: &Call, kernel: &mut KernelContext, _: &mut Report) -> CommandResult {
    let (name, spec) =
        crate::workloads::containers::service::docker_syntax::parse_exec(call.arguments)?;
    let listed = listed_name(kernel, &DockerName::new(name));
    let name = String::from(listed.as_deref().unwrap_or(name));

    if let Some(size) = spec.io.terminal {
        return Ok(CommandOutcome::Attach(Box::new(ExecTerminal {
            process: Some(super::exec(kernel, &name, spec, OnDetach::Kill)?),
            size,
            unsent: Vec::new(),
        })));
    }

    command_task(async move |mut cx| {
        let has_input = spec.io.has_input;
        if has_input {
            // Fail before the command starts if the caller has no pipe for its input.
            cx.pipe()?;
        }
        let process = cx.with(|cx, _| super::exec(cx, &name, spec, OnDetach::Kill))?;
        if has_input {
            connect_pipes(&mut cx, process).await
        } else {
            collect_output(&mut cx, process).await
        }
    })
}

fn check_exit(exit: ProcessExit) -> Result<(), Failure> {
    match (exit.error, exit.code) {
        (Some(error), _) => Err(error.into()),
        (None, 0) => Ok(()),
        (None, code) => Err(format!("exit code {code}").into()),
    }
}

async fn collect_output(cx: &mut TaskContext, process: Attachment) -> Result<(), Failure> {
    let mut output = StdoutBuffer::default();
    let poll = |cx: &mut KernelContext| loop {
        match process.next_event(cx)? {
            ProcessEvent::Output(_, bytes) => output.append(&bytes),
            ProcessEvent::Exited(exit) => return Some(check_exit(exit)),
        }
    };
    let result = cx.poll_each_tick(poll).await;
    result.map_err(|why| output.with_tail(&why.text))?;
    output.report(cx)
}

/// Connects the process to the standard streams of an SSH client.
async fn connect_pipes(cx: &mut TaskContext, process: Attachment) -> Result<(), Failure> {
    let pipe = cx.pipe()?;
    cx.poll_each_tick(|cx| {
        let mut pipe = pipe.borrow_mut();
        let count = process.write(cx, pipe.input.make_contiguous());
        pipe.input.drain(..count);
        if pipe.has_input_ended && pipe.input.is_empty() {
            process.close_input(cx);
        }

        while pipe.write_space() > 0 {
            match process.next_event(cx)? {
                ProcessEvent::Output(OutputStream::Stdout, bytes) => pipe.output.extend(bytes),
                ProcessEvent::Output(OutputStream::Stderr, bytes) => pipe.errors.extend(bytes),
                ProcessEvent::Exited(exit) => return Some(check_exit(exit)),
            }
        }
        None
    })
    .await
}

struct ExecTerminal {
    /// `None` once the process has ended.
    process: Option<Attachment>,
    size: WindowSize,
    unsent: Vec<u8>,
}

impl Terminal for ExecTerminal {
    fn exchange(
        &mut self,
        cx: &mut KernelContext,
        keys: &[u8],
        output_max: usize,
    ) -> Option<TerminalOutput> {
        while self.unsent.is_empty() {
            match self.process.as_ref()?.next_event(cx) {
                None => break,
                Some(ProcessEvent::Output(_, bytes)) => self.unsent = bytes,
                Some(ProcessEvent::Exited(exit)) => {
                    self.process = None;
                    self.unsent = format!("error: {}\r\n", exit.error?).into();
                }
            }
        }

        // The process may have more events queued, so ask for another tick.
        if output_max > 0 && !self.unsent.is_empty() {
            cx.request_tick();
        }

        let consumed = self.process.as_ref().map_or(0, |it| it.write(cx, keys));
        let count = output_max.min(self.unsent.len());
        let output = self.unsent.drain(..count).collect();
        Some(TerminalOutput { consumed, output })
    }

    fn set_size(&mut self, columns: u16, rows: u16) {
        let size = WindowSize { columns, rows };
        if size != self.size
            && let Some(process) = &self.process
        {
            self.size = size;
            process.resize(size);
        }
    }
}
