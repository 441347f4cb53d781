//! The options for the standard streams of a container's first process.

use crate::workloads::containers::ContainerSettings;
use rayos_base::options::OptionSpec;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StdioSettings {
    pub has_terminal: bool,
    pub is_interactive: bool,
    pub is_stdin_once: bool,
}

pub(super) const STDIO: &[OptionSpec<ContainerSettings>] = choices! { it, word;
    "--tty" "give it a terminal",
        "" => it.stdio.has_terminal = true;
    "--interactive" "keep its standard input open for docker attach",
        "" => it.stdio.is_interactive = true;
    "--stdin-once" "close that input when the first client ends its own",
        "" => it.stdio.is_stdin_once = true;
};

impl StdioSettings {
    pub(crate) fn flags(self) -> impl Iterator<Item = &'static str> {
        let flags = [
            ("--tty", self.has_terminal),
            ("--interactive", self.is_interactive),
            ("--stdin-once", self.is_stdin_once),
        ];
        flags
            .into_iter()
            .filter_map(|(flag, is_set)| is_set.then_some(flag))
    }
}
