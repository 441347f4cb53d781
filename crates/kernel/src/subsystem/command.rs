//! Command definitions, used by the shell, help, completion and the book.

use super::context::KernelContext;
use super::task::CommandOutcome;
use alloc::vec::Vec;
use core::fmt;
use rayos_base::capability::{Capability, CapabilitySet};
use rayos_base::failure::{Excerpt, Failure, excerpt};
use rayos_base::options::OptionSpec;
use rayos_base::report::Report;
use rayos_base::sort::IndirectSort;
use rayos_base::subject::Subject;
use rayos_base::tenant::Tenant;

/// A handler that only reads state.
pub type ReadOnlyFn = fn(&Call, &KernelContext, &mut Report) -> Result<(), Failure>;

pub type CommandResult = Result<CommandOutcome, Failure>;

/// A handler that performs or starts an operation.
pub type HandlerFn = fn(&Call, &mut KernelContext, &mut Report) -> CommandResult;

/// The handler of an action.
#[derive(Clone, Copy, Debug)]
pub enum ActionHandler {
    ReadOnly(ReadOnlyFn),
    Change(GuardedHandler),
    /// A read-only handler that has to wait for its result.
    ReadOnlyAsync(HandlerFn),
    /// An action that the session handles itself.
    Session(SessionAction),
}

/// A mutating handler that can only be called with a `Permit`.
#[derive(Clone, Copy, Debug)]
pub struct GuardedHandler(HandlerFn);

/// Built-in actions that affect only the session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SessionAction {
    ClearScreen,
    /// Turns paging of long output on or off.
    Pager,
    /// Sets the width of the output.
    Width,
    /// Shows the command history.
    History,
    /// Ends a remote session.
    Exit,
}

pub const fn read_only(run: ReadOnlyFn) -> ActionHandler {
    ActionHandler::ReadOnly(run)
}

pub const fn read_only_async(run: HandlerFn) -> ActionHandler {
    ActionHandler::ReadOnlyAsync(run)
}

pub const fn mutating(run: HandlerFn) -> ActionHandler {
    ActionHandler::Change(GuardedHandler(run))
}

impl ActionHandler {
    pub const fn is_mutating(&self) -> bool {
        matches!(self, Self::Change(_))
    }
}

