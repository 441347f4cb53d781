//! Gives a container's link on the LAN its address. BusyBox does the work, as on any small Linux.

use std::fs;
use std::io::Read;
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use rayos_init_protocol::FixedAddress;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{ioctl_fionbio, retry_on_intr};

use crate::BUSYBOX;

pub const LINK: &str = "eth0";
const SCRIPT_PATH: &str = "/udhcpc.script";
const LEASE_TIMEOUT: Timespec = Timespec {
    tv_sec: 60,
    tv_nsec: 0,
};
/// The announcement tells the switch and the neighbours where the address is now, and the node what it is. An address
/// whose lease has expired stays until there is another: the container may be the home's name server or DHCP server.
const SCRIPT: &str = r#"#!/bin/busybox sh
case $1 in
deconfig)
    /bin/busybox ip -4 address show dev eth0 | /bin/busybox grep -q inet && echo -n x
    ;;
bound)
    /bin/busybox ip -4 address flush dev eth0
    /bin/busybox ip address add "$ip/${mask:-24}" broadcast + dev eth0 || exit
    [ -z "$router" ] || /bin/busybox ip route add default via "${router%% *}" dev eth0
    echo -n b
    /bin/busybox arping -q -U -c 1 -w 1 -I eth0 "$ip" || true
    ;;
esac
"#;
/// What the script prints when the lease has ended.
const LEASE_LOST: u8 = b'x';

/// Renews the lease until it is dropped.
pub struct DhcpClient {
    process: Child,
    has_lost_lease: bool,
}

impl DhcpClient {
    pub fn has_lost_lease(&mut self) -> bool {
        let mut reports = [0; 64];
        let output = self.process.stdout.as_mut();
        if let Some(Ok(count @ 1..)) = output.map(|it| it.read(&mut reports)) {
            self.has_lost_lease = reports[count - 1] == LEASE_LOST;
        }
        self.has_lost_lease
    }
}

impl Drop for DhcpClient {
    /// The lease is not released, so that the container gets the same address on its next node.
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Configures `LINK` in the namespace of the calling thread.
pub fn configure(fixed: Option<FixedAddress>, hostname: &str) -> Result<Option<DhcpClient>> {
    if !fs::exists(SCRIPT_PATH)? {
        fs::write(SCRIPT_PATH, SCRIPT)?;
        fs::set_permissions(SCRIPT_PATH, fs::Permissions::from_mode(0o755))?;
    }
    match fixed {
        Some(fixed) => set_address(fixed).map(|()| None),
        None => lease_address(hostname).map(Some),
    }
}

fn set_address(fixed: FixedAddress) -> Result<()> {
    let router = fixed.router.map(|it| Ipv4Addr::from(it).to_string());
    let status = Command::new(SCRIPT_PATH)
        .arg("bound")
        .env("ip", Ipv4Addr::from(fixed.address).to_string())
        .env("mask", fixed.prefix_length.to_string())
        .env("router", router.unwrap_or_default())
        .stdout(Stdio::null())
        .status();
    ensure!(status?.success(), "cannot add the address on the LAN");
    Ok(())
}

fn lease_address(hostname: &str) -> Result<DhcpClient> {
    let child = Command::new(BUSYBOX)
        .args([
            "udhcpc",
            "-f",
            "-i",
            LINK,
            "-s",
            SCRIPT_PATH,
            "-T",
            "2",
            "-A",
            "2",
        ])
        .args(["-x", &format!("hostname:{hostname}")])
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn();
    let client = DhcpClient {
        process: child.context("cannot start the DHCP client")?,
        has_lost_lease: false,
    };

    let output = client.process.stdout.as_ref().context("no pipe")?;
    ioctl_fionbio(output, true).context("ioctl")?;
    let mut fds = [PollFd::new(output, PollFlags::IN)];
    retry_on_intr(|| poll(&mut fds, Some(&LEASE_TIMEOUT))).context("poll")?;
    ensure!(
        fds[0].revents().contains(PollFlags::IN),
        "no DHCP server on the LAN has answered; choose an address with the label rayos.lan-ip"
    );
    Ok(client)
}
