//! A mail server that grants trust by the client's address.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;

use anyhow::{Context, Result, ensure};
use rayos_tests::lab::guest::Guest;
use rayos_tests::lab::pcs::{FLOATING_V6, retry};
use rayos_tests::lab::transient::NotYet;
use rayos_tests::lab::{HOST, Lab, host};
use xtask::compile::service;
use xtask::registry::StockRegistry;

const PORT: u16 = 25;
/// Postfix answers the last command with its decision to relay.
const COMMANDS: [&str; 3] = [
    "HELO client.test",
    "MAIL FROM:<a@client.test>",
    "RCPT TO:<b@example.org>",
];

/// Returns the answer to the last of `COMMANDS`.
fn ask_by_ipv6(lab: &Lab) -> Result<String> {
    let mut stream = BufReader::new(host::connect(lab, FLOATING_V6, PORT)?);
    let mut answer = String::new();
    stream.read_line(&mut answer)?;
    ensure!(answer.starts_with("220 "), "no greeting: {answer}");

    for command in COMMANDS {
        let line = format!("{command}\r\n");
        stream.get_mut().write_all(line.as_bytes())?;
        answer.clear();
        stream.read_line(&mut answer)?;
    }
    Ok(answer)
}

#[test]
#[ignore = "it builds and unpacks an image of Postfix"]
fn postfix_relays_for_a_peer_but_not_for_an_ipv6_client() -> Result<()> {
    // No command should wait for this build.
    xtask::container_runtime::build()?;
    let lab = Lab::new()?;
    let registry = StockRegistry::start_in(lab.namespace())?;
    registry.push_postfix_image()?;
    let listener = lab.in_namespace(|| Ok(TcpListener::bind((HOST, 0))?))?;
    let settings = format!(
        "node=1 founders=1 cluster-key=key-of-the-lab-0123456789abcdef0123 {}",
        service::start(listener)?
    );
    let config = lab.machine().memory_mib(1024).setting(&settings);
    let mut guest = Guest::boot_with_disk(&lab, config, 4096)?;

    for line in [
        format!("cluster address add {FLOATING_V6}"),
        format!("containers registry set {HOST}:{}", registry.port),
        format!("schedule run postfix:1 -d --project mail --name mail-server --port {PORT}"),
    ] {
        retry(&line, || guest.run(&line))?;
    }
    let answer = retry("an answer by IPv6", || ask_by_ipv6(&lab).context(NotYet));
    let log = guest.try_run("schedule logs mail-server")?.1;
    let answer = answer.context(log)?;
    ensure!(answer.contains("Relay access denied"), "{answer}");

    let commands = COMMANDS.map(|it| format!("\"{it}\"")).join(" ");
    guest.run(&format!(
        "containers run postfix:1 --project mail --name mail-client --restart no -- \
         sh -c 'for line in {commands} QUIT; do echo \"$line\"; done | nc server {PORT}'"
    ))?;
    guest.wait_for_output("containers logs mail-client", "250 2.1.5 Ok")?;
    Ok(())
}
