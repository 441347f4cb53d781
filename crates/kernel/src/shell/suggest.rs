//! Suggestions for unknown commands.

use crate::shell::catalog::commands;
use rayos_base::closest::closest_match;

/// Command names of other systems, and their equivalents here.
const EQUIVALENTS: [(&str, &str); 40] = [
    ("?", "help"),
    ("cls", "clear"),
    ("copy", "cp"),
    ("curl", "net fetch"),
    ("del", "rm"),
    ("dig", "net dns"),
    ("dir", "ls"),
    ("dmesg", "log"),
    ("fetch", "net fetch"),
    ("free", "mem"),
    ("halt", "poweroff"),
    ("ifconfig", "net interfaces"),
    ("ip", "net interfaces"),
    ("iptables", "firewall"),
    ("less", "cat"),
    ("lsblk", "disk list"),
    ("lscpu", "cpu"),
    ("lspci", "device list"),
    ("man", "help"),
    ("more", "cat"),
    ("move", "mv"),
    ("nano", "edit"),
    ("netstat", "net sockets"),
    ("nft", "firewall"),
    ("nslookup", "net dns"),
    ("pfctl", "firewall"),
    ("ping", "net ping"),
    ("quit", "poweroff"),
    ("ren", "mv"),
    ("route", "net routes"),
    ("sha256sum", "sum"),
    ("shutdown", "poweroff"),
    ("ss", "net sockets"),
    ("time", "date"),
    ("top", "threads"),
    ("touch", "put"),
    ("ufw", "firewall"),
    ("uname", "version"),
    ("vi", "edit"),
    ("wget", "net fetch"),
];

/// The command that an unknown word most likely means.
pub(crate) fn closest_command(word: &str) -> Option<&'static str> {
    let equivalent = EQUIVALENTS.iter().find(|(name, _)| *name == word);
    let closest = || closest_match(word, commands().map(|command| command.name));
    equivalent.map(|(_, ours)| *ours).or_else(closest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_of_other_systems_suggest_their_equivalents() {
        for (name, ours) in EQUIVALENTS {
            assert!(crate::shell::catalog::find(name).is_none(), "{name}");
            let words: std::vec::Vec<_> = ours.split(' ').collect();
            let command = crate::shell::catalog::find(words[0]).expect(ours);
            let has_action =
                words.len() == 1 || command.actions.iter().any(|action| action.name == words[1]);
            assert!(has_action, "{ours}");
        }
        assert_eq!(closest_command("dmesg"), Some("log"));
        assert_eq!(closest_command("staus"), Some("status"));
    }
}
