//! One node with python-zeroconf for multicast DNS, Unbound for DNS over TLS, and chrony for NTP with a key.

use std::fs;
use std::time::Duration;

use anyhow::ensure;
use rayos_tests::lab::guest::Guest;
use rayos_tests::lab::server::Server;
use rayos_tests::lab::{GUEST, HOST, Lab, shell};

const WITHIN: Duration = Duration::from_secs(120);
const KEY: &str = "2b7e151628aed2a6abf7158809cf4f3c";

#[test]
fn stock_programs_find_the_node_and_give_it_names_and_the_time() -> anyhow::Result<()> {
    let lab = Lab::new()?;
    let files = lab.scratch_dir().path().display().to_string();
    let host = HOST.to_string();
    shell(
        &lab,
        &format!(
            "echo 7 AES128 HEX:{KEY} >keys; \
             openssl req -x509 -noenc -subj /CN=dns -newkey ed25519 -keyout dns.key -out roots.pem \
             -addext subjectAltName=DNS:dns.test -addext basicConstraints=CA:FALSE"
        ),
    )?;
    let _chrony = Server::chrony(&lab, &[&format!("keyfile {files}/keys")])?;
    let mut unbound = unbound(&lab, &files)?;
    let mut pages = Server::start(
        &lab,
        "pages",
        "python3",
        ["clients/quic/instance.py", &files],
    )?;
    let settings = format!("ntp={HOST} ntp-key=7:{KEY} dns={HOST} dns-tls=dns.test");
    let mut guest = Guest::boot_with_disk(&lab, lab.machine().setting(&settings), 64)?;

    let mut zeroconf = Server::start(
        &lab,
        "zeroconf",
        "/usr/bin/python3",
        ["clients/names/mdns.py", &host],
    )?;
    zeroconf.wait_for_log(&format!("found {GUEST}"), WITHIN)?;
    ensure!(guest.run("net mdns")?.number("mdns", "conflicts")? > 0);
    guest.save_ca_certificate(&lab)?;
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

    unbound.wait_for_log("start of service", WITHIN)?;
    pages.wait_for_log("listening", WITHIN)?;
    ensure!(
        !guest.try_run("net dns host.lab.example")?.0,
        "it trusts an unknown server"
    );
    guest.trust_roots(9000)?;
    guest.expect_output("net dns host.lab.example", "192.0.2.7")?;

    guest.wait_for_output("date", "synchronized, authenticated")?;
    ensure!(!guest.try_run("status all")?.1.contains(KEY));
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
