//! `cargo xtask`: the command line.

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use xtask::{
    book, cluster, compile, delegate, demo, deploy, doctor, drill, examples, exec, flash, fuzz,
    guest, image, kernel, migratable, outcome, release, run, sim, suite, support_file,
};

#[derive(Parser)]
#[command(
    name = "cargo xtask",
    bin_name = "cargo xtask",
    about = "Build, boot, test and measure RayOS"
)]
struct CommandLine {
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    Run(run::Options),
    Exec(exec::Options),
    Cluster(cluster::Options),
    Demo(demo::Options),
    Deploy(deploy::Options),
    DockerEnv(deploy::docker_env::Options),
    Wasm(examples::Options),
    Compile(compile::Options),
    Migratable(migratable::Options),
    /// Boot with a TPM and verify that the machine runs what was built
    Attest(delegate::ForwardedArgs),
    Test(suite::Options),
    Fuzz(fuzz::Options),
    /// Check the source code against the project's rules
    Lint(delegate::ForwardedArgs),
    /// Run benchmarks against Linux or another kernel; print medians, spread and ratios
    Bench(delegate::ForwardedArgs),
    /// Build the documentation as a book with search
    Book,
    Doctor(doctor::Options),
    Sim(sim::Options),
    Drill(drill::Options),
    /// Train the models that predict failures, on simulated runs
    Train,
    Flash(flash::Options),
    Image(image::Options),
    Update(image::update::Options),
    Release(release::Options),
    Kernel(kernel::Options),
    /// Verify an exported audit trail
    Audit(delegate::ForwardedArgs),
    Guest(guest::Options),
    SupportFile(support_file::Options),
    /// Check certificates of the notary
    Bft(delegate::ForwardedArgs),
}

fn main() -> ExitCode {
    let result = match CommandLine::parse().task {
        Task::Test(options) => suite::command(&options),
        Task::Fuzz(options) => fuzz::command(&options),
        Task::Lint(args) => delegate::lint(args),
        Task::Bench(args) => delegate::bench(args),
        Task::Book => book::command(),
        Task::Doctor(options) => doctor::command(&options),
        Task::Run(options) => run::command(&options),
        Task::Cluster(options) => cluster::command(&options),
        Task::Demo(options) => demo::command(&options),
        Task::Deploy(options) => deploy::command(&options),
        Task::DockerEnv(options) => deploy::docker_env::command(&options),
        Task::Wasm(options) => examples::command(&options),
        Task::Compile(options) => compile::command(&options),
        Task::Migratable(options) => migratable::command(&options),
        Task::Attest(args) => delegate::attest(args),
        Task::Exec(options) => exec::command(&options),
        Task::Sim(options) => sim::command(&options),
        Task::Drill(options) => drill::command(&options),
        Task::Train => drill::train(),
        Task::Flash(options) => flash::command(&options),
        Task::Image(options) => image::command(&options),
        Task::Update(options) => image::update::command(&options),
        Task::Release(options) => release::command(&options),
        Task::Kernel(options) => kernel::command(&options),
        Task::Audit(args) => delegate::verify("audit", args),
        Task::Guest(options) => guest::command(&options),
        Task::SupportFile(options) => support_file::command(&options),
        Task::Bft(args) => delegate::verify("bft", args),
    };
    outcome::exit_code(result)
}
