//! `cargo xtask sim`: the simulator's command line.

use rayos_base::report::Report;
use rayos_block::schedulers::IoPolicy;
use rayos_shell::render::{RenderMode, ReportRenderer};
use rayos_sim::schedulers::{self, Workload};
use rayos_sim::{chaos, drill, operations, packing};
use std::io::{self, Write};
use std::process::ExitCode;

const USAGE: &str = "usage: rayos-sim chaos [OPTION...], rayos-sim io [SCHEDULER|all] [WORKLOAD], rayos-sim operations, rayos-sim schedule [FILE], \
    rayos-sim drill all|failures|crashes|attacks short|long, rayos-sim train FILE, or rayos-sim series FILE PER_DAY ANOMALIES";

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let result = match args.as_slice() {
        ["chaos", options @ ..] => chaos::command(options),
        _ => run(&args).map(|()| ExitCode::SUCCESS),
    };
    result.unwrap_or_else(|reason| {
        eprintln!("error: {reason}");
        ExitCode::from(2)
    })
}

fn run(args: &[&str]) -> Result<(), String> {
    match *args {
        ["operations"] => show(&operations::measure()),
        ["schedule"] => show(&packing::compare()),
        ["schedule", file] => show(&replay(file, packing::replay)?),
        ["drill", part, form] => {
            let is_wanted = |name| part == name || part == "all";
            let is_long = form == "long";
            if is_wanted("failures") {
                show(&drill::run_failure_drill(is_long)?);
            }
            if is_wanted("crashes") {
                show(&drill::run_crash_drill(is_long)?);
            }
            if is_wanted("attacks") {
                print!("{}", rayos_sim::attacks::report(is_long));
            }
        }
        ["train", file] => {
            let text = drill::detection::train()?;
            print!("{text}");
            std::fs::write(file, text).map_err(|error| format!("{file}: {error}"))?;
        }
        ["series", file, per_day, anomalies] => {
            let per_day = per_day.parse().unwrap_or(0);
            show(&replay(file, |text| {
                drill::series::replay(text, per_day, anomalies)
            })?);
        }
        ["io"] => return run(&["io", "all", "all"]),
        ["io", policy] => return run(&["io", policy, "all"]),
        ["io", policy, workload] => {
            let chosen = IoPolicy::parse(policy);
            let load = Workload::parse(workload);
            if chosen.is_none() && policy != "all" {
                let names = IoPolicy::NAMES.join(", ");
                return Err(format!(
                    "unknown scheduler \"{policy}\"; expected all or one of {names}"
                ));
            }
            if load.is_none() && workload != "all" {
                let names = Workload::NAMES.join(", ");
                return Err(format!(
                    "unknown workload \"{workload}\"; expected one of {names}"
                ));
            }
            show(&schedulers::compare(chosen, load));
        }
        _ => return Err(USAGE.into()),
    }
    Ok(())
}

/// Passes the text of `file` to `run`, and names the file in any error.
fn replay(file: &str, run: impl Fn(&str) -> Result<Report, String>) -> Result<Report, String> {
    let text = std::fs::read_to_string(file).map_err(|error| format!("{file}: {error}"))?;
    run(&text).map_err(|reason| format!("{file}: {reason}"))
}

fn show(report: &Report) {
    let mut rendering = ReportRenderer::new(RenderMode::Text { columns: None });
    let mut bytes = [0; 4096];
    while !rendering.is_done() {
        let filled = rendering.render(report, &mut bytes);
        if io::stdout().write_all(&bytes[..filled]).is_err() {
            // The reader has closed the pipe.
            break;
        }
    }
}
