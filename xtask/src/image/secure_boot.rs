//! Signs the UEFI loader, together with the digests of the kernel and the settings.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use rayos_boot::Manifest;

use super::{BootFiles, TOOL_TIMEOUT, tool, write};
use crate::outcome::UserError;
use crate::process::checked_output;
use crate::workspace::TempDir;

/// A PEM file with a private key and its certificate.
pub struct Key(PathBuf);

impl Key {
    pub fn open_or_create(file: &Path) -> Result<Self> {
        let shown = file.display();
        if !file.exists() {
            // RSA-2048 with SHA-256 is what every firmware verifies.
            let request = "openssl req -x509 -newkey rsa:2048 -sha256 -nodes -days 36500 -subj /CN=RayOS -keyout -";
            let pem = checked_output(&mut tool(request)?, TOOL_TIMEOUT)?;
            create_secret(file, pem.as_bytes())?;
        }
        let pem = fs::read(file).with_context(|| format!("cannot read {shown}"))?;
        let has = |text| String::from_utf8_lossy(&pem).contains(text);
        ensure!(
            has("PRIVATE KEY-") && has("CERTIFICATE-") && !has("ENCRYPTED"),
            UserError(format!(
                "{shown} must hold an unencrypted key and its certificate, as in `cat db.key db.crt`"
            ))
        );
        Ok(Self(file.into()))
    }

    pub fn sign(&self, files: &mut BootFiles) -> Result<()> {
        ensure!(
            rayos_boot::setting(files.config.as_bytes(), "cloud").is_none_or(|it| it == "off"),
            UserError("--sign conflicts with cloud=nocloud, whose settings are unsigned".into())
        );
        ensure!(
            rayos_boot::setting(files.config.as_bytes(), "config").is_none_or(|it| it != "stick"),
            UserError("--sign needs the SHA-256 of rayos.toml in place of config=stick".into())
        );
        let manifest = Manifest::of(&files.kernel, files.config.as_bytes());
        files.uefi_loader[Manifest::OFFSET..][..Manifest::BYTES]
            .copy_from_slice(&manifest.to_bytes());
        let scratch = TempDir::new()?;
        let output = scratch.path().join("output");

        let mut sign = tool("sbsign --key")?;
        sign.arg(&self.0)
            .arg("--cert")
            .arg(&self.0)
            .arg("--output")
            .arg(&output);
        checked_output(
            sign.arg(write(scratch.path(), "unsigned", &files.uefi_loader)?),
            TOOL_TIMEOUT,
        )?;
        files.uefi_loader = fs::read(&output)?;

        let mut convert = tool("openssl x509 -outform DER -in")?;
        checked_output(convert.arg(&self.0).arg("-out").arg(&output), TOOL_TIMEOUT)?;
        files.certificate = Some(fs::read(&output)?);
        Ok(())
    }
}

/// Creates a file that only its owner can read.
pub(super) fn create_secret(file: &Path, secret: &[u8]) -> Result<()> {
    let created = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(file);
    created
        .and_then(|mut it| it.write_all(secret))
        .with_context(|| format!("cannot create {}", file.display()))?;
    eprintln!(
        "created the key {}; keep it secret, and back it up",
        file.display()
    );
    Ok(())
}
