//! What a command is: a row for the shell, its help, completion and the book.

use super::call::Call;
use super::context::KernelContext;
use super::permit::Permit;
use super::task::CommandOutcome;
use core::fmt;
use rayos_base::capability::{Capability, CapabilitySet};
use rayos_base::failure::Failure;
use rayos_base::report::Report;

/// Shows something, and cannot change anything.
pub type ReadOnlyFn = fn(&Call<'_>, &KernelContext, &mut Report) -> Result<(), Failure>;

/// Does something, or begins to.
pub type HandlerFn =
    fn(&Call<'_>, &mut KernelContext, &mut Report) -> Result<CommandOutcome, Failure>;

/// What an action runs.
#[derive(Clone, Copy, Debug)]
pub enum ActionHandler {
    ReadOnly(ReadOnlyFn),
    Change(GuardedHandler),
    /// Shows something that has to be waited for, and changes nothing.
    ReadOnlyAsync(HandlerFn),
    /// The session itself does it.
    Session(SessionAction),
}

/// A change that only a permit opens.
#[derive(Clone, Copy, Debug)]
pub struct GuardedHandler(HandlerFn);

/// What concerns a session alone.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SessionAction {
    ClearScreen,
    /// Long answers are shown page by page, or not.
    Pager,
    /// Shows the lines that it remembers.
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

pub const fn change(run: HandlerFn) -> ActionHandler {
    ActionHandler::Change(GuardedHandler(run))
}

impl ActionHandler {
    pub const fn is_change(&self) -> bool {
        matches!(self, Self::Change(_))
    }
}

impl GuardedHandler {
    pub fn invoke(
        self,
        _permit: &Permit,
        call: &Call<'_>,
        cx: &mut KernelContext,
        report: &mut Report,
    ) -> Result<CommandOutcome, Failure> {
        (self.0)(call, cx, report)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Access {
    needs: CapabilitySet,
    is_change: bool,
}

/// Shows what everybody may see who gets as far as asking.
pub const READ_ONLY: Access = Access {
    needs: CapabilitySet::NONE,
    is_change: false,
};
/// Shows what is not for everybody: what others did.
pub const AUDIT: Access = Access {
    needs: CapabilitySet::of(Capability::Audit),
    is_change: false,
};
/// Changes settings, rules, rights, the machine's power.
pub const ADMINISTER: Access = Access::change(Capability::Administer);
/// Packets leave because of it.
pub const NET: Access = Access::change(Capability::Net);
pub const DISK_READ: Access = Access::change(Capability::DiskRead);
pub const DISK_WRITE: Access = Access::change(Capability::DiskWrite);
/// Reads a file and writes it again.
pub const DISK_READ_WRITE: Access = Access {
    needs: CapabilitySet::of(Capability::DiskRead).with(Capability::DiskWrite),
    is_change: true,
};

/// Writes to a file what only an administrator may see.
pub const ADMINISTER_TO_FILE: Access = Access {
    needs: CapabilitySet::of(Capability::Administer).with(Capability::DiskWrite),
    is_change: true,
};
/// Changes something as a file says.
pub const ADMINISTER_FROM_FILE: Access = Access {
    needs: CapabilitySet::of(Capability::Administer).with(Capability::DiskRead),
    is_change: true,
};

impl Access {
    /// Changes something, be it only that a device has to do something.
    const fn change(capability: Capability) -> Self {
        Self {
            needs: CapabilitySet::of(capability),
            is_change: true,
        }
    }

    /// What has to be held; something, if it changes something.
    pub const fn needs(self) -> CapabilitySet {
        self.needs
    }

    pub const fn is_change(self) -> bool {
        self.is_change
    }
}

/// What an argument may be: for checking and for completion.
#[derive(Clone, Copy, Debug)]
pub enum ArgumentKind {
    Keyword(&'static [&'static str]),
    Number {
        min: u64,
        max: u64,
    },
    /// `1` or `tenant-1`; `least` is 0 where the kernel itself may be named.
    Tenant {
        min: usize,
    },
    /// The name of a command.
    Command,
    /// Words of a small language, which the handler reads itself.
    Phrase(CompleteFn),
    /// The path of a file or directory of the exchange partition.
    File,
    Text,
}

/// Offers the words that may stand behind those of a phrase.
pub type CompleteFn = fn(&[&str], &mut dyn FnMut(&'static str));

#[derive(Debug)]
pub struct Argument {
    /// In capitals, as help shows it.
    pub name: &'static str,
    pub kind: ArgumentKind,
    pub is_required: bool,
    /// May it be given more than once? Only the last one of an action.
    pub is_repeated: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct Action {
    /// The subcommand, of one word or more; empty for the one thing that a command without
    /// subcommands does.
    pub name: &'static str,
    pub summary: &'static str,
    pub arguments: &'static [Argument],
    pub access: Access,
    pub run: ActionHandler,
}

impl Group {
    pub const ALL: [Self; 8] = [
        Self::Shell,
        Self::Observe,
        Self::Machine,
        Self::Storage,
        Self::Network,
        Self::Security,
        Self::Cluster,
        Self::Workloads,
    ];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Shell => "shell",
            Self::Observe => "observe",
            Self::Machine => "machine",
            Self::Storage => "storage",
            Self::Network => "network",
            Self::Security => "security",
            Self::Cluster => "cluster",
            Self::Workloads => "workloads",
        }
    }
}

/// Where `help` lists a command.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Group {
    Shell,
    Observe,
    Machine,
    Storage,
    Network,
    Security,
    Cluster,
    Workloads,
}

/// The commands of a file.
pub type CommandTable = &'static [Command];

#[derive(Clone, Debug)]
pub struct Command {
    pub group: Group,
    pub name: &'static str,
    pub summary: &'static str,
    /// More to know, in whole sentences.
    pub details: &'static str,
    pub actions: &'static [Action],
    /// Does the first action run when no subcommand is named?
    pub has_default: bool,
}

impl Argument {
    /// As usage lines and errors show it: the word itself where only one is possible.
    pub const fn display_name(&self) -> &'static str {
        match self.kind {
            ArgumentKind::Keyword([word]) => word,
            _ => self.name,
        }
    }
}

impl Command {
    /// Does it have subcommands?
    pub fn has_actions(&self) -> bool {
        !self.actions[0].name.is_empty()
    }

    /// The action that these words begin with, and those behind it; of two the longer. Keywords
    /// of the first one may stand without its name.
    pub fn action_of<'w, 't>(
        &'static self,
        words: &'w [&'t str],
    ) -> Option<(&'static Action, &'w [&'t str])> {
        let fits = |action: &&Action| action.is_named_by(words);
        let fitting = self.actions.iter().filter(fits);
        match fitting.max_by_key(|action| action.name.len()) {
            Some(action) => Some((action, &words[action.words().count()..])),
            None => Some((self.default_for(words)?, words)),
        }
    }

    /// The first action, if its keywords may follow the name of the command: `log warn`.
    fn default_for(&'static self, words: &[&str]) -> Option<&'static Action> {
        let action = self.actions.first().filter(|_| self.has_default)?;
        let ArgumentKind::Keyword(known) = action.arguments.first()?.kind else {
            return None;
        };
        let is_known = words.first().is_none_or(|word| known.contains(word));
        is_known.then_some(action)
    }
}

impl Action {
    fn words(&self) -> impl Iterator<Item = &'static str> + Clone {
        self.name.split(' ')
    }

    /// Do the words begin with all of its name?
    fn is_named_by(&self, words: &[&str]) -> bool {
        let own = self.words();
        own.clone().count() <= words.len()
            && own.eq(words.iter().copied().take(self.words().count()))
    }

    /// Are these the first words of its name, or all?
    pub fn begins_with(&self, words: &[&str]) -> bool {
        let mut own = self.words();
        words.iter().all(|word| own.next() == Some(*word))
    }

    /// The word of its name behind these ones, if they are how it begins.
    pub fn next_word(&self, words: &[&str]) -> Option<&'static str> {
        let mut own = self.words();
        words
            .iter()
            .all(|word| own.next() == Some(*word))
            .then(|| own.next())?
    }
}

/// The command with its subcommand: `net ping`.
pub struct FullName<'a> {
    pub command: &'a Command,
    pub action: &'a Action,
}

