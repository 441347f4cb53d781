//! `attest`: boots a machine with a TPM and verifies that it runs what was built.

pub mod authenticode;
pub mod bank;
pub mod event_log;
pub mod evidence;
pub mod golden;
pub mod judgement;
pub mod quote;
pub mod tools;

use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use serde_json::json;
use xtask::deadline::Deadline;
use xtask::kernel::{self, BuildProfile};
use xtask::outcome::{Outcome, UserError};
use xtask::qemu::{Boot, BootSource, Machine, Platform, QemuConfig, TpmInterface};
use xtask::qemu_options;
use xtask::session::{SerialLine, Session, SessionError};
use xtask::table::Table;
use xtask::workspace;

use self::bank::parse_hex;
use self::evidence::{Evidence, EvidenceFiles};
use self::golden::{BootInputs, GoldenValues};
use self::judgement::{Appraisal, Verdict};

const NONCE_BYTES: usize = 32;
/// The maximum size of a nonce. The TPM accepts the size of its largest name, less the algorithm ID.
const NONCE_BYTES_MAX: usize = 64;

/// Boot with a TPM and verify that the machine runs what was built
#[derive(clap::Parser, Clone, Debug)]
#[command(name = "cargo xtask attest", bin_name = "cargo xtask attest")]
pub struct Options {
    /// How to load the kernel
    #[arg(long, value_enum, default_value = "pvh")]
    pub boot: Boot,

    /// Interface of the TPM
    #[arg(long, value_enum, value_name = "INTERFACE", default_value = "tis")]
    pub tpm: TpmInterface,

    /// Machine type
    #[arg(long, value_enum, default_value = "q35")]
    pub machine: Platform,

    /// Expected kernel settings, as in 'keymap=de log=debug'
    #[arg(long, value_name = "SETTINGS", default_value = "")]
    pub cmdline: String,

    /// Expected RAM disk (pvh)
    #[arg(long, value_name = "FILE")]
    pub initrd: Option<PathBuf>,

    /// Nonce of the quote in hexadecimal digits; random by default
    #[arg(long, value_name = "HEX")]
    pub nonce: Option<String>,

    /// Directory for the evidence; target/xtask/attest by default
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,

    /// Directory with the TPM's state, instead of the default one below target/
    #[arg(long, value_name = "DIR")]
    pub tpm_state: Option<PathBuf>,

    /// Boot this kernel instead of the expected one
    #[arg(long, value_name = "FILE")]
    pub kernel: Option<PathBuf>,

    /// Boot with these settings instead of the expected ones
    #[arg(long, value_name = "SETTINGS")]
    pub boot_cmdline: Option<String>,

    /// Boot with this RAM disk instead of the expected one
    #[arg(long, value_name = "FILE")]
    pub boot_initrd: Option<PathBuf>,

    /// Time limit in seconds for the boot and the quote; building does not count
    #[arg(long, value_name = "S", default_value_t = 240, value_parser = clap::value_parser!(u64).range(1..))]
    pub timeout: u64,

    /// Print one JSON document
    #[arg(long)]
    pub json: bool,
}

/// The evidence, its files and the verification result.
#[derive(Debug)]
pub struct Attestation {
    pub evidence: Evidence,
    pub files: EvidenceFiles,
    pub judgement: Appraisal,
}

pub fn command(options: &Options) -> anyhow::Result<ExitCode> {
    let attestation = match attest(options) {
        Ok(attestation) => attestation,
        Err(error) => {
            let Some(failure) = error.downcast_ref::<SessionError>() else {
                return Err(error);
            };
            eprintln!("error: {error:#}");
            return Ok(failure.outcome().into());
        }
    };
    let holds = attestation.judgement.is_ok();
    if options.json {
        println!("{}", to_json(options, &attestation));
    } else {
        print_text(&attestation);
    }
    Ok(if holds {
        Outcome::Success
    } else {
        Outcome::Failure
    }
    .into())
}

/// Boots a machine, fetches the evidence and verifies it.
pub fn attest(options: &Options) -> anyhow::Result<Attestation> {
    attest_with(options, |config| config)
}

