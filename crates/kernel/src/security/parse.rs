//! Parses subjects and capabilities, for commands and for resources.

use rayos_base::capability::{Capability, CapabilitySet};
use rayos_base::failure::{Failure, excerpt};
use rayos_base::subject::Subject;

pub(super) type ParseResult<T> = Result<T, Failure>;

pub(super) fn invalid(what: &'static str, word: &str, usage: &'static str) -> Failure {
    Failure::malformed(format_args!(
        "invalid {what} \"{}\"; {usage}",
        excerpt(word)
    ))
}

pub(super) fn parse_subject(word: &str) -> ParseResult<Subject> {
    Subject::parse(word).ok_or_else(|| {
        invalid(
            "subject",
            word,
            "use kernel, tenant-NUMBER, user-NAME, serial, screen, display, console, ssh, api or visitor",
        )
    })
}

/// Parses `all`, `none`, or capability names separated by commas or bars.
pub(super) fn parse_capabilities(word: &str) -> ParseResult<CapabilitySet> {
    match word {
        "all" => return Ok(CapabilitySet::ALL),
        "none" => return Ok(CapabilitySet::NONE),
        _ => {}
    }
    let mut set = CapabilitySet::NONE;
    for name in word.split([',', '|']) {
        let capability = Capability::parse(name).ok_or_else(|| {
            invalid(
                "capability",
                name,
                "use NET, DISK_R, DISK_W, GPU, INPUT, CONSOLE_R, CONSOLE_W, AUDIT or ADMIN",
            )
        })?;
        set = set.with(capability);
    }
    Ok(set)
}
