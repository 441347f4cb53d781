//! Docker's spellings of options and durations.

use crate::workloads::containers::ContainerOptions;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::failure::{Failure, excerpt};
use rayos_base::time::Duration;
use rayos_oci::{ExecSpec, WindowSize};

/// Docker's detach options. They have no effect, because containers always run in the background.
pub(super) const DETACH: [&str; 2] = ["-d", "--detach"];

/// Separates the image name from the options. If the options come first, the arguments after the image name are passed
/// to the program.
pub(crate) fn split_image<'a>(arguments: &[&'a str]) -> Option<(&'a str, Vec<&'a str>)> {
    let mut at = 0;
    while arguments.get(at)?.starts_with('-') {
        let is_flag = DETACH.contains(&arguments[at]) || ContainerOptions::is_flag(arguments[at]);
        let is_whole = arguments[at].contains('=') || is_flag;
        at += if is_whole { 1 } else { 2 };
    }

    let rest = &arguments[at + 1..];
    let mut words = arguments[..at].to_vec();
    if at > 0 && rest.first() != Some(&"--") {
        words.push("--");
    }
    words.extend_from_slice(rest);
    Some((arguments[at], words))
}

/// Parses the arguments of `containers exec` into the container's name and the command. Options must precede the name,
/// because everything after it belongs to the command.
pub(crate) fn parse_exec<'a>(arguments: &[&'a str]) -> Result<(&'a str, ExecSpec), Failure> {
    let mut words = arguments.iter().copied().peekable();
    let mut spec = ExecSpec::default();
    while let Some(option) = words.next_if(|it| it.starts_with('-')) {
        match option {
            "-i" | "--interactive" => spec.io.has_input = true,
            "-t" | "--tty" | "-it" | "-ti" => {
                spec.io.has_input = true;
                spec.io.terminal = Some(WindowSize::default());
            }
            "-e" | "--env" => {
                let variable = words.next().filter(|it| it.contains('='));
                spec.environment
                    .push(variable.ok_or("-e takes NAME=VALUE")?.into());
            }
            "-w" | "--workdir" => spec.working_directory = words.next().map(String::from),
            "-u" | "--user" => spec.user = words.next().map(String::from),
            _ => {
                return Err(Failure::malformed(format_args!(
                    "unknown option \"{}\"; expected -i, -t, -u USER, -e NAME=VALUE or -w PATH",
                    excerpt(option)
                )));
            }
        }
    }

    let name = words
        .next()
        .ok_or_else(|| Failure::malformed(format_args!("missing NAME")))?;
    words.next_if_eq(&"--");
    spec.arguments = words.map(String::from).collect();
    Ok((name, spec))
}

/// Converts the name of a Docker option to its RayOS equivalent.
pub(super) fn native_name(option: &str) -> &str {
    match option {
        "-p" | "--publish" => "--port",
        "-e" => "--env",
        "-v" => "--volume",
        "-u" => "--user",
        "-w" => "--workdir",
        "-m" => "--memory",
        "--cpus" => "--cpu",
        other => other,
    }
}

/// Returns a predicate for `str::split` that ignores separators in single or double quotes.
pub(crate) fn unquoted(is_separator: fn(char) -> bool) -> impl FnMut(char) -> bool {
    let mut quote = None;
    move |character| {
        let is_quote = toggle_quote(&mut quote, character);
        !is_quote && quote.is_none() && is_separator(character)
    }
}

/// Returns whether the character opens or closes a quotation.
fn toggle_quote(quote: &mut Option<char>, character: char) -> bool {
    match *quote {
        None if matches!(character, '"' | '\'') => *quote = Some(character),
        Some(open) if open == character => *quote = None,
        _ => return false,
    }
    true
}

/// Formats `NAME=VALUE` for `--env`. A value that begins with a double quote is quoted again, because `--env` removes
/// one level of quotes.
pub(super) fn quote_variable(name: &str, value: &str) -> String {
    if value.trim_start().starts_with('"') {
        format!("{name}={}", serde_json::Value::from(value))
    } else {
        format!("{name}={value}")
    }
}

/// Parses a duration such as `10s` or `1m30s`.
pub(crate) fn parse_go_duration(text: &str) -> Option<Duration> {
    let nanos = rayos_compose::parse_duration(text).ok()?.as_nanos();
    u64::try_from(nanos).ok().map(Duration::from_nanos)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workloads::containers::ContainerSettings;

    #[test]
    fn a_quoted_word_is_split_into_itself() {
        for word in ["", "it's", "a\\n", "||", "\"a b\""] {
            assert_eq!(
                rayos_compose::split_words(&rayos_compose::quote_word(word)).unwrap(),
                [word]
            );
        }
    }

    #[test]
    fn docker_options_equal_their_native_spelling() {
        let parse = |line: &str| {
            let (image, arguments) = split_image(&line.split(' ').collect::<Vec<_>>())?;
            Some(ContainerSettings::parse(image, &arguments).expect("it is valid"))
        };
        assert_eq!(
            parse(
                "-d --name=x -e A=-d --env=B=2 -m 32m --cpus 0.29 --restart=unless-stopped a:1 -d --b=c"
            ),
            parse(
                "a:1 --name x --env A=-d --env B=2 --memory 32M --cpu 29% --restart always -- -d --b=c"
            )
        );
        assert_eq!(parse("-d --name x"), None);
        assert_eq!(parse_go_duration("1m30s"), Some(Duration::from_secs(90)));
        assert_eq!(["", "1m30", "s", "1é"].map(parse_go_duration), [None; 4]);
    }
}
