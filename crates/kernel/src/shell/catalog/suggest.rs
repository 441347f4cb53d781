//! Suggestions for unknown commands.

use super::aliases::{HABITS, expand_noun, find_command, rest_of_name, subcommands};
use super::commands;
use crate::subsystem::{Command, Failure, excerpt};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::closest::closest_match;
use rayos_base::verdict::Verdict;

/// Command names of other systems, and their equivalents here. They are not aliases, because the arguments differ.
const EQUIVALENTS: &[(&str, &str)] = &[
    ("apply", "schedule apply"),
    ("cls", "clear"),
    ("cluster reboot", "reboot"),
    ("copy", "cp"),
    ("curl", "net fetch"),
    ("del", "rm"),
    ("deploy", "schedule run"),
    ("dig", "net dns"),
    ("dir", "ls"),
    ("docker", "containers"),
    ("drain", "cluster drain"),
    ("fetch", "net fetch"),
    ("halt", "poweroff"),
    ("ifconfig", "net interfaces"),
    ("ip", "net interfaces"),
    ("iptables", "firewall"),
    ("kubectl", "schedule"),
    ("less", "cat"),
    ("more", "cat"),
    ("move", "mv"),
    ("nano", "edit"),
    ("netstat", "net sockets"),
    ("nft", "firewall"),
    ("nslookup", "net dns"),
    ("pfctl", "firewall"),
    ("quit", "poweroff"),
    ("ren", "mv"),
    ("route", "net routes"),
    ("s3", "diststore"),
    ("scale", "schedule scale"),
    ("schedule create", "schedule run"),
    ("schedule deploy", "schedule run"),
    ("schedule env", "schedule options"),
    ("schedule stop", "schedule scale SERVICE 0"),
    ("sha256sum", "sum"),
    ("shutdown", "poweroff"),
    ("ss", "net sockets"),
    ("time", "date"),
    ("touch", "put"),
    ("ufw", "firewall"),
    ("uname", "version"),
    ("vi", "edit"),
    ("wget", "net fetch"),
];

/// The command that an unknown word most likely means.
fn closest_command(word: &str) -> Option<&'static str> {
    let equivalent = EQUIVALENTS.iter().find(|(name, _)| *name == word);
    let names = commands()
        .map(|it| it.name)
        .chain(HABITS.iter().map(|it| it.0));
    let closest = || closest_match(word, names);
    equivalent.map(|(_, ours)| *ours).or_else(closest)
}

/// Returns the error for a line that names no action.
pub(crate) fn unknown_name(words: &[&str]) -> Failure {
    let unknown = |text: String| Failure {
        verdict: Verdict::Unknown,
        text,
    };

    let words = expand_noun(words);
    let (noun, rest) = words.split_first().unwrap_or((&"", &[]));
    let Some(command) = find_command(noun) else {
        let hint = closest_command(noun).map_or("see help".into(), did_you_mean);
        return unknown(format!("unknown command \"{}\"; {hint}", excerpt(noun)));
    };

    let depth = (!rest.is_empty() && !next_words(command, &rest[..1]).is_empty()).into();
    let known = next_words(command, &rest[..depth]);
    let name = words[..=depth].join(" ");
    let Some(word) = rest.get(depth) else {
        return Failure::malformed(format_args!(
            "missing subcommand of {name}; {}",
            expected(&known)
        ));
    };

    let typed = format!("{name} {word}");
    let equivalent = EQUIVALENTS.iter().find(|it| it.0 == typed).map(|it| it.1);
    let hint = match equivalent.or_else(|| closest_match(word, known.iter().copied())) {
        Some(suggestion) => did_you_mean(suggestion),
        None if known.is_empty() => "it has none".into(),
        None => expected(&known),
    };
    unknown(format!(
        "unknown subcommand \"{}\" of {name}; {hint}",
        excerpt(word)
    ))
}

/// Returns the words that can continue the name of a subcommand.
pub(crate) fn next_words(command: &'static Command, words: &[&str]) -> Vec<&'static str> {
    let mut all = Vec::new();
    for (name, _) in subcommands(command) {
        let next = rest_of_name(name, words).and_then(|mut it| it.next());
        all.extend(next.filter(|it| !all.contains(it)));
    }
    all
}

pub(crate) fn did_you_mean(suggestion: &str) -> String {
    format!("did you mean \"{suggestion}\"?")
}

pub(crate) fn expected(words: &[&str]) -> String {
    format!("expected one of {}", words.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_of_other_systems_suggest_their_equivalents() {
        let is_known = |line: &str| {
            !crate::shell::catalog::aliases::candidates(&Vec::from_iter(line.split(' '))).is_empty()
        };
        for (name, ours) in EQUIVALENTS {
            assert!(!is_known(name) && is_known(ours), "{name}");
        }
        assert_eq!(closest_command("deploy"), Some("schedule run"));
        assert_eq!(closest_command("staus"), Some("status"));
    }
}