impl fmt::Display for FullName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.command.name)?;
        match self.command.has_actions() {
            true => write!(f, " {}", self.action.name),
            false => Ok(()),
        }
    }
}

/// How an action is written: `log [LEVEL...]`.
pub struct UsageLine<'a> {
    pub command: &'a Command,
    pub action: &'a Action,
}

impl fmt::Display for UsageLine<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (command, action) = (self.command, self.action);
        FullName { command, action }.fmt(f)?;
        for argument in action.arguments {
            let dots = if argument.is_repeated { "..." } else { "" };
            match argument.is_required {
                true => write!(f, " {}{dots}", argument.display_name())?,
                false => write!(f, " [{}{dots}]", argument.display_name())?,
            }
        }
        Ok(())
    }
}

/// Subcommands: the name, its arguments, what it does, who may do it, and what runs.
macro_rules! actions {
    ($( $name:literal $arguments:tt $summary:expr, $access:expr, $run:expr; )+) => {
        &[$( $crate::subsystem::action($name, $summary, &$arguments, $access, $run), )+]
    };
}
pub(crate) use actions;

/// A row whose first action runs when no subcommand is named.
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
        has_default: true,
    }
}

/// Subcommands for a command that is explained elsewhere.
pub const fn extend_command(name: &'static str, actions: &'static [Action]) -> Command {
    Command {
        has_default: false,
        ..command(Group::Shell, name, "", "", actions)
    }
}

/// The only action of a command without subcommands.
pub const fn only(arguments: &'static [Argument], access: Access, run: ActionHandler) -> Action {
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
        !run.is_change() || !access.needs().is_empty(),
        "who changes something needs a capability"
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
        kind,
        is_required: false,
        is_repeated: false,
    }
}

pub const fn required(name: &'static str, kind: ArgumentKind) -> Argument {
    Argument {
        name,
        kind,
        is_required: true,
        is_repeated: false,
    }
}

pub const fn any_number_of(name: &'static str, kind: ArgumentKind) -> Argument {
    Argument {
        name,
        kind,
        is_required: false,
        is_repeated: true,
    }
}
