//! Runs the commands of a line or script, and produces their reports.
//!
//! Limits: nesting up to `SCRIPT_DEPTH_MAX`.
//! Invariants: each line is announced and authorised like a typed one; a user's script stops at the first failure.

use super::{Progress, ShellSession, State};
use crate::registry::Lookup;
use crate::security::Security;
use crate::security::users::Authenticator;
use crate::shell::commands::session;
use crate::shell::invocation;
use crate::subsystem::{
    ActionHandler, CommandOutcome, CommandRequest, CommandResult, CommandSlot, DeferredAction,
    FullCommandName, KernelContext, Permit, SessionAction, Task, TaskPurpose, Terminal,
    USER_COMMANDS_MAX,
};
use alloc::boxed::Box;
use alloc::string::String;
use rayos_base::caller::Caller;
use rayos_base::failure::Failure;
use rayos_base::fixed::Text;
use rayos_base::limits::LINE_MAX;
use rayos_base::report::{Report, Value};
use rayos_base::span::OpenSpan;
use rayos_base::time::Duration;
use rayos_base::verdict::Verdict;
use rayos_shell::filter::{self, OutputFormat};
use rayos_shell::history::History;
use rayos_shell::limits::SCRIPT_DEPTH_MAX;
use rayos_shell::parse::{ParsedCommand, ParsedLine, TokenBuffer};

// The commands of users fill none of the tables that they reach.
const _: () = assert!(USER_COMMANDS_MAX <= rayos_ip::limits::PINGS_MAX);
const _: () = assert!(USER_COMMANDS_MAX <= crate::clients::limits::HTTP_FETCHES_MAX);
const _: () = assert!(USER_COMMANDS_MAX <= rayos_dns::limits::DNS_LOOKUPS_MAX);
const _: () = assert!(USER_COMMANDS_MAX <= rayos_volumes::limits::VOLUME_COMMANDS_MAX);

/// A command to run, together with its caller and the features that the session supports.
pub(super) struct CommandInvocation<'a> {
    pub line: &'a str,
    /// Index of the command in the line.
    pub command: usize,
    pub history: Option<&'a History>,
    pub is_terminal: bool,
    /// Whether there is a terminal of known size.
    pub has_screen: bool,
    /// Script nesting depth; `None` if scripts are not allowed.
    pub script_depth: Option<usize>,
    pub caller: Caller,
}

/// The state and effects of a started command, other than its report.
pub(super) struct CommandExecution {
    /// The command's position in its line.
    pub(super) progress: Progress,
    /// The task that will produce the report.
    pub task: Option<Task>,
    /// The command's permit, held until the task is first polled.
    pub permit: Option<Permit>,
    /// The action to run once the report has been sent.
    pub deferred: Option<DeferredAction>,
    /// The terminal to attach the session to.
    pub terminal: Option<Box<dyn Terminal>>,
    pub is_clearing: bool,
    pub is_exiting: bool,
    /// The new pager setting, if changed.
    pub paging: Option<bool>,
    pub width: Option<u16>,
    pub watch: Option<Duration>,
    /// The output format that the command requested.
    pub format: Option<OutputFormat>,
    /// The verdict to report if the command fails, now or later.
    pub on_failure: Verdict,
    /// The trace span, open until the report is complete.
    pub span: Option<OpenSpan>,
}

impl Default for CommandExecution {
    fn default() -> Self {
        Self {
            progress: Progress::default(),
            task: None,
            permit: None,
            deferred: None,
            terminal: None,
            is_clearing: false,
            is_exiting: false,
            paging: None,
            width: None,
            watch: None,
            format: None,
            on_failure: Verdict::Failed,
            span: None,
        }
    }
}