impl GuardedHandler {
    pub fn invoke(
        self,
        _permit: &Permit,
        call: &Call,
        cx: &mut KernelContext,
        report: &mut Report,
    ) -> CommandResult {
        (self.0)(call, cx, report)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Access {
    needs: CapabilitySet,
    is_change: bool,
}

/// Read-only access that needs no capability.
pub const READ_ONLY: Access = Access {
    needs: CapabilitySet::NONE,
    is_change: false,
};
/// The access level of commands that read records of other users' activity.
pub const AUDIT: Access = Access {
    needs: CapabilitySet::of(Capability::Audit),
    is_change: false,
};
/// The access level of commands that change settings, rules, rights or the power state.
pub const ADMINISTER: Access = Access::change(Capability::Administer);
/// The access level of commands that show what only an administrator may see.
pub const ADMINISTER_READ: Access = Access {
    is_change: false,
    ..ADMINISTER
};
/// The access level of commands that send packets.
pub const NET: Access = Access::change(Capability::Net);
pub const DISK_READ: Access = Access::change(Capability::DiskRead);
pub const DISK_WRITE: Access = Access::change(Capability::DiskWrite);
/// The access level of commands that read and rewrite a file.
pub const DISK_READ_WRITE: Access = Access {
    needs: CapabilitySet::of(Capability::DiskRead).with(Capability::DiskWrite),
    is_change: true,
};

/// The access level of commands that write administrator-only data to a file.
pub const ADMINISTER_TO_FILE: Access = Access {
    needs: CapabilitySet::of(Capability::Administer).with(Capability::DiskWrite),
    is_change: true,
};
/// The access level of commands that apply administrative changes from a file.
pub const ADMINISTER_FROM_FILE: Access = Access {
    needs: CapabilitySet::of(Capability::Administer).with(Capability::DiskRead),
    is_change: true,
};

impl Access {
    /// Creates an access level for commands with side effects. Any use of a device counts as a side effect.
    const fn change(capability: Capability) -> Self {
        Self {
            needs: CapabilitySet::of(capability),
            is_change: true,
        }
    }

    /// The required capabilities; never empty if the access has side effects.
    pub const fn required_capabilities(self) -> CapabilitySet {
        self.needs
    }

    pub const fn is_mutating(self) -> bool {
        self.is_change
    }
}

/// The kind of an argument, for validation and completion.
#[derive(Clone, Copy, Debug)]
pub enum ArgumentKind {
    Keyword(&'static [&'static str]),
    Number {
        min: u64,
        max: u64,
    },
    /// A tenant, written as `1` or `tenant-1`. `min` is 0 if the kernel's tenant is allowed.
    Tenant {
        min: usize,
    },
    /// The name of a command.
    Command,
    /// Arguments with their own grammar, which the handler parses.
    Phrase(CompleteFn),
    /// Options that the handler parses with `parse_options`; see `options_of!`.
    Options(fn() -> Vec<OptionSpec<()>>),
    /// An option without a value.
    Flag,
    /// The path of a file or directory of the exchange partition.
    File,
    /// The name of a service, or Docker's name of its container. The handler always gets the name of the service.
    Service,
    Text,
}

/// Offers completions for the next word of a phrase, given the words so far.
pub type CompleteFn = fn(&[&str], &mut dyn FnMut(&'static str));

#[derive(Clone, Copy, Debug)]
pub struct Argument {
    /// The upper-case name shown in help.
    pub name: &'static str,
    /// The option that gives the argument, such as `--size`; empty if it is given by position.
    pub option: &'static str,
    pub kind: ArgumentKind,
    pub is_required: bool,
    /// Whether the argument may be repeated; only allowed for an action's last argument.
    pub is_repeated: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct Action {
    /// The subcommand, of one or more words; empty if the command has no subcommands.
    pub name: &'static str,
    pub summary: &'static str,
    pub arguments: &'static [Argument],
    pub access: Access,
    pub run: ActionHandler,
}

named_enum! {
    /// The section in which `help` lists a command.
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
    pub enum Group {
        Workloads => "workloads",
        Cluster => "cluster",
        Storage => "storage",
        Network => "network",
        Security => "security",
        Observe => "observe",
        Machine => "machine",
        Shell => "shell",
    }
}

/// The commands defined in one source file.
pub type CommandTable = &'static [Command];

#[derive(Clone, Debug)]
pub struct Command {
    pub group: Group,
    pub name: &'static str,
    pub summary: &'static str,
    /// The long help text, in full sentences.
    pub details: &'static str,
    pub actions: &'static [Action],
    /// Command lines that work in this order. A test runs them.
    pub examples: &'static [&'static str],
    /// Whether the first action runs if no subcommand is given.
    pub has_default: bool,
}

impl Argument {
    /// Makes the argument an option.
    pub const fn named(self, option: &'static str) -> Self {
        Self { option, ..self }
    }

    pub const fn is_positional(&self) -> bool {
        self.option.is_empty() && !matches!(self.kind, ArgumentKind::Options(_))
    }
}

impl fmt::Display for Argument {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.option, self.kind) {
            ("", ArgumentKind::Keyword([word])) => f.write_str(word),
            ("", _) => f.write_str(self.name),
            (option, ArgumentKind::Flag) => f.write_str(option),
            (option, _) => write!(f, "{option} {}", self.name),
        }
    }
}

impl Command {
    pub const fn with_examples(self, examples: &'static [&'static str]) -> Self {
        Self { examples, ..self }
    }

    /// Whether the command has subcommands.
    pub fn has_subcommands(&self) -> bool {
        !self.actions[0].name.is_empty()
    }
}

impl Action {
    pub fn words(&self) -> impl Iterator<Item = &'static str> + Clone + use<> {
        self.name.split_ascii_whitespace()
    }

    pub fn has_named_arguments(&self) -> bool {
        self.arguments.iter().any(|it| !it.option.is_empty())
    }

    /// The options that the handler parses itself.
    pub fn option_table(&self) -> Vec<OptionSpec<()>> {
        match self.arguments.last().map(|it| it.kind) {
            Some(ArgumentKind::Options(table)) => table(),
            _ => Vec::new(),
        }
    }

    /// Whether an option takes a value; `None` if the action has no such option.
    pub fn option_takes_value(&self, option: &str) -> Option<bool> {
        match self.arguments.iter().find(|it| it.option == option) {
            Some(argument) => Some(!matches!(argument.kind, ArgumentKind::Flag)),
            None => Some(
                self.option_table()
                    .iter()
                    .find(|it| it.long_name() == option)?
                    .value_name()
                    .is_some(),
            ),
        }
    }

    /// Displays the arguments that `is_shown` selects, each after a space, and options last.
    pub fn syntax(&self, is_shown: fn(&Argument) -> bool) -> impl fmt::Display {
        fmt::from_fn(move |f| {
            let mut arguments = Vec::from_iter(self.arguments.iter().filter(|it| is_shown(it)));
            arguments.sort_indirect_by_key(|it| (!it.is_positional(), !it.is_required));
            arguments
                .iter()
                .try_for_each(|it| match (it.is_required, it.is_repeated) {
                    (true, _) => write!(f, " {it}"),
                    (false, false) => write!(f, " [{it}]"),
                    (false, true) => write!(f, " [{it}...]"),
                })
        })
    }
}

