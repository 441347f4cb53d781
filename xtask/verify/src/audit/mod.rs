//! `audit`: verifies an exported audit trail.

mod export;
#[cfg(test)]
mod tests;

use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context;
use rayos_audit::verify;
use rayos_base::digest::{Digest, Hex};

use self::export::Export;
use xtask::outcome::{Outcome, UserError};

/// Verify an exported audit trail
///
/// FILE is the output of `audit export`, as text or as JSON. Consecutive pages count as one export.
/// The exit status is 0 if the chain is intact, 1 if it is not, and 2 if FILE is not an export.
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Exported trail; - is the standard input
    file: PathBuf,

    /// Hash that must be part of the chain, such as an anchor from PCR 12
    #[arg(long, value_name = "HEX")]
    head: Option<String>,
}

pub fn command(options: &Options) -> anyhow::Result<ExitCode> {
    let head = options.head.as_deref().map(parse_head).transpose()?;
    let text = read(&options.file)?;
    let export = Export::parse(&text)
        .map_err(|error| UserError(format!("{}: {error}", options.file.display())))?;
    match verify_export(&export, head.as_ref()) {
        Ok(summary) => {
            println!("{summary}");
            Ok(Outcome::Success.into())
        }
        Err(finding) => {
            println!("the audit trail is broken: {finding}");
            Ok(Outcome::Failure.into())
        }
    }
}

/// Verifies an export; returns a summary, or the defect found.
pub fn verify_export(export: &Export, head: Option<&Digest>) -> Result<String, String> {
    let count = verify(export).map_err(|finding| finding.to_string())?;
    export.verify_boundaries()?;
    let first = export.base.entries;
    let next = export.head.entries;
    let hash = Hex(&export.head.hash);
    let mut summary =
        format!("the chain is intact: {count} entries, from {first} up to {next}; head {hash}");
    if let Some(head) = head {
        let entries = export
            .entry_count_at(head)
            .ok_or("--head is not part of this chain")?;
        summary += &format!("\n--head belongs to the first {entries} entries");
    }
    if let Some(next) = export.next {
        summary +=
            &format!("\nthe trail continues: get the next page with audit export --from {next}");
    }
    Ok(summary)
}

fn parse_head(digits: &str) -> anyhow::Result<Digest> {
    export::parse_digest(digits)
        .ok_or_else(|| UserError("--head must be 64 hexadecimal digits".to_owned()).into())
}

pub fn read(file: &Path) -> anyhow::Result<String> {
    let mut bytes = Vec::new();
    if file == Path::new("-") {
        io::stdin()
            .read_to_end(&mut bytes)
            .context("cannot read standard input")?;
    } else {
        bytes = fs::read(file)
            .map_err(|error| UserError(format!("cannot read {}: {error}", file.display())))?;
    }
    String::from_utf8(bytes)
        .map_err(|_| UserError(format!("{} is not text", file.display())).into())
}
