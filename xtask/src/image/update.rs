//! `update`: signs the kernel, the compiler and the Linux runtime as an update.

use std::env;
use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result, anyhow, ensure};
use ed25519_dalek::SigningKey;
use rayos_boot::{BundleIndex, UpdatePackage};

use super::bundle::{Bundle, BundleOptions};
use super::secure_boot::create_secret;
use super::stripped_kernel;
use crate::doctor;
use crate::kernel::{self, BuildProfile};
use crate::kernel_digests;
use crate::outcome::Outcome;
use crate::workspace;

const NAME_BYTES: usize = UpdatePackage::NAME_BYTES;

/// Create a signed update for installed nodes
#[derive(clap::Args, Debug)]
pub struct Options {
    /// What nodes call the update, such as 1.4.2
    name: String,

    #[command(flatten)]
    key: KeyOption,

    #[command(flatten)]
    bundle: BundleOptions,
}

#[derive(clap::Args, Clone, Debug)]
pub(super) struct KeyOption {
    /// The secret key that signs updates; it is created if it does not exist [default: ~/.config/rayos/update.key]
    #[arg(long, value_name = "FILE")]
    update_key: Option<PathBuf>,
}

impl KeyOption {
    /// Adds the public key to an image's settings, unless they have one.
    pub(super) fn add_to(&self, settings: &str) -> Result<String> {
        if rayos_boot::setting(settings.as_bytes(), "update-key").is_some() {
            return Ok(settings.into());
        }
        Ok(format!("{} {settings}", key_setting(&self.secret()?)))
    }

    fn secret(&self) -> Result<[u8; 32]> {
        match &self.update_key {
            Some(file) => secret(file),
            None => secret(&config_directory()?.join("rayos/update.key")),
        }
    }
}

/// Nodes trust the key for years, so it must outlive `cargo clean` and the checkout.
fn config_directory() -> Result<PathBuf> {
    let configured = env::var_os("XDG_CONFIG_HOME").map(PathBuf::from);
    configured
        .filter(|it| it.is_absolute())
        .or_else(|| Some(env::home_dir()?.join(".config")))
        .context("there is no home directory; use --update-key")
}

pub fn command(options: &Options) -> Result<ExitCode> {
    doctor::ensure_installed(&options.bundle.purposes())?;
    let key = options.key.secret()?;
    let package = sign_package(
        &stripped_kernel(&kernel::ensure_built(BuildProfile::Release)?)?,
        &options.bundle.build()?,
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
        if let Some(directory) = file.parent() {
            fs::create_dir_all(directory)
                .with_context(|| format!("cannot create {}", directory.display()))?;
        }
        create_secret(file, &secret)?;
    }
    read_secret(file)
}

pub(crate) fn read_secret(file: &Path) -> Result<[u8; 32]> {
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

pub fn sign_package(
    kernel: &[u8],
    bundle: &Bundle,
    name: &str,
    secret: &[u8; 32],
) -> Result<Vec<u8>> {
    ensure!(
        (1..=NAME_BYTES).contains(&name.len()) && name.bytes().all(|it| it.is_ascii_graphic()),
        "the name must have 1 to {NAME_BYTES} ASCII characters without spaces"
    );
    let code = kernel_digests::from_elf(kernel)?.code.digest;
    let compiler = bundle.compiler.as_deref().unwrap_or_default();
    let linux_runtime = bundle.linux_runtime.as_deref().unwrap_or_default();
    let index = BundleIndex::of(compiler, linux_runtime);
    let header = UpdatePackage::sign(kernel, &index, code, name, secret).to_bytes();
    Ok([&header, kernel, &index.0, compiler, linux_runtime].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_trusts_the_key_of_later_updates_unless_it_names_another() -> Result<()> {
        let scratch = workspace::TempDir::new()?;
        let file = scratch.path().join("rayos/update.key");
        let key = KeyOption {
            update_key: Some(file.clone()),
        };
        assert_eq!(key.add_to("update-key=00")?, "update-key=00");
        assert!(!file.exists());
        let settings = key.add_to("debug=1")?;
        assert_eq!(settings, key_setting(&key.secret()?) + " debug=1");
        Ok(())
    }
}
