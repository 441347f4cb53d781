//! `cargo xtask sim`: the simulator's command line.

use rayos_base::report::Report;
use rayos_block::schedulers::IoPolicy;
use rayos_editor::render::{RenderMode, ReportRenderer};
use rayos_sim::schedulers::{self, Workload};
use rayos_sim::{drill, operations};
use std::io::{self, Write};
use std::process::ExitCode;

const USAGE: &str = "usage: rayos-sim io [SCHEDULER|all] [WORKLOAD], rayos-sim operations, rayos-sim schedule [FILE], \
    rayos-sim drill all|failures|crashes|attacks short|long, rayos-sim train FILE, or rayos-sim series FILE PER_DAY ANOMALIES";

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let [policy, workload] = match args[..] {
        ["operations"] => return show(&operations::measure()),
        ["schedule"] => return show(&rayos_sim::packing::compare()),
        ["schedule", file] => {
            let text = std::fs::read_to_string(file).map_err(|error| error.to_string());
            return match text.and_then(|text| rayos_sim::packing::replay(&text)) {
                Ok(report) => show(&report),
                Err(why) => fail(&format!("{file}: {why}")),
            };
        }
        ["drill", part, form] => return run_drill(part, form == "long"),
        ["train", file] => return train(file),
        ["series", file, per_day, anomalies] => {
            let text = std::fs::read_to_string(file).map_err(|error| error.to_string());
            let per_day = per_day.parse().unwrap_or(0);
            let report = text.and_then(|text| drill::series::replay(&text, per_day, anomalies));
            return conclude(report.map_err(|why| format!("{file}: {why}")));
        }
        ["io"] => ["all", "all"],
        ["io", policy] => [policy, "all"],
        ["io", policy, workload] => [policy, workload],
        _ => return fail(USAGE),
    };
    let (chosen, load) = (IoPolicy::parse(policy), Workload::parse(workload));
    if chosen.is_none() && policy != "all" {
        let names = IoPolicy::NAMES.join(", ");
        return fail(&format!(
            "unknown scheduler \"{policy}\"; expected all or one of {names}"
        ));
    }
    if load.is_none() && workload != "all" {
        let names = Workload::ALL.map(Workload::name).join(", ");
        return fail(&format!(
            "unknown workload \"{workload}\"; expected one of {names}"
        ));
    }
    show(&schedulers::compare(chosen, load))
}

fn run_drill(part: &str, is_long: bool) -> ExitCode {
    let is_wanted = |name| part == name || part == "all";
    for (name, run) in [
        ("failures", drill::failures as fn(_) -> _),
        ("crashes", drill::crashes),
    ] {
        if is_wanted(name) && conclude(run(is_long)) != ExitCode::SUCCESS {
            return ExitCode::FAILURE;
        }
    }
    if is_wanted("attacks") {
        print!("{}", rayos_sim::attacks::report(is_long));
    }
    ExitCode::SUCCESS
}

fn train(file: &str) -> ExitCode {
    let written = drill::detection::train().and_then(|text| {
        print!("{text}");
        std::fs::write(file, text).map_err(|error| format!("{file}: {error}"))
    });
    written.map_or_else(|why| fail(&why), |()| ExitCode::SUCCESS)
}

fn conclude(report: Result<Report, String>) -> ExitCode {
    report.map_or_else(|why| fail(&why), |report| show(&report))
}

fn show(report: &Report) -> ExitCode {
    let mut rendering = ReportRenderer::new(RenderMode::Text { columns: None });
    let mut bytes = [0; 4096];
    while !rendering.is_done() {
        let filled = rendering.render(report, &mut bytes);
        if io::stdout().write_all(&bytes[..filled]).is_err() {
            // The reader has closed the pipe.
            break;
        }
    }
    ExitCode::SUCCESS
}

fn fail(reason: &str) -> ExitCode {
    eprintln!("error: {reason}");
    ExitCode::from(2)
}
