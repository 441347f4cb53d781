//! One node with python-zeroconf for multicast DNS, Unbound for DNS over TLS, and chrony for NTP with a key.

use std::fs::{self, File};
use std::net::IpAddr;
use std::time::Duration;

use anyhow::ensure;
use rayos_tests::lab::guest::Guest;
use rayos_tests::lab::server::Server;
use rayos_tests::lab::{GUEST, HOST, Lab, shell};
use rayos_tests::poll;
use xtask::qemu::devices::Device;

const WITHIN: Duration = Duration::from_secs(120);
const KEY: &str = "2b7e151628aed2a6abf7158809cf4f3c";

#[test]
fn stock_programs_find_the_node_and_give_it_names_and_the_time() -> anyhow::Result<()> {
    let lab = Lab::new()?;
    let (files, host) = (lab.scratch().path().display().to_string(), HOST.to_string());
    shell(
        &lab,
        &format!(
            "echo 7 AES128 HEX:{KEY} >keys; \
             openssl req -x509 -noenc -subj /CN=dns -newkey ed25519 -keyout dns.key -out roots.pem \
             -addext subjectAltName=DNS:dns.test -addext basicConstraints=CA:FALSE"
        ),
    )?;
    let settings = [
        format!("keyfile {files}/keys"),
        format!("pidfile {files}/chronyd.pid"),
    ];
    let common = [
        "-d",
        "-x",
        "-u",
        "root",
        "local stratum 10",
        "allow all",
        "cmdport 0",
    ];
    let _chrony = Server::start(
        &lab,
        "chronyd",
        "chronyd",
        common.map(String::from).into_iter().chain(settings),
    )?;
    let mut unbound = unbound(&lab, &files)?;
    let mut pages = Server::start(
        &lab,
        "pages",
        "python3",
        ["clients/quic/instance.py", &files],
    )?;
    let image = lab.scratch().path().join("disk.img");
    File::create(&image)?.set_len(64 << 20)?;
    let mut shape = lab.shape().virtio(Device::disk(image));
    for setting in format!("ntp={HOST} ntp-key=7:{KEY} dns={HOST} dns-tls=dns.test").split(' ') {
        shape = shape.setting(setting);
    }
    let mut guest = Guest::boot(&shape)?;
    guest.expect_reachable(&lab, IpAddr::V4(GUEST))?;
    guest.format_disk()?;

    let mut zeroconf = Server::start(
        &lab,
        "zeroconf",
        "/usr/bin/python3",
        ["clients/names/mdns.py", &host],
    )?;
    zeroconf.expect(&format!("found {GUEST}"), WITHIN)?;
    ensure!(guest.ask("net mdns")?.number("mdns", "conflicts")? > 0);
    let root = guest.ask("tls authority")?.lines("")?.join("\n");
    fs::write(lab.scratch().path().join("ca.pem"), root)?;
    let curl = |url| {
        shell(
            &lab,
            &format!("curl -fsS --cacert ca.pem --connect-to ::{GUEST} {url}"),
        )
    };
    curl("https://rayos-2.local/")?;
    ensure!(
        curl("http://rayos.local/").is_err(),
        "it answers for another host's name"
    );

    unbound.expect("start of service", WITHIN)?;
    pages.expect("listening", WITHIN)?;
    ensure!(
        !guest.attempt("net dns host.lab.example")?.0,
        "it trusts an unknown server"
    );
    guest.ask(&format!(
        "net fetch http://{HOST}:9000/roots.pem -o tls/roots.pem"
    ))?;
    guest.ask("tls reload")?;
    let (is_ok, output) = guest.attempt("net dns host.lab.example")?;
    ensure!(is_ok && output.contains("192.0.2.7"), "{output}");

    poll::until("the time of chrony", WITHIN, || {
        Ok(guest
            .attempt("date")?
            .1
            .contains("synchronized, authenticated")
            .then_some(()))
    })?;
    ensure!(!guest.attempt("status")?.1.contains(KEY));
    guest.check_health()
}

/// Starts Unbound, listening for TLS only.
fn unbound(lab: &Lab, files: &str) -> anyhow::Result<Server> {
    let path = format!("{files}/unbound.conf");
    let settings = format!(
        "server:\ninterface: {HOST}@853\ntls-port: 853\ndo-udp: no\naccess-control: 0.0.0.0/0 allow\n\
         tls-service-key: {files}/dns.key\ntls-service-pem: {files}/roots.pem\n\
         username: \"\"\nchroot: \"\"\npidfile: \"\"\nuse-syslog: no\nmodule-config: iterator\n\
         local-zone: . static\nlocal-data: \"host.lab.example A 192.0.2.7\"\n"
    );
    fs::write(&path, settings)?;
    Server::start(lab, "unbound", "unbound", ["-d", "-c", &path])
}
