//! Tests alerts against aiosmtpd and Python's HTTP server.

use std::fs::{self, File};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use rayos_tests::poll;
use xtask::cluster::{Cluster, ClusterConfig};
use xtask::serve_once::serve_once;
use xtask::workspace::TempDir;
use xtask::{examples, process};

const AIOSMTPD: &str = "aiosmtpd==1.4.6";
/// The host, as QEMU's user network shows it.
const HOST: &str = "10.0.2.2";
const PASSWORD: &str = "correct horse";
const WITHIN: Duration = Duration::from_secs(300);

struct MailServer {
    _child: process::KillOnDrop,
    scratch: TempDir,
    starttls_url: String,
    implicit_url: String,
    https_url: String,
}

impl MailServer {
    fn start() -> anyhow::Result<Self> {
        let scratch = TempDir::new()?;
        let leaf = format!(
            "-subj /CN=mail -keyout mail.key -out mail.pem -CA root.pem -CAkey root.key \
             -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:{HOST}"
        );
        for options in [
            "-subj /CN=root -keyout root.key -out root.pem",
            leaf.as_str(),
        ] {
            let mut openssl = Command::new("openssl");
            openssl.args("req -x509 -noenc -newkey ed25519".split(' '));
            openssl.args(options.split(' ')).current_dir(scratch.path());
            process::checked_output(&mut openssl, WITHIN)?;
        }

        let log = scratch.path().join("log");
        let python = process::find_program("python3").context("no Python")?;
        let child = process::bound_command(&python)
            .arg(fs::canonicalize("clients/mail/server.py")?)
            .env(
                "PYTHONPATH",
                examples::python_package_with_dependencies(AIOSMTPD)?,
            )
            .current_dir(scratch.path())
            .stdout(File::create(&log)?)
            .spawn()?;
        let child = process::KillOnDrop(child);

        let ports = poll::until("the ports of aiosmtpd", WITHIN, || {
            Ok(fs::read_to_string(&log)?
                .strip_suffix('\n')
                .map(String::from))
        })?;
        let (starttls, ports) = ports.split_once(' ').context("no ports")?;
        let (implicit, https) = ports.split_once(' ').context("too few ports")?;
        Ok(Self {
            _child: child,
            scratch,
            starttls_url: format!("smtp://{HOST}:{starttls}"),
            implicit_url: format!("smtps://{HOST}:{implicit}"),
            https_url: format!("https://{HOST}:{https}"),
        })
    }

    fn make_trusted(&self, cluster: &mut Cluster) -> anyhow::Result<()> {
        upload(cluster, fs::read(self.scratch.path().join("root.pem"))?)?;
        run(cluster, "tls trust lab upload")
    }

    /// Waits for so many mails, and checks their subjects.
    fn expect(&self, expected: &[&str]) -> anyhow::Result<()> {
        poll::until("mail", WITHIN, || {
            let log = fs::read_to_string(self.scratch.path().join("log"))?;
            let subjects = Vec::from_iter(log.lines().skip(1));
            ensure!(expected.starts_with(&subjects), "{subjects:#?}");
            Ok((subjects == expected).then_some(()))
        })
    }
}

/// Repeats a command on node 1 until it succeeds.
fn run(cluster: &mut Cluster, line: &str) -> anyhow::Result<()> {
    poll::until(line, WITHIN, || {
        let answer = cluster.run(1, line)?;
        println!("{line}: {}", answer.output);
        Ok(answer.ok.then_some(()))
    })
}

fn upload(cluster: &mut Cluster, bytes: Vec<u8>) -> anyhow::Result<()> {
    let (port, _) = serve_once(bytes)?;
    run(
        cluster,
        &format!("net fetch http://{HOST}:{port}/ -o upload"),
    )
}

fn set_receiver(cluster: &mut Cluster, url: &str, password: &str) -> anyhow::Result<()> {
    upload(
        cluster,
        format!("{url}\nuser = ada\npassword = {password}").into(),
    )?;
    run(
        cluster,
        "monitor receiver add ada mail upload --to ada@mail.test",
    )
}

/// A certificate may not be valid yet, or its root not in force, so other errors can come first.
fn expect_test_error(cluster: &mut Cluster, error: &str) -> anyhow::Result<()> {
    poll::until(error, WITHIN, || {
        let answer = cluster.run(1, "monitor test")?;
        println!("{}", answer.output);
        ensure!(!answer.ok, "the mail was sent");
        Ok(answer.output.contains(error).then_some(()))
    })
}

#[test]
fn a_test_mail_needs_a_trusted_server_and_the_right_password() -> anyhow::Result<()> {
    let server = MailServer::start()?;
    let cluster = &mut Cluster::boot(&ClusterConfig::bootstrapped(1, ""))?;

    set_receiver(cluster, &server.starttls_url, "wrong")?;
    expect_test_error(cluster, "unknown authority")?;
    server.make_trusted(cluster)?;
    expect_test_error(cluster, "535 5.7.8")?;

    for url in [&server.starttls_url, &server.implicit_url] {
        set_receiver(cluster, url, PASSWORD)?;
        run(cluster, "monitor test ada")?;
    }

    run(
        cluster,
        "monitor receiver add ada mail upload --to nobody@mail.test --to ada@mail.test",
    )?;
    expect_test_error(cluster, "550 no such user")?;

    let title = "[RayOS] info: test on node 1";
    let mut expected = vec![title; 3];
    for (kind, line) in [
        ("ntfy", title),
        ("slack", "info: test on node 1"),
        ("discord", "info: test on node 1"),
        ("webhook", "firing"),
        ("heartbeat", "/heartbeat"),
    ] {
        let secrets = format!("{}/{kind}\ntoken = s3cret", server.https_url);
        upload(cluster, secrets.into())?;
        if kind == "heartbeat" {
            run(cluster, "monitor heartbeat upload --every 24h")?;
        } else {
            run(cluster, &format!("monitor receiver add ada {kind} upload"))?;
            run(cluster, "monitor test ada")?;
        }
        expected.push(line);
    }

    server.expect(&expected)
}

#[test]
#[ignore = "waits minutes for the shipped rule"]
fn a_dead_node_gives_one_mail_and_its_return_another() -> anyhow::Result<()> {
    let server = MailServer::start()?;
    let cluster = &mut Cluster::boot(&ClusterConfig::bootstrapped(3, ""))?;
    run(cluster, "kv set greeting hello")?;
    server.make_trusted(cluster)?;
    // These measure the host.
    run(
        cluster,
        "monitor silence disk-slow 1h; monitor silence ticks-slow 1h",
    )?;
    run(
        cluster,
        "monitor silence problem-io 1h; monitor silence problem-health-predict 1h",
    )?;
    set_receiver(cluster, &server.starttls_url, PASSWORD)?;
    let mails = [
        "[RayOS] warning: node-lost node=1",
        "[RayOS] resolved: node-lost node=1",
        "[RayOS] warning: end",
    ];
    cluster.crash(1)?;
    server.expect(&mails[..1])?;
    cluster.start(&[1])?;
    server.expect(&mails[..2])?;
    // Any duplicate would come before this alert.
    run(cluster, "monitor add end raft_members > 0 for 1m")?;
    server.expect(&mails)
}