impl CommandInvocation<'_> {
    /// Runs the command; `None` if the index is past the end of the line.
    ///
    /// A line with a syntax error counts as a single failing command.
    pub(super) fn run(
        &self,
        scratch: &mut TokenBuffer,
        cx: &mut KernelContext,
        report: &mut Report,
    ) -> Option<CommandExecution> {
        let line = match ParsedLine::parse(self.line, scratch) {
            Ok(line) => line,
            Err(error) if self.command == 0 => {
                report.begin(self.line);
                return Some(CommandExecution::failed(Verdict::Malformed, &error, report));
            }
            Err(_) => return None,
        };

        let command = line.commands().nth(self.command)?;
        report.begin(command.source);
        let mut span = None;
        let mut execution = match self.execute(&command, &mut span, cx, report) {
            Ok(execution) => execution,
            Err(failure) => {
                cx.on_request_failed(self.caller.subject, &failure);
                CommandExecution::failed(failure.verdict, &failure.text, report)
            }
        };

        // If the command started a task, the filters are applied later, once the report is complete.
        if execution.task.is_none() && report.error().is_none() {
            filter::apply(command.filters, report);
        }

        cx.spans.set_current_context(None);
        execution.span = span;
        if execution.task.is_none() {
            execution.end_span(cx, report.error());
        }
        execution.watch = command.watch.filter(|_| report.error().is_none());
        execution.format = command.format;
        Some(execution)
    }

    fn execute(
        &self,
        command: &ParsedCommand<'_>,
        span: &mut Option<OpenSpan>,
        cx: &mut KernelContext,
        report: &mut Report,
    ) -> Result<CommandExecution, Failure> {
        if !Authenticator::new(cx).is_valid(&self.caller) {
            let text = format_args!("permission denied: the session has ended; log in again");
            return Err(Failure::with_verdict(Verdict::Forbidden, text));
        }

        let mut resolved = invocation::resolve(command.words)?;
        resolved.resolve_services(cx.config.current());
        let arguments = resolved.arguments();
        let call = resolved.call(&arguments, self.caller.subject);
        let named = call.command;
        let action = call.action;

        let now = cx.now();
        let open = cx
            .spans
            .begin_child_or_root(now, named.name, self.caller.cause);
        if named.has_subcommands() {
            cx.spans.set_attribute(&open, "action", action.name);
        }
        cx.spans.set_current_context(Some(open.context()));
        *span = Some(open);

        if action.access.is_mutating() && !self.caller.may_change {
            let name = FullCommandName {
                command: named,
                action,
            };
            let text = format_args!("{name} needs POST and a token");
            return Err(Failure::with_verdict(Verdict::NotReadOnly, text));
        }
        if command.watch.is_some() && !self.is_terminal {
            return Err(unsupported("watch needs an interactive console"));
        }
        if command.watch.is_some() && action.run.is_mutating() {
            return Err(unsupported(
                "watch repeats only commands that show something",
            ));
        }

        let permit = cx.authorize(&CommandRequest {
            subject: self.caller.subject,
            command: named,
            action,
            arguments: call.arguments,
            line: command.source,
            is_scoped: false,
        })?;
        let slot = self
            .admit(action.run, cx)
            .inspect_err(|failure| audit_failure(cx, &permit, failure))?;

        cx.refresh_snapshot();
        let mut execution = CommandExecution::default();
        let outcome = match action.run {
            ActionHandler::ReadOnly(handler) => {
                return handler(&call, cx, report).map(|()| execution);
            }
            ActionHandler::Session(builtin) => {
                match builtin {
                    SessionAction::ClearScreen => execution.is_clearing = true,
                    SessionAction::Pager => execution.paging = Some(call.text(0) == Some("on")),
                    // The sessions of the API serve one client after another.
                    SessionAction::Width if self.script_depth.is_none() => {
                        return Err(unsupported("width needs a console"));
                    }
                    SessionAction::Width => execution.width = call.number(0).map(|it| it as u16),
                    SessionAction::Exit => execution.is_exiting = true,
                    SessionAction::History => session::history(self.history, report),
                }
                CommandOutcome::Done
            }
            ActionHandler::ReadOnlyAsync(handler) => self.check(handler(&call, cx, report)?)?,
            ActionHandler::Change(change) => change
                .invoke(&permit, &call, cx, report)
                .and_then(|outcome| self.check(outcome))
                .inspect_err(|failure| audit_failure(cx, &permit, failure))?,
        };

        let is_change = action.run.is_mutating();
        match outcome {
            CommandOutcome::Done => {}
            CommandOutcome::Wait(mut task) => {
                task.slot = slot;
                execution.task = Some(task);
                execution.permit = is_change.then_some(permit);
            }
            CommandOutcome::AfterOutput(action) => execution.deferred = is_change.then_some(action),
            CommandOutcome::Attach(terminal) => execution.terminal = Some(terminal),
        }
        Ok(execution)
    }

    /// Charges a command that may wait to its user's share. The handler has not run yet, so a refusal changes nothing.
    fn admit(
        &self,
        handler: ActionHandler,
        cx: &mut KernelContext,
    ) -> Result<Option<CommandSlot>, Failure> {
        let subject = self.caller.subject;
        let may_wait = matches!(
            handler,
            ActionHandler::Change(_) | ActionHandler::ReadOnlyAsync(_)
        );
        if !may_wait || cx.charged_user(subject).is_none() {
            return Ok(None);
        }
        cx.user_commands.admit(subject).map(Some)
    }

    /// Checks that this session supports the outcome.
    fn check(&self, outcome: CommandOutcome) -> CommandResult {
        let task = match &outcome {
            CommandOutcome::Wait(task) => task,
            CommandOutcome::Attach(_) if !self.is_terminal && self.script_depth.is_none() => {
                return Err(unsupported("this needs an interactive console"));
            }
            _ => return Ok(outcome),
        };
        match (&task.purpose, self.script_depth) {
            (TaskPurpose::Edit(_), _) if !self.has_screen => Err(unsupported(
                "edit needs a terminal of known size; press Enter at an empty prompt and try again, or use ssh -t",
            )),
            // An API request gets only one response, but a script would produce many.
            (TaskPurpose::Run { .. }, None) => Err(unsupported("scripts run only at a console")),
            (TaskPurpose::Run { .. }, Some(running)) if running >= SCRIPT_DEPTH_MAX => {
                Err(Failure::new(format_args!(
                    "scripts are nested too deep (at most {SCRIPT_DEPTH_MAX}); does one run itself?"
                )))
            }
            _ => Ok(outcome),
        }
    }
}

