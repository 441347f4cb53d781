//! Tests QUIC and HTTP/3 against ngtcp2, aioquic and Chromium.
//!
//! The cases come from the public interop runner. Cases that need a network simulator are left out.

use std::fs;
use std::time::Duration;

use anyhow::ensure;
use rayos_tests::lab::guest::Guest;
use rayos_tests::lab::server::Server;
use rayos_tests::lab::{BRIDGE, GUEST, HOST, Lab, PREFIX_LEN, shell};
use rayos_tests::{browser, poll};
use xtask::examples;

const AIOQUIC: &str = "aioquic==1.9.3";
const WITHIN: Duration = Duration::from_secs(180);
const CHACHA20: &str = "--ciphers=NORMAL:-VERS-ALL:+VERS-TLS1.3:-CIPHER-ALL:+CHACHA20-POLY1305";
/// Test cases: the name, ngtcp2's options, and the node's counter that must increase.
const CASES: [(&str, &str, &str); 8] = [
    (
        "transfer",
        "--max-data=64K --max-stream-data-bidi-local=16K",
        "handshakes",
    ),
    ("chacha20", CHACHA20, "handshakes"),
    (
        "another key share",
        "--groups=-GROUP-ALL:+GROUP-SECP521R1:+GROUP-SECP256R1",
        "handshakes",
    ),
    (
        "version negotiation",
        "-v 0x1a2a3a4a --preferred-versions=v1",
        "version_negotiations",
    ),
    (
        "key update",
        "--key-update=1ms --delay-stream=200ms",
        "key_updates",
    ),
    ("loss", "--tx-loss=0.05 --rx-loss=0.05", "packets_lost"),
    (
        "rebinding",
        "--change-local-addr=100ms --nat-rebinding --delay-stream=300ms",
        "address_changes",
    ),
    ("retry", "", "retries"),
];

#[test]
fn other_implementations_get_every_byte_over_http3() -> anyhow::Result<()> {
    let aioquic = examples::python_package_with_dependencies(AIOQUIC)?;
    let python = format!(
        "PYTHONPATH={} python3 $clients/quic/client.py {GUEST}",
        aioquic.display()
    );

    let lab = Lab::new()?;
    shell(
        &lab,
        "seq 200000 >large; echo small >small; mkdir got; cp $clients/quic/page.html .; \
         openssl req -x509 -noenc -subj /CN=host -newkey rsa:2048 -keyout host.key -out roots.pem \
         -addext subjectAltName=IP:10.77.0.1 -addext basicConstraints=CA:FALSE",
    )?;
    let files = lab.scratch_dir().path().display().to_string();
    let mut instance = Server::start(
        &lab,
        "instance",
        "python3",
        ["clients/quic/instance.py", &files],
    )?;

    let config = lab
        .machine()
        .memory_mib(256)
        .setting("token=correct-horse-battery");
    let mut guest = Guest::boot_with_disk(&lab, config, 64)?;
    instance.wait_for_log("listening", WITHIN)?;
    guest.run(&format!("mesh register web {HOST}:9000"))?;
    guest.save_ca_certificate(&lab)?;

    let mut results = vec![
        ("Alt-Svc", check_alt_svc(&lab)),
        ("aioquic", shell(&lab, &python).map(drop)),
        ("Chromium", check_browser(&lab)),
        ("multiplexing", check_multiplexing(&lab)),
    ];
    for (name, options, counter) in CASES {
        if name == "retry" {
            shell(&lab, &format!("{python} flood"))?;
        }
        results.push((name, download(&lab, &mut guest, options, counter)));
    }

    let report = guest.run("net quic")?;
    println!("{:?} {:?}", report.fields("quic")?, report.fields("http3")?);
    results.push(("fetch", check_fetches(&lab, &mut guest)));
    results.retain(|(_, result)| result.is_err());
    ensure!(results.is_empty(), "{results:#?}");
    ensure!(report.number("quic", "errors")? + report.number("http3", "protocol_errors")? == 0);

    check_block(&lab, &mut guest)?;
    guest.check_health()
}

