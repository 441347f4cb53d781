//! Tests posting alerts to an HTTP server on the peer.

use crate::net::tcp_peer::http::read;
use crate::net::tcp_peer::lab::{Lab, PEER_IP};
use rayos_base::time::Duration;
use rayos_sim::DiskFaults;
use serde_json::Value;

const PORT: u16 = 9093;
const TAKEN: &str = "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";
const BUSY: &str = "HTTP/1.1 503 Busy\r\nRetry-After: 30\r\nContent-Length: 0\r\n\r\n";

/// Returns the request body once it is complete.
fn body(request: &[u8]) -> Option<&[u8]> {
    let text = std::str::from_utf8(request).unwrap();
    let (head, body) = text.split_once("\r\n\r\n")?;
    let length = head.split("Content-Length: ").nth(1)?.lines().next()?;
    (body.len() == length.parse::<usize>().unwrap()).then_some(body.as_bytes())
}

/// Receives the kernel's next alert and responds with `answer`.
fn receive(lab: &mut Lab, answer: &str) -> Value {
    let socket = lab.socket();
    let call = lab.peer.listen(socket, PORT);
    let mut request = Vec::new();
    let mut sent = 0;
    lab.run_until(|peer| {
        let socket = peer.socket(call);
        read(socket, &mut request);
        if body(&request).is_some() && socket.can_send() {
            sent += socket.send_slice(&answer.as_bytes()[sent..]).unwrap();
        }
        sent == answer.len()
    });
    lab.peer.socket(call).close();
    assert!(request.starts_with(b"POST /alerts HTTP/1.1\r\n"));
    serde_json::from_slice(body(&request).unwrap()).unwrap()
}

#[test]
fn a_failing_disk_is_reported_until_it_recovers() {
    let mut lab = Lab::new(0);
    lab.ask(&format!("monitor webhook http://{PEER_IP}:{PORT}/alerts"));
    let set_faults = |lab: &mut Lab, bad_sectors| {
        lab.world.machine(0).disks[0].set_faults(DiskFaults {
            bad_sectors,
            ..DiskFaults::default()
        });
    };
    set_faults(&mut lab, vec![5]);
    lab.ask("disk read disk0 5");
    let fired = receive(&mut lab, BUSY);
    assert_eq!(receive(&mut lab, TAKEN), fired);
    assert_eq!(
        (&fired["version"], &fired["status"]),
        (&"4".into(), &"firing".into())
    );
    let alert = &fired["alerts"][0];
    let labels = &alert["labels"];
    assert_eq!(labels["alertname"], "disk-errors", "{fired}");
    assert_eq!(labels["disk"], "disk0", "{fired}");
    assert_eq!(labels["instance"], "10.77.0.1", "{fired}");
    set_faults(&mut lab, Vec::new());
    let over = receive(&mut lab, TAKEN);
    assert_eq!(over["status"], "resolved");
    assert_eq!(over["alerts"][0]["fingerprint"], alert["fingerprint"]);
    assert_eq!(over["alerts"][0]["startsAt"], alert["startsAt"]);
    assert!(over["alerts"][0]["endsAt"].as_str() > alert["startsAt"].as_str());
}

#[test]
fn a_webhook_added_later_gets_the_alerts_already_firing() {
    let mut lab = Lab::new(0);
    lab.ask("monitor add up uptime > 0s critical");
    lab.run_for(Duration::from_secs(10));
    let alerts = lab.ask("monitor alerts").to_string();
    assert!(alerts.contains("firing"), "{alerts}");
    lab.ask(&format!("monitor webhook http://{PEER_IP}:{PORT}/alerts"));
    let fired = receive(&mut lab, TAKEN);
    assert_eq!(fired["alerts"][0]["labels"]["alertname"], "up", "{fired}");
}
