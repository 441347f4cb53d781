//! Tests twelve web servers, written in four languages, on one node.
//!
//! They must keep working while another program (the offender) exceeds its limits, and after a power cut.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use rayos_tests::lab::containers::{ContainerNode, TIMEOUT};
use rayos_tests::lab::{GUEST, Lab};
use rayos_tests::poll;
use xtask::examples;
use xtask::workspace::TempDir;

const LANGUAGES: [(&str, &str); 4] = [
    ("c", "C"),
    ("zig", "Zig"),
    ("ts", "AssemblyScript"),
    ("rs", "Rust"),
];
const POLICIES: [&str; 3] = ["always", "on-failure", "never"];
const GREEDY_PORT: u16 = 8200;
const LIMITS: &str = "--cpu 5% --memory 1M --volume large:/data --disk 1M --bandwidth 64K";
/// The length of a measurement window. The test alternates between short windows with and without the offender, so that
/// host load affects both measurements equally.
const WINDOW: Duration = Duration::from_millis(150);
const WINDOWS: usize = 61;

struct Server {
    image: String,
    name: String,
    policy: &'static str,
    port: u16,
    page: String,
}

fn servers() -> impl Iterator<Item = Server> {
    let all = POLICIES
        .into_iter()
        .flat_map(|policy| LANGUAGES.map(|it| (policy, it)));
    all.zip(8100..)
        .map(|((policy, (extension, language)), port)| Server {
            image: format!("web-{extension}"),
            name: format!("{extension}-{policy}"),
            policy,
            port,
            page: format!("<h1>hello from {language}</h1>"),
        })
}

