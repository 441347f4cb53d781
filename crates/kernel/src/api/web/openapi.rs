//! The OpenAPI description of the API, generated from the table of commands.
//!
//! The document has hundreds of kilobytes, so it is generated while it is sent, one operation at a time.

use super::line::ARGUMENT_PARAMETER;
use super::route::COMMANDS_PATH;
use crate::subsystem::{
    Action, ActionHandler, Argument, ArgumentKind, Command, FullCommandName, UsageLine,
};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::iter::once;
use rayos_base::json::JsonString;
use rayos_base::limits::TENANTS_MAX;

/// The document without the commands. Its last member is `paths`, which they extend.
const BASE: &str = include_str!("openapi.json");

const NEED_A_CONSOLE: &[&str] = &["watch", "edit", "run", "tour", "vm console"];
/// These write to the standard output of an SSH client.
const NEED_SSH: &[&str] = &[
    "storage files get",
    "storage files export",
    "backup files get",
    "backup files export",
];
/// These commands implement `/images/`, `/secrets/`, `/projects/` and `/v2/`.
const HAVE_OWN_PATH: &[&str] = &[
    "containers receive",
    "containers secrets receive",
    "containers serve",
    "project get",
    "project put",
];

const RESPONSES: &str = concat!(
    r##"{"200":{"$ref":"#/components/responses/Succeeded"},"##,
    r##""400":{"$ref":"#/components/responses/Malformed"},"##,
    r##""401":{"$ref":"#/components/responses/Unauthorized"},"##,
    r##""403":{"$ref":"#/components/responses/Forbidden"},"##,
    r##""409":{"$ref":"#/components/responses/Failed"},"##,
    r##""default":{"$ref":"#/components/responses/Error"}}"##,
);

pub(super) fn document(commands: Vec<&'static Command>) -> impl Iterator<Item = u8> {
    let paths = commands.clone().into_iter().flat_map(|command| {
        described_actions(command).map(move |action| format!(",\n{}", path_item(command, action)))
    });
    let tags = commands
        .into_iter()
        .filter(|command| described_actions(command).next().is_some())
        .map(|command| {
            let name = command.name;
            let summary = JsonString(command.summary);
            format!(",\n{{\"name\":\"{name}\",\"description\":{summary}}}")
        });
    once(String::from(BASE.trim_end_matches("\n  }\n}\n")))
        .chain(paths)
        .chain(once("},\n\"tags\":[{\"name\":\"general\"}".into()))
        .chain(tags)
        .chain(once("]}\n".into()))
        .flat_map(String::into_bytes)
}

fn described_actions(command: &'static Command) -> impl Iterator<Item = &'static Action> {
    command.actions.iter().filter(move |action| {
        let name = FullCommandName { command, action }.to_string();
        !matches!(action.run, ActionHandler::Session(_))
            && !NEED_A_CONSOLE.contains(&name.as_str())
            && !NEED_SSH.contains(&name.as_str())
            && !HAVE_OWN_PATH.contains(&name.as_str())
    })
}

fn path_item(command: &Command, action: &Action) -> String {
    let name = FullCommandName { command, action }.to_string();
    let mut path = format!("{COMMANDS_PATH}/{}", name.replace(' ', "/"));
    let parameters = parameters(action.arguments, &mut path).join(",");
    let method = if action.access.is_mutating() {
        "post"
    } else {
        "get"
    };
    let summary = JsonString(if command.has_subcommands() {
        action.summary
    } else {
        command.summary
    });
    let usage = format!("`{}`", UsageLine { command, action });
    let id = identifier(&name);
    let tag = command.name;
    let usage = JsonString(&usage);
    format!(
        r#""{path}":{{"{method}":{{"operationId":"{id}","tags":["{tag}"],"summary":{summary},"description":{usage},"parameters":[{parameters}],"responses":{RESPONSES}}}}}"#
    )
}

/// Maps arguments to parameters, and appends the required positional ones to `path`.
fn parameters(arguments: &[Argument], path: &mut String) -> Vec<String> {
    let mut parameters = Vec::new();
    let mut optional = Vec::new();
    for argument in arguments {
        if let ArgumentKind::Options(table) = argument.kind {
            for option in table() {
                // Any option with a value may be repeated.
                let schema = match option.value_name() {
                    Some(_) => r#""type":"array","items":{"type":"string"}"#,
                    None => r#""type":"boolean""#,
                };
                let schema = format!(
                    r#"{{{schema},"description":{}}}"#,
                    JsonString(option.summary)
                );
                parameters.push(parameter(&option.long_name()[2..], "query", false, &schema));
            }
            optional.push(argument);
        } else if let Some(name) = argument.option.strip_prefix("--") {
            parameters.push(parameter(
                name,
                "query",
                argument.is_required,
                &schema(argument.kind),
            ));
        } else if argument.is_required {
            let name = identifier(argument.name);
            *path += &format!("/{{{name}}}");
            parameters.push(parameter(&name, "path", true, &schema(argument.kind)));
        } else {
            optional.push(argument);
        }
    }

    // OpenAPI has no optional path parameters.
    let array = array_schema(&optional);
    parameters.extend(array.map(|it| parameter(ARGUMENT_PARAMETER, "query", false, &it)));
    parameters
}

fn parameter(name: &str, location: &str, is_required: bool, schema: &str) -> String {
    format!(r#"{{"name":"{name}","in":"{location}","required":{is_required},"schema":{schema}}}"#)
}

/// The schema of an array that holds `arguments` in order; `None` if there are none.
fn array_schema(arguments: &[&Argument]) -> Option<String> {
    let limit = if arguments.last()?.is_repeated {
        String::new()
    } else {
        format!(r#","maxItems":{}"#, arguments.len())
    };
    // OpenAPI 3.0, which more generators read than 3.1, has no tuples.
    let items = schema(match arguments {
        [only] => only.kind,
        _ => ArgumentKind::Text,
    });
    Some(format!(r#"{{"type":"array","items":{items}{limit}}}"#))
}

fn schema(kind: ArgumentKind) -> String {
    let integer = |min: u64, max: u64| {
        let max = max.min(i64::MAX as u64);
        format!(r#"{{"type":"integer","format":"int64","minimum":{min},"maximum":{max}}}"#)
    };
    match kind {
        ArgumentKind::Keyword(words) => {
            let words = Vec::from_iter(words.iter().map(|it| JsonString(it).to_string()));
            format!(r#"{{"type":"string","enum":[{}]}}"#, words.join(","))
        }
        ArgumentKind::Number { min, max } => integer(min, max),
        ArgumentKind::Tenant { min } => integer(min as u64, TENANTS_MAX as u64 - 1),
        ArgumentKind::Flag => r#"{"type":"boolean"}"#.into(),
        _ => r#"{"type":"string"}"#.into(),
    }
}

/// Turns `net ping` into `net_ping`, and `ADDRESS[:PORT]` into `address_port`.
fn identifier(name: &str) -> String {
    let words = name.split(|it: char| !it.is_ascii_alphanumeric());
    let words = Vec::from_iter(words.filter(|it| !it.is_empty()));
    words.join("_").to_ascii_lowercase()
}
