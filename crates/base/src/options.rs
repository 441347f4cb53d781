//! Reads options as people type them: `--weight 2`.

use crate::failure::{Failure, shown};

/// An option: its name, what it expects, and what takes its value.
pub struct Choice<T> {
    pub name: &'static str,
    /// Empty for a flag, which has no value.
    pub expected: &'static str,
    pub set: fn(&mut T, &str) -> Option<()>,
}

/// Fills `settings` from pairs of words.
pub fn read<T>(
    arguments: &[&str],
    choices: &[&[Choice<T>]],
    settings: &mut T,
) -> Result<(), Failure> {
    let mut arguments = arguments.iter();
    while let Some(name) = arguments.next() {
        let Some(choice) = choices
            .iter()
            .copied()
            .flatten()
            .find(|choice| choice.name == *name)
        else {
            let names: alloc::vec::Vec<_> = choices
                .iter()
                .copied()
                .flatten()
                .map(|choice| choice.name)
                .collect();
            return Err(Failure::malformed(format_args!(
                "unexpected \"{}\"; options are {}",
                shown(name),
                names.join(", ")
            )));
        };
        let value = match choice.expected {
            "" => Some(&""),
            _ => arguments.next(),
        };
        let value =
            value.ok_or_else(|| Failure::malformed(format_args!("{name} needs a value")))?;
        (choice.set)(settings, value).ok_or_else(|| {
            let (value, expected) = (shown(value), choice.expected);
            Failure::malformed(format_args!(
                "invalid {name} \"{value}\"; expected {expected}"
            ))
        })?;
    }
    Ok(())
}

/// Offers the names of options where one may stand.
pub fn complete_options<T>(
    arguments: &[&str],
    choices: &[&[Choice<T>]],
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

/// A list of options: the name, what it expects, and what it does; `?` refuses the value.
#[macro_export]
macro_rules! choices {
    ($settings:ident, $word:ident; $( $name:literal $expected:expr => $set:expr; )+) => {
        &[$( $crate::options::Choice {
            name: $name,
            expected: $expected,
            set: |$settings, $word| {
                // Flags do not look at it.
                let _ = $word;
                $set;
                Some(())
            },
        }, )+]
    };
}
