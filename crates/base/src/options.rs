//! Parses command options such as `--weight 2`.

use crate::failure::{Failure, shown};

/// An option: its name, a description of its value, and a setter.
pub struct Choice<T> {
    pub name: &'static str,
    /// Empty for a flag, which has no value.
    pub expected: &'static str,
    pub set: fn(&mut T, &str) -> Option<()>,
}

/// Parses options and their values into `settings`.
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

/// Offers option names for completion, unless a value is expected next.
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

/// Defines options, each by name, expected value and setter; `?` in the setter rejects the value.
#[macro_export]
macro_rules! choices {
    ($settings:ident, $word:ident; $( $name:literal $expected:expr => $set:expr; )+) => {
        &[$( $crate::options::Choice {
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