/// Checks that blocking a host as a threat also blocks its UDP traffic.
fn check_block(lab: &Lab, guest: &mut Guest) -> anyhow::Result<()> {
    const ATTACKER: &str = "10.77.0.66";
    let namespace = lab.namespace();
    namespace.run_ip(&format!("addr add {ATTACKER}/{PREFIX_LEN} dev {BRIDGE}"))?;
    namespace.run_ip(&format!("route add {GUEST} dev {BRIDGE} src {ATTACKER}"))?;
    download(lab, guest, "", "handshakes")?;
    guest.run(&format!("threat respond block {ATTACKER}"))?;
    let blocked = download(lab, guest, "--handshake-timeout=2s", "handshakes");
    ensure!(blocked.is_err(), "a blocked host got the file");
    Ok(())
}

fn check_multiplexing(lab: &Lab) -> anyhow::Result<()> {
    let client = ngtcp2("-n 300 --no-quic-dump --no-http-dump", "small");
    let count = shell(lab, &format!("{client} 2>&1 | grep -cF '[:status: 200]'"))?;
    ensure!(count.trim() == "300", "{count} answers");
    Ok(())
}

fn download(lab: &Lab, guest: &mut Guest, options: &str, counter: &str) -> anyhow::Result<()> {
    let before = guest.run("net quic")?.number("quic", counter)?;
    let client = ngtcp2(&format!("-q --download=got {options}"), "large");
    shell(
        lab,
        &format!("rm -f got/large; {client}; cmp got/large large"),
    )?;
    ensure!(
        guest.run("net quic")?.number("quic", counter)? > before,
        "{counter} did not rise"
    );
    Ok(())
}

fn ngtcp2(options: &str, path: &str) -> String {
    format!(
        "gtlsclient --handshake-timeout=60s --timeout=60s --exit-on-all-streams-close {options} \
         {GUEST} 8443 https://web.mesh:8443/{path}"
    )
}

fn check_alt_svc(lab: &Lab) -> anyhow::Result<()> {
    let curl = |to: u16, url: &str| {
        shell(
            lab,
            &format!(
                "curl -sS --http1.1 --cacert ca.pem --connect-to ::{GUEST}:{to} -D - -o index {url}"
            ),
        )
    };
    ensure!(curl(8443, "https://web.mesh:8443/small")?.contains("Alt-Svc: h3=\":8443\""));
    ensure!(!curl(80, "http://rayos/")?.contains("Alt-Svc"));
    ensure!(curl(443, "https://rayos:4443/")?.contains("Alt-Svc: h3=\":4443\""));
    Ok(())
}

/// Checks Chromium. QUIC is forced, because Chromium follows `Alt-Svc` only with a public CA.
fn check_browser(lab: &Lab) -> anyhow::Result<()> {
    let force = format!("--origin-to-force-quic-on=web.mesh:8443,{GUEST}:443");
    let url = format!("https://web.mesh:8443/page.html#{GUEST}");
    browser::expect_result(lab, &[&force, &url], "h3 true")
}

/// Checks that the node can fetch from an ngtcp2 server that sends a Retry and drops packets.
fn check_fetches(lab: &Lab, guest: &mut Guest) -> anyhow::Result<()> {
    let files = lab.scratch_dir().path().display();
    let line = format!(
        "cd {files}; exec gtlsserver --handshake-timeout=60s -q -V -t 0.02 -r 0.02 -d . {HOST} 4433 host.key roots.pem"
    );
    let _server = Server::start(lab, "ngtcp2", "sh", ["-c", &line])?;
    poll::until("ngtcp2 to listen", WITHIN, || {
        Ok(lab.run("ss", &["-uln"])?.contains(":4433").then_some(()))
    })?;
    let fetch = format!("net fetch h3://{HOST}:4433/large -o large");
    guest.expect_error(&fetch, "unknown authority")?;
    guest.trust_roots(9000)?;
    let length = fs::metadata(lab.scratch_dir().path().join("large"))?.len();
    guest.expect_output(&fetch, &length.to_string())?;
    Ok(())
}
