//! Tests the services of `clients.rs` over TLS.
//!
//! Every client except h2load verifies the node's certificate.

use std::time::Duration;

use anyhow::ensure;
use rayos_tests::browser;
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
    guest.save_ca_certificate(lab)?;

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

    shell(lab, "cp $clients/tls/page.html tls.html")?;
    let url = format!("https://nginx.mesh:8443/tls.html#{GUEST}");
    browser::expect_result(lab, &[&url], "h2 true")
}

fn curl(lab: &Lab, service: &str, rest: &str) -> anyhow::Result<String> {
    shell(
        lab,
        &format!(
            "curl -sS --cacert ca.pem --connect-to ::{GUEST} https://{service}.mesh:8443/{rest}"
        ),
    )
}

/// Checks that the node can reach a service instance with HTTP/2 over TLS.
fn check_instance(lab: &Lab, guest: &mut Guest) -> anyhow::Result<()> {
    let files = lab.scratch_dir().path().display().to_string();
    let mut server = Server::start(
        lab,
        "secure",
        "node",
        ["clients/tls/http2.mjs".into(), files],
    )?;
    server.wait_for_log("listening", WITHIN)?;
    guest.trust_roots(9001)?;
    guest.run("mesh set secure --protocol http2 --tls secure.test")?;
    guest.run(&format!("mesh register secure {HOST}:9443"))?;
    assert_eq!(
        curl(lab, "secure", " -H 'X-Forwarded-Proto: http'")?,
        "https https",
        "{}",
        guest.try_run("tls")?.1
    );
    Ok(())
}
