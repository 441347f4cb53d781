//! PostgreSQL in a Linux guest, and a minimal client for writes.

use std::io::{BufReader, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use xtask::workspace::TempDir;
use xtask::{doctor, linux, process};

use crate::linux_server;

pub const PORT: u16 = 5432;
const START: &str = "b=/bin/busybox; $b mkdir -p /etc /dev/shm; $b chmod 777 / /dev/shm; echo nobody:x:65534:65534::/:/ >/etc/passwd; $b mv /database /data; $b chown -R 65534 /data; $b chmod 700 /data/database; $b sync; $b start-stop-daemon -S -c nobody -x SERVER -- -D /data/database -h 0.0.0.0 -k /data -c jit=off";
const SETUP: &str = "CREATE TABLE IF NOT EXISTS kv (k text PRIMARY KEY, v text); PREPARE put AS INSERT INTO kv VALUES ($1, $3), ($2, $3) ON CONFLICT (k) DO UPDATE SET v = $3";

pub fn guest() -> anyhow::Result<linux::Guest> {
    let home = doctor::postgres_home().context("PostgreSQL is not installed")?;
    let scratch = TempDir::new()?;
    let server = home.join("bin/postgres");
    let data = scratch.path().join("database");
    // initdb refuses to run as root. Mapping the user also works in a namespace that has no other user ID.
    let mut command = Command::new("unshare");
    command
        .arg("--map-user=nobody")
        .arg(home.join("bin/initdb"))
        .args(["-U", "postgres", "--no-locale", "--no-sync"])
        .arg(&data);
    process::checked_output(&mut command, Duration::from_secs(60))?;
    std::fs::write(data.join("pg_hba.conf"), "host all all all trust\n")?;
    // Clear the generated configuration: it names the host's time zone, which the guest lacks.
    std::fs::write(data.join("postgresql.conf"), "")?;
    let shared = Path::new("/usr/share").join(home.strip_prefix("/usr/lib")?);
    linux_server::prepare(
        "postgres",
        &server.to_string_lossy(),
        &START.replace("SERVER", &server.to_string_lossy()),
        &|root| {
            linux::copy_file(root, &shared.join("timezonesets/Default"))?;
            linux::copy_file(root, &home.join("lib/plpgsql.so"))?;
            Ok(std::fs::rename(&data, root.join("database"))?)
        },
    )
}

pub struct Client(BufReader<TcpStream>);

impl Client {
    pub fn from_stream(stream: TcpStream) -> anyhow::Result<Client> {
        let mut client = Client(BufReader::new(stream));
        client.request(b"", "\0\x03\0\0user\0postgres\0")?;
        client.request(b"Q", SETUP)?;
        Ok(client)
    }

    pub fn put_pair(&mut self, [one, other]: &[String; 2], value: &str) -> anyhow::Result<()> {
        self.request(b"Q", &format!("EXECUTE put('{one}', '{other}', '{value}')"))
    }

    /// Sends a message and reads until the server is ready again.
    fn request(&mut self, kind: &[u8], text: &str) -> anyhow::Result<()> {
        let length = (text.len() as u32 + 5).to_be_bytes();
        self.0
            .get_mut()
            .write_all(&[kind, &length, text.as_bytes(), &[0]].concat())?;
        loop {
            let mut head = [0; 5];
            self.0.read_exact(&mut head)?;
            let [kind, length @ ..] = head;
            let mut body = vec![0; u32::from_be_bytes(length).saturating_sub(4) as usize];
            self.0.read_exact(&mut body)?;
            ensure!(kind != b'E', "{}", String::from_utf8_lossy(&body));
            if kind == b'Z' {
                return Ok(());
            }
        }
    }
}
