//! `examples/prometheus`, deployed as its guide says.

use std::fs;

use anyhow::{Context, Result, ensure};
use rayos_tests::lab;
use rayos_tests::lab::pcs::{FLOATING, SSH_OPTIONS};
use serde_json::Value;
use xtask::workspace::{self, TempDir};

use super::{ApplicationSite, NODES, with_cluster};

/// `web` serves the same at two ports, and offers only one. `other` is in another network.
const SHOP: &str = "name: shop
services:
  web:
    image: tinyproxy:1
    command: [sh, -c, 'echo orders 7 > /tmp/stats; httpd -p 8081 -h /tmp; exec httpd -f -p 8080 -h /tmp']
    labels: {prometheus.io/scrape: 'true', prometheus.io/port: '8080', prometheus.io/path: /stats}
    deploy: {replicas: 2}
  other: {image: 'tinyproxy:1', command: [sleep, 1d], networks: [apart]}
networks:
  apart:
";

fn deploy(applications: &ApplicationSite) -> Result<()> {
    let registry = applications.start_registry()?;
    registry.push_prometheus_image()?;
    let scratch = TempDir::new()?;
    fs::write(scratch.path().join("shop.yaml"), SHOP)?;
    let example = workspace::root().join("examples/prometheus");
    let ssh = format!("ssh {SSH_OPTIONS} {FLOATING}");
    let directory = scratch.path().display();
    for line in [
        format!("cp -r '{}' '{directory}'", example.display()),
        format!("{ssh} user create prometheus --role reader --project prometheus"),
        format!(
            "{ssh} user token create prometheus --expires never | sed -n 1p > '{directory}/prometheus/token'"
        ),
        format!("scp {SSH_OPTIONS} -r '{directory}/prometheus' {FLOATING}:/projects/"),
        format!("{ssh} schedule apply /projects/prometheus/compose.yaml"),
        format!("{ssh} schedule apply - < '{directory}/shop.yaml'"),
    ] {
        lab::shell(&applications.site.lab, &line)?;
    }
    Ok(())
}

/// Waits until `count` targets have delivered a metric, and returns the labels of one.
fn wait_for_series(applications: &ApplicationSite, metric: &str, count: usize) -> Result<Value> {
    applications.retry(metric, || {
        let line = format!("curl -sSf -m 30 'http://{FLOATING}:9090/api/v1/query?query={metric}'");
        let answer: Value = serde_json::from_str(&lab::shell(&applications.site.lab, &line)?)?;
        let series = answer["data"]["result"].as_array().context("no result")?;
        ensure!(series.len() >= count, "{answer}");
        Ok(series[0]["metric"].clone())
    })
}

#[test]
#[ignore = "it installs three PCs, and runs Prometheus in an emulated guest"]
fn prometheus_scrapes_nodes_and_replicas_and_reaches_nothing_else() -> Result<()> {
    with_cluster(|applications, _| {
        deploy(applications)?;
        wait_for_series(applications, "rayos_memory_total_bytes", NODES.len())?;
        let labels = wait_for_series(applications, "orders", 2)?;
        ensure!(labels["service"] == "shop-web", "{labels}");
        let offered = labels["instance"].as_str().context("no instance")?;
        let private = offered.replace(":8080", ":8081");
        let docker = applications.site.docker(FLOATING)?;
        for (container, server, expected) in [
            ("prometheus-prometheus-1", offered, "orders 7"),
            ("shop-web-1", private.as_str(), "orders 7"),
            ("prometheus-prometheus-1", private.as_str(), "can't connect"),
            ("prometheus-prometheus-1", "10.78.0.1:80", "can't connect"),
            ("shop-other-1", offered, "can't connect"),
            ("shop-other-1", "10.78.0.1:9100", "can't connect"),
        ] {
            let fetch = format!("/bin/busybox wget -qO- http://{server}/stats");
            let output = docker.run(&format!("docker exec {container} {fetch} 2>&1 || true"))?;
            ensure!(
                output.contains(expected),
                "{container} to {server}: {output}"
            );
        }
        Ok(())
    })
}
