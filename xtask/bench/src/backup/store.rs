//! MinIO at the far end of a link with a delay, which can be cut.
//!
//! MinIO has a network namespace of its own. The machines' namespace routes to it, so it must be their gateway.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::process::{ChildStdin, ChildStdout, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use xtask::namespace::Namespace;
use xtask::process::{self, KillOnDrop};
use xtask::workspace::{self, TempDir};

use crate::s3::client::{BUCKET, Connection, Credentials};
use crate::s3::retry;

pub const ROUND_TRIP: Duration = Duration::from_millis(50);
pub const ACCESS_KEY: &str = "backup";
pub const SECRET_KEY: &str = "open-sesame";

const ROUTER: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
const SERVER: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 2);
const PORT: u16 = 9000;
/// The ends of the link, in the machines' namespace and in MinIO's.
const NEAR: &str = "near";
const FAR: &str = "far";
/// A burst must not be dropped while the link's process waits for a core.
const QUEUE_PACKETS: u32 = 10_000;

/// The process of `link.py`.
struct Link {
    commands: ChildStdin,
    answers: BufReader<ChildStdout>,
    _process: KillOnDrop,
}

pub struct RemoteStore {
    link: Link,
    // MinIO must end before its directory is removed.
    _minio: KillOnDrop,
    _namespace: Namespace,
    _directory: TempDir,
}

impl Link {
    fn between(near: &Namespace, far: &Namespace) -> Result<Self> {
        let mut python = near.command("python3")?;
        python
            .arg(workspace::root().join("xtask/bench/src/backup/link.py"))
            .args([NEAR, FAR])
            .arg((ROUND_TRIP / 2).as_secs_f64().to_string())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut child = process::spawn_long_lived(python)?;
        let commands = child.0.stdin.take().context("no pipe")?;
        let answers = child.0.stdout.take().context("no pipe")?;
        let mut link = Self {
            commands,
            answers: BufReader::new(answers),
            _process: child,
        };

        // The devices exist once the process answers.
        link.send("count")?;
        near.move_link(FAR, far)?;
        for (namespace, device, address) in [(near, NEAR, ROUTER), (far, FAR, SERVER)] {
            namespace.run_ip(&format!("addr add {address}/24 dev {device}"))?;
            namespace.run_ip(&format!("link set {device} txqueuelen {QUEUE_PACKETS} up"))?;
        }
        far.run_ip(&format!("route add default dev {FAR}"))?;
        near.run_inside(|| fs::write("/proc/sys/net/ipv4/ip_forward", "1"))??;

        link.send("connect")?;
        Ok(link)
    }

    /// Returns the bytes that have crossed the link.
    fn send(&mut self, command: &str) -> Result<u64> {
        self.commands.write_all(format!("{command}\n").as_bytes())?;
        let mut answer = String::new();
        self.answers.read_line(&mut answer)?;
        answer.trim().parse().context("the link has ended")
    }
}

impl RemoteStore {
    /// Starts MinIO with an empty bucket, and links it to `near`.
    pub fn start(near: &Namespace) -> Result<Self> {
        let namespace = Namespace::new()?;
        let link = Link::between(near, &namespace)?;

        let directory = TempDir::new()?;
        let mut minio = namespace.command("minio")?;
        minio
            .args(["server", "--quiet", "--address", &format!(":{PORT}")])
            .arg(directory.path().join("objects"))
            .env("HOME", directory.path())
            .env("MINIO_ROOT_USER", ACCESS_KEY)
            .env("MINIO_ROOT_PASSWORD", SECRET_KEY)
            .env("MINIO_BROWSER", "off")
            .env("MINIO_UPDATE", "off")
            .stdin(Stdio::null())
            .stdout(Stdio::null());
        let minio = process::spawn_long_lived(minio)?;

        let credentials = Credentials {
            access_key: ACCESS_KEY.into(),
            secret_key: SECRET_KEY.into(),
        };
        let address = SocketAddr::from((SERVER, PORT));
        let create_bucket =
            || Connection::open(address, &credentials, Duration::ZERO)?.create_bucket();
        near.run_inside(|| retry(create_bucket))??;

        Ok(Self {
            link,
            _minio: minio,
            _namespace: namespace,
            _directory: directory,
        })
    }

    /// The URL of a repository in the bucket.
    pub fn location() -> String {
        format!("http://{SERVER}:{PORT}/{BUCKET}/repository")
    }

    /// The RayOS command that writes the file for `backup ... --key keys`.
    pub fn put_keys_command() -> String {
        let backup_key = "5a".repeat(32);
        format!("put keys access_key={ACCESS_KEY} secret_key={SECRET_KEY} backup_key={backup_key}")
    }

    /// Drops all packets without notice, until `reconnect`.
    pub fn cut_link(&mut self) -> Result<()> {
        self.link.send("cut").map(drop)
    }

    pub fn reconnect(&mut self) -> Result<()> {
        self.link.send("connect").map(drop)
    }

    /// The TCP payload that has crossed the link so far, in both directions and with retransmissions.
    pub fn traffic_bytes(&mut self) -> Result<u64> {
        self.link.send("count")
    }
}
