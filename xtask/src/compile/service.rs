//! The compile service: compiles programs for the nodes that xtask boots.
//!
//! A node sends a module by `PUT`, and gets the code followed by a `CodeSignature`. `PUT /NAME` gets a support
//! file likewise.
//!
//! Invariant: the setting is the same in every run of a checkout, because it is measured and disks are sealed to it.

use std::fs::{self, File};
use std::io::{BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::OpenOptionsExt;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ed25519_dalek::SigningKey;
use rayos_boot::CodeSignature;

use super::{Compiler, hex, sha256};
use crate::qemu::QemuConfig;
use crate::serve_once::read_message;
use crate::{progress, support_file, workspace};

/// Ports below those that Linux gives to clients.
const PORTS: std::ops::Range<u16> = 20_000..32_000;
const BIND_INTERVAL: Duration = Duration::from_millis(100);
/// A node gives up on a server that is silent for 15 s.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(3);

#[derive(clap::Args, Debug)]
pub struct ServiceOptions {
    /// Do not compile the programs of containers on this host; modules are then interpreted
    #[arg(long)]
    no_compiler: bool,
}

impl ServiceOptions {
    /// Starts the service for machines on QEMU's user network, unless their settings name a compiler.
    pub fn attach(&self, config: QemuConfig) -> Result<QemuConfig> {
        if self.no_compiler
            || config.has_setting("compiler")
            || config.has_setting("compile-service")
        {
            return Ok(config);
        }
        let secret = secret().context("cannot create the key of the compile service")?;
        let [low, high, ..] = sha256(&secret);
        let port = PORTS.start + u16::from_le_bytes([low, high]) % (PORTS.end - PORTS.start);
        // While another xtask of this checkout has the port, it serves our nodes too.
        thread::spawn(move || {
            loop {
                match TcpListener::bind((Ipv4Addr::LOCALHOST, port)) {
                    Ok(listener) => serve(&listener, secret),
                    Err(_) => thread::sleep(BIND_INTERVAL),
                }
            }
        });
        Ok(config.setting(&setting(port, &secret)))
    }
}

/// Starts the service for machines that reach `listener` directly, and returns their boot setting.
pub fn start(listener: TcpListener) -> Result<String> {
    let address = listener.local_addr()?;
    let secret = secret()?;
    thread::spawn(move || serve(&listener, secret));
    Ok(setting_at(address, &secret))
}

/// The boot setting for a service on this host, as QEMU's user network sees it.
pub fn setting(port: u16, secret: &[u8; 32]) -> String {
    setting_at(([10, 0, 2, 2], port).into(), secret)
}

fn setting_at(address: SocketAddr, secret: &[u8; 32]) -> String {
    let key = SigningKey::from_bytes(secret).verifying_key();
    format!("compile-service={address},{}", hex(key.as_bytes()))
}

/// Returns the checkout's key, which is kept with the default disks and TPMs.
fn secret() -> Result<[u8; 32]> {
    let mut secret = [0; 32];
    let directory = workspace::cached_dir("compile-service", |directory| {
        File::open("/dev/urandom")?.read_exact(&mut secret)?;
        let mut options = File::options();
        options.write(true).create_new(true).mode(0o600);
        Ok(options.open(directory.join("key"))?.write_all(&secret)?)
    })?;
    File::open(directory.join("key"))?.read_exact(&mut secret)?;
    Ok(secret)
}

pub fn serve(listener: &TcpListener, secret: [u8; 32]) {
    for stream in listener.incoming().flatten() {
        // The node reports a broken connection.
        thread::spawn(move || answer(stream, secret));
    }
}

fn answer(mut stream: TcpStream, secret: [u8; 32]) -> Result<()> {
    stream.set_nodelay(true)?;
    let (head, module) = read_message(BufReader::new(&stream))?;
    // Unlike a POST, a web page cannot send this to another origin.
    ensure!(head.starts_with("PUT "));

    let (sender, receiver) = channel();
    thread::spawn(move || {
        sender.send(match head.split(['/', ' ']).nth(2).unwrap_or_default() {
            "" => signed_code(&module, &secret),
            name => signed_file(name, &secret),
        })
    });

    let result = loop {
        match receiver.recv_timeout(KEEPALIVE_INTERVAL) {
            Err(RecvTimeoutError::Timeout) => {
                stream.write_all(b"HTTP/1.1 102 Processing\r\n\r\n")?
            }
            result => break result?,
        }
    };

    let (status, body) = match result {
        Ok(code) => ("200 OK", code),
        Err(error) => {
            let text = format!("{error:#}");
            text.lines().for_each(progress::print);
            let line = Vec::from_iter(text.split_whitespace()).join(" ");
            ("422 Unprocessable Content", line.into_bytes())
        }
    };

    let head = format!(
        "HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    stream.write_all(head.as_bytes())?;
    Ok(stream.write_all(&body)?)
}

fn signed_file(name: &str, secret: &[u8; 32]) -> Result<Vec<u8>> {
    let mut file = fs::read(support_file::path(name)?)?;
    // No module has this digest, so the file cannot pass for machine code.
    file.extend(CodeSignature::sign(&sha256(name.as_bytes()), &[0; 32], &sha256(&file), secret).0);
    Ok(file)
}

fn signed_code(module: &[u8], secret: &[u8; 32]) -> Result<Vec<u8>> {
    let compiler = Compiler::for_module(module)?;
    let mut code = fs::read(compiler.compile(module)?)?;
    code.extend(CodeSignature::sign(&compiler.digest, &sha256(module), &sha256(&code), secret).0);
    Ok(code)
}
