//! `sim`: runs tests and measurements in the simulator.

use std::ffi::OsString;
use std::process::ExitCode;

use crate::delegate;

/// Test and measure in simulated worlds
#[derive(clap::Args, Debug)]
pub struct Options {
    #[command(subcommand)]
    world: Simulation,
}

#[derive(clap::Subcommand, Debug)]
enum Simulation {
    /// Run a cluster with clients, an admin and faults, and check that it loses nothing
    Chaos(delegate::ForwardedArgs),

    /// Compare I/O schedulers on a simulated hard disk and SSD
    Io {
        /// A scheduler, such as bfq, or all
        #[arg(default_value = "all")]
        scheduler: String,

        /// A workload, such as random, or all
        #[arg(default_value = "all")]
        workload: String,
    },

    /// Time what the kernel does for every packet, span and measurement on this host's processor
    Operations,

    /// Compare how tightly and how fast the scheduler's strategies pack containers
    Schedule {
        /// Use recorded requests instead of generated ones: one per line, with CPU and memory as fractions of a node
        file: Option<String>,
    },
}

pub fn command(options: &Options) -> anyhow::Result<ExitCode> {
    let arguments = match &options.world {
        Simulation::Chaos(args) => {
            let arguments = [OsString::from("chaos")]
                .into_iter()
                .chain(args.arguments.clone());
            return delegate::run(delegate::SIM, arguments);
        }
        Simulation::Io {
            scheduler,
            workload,
        } => vec!["io", scheduler, workload],
        Simulation::Schedule { file } => ["schedule"].into_iter().chain(file.as_deref()).collect(),
        Simulation::Operations => vec!["operations"],
    };
    delegate::run(delegate::SIM, arguments)
}
