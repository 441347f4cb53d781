//! `run --ssh`: hands a public key to the machine.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;

use crate::outcome::UserError;

/// Host port and guest port.
pub const PORTS: (u16, u16) = (2222, 22);
const USUAL_FILES: [&str; 3] = ["id_ed25519.pub", "id_ecdsa.pub", "id_rsa.pub"];

/// Returns the kernel setting that authorises the public key in `file`. Without a file, the user's own key is used.
pub fn authorized_key_setting(file: Option<&Path>) -> anyhow::Result<String> {
    let own = || {
        let directory = PathBuf::from(std::env::var_os("HOME")?).join(".ssh");
        let mut files = USUAL_FILES.iter().map(|name| directory.join(name));
        files.find(|path| path.exists())
    };
    let file = file.map(PathBuf::from).or_else(own);
    let file =
        file.ok_or_else(|| UserError("no public key in ~/.ssh; make one with ssh-keygen".into()))?;
    let text =
        fs::read_to_string(&file).with_context(|| format!("cannot read {}", file.display()))?;
    let key = key_of(&text)
        .ok_or_else(|| UserError(format!("{} is not a public key", file.display())))?;
    Ok(format!("ssh-key={key}"))
}

/// Returns login instructions for the user. They tell `ssh` not to remember the host key, because a machine with an
/// unformatted disk gets a new key at each boot.
pub fn login_hint(host_port: u16) -> String {
    format!("log in with: ssh -p {host_port} -o NoHostAuthenticationForLocalhost=yes 127.0.0.1")
}

/// Extracts the Base64 part of a public key. That part always starts with `AAAA`, which encodes the leading zeros of a
/// length field.
fn key_of(text: &str) -> Option<&str> {
    text.split_whitespace()
        .nth(1)
        .filter(|key| key.starts_with("AAAA"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_private_key_is_never_handed_over() {
        assert_eq!(key_of("ssh-ed25519 AAAAC3 me@home\n"), Some("AAAAC3"));
        assert_eq!(
            key_of("-----BEGIN OPENSSH PRIVATE KEY-----\nAAAAC3\n"),
            None
        );
    }
}
