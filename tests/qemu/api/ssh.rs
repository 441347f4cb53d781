//! The SSH server on the real kernel. `interop/ssh.rs` logs in with OpenSSH.

use std::io::{Read, Write};
use std::net::IpAddr;

use anyhow::ensure;
use rayos_tests::lab::guest::Guest;
use rayos_tests::lab::{GUEST, Lab, host};

const KEY: &str = "SHA256:nSvhA8Wslkx/qD/7+tayhERc+UmQ0YsBqnKgNSxsdNg";
const VERSION: &[u8] = b"SSH-2.0-RayOS\r\n";
const SSH_MSG_KEXINIT: u8 = 20;

#[test]
fn a_node_with_an_authorised_key_starts_the_key_exchange() -> anyhow::Result<()> {
    let lab = Lab::new()?;
    let mut guest = Guest::boot_in(&lab, &lab.machine().setting(&format!("ssh-key={KEY}")))?;
    let mut stream = host::connect(&lab, IpAddr::V4(GUEST), 22)?;
    stream.write_all(b"SSH-2.0-test\r\n")?;
    // The version is followed by the lengths of a packet and of its padding, and by the message type.
    let mut start = [0; VERSION.len() + 6];
    stream.read_exact(&mut start)?;
    ensure!(
        start.starts_with(VERSION) && start.ends_with(&[SSH_MSG_KEXINIT]),
        "{start:?}"
    );
    guest.check_health()
}
