//! TLS, HTTP/2 and HTTP/3 on the real kernel, with curl and the node itself as clients.

use std::fs;

use anyhow::ensure;
use rayos_tests::lab::guest::Guest;
use rayos_tests::lab::{GUEST, Lab, shell};

#[test]
fn the_page_is_served_over_tls_http2_and_http3() -> anyhow::Result<()> {
    let lab = Lab::new()?;
    let mut guest = Guest::boot_with_disk(&lab, lab.machine(), 64)?;
    guest.run("mesh register localhost 127.0.0.1:80")?;
    guest.save_ca_certificate(&lab)?;

    let curl = format!("curl -fsS --cacert ca.pem --connect-to ::{GUEST} -w '%{{http_version}}'");
    let page = shell(&lab, &format!("{curl} https://localhost/"))?;
    let page = page.strip_suffix("1.1").unwrap_or_default();
    ensure!(page.ends_with("</html>\n"), "{page}");
    let proxied = shell(&lab, &format!("{curl} https://localhost:8443/"))?;
    ensure!(proxied == format!("{page}2"), "{proxied}");
    // Any server will do as the service: port 9100 answers with an error of its own.
    guest.run("mesh register shop 127.0.0.1:9100")?;
    guest.run("mesh routes add shop --host shop.mesh --to shop")?;
    for (option, version) in [
        ("--http2", "2"),
        ("--tls-max 1.2", "2"),
        ("--http1.1", "1.1"),
    ] {
        let answer = shell(
            &lab,
            &format!("{curl} --no-fail {option} https://shop.mesh/"),
        )?;
        ensure!(
            answer.ends_with(&format!("hosts=NAME\"}}\n{version}")),
            "{answer}"
        );
    }
    guest.run(&format!("net fetch h3://{GUEST}/ -o page"))?;
    fs::write(lab.scratch_dir().path().join("page"), page)?;
    let sum = shell(&lab, "sha256sum page")?;
    ensure!(guest.try_run("sum page")?.1.contains(&sum[..64]));
    guest.check_health()
}
