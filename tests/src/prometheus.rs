//! A Prometheus server that scrapes the nodes.

use std::fs::{self, File};
use std::net::TcpListener;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::Value;
use xtask::process;
use xtask::serve_once::request_once;
use xtask::workspace::TempDir;

use crate::poll;

const ANSWER_WITHIN: Duration = Duration::from_secs(60);
const READY_WITHIN: Duration = Duration::from_secs(120);

/// A Prometheus process, killed on drop.
pub struct Prometheus {
    _child: process::KillOnDrop,
    port: u16,
    scratch: TempDir,
}

impl Prometheus {
    /// Starts Prometheus, which scrapes the local ports in `targets` every second. An alert named `fault` fires when
    /// the expression `alert` holds.
    pub fn start(targets: &[u16], alert: &str) -> anyhow::Result<Prometheus> {
        let scratch = TempDir::new()?;
        let targets: Vec<String> = targets
            .iter()
            .map(|port| format!("'127.0.0.1:{port}'"))
            .collect();
        let targets = targets.join(", ");
        let config = scratch.path().join("prometheus.yml");
        fs::write(
            &config,
            format!(
                "global: {{scrape_interval: 1s, evaluation_interval: 1s}}\n\
                 rule_files: [rules.yml]\n\
                 scrape_configs: [{{job_name: rayos, static_configs: [{{targets: [{targets}]}}]}}]\n"
            ),
        )?;
        fs::write(
            scratch.path().join("rules.yml"),
            format!("groups: [{{name: rayos, rules: [{{alert: fault, expr: '{alert}'}}]}}]\n"),
        )?;

        // If another program takes the port in the meantime, Prometheus exits and the test fails.
        let port = TcpListener::bind(("127.0.0.1", 0))?.local_addr()?.port();
        let program = process::find_program("prometheus").context("no Prometheus")?;
        let child = process::bound_command(&program)
            .arg(format!("--config.file={}", config.display()))
            .arg(format!("--storage.tsdb.path={}", scratch.path().display()))
            .arg(format!("--web.listen-address=127.0.0.1:{port}"))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::create(scratch.path().join("log"))?)
            .spawn()
            .context("cannot start Prometheus")?;

        let prometheus = Prometheus {
            _child: process::KillOnDrop(child),
            port,
            scratch,
        };
        poll::until("a Prometheus that answers", READY_WITHIN, || {
            Ok(prometheus.get("/api/v1/targets").ok())
        })?;
        Ok(prometheus)
    }

    fn get(&self, path: &str) -> anyhow::Result<Value> {
        let request = format!("GET {path} HTTP/1.0\r\n\r\n");
        let answer = String::from_utf8(request_once(self.port, &request, ANSWER_WITHIN)?)?;
        let (_, body) = answer.split_once("\r\n\r\n").context("no answer")?;
        let answer: Value = serde_json::from_str(body).with_context(|| answer.clone())?;
        ensure!(answer["status"] == "success", "{path}: {answer}");
        Ok(answer["data"].clone())
    }

    /// Evaluates `expression`, which must contain no spaces; returns one value per series.
    pub fn query(&self, expression: &str) -> anyhow::Result<Vec<f64>> {
        let data = self.get(&format!("/api/v1/query?query={expression}"))?;
        let series = data["result"].as_array().context("no result")?;
        let values = series.iter().map(|one| one["value"][1].as_str());
        let values = values.map(|value| Ok(value.context("no value")?.parse()?));
        values.collect()
    }

    /// Whether each target has been scraped successfully at least `times` times.
    pub fn has_scraped(&self, targets: usize, times: f64) -> anyhow::Result<bool> {
        let scrapes = self.query("sum_over_time(up[1h])")?;
        Ok(scrapes.len() == targets && scrapes.iter().all(|count| *count >= times))
    }

    /// Whether the alert is firing.
    pub fn is_firing(&self) -> anyhow::Result<bool> {
        let alerts = self.get("/api/v1/alerts")?;
        let alerts = alerts["alerts"].as_array().context("no alerts")?;
        Ok(alerts.iter().any(|alert| alert["state"] == "firing"))
    }

    /// Scrape errors, and the warnings and errors in Prometheus's log.
    pub fn errors(&self) -> anyhow::Result<Vec<String>> {
        let targets = self.get("/api/v1/targets")?;
        let targets = targets["activeTargets"].as_array().context("no targets")?;
        let errors = targets.iter().filter_map(|it| it["lastError"].as_str());
        // Ignore timeouts. A scrape may take only one second, which is too short on a slow host.
        let errors = errors.filter(|it| !it.is_empty() && !it.contains("deadline exceeded"));
        let errors = errors.map(String::from);
        let log = fs::read_to_string(self.scratch.path().join("log"))?;
        let log = log
            .lines()
            .filter(|line| line.contains("level=warn") || line.contains("level=error"));
        Ok(errors.chain(log.map(String::from)).collect())
    }
}
