//! Chromium operates the dashboard of a cluster. The steps are in `tests/clients/browser/operate.mjs`.

use anyhow::{Context, ensure};
use rayos_tests::browser::Browser;
use xtask::demo::Demo;
use xtask::guest::build_small_guest;
use xtask::serve_once::serve_once;

const TOKEN: &str = "dashboard-test-token";

#[test]
#[ignore = "a browser beside three nodes is slow"]
fn an_operator_runs_the_cluster_by_keyboard_and_a_reader_cannot() -> anyhow::Result<()> {
    let guest = std::fs::read(build_small_guest()?)?;
    let ticker = wat::parse_str(include_str!("../../../programs/ticker.wat"))?;
    let mut demo = Demo::boot(&format!("token={TOKEN}"))?;
    demo.pull_image("ticker", ticker)?;
    let (port, _) = serve_once(guest)?;
    demo.run(&format!("net fetch http://10.0.2.2:{port}/ -o vmlinuz"))?;
    let mut browser = Browser::open(demo.cluster.host_port(demo.at, 80).context("no port")?)?;
    browser.run(&format!("operate {TOKEN}"))?;
    let problems = browser.run("problems")?;
    ensure!(problems.is_empty(), "the browser's console: {problems}");
    Ok(())
}
