//! The inputs of measured boot, captured at boot time.

use crate::digest::{Digest, sha256};
use crate::limits::COMMAND_LINE_MAX;
use crate::token;
use alloc::boxed::Box;
use sha2::{Digest as _, Sha256};

/// A digest and the length of the hashed data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SizedDigest {
    pub digest: Digest,
    pub bytes: u64,
}

impl SizedDigest {
    /// Hashes the bytes without redacting anything.
    pub fn of(bytes: &[u8]) -> Self {
        Self::of_parts(&[bytes])
    }

    /// Hashes the concatenation of `parts`.
    pub fn of_parts(parts: &[&[u8]]) -> Self {
        Self {
            digest: sha256(parts),
            bytes: parts.iter().map(|part| part.len() as u64).sum(),
        }
    }

    /// Hashes settings with secrets redacted, so that the digest cannot be used to guess them. Input that is not UTF-8
    /// is hashed unchanged.
    pub fn of_settings(bytes: &[u8]) -> Self {
        let Ok(text) = core::str::from_utf8(bytes) else {
            return Self::of(bytes);
        };
        let mut hasher = Sha256::new();
        let mut length = 0;
        let mut add = |text: &str| {
            hasher.update(text);
            length += text.len() as u64;
        };
        // A secret never spans whitespace, so the text can be redacted word by word.
        for word in text.split_inclusive(char::is_whitespace) {
            if word.contains('=') && word.len() <= COMMAND_LINE_MAX {
                add(&token::redacted::<{ 2 * COMMAND_LINE_MAX }>(word))
            } else {
                add(word)
            }
        }
        Self {
            digest: hasher.finalize().into(),
            bytes: length,
        }
    }
}

/// The kernel image and configuration that the machine booted with.
#[derive(Clone, Debug)]
pub struct BootInputs {
    /// The file-backed parts of the kernel's read-only segments, in address order. They do not change, so another core
    /// hashes them later.
    pub code: [&'static [u8]; 2],
    /// The file-backed part of the writable segment, before the kernel modified it.
    pub data: Option<SizedDigest>,
    /// The argument of QEMU's `-append`, with secrets redacted; may be empty.
    pub command_line: SizedDigest,
    pub token: Option<Digest>,
    /// The PVH module or the file `rayos.cfg`, with secrets redacted if it is text.
    pub ramdisk: Option<SizedDigest>,
    /// The firmware's TPM event log in the crypto-agile format (TCG PC Client Platform Firmware Profile, 10.2). Empty
    /// if the firmware has no log.
    pub firmware_log: Box<[u8]>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_redacted_before_hashing() {
        let given = "a=1 token=secret-secret\n\ttoken=secret-secre2 # x\r\n";
        let shown = token::redacted::<256>(given);
        assert_eq!(
            SizedDigest::of_settings(given.as_bytes()),
            SizedDigest::of(shown.as_bytes())
        );
        assert!(shown.contains("(hidden)") && !shown.contains("secret"));
        for plain in ["", "debug=1", " \n ü=\0"] {
            assert_eq!(
                SizedDigest::of_settings(plain.as_bytes()),
                SizedDigest::of(plain.as_bytes())
            );
        }
    }

    #[test]
    fn long_settings_are_redacted_too() {
        let line = "token=secret-secret ";
        let given = line.repeat(5000);
        let shown = "token=(hidden) ".repeat(5000);
        assert_eq!(
            SizedDigest::of_settings(given.as_bytes()),
            SizedDigest::of(shown.as_bytes())
        );
    }
}