/// Displays a command's name with its subcommand, such as `net ping`.
pub struct FullCommandName<'a> {
    pub command: &'a Command,
    pub action: &'a Action,
}

impl fmt::Display for FullCommandName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.command.name)?;
        if self.command.has_subcommands() {
            write!(f, " {}", self.action.name)
        } else {
            Ok(())
        }
    }
}

/// Displays the syntax of an action, such as `log [LEVEL...]`.
pub struct UsageLine<'a> {
    pub command: &'a Command,
    pub action: &'a Action,
}

impl fmt::Display for UsageLine<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let command = self.command;
        let action = self.action;
        FullCommandName { command, action }.fmt(f)?;
        action.syntax(|_| true).fmt(f)
    }
}

impl UsageLine<'_> {
    /// Returns the error for a command line that does not follow this syntax.
    pub fn error(&self, problem: fmt::Arguments<'_>) -> Failure {
        Failure::malformed(format_args!("{problem}; usage: {self}"))
    }
}

/// Defines subcommands, each by name, arguments, summary, required access and handler.
macro_rules! actions {
    ($( $name:literal $arguments:tt $summary:expr, $access:expr, $run:expr; )+) => {
        &[$( $crate::subsystem::action($name, $summary, &$arguments, $access, $run), )+]
    };
}
pub(crate) use actions;

/// Creates a command whose first action runs if no subcommand is given.
pub const fn command(
    group: Group,
    name: &'static str,
    summary: &'static str,
    details: &'static str,
    actions: &'static [Action],
) -> Command {
    Command {
        group,
        name,
        summary,
        details,
        actions,
        examples: &[],
        has_default: true,
    }
}

/// Adds subcommands to a command that is defined elsewhere.
pub const fn extend_command(name: &'static str, actions: &'static [Action]) -> Command {
    Command {
        has_default: false,
        ..command(Group::Shell, name, "", "", actions)
    }
}

/// Creates the action of a command that has no subcommands.
pub const fn sole_action(
    arguments: &'static [Argument],
    access: Access,
    run: ActionHandler,
) -> Action {
    action("", "", arguments, access, run)
}

pub const fn action(
    name: &'static str,
    summary: &'static str,
    arguments: &'static [Argument],
    access: Access,
    run: ActionHandler,
) -> Action {
    assert!(
        !run.is_mutating() || !access.required_capabilities().is_empty(),
        "a mutating action must require a capability"
    );
    Action {
        name,
        summary,
        arguments,
        access,
        run,
    }
}

pub const fn optional(name: &'static str, kind: ArgumentKind) -> Argument {
    Argument {
        name,
        option: "",
        kind,
        is_required: false,
        is_repeated: false,
    }
}

pub const fn required(name: &'static str, kind: ArgumentKind) -> Argument {
    Argument {
        is_required: true,
        ..optional(name, kind)
    }
}

pub const fn any_number_of(name: &'static str, kind: ArgumentKind) -> Argument {
    Argument {
        is_repeated: true,
        ..optional(name, kind)
    }
}

pub const fn flag(option: &'static str) -> Argument {
    optional("", ArgumentKind::Flag).named(option)
}

/// Declares that an action ends with options from these `choices!` tables.
macro_rules! options_of {
    ($($table:expr),+) => {
        $crate::subsystem::any_number_of("OPTION", $crate::subsystem::ArgumentKind::Options(|| {
            core::iter::empty()$(.chain($table.iter().map(|it| it.erased())))+.collect()
        }))
    };
}
pub(crate) use options_of;

/// Selects an argument of a call: the `Argument` that declares it, or the index of one of the first positional ones.
pub trait ArgumentKey {
    fn index_in(self, action: &Action) -> usize;
}

impl ArgumentKey for usize {
    fn index_in(self, _: &Action) -> usize {
        self
    }
}

impl ArgumentKey for Argument {
    fn index_in(self, action: &Action) -> usize {
        let is_same = |it: &Argument| it.name == self.name && it.option == self.option;
        let index = action.arguments.iter().position(is_same);
        // Treating it as absent would silently ignore what the user typed.
        invariant!(some index, "a handler reads only arguments that its action declares")
    }
}

