//! How `deploy` finds the machines of a running `run` or `cluster`.
//!
//! Each of those holds the lock of a file with its token and its addresses.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::PathBuf;

use crate::qemu::QemuConfig;
use crate::workspace;

pub const DOCKER_HINT: &str = r#"connect docker with: eval "$(cargo xtask docker-env)""#;

/// Like `without_api_auth`, and adds a random token unless that would change how the machine behaves: a token closes
/// an open store, and a TPM measures it.
pub fn with_api_access(config: QemuConfig, has_tpm: bool) -> anyhow::Result<QemuConfig> {
    let is_configured = has_tpm || config.has_setting("api") || config.has_setting("store");
    let config = config.without_api_auth();
    if is_configured || !config.has_setting("api") {
        return Ok(config);
    }
    let mut random = [0; 16];
    File::open("/dev/urandom")?.read_exact(&mut random)?;
    Ok(config.setting(&format!("token={:032x}", u128::from_le_bytes(random))))
}

/// Makes machines known to `deploy` until it is dropped.
pub struct Announcement {
    path: PathBuf,
    _lock: File,
}

impl Announcement {
    /// `ports` has the host's ports that lead to each node's HTTP API and Docker API.
    pub fn new(
        config: &QemuConfig,
        ports: impl Iterator<Item = (u16, u16)>,
    ) -> anyhow::Result<Self> {
        let directory = directory();
        fs::create_dir_all(&directory)?;
        let path = directory.join(std::process::id().to_string());
        let mut options = File::options();
        let mut file = options
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&path)?;
        let mut settings = config.command_line.split_whitespace().rev();
        let token = settings.find_map(|it| it.strip_prefix("token="));
        writeln!(file, "{}", token.unwrap_or_default())?;
        for (port, docker_port) in ports {
            writeln!(file, "127.0.0.1:{port} {docker_port}")?;
        }
        file.lock()?;
        Ok(Self { path, _lock: file })
    }
}

impl Drop for Announcement {
    fn drop(&mut self) {
        // A file that is left over has no lock, and is ignored.
        let _ = fs::remove_file(&self.path);
    }
}

/// Each network namespace has its own, because it has its own ports.
fn directory() -> PathBuf {
    let namespace = fs::metadata("/proc/self/ns/net").map_or(0, |it| it.ino());
    workspace::cache_root().join(format!("running/{namespace}"))
}

pub(super) struct LocalNode {
    pub address: String,
    pub token: String,
    pub docker_port: u16,
}

/// Returns a node of each `run` and `cluster`, or only of the one that has the address `wanted`.
pub(super) fn find(wanted: Option<&str>) -> Vec<LocalNode> {
    let entries = fs::read_dir(directory()).into_iter().flatten().flatten();
    let found = entries.filter_map(|entry| {
        File::open(entry.path()).ok()?.try_lock_shared().err()?;
        let text = fs::read_to_string(entry.path()).ok()?;
        let (token, addresses) = text.split_once('\n')?;
        let mut addresses = addresses
            .lines()
            .filter_map(|line| line.split_once(' '))
            .filter(|(address, _)| wanted.is_none_or(|wanted| wanted == *address));
        let (address, docker_port) =
            addresses.find(|(address, _)| TcpStream::connect(address).is_ok())?;
        Some(LocalNode {
            address: address.into(),
            token: token.into(),
            docker_port: docker_port.parse().ok()?,
        })
    });
    found.collect()
}
