//! A server in the laboratory: its process and its log.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail};
use xtask::{process, workspace};

use super::{HOST, Lab};
use crate::poll;

const PEBBLE_CONFIG: &str = r#"{"pebble": {"listenAddress": ":14000", "managementListenAddress": ":15000",
    "certificate": "roots.pem", "privateKey": "pebble.key", "httpPort": 80, "tlsPort": 443,
    "certificateValidityPeriod": LIFETIME}}"#;

#[derive(Debug)]
pub struct Server {
    name: String,
    child: process::KillOnDrop,
    log: PathBuf,
}

impl Server {
    /// Starts a foreground program and logs its output. `name` must be unique within the lab.
    pub fn start<S: AsRef<std::ffi::OsStr>>(
        lab: &Lab,
        name: &str,
        program: &str,
        arguments: impl IntoIterator<Item = S>,
    ) -> anyhow::Result<Server> {
        let log = lab.scratch_dir().path().join(format!("{name}.log"));
        let output = File::create(&log).context("a server's log cannot be made")?;
        let mut command = lab.namespace().command(program)?;
        command
            .args(arguments)
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output);
        let child = process::spawn_long_lived(command)
            .with_context(|| format!("{program} cannot be started"))?;
        Ok(Server {
            name: name.to_string(),
            child,
            log,
        })
    }

    /// Starts a shell line in the lab's scratch directory. `$clients` is set to `tests/clients`.
    pub fn shell(lab: &Lab, name: &str, line: &str) -> anyhow::Result<Server> {
        let files = lab.scratch_dir().path().display();
        let script = format!("clients=$PWD/clients; cd {files}; PATH=$PATH:/usr/sbin; exec {line}");
        Server::start(lab, name, "sh", ["-c", &script])
    }

    /// Starts Pebble, the test server of Let's Encrypt, which asks the name server at port 8053. Its own certificate is
    /// the file `roots.pem`.
    pub fn pebble(lab: &Lab, lifetime_secs: u32) -> anyhow::Result<Server> {
        let config = PEBBLE_CONFIG.replace("LIFETIME", &lifetime_secs.to_string());
        std::fs::write(lab.scratch_dir().path().join("pebble.json"), config)?;
        super::shell(
            lab,
            &format!(
                "openssl req -x509 -noenc -subj /CN=pebble -newkey ed25519 -keyout pebble.key -out roots.pem \
                 -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:{HOST}"
            ),
        )?;

        let line = format!(
            "env PEBBLE_VA_NOSLEEP=1 PEBBLE_AUTHZREUSE=0 pebble -config pebble.json -dnsserver {HOST}:8053"
        );
        Server::shell(lab, "pebble", &line)
    }

    /// Starts chrony, which serves the host's time without adjusting its clock.
    pub fn chrony(lab: &Lab, more_settings: &[&str]) -> anyhow::Result<Server> {
        let pid = format!("pidfile {}/chronyd.pid", lab.scratch_dir().path().display());
        let settings = ["local stratum 10", "allow all", "cmdport 0", &pid];
        let arguments = [&["-d", "-x", "-u", "root"], &settings, more_settings].concat();
        Server::start(lab, "chronyd", "chronyd", arguments)
    }

    /// Starts an S3 server on port 9000, which keeps its objects in memory.
    pub fn s3(lab: &Lab, secret_key: &str, keys_per_page: usize) -> anyhow::Result<Server> {
        let script = workspace::root().join("tests/clients/s3/server.py");
        let script = script.display().to_string();
        let host = HOST.to_string();
        let page = keys_per_page.to_string();
        let arguments = [
            script.as_str(),
            host.as_str(),
            "9000",
            secret_key,
            page.as_str(),
        ];
        let mut server = Server::start(lab, "s3", "/usr/bin/python3", arguments)?;
        server.wait_for_log("listening", Duration::from_secs(60))?;
        Ok(server)
    }

    /// The server's output so far.
    pub fn log(&self) -> String {
        String::from_utf8_lossy_owned(fs::read(&self.log).unwrap_or_default())
    }

    /// Number of occurrences of `text` in the log.
    pub fn count_in_log(&self, text: &str) -> usize {
        self.log().matches(text).count()
    }

    /// Waits until `text` appears in the log.
    pub fn wait_for_log(&mut self, text: &str, within: Duration) -> anyhow::Result<()> {
        self.wait_for_log_count(text, 1, within)
    }

    /// Waits until `text` appears `count` times in the log.
    pub fn wait_for_log_count(
        &mut self,
        text: &str,
        count: usize,
        within: Duration,
    ) -> anyhow::Result<()> {
        let what = format!("{count} times {text:?} in the log of {}", self.name);
        poll::until(&what, within, || {
            if self.count_in_log(text) >= count {
                return Ok(Some(()));
            }
            if let Some(status) = self.child.0.try_wait()? {
                bail!(
                    "{} ended with {}: {}",
                    self.name,
                    process::describe_exit(status),
                    self.log()
                );
            }
            Ok(None)
        })
        .with_context(|| format!("{} said:\n{}", self.name, self.log()))
    }

    /// Stops the server and keeps its log.
    pub fn stop(&mut self) {
        process::kill_and_reap(&mut self.child.0);
    }
}
