//! Tests that slow uploads do not starve mesh or load balancer clients.

use crate::api::lab::Lab;

const PORTS: [u16; 2] = [8000, 8080];
const ATTACKER: usize = 0;
const SERVER: usize = 2;
const POST: &str = "POST / HTTP/1.1\r\nHost: web\r\nContent-Length: 99999999\r\n\r\n";
const GET: &str = "GET / HTTP/1.1\r\nHost: web\r\n\r\n";
const CLIENTS: usize = 5;

/// Returns how many clients on `host` get a response while `count` slow uploads are open.
///
/// Each upload sends `bytes` bytes twice a second. The server reads only the start of each request.
fn served_beside_uploads(port: u16, host: usize, count: usize, bytes: usize) -> usize {
    let mut lab = Lab::boot(&[""]);
    lab.run("mesh register web 10.77.0.102:80");
    lab.run("mesh set web --check none");
    lab.run("lb create web 8080 --check none");
    lab.run("lb add web 10.77.0.102:80");

    let response = format!("HTTP/1.1 200 OK\r\nContent-Length: 2000\r\n\r\n{:2000}", "");
    let mut servers: Vec<_> = (0..count + 150).map(|_| lab.listen(SERVER, 80)).collect();
    let mut uploads = Vec::new();
    let mut clients = Vec::new();

    // Run long enough for a SYN to be retransmitted: the node drops SYNs until an upload is old enough to evict.
    for round in 0..80 {
        uploads.retain(|(stream, _)| lab.socket(*stream).is_open());
        for _ in 0..(count - uploads.len()).min(if round < 10 { 30 } else { 2 }) {
            uploads.push((lab.dial(ATTACKER, port), Some(POST)));
        }
        if round >= 40 && clients.len() < CLIENTS {
            clients.push((lab.dial(host, port), Some(GET)));
        }

        for (stream, head) in uploads.iter_mut().chain(&mut clients) {
            if let Some(head) = head.take_if(|_| lab.socket(*stream).may_send()) {
                lab.send(*stream, head);
            }
        }
        for (stream, _) in uploads.iter().skip(round % 5).step_by(5) {
            lab.send(*stream, vec![b'x'; bytes]);
        }

        servers.retain(|server| {
            let request = lab.receive(*server);
            if request.starts_with(b"GET") {
                lab.send(*server, &response);
            }
            !request.starts_with(b"POST")
        });

        lab.wait_ms(100);
        let queued = clients.iter().map(|it| lab.socket(it.0).recv_queue());
        if queued.sum::<usize>() == CLIENTS * response.len() {
            break;
        }
    }

    let received = clients.iter().map(|(stream, _)| lab.receive(*stream));
    received.filter(|it| it == response.as_bytes()).count()
}

#[test]
fn slow_uploads_leave_connections_even_for_their_own_address() {
    // The node allows 512 connections, and each upload uses two of them.
    let served = PORTS.map(|port| served_beside_uploads(port, ATTACKER, 270, 1));
    assert_eq!(served, [CLIENTS; 2]);
}

#[test]
fn stalled_uploads_leave_buffers_for_other_clients_of_the_server() {
    let served = PORTS.map(|port| served_beside_uploads(port, 1, 150, 4000));
    assert_eq!(served, [CLIENTS; 2]);
}
