//! Runs tpm2-tools, an independent check of the quote and the event log.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, bail};
use xtask::deadline::Deadline;
use xtask::outcome::UserError;
use xtask::process::{self, CommandOutput};

use super::bank::{Bank, hex, parse_hex};
use super::evidence::EvidenceFiles;

pub const CHECK_QUOTE_TOOL: &str = "tpm2_checkquote";
pub const EVENT_LOG_TOOL: &str = "tpm2_eventlog";
const TIMEOUT: Duration = Duration::from_secs(60);

/// The PCRs that a log extends, by bank and index.
pub type ReplayedPcrs = BTreeMap<Bank, BTreeMap<usize, Vec<u8>>>;

fn find(program: &str) -> anyhow::Result<PathBuf> {
    match process::find_program(program) {
        Some(path) => Ok(path),
        None => bail!(UserError(format!(
            "{program} is not installed; `cargo xtask doctor --install --for attest` installs it"
        ))),
    }
}

/// Verifies the quote's signature, nonce and PCRs.
pub fn check_quote(files: &EvidenceFiles, nonce: &[u8]) -> anyhow::Result<CommandOutput> {
    let mut command = Command::new(find(CHECK_QUOTE_TOOL)?);
    command
        .arg("--public")
        .arg(files.pem_path())
        .arg("--message")
        .arg(files.message_path())
        .arg("--signature")
        .arg(files.signature_path())
        .arg("--pcr")
        .arg(files.pcrs_path())
        .args(["--hash-algorithm", "sha256", "--qualification", &hex(nonce)]);
    process::output(&mut command, Deadline::after(TIMEOUT))
}

/// Computes the PCRs of every bank from the log.
pub fn replay(files: &EvidenceFiles) -> anyhow::Result<ReplayedPcrs> {
    let mut command = Command::new(find(EVENT_LOG_TOOL)?);
    command.arg(files.log_path());
    let output = process::output(&mut command, Deadline::after(TIMEOUT))?;
    if !output.success {
        bail!(
            "{EVENT_LOG_TOOL} cannot read the log: {}",
            output.stderr.trim()
        );
    }
    parse_registers(&output.stdout).with_context(|| format!("what {EVENT_LOG_TOOL} says"))
}

/// Parses the final `pcrs:` section.
fn parse_registers(text: &str) -> anyhow::Result<ReplayedPcrs> {
    let mut lines = text.lines().skip_while(|line| *line != "pcrs:").skip(1);
    let mut computed = ReplayedPcrs::new();
    let mut bank = None;
    for line in lines.by_ref().take_while(|line| line.starts_with(' ')) {
        let (key, value) = line
            .split_once(':')
            .with_context(|| format!("no key: {line}"))?;
        let key = key.trim();
        let value = value.trim();
        if value.is_empty() {
            bank = Bank::parse(key);
            continue;
        }
        // Skip unknown banks.
        let Some(bank) = bank else { continue };
        let value = value.strip_prefix("0x").and_then(parse_hex);
        let value = value.with_context(|| format!("no register: {line}"))?;
        computed
            .entry(bank)
            .or_default()
            .insert(key.parse()?, value);
    }
    if computed.is_empty() {
        bail!("it computes no registers");
    }
    Ok(computed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn computed_registers_are_read_bank_by_bank() {
        let text = "---\nversion: 1\nevents:\n- EventNum: 0\npcrs:\n  sha1:\n    0  : 0x01ff\n    8  : 0x02\n  sm3:\n    0  : 0x05\n  sha256:\n    10 : 0x03\n";
        let computed = parse_registers(text).unwrap();
        assert_eq!(computed[&Bank::Sha1][&0], [1, 0xff]);
        assert_eq!(computed[&Bank::Sha1][&8], [2]);
        assert_eq!(computed[&Bank::Sha256][&10], [3]);
        assert_eq!(computed.len(), 2);
        assert!(parse_registers("version: 1\n").is_err());
    }
}
