//! Tests the kernel's HTTP server and client against the peer.

use crate::net::tcp_peer::lab::{LOSSES, Lab, PEER_IP, SEEDS};
use rayos_base::seeds::seeds;
use smoltcp::socket::tcp::{RecvError, Socket};

const PORT: u16 = 80;

/// Appends all received bytes to `to`.
pub fn read(socket: &mut Socket<'_>, to: &mut Vec<u8>) {
    while socket.can_recv() {
        let take = |bytes: &mut [u8]| (bytes.len(), to.extend_from_slice(bytes));
        socket.recv(take).unwrap();
    }
}

/// Sends a GET request and reads until the kernel's FIN.
fn get(lab: &mut Lab, path: &str) -> String {
    let socket = lab.socket();
    let call = lab.connect(socket, PORT);
    let request = format!("GET {path} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n");
    let mut sent = 0;
    let mut received = Vec::new();
    lab.run_until(|peer| {
        let socket = peer.socket(call);
        if socket.can_send() {
            sent += socket.send_slice(&request.as_bytes()[sent..]).unwrap();
        }
        read(socket, &mut received);
        socket.recv_slice(&mut []) == Err(RecvError::Finished)
    });
    // The peer closes its half only now.
    lab.peer.socket(call).close();
    lab.expect_no_connection();
    String::from_utf8(received).unwrap()
}

#[test]
fn a_page_is_whole_when_the_kernel_has_closed_its_half_for_any_seed() {
    let whole = get(&mut Lab::new(0), "/reports.js");
    let (_, whole) = whole.split_once("\r\n\r\n").unwrap();
    for seed in seeds(SEEDS) {
        let mut lab = Lab::new(seed);
        lab.inject_faults(&LOSSES);
        let page = get(&mut lab, "/reports.js");
        let (head, body) = page.split_once("\r\n\r\n").unwrap();
        assert!(head.starts_with("HTTP/1.1 200 OK\r\n"), "{head}");
        assert!(body == whole, "another page");
    }
}

/// A text of `lines` distinct lines.
fn text(lines: usize) -> String {
    (0..lines).map(|line| format!("line {line}\n")).collect()
}

#[test]
fn the_kernel_fetches_what_the_peer_serves_for_any_seed() {
    for seed in seeds(SEEDS) {
        let mut lab = Lab::new(seed);
        let socket = lab.socket();
        let call = lab.peer.listen(socket, PORT);
        let body = text(1 + lab.prng.below(1000) as usize);
        let answer = format!("HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\n\r\n{body}");

        lab.type_line(&format!("net fetch http://{PEER_IP}/"));
        // Connect before enabling packet loss, because address resolution gives up after three tries.
        lab.run_until(|peer| !peer.socket(call).is_listening());
        // Four losses in a row would exceed the client's timeout.
        lab.inject_faults(&LOSSES[..2]);

        let mut request = Vec::new();
        let mut sent = 0;
        lab.run_until(|peer| {
            let socket = peer.socket(call);
            read(socket, &mut request);
            if request.ends_with(b"\r\n\r\n") && socket.can_send() {
                sent += socket.send_slice(&answer.as_bytes()[sent..]).unwrap();
            }
            sent == answer.len()
        });
        // Closing the connection marks the end of the body.
        lab.peer.socket(call).close();

        let output = lab.answer();
        assert_eq!(
            output["report"][0]["fields"]["body_bytes"],
            body.len(),
            "{output}"
        );
        let lines = output["report"][1]["lines"].as_array().unwrap();
        let lines: Vec<&str> = lines.iter().map(|line| line.as_str().unwrap()).collect();
        assert_eq!(lines.join("\n"), body);

        lab.expect_no_connection();
    }
}
