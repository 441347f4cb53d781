//! Runs one command of a line into a report.

use crate::shell::command_error::CommandError;
use crate::shell::commands::session;
use crate::shell::invocation;
use crate::subsystem::{
    Act, Around, Call, Last, Permit, Purpose, Run, Task, Terminal, Then, Wanted,
};
use alloc::boxed::Box;
use rayos_base::asker::Asker;
use rayos_base::failure::Failure;
use rayos_base::limits::SCRIPT_DEPTH_MAX;
use rayos_base::report::Report;
use rayos_base::span::Open;
use rayos_base::time::Duration;
use rayos_base::verdict::Verdict;
use rayos_editor::filter::Form;
use rayos_editor::history::History;
use rayos_editor::parse::{Command, Line, Scratch};
use rayos_editor::select;

/// What is asked, and who asks.
pub struct Asking<'a> {
    pub line: &'a str,
    /// Which command of the line.
    pub command: usize,
    pub history: Option<&'a History>,
    pub is_person: bool,
    /// Is there a terminal whose size is known?
    pub has_screen: bool,
    /// Scripts that run already; `None` where there are none.
    pub scripts: Option<usize>,
    pub asker: Asker,
}

/// What has become of a command besides its report.
pub struct Ran {
    /// The answer comes later.
    pub task: Option<Task>,
    /// The permission under which it was begun, until it has been tried.
    pub permit: Option<Permit>,
    /// What is to be done once the answer is out.
    pub last: Option<Last>,
    /// Who speaks with the person from now on.
    pub terminal: Option<Box<dyn Terminal>>,
    pub is_clearing: bool,
    pub is_exiting: bool,
    /// Are long answers to be shown page by page from now on?
    pub pages: Option<bool>,
    pub watch: Option<Duration>,
    /// As the command asked for.
    pub form: Option<Form>,
    /// What is to be said of the command if it fails, now or later.
    pub on_failure: Verdict,
    /// Until its answer is there.
    pub span: Option<Open>,
}

impl Default for Ran {
    fn default() -> Self {
        Self {
            task: None,
            permit: None,
            last: None,
            terminal: None,
            is_clearing: false,
            is_exiting: false,
            pages: None,
            watch: None,
            form: None,
            on_failure: Verdict::Failed,
            span: None,
        }
    }
}

