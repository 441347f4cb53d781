//! `bft`: checks certificates of the notary without a node.

use crate::audit::read;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context;
use clap::Subcommand;
use rayos_pbft::NotaryDocument;

use xtask::outcome::{Outcome, UserError};
use xtask_attest::bank::{hex, parse_hex};
use xtask_attest::evidence::EvidenceFiles;
use xtask_attest::quote::{AttestationKey, Quote};

/// Check certificates of the notary
#[derive(clap::Args, Debug)]
pub struct Options {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand, Debug)]
enum Action {
    /// Verify a certificate
    ///
    /// FILE is the output of `bft append`, as text or as JSON. The exit status is 0 if the members of the ledger have
    /// signed the entry, 1 if they have not, and 2 if FILE has no certificate.
    Verify {
        /// Certificate; - is the standard input
        file: PathBuf,

        /// Name of the ledger that the entry must be in, from `bft status`
        #[arg(long, value_name = "HEX")]
        ledger: Option<String>,

        /// Write the TPM quote in the entry to files for tpm2_checkquote
        #[arg(long, value_name = "DIR")]
        quote: Option<PathBuf>,
    },
}

pub fn command(options: &Options) -> anyhow::Result<ExitCode> {
    let Action::Verify {
        file,
        ledger,
        quote,
    } = &options.action;
    let text = read(file)?;
    let document = NotaryDocument::from_shell_output(&text)
        .map_err(|error| UserError(format!("{}: no certificate: {error}", file.display())))?;
    match verify_certificate(&document, ledger.as_deref()) {
        Ok(summary) => {
            println!("{summary}");
            if let Some(directory) = quote {
                write_quote(&document.certificate.text, directory)?;
            }
            Ok(Outcome::Success.into())
        }
        Err(finding) => {
            println!("the certificate proves nothing: {finding}");
            Ok(Outcome::Failure.into())
        }
    }
}

fn verify_certificate(document: &NotaryDocument, ledger: Option<&str>) -> Result<String, String> {
    document.verify().map_err(|error| error.to_string())?;
    let name = document.ledger_name().to_string();
    if ledger.is_some_and(|ledger| !ledger.eq_ignore_ascii_case(&name)) {
        return Err(format!("it belongs to another ledger: {name}"));
    }
    let certificate = &document.certificate;
    let signers = document.signers().map(|node| node.to_string());
    Ok(format!(
        "entry {} of node {}: {}\nsigned by nodes {} of ledger {name}",
        certificate.entry_index(),
        document.author(),
        String::from_utf8_lossy(&certificate.text),
        signers.collect::<Vec<_>>().join(", "),
    ))
}

/// Extracts a TPM quote from an entry, which ends with the key, the message and the signature.
fn write_quote(text: &[u8], directory: &Path) -> anyhow::Result<()> {
    let text = String::from_utf8_lossy(text);
    let mut parts = text.rsplit(' ').map(parse_hex);
    let mut next = || parts.next().flatten();
    let (Some(signature), Some(message), Some(public)) = (next(), next(), next()) else {
        return Err(UserError("the entry has no quote".to_string()).into());
    };
    let nonce = Quote::parse(&message)?.nonce;
    let nonce = format!("{}\n", hex(nonce));
    let key = AttestationKey::parse(&public)?.pem();
    let files = EvidenceFiles(directory.to_path_buf());
    fs::create_dir_all(directory)
        .and_then(|()| fs::write(files.message_path(), &message))
        .and_then(|()| fs::write(files.signature_path(), signature))
        .and_then(|()| fs::write(files.pem_path(), key))
        .and_then(|()| fs::write(files.nonce_path(), nonce))
        .with_context(|| format!("cannot write to {}", directory.display()))
}
