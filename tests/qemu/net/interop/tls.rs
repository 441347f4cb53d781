//! Tests the TLS server and client against OpenSSL, curl and Python.
//!
//! The node has little memory, so that a flood fills it.

use std::time::Duration;

use anyhow::ensure;
use rayos_tests::lab::guest::Guest;
use rayos_tests::lab::server::Server;
use rayos_tests::lab::{GUEST, HOST, Lab, shell};
use rayos_tests::{form, poll};
use xtask::deadline::Deadline;
use xtask::process;

const TOKEN: &str = "correct-horse-battery";
const WITHIN: Duration = Duration::from_secs(60);
const SCAN_WITHIN: Duration = Duration::from_secs(600);
/// The test keys, as (name, OpenSSL command that generates the key, server port). They cover the SEC 1, PKCS #8 and
/// PKCS #1 formats.
const KEYS: [(&str, &str, u16); 4] = [
    ("p256", "ecparam -genkey -name prime256v1", 9010),
    ("p384", "genpkey -algorithm ec -pkeyopt group:P-384", 9011),
    ("ed25519", "genpkey -algorithm ed25519", 9012),
    ("rsa", "genrsa -traditional", 9013),
];

#[test]
#[ignore = "it floods the node with handshakes"]
fn other_implementations_and_hostile_clients_get_the_right_answers() -> anyhow::Result<()> {
    let lab = Lab::new()?;
    make_files(&lab)?;
    let files = lab.scratch_dir().path().display().to_string();
    let mut server = Server::start(
        &lab,
        "python",
        "python3",
        ["clients/tls/server.py".into(), files],
    )?;

    let mut guest = start_node(&lab)?;
    server.wait_for_log("listening", WITHIN)?;
    guest.save_ca_certificate(&lab)?;

    check_algorithms(&lab)?;
    // Even a node this small serves HTTP/3.
    let client = format!(
        "gtlsclient --handshake-timeout=60s --exit-on-all-streams-close {GUEST} 443 https://rayos/"
    );
    shell(&lab, &format!("{client} 2>&1 | grep -F '[:status: 200]'"))?;

    guest.expect_error(
        &format!("net fetch https://{HOST}:9010/"),
        "unknown authority",
    )?;
    check_certificates(&lab, &mut guest)?;
    check_proxies(&lab, &mut guest)?;

    shell(
        &lab,
        &format!("python3 $clients/tls/client.py {GUEST} ca.pem {TOKEN}"),
    )?;

    let report = guest.run("tls")?;
    println!("{:?}", report.fields("tls")?);
    for counter in ["resumed", "failed", "broken", "evicted"] {
        ensure!(report.number("tls", counter)? > 0, "{counter} is 0");
    }
    check_nothing_is_left(&mut guest)
}

fn start_node(lab: &Lab) -> anyhow::Result<Guest> {
    let config = lab
        .machine()
        .memory_mib(form::TIGHT_MEMORY_MIB)
        .setting(&format!("token={TOKEN}"));
    Guest::boot_with_disk(lab, config, 64)
}

fn check_nothing_is_left(guest: &mut Guest) -> anyhow::Result<()> {
    poll::until("all memory of TLS to be free", WITHIN, || {
        let unused = ("TLS_BYTES_MAX".to_string(), 0);
        Ok(guest.limit_usage()?.contains(&unused).then_some(()))
    })?;
    guest.check_health()
}

/// Creates an RSA root, a P-384 intermediate, and a certificate for each kind of key.
fn make_files(lab: &Lab) -> anyhow::Result<()> {
    let issue = |options: &str| shell(lab, &format!("openssl req -x509 -noenc {options}"));
    issue("-subj /CN=root -newkey rsa:2048 -keyout root.key -out roots.pem")?;
    issue(
        "-subj /CN=middle -newkey ec -pkeyopt group:P-384 -keyout middle.key -out middle.crt -CA roots.pem -CAkey root.key",
    )?;
    for (name, generate, _) in KEYS {
        shell(lab, &format!("openssl {generate} -out {name}.key"))?;
        issue(&format!(
            "-subj /CN={name} -key {name}.key -CA middle.crt -CAkey middle.key -addext basicConstraints=CA:FALSE \
             -addext 'subjectAltName=DNS:{name}.test,DNS:*.{name}.test,IP:{HOST}' | cat - middle.crt >{name}.crt"
        ))?;
    }
    shell(lab, "seq 200000 >large").map(drop)
}

fn handshake(lab: &Lab, options: &str) -> anyhow::Result<String> {
    let client =
        format!("openssl s_client -brief -ign_eof -verify_return_error -connect {GUEST}:443");
    let output = shell(
        lab,
        &format!("printf 'HEAD / HTTP/1.0\\r\\n\\r\\n' | {client} {options}"),
    )?;
    ensure!(output.contains(" 200 OK"), "{options}: {output}");
    Ok(output)
}

fn check_algorithms(lab: &Lab) -> anyhow::Result<()> {
    for options in [
        "-ciphersuites TLS_CHACHA20_POLY1305_SHA256 -groups X25519",
        "-ciphersuites TLS_AES_128_GCM_SHA256 -groups P-256",
        // The node asks for another key share.
        "-ciphersuites TLS_AES_256_GCM_SHA384 -groups P-521:X25519",
        "-servername web.mesh -verify_hostname web.mesh -alpn http/1.1",
        "-tls1_2 -cipher ECDHE-ECDSA-CHACHA20-POLY1305",
        "-tls1_2 -cipher ECDHE-ECDSA-AES128-GCM-SHA256 -groups P-256",
        "-tls1_2 -cipher ECDHE-ECDSA-AES256-GCM-SHA384",
    ] {
        handshake(lab, &format!("-CAfile ca.pem -x509_strict {options}"))?;
    }
    for (options, alert) in [
        ("-tls1_1 -cipher DEFAULT@SECLEVEL=0", "SSL alert number"),
        (
            "-tls1_2 -cipher ALL:!AESGCM:!CHACHA20",
            "alert handshake failure",
        ),
        ("-groups P-521", "alert handshake failure"),
        ("-alpn imap", "alert number 120"),
    ] {
        let output = format!("{:?}", handshake(lab, options));
        ensure!(output.contains(alert), "{options}: {output}");
    }
    Ok(())
}