impl Asking<'_> {
    /// Runs the command; `None` when the line has not so many.
    ///
    /// A line that is wrong somewhere counts as one command that fails.
    pub fn run(
        &self,
        scratch: &mut Scratch,
        around: &mut Around,
        report: &mut Report,
    ) -> Option<Ran> {
        let line = match Line::parse(self.line, scratch) {
            Ok(line) => line,
            Err(error) if self.command == 0 => {
                report.begin(self.line);
                report.fail(format_args!("{error}"));
                return Some(Ran {
                    on_failure: Verdict::Malformed,
                    ..Ran::default()
                });
            }
            Err(_) => return None,
        };
        let command = line.commands().nth(self.command)?;
        report.begin(command.source);
        let mut span = None;
        let mut ran = match self.execute(&command, &mut span, around, report) {
            Ok(ran) => ran,
            Err(failure) => {
                report.fail(format_args!("{}", failure.text));
                Ran {
                    on_failure: failure.verdict,
                    ..Ran::default()
                }
            }
        };
        // They are for the answer, which may come later.
        if ran.task.is_none() && report.error().is_none() {
            select::apply(command.filters, report);
        }
        around.spans.work_on(None);
        ran.span = span;
        if ran.task.is_none() {
            ran.end_span(around, report.error());
        }
        ran.watch = command.watch.filter(|_| report.error().is_none());
        ran.form = command.form;
        Some(ran)
    }

    /// Runs the filters of the command over an answer that came later.
    pub fn select(&self, scratch: &mut Scratch, report: &mut Report) {
        if report.error().is_none()
            && let Ok(line) = Line::parse(self.line, scratch)
            && let Some(command) = line.commands().nth(self.command)
        {
            select::apply(command.filters, report);
        }
    }

    fn execute(
        &self,
        command: &Command<'_>,
        span: &mut Option<Open>,
        around: &mut Around,
        report: &mut Report,
    ) -> Result<Ran, Failure> {
        let call = invocation::resolve(command.words, self.asker.subject)?;
        let (named, action) = (call.command, call.action);
        let now = around.now();
        let open = around.spans.begin_for(now, named.name, self.asker.cause);
        if named.has_actions() {
            around.spans.set(&open, "action", action.name);
        }
        around.spans.work_on(Some(open.context()));
        *span = Some(open);
        if action.access.is_change() && !self.asker.may_change {
            return Err(CommandError::NeedsToken {
                command: named,
                action,
            }
            .into());
        }
        if command.watch.is_some() && !self.is_person {
            return Err(CommandError::WatchNeedsAPerson.into());
        }
        if command.watch.is_some() && action.run.is_change() {
            return Err(CommandError::WatchOfAnAct.into());
        }
        let permit = around.authorize(&Wanted {
            subject: self.asker.subject,
            command: named,
            action,
            arguments: call.arguments,
            line: command.source,
        })?;
        around.look();
        match action.run {
            Run::Look(look) => look(&call, around, report).map(|()| Ran::default()),
            Run::Ask(ask) => match self.check(ask(&call, around, report)?)? {
                Then::Wait(task) => Ok(Ran {
                    task: Some(task),
                    ..Ran::default()
                }),
                Then::Attach(terminal) => Ok(Ran {
                    terminal: Some(terminal),
                    ..Ran::default()
                }),
                Then::Done | Then::Last(_) => Ok(Ran::default()),
            },
            Run::Session(act) => Ok(self.act(act, &call, report)),
            Run::Change(change) => {
                let tried = change.open(&permit, &call, around, report);
                let tried = tried.and_then(|then| self.check(then));
                match tried {
                    Ok(Then::Done) => Ok(Ran::default()),
                    Ok(Then::Wait(task)) => Ok(Ran {
                        task: Some(task),
                        permit: Some(permit),
                        ..Ran::default()
                    }),
                    Ok(Then::Last(last)) => Ok(Ran {
                        last: Some(last),
                        ..Ran::default()
                    }),
                    Ok(Then::Attach(terminal)) => Ok(Ran {
                        terminal: Some(terminal),
                        ..Ran::default()
                    }),
                    Err(failure) => {
                        note_refusal(around, &permit, &failure);
                        Err(failure)
                    }
                }
            }
        }
    }

    /// Can this session do with the answer what it is for?
    fn check(&self, then: Then) -> Result<Then, Failure> {
        let task = match &then {
            Then::Wait(task) => task,
            Then::Attach(_) if !self.is_person && self.scripts.is_none() => {
                return Err(CommandError::NeedsAPerson.into());
            }
            _ => return Ok(then),
        };
        match (&task.purpose, self.scripts) {
            (Purpose::Edited(_), _) if !self.has_screen => Err(CommandError::NeedsATerminal.into()),
            (Purpose::Run, None) => Err(CommandError::ScriptNeedsAConsole.into()),
            (Purpose::Run, Some(running)) if running >= SCRIPT_DEPTH_MAX => {
                Err(CommandError::ScriptTooDeep.into())
            }
            _ => Ok(then),
        }
    }

    fn act(&self, act: Act, call: &Call<'_>, report: &mut Report) -> Ran {
        let mut ran = Ran::default();
        match act {
            Act::ClearScreen => ran.is_clearing = true,
            Act::Pager => ran.pages = Some(call.text(0) == Some("on")),
            Act::Exit => ran.is_exiting = true,
            Act::History => session::history(self.history, report),
        }
        ran
    }
}

impl Ran {
    /// The command's answer is there, or never comes.
    pub fn end_span(&mut self, around: &mut Around, error: Option<&str>) {
        let now = around.now();
        if let Some(open) = self.span.take() {
            match error {
                Some(error) => around.spans.fail(now, open, format_args!("{error}")),
                None => around.spans.end(now, open),
            }
        }
    }
}

/// What was allowed and not done is remembered; what made no sense is not.
pub fn note_refusal(around: &mut Around, permit: &Permit, failure: &Failure) {
    if failure.verdict == Verdict::Failed {
        around.each(|subsystem, around| subsystem.on_refused(around, permit, &failure.text));
    }
}
