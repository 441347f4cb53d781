//! `update`: signs the kernel as an update for installed nodes.

use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result, anyhow, ensure};
use ed25519_dalek::SigningKey;
use rayos_boot::UpdatePackage;

use super::secure_boot::create_secret;
use super::stripped_kernel;
use crate::doctor::{self, Purpose};
use crate::kernel::{self, BuildProfile};
use crate::kernel_digests;
use crate::outcome::Outcome;
use crate::workspace;

const NAME_BYTES: usize = UpdatePackage::NAME_BYTES;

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
    doctor::ensure_installed(&[Purpose::Build])?;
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
        create_secret(file, &secret)?;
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

pub fn sign_package(kernel: &[u8], name: &str, secret: &[u8; 32]) -> Result<Vec<u8>> {
    ensure!(
        (1..=NAME_BYTES).contains(&name.len()) && name.bytes().all(|it| it.is_ascii_graphic()),
        "the name must have 1 to {NAME_BYTES} ASCII characters without spaces"
    );
    let code = kernel_digests::from_elf(kernel)?.code.digest;
    let header = UpdatePackage::sign(kernel, code, name, secret).to_bytes();
    Ok([&header, kernel].concat())
}