/// The input of a handler. The arguments match the kinds that the action declares.
pub struct Call<'a> {
    pub command: &'static Command,
    pub action: &'static Action,
    /// The arguments in the order of their declaration. One that was skipped is empty.
    pub arguments: &'a [&'a str],
    /// The caller.
    pub subject: Subject,
}

impl<'a> Call<'a> {
    /// Returns the text of an argument, if it was given.
    pub fn text(&self, key: impl ArgumentKey) -> Option<&'a str> {
        let index = key.index_in(self.action);
        let word = *self.arguments.get(index)?;
        let is_optional = |it: &Argument| !it.is_required && !it.is_repeated;
        let is_skipped = word.is_empty()
            && self.action.has_named_arguments()
            && self.action.arguments.get(index).is_some_and(is_optional);
        (!is_skipped).then_some(word)
    }

    /// Whether a flag was given.
    pub fn has(&self, flag: Argument) -> bool {
        self.text(flag).is_some()
    }

    /// Returns the words of the final `any_number_of` or `options_of!`.
    pub fn rest(&self) -> &'a [&'a str] {
        let single = self.action.arguments.iter().filter(|it| !it.is_repeated);
        self.arguments.get(single.count()..).unwrap_or_default()
    }

    /// Returns an argument as a number, if it was given.
    pub fn number(&self, key: impl ArgumentKey) -> Option<u64> {
        self.text(key)?.parse().ok()
    }

    /// Returns an argument as a tenant, if it was given.
    pub fn tenant(&self, key: impl ArgumentKey) -> Option<Tenant> {
        Tenant::parse(self.text(key)?)
    }

    /// An argument, shortened for an error message; empty if absent.
    pub fn excerpt(&self, key: impl ArgumentKey) -> Excerpt {
        excerpt(self.text(key).unwrap_or_default())
    }

    /// Returns the error for an argument that is normally optional, but is required in this call.
    pub fn missing_argument(&self, key: impl ArgumentKey) -> Failure {
        let command = self.command;
        let action = self.action;
        let argument = &action.arguments[key.index_in(action)];
        UsageLine { command, action }.error(format_args!("missing {argument}"))
    }
}

/// A command that is to be authorised.
pub struct CommandRequest<'a> {
    pub subject: Subject,
    pub command: &'static Command,
    pub action: &'static Action,
    pub arguments: &'a [&'a str],
    /// The command line as typed.
    pub line: &'a str,
    /// Whether the request keeps to the subject's `Scope` by itself, and has no arguments for the gate to check.
    pub is_scoped: bool,
}

/// Proof that all subsystems have authorised a command. Every change requires one.
#[derive(Debug)]
pub struct Permit {
    subject: Subject,
    command: &'static Command,
    action: &'static Action,
}

impl Permit {
    /// The authorised subject.
    pub const fn subject(&self) -> Subject {
        self.subject
    }

    pub(crate) const fn is_for_change(&self) -> bool {
        self.action.access.is_mutating()
    }

    /// Returns the name of the authorised command.
    pub const fn command_name(&self) -> FullCommandName<'static> {
        FullCommandName {
            command: self.command,
            action: self.action,
        }
    }
}

impl KernelContext {
    pub fn authorize(&mut self, request: &CommandRequest<'_>) -> Result<Permit, Failure> {
        let mut decision = Ok(());
        self.for_each_subsystem(|subsystem, cx| {
            if decision.is_ok() {
                decision = subsystem.authorize(cx, request);
            }
        });
        decision.map(|()| Permit {
            subject: request.subject,
            command: request.command,
            action: request.action,
        })
    }

    /// Authorises what counts as the command `words`, and keeps to the subject's scope by itself.
    pub(crate) fn authorize_scoped(
        &mut self,
        subject: Subject,
        words: &str,
        line: &str,
    ) -> Result<Permit, Failure> {
        let (noun, verb) = words.split_once(' ').unwrap_or((words, ""));
        let mut commands = (self.catalog.commands)().into_iter();
        let command = commands
            .find(|it| it.name == noun)
            .ok_or("no such command")?;
        let action = command
            .actions
            .iter()
            .find(|it| it.name == verb)
            .ok_or("no such command")?;
        self.authorize(&CommandRequest {
            subject,
            command,
            action,
            arguments: &[],
            line,
            is_scoped: true,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "its action declares")]
    fn an_undeclared_argument_is_not_taken_for_absent() {
        const FLAGS: &[Argument] = &[flag("--drain")];
        let action = sole_action(FLAGS, READ_ONLY, read_only(|_, _, _| Ok(())));
        flag("--force").index_in(&action);
    }
}
