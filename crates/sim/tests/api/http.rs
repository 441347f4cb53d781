//! The HTTP API in a whole kernel: access, uploads and overload.

use super::lab::Lab;
use rayos_http::limits::HTTP_CONNECTIONS_MAX;
use rayos_kernel::api::web::limits::API_WORKERS_MAX;

const SETTINGS: &str = "token=correct-horse";

fn head(line: &str, length: usize) -> String {
    format!(
        "{line} HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer correct-horse\r\nContent-Length: {length}\r\n\r\n"
    )
}

#[test]
fn a_proxy_to_loopback_grants_nothing() {
    for (settings, status) in [(SETTINGS, 401), ("", 403), ("api=open", 200)] {
        let mut lab = Lab::boot(&[settings]);
        lab.run("mesh register own 127.0.0.1:80");
        lab.run("lb create own 8080");
        lab.run("lb add own 127.0.0.1:80");
        for port in [8000, 8080, 80] {
            let client = lab.request(0, port, "GET /log HTTP/1.1\r\nHost: own\r\n\r\n");
            lab.expect_status(client, status);
        }
    }
}

#[test]
fn other_clients_do_not_see_the_arguments_of_a_request() {
    let mut lab = Lab::boot(&[SETTINGS]);
    lab.run("trace sampling 100");
    let client = lab.request(0, 80, &head("POST /api/v1/kv/set/pin/hunter2", 0));
    lab.expect_status(client, 200);
    let requests = lab.run("api requests");
    assert!(requests.contains("/api/v1/kv "), "{requests}");
    for path in ["api/requests", "history"] {
        let client = lab.request(1, 80, &head(&format!("GET /api/v1/{path}"), 0));
        let shown = String::from_utf8(lab.receive(client)).unwrap();
        assert!(
            shown.contains("\"ok\"") && !shown.contains("hunter2"),
            "{shown}"
        );
    }
}

#[test]
fn an_upload_times_out_only_when_no_data_arrives() {
    let mut lab = Lab::boot(&[SETTINGS]);
    let [slow, stalled] = [0, 1].map(|host| lab.request(host, 80, &head("PUT /secrets/a", 3)));
    for _ in 0..3 {
        lab.wait_ms(25_000);
        lab.send(slow, "x");
    }
    lab.expect_status(slow, 200);
    lab.expect_status(stalled, 408);
}

#[test]
fn uploads_leave_a_worker_for_commands() {
    let mut lab = Lab::boot(&[SETTINGS]);
    for _ in 0..API_WORKERS_MAX {
        lab.request(0, 80, &head("PUT /secrets/a", 3));
    }
    let client = lab.request(0, 80, &head("GET /api/v1/uptime", 0));
    lab.expect_status(client, 200);
}

#[test]
fn a_flood_from_the_address_of_an_operator_neither_blocks_nor_evicts_the_operator() {
    let mut lab = Lab::boot(&[SETTINGS]);
    let upload = lab.request(0, 80, &head("PUT /secrets/a", 1));
    let flood: Vec<_> = (0..HTTP_CONNECTIONS_MAX).map(|_| lab.dial(0, 80)).collect();
    lab.wait_ms(50);
    flood.into_iter().for_each(|it| lab.send(it, "GET /"));
    for host in [0, 1] {
        let client = lab.request(host, 80, &head("GET /api/v1/uptime", 0));
        lab.expect_status(client, 200);
        lab.request(0, 80, "GET /");
    }
    lab.send(upload, "x");
    lab.expect_status(upload, 200);
}
