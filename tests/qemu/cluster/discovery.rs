//! Real kernels on one switch discover each other, or report why they cannot.

use std::time::Duration;

use anyhow::ensure;
use rayos_tests::report::Report;
use rayos_tests::{form, poll};
use xtask::cluster::{Cluster, ClusterConfig, NetworkFaults};

use super::client::{self, wait_for_leader};

const SEEN_WITHIN: Duration = Duration::from_secs(120);

/// The state of peer `of` as seen by node `at`: `joined`, `gone` or `handshaking`.
fn state(cluster: &mut Cluster, at: u8, of: u8) -> anyhow::Result<Option<String>> {
    let answer = cluster.run(at, "cluster peers | json")?;
    let report = Report::parse(&answer.output)?;
    let nodes = report.column("peers", "node")?;
    let index = nodes.iter().position(|node| **node == of);
    let states = report.column("peers", "state")?;
    Ok(index.and_then(|index| Some(states[index].as_str()?.to_string())))
}

fn expect_state(cluster: &mut Cluster, at: u8, of: u8, wanted: &str) -> anyhow::Result<()> {
    let what = format!("node {of} is {wanted} at node {at}");
    poll::until(&what, SEEN_WITHIN, || {
        let state = state(cluster, at, of)?;
        Ok((state.as_deref() == Some(wanted)).then_some(()))
    })
}

fn expect_all(cluster: &mut Cluster, nodes: &[u8], wanted: &str) -> anyhow::Result<()> {
    for at in nodes {
        for of in nodes.iter().filter(|of| *of != at) {
            expect_state(cluster, *at, *of, wanted)?;
        }
    }
    Ok(())
}

#[test]
fn nodes_find_each_other_and_a_wrong_key_is_named_on_both_sides() -> anyhow::Result<()> {
    let mut plan =
        ClusterConfig::new(4).with_node_setting(3, "cluster-key=another-key-0123456789abcdef0123");
    plan.machine = plan
        .machine
        .memory_mib(form::TIGHT_MEMORY_MIB)
        .setting("founders=2");
    plan.keyless_node = Some(4);
    let mut cluster = Cluster::boot(&plan)?;
    expect_all(&mut cluster, &[1, 2], "joined")?;
    for (at, of) in [(1, 3), (3, 1)] {
        let line = format!("node {of} at 10.77.0.{of} has a different cluster-key");
        poll::until(&line, SEEN_WITHIN, || {
            let log = cluster.run(at, "log warn | where source=cluster")?;
            Ok(log.output.contains(&line).then_some(()))
        })?;
        ensure!(
            state(&mut cluster, at, of)?.is_none(),
            "node {of} is a peer"
        );
    }
    cluster.crash(3)?;
    expect_joined_with_token(&mut cluster, 4)
}

/// Checks that a node obtains the cluster key with a join token, and stores the key.
fn expect_joined_with_token(cluster: &mut Cluster, node: u8) -> anyhow::Result<()> {
    run(cluster, 2, "kv set greeting hello")?;
    let line = run(cluster, 2, "raft add")?;
    run(cluster, node, line.trim())?;
    expect_state(cluster, 1, node, "joined")?;
    cluster.crash(node)?;
    cluster.start(&[node])?;
    expect_state(cluster, 1, node, "joined")?;
    let answer = run(cluster, node, "kv get greeting")?;
    ensure!(answer.trim() == "hello", "{answer}");
    Ok(())
}

/// Runs a command that must succeed.
fn run(cluster: &mut Cluster, node: u8, line: &str) -> anyhow::Result<String> {
    client::run(cluster.session(node)?, line)
}

#[test]
#[ignore = "it waits in real time for timeouts that the simulator checks too"]
fn a_cut_link_and_a_dead_node_are_noticed_and_heal() -> anyhow::Result<()> {
    let mut plan = ClusterConfig::bootstrapped(3, "");
    plan.faults = NetworkFaults {
        lost_percent: 5.0,
        doubled_percent: 5.0,
        reordered_percent: 5.0,
        delay: Duration::from_millis(2),
    };
    let mut cluster = Cluster::boot(&plan)?;
    expect_all(&mut cluster, &[1, 2, 3], "joined")?;

    // A one-way link counts as down.
    cluster.cut_link(1, 2)?;
    expect_all(&mut cluster, &[1, 2], "gone")?;
    expect_all(&mut cluster, &[2, 3], "joined")?;
    cluster.switch().heal();
    expect_all(&mut cluster, &[1, 2, 3], "joined")?;

    // The message has several fragments, which the switch may drop. The longest has 55, and a busy host cannot carry
    // those within a message's lifetime.
    let line = format!(
        "cluster ping 2 --size {}",
        form::short_or_long(4000, 66_560)
    );
    poll::until("an answer to a long ping", SEEN_WITHIN, || {
        let ping = cluster.run(1, &line)?;
        // The transport drops a message that takes more than a second.
        let is_dropped = ping.output.contains("not answer");
        ensure!(ping.ok || is_dropped, "{}", ping.output);
        Ok(ping.ok.then_some(()))
    })?;

    let leader = wait_for_leader(&mut cluster)?;
    cluster.crash(leader)?;
    expect_state(&mut cluster, leader % 3 + 1, leader, "gone")?;
    cluster.start(&[leader])?;
    expect_all(&mut cluster, &[1, 2, 3], "joined")
}

