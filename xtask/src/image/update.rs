//! `update`: signs the kernel as an update for installed nodes.
//!
//! The kernel's code for reading the signed file is in `update/mod.rs`.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result, anyhow, ensure};
use ed25519_dalek::{Signer, SigningKey};
use sha2::{Digest, Sha256};

use crate::kernel::{self, BuildProfile};
use crate::kernel_digests;
use crate::outcome::Outcome;
use crate::workspace::{self, TempDir};

const NAME_BYTES: usize = 32;

/// Sign the kernel as an update for installed nodes
#[derive(clap::Args, Debug)]
pub struct Options {
    /// What nodes call the update, such as 1.4.2
    name: String,

    /// The secret key; it is created if the file does not exist
    #[arg(long, value_name = "FILE")]
    key: PathBuf,
}

pub fn command(options: &Options) -> Result<ExitCode> {
    let key = secret(&options.key)?;
    let package = sign_package(
        &stripped_kernel(&kernel::ensure_built(BuildProfile::Release)?)?,
        &options.name,
        &key,
    )?;
    let file = workspace::target_dir().join("rayos.update");
    fs::write(&file, package).with_context(|| format!("cannot write {}", file.display()))?;
    println!(
        "{}\nnodes accept it with the setting {}",
        file.display(),
        key_setting(&key)
    );
    Ok(Outcome::Success.into())
}

fn secret(file: &Path) -> Result<[u8; 32]> {
    if !file.exists() {
        let mut secret = [0; 32];
        File::open("/dev/urandom")?.read_exact(&mut secret)?;
        let created = File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(file);
        created
            .and_then(|mut it| it.write_all(&secret))
            .with_context(|| format!("cannot create {}", file.display()))?;
        eprintln!("created the key {}; keep it secret", file.display());
    }
    let bytes = fs::read(file).with_context(|| format!("cannot read {}", file.display()))?;
    bytes
        .try_into()
        .map_err(|_| anyhow!("{} is not a 32-byte key", file.display()))
}

pub fn key_setting(secret: &[u8; 32]) -> String {
    let public = SigningKey::from_bytes(secret).verifying_key().to_bytes();
    public.iter().fold("update-key=".to_string(), |text, byte| {
        format!("{text}{byte:02x}")
    })
}

/// Returns the kernel executable without its symbols and debug information.
pub fn stripped_kernel(kernel: &Path) -> Result<Vec<u8>> {
    let scratch = TempDir::new()?;
    let file = scratch.path().join("kernel");
    super::strip(&super::builder::ensure_built()?, kernel, &file)?;
    Ok(fs::read(file)?)
}

pub fn sign_package(kernel: &[u8], name: &str, secret: &[u8; 32]) -> Result<Vec<u8>> {
    ensure!(
        (1..=NAME_BYTES).contains(&name.len()) && name.bytes().all(|it| it.is_ascii_graphic()),
        "the name must have 1 to {NAME_BYTES} ASCII characters without spaces"
    );
    let signed = [
        b"RAYOS PACKAGE 1\0",
        &(kernel.len() as u64).to_le_bytes()[..],
        &Sha256::digest(kernel),
        &kernel_digests::from_elf(kernel)?.code.digest,
        format!("{name:\0<NAME_BYTES$}").as_bytes(),
    ]
    .concat();
    let signature = SigningKey::from_bytes(secret).sign(&signed).to_bytes();
    Ok([&signed, &signature[..], kernel].concat())
}
