//! Chromium operates the dashboard of a cluster. The steps are in `tests/clients/browser/operate.mjs`.

use anyhow::{Context, ensure};
use rayos_tests::browser::Browser;
use rayos_tests::report::Report;
use xtask::demo::Demo;
use xtask::guest::build_small_guest;
use xtask::serve_once::serve_once;

const TOKEN: &str = "dashboard-test-token";
const NIGHT: &str = "name: night
services:
  app: {image: crasher, restart: on-failure}
  report: {image: crasher, cron: \"@yearly\"}
";
/// How much of a log a power cut may lose.
const LOSS_NS_MAX: u64 = 5_000_000_000;

#[test]
#[ignore = "a browser beside three nodes is slow"]
fn an_operator_runs_the_cluster_by_keyboard_and_a_reader_cannot() -> anyhow::Result<()> {
    let guest = std::fs::read(build_small_guest()?)?;
    let ticker = wat::parse_str(include_str!("../../../programs/ticker.wat"))?;
    let mut demo = Demo::boot(&format!("token={TOKEN}"))?;
    demo.pull_image("ticker", ticker)?;
    let (port, _) = serve_once(guest)?;
    demo.run(&format!("net fetch http://10.0.2.2:{port}/ -o vmlinuz"))?;
    browse(&demo, "operate")?;
    crash_and_lose_power(&mut demo)?;
    browse(&demo, "investigate")
}

fn browse(demo: &Demo, command: &str) -> anyhow::Result<()> {
    let mut browser = Browser::open(demo.cluster.host_port(demo.at, 80).context("no port")?)?;
    browser.run(&format!("{command} {TOKEN}"))?;
    let problems = browser.run("problems")?;
    ensure!(problems.is_empty(), "the browser's console: {problems}");
    Ok(())
}

fn crash_and_lose_power(demo: &mut Demo) -> anyhow::Result<()> {
    let crasher = wat::parse_str(include_str!("../../../programs/crasher.wat"))?;
    demo.pull_image("crasher", crasher.clone())?;
    // Node 1 serves the page, and must show these too.
    demo.at = 2;
    demo.pull_image("other", crasher)?;
    demo.run("containers create other --name remote")?;
    demo.run("storage create spare --type block --size 1M")?;
    demo.at = 1;
    demo.run("mesh routes add front --host shop.example --path / --to shop-web")?;

    let (port, _) = serve_once(NIGHT.as_bytes().to_vec())?;
    demo.run(&format!("net fetch http://10.0.2.2:{port}/ -o night.yml"))?;
    demo.run("schedule apply night.yml --detach")?;
    demo.wait_until("the service crashes", |demo| {
        let answer = demo.cluster.run(demo.at, "project logs night --tail 2")?;
        Ok(answer.output.contains("exit code 3"))
    })?;
    let crashed_ns = uptime_ns(demo)?;
    demo.wait_until("the log must be on disk", |demo| {
        Ok(uptime_ns(demo)? >= crashed_ns + LOSS_NS_MAX)
    })?;
    for node in demo.cluster.node_numbers() {
        demo.cluster.crash(node)?;
    }
    demo.cluster.start(&[1, 2, 3])?;
    demo.wait_until("all nodes are back", |demo| {
        let nodes = demo.query_rows("schedule nodes").unwrap_or_default();
        Ok(nodes.len() == 3 && nodes.iter().all(|it| it["state"] == "ready"))
    })?;

    // A run after the boot must not stand in for the one before.
    let until = format!("--until {}ms", uptime_ns(demo)? / 1_000_000);
    for (command, expected) in [
        ("project logs night", "last words"),
        ("cluster timeline --service night-app", "exit code 3"),
        (
            "observe history --service night-app",
            "service_memory_bytes",
        ),
    ] {
        let output = demo.run(&format!("{command} {until} | json"))?;
        ensure!(output.contains(expected), "{command}: {output}");
    }
    Ok(())
}

fn uptime_ns(demo: &mut Demo) -> anyhow::Result<u64> {
    Report::query(demo.cluster.session(demo.at)?, "uptime | json")?.number("uptime", "uptime_ns")
}
