//! A port scan and a token-guessing attack against the real kernel in the lab.

use std::io::{Read, Write};
use std::net::Ipv4Addr;
use std::time::Duration;

use rayos_tests::lab::guest::Guest;
use rayos_tests::lab::{GUEST, HOST, Lab, host};
use rayos_tests::poll;

const TOKEN: &str = "correct-horse";
const ATTACKER: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 66);
const DECOY: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 67);
const WITHIN: Duration = Duration::from_secs(60);

#[test]
fn a_guesser_is_blocked_and_the_decoy_of_a_scan_is_not() {
    scan_and_guess(|lab| {
        for port in 1..=40 {
            for source in [DECOY, HOST] {
                host::start_connect(lab, source, port).unwrap();
            }
        }
    });
}

/// Runs a port scan and then guesses tokens. The `scan` closure must probe ports from both `HOST` and `DECOY`.
fn scan_and_guess(scan: impl FnOnce(&Lab)) {
    let lab = Lab::new().unwrap();
    let config = lab
        .machine()
        .setting(&format!("token={TOKEN} threat=respond"));
    let mut guest = Guest::boot_in(&lab, &config).unwrap();
    for address in [ATTACKER, DECOY] {
        lab.add_address(address).unwrap();
    }
    scan(&lab);
    for round in 0..10 {
        // The last response may be cut off when the attacker is blocked.
        let _ = status(&lab, ATTACKER, &format!("password{round}"));
    }
    let events = poll::until("the block", WITHIN, || {
        let events = guest.run("threat events")?;
        let is_blocked = events
            .column("events", "response")?
            .iter()
            .any(|it| *it == "block");
        Ok(is_blocked.then_some(events))
    })
    .unwrap();
    let column = |name| events.column("events", name).unwrap();
    let rows = column("target").into_iter().zip(column("response"));
    let mut rows: Vec<_> = rows
        .map(|(target, response)| format!("{target} {response}").replace('"', ""))
        .collect();
    rows.sort();
    let expected = [
        format!("{HOST} monitor"),
        format!("{ATTACKER} block"),
        format!("{DECOY} monitor"),
    ];
    assert_eq!(rows, expected);
    println!("from evidence to response, in ns: {:?}", column("took_ns"));

    let blocked = host::start_connect(&lab, ATTACKER, 80).unwrap();
    assert_eq!(status(&lab, DECOY, TOKEN).unwrap(), "HTTP/1.1 200");
    // Frames are handled in order, so an answer to the earlier SYN would have arrived.
    assert!(blocked.peer_addr().is_err());
    guest.run("threat undo 3").unwrap();
    assert_eq!(status(&lab, ATTACKER, TOKEN).unwrap(), "HTTP/1.1 200");
    guest.check_health().unwrap();
}

/// Sends a request from one of the lab's addresses; returns the start of the status line.
fn status(lab: &Lab, source: Ipv4Addr, token: &str) -> anyhow::Result<String> {
    lab.in_namespace(|| {
        let mut stream = host::connect_from(source, 80)?;
        stream.set_read_timeout(Some(WITHIN))?;
        let head = format!("Host: {GUEST}\r\nAuthorization: Bearer {token}");
        stream.write_all(format!("GET /api/v1/version HTTP/1.1\r\n{head}\r\n\r\n").as_bytes())?;
        let mut start = [0; 12];
        stream.read_exact(&mut start)?;
        Ok(String::from_utf8_lossy(&start).into())
    })
}

mod interop {
    use super::*;

    #[test]
    fn the_decoy_of_nmap_is_not_blocked() {
        // Disable nmap's ARP probes, whose short timeout could make the node appear to be down.
        let options = "-n -Pn --send-ip --disable-arp-ping --max-retries 0 --max-rtt-timeout 100ms";
        let scan = format!("{options} -sS -p 1-40 -D {DECOY},ME {GUEST}");
        scan_and_guess(|lab| {
            lab.run("nmap", &scan.split(' ').collect::<Vec<_>>())
                .unwrap();
        });
    }
}