fn request(port: u16) -> anyhow::Result<TcpStream> {
    let mut stream = TcpStream::connect_timeout(&(GUEST, port).into(), TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    Ok(stream)
}

/// Total requests per second, with one request always outstanding on each server.
fn rate(lab: &Lab) -> anyhow::Result<f64> {
    lab.in_namespace(|| {
        let begun = Instant::now();
        let mut answered = 0.0;
        let mut open = std::collections::VecDeque::new();
        for server in servers() {
            open.push_back((request(server.port)?, server));
        }
        while let Some((mut stream, server)) = open.pop_front() {
            let mut page = String::new();
            stream.read_to_string(&mut page)?;
            ensure!(page.contains(&server.page), "{}: {page}", server.name);
            answered += 1.0;
            if begun.elapsed() < WINDOW {
                open.push_back((request(server.port)?, server));
            }
        }
        Ok(answered / begun.elapsed().as_secs_f64())
    })
}

/// Returns the servers' relative throughput while the offender runs, and the offender's run time in seconds.
fn relative_throughput(node: &mut ContainerNode, name: &str) -> anyhow::Result<(f64, f64)> {
    let mut pairs = [(0.0, 0.0); WINDOWS];
    let mut ran = 0.0;
    for (with, without) in &mut pairs {
        *without = rate(&node.lab)?;
        let begun = Instant::now();
        node.guest.run(&format!("containers resume {name}"))?;
        *with = rate(&node.lab)?;
        node.guest.run(&format!("containers pause {name}"))?;
        ran += begun.elapsed().as_secs_f64();
    }
    pairs.sort_by(|a, b| (a.0 / a.1).total_cmp(&(b.0 / b.1)));
    let (with, without) = pairs[WINDOWS / 2];
    println!(
        "{name}: the servers keep {:.0} % of {without:.0} requests/s",
        100.0 * with / without
    );
    Ok((with / without, ran))
}

/// Checks that a program that hogs `resource` is held to its limit; returns the servers' relative throughput.
fn run_offender(node: &mut ContainerNode, resource: &str) -> anyhow::Result<f64> {
    let begun = Instant::now();
    node.run_container(
        "greedy-c",
        resource,
        &format!("{LIMITS} --port {GREEDY_PORT} -- {resource}"),
    )?;
    node.guest.run(&format!("containers pause {resource}"))?;
    let before = begun.elapsed().as_secs_f64();

    let stream = node.lab.in_namespace(|| request(GREEDY_PORT))?;
    let reader = std::io::BufReader::new(stream.try_clone()?);
    let download = thread::spawn(move || reader.bytes().map_while(Result::ok).count());
    let (ratio, ran) = relative_throughput(node, resource)?;
    stream.shutdown(Shutdown::Both)?;
    let bytes = download.join().ok().context("the client broke")? as f64;

    let busy = node
        .container_field(resource, "busy_ns")?
        .as_f64()
        .context("no time")?
        / 1e9;
    // The CPU range exceeds the 5 % limit, because time spent paused also counts towards the throttling delay.
    let (got, allowed, unit) = match resource {
        "memory" | "disk" => (node.logs(resource)?.parse()?, 512.0..=1024.0, "KiB"),
        "network" => (
            bytes / 1024.0 / begun.elapsed().as_secs_f64(),
            8.0..=72.0,
            "KiB/s",
        ),
        _ => (100.0 * busy / (before + ran), 0.1..=10.0, "% of a core"),
    };
    println!("{resource}: the offender got {got:.1} {unit}");
    ensure!(allowed.contains(&got), "{resource} is not held");

    node.guest.run(&format!("containers stop {resource}"))?;
    Ok(ratio)
}

fn expect_in_browser(lab: &Lab, server: &Server) -> anyhow::Result<()> {
    let url = format!("http://{GUEST}:{}/", server.port);
    let profile = format!(
        "--user-data-dir={}/browser",
        lab.scratch_dir().path().display()
    );
    let arguments = [
        "--headless",
        "--no-sandbox",
        "--no-proxy-server",
        &profile,
        "--dump-dom",
        &url,
    ];
    let page = lab.run("chromium", &arguments)?;
    ensure!(page.contains(&server.page), "{}: {page}", server.name);
    Ok(())
}

fn expect_policies(node: &mut ContainerNode) -> anyhow::Result<()> {
    for Server {
        name,
        policy,
        port,
        page,
        ..
    } in servers()
    {
        let state = if policy == "never" {
            "stopped"
        } else {
            "running"
        };
        poll::until(&format!("{name} to be {state}"), TIMEOUT, || {
            Ok(node
                .container_field(&name, "state")
                .ok()
                .filter(|it| it == state))
        })?;
        if policy == "never" {
            node.guest.run(&format!("containers start {name}"))?;
        }
        ensure!(node.curl(port, "/", &[])?.contains(&page), "{name}");
    }
    Ok(())
}

#[test]
#[ignore = "it fetches compilers and measures for minutes"]
fn twelve_servers_outlast_offenders_and_a_power_cut() -> anyhow::Result<()> {
    let scratch = TempDir::new()?;
    let mut modules = vec![examples::build("tests/programs/greedy.c", scratch.path())?];
    for (extension, _) in LANGUAGES {
        modules.push(examples::build(
            &format!("examples/web.{extension}"),
            scratch.path(),
        )?);
    }
    let mut node = ContainerNode::boot("native", &modules)?;

    for Server {
        image,
        name,
        policy,
        port,
        page,
    } in servers()
    {
        let handler = if image == "web-rs" {
            "--handler cgi"
        } else {
            ""
        };
        node.run_container(
            &image,
            &name,
            &format!("--port {port} --restart {policy} {handler}"),
        )?;
        ensure!(node.curl(port, "/", &[])?.contains(&page), "{name}");
    }

    let mut min_ratio = f64::MAX;
    for resource in ["cpu", "memory", "disk", "network", "output"] {
        min_ratio = min_ratio.min(run_offender(&mut node, resource)?);
    }

    node.cut_power()?;
    expect_policies(&mut node)?;
    servers()
        .take(LANGUAGES.len())
        .try_for_each(|it| expect_in_browser(&node.lab, &it))?;
    node.guest.check_health()?;

    ensure!(
        min_ratio >= 0.9,
        "the servers kept only {min_ratio:.2} of their rate"
    );
    Ok(())
}
