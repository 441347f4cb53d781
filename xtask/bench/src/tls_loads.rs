//! The loads of `bench work` that use TLS.

use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use rayos_base::digest::sha256;
use rayos_base::wall_time::WallTime;
use rayos_diststore::s3::{S3Client, TLS_PORT};
use xtask::deadline::Deadline;
use xtask::process::{self, KillOnDrop};

use crate::guest::table;
use crate::net::guest::{GUEST, TapGuest};
use crate::s3::retry;

const TIMEOUT: Duration = Duration::from_secs(300);
const HTTPS_REQUESTS: u32 = 5000;
const REDIS_TLS_PORT: &str = "6380";
const OBJECT_PATH: &str = "/bench/large";
const OBJECT_KIB: usize = 16 << 10;
const SECRET_KEY_DIGITS: usize = 40;

fn curl(machine: &TapGuest) -> anyhow::Result<Command> {
    let mut curl = machine.namespace.command("curl")?;
    curl.args(["-sS", "--fail", "--fail-early", "--insecure", "--http1.1"]);
    curl.args(["--noproxy", "*"]);
    Ok(curl)
}

/// Sends small requests on one connection, and returns their number. It is fixed, and so is the handshake's share.
pub fn send_https_requests(machine: &TapGuest) -> anyhow::Result<f64> {
    send_requests(machine, &format!("https://{GUEST}/"))
}

/// Like `send_https_requests`, to any URL.
pub fn send_requests(machine: &TapGuest, url: &str) -> anyhow::Result<f64> {
    let urls = format!("{url}#[1-{HTTPS_REQUESTS}]");
    process::checked_output(curl(machine)?.arg(urls), TIMEOUT)?;
    Ok(HTTPS_REQUESTS.into())
}

/// Opens a connection to the store, which lets it idle for hours. It lasts as long as the returned client.
pub fn open_idle_connection(machine: &TapGuest) -> anyhow::Result<KillOnDrop> {
    let mut command = machine.namespace.command("redis-cli")?;
    command
        .args(["--tls", "--insecure"])
        .args(["-h", &GUEST.to_string(), "-p", REDIS_TLS_PORT])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    let mut client = KillOnDrop(command.spawn()?);
    let stdin = client.0.stdin.as_mut().context("no standard input")?;
    stdin.write_all(b"PING\n")?;
    let stdout = client.0.stdout.take().context("no standard output")?;
    // A client that cannot connect prints nothing, and waits for the next command.
    let (sender, receiver) = std::sync::mpsc::channel();
    std::thread::spawn(move || sender.send(BufReader::new(stdout).lines().next()));
    let answer = receiver
        .recv_timeout(TIMEOUT)?
        .context("redis-cli has ended")??;
    ensure!(answer == "PONG", "redis-cli: {answer}");
    Ok(client)
}

/// One large object on an encrypted disk.
#[derive(Clone)]
pub struct LargeObject(S3Client);

impl LargeObject {
    /// Formats the blank disk of a paused machine, and stores the object there.
    pub fn create(machine: &mut TapGuest) -> anyhow::Result<Self> {
        machine.guest.resume()?;
        let mut run = |line: &str| machine.guest.run_rayos(line, TIMEOUT);
        let plan = run("storage format disk0 --encrypt")?.to_string();
        let (_, rest) = plan.split_once("run: ").context("the node shows no plan")?;
        run(rest.split(['"', '\\']).next().unwrap_or(rest))?;
        retry(|| run("kv set ready yes"))?;
        retry(|| run("diststore start --replicas 1"))?;
        let granted = retry(|| run("diststore keys create bench"))?.to_string();
        let mut numbers = granted.split(|it: char| !it.is_ascii_hexdigit());
        let secret_key = numbers.find(|it| it.len() == SECRET_KEY_DIGITS);

        let signer = S3Client::new(&format!("https://{GUEST}:{TLS_PORT}/bench"));
        let mut signer = signer.map_err(|error| anyhow!(error))?;
        signer.region = "us-east-1".into();
        signer.access_key = "bench".into();
        signer.secret_key = secret_key.context("the node shows no secret key")?.into();
        let object = Self(signer);
        retry(|| object.request(machine, "PUT", "/bench", &[]))?;
        object.transfer(machine, "PUT")?;
        machine.guest.pause()?;
        Ok(object)
    }

    /// Writes or reads the object, and returns its size in KiB.
    pub fn transfer(&self, machine: &mut TapGuest, method: &str) -> anyhow::Result<f64> {
        let body_bytes = if method == "PUT" { OBJECT_KIB << 10 } else { 0 };
        self.request(machine, method, OBJECT_PATH, &vec![b'v'; body_bytes])?;
        Ok(OBJECT_KIB as f64)
    }

    fn request(
        &self,
        machine: &mut TapGuest,
        method: &str,
        path: &str,
        body: &[u8],
    ) -> anyhow::Result<()> {
        // The guest's clock counts instructions, so it falls behind the host's.
        let date = machine.guest.run_rayos("date", TIMEOUT)?;
        let secs = table(&date, "date").and_then(|it| it["fields"]["unix_time"].as_u64());
        let now = WallTime::from_secs(secs.context("`date` shows no time")?);
        let signed = self.0.sign(method, path, &sha256(&[body]), now);
        let (_, headers) = signed.context("cannot sign the request")?;
        let mut command = curl(machine)?;
        command
            .args(["-X", method, "--data-binary", "@-"])
            .args(headers.lines().flat_map(|it| ["-H", it]))
            .arg(format!("https://{GUEST}:{TLS_PORT}{path}"));
        let output = process::output_with_input(&mut command, body, Deadline::after(TIMEOUT))?;
        ensure!(output.success, "{method} {path}: {}", output.stderr);
        Ok(())
    }
}
