//! `containers exec` for Linux containers.

use super::next_event;
use crate::subsystem::{
    CommandOutcome, CommandResult, Failure, KernelContext, TaskContext, Terminal, TerminalOutput,
};
use crate::workloads::containers::{Containers, Lookup, command_task};
use crate::workloads::stdout::StdoutBuffer;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::console::Console;
use rayos_oci::{Event, ExecIo, ExecSpec};
use rayos_vmm::devices::vsock::VsockStream;

pub(crate) fn run(cx: &KernelContext, name: &str, spec: ExecSpec) -> CommandResult {
    let io = spec.io;
    let name = String::from(name);
    let start = move |cx: &KernelContext| cx.get::<Containers>().table.exec_linux(&name, spec);
    match io {
        ExecIo::Log => command_task(async move |mut cx| {
            let stream = cx.with(|cx, _| start(cx))?;
            collect_output(&mut cx, stream).await
        }),
        ExecIo::Pipes => command_task(async move |mut cx| {
            // The command must not run without its input.
            cx.pipe()?;
            let stream = cx.with(|cx, _| start(cx))?;
            connect_pipes(&mut cx, stream).await
        }),
        ExecIo::Terminal => Ok(CommandOutcome::Attach(Box::new(ExecTerminal {
            stream: Some(start(cx)?),
            unsent: Vec::new(),
        }))),
    }
}

fn check_exit(code: u8) -> Result<(), Failure> {
    match code {
        0 => Ok(()),
        _ => Err(format!("exit code {code}").into()),
    }
}

async fn collect_output(cx: &mut TaskContext, stream: VsockStream) -> Result<(), Failure> {
    let mut output = StdoutBuffer::default();
    let mut poll = || loop {
        match next_event(&stream).transpose()? {
            Ok(Event::Output(bytes)) => output.append(&bytes),
            Ok(Event::Exited(code)) => return Some(check_exit(code)),
            Ok(_) => {}
            Err(failure) => return Some(Err(failure)),
        }
    };
    let result = cx.poll_each_tick(|_| poll()).await;
    result.map_err(|why| output.with_tail(&why.text))?;
    output.report(cx, "; use ssh NODE containers exec -i")
}

/// Connects the process to the standard streams of an SSH client.
async fn connect_pipes(cx: &mut TaskContext, stream: VsockStream) -> Result<(), Failure> {
    let pipe = cx.pipe()?;
    cx.poll_each_tick(|cx| {
        let mut pipe = pipe.borrow_mut();
        loop {
            let (front, _) = pipe.input.as_slices();
            let count = stream.write(front);
            if count == 0 {
                break;
            }
            pipe.input.drain(..count);
            cx.wake_all();
        }
        if pipe.has_input_ended && pipe.input.is_empty() {
            stream.finish();
        }
        while pipe.write_space() > 0 {
            match next_event(&stream).transpose()? {
                Ok(Event::Output(bytes)) => pipe.output.extend(bytes),
                Ok(Event::ErrorOutput(bytes)) => pipe.errors.extend(bytes),
                Ok(Event::Exited(code)) => return Some(check_exit(code)),
                Ok(_) => {}
                Err(failure) => return Some(Err(failure)),
            }
            cx.wake_all();
        }
        None
    })
    .await
}

struct ExecTerminal {
    /// `None` once the process has ended.
    stream: Option<VsockStream>,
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
            match next_event(self.stream.as_ref()?) {
                Ok(None) => break,
                Ok(Some(Event::Output(bytes))) => self.unsent = bytes,
                Ok(Some(Event::Exited(_))) => return None,
                Ok(Some(_)) => {}
                Err(why) => {
                    self.stream = None;
                    self.unsent = format!("error: {}\r\n", why.text).into();
                }
            }
        }
        // The stream may hold further events.
        if output_max > 0 && !self.unsent.is_empty() {
            cx.wake_all();
        }
        let consumed = match &self.stream {
            Some(stream) => stream.write(keys),
            None => 0,
        };
        let count = output_max.min(self.unsent.len());
        let output = self.unsent.drain(..count).collect();
        Some(TerminalOutput { consumed, output })
    }
}
