//! `cluster`: boots several connected nodes and opens a console for them.

mod console;
mod nodes;
mod switch;

use std::io::{self, BufRead, BufReader, IsTerminal, Write};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;

pub use console::{Console, LineOutcome};
pub use nodes::{Cluster, ClusterConfig, format_disk};
pub use switch::{Counters, NetworkFaults, Switch};

use crate::compile::service::ServiceOptions;
use crate::deploy::local::{self, Announcement};
use crate::doctor::{self, Purpose};
use crate::kernel::BuildProfile;
use crate::outcome::Outcome;
use crate::qemu::forward::DOCKER_PORT;
use crate::workspace;

/// Boot a cluster and control its nodes and the network between them
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Number of nodes
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=32))]
    nodes: u8,

    /// Memory of each node in MiB
    #[arg(long, value_name = "MIB", default_value_t = 128, value_parser = clap::value_parser!(u32).range(64..))]
    mem: u32,

    /// Cores of each node
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=32))]
    smp: u32,

    /// Use blank disks and discard them at the end, instead of those of the last run
    #[arg(long)]
    fresh: bool,

    /// Give each node a TPM
    #[arg(long)]
    tpm: bool,

    /// Forward this TCP port of the host to node 1, the next one to the same port of node 2, and so on (repeatable)
    #[arg(long, value_name = "PORT")]
    forward: Vec<u16>,

    /// Kernel settings of every node, as in 'log=debug'
    #[arg(long, value_name = "SETTINGS", default_value = "")]
    cmdline: String,

    #[command(flatten)]
    compiler: ServiceOptions,

    /// Frames between nodes that are lost, in percent
    #[arg(long, value_name = "P", default_value_t = 0.0)]
    loss: f64,

    /// Frames that are duplicated, in percent
    #[arg(long, value_name = "P", default_value_t = 0.0)]
    double: f64,

    /// Frames that are reordered, in percent
    #[arg(long, value_name = "P", default_value_t = 0.0)]
    reorder: f64,

    /// Delay of every frame in milliseconds
    #[arg(long, value_name = "MS", default_value_t = 0)]
    delay: u64,

    /// Seed of the network's faults
    #[arg(long, value_name = "SEED", default_value_t = 1)]
    seed: u64,

    /// File with lines for the console, instead of this terminal
    #[arg(long, value_name = "FILE")]
    script: Option<PathBuf>,

    /// Boot the optimised kernel, as benchmarks do
    #[arg(long)]
    release: bool,
}

pub fn command(options: &Options) -> anyhow::Result<ExitCode> {
    let mut purposes = vec![Purpose::Build, Purpose::Run];
    if options.tpm {
        purposes.push(Purpose::Tpm);
    }
    doctor::ensure_installed(&purposes)?;
    // Open the script before booting, so that a missing file fails at once.
    let input: Box<dyn BufRead> = match &options.script {
        Some(path) => {
            let file = std::fs::File::open(path)
                .with_context(|| format!("cannot read {}", path.display()))?;
            Box::new(BufReader::new(file))
        }
        None => Box::new(io::stdin().lock()),
    };
    let mut plan = options.plan();
    plan.machine = options.compiler.attach(plan.machine)?;
    plan.machine = local::with_api_access(plan.machine, plan.has_tpm)?;
    let cluster = Cluster::boot(&plan)?;
    let ports = cluster.node_numbers().filter_map(|it| {
        cluster
            .host_port(it, 80)
            .zip(cluster.host_port(it, DOCKER_PORT))
    });
    let _announcement = Announcement::new(&plan.machine, ports)?;
    eprint!("{cluster}");
    eprintln!("{}", local::DOCKER_HINT);
    let is_interactive = options.script.is_none() && io::stdin().is_terminal();
    run_console(Console::new(cluster), input, is_interactive).map(ExitCode::from)
}

impl Options {
    fn plan(&self) -> ClusterConfig {
        let mut plan = ClusterConfig::new(self.nodes);
        plan.machine = plan.machine.cores(self.smp).memory_mib(self.mem);
        if !self.release {
            plan.machine.build = BuildProfile::Quick;
        }
        plan.machine = plan.machine.setting(&self.cmdline);
        plan.faults = NetworkFaults {
            lost_percent: self.loss,
            doubled_percent: self.double,
            reordered_percent: self.reorder,
            delay: Duration::from_millis(self.delay),
        };
        plan.seed = self.seed;
        plan.has_tpm = self.tpm;
        plan.has_usual_ports = true;
        plan.extra_ports.clone_from(&self.forward);
        plan.disks = (!self.fresh).then(|| workspace::cache_root().join("cluster"));
        plan
    }
}

/// Executes lines until the input ends. If not interactive, lines are echoed and any failure fails the run.
fn run_console(
    mut console: Console,
    input: impl BufRead,
    is_interactive: bool,
) -> anyhow::Result<Outcome> {
    let mut outcome = Outcome::Success;
    let mut show = |text: &str| {
        // A closed stdout is not an error.
        let _ = io::stdout()
            .write_all(text.as_bytes())
            .and_then(|()| io::stdout().flush());
    };

    if is_interactive {
        eprintln!("! help shows what else this console takes");
        show(&format!("node {}> ", console.at));
    }

    for line in input.lines() {
        let line = line.context("reading the input")?;
        if !is_interactive && !line.trim().is_empty() {
            show(&format!("node {}> {line}\n", console.at));
        }

        let verdict = console.execute(&line, &mut show).unwrap_or_else(|error| {
            show(&format!("error: {error:#}\n"));
            LineOutcome::Failed
        });
        match verdict {
            LineOutcome::Quit => break,
            LineOutcome::Failed if !is_interactive => outcome = Outcome::Failure,
            LineOutcome::Failed | LineOutcome::Succeeded => {}
        }

        if is_interactive {
            show(&format!("node {}> ", console.at));
        }
    }
    Ok(outcome)
}
