//! Other names for commands, and the lookup that understands them.
//!
//! Invariant: an alias only selects an action. Roles, the policy and the audit trail see that action's own name.

use crate::shell::catalog;
use crate::subsystem::{Action, Command};
use alloc::vec::Vec;
use rayos_base::sort::IndirectSort;

/// Subcommands that stand for another action. Help lists them under their first word.
pub const LISTED: &[(&str, &str)] = &[
    ("cluster create", "raft create"),
    ("cluster add", "raft add"),
    ("cluster join", "raft join"),
    ("cluster remove", "raft remove"),
    ("cluster drain", "schedule drain"),
    ("cluster undrain", "schedule undrain"),
    ("cluster tokens", "raft tokens"),
    ("cluster tokens delete", "raft tokens delete"),
    ("containers status", "containers list"),
    ("monitor metrics", "observe metrics"),
    ("net qos", "netio queues"),
    ("netio stats", "netio status"),
    ("network networks", "network list"),
    ("observe logs", "log show"),
    ("observe snapshot", "observe metrics"),
    ("raft replication", "raft nodes"),
];

/// What people type from habit. Of two entries for a word, the one that fits the rest of the line applies.
pub const HABITS: &[(&str, &str)] = &[
    ("?", "help"),
    ("alerts", "monitor alerts"),
    ("alerts ack", "monitor ack"),
    ("alerts silence", "monitor silence"),
    ("cluster init", "raft create"),
    ("cluster list", "cluster nodes"),
    ("cluster members", "cluster nodes"),
    ("cluster token", "raft add"),
    ("containers ps", "containers list"),
    ("containers ps -a", "containers list"),
    ("containers rmi", "containers images delete"),
    ("containers stats", "top"),
    ("dmesg", "log"),
    ("free", "mem"),
    ("images", "containers images"),
    ("logs", "schedule logs"),
    ("lsblk", "disk list"),
    ("lscpu", "cpu"),
    ("lspci", "device list"),
    ("man", "help"),
    ("nodes", "cluster nodes"),
    ("nodes", "cluster"),
    ("ping", "net ping"),
    ("pods", "containers pods"),
    ("schedule ps", "schedule containers"),
    ("schedule update", "schedule set"),
    ("secrets", "containers secrets"),
    ("services", "schedule"),
    ("storage list", "storage volumes"),
    ("storage ls", "storage volumes"),
    ("user tokens", "user token list"),
    ("vm show", "vm stats"),
    ("volumes", "storage volumes"),
    ("volumes", "storage"),
    ("whoami", "user whoami"),
];

/// Verbs that only read. One stands in for another whose arguments do not fit, as in `schedule status web`.
const VIEWS: &[&str] = &[
    "list", "show", "status", "ls", "inspect", "describe", "info",
];
const SYNONYMS: [&[&str]; 3] = [
    VIEWS,
    &["delete", "remove", "rm", "del", "destroy"],
    &["create", "add"],
];

/// `node drain` passes through two aliases.
const DEPTH_MAX: usize = 2;

/// An action that a command line may mean.
#[derive(Clone, Copy)]
pub(crate) struct Candidate {
    pub command: &'static Command,
    pub action: &'static Action,
    /// How many words at the end of the line are its arguments.
    pub argument_count: usize,
    /// Whether its name was typed without synonyms.
    pub is_exact: bool,
}

/// Returns the actions whose names match most of `words`, the best one first.
pub(crate) fn candidates(words: &[&str]) -> Vec<Candidate> {
    let mut all = Vec::new();
    collect(words, true, DEPTH_MAX, &mut all);
    let fewest = all.iter().map(|it| it.argument_count).min();
    all.retain(|it| Some(it.argument_count) == fewest);
    all.sort_indirect_by_key(|it| !it.is_exact);
    all
}