fn check_certificates(lab: &Lab, guest: &mut Guest) -> anyhow::Result<()> {
    let files = KEYS
        .iter()
        .flat_map(|(name, ..)| [format!("{name}.crt"), format!("{name}.key")]);
    for file in files.chain(["roots.pem".into()]) {
        guest.run(&format!("net fetch http://{HOST}:9000/{file} -o {file}"))?;
    }

    guest.run("tls trust lab roots.pem")?;
    for (name, ..) in KEYS {
        guest.run(&format!("tls import {name} {name}.crt {name}.key"))?;
    }

    // An import with a mismatched key must fail, and leave the previous certificate in use.
    guest.expect_error("tls import rsa rsa.crt p256.key", "the key does not match")?;

    // Like an old television, this client has neither ECDSA, RSA-PSS nor X25519.
    let old = "-tls1_2 -CAfile roots.pem -servername rsa.test -groups P-256 -sigalgs RSA+SHA256";
    for cipher in [
        "AES128-GCM-SHA256",
        "AES256-GCM-SHA384",
        "CHACHA20-POLY1305",
    ] {
        handshake(lab, &format!("{old} -cipher ECDHE-RSA-{cipher}"))?;
    }

    for (name, _, port) in KEYS {
        handshake(
            lab,
            &format!("-tls1_2 -CAfile roots.pem -servername {name}.test"),
        )?;
        for host in [format!("{name}.test"), format!("WWW.{name}.test")] {
            handshake(
                lab,
                &format!("-CAfile roots.pem -servername {host} -verify_hostname {host}"),
            )?;
        }
        guest.run(&format!(
            "net fetch https://{HOST}:{port}/rsa.key -o rsa.key"
        ))?;
    }

    guest.run(&format!("net fetch https://{HOST}:9010/large -o large"))?;
    let sum = shell(lab, "sha256sum large")?;
    ensure!(guest.try_run("sum large")?.1.contains(&sum[..64]));

    // That server has only TLS 1.2, like some registries.
    guest.run(&format!("net fetch https://{HOST}:9002/rsa.key -o rsa.key"))?;
    guest.expect_error(
        &format!("net fetch https://{HOST}:9010/downgrade"),
        "from https to http",
    )
}

fn check_proxies(lab: &Lab, guest: &mut Guest) -> anyhow::Result<()> {
    for (name, options, port) in [
        ("terminate", "7440 --listen tls", 9000),
        ("originate", "7441 --tls ed25519.test --check /", 9012),
        ("wrong", "7442 --tls other.test --check none", 9012),
        (
            "echo",
            "7443 --listen tls --tls p256.test --check none",
            9001,
        ),
    ] {
        guest.run(&format!("lb create {name} {options}"))?;
        guest.run(&format!("lb add {name} {HOST}:{port}"))?;
    }
    guest.run("mesh set web --tls rsa.test")?;
    guest.run(&format!("mesh register web {HOST}:9013"))?;
    let curl = format!("curl -sS --cacert ca.pem --resolve web.mesh:8443:{GUEST} -o got");
    let get = |server: &str| shell(lab, &format!("{curl} {server}/large; cmp got large"));
    get(&format!("https://{GUEST}:7440"))?;
    get(&format!("http://{GUEST}:7441"))?;
    get("https://web.mesh:8443")?;
    ensure!(get(&format!("http://{GUEST}:7442")).is_err());
    let (_, status) = guest.try_run("tls")?;
    ensure!(status.contains("not valid for this name"), "{status}");
    Ok(())
}

#[test]
#[ignore = "the scan makes hundreds of handshakes"]
fn testssl_finds_no_weakness() -> anyhow::Result<()> {
    let lab = Lab::new()?;
    let mut guest = start_node(&lab)?;
    let mut command = lab.namespace().command("testssl")?;
    let options =
        "-p -s -f -P -U --quiet --color 0 --warnings off --nodns none --openssl /usr/bin/openssl";
    let findings = lab.scratch_dir().path().join("findings.csv");
    command.arg("--csvfile").arg(&findings);
    command.args(options.split(' ')).arg(GUEST.to_string());
    let output = process::output(&mut command, Deadline::after(SCAN_WITHIN))?.stdout;
    println!("{output}");
    ensure!(output.contains("offered (OK): final") && output.contains(" Done "));
    ensure!(!output.contains("NOT ok") && !output.contains("VULNERABLE"));
    let findings = std::fs::read_to_string(findings)?;
    let tls12 = findings.lines().find(|it| it.starts_with(r#""TLS1_2""#));
    ensure!(
        tls12.is_some_and(|it| it.contains(r#""OK","offered""#)),
        "{findings}"
    );
    for severity in ["MEDIUM", "HIGH", "CRITICAL"] {
        ensure!(
            !findings.contains(&format!(r#","{severity}","#)),
            "{findings}"
        );
    }
    check_nothing_is_left(&mut guest)
}