mod interop {
    use std::time::{SystemTime, UNIX_EPOCH};

    use anyhow::Context;
    use rayos_tests::browser::Browser;
    use rayos_tests::prometheus::Prometheus;

    use super::*;

    const METRICS_PORT: u16 = 9100;
    /// The number of times that each node is scraped. Scrapes are one second apart.
    const SCRAPES: f64 = 3.0;
    const SCRAPES_LONG: f64 = 300.0;

    #[test]
    fn the_dashboard_and_prometheus_show_a_dead_node_and_its_return() -> anyhow::Result<()> {
        let cluster = &mut Cluster::boot(&ClusterConfig::bootstrapped(3, "api=open"))?;
        expect_all(cluster, &[1, 2, 3], "joined")?;
        let leader = wait_for_leader(cluster)?;
        let witness = leader % 3 + 1;
        // Record the trace before there are other requests.
        run(cluster, witness, "trace sampling 100")?;
        run(cluster, witness, "kv set greeting hello")?;
        let trace = client::latest_set_trace_id(cluster, witness)?;
        // The browser's requests must not evict that trace.
        run(cluster, witness, "trace sampling 0")?;
        let mut ports = Vec::new();
        for node in cluster.node_numbers() {
            ports.push(cluster.forward_port(node, METRICS_PORT)?);
        }
        let prometheus = Prometheus::start(&ports, "max(rayos_cluster_nodes_gone)>0")?;
        run(cluster, witness, "profile start --for 1s")?;
        let mut browser = Browser::open(cluster.host_port(witness, 80).context("no port")?)?;
        browser.run("moves")?;
        browser.run("visit")?;
        // A visitor sees no spans.
        let token = poll::until("a reader's token", SEEN_WITHIN, || {
            // This fails if an earlier attempt has created the user.
            cluster.run(witness, "user create rita")?;
            let answer = cluster.run(witness, "user token create rita")?;
            Ok(answer.ok.then_some(answer.output))
        })?;
        let token = token.lines().next().context("no token")?;
        browser.run(&format!("logIn {token}"))?;
        let node_page = format!("nodes/{witness}");
        let pages = form::select_cases(vec![node_page.as_str()], || {
            vec!["traces", "profile", node_page.as_str()]
        });
        for page in pages {
            browser.run(&format!("judge {page}"))?;
        }
        browser.run(&format!("judge traces/{trace} trace"))?;
        let (scrapes, within) = if form::is_long_run() {
            (SCRAPES_LONG, Duration::from_secs(3000))
        } else {
            (SCRAPES, SEEN_WITHIN)
        };
        poll::until("scrapes of all nodes", within, || {
            let has_scraped = prometheus.has_scraped(ports.len(), scrapes)?;
            Ok(has_scraped.then_some(()))
        })?;
        let complaints = prometheus.errors()?;
        ensure!(complaints.is_empty(), "{complaints:#?}");

        let killed = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis();
        cluster.crash(leader)?;
        let seen: u128 = browser.run(&format!("lost {leader}"))?.parse()?;
        println!("dashboard: a dead leader shows after {} ms", seen - killed);
        expect_alert(&prometheus, true)?;
        cluster.start(&[leader])?;
        expect_alert(&prometheus, false)?;
        let problems = browser.run("problems")?;
        ensure!(problems.is_empty(), "the browser's console: {problems}");
        Ok(())
    }

    fn expect_alert(prometheus: &Prometheus, is_wanted: bool) -> anyhow::Result<()> {
        let what = format!("Prometheus' alert: {is_wanted}");
        poll::until(&what, SEEN_WITHIN, || {
            Ok((prometheus.is_firing()? == is_wanted).then_some(()))
        })
    }
}
