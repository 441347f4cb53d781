//! The expected measurements, computed from the files that the machine should boot.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;
use serde_json::{Value, json};
use xtask::image::{BootFiles, config};
use xtask::kernel_digests;
use xtask::qemu::Boot;

use super::authenticode;
use super::bank::{Bank, hex, sha256};

/// Settings whose values are redacted before being shown or measured.
const SECRETS: [&str; 6] = [
    "token=",
    "store-password=",
    "tpm-owner=",
    "cluster-key=",
    "disk-key=",
    "ntp-key=",
];
const HIDDEN: &str = "(hidden)";
/// Token lengths that the kernel accepts.
const TOKEN_BYTES: std::ops::RangeInclusive<usize> = 8..=64;
const TOKEN_ROUNDS: usize = 4096;

/// The files and settings that are to be booted.
#[derive(Clone, Debug)]
pub struct BootInputs {
    pub boot: Boot,
    pub kernel: PathBuf,
    /// The settings as the machine receives them: `key=value` pairs separated by spaces.
    pub settings: String,
    pub initrd: Option<PathBuf>,
}

/// The form of a measurement in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MeasuredValue {
    /// The text that follows the name in an event logged by the kernel.
    Text(String),
    /// The digests, one per bank, in an event logged by the firmware.
    Digests(Vec<(Bank, Vec<u8>)>),
}

/// A measurement that the log must contain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExpectedMeasurement {
    pub name: &'static str,
    pub pcr: usize,
    pub measured: MeasuredValue,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GoldenValues(pub Vec<ExpectedMeasurement>);

/// The name of the firmware's measurement of the kernel file.
pub const KERNEL_FILE: &str = "kernel-file";
pub const BOOT_APPLICATION: &str = "boot-application";

impl GoldenValues {
    pub fn from_inputs(inputs: &BootInputs) -> anyhow::Result<GoldenValues> {
        let mut expected = Vec::new();
        let mut add = |name, pcr, text| {
            let measured = MeasuredValue::Text(text);
            expected.push(ExpectedMeasurement {
                name,
                pcr,
                measured,
            });
        };

        let kernel = fs::read(&inputs.kernel)
            .with_context(|| format!("cannot read the kernel {}", inputs.kernel.display()))?;
        let kernel = kernel_digests::from_elf(&kernel)?;
        for (name, part) in [("kernel-code", kernel.code), ("kernel-data", kernel.data)] {
            add(name, 8, segments(&part.digest, part.bytes));
        }

        let (command_line, ramdisk) = match inputs.boot {
            Boot::Pvh => {
                let initrd = match &inputs.initrd {
                    Some(path) => {
                        let bytes = fs::read(path);
                        Some(bytes.with_context(|| format!("cannot read {}", path.display()))?)
                    }
                    None => None,
                };
                (inputs.settings.clone(), initrd)
            }
            Boot::Bios | Boot::Uefi => (
                String::new(),
                Some(config::with_command_line(&inputs.settings).into_bytes()),
            ),
        };
        add(
            "command-line",
            4,
            content(redacted(&command_line).as_bytes()),
        );

        // The file's settings come first; the last occurrence of a key wins.
        let file = ramdisk.as_deref().map(std::str::from_utf8);
        let file = file.and_then(Result::ok).unwrap_or_default();
        add("token", 4, token(&format!("{file}\n{command_line}")));

        let ramdisk = match ramdisk {
            None => "none".to_string(),
            Some(bytes) => match std::str::from_utf8(&bytes) {
                Ok(text) => content(redacted(text).as_bytes()),
                Err(_) => content(&bytes),
            },
        };
        add("ramdisk", 9, ramdisk);

        if inputs.boot == Boot::Uefi {
            expected.extend(of_uefi_image(inputs)?);
        }
        Ok(GoldenValues(expected))
    }

    pub fn to_json(&self) -> Value {
        let items = self.0.iter().map(|item| {
            let measured = match &item.measured {
                MeasuredValue::Text(text) => {
                    json!({ "text": format!("rayos {} {text}", item.name) })
                }
                MeasuredValue::Digests(digests) => {
                    let digests = digests
                        .iter()
                        .map(|(bank, digest)| (bank.name().to_string(), Value::from(hex(digest))));
                    Value::Object(digests.collect())
                }
            };
            json!({ "name": item.name, "pcr": item.pcr, "measured": measured })
        });
        Value::Array(items.collect())
    }
}

