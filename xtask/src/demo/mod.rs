//! `demo`: runs a web shop on three nodes under load.
//!
//! The demo updates the shop, moves it between nodes, and kills the leader.

mod customers;

use std::io::{self, IsTerminal};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde_json::{Map, Value};

use crate::cluster::{Cluster, ClusterConfig};
use crate::doctor::{self, Purpose};
use crate::examples;
use crate::kernel::{self, BuildProfile};
use crate::outcome::Outcome;
use crate::serve_once::serve_once;
use crate::workspace::TempDir;

const SERVICES: [&str; 4] = ["shop", "cart", "stock", "search"];
const REPLICAS: usize = 3;
const MESH_PORT: u16 = 8000;
const STEP_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Boot three nodes, run a shop on them, and update, move and break it under load
#[derive(clap::Args, Debug)]
pub struct Options {}

pub fn command(_: &Options) -> anyhow::Result<ExitCode> {
    doctor::ensure_installed(&[Purpose::Build, Purpose::Run, Purpose::Programs])?;
    let scratch = TempDir::new()?;
    let program = examples::build("examples/web.rs", scratch.path())?;
    kernel::ensure_built(BuildProfile::Quick)?;
    let _cluster = run_demo(std::fs::read(program)?)?;
    if io::stdin().is_terminal() {
        println!("the cluster keeps running; press Enter to stop it");
        io::stdin().read_line(&mut String::new())?;
    }
    Ok(Outcome::Success.into())
}

/// Runs the demo with `program` as the HTTP handler, timing each step. Requests may fail only when a node is killed.
pub fn run_demo(program: Vec<u8>) -> anyhow::Result<Cluster> {
    let began = Instant::now();
    let mut demo = Demo::boot("")?;
    let leader = demo.leader()?;
    println!(
        "booted 3 nodes in {:.1?}; node {leader} leads",
        began.elapsed()
    );
    demo.deploy(program)?;
    demo.change(
        "rolled out a new version of shop",
        &format!("{} --env VERSION=2", run_line("shop")),
    )?;
    demo.migrate()?;
    demo.kill_leader()?;
    let node = demo.at;
    demo.change(
        &format!("drained node {node}"),
        &format!("schedule drain {node}"),
    )?;
    ensure!(
        demo.is_complete_without(node)?,
        "node {node} still has containers"
    );
    println!("all of it took {:.1?}", began.elapsed());
    Ok(demo.cluster)
}

fn run_line(service: &str) -> String {
    format!(
        "schedule run web --name {service} --handler cgi --expose 80 --memory 1M --replicas {REPLICAS}"
    )
}

/// A three-node cluster that is controlled through one node's shell.
pub struct Demo {
    pub cluster: Cluster,
    /// The node whose shell is used.
    pub at: u8,
}

impl Demo {
    /// Boots the cluster and waits for a leader.
    pub fn boot(settings: &str) -> anyhow::Result<Self> {
        let mut plan = ClusterConfig::new(3);
        plan.has_usual_ports = true;
        plan.machine.build = BuildProfile::Quick;
        plan.machine = plan
            .machine
            .memory_mib(256)
            .setting(&format!("founders=3 store=open {settings}"))
            .without_api_auth();
        let mut demo = Self {
            cluster: Cluster::boot(&plan)?,
            at: 1,
        };
        demo.leader()?;
        Ok(demo)
    }

    pub fn pull_image(&mut self, image: &str, program: Vec<u8>) -> anyhow::Result<()> {
        let (port, _) = serve_once(program)?;
        self.run(&format!("containers pull http://10.0.2.2:{port}/ {image}"))
            .map(drop)
    }

    fn deploy(&mut self, program: Vec<u8>) -> anyhow::Result<()> {
        let began = Instant::now();
        self.pull_image("web", program)?;
        for service in SERVICES {
            self.run(&run_line(service))?;
        }
        self.run("mesh routes add all --path / --host localhost --to shop")?;
        self.wait_until("all services run", Self::is_converged)?;
        println!(
            "started {} containers of {} services in {:.1?}",
            SERVICES.len() * REPLICAS,
            SERVICES.len(),
            began.elapsed()
        );
        for (name, port) in [("shop", MESH_PORT), ("dashboard", 80)] {
            let port = self
                .cluster
                .host_port(1, port)
                .context("the port is not forwarded")?;
            customers::http_get(port, "localhost")?;
            println!("the {name} answers at http://localhost:{port}/");
        }
        Ok(())
    }

    fn change(&mut self, done: &str, line: &str) -> anyhow::Result<()> {
        let (took, tally) = customers::with_load(&self.mesh_ports(None), || {
            self.run(line)?;
            self.wait_until(line, Self::is_converged)
        })?;
        println!("{done} in {took:.1?}: {tally}");
        ensure!(tally.failures.is_empty(), "{}", tally.failures[0]);
        Ok(())
    }

