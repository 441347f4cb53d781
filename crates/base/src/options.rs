//! Parses command options such as `--weight 2` and `mem=64M`.

use crate::failure::{Failure, excerpt};

/// An option: its name, a description of its value, and a setter.
pub struct OptionSpec<T> {
    /// The option's name. It ends with `=` if the value follows in the same word.
    pub name: &'static str,
    /// A description of the expected value. It is empty for a flag, which has no value.
    pub expected: &'static str,
    pub set: fn(&mut T, &str) -> Option<()>,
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
            let names: alloc::vec::Vec<_> = choices.map(|choice| choice.name).collect();
            return Err(Failure::malformed(format_args!(
                "unexpected \"{}\"; options are {}",
                excerpt(word),
                names.join(", ")
            )));
        };
        let value = match choice.expected {
            "" => Some(&""),
            _ if name.ends_with('=') => (!attached.is_empty()).then_some(&attached),
            _ => arguments.next(),
        };
        let value =
            value.ok_or_else(|| Failure::malformed(format_args!("{name} needs a value")))?;
        (choice.set)(settings, value).ok_or_else(|| {
            let name = name.trim_end_matches(['>', '=']);
            let (value, expected) = (excerpt(value), choice.expected);
            Failure::malformed(format_args!(
                "invalid {name} \"{value}\"; expected {expected}"
            ))
        })?;
    }
    Ok(())
}

/// Offers option names for completion, unless a value is expected next.
pub fn complete_options<T>(
    arguments: &[&str],
    choices: &[&[OptionSpec<T>]],
    offer: &mut dyn FnMut(&'static str),
) {
    let choices = choices.iter().copied().flatten();
    let is_name = |word: &&str| {
        choices
            .clone()
            .any(|it| it.name == *word && !it.expected.is_empty())
    };
    if !arguments.last().is_some_and(is_name) {
        choices.for_each(|choice| offer(choice.name));
    }
}

/// Like [`complete_options`], but omits the options that were already given.
pub fn complete_unused_options<T>(
    arguments: &[&str],
    choices: &[&[OptionSpec<T>]],
    offer: &mut dyn FnMut(&'static str),
) {
    complete_options(arguments, choices, &mut |name| {
        if !arguments.iter().any(|word| split_option(word).0 == name) {
            offer(name);
        }
    });
}

/// Splits `mem=64M` into `mem=` and `64M`. A word without `=` is only a name.
pub fn split_option(word: &str) -> (&str, &str) {
    word.split_at(word.find('=').map_or(word.len(), |at| at + 1))
}

/// Defines command options. Each has a name, a description of the expected value, and a setter. A setter can use `?` to
/// reject the value.
#[macro_export]
macro_rules! choices {
    ($settings:ident, $word:ident; $( $name:literal $expected:expr => $set:expr; )+) => {
        &[$( $crate::options::OptionSpec {
            name: $name,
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