/// Adds the actions that `words` name, directly or through up to `depth` aliases.
fn collect(words: &[&str], is_exact: bool, depth: usize, all: &mut Vec<Candidate>) {
    let Some((noun, rest)) = words.split_first() else {
        return;
    };
    if let Some(command) = find_command(noun) {
        for (index, action) in command.actions.iter().enumerate() {
            let is_default = index == 0 && command.has_default && rest.is_empty();
            let found = strip_name(action.name, rest).or(is_default.then_some((rest, true)));
            all.extend(found.map(|(arguments, is_literal)| Candidate {
                command,
                action,
                argument_count: without_list_verb(action, arguments).len(),
                is_exact: is_exact && is_literal,
            }));
        }
    }
    let Some(depth) = depth.checked_sub(1) else {
        return;
    };
    for (alias, target) in LISTED.iter().chain(HABITS) {
        let (head, tail) = alias.split_once(' ').unwrap_or((alias, ""));
        if (head == *noun || is_same_noun(head, noun) && catalog::find(noun).is_none())
            && let Some((rest, is_literal)) = strip_name(tail, rest)
        {
            let words = Vec::from_iter(target.split(' ').chain(rest.iter().copied()));
            collect(&words, is_exact && is_literal, depth, all);
        }
    }
}

/// Finds a command. One with subcommands may be named in the singular or the plural.
pub(crate) fn find_command(noun: &str) -> Option<&'static Command> {
    let mut all = catalog::commands();
    all.find(|it| it.name == noun || it.has_subcommands() && is_same_noun(it.name, noun))
}

/// Replaces a first word such as `secrets` by the words that it stands for.
pub(crate) fn expand_noun<'a>(words: &[&'a str]) -> Vec<&'a str> {
    let Some((noun, rest)) = words.split_first() else {
        return Vec::new();
    };
    let habit = || {
        HABITS
            .iter()
            .rfind(|it| is_same_noun(it.0, noun))
            .map(|it| it.1)
    };
    match find_command(noun).map(|it| it.name).or_else(habit) {
        Some(name) => name.split(' ').chain(rest.iter().copied()).collect(),
        None => words.into(),
    }
}

/// Returns the words after `name`, and whether it was typed literally.
fn strip_name<'w, 't>(name: &str, mut words: &'w [&'t str]) -> Option<(&'w [&'t str], bool)> {
    let mut is_literal = true;
    let mut own_words = name.split_ascii_whitespace().peekable();
    while let Some(own) = own_words.next() {
        let word = *words.split_off_first()?;
        let is_synonym = || {
            SYNONYMS
                .iter()
                .any(|it| it.contains(&own) && it.contains(&word))
        };
        // The last word may be a verb, whose plural reads like a list: `config rollbacks` must change nothing.
        let is_plural_verb = own_words.peek().is_none() && word.len() > own.len();
        if (!is_same_noun(own, word) || is_plural_verb) && !is_synonym() {
            return None;
        }
        is_literal &= own == word;
    }
    Some((words, is_literal))
}

/// Lets `list` follow the name of a collection, as in `cluster nodes list`.
fn without_list_verb<'w, 't>(action: &Action, arguments: &'w [&'t str]) -> &'w [&'t str] {
    match arguments {
        ["list" | "ls"] if action.arguments.is_empty() && action.name.ends_with('s') => &[],
        _ => arguments,
    }
}

fn is_same_noun(one: &str, other: &str) -> bool {
    one.trim_suffix('s') == other.trim_suffix('s')
}

pub(crate) fn ends_with_view(action: &Action) -> bool {
    action.words().last().is_some_and(|it| VIEWS.contains(&it))
}

/// Returns a command's subcommands by name, including the listed aliases.
pub fn subcommands(command: &'static Command) -> Vec<(&'static str, &'static Action)> {
    let listed = LISTED.iter().filter_map(|(alias, target)| {
        let name = alias.strip_prefix(command.name)?.strip_prefix(' ')?;
        let (noun, verb) = target.split_once(' ')?;
        Some((
            name,
            catalog::find(noun)?
                .actions
                .iter()
                .find(|it| it.name == verb)?,
        ))
    });
    command
        .actions
        .iter()
        .map(|it| (it.name, it))
        .chain(listed)
        .collect()
}

/// Returns the rest of a subcommand's name, if it begins with `words`.
pub(super) fn rest_of_name(
    name: &'static str,
    words: &[&str],
) -> Option<impl Iterator<Item = &'static str> + use<>> {
    let mut own = name.split_ascii_whitespace();
    let is_prefix = words
        .iter()
        .all(|word| own.next().is_some_and(|it| is_same_noun(it, word)));
    is_prefix.then_some(own)
}