/// Returns the expected UEFI measurements of the boot loader and the kernel file.
fn of_uefi_image(inputs: &BootInputs) -> anyhow::Result<[ExpectedMeasurement; 2]> {
    let files = BootFiles::new(&inputs.kernel, &inputs.settings)?;
    let parts =
        authenticode::hashed_parts(&files.uefi_loader).context("the image's boot loader")?;
    let of = |parts: &[&[u8]]| {
        let digests = Bank::ALL.iter().map(|bank| (*bank, bank.hash(parts)));
        MeasuredValue::Digests(digests.collect())
    };
    Ok([
        ExpectedMeasurement {
            name: KERNEL_FILE,
            pcr: 8,
            measured: of(&[&files.kernel]),
        },
        ExpectedMeasurement {
            name: BOOT_APPLICATION,
            pcr: 4,
            measured: of(&parts),
        },
    ])
}

fn segments(digest: &[u8; 32], bytes: u64) -> String {
    format!("sha256={} bytes={bytes}", hex(digest))
}

fn content(bytes: &[u8]) -> String {
    segments(&sha256(bytes), bytes.len() as u64)
}

/// Replaces the values of secret settings, as the kernel does before measuring them.
fn redacted(settings: &str) -> String {
    let mut shown = String::new();
    let mut rest = settings;
    loop {
        let found = SECRETS
            .iter()
            .filter_map(|key| Some((rest.find(key)? + key.len(), key)));
        let Some((value_start, _)) = found.min() else {
            return shown + rest;
        };
        shown.push_str(&rest[..value_start]);
        shown.push_str(HIDDEN);
        let secret = &rest[value_start..];
        rest = &secret[secret.find(char::is_whitespace).unwrap_or(secret.len())..];
    }
}

/// The fingerprint of the effective token, which is the last valid one in `settings`.
fn token(settings: &str) -> String {
    let lines = settings
        .lines()
        .map(|line| line.split('#').next().unwrap_or_default());
    let words = lines.flat_map(str::split_whitespace);
    let mut tokens = words.filter_map(|word| word.strip_prefix("token="));
    let is_good = |token: &&str| {
        TOKEN_BYTES.contains(&token.len()) && token.bytes().all(|byte| byte.is_ascii_graphic())
    };
    match tokens.rfind(is_good) {
        None => "none".to_string(),
        Some(token) => {
            let first = sha256(&[b"rayos token", token.as_bytes()].concat());
            let last = (0..TOKEN_ROUNDS).fold(first, |digest, _| {
                sha256(&[&digest, token.as_bytes()].concat())
            });
            format!("fingerprint={}", hex(&last))
        }
    }
}

/// Saves the golden values next to the evidence.
pub fn write(golden: &GoldenValues, directory: &Path) -> anyhow::Result<()> {
    let text = serde_json::to_string_pretty(&golden.to_json())? + "\n";
    fs::write(directory.join("golden.json"), text).context("golden.json cannot be written")
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::token;

    #[test]
    fn secrets_are_hidden_as_the_kernel_hides_them() {
        for settings in [
            "debug=1 token=secret-secret ip=dhcp",
            "a\ntoken=secret-secret\nb token=secret2\n",
            "my-token=secret",
            "debug=1",
            "",
        ] {
            let kernels = token::redacted::<512>(settings);
            assert_eq!(redacted(settings), kernels.as_str());
        }
        let shown = redacted("tpm-owner=hush token=hush\ttpm-owner=hush");
        assert_eq!(
            shown,
            "tpm-owner=(hidden) token=(hidden)\ttpm-owner=(hidden)"
        );
    }

    #[test]
    fn the_fingerprint_is_of_the_last_good_token_and_says_nothing_of_it() {
        assert_eq!(token("debug=1 token=short # token=a-comment"), "none");
        let one = token("token=correct-horse");
        assert_eq!(one.len(), "fingerprint=".len() + 64);
        assert_eq!(
            one,
            token("token=other-horse token=correct-horse token=short")
        );
        assert_ne!(one, token("token=correct-horsf"));
    }
}
