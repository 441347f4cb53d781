//! The services of `clients.rs` once more over TLS. Every client but h2load checks the node's certificate.

use std::fs;
use std::time::Duration;

use anyhow::ensure;
use rayos_tests::lab::guest::Guest;
use rayos_tests::lab::server::Server;
use rayos_tests::lab::{GUEST, HOST, Lab, shell};

const WITHIN: Duration = Duration::from_secs(180);

pub fn check(lab: &Lab, guest: &mut Guest) -> anyhow::Result<()> {
    // Create the certificate early: it is valid from now, and the node's clock may be a second slow.
    shell(
        lab,
        "openssl req -x509 -noenc -subj /CN=secure -newkey ed25519 -keyout secure.key -out roots.pem \
         -addext subjectAltName=DNS:secure.test -addext basicConstraints=CA:FALSE",
    )?;
    let root = guest.ask("tls authority")?.lines("")?.join("\n");
    fs::write(lab.scratch().path().join("ca.pem"), root)?;
    for version in ["1.1", "2"] {
        for (service, path) in [
            ("nginx", "large"),
            ("nginx2", "large"),
            ("node2", "echo -T large"),
        ] {
            let rest =
                format!("{path} --http{version} -w '%{{http_version}}' -o got; cmp got large");
            assert_eq!(curl(lab, service, &rest)?, version);
        }
    }
    shell(
        lab,
        &format!("/usr/bin/python3 $clients/mesh/client.py {GUEST}:8443 ca.pem"),
    )?;
    for (path, count) in [("", 2000), ("large", 16)] {
        let output = shell(
            lab,
            &format!("h2load -n{count} -c8 -m8 '-H:authority: nginx' https://{GUEST}:8443/{path}"),
        )?;
        println!("h2load over TLS: {output}");
        ensure!(output.contains("protocol: h2") && output.contains(&format!(" {count} succeeded")));
    }
    check_instance(lab, guest)?;
    check_browser(lab)
}

fn curl(lab: &Lab, service: &str, rest: &str) -> anyhow::Result<String> {
    shell(
        lab,
        &format!(
            "curl -sS --cacert ca.pem --connect-to ::{GUEST} https://{service}.mesh:8443/{rest}"
        ),
    )
}

/// HTTP/2 over TLS from the node to an instance.
fn check_instance(lab: &Lab, guest: &mut Guest) -> anyhow::Result<()> {
    let files = lab.scratch().path().display().to_string();
    let mut server = Server::start(
        lab,
        "secure",
        "node",
        ["clients/tls/http2.mjs".into(), files],
    )?;
    server.expect("listening", WITHIN)?;
    guest.ask(&format!(
        "net fetch http://{HOST}:9001/roots.pem -o tls/roots.pem"
    ))?;
    guest.ask("tls reload")?;
    guest.ask("mesh set secure --protocol http2 --tls secure.test")?;
    guest.ask(&format!("mesh register secure {HOST}:9443"))?;
    assert_eq!(
        curl(lab, "secure", " -H 'X-Forwarded-Proto: http'")?,
        "https https",
        "{}",
        guest.attempt("tls")?.1
    );
    Ok(())
}

fn check_browser(lab: &Lab) -> anyhow::Result<()> {
    shell(
        lab,
        "cp $clients/tls/page.html tls.html; mkdir -p .pki/nssdb",
    )?;
    shell(lab, "certutil -d .pki/nssdb -A -n rayos -t C,, -i ca.pem")?;
    let arguments = [
        &format!("HOME={}", lab.scratch().path().display()),
        "chromium",
        "--headless",
        "--no-sandbox",
        "--no-proxy-server",
        "--enable-logging=stderr",
        &format!("--host-resolver-rules=MAP *.mesh {GUEST}"),
        &format!("https://nginx.mesh:8443/tls.html#{GUEST}"),
    ];
    let mut browser = Server::start(lab, "chromium-tls", "env", arguments)?;
    browser.expect("\"result: ", WITHIN)?;
    ensure!(browser.count("result: h2 true") == 1, "{}", browser.log());
    Ok(())
}
