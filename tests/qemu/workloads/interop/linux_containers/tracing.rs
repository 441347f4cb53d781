//! One trace from a client, through the mesh and an application, to S3.

use std::fs::{self, File};
use std::net::TcpListener;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use rayos_tests::poll;
use xtask::examples::install_python_package;
use xtask::process::{self, KillOnDrop};
use xtask::workspace::TempDir;

use super::{RegistrySite, WITHIN};

/// A stock collector of OTLP. Debian has none, and the Jaeger of conda-forge is older than OTLP.
const ROTEL: &str = "rotel==0.0.1a15";
const ROTEL_OPTIONS: &str = "start --exporter blackhole --debug-log traces --debug-log-verbosity detailed \
    --otlp-grpc-endpoint 127.0.0.1:0 --otlp-http-endpoint";

const CLIENT_SPAN: &str = "00f067aa0ba902b7";
/// The name and the kind of each span. Each is the parent of the next.
const CHAIN: [(&str, &str); 5] = [
    ("mesh", "SPAN_KIND_SERVER"),
    ("attempt", "SPAN_KIND_CLIENT"),
    ("GET /note", "SPAN_KIND_SERVER"),
    ("GET", "SPAN_KIND_CLIENT"),
    ("s3", "SPAN_KIND_SERVER"),
];

/// The collector, which prints the spans that it receives.
struct Rotel {
    port: u16,
    _server: KillOnDrop,
    files: TempDir,
}

impl Rotel {
    fn start() -> Result<Self> {
        let program = install_python_package(ROTEL)?.join("rotel/rotel-agent");
        let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
        let files = TempDir::new()?;
        let mut command = process::bound_command(&program);
        command
            .args(ROTEL_OPTIONS.split(' '))
            .arg(address.to_string());
        command.stdout(File::create(files.path().join("log"))?);
        Ok(Self {
            port: address.port(),
            _server: process::spawn_long_lived(command)?,
            files,
        })
    }

    /// Returns the text of each span of `trace` that has not failed.
    fn spans(&self, trace: &str) -> Result<Vec<String>> {
        let log = fs::read_to_string(self.files.path().join("log"))?;
        let spans = log.split("\nSpan #").filter(|it| {
            field(it, "Trace ID") == trace && field(it, "Status code") != "STATUS_CODE_ERROR"
        });
        Ok(spans.map(String::from).collect())
    }
}

fn field<'a>(span: &'a str, name: &str) -> &'a str {
    let mut fields = span.lines().filter_map(|it| it.split_once(':'));
    let found = fields.find(|(key, _)| key.trim() == name);
    found.map_or("", |(_, value)| value.trim())
}

/// Sends requests until one succeeds, and returns its trace.
fn send_request(port: u16) -> Result<String> {
    let mut number = u128::MAX;
    poll::rarely_until("the application's answer", 2 * WITHIN, || {
        number -= 1;
        let trace = format!("{number:032x}");
        let mut curl = Command::new("curl");
        curl.args(["-sS", "--insecure", "--noproxy", "*"])
            .args(["--connect-to", &format!("::127.0.0.1:{port}")])
            .args(["-H", &format!("traceparent: 00-{trace}-{CLIENT_SPAN}-01")])
            .arg("https://app.mesh:8443/note");
        let page = process::checked_output(&mut curl, WITHIN).unwrap_or_default();
        Ok((page.trim() == "remember").then_some(trace))
    })
}

#[test]
#[ignore = "it runs Python in an emulated guest"]
fn a_request_through_the_mesh_to_a_container_and_s3_is_one_trace() -> Result<()> {
    let collector = Rotel::start()?;
    let url = format!("http://10.0.2.2:{}", collector.port);
    let mut site = RegistrySite::boot(3, 1024)?;
    site.registry.push_traced_image()?;
    site.wait_for("diststore start --replicas 3", "started")?;
    poll::until("the object", WITHIN, || {
        Ok(site.nodes.run("diststore put notes/first remember").ok())
    })?;
    site.run(&format!("trace export {url}"))?;
    let options = "--name app -d --expose 80 --bucket notes --memory 256M";
    let run = format!("schedule run traced:1 {options} --env OTEL_EXPORTER_OTLP_ENDPOINT={url}");
    site.expect_within(&run, true, "", 3 * WITHIN)?;

    let host = poll::until("the application's node", 3 * WITHIN, || {
        let rows = site
            .nodes
            .query_rows("schedule containers | where state=ready");
        let rows = rows.unwrap_or_default();
        Ok(rows.first().and_then(|it| it["node"].as_u64()))
    })?;
    let gateway = host as u8 % 3 + 1;
    let trace = send_request(site.nodes.cluster.forward_port(gateway, 8443)?);
    let trace = trace.with_context(|| format!("{:?}", site.nodes.run("schedule logs app")))?;

    let mut parent = CLIENT_SPAN.to_string();
    for (name, kind) in CHAIN {
        let child = poll::until(&format!("the span {name}"), WITHIN, || {
            let mut spans = collector.spans(&trace)?.into_iter();
            Ok(spans.find(|it| field(it, "Parent ID") == parent))
        });
        let child = child.with_context(|| format!("{:?}", collector.spans(&trace)))?;
        ensure!(
            field(&child, "Name") == name && field(&child, "Kind") == kind,
            "{child}"
        );
        parent = field(&child, "ID").to_string();
    }
    Ok(())
}
