//! Parses Docker-style arguments of `containers run` and `containers exec`.

use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::failure::{Failure, excerpt};
use rayos_init_protocol::{ExecSpec, WindowSize};
use rayos_service_spec::options::is_flag;

/// Splits the arguments of `containers run` into the image name and the other words. The result always has the options
/// first, and then `--` and the program's arguments.
///
/// In Docker's order, the options precede the image, and all words after the image are for the program. For example,
/// `--name x web -v` gives `web` and `--name x -- -v`. If the image comes first, the other words are returned
/// unchanged.
pub(crate) fn split_image<'a>(arguments: &[&'a str]) -> Option<(&'a str, Vec<&'a str>)> {
    let mut at = 0;
    while arguments.get(at)?.starts_with('-') {
        let is_whole = arguments[at].contains('=') || is_flag(arguments[at]);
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
    }
}
