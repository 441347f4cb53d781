//! An S3 client that times its requests on one persistent connection.

use std::io::{BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, anyhow, ensure};
use rayos_base::digest::sha256;
use rayos_base::wall_time::WallTime;
use rayos_diststore::s3::S3Client;
use xtask::serve_once::read_message;

pub const BUCKET: &str = "bench";
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

pub struct Credentials {
    pub access_key: String,
    pub secret_key: String,
}

pub struct Connection {
    stream: BufReader<TcpStream>,
    address: SocketAddr,
    signer: S3Client,
    /// How far the server's clock is behind the host's.
    clock_lag: Duration,
}

impl Connection {
    pub fn open(
        address: SocketAddr,
        credentials: &Credentials,
        clock_lag: Duration,
    ) -> anyhow::Result<Self> {
        let stream = TcpStream::connect_timeout(&address, IDLE_TIMEOUT)?;
        stream.set_read_timeout(Some(IDLE_TIMEOUT))?;
        stream.set_write_timeout(Some(IDLE_TIMEOUT))?;
        stream.set_nodelay(true)?;
        let signer = S3Client::new(&format!("http://{address}/{BUCKET}"));
        let mut signer = signer.map_err(|error| anyhow!(error))?;
        signer.region = "us-east-1".into();
        signer.access_key = credentials.access_key.clone();
        signer.secret_key = credentials.secret_key.clone();
        Ok(Self {
            stream: BufReader::new(stream),
            address,
            signer,
            clock_lag,
        })
    }

    pub fn create_bucket(&mut self) -> anyhow::Result<()> {
        self.request("PUT", &format!("/{BUCKET}"), &[]).map(drop)
    }

    /// Stores an object of `bytes` bytes, and returns how long that took.
    pub fn put(&mut self, key: &str, bytes: usize) -> anyhow::Result<Duration> {
        // Garage stores equal blocks only once, so no two blocks may be equal.
        let mut body = vec![b'v'; bytes];
        let now = UNIX_EPOCH.elapsed()?.as_nanos();
        for (number, block) in (0..).zip(body.as_chunks_mut::<4096>().0) {
            block[..16].copy_from_slice(&(now << 32 | number).to_le_bytes());
        }
        Ok(self.request("PUT", &self.signer.object_path(key), &body)?.0)
    }

    /// Reads an object of `bytes` bytes, and returns how long that took.
    pub fn get(&mut self, key: &str, bytes: usize) -> anyhow::Result<Duration> {
        let (latency, body) = self.request("GET", &self.signer.object_path(key), &[])?;
        ensure!(body.len() == bytes, "{key} has {} bytes", body.len());
        Ok(latency)
    }

    fn request(
        &mut self,
        method: &str,
        path: &str,
        body: &[u8],
    ) -> anyhow::Result<(Duration, Vec<u8>)> {
        let now = (SystemTime::now() - self.clock_lag).duration_since(UNIX_EPOCH)?;
        let now = WallTime::from_secs(now.as_secs());
        let signed = self.signer.sign(method, path, &sha256(&[body]), now);
        let (_, headers) = signed.context("cannot sign the request")?;
        let host = self.address;
        let length = body.len();
        let head = format!(
            "{method} {path} HTTP/1.1\r\nHost: {host}\r\nContent-Length: {length}\r\n{headers}\r\n"
        );
        let request = [head.as_bytes(), body].concat();
        let started = Instant::now();
        self.stream.get_mut().write_all(&request)?;
        let (head, body) = read_message(&mut self.stream)?;
        let latency = started.elapsed();
        ensure!(
            head.starts_with("HTTP/1.1 200"),
            "{method} {path}: {head}{}",
            String::from_utf8_lossy(&body)
        );
        Ok((latency, body))
    }
}
