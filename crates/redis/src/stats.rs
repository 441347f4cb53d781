//! Statistics on the commands of this node's clients, for `INFO`.
//!
//! They are not replicated.

use crate::commands::{COMMAND_GROUPS, RedisCommand};
use alloc::string::String;
use rayos_base::sorted::SortedMap;

/// Scripts can invent error codes. Further codes count only towards the total.
const ERROR_CODES_MAX: usize = 128;
const ERROR_CODE_BYTES_MAX: usize = 32;

#[derive(Default)]
pub(crate) struct CommandStats {
    pub calls: u64,
    /// The time from request to reply. The commands of a batch have equal shares of it.
    pub time_ns: u64,
    /// Requests that were refused before they ran. They are not among the calls.
    pub rejected: u64,
    pub failed: u64,
}

/// The keys that read commands have looked up.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct KeyLookups {
    pub hits: u64,
    pub misses: u64,
}

/// All that `CONFIG RESETSTAT` resets.
#[derive(Default)]
pub(crate) struct ServerStats {
    /// By the address of the command's row, which is faster to compare than its name.
    commands: SortedMap<usize, CommandStats>,
    pub errors_by_code: SortedMap<String, u64>,
    pub errors: u64,
    pub connections: u64,
    pub lookups: KeyLookups,
    /// The store's counts at the last reset.
    pub expired_before: u64,
    pub evicted_before: u64,
}

impl ServerStats {
    pub(crate) fn of(&mut self, command: &'static RedisCommand) -> &mut CommandStats {
        self.commands.entry(address(command)).or_default()
    }

    pub(crate) fn commands(&self) -> impl Iterator<Item = (&str, &CommandStats)> {
        let all = COMMAND_GROUPS.iter().flat_map(|group| group.commands);
        all.filter_map(|it| Some((it.name, self.commands.get(&address(it))?)))
    }

    pub(crate) fn record_call(
        &mut self,
        command: &'static RedisCommand,
        time_ns: u64,
        has_failed: bool,
    ) {
        let stats = self.of(command);
        stats.calls += 1;
        stats.time_ns = stats.time_ns.saturating_add(time_ns);
        stats.failed += u64::from(has_failed);
    }

    /// Counts an error, given as its text or as an encoded reply.
    pub(crate) fn record_error(&mut self, text: &[u8]) {
        let text = text.trim_prefix(b"-");
        let code = text
            .iter()
            .take_while(|it| it.is_ascii_alphanumeric() || **it == b'_');
        let code: String = code
            .take(ERROR_CODE_BYTES_MAX)
            .map(|it| char::from(*it))
            .collect();
        self.errors += 1;
        if self.errors_by_code.len() < ERROR_CODES_MAX || self.errors_by_code.contains_key(&code) {
            *self.errors_by_code.entry(code).or_default() += 1;
        }
    }
}

fn address(command: &RedisCommand) -> usize {
    core::ptr::from_ref(command).addr()
}
