//! Traces of the requests that applications get.

use crate::api::lab::Lab;
use crate::assert_contains;
use crate::cluster::s3::boot;
use rayos_base::span::Span;
use rayos_sim::programs;

const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
const CLIENT_SPAN: &str = "00f067aa0ba902b7";

/// Sends a request of `TRACE` to the first node, and returns the response.
fn get(lab: &mut Lab, port: u16, target: &str) -> String {
    let header = format!("traceparent: 00-{TRACE}-{CLIENT_SPAN}-01");
    let request = format!("GET {target} HTTP/1.1\r\nHost: app\r\n{header}\r\n\r\n");
    let client = lab.request(0, port, &request);
    lab.wait_ms(300);
    String::from_utf8(lab.receive(client)).unwrap()
}

#[track_caller]
fn span(lab: &mut Lab, node: usize, name: &str) -> Span {
    let mut ended = lab.world.kernel(node).cx().spans.ended_spans().1;
    let found = ended.rfind(|it| it.name == name && it.context.trace.to_string() == TRACE);
    found.unwrap_or_else(|| panic!("no span {name}")).clone()
}

#[test]
fn the_mesh_a_handler_and_s3_continue_the_trace_of_a_client() {
    let lab = &mut boot();
    let program = programs::compile("cgi").unwrap();
    lab.world.put_file(1, "cgi.wasm", &program).unwrap();
    lab.world
        .exec_ok(1, "containers run cgi.wasm --port 8081 --handler cgi");
    lab.run("mesh set app --check none");
    lab.run("mesh register app 10.77.0.2:8081");
    lab.wait_ms(1000);

    let page = get(lab, 8000, "/cart?token=hunter2");
    let request = span(lab, 0, "mesh");
    let attempt = span(lab, 0, "attempt");
    assert_eq!(request.parent.unwrap().to_string(), CLIENT_SPAN);
    assert_eq!(attempt.parent, Some(request.context.span));
    assert_eq!(span(lab, 1, "handler").parent, Some(attempt.context.span));
    assert_contains(&page, &format!("HTTP_TRACEPARENT={}", attempt.context));

    assert_contains(
        &get(lab, 9000, "/notes/first?X-Amz-Signature=hunter2"),
        "<Code>",
    );
    assert_eq!(span(lab, 0, "s3").parent.unwrap().to_string(), CLIENT_SPAN);

    let shown = lab.run(&format!("trace show {TRACE} --json"));
    for part in [
        "path=/cart",
        "backend=10.77.0.2:8081",
        "status=200",
        "path=/notes/first",
    ] {
        assert_contains(&shown, part);
    }
    assert!(!shown.contains("hunter2"), "{shown}");
}