    fn migrate(&mut self) -> anyhow::Result<()> {
        let rows = self.query_rows("schedule containers")?;
        let mut names = rows
            .iter()
            .filter(|it| it["node"] != 2)
            .filter_map(|it| it["name"].as_str());
        let name = names
            .find(|it| it.starts_with("shop"))
            .context("no container to migrate")?;
        let (answer, tally) = customers::with_load(&self.mesh_ports(None), || {
            self.run(&format!("schedule migrate {name} 2"))
        })?;
        println!("{}: {tally}", answer.trim());
        ensure!(tally.failures.is_empty(), "{}", tally.failures[0]);
        Ok(())
    }

    fn kill_leader(&mut self) -> anyhow::Result<()> {
        let leader = self.leader()?;
        self.at = leader % 3 + 1;
        self.run("monitor add node-down cluster_nodes_gone > 0 quiet 1s")?;

        let killed = Instant::now();
        let (took, tally) = customers::with_load(&self.mesh_ports(Some(leader)), || {
            self.cluster.crash(leader)?;
            self.wait_until("the containers are replaced", |demo| {
                demo.is_complete_without(leader)
            })
        })?;
        println!(
            "killed node {leader}, the leader; its containers ran elsewhere after {took:.1?}: {tally}"
        );

        self.wait_until("the alert fires", Self::is_alerting)?;
        println!(
            "the alert node-down was firing after {:.1?}",
            killed.elapsed()
        );

        let restarted = Instant::now();
        self.cluster.start(&[leader])?;
        self.wait_until("the alert resolves", |demo| Ok(!demo.is_alerting()?))?;
        println!(
            "restarted node {leader}; the alert resolved after {:.1?}",
            restarted.elapsed()
        );

        self.wait_until("all nodes report", |demo| {
            Ok(demo
                .query_rows("schedule nodes")?
                .iter()
                .all(|it| it["state"] == "ready"))
        })?;
        Ok(())
    }

    fn mesh_ports(&self, except: Option<u8>) -> Vec<u16> {
        let nodes = self
            .cluster
            .node_numbers()
            .filter(|node| Some(*node) != except);
        nodes
            .filter_map(|node| self.cluster.host_port(node, MESH_PORT))
            .collect()
    }

    fn leader(&mut self) -> anyhow::Result<u8> {
        let mut leader = 0;
        self.wait_until("a node leads", |demo| {
            leader = leader % 3 + 1;
            Ok(demo
                .cluster
                .run(leader, "raft status | json")?
                .output
                .contains(r#""role":"leader""#))
        })?;
        Ok(leader)
    }

    fn is_converged(&mut self) -> anyhow::Result<bool> {
        Ok(self
            .query_rows("schedule status")?
            .iter()
            .all(|it| it["state"] == "running")
            && self.is_complete_without(0)?)
    }

    fn is_complete_without(&mut self, node: u8) -> anyhow::Result<bool> {
        let rows = self.query_rows("schedule containers")?;
        Ok(rows.len() == SERVICES.len() * REPLICAS
            && rows
                .iter()
                .all(|it| it["state"] == "ready" && it["node"] != node))
    }

    fn is_alerting(&mut self) -> anyhow::Result<bool> {
        Ok(self
            .query_rows("monitor alerts")?
            .iter()
            .any(|it| it["alert"] == "node-down" && it["state"] == "firing"))
    }

    pub fn wait_until(
        &mut self,
        what: &str,
        mut holds: impl FnMut(&mut Self) -> anyhow::Result<bool>,
    ) -> anyhow::Result<Duration> {
        let began = Instant::now();
        while !holds(self)? {
            ensure!(
                began.elapsed() < STEP_TIMEOUT,
                "timed out: {what}\n{}",
                self.run("schedule containers; schedule nodes; schedule migration")?
            );
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(began.elapsed())
    }

    pub fn run(&mut self, line: &str) -> anyhow::Result<String> {
        let answer = self.cluster.run(self.at, line)?;
        ensure!(answer.ok, "{line}: {}", answer.output.trim());
        Ok(answer.output)
    }

    /// Runs a command and returns the rows of its first table, keyed by column name.
    pub fn query_rows(&mut self, command: &str) -> anyhow::Result<Vec<Map<String, Value>>> {
        let answer: Value = serde_json::from_str(&self.run(&format!("{command} | json"))?)?;
        let items = |value: &Value| value.as_array().cloned().unwrap_or_default();
        let table = &answer["report"][0];
        let columns = items(&table["columns"]);
        let names = columns
            .iter()
            .filter_map(|name| name.as_str().map(String::from));
        Ok(items(&table["rows"])
            .iter()
            .map(|row| names.clone().zip(items(row)).collect())
            .collect())
    }
}