/// Like `attest`, but `change` adjusts the machine first.
pub fn attest_with(
    options: &Options,
    change: impl FnOnce(QemuConfig) -> QemuConfig,
) -> anyhow::Result<Attestation> {
    let nonce = nonce(options)?;
    let settings = options.boot_cmdline.as_ref().unwrap_or(&options.cmdline);
    let initrd = options.boot_initrd.as_ref().or(options.initrd.as_ref());
    let machine = config(options, settings, initrd.map(PathBuf::as_path));
    let machine = qemu_options::with_tpm(machine, options.tpm, options.tpm_state.as_deref())?;
    // Fail before building anything.
    if let Some(problem) = machine.validation_error() {
        bail!(UserError(problem));
    }
    let machine = change(machine);

    let built = kernel::ensure_built(BuildProfile::Release)?;
    let golden = GoldenValues::from_inputs(&BootInputs {
        boot: options.boot,
        kernel: built.clone(),
        settings: config(options, &options.cmdline, None).command_line,
        initrd: options.initrd.clone(),
    })?;
    let out = match &options.out {
        Some(out) => out.clone(),
        None => workspace::cache_root().join("attest"),
    };

    let kernel = options.kernel.as_ref().unwrap_or(&built);
    let deadline = || Deadline::after(Duration::from_secs(options.timeout));
    let mut session = boot(&machine, kernel, deadline())?;
    let evidence = Evidence::fetch(&mut session, &nonce, deadline())?;
    drop(session);

    let files = evidence.write(&out)?;
    golden::write(&golden, &out)?;
    let judgement = Appraisal::from_evidence(&evidence, &files, &golden)?;
    Ok(Attestation {
        evidence,
        files,
        judgement,
    })
}

fn config(options: &Options, settings: &str, initrd: Option<&Path>) -> QemuConfig {
    let mut config = QemuConfig::new(options.boot).platform(options.machine);
    if !settings.is_empty() {
        config = config.setting(settings);
    }
    if let Some(initrd) = initrd {
        config = config.initrd(initrd);
    }
    config.setting("shell=framed-json")
}

fn boot(config: &QemuConfig, kernel: &Path, deadline: Deadline) -> anyhow::Result<Session> {
    if !kernel.is_file() {
        bail!(UserError(format!("{} does not exist", kernel.display())));
    }
    let payload = BootSource::prepare(config, kernel)?;
    let machine = Machine::start(config, &payload, deadline)?;
    let mut session = Session::from_line(SerialLine::from_machine(machine)?);
    session.wait_until_ready(deadline.remaining().unwrap_or_default())?;
    Ok(session)
}

fn nonce(options: &Options) -> anyhow::Result<Vec<u8>> {
    let Some(text) = &options.nonce else {
        let mut nonce = vec![0; NONCE_BYTES];
        let mut source = std::fs::File::open("/dev/urandom").context("no random numbers")?;
        source.read_exact(&mut nonce).context("no random numbers")?;
        return Ok(nonce);
    };
    let nonce = parse_hex(text).filter(|nonce| (1..=NONCE_BYTES_MAX).contains(&nonce.len()));
    nonce.ok_or_else(|| {
        anyhow!(UserError(format!(
            "the nonce must be 1 to {NONCE_BYTES_MAX} bytes in hexadecimal digits"
        )))
    })
}

fn to_json(options: &Options, attestation: &Attestation) -> serde_json::Value {
    let mut document = attestation.judgement.to_json();
    document["boot"] = json!(format!("{:?}", options.boot).to_lowercase());
    document["tpm"] = json!(options.tpm.name());
    document["nonce"] = json!(bank::hex(&attestation.evidence.nonce));
    document["directory"] = json!(attestation.files.0.display().to_string());
    document
}

fn print_text(attestation: &Attestation) {
    let judgement = &attestation.judgement;
    let mut table = Table::new(["check", "pcr", "verdict"]);
    for check in &judgement.checks {
        let verdict = check.problem.clone().unwrap_or_else(|| "holds".to_string());
        table.add_row([check.name.to_string(), String::new(), verdict]);
    }
    for item in &judgement.items {
        table.add_row([
            item.name.clone(),
            item.pcr.to_string(),
            item.verdict.to_string(),
        ]);
    }
    print!("{table}");
    println!("evidence: {}", attestation.files.0.display());
    let count = judgement
        .items
        .iter()
        .filter(|item| item.verdict != Verdict::AsBuilt)
        .count();
    match (judgement.is_ok(), count) {
        (true, _) => println!("the machine runs what was built"),
        (false, 0) => println!("the evidence is not valid"),
        (false, count) => println!("the machine does not run what was built: {count} differ"),
    }
}
