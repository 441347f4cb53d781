//! The OpenAPI description that a node serves.

use super::lab::Lab;
use rayos_kernel::api::web::limits::API_WORKERS_MAX;
use rayos_kernel::shell::catalog::commands;
use rayos_kernel::subsystem::FullCommandName;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// With HTTP/1.0, the body is not chunked and ends with the connection.
const REQUEST: &str = "GET /openapi.json HTTP/1.0\r\n\r\n";
const LEFT_OUT: &[&str] = &[
    "clear",
    "exit",
    "history",
    "pager",
    "width",
    "watch",
    "edit",
    "run",
    "tour",
    "vm console",
    "containers receive",
    "containers secrets receive",
    "containers serve",
    "project get",
    "project put",
    "storage files get",
    "storage files export",
    "backup files get",
    "backup files export",
];

fn download(lab: &mut Lab) -> Value {
    let client = lab.request(0, 80, REQUEST);
    let mut response = Vec::new();
    while lab.socket(client).may_recv() {
        response.extend(lab.receive(client));
        lab.wait_ms(10);
    }
    let response = String::from_utf8(response).unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    assert!(head.starts_with("HTTP/1.1 200 "), "{head}");
    serde_json::from_str(body).unwrap()
}

#[test]
fn every_action_that_works_over_http_is_one_operation() {
    let document = download(&mut Lab::boot(&["api=open"]));
    let mut ids = BTreeSet::new();
    let mut requests = BTreeSet::new();
    for (path, item) in document["paths"].as_object().unwrap() {
        for (method, operation) in item.as_object().unwrap() {
            assert!(
                ids.insert(operation["operationId"].as_str().unwrap()),
                "{path}"
            );

            let mut names = BTreeSet::new();
            for parameter in operation["parameters"].as_array().unwrap() {
                let name = parameter["name"].as_str().unwrap();
                assert!(
                    names.insert((name, parameter["in"].as_str())),
                    "{path} has {name} twice"
                );
                assert!(
                    parameter["in"] != "path" || path.contains(&format!("{{{name}}}")),
                    "{path}"
                );
            }

            requests.insert(format!("{method} {}", path.split("/{").next().unwrap()));
        }
    }

    for command in commands() {
        for action in command.actions {
            let name = FullCommandName { command, action }.to_string();
            let is_mutating = action.access.is_mutating();
            let method = if is_mutating { "post" } else { "get" };
            let request = format!("{method} /api/v1/{}", name.replace(' ', "/"));
            assert_ne!(
                requests.contains(&request),
                LEFT_OUT.contains(&&*name),
                "{name}"
            );
        }
    }

    let sampling = &document["paths"]["/api/v1/trace/sampling/{percent}"]["post"];
    assert_eq!(
        sampling["parameters"][0]["schema"],
        json!({"type": "integer", "format": "int64", "minimum": 0, "maximum": 100})
    );
}

#[test]
fn clients_that_do_not_read_the_description_block_nobody() {
    let mut lab = Lab::boot(&["api=open"]);
    for _ in 0..API_WORKERS_MAX {
        lab.request(1, 80, REQUEST);
    }
    lab.wait_ms(5000);
    assert_eq!(download(&mut lab)["info"]["title"], "RayOS");
}
