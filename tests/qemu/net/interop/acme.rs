//! Gets certificates from Pebble, the test server of Let's Encrypt.

use std::time::Duration;

use rayos_tests::lab::guest::Guest;
use rayos_tests::lab::server::Server;
use rayos_tests::lab::{GUEST, HOST, Lab, shell};
use rayos_tests::poll;

const WITHIN: Duration = Duration::from_secs(120);

const BIND_FILES: [(&str, &str); 3] = [
    (
        "named.conf",
        r#"include "tsig.key"; controls {};
        options { pid-file none; session-keyfile none; recursion no; dnssec-validation no; notify no;
            listen-on port 8053 { any; }; listen-on-v6 { none; }; };
        zone "test" { type primary; file "test.zone"; update-policy { grant rayos zonesub TXT; }; };"#,
    ),
    (
        "test.zone",
        "$TTL 60\n@ SOA ns admin 1 60 60 60 60\n@ NS ns\nns A 192.0.2.1\n\
         _acme-challenge.web TXT foreign\n_acme-challenge.shop CNAME account\n",
    ),
    (
        "account.json",
        r#"{"username": "user", "password": "password", "subdomain": "account"}"#,
    ),
];

/// Starts Pebble, and a server for the files of the lab.
fn start_pebble(lab: &Lab, lifetime_secs: u32) -> anyhow::Result<[Server; 2]> {
    Ok([
        Server::shell(lab, "files", "python3 -m http.server 9000")?,
        Server::pebble(lab, lifetime_secs)?,
    ])
}

/// Boots a node that trusts Pebble. `dns_probe` must succeed once the name server is ready.
fn start_node(lab: &Lab, dns_probe: &str) -> anyhow::Result<Guest> {
    let mut guest = Guest::boot_with_disk(lab, lab.machine(), 64)?;
    let probe = format!(
        "curl -fsk -o issuer.pem https://{HOST}:15000/roots/0 && curl -s {HOST}:9000 && {dns_probe}"
    );
    poll::until("the servers to listen", WITHIN, || {
        Ok(shell(lab, &probe).ok())
    })?;
    guest.trust_roots(9000)?;
    Ok(guest)
}

fn order(guest: &mut Guest, arguments: &str) -> anyhow::Result<()> {
    guest.run(&format!(
        "tls acme add {arguments} --directory https://{HOST}:14000/dir"
    ))?;
    Ok(())
}

fn wait_for_certificate(guest: &mut Guest) -> anyhow::Result<()> {
    poll::until("the certificate", WITHIN, || {
        let status = guest.try_run("tls status")?.1;
        anyhow::ensure!(!status.contains("next try"), "{status}");
        Ok(status.contains("issued").then_some(()))
    })
}

#[test]
fn curl_accepts_the_certificate_that_a_node_has_ordered() -> anyhow::Result<()> {
    let lab = Lab::new()?;
    let _pebble = start_pebble(&lab, 86_400)?;
    let _dns = Server::shell(
        &lab,
        "dns",
        &format!("pebble-challtestsrv -defaultIPv4 {GUEST} -defaultIPv6 ''"),
    )?;
    let mut guest = start_node(&lab, &format!("curl -s {HOST}:8055"))?;
    order(&mut guest, "web.test www.web.test")?;
    wait_for_certificate(&mut guest)?;
    for (name, version) in [("web.test", "1.3"), ("www.web.test", "1.2")] {
        shell(
            &lab,
            &format!(
                "curl -fsS --tls-max {version} --cacert issuer.pem --connect-to ::{GUEST} https://{name}/ca.pem"
            ),
        )?;
    }
    guest.check_health()
}

/// Verifies the certificate that the node serves for `name`, and returns its serial number.
fn serial(lab: &Lab, name: &str) -> anyhow::Result<String> {
    shell(
        lab,
        &format!(
            "openssl s_client -verify_return_error -CAfile issuer.pem -connect {GUEST}:443 -servername {name} \
             -verify_hostname {name} </dev/null >served.pem"
        ),
    )?;
    shell(lab, "openssl x509 -in served.pem -noout -serial")
}

/// Waits until the node has `count` records, and checks that it has kept the foreign record.
fn wait_for_records(lab: &Lab, count: usize) -> anyhow::Result<()> {
    let dig = format!("dig +short -p 8053 @{HOST} TXT _acme-challenge.web.test");
    poll::until(&format!("{count} TXT records"), WITHIN, || {
        let records = shell(lab, &dig)?;
        anyhow::ensure!(records.contains("foreign"), "{records}");
        let has_all = records.lines().count() == count + 1;
        Ok(has_all.then_some(()))
    })
}

#[test]
#[ignore = "needs BIND, and waits two minutes for a renewal"]
fn a_wildcard_is_issued_and_renewed_through_bind() -> anyhow::Result<()> {
    let lab = Lab::new()?;
    for (name, text) in BIND_FILES {
        std::fs::write(lab.scratch_dir().path().join(name), text)?;
    }
    shell(
        &lab,
        "PATH=$PATH:/usr/sbin; tsig-keygen rayos >tsig.key; tsig-keygen rayos >wrong.key",
    )?;
    let _pebble = start_pebble(&lab, 180)?;
    let _bind = Server::shell(&lab, "named", "named -g -n 1 -c named.conf")?;
    let _acme_dns = Server::shell(&lab, "acme-dns", "python3 $clients/tls/acme_dns.py")?;
    let mut guest = start_node(&lab, &format!("dig -p 8053 @{HOST} SOA test"))?;
    for file in ["tsig.key", "wrong.key", "account.json"] {
        guest.run(&format!("net fetch http://{HOST}:9000/{file} -o {file}"))?;
    }
    for provider in [
        format!("wrong wrong.key --server {HOST}:8053"),
        format!("slow tsig.key --server {HOST}:8053 --wait 1h"),
        format!("bind tsig.key --server {HOST}:8053 --wait 1s"),
        format!("api account.json --server https://{HOST}:9443 --wait 1s"),
    ] {
        guest.run(&format!("tls dns add {provider}"))?;
    }

    order(&mut guest, "mail.test --dns wrong")?;
    poll::until("the order to fail", WITHIN, || {
        let status = guest.try_run("tls status")?.1;
        Ok(status.contains("rejected the TSIG key").then_some(()))
    })?;
    guest.run("tls acme remove mail.test")?;

    // A cancelled order leaves no record.
    order(&mut guest, "web.test --dns slow")?;
    wait_for_records(&lab, 1)?;
    guest.run("tls acme remove web.test")?;
    wait_for_records(&lab, 0)?;

    order(&mut guest, "*.shop.test --dns api")?;
    wait_for_certificate(&mut guest)?;
    serial(&lab, "www.shop.test")?;
    guest.run("tls acme remove *.shop.test")?;

    order(&mut guest, "*.web.test web.test --dns bind")?;
    wait_for_certificate(&mut guest)?;
    let first = serial(&lab, "www.web.test")?;
    anyhow::ensure!(serial(&lab, "web.test")? == first);
    wait_for_records(&lab, 0)?;
    poll::until("the renewal", 2 * WITHIN, || {
        let is_renewed = serial(&lab, "www.web.test")? != first;
        Ok(is_renewed.then_some(()))
    })?;
    wait_for_records(&lab, 0)?;
    guest.check_health()
}