impl CommandExecution {
    /// Writes `reason` to the report, and returns the state of a command that could not start.
    pub(super) fn failed(
        on_failure: Verdict,
        reason: &dyn core::fmt::Display,
        report: &mut Report,
    ) -> Self {
        report.fail(format_args!("{reason}"));
        Self {
            on_failure,
            ..Self::default()
        }
    }

    /// Ends the span of a completed or abandoned command.
    pub(super) fn end_span(&mut self, cx: &mut KernelContext, error: Option<&str>) {
        let now = cx.now();
        if let Some(open) = self.span.take() {
            match error {
                Some(error) => cx.spans.fail(now, open, format_args!("{error}")),
                None => cx.spans.end(now, open),
            }
        }
    }
}

/// Records that an authorised command failed, unless it was malformed.
pub(super) fn audit_failure(cx: &mut KernelContext, permit: &Permit, failure: &Failure) {
    if matches!(failure.verdict, Verdict::Failed | Verdict::Unavailable) {
        let now = cx.now();
        cx.get_mut::<Security>()
            .audit_failure(now, permit, &failure.text);
    }
}

fn unsupported(reason: &str) -> Failure {
    Failure::malformed(format_args!("{reason}"))
}

/// A running script and the suspended line that invoked it.
pub(super) struct Script {
    text: String,
    /// The byte offset of the next line in the script.
    at: usize,
    number: usize,
    lines_run: usize,
    is_quiet: bool,
    /// The command line that started the script.
    caller: Box<Text<LINE_MAX>>,
    source: Box<str>,
    execution: CommandExecution,
}

impl Script {
    /// The next line that is neither blank nor a comment.
    fn next_line(&mut self) -> Option<&str> {
        loop {
            let rest = self.text.get(self.at..).filter(|rest| !rest.is_empty())?;
            let length = rest.find('\n').unwrap_or(rest.len());
            let from = self.at;
            let end = self.at + length;
            self.at = end + 1;
            self.number += 1;
            let line = self.text[from..end].trim();
            if !line.is_empty() && !line.starts_with('#') {
                self.lines_run += 1;
                return Some(self.text[from..end].trim());
            }
        }
    }
}

/// Joins a report's text lines; `None` if out of memory.
fn text_of(report: &Report) -> Option<String> {
    let block = report.block(0)?;
    let line = |row| match block.value(row, 0) {
        Value::Text(line) => line,
        _ => "",
    };
    let rows = 0..block.row_count();
    let length = rows.clone().map(|row| line(row).len() + 1).sum();
    let mut text = String::new();
    text.try_reserve_exact(length).ok()?;
    for row in rows {
        text.push_str(line(row));
        text.push('\n');
    }
    Some(text)
}

impl ShellSession {
    /// Runs the report's text as a script. The script's result then becomes the command's report.
    pub(super) fn begin_script(&mut self, execution: CommandExecution, is_quiet: bool) {
        let source = self.report.command().into();
        // Never run a truncated script.
        let text = if self.report.is_truncated() {
            None
        } else if self.report.block_count() == 0 {
            Some(String::new())
        } else {
            text_of(&self.report)
        };
        let Some(text) = text else {
            let reason = format_args!("there is no room for this script; make it shorter");
            self.report.fail(reason);
            return self.start_printing(execution);
        };
        let caller = self.line.clone();
        self.scripts.push(Script {
            text,
            at: 0,
            number: 0,
            lines_run: 0,
            is_quiet,
            caller,
            source,
            execution,
        });
        self.run_next_line();
    }

    /// Called when a line of the innermost script has finished.
    pub(super) fn on_script_line(&mut self, verdict: Verdict) {
        match verdict {
            Verdict::Succeeded => self.run_next_line(),
            _ if self.scripts.last().is_some_and(|it| it.is_quiet) => self.run_next_line(),
            _ => self.end_script(Some("has failed")),
        }
    }

    fn run_next_line(&mut self) {
        let Some(line) = self.scripts.last_mut().and_then(Script::next_line) else {
            return self.end_script(None);
        };
        if line.len() > LINE_MAX {
            return self.end_script(Some("is too long"));
        }
        self.line.set_truncated(line);
        self.has_started_line = true;
        self.state = State::Running(Progress::default());
    }

    /// Ends the innermost script and reports its result to the invoking command.
    fn end_script(&mut self, failure: Option<&str>) {
        let Some(script) = self.scripts.pop() else {
            return;
        };
        self.line = script.caller;
        self.report.begin(&script.source);
        match failure {
            Some(reason) => self.report.fail(format_args!(
                "{}: line {} {reason}; nothing behind it was run",
                script.source, script.number
            )),
            None if script.is_quiet => {}
            None => {
                let lines = script.lines_run;
                self.report
                    .text("")
                    .line(format_args!("{lines} lines were run"));
            }
        }
        self.start_printing(script.execution);
    }
}
