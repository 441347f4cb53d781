//! Tables of options such as `--weight 2`, and their parser.

use crate::failure::{Failure, excerpt};
use crate::limits::REPORT_ERROR_MAX;

/// An option of a command or a resource, and its setter.
pub struct OptionSpec<T> {
    /// The name that the parser takes and resources store. It ends with `=` if the value follows in the same word.
    pub name: &'static str,
    /// How the option is typed in the shell, such as `--memory SIZE`.
    pub usage: &'static str,
    pub summary: &'static str,
    /// A description of the expected value. It is empty for a flag, which has no value.
    pub expected: &'static str,
    pub set: fn(&mut T, &str) -> Option<()>,
}

impl<T> OptionSpec<T> {
    /// Returns the option without its setter, so that tables of different types can be joined.
    pub const fn erased(&self) -> OptionSpec<()> {
        OptionSpec {
            name: self.name,
            usage: self.usage,
            summary: self.summary,
            expected: self.expected,
            set: |(), _| Some(()),
        }
    }

    /// The name in the shell, such as `--memory`.
    pub const fn long_name(&self) -> &'static str {
        first_word(self.usage)
    }

    /// The placeholder of the value, such as `SIZE` or `tcp|tls`; `None` for a flag.
    pub fn value_name(&self) -> Option<&'static str> {
        Some(self.usage.split_once(' ')?.1)
    }
}

pub const fn first_word(text: &str) -> &str {
    let mut end = 0;
    while end < text.len() && text.as_bytes()[end] != b' ' {
        end += 1;
    }
    text.split_at(end).0
}

/// Parses options and their values into `settings`.
pub fn parse_options<T>(
    arguments: &[&str],
    choices: &[&[OptionSpec<T>]],
    settings: &mut T,
) -> Result<(), Failure> {
    let mut arguments = arguments.iter();
    let choices = choices.iter().copied().flatten();
    while let Some(word) = arguments.next() {
        let (name, attached) = split_option(word);
        let Some(choice) = choices.clone().find(|choice| choice.name == name) else {
            let names: alloc::vec::Vec<_> = choices.map(OptionSpec::long_name).collect();
            let mut list = names.join(", ");
            // A longer list would be cut off.
            if list.len() > REPORT_ERROR_MAX * 3 / 4 {
                list = "in the command's help".into();
            }
            return Err(Failure::malformed(format_args!(
                "unexpected \"{}\"; options are {list}",
                excerpt(word),
            )));
        };

        let value = match choice.expected {
            "" => Some(&""),
            _ if name.ends_with('=') => (!attached.is_empty()).then_some(&attached),
            _ => arguments.next(),
        };
        let name = choice.long_name();
        let value =
            value.ok_or_else(|| Failure::malformed(format_args!("{name} needs a value")))?;

        (choice.set)(settings, value).ok_or_else(|| {
            let value = excerpt(value);
            let expected = choice.expected;
            Failure::malformed(format_args!(
                "invalid {name} \"{value}\"; expected {expected}"
            ))
        })?;
    }

    Ok(())
}

/// Splits `mem=64M` into `mem=` and `64M`. A word without `=` is only a name.
pub fn split_option(word: &str) -> (&str, &str) {
    word.split_at(word.find('=').map_or(word.len(), |at| at + 1))
}

/// Defines options, each by usage, summary, a description of the expected value, and a setter.
///
/// A setter can use `?` to reject the value. `as "mem="` gives the name for the parser, if it is not that of the usage.
#[macro_export]
macro_rules! choices {
    ($settings:ident, $word:ident; $( $usage:literal $(as $name:literal)? $summary:literal, $expected:expr => $set:expr; )+) => {
        &[$( $crate::options::OptionSpec {
            name: [$($name,)? $crate::options::first_word($usage)][0],
            usage: $usage,
            summary: $summary,
            expected: $expected,
            set: |$settings, $word| {
                // Flags ignore the value.
                let _ = $word;
                $set;
                Some(())
            },
        }, )+]
    };
}
