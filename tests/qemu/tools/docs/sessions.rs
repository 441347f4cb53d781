//! Repeats the book's `console` blocks and the README's systems in QEMU.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::{Args, FromArgMatches};
use rayos_sim::scenario::is_match;
use rayos_tests::book::{self, CodeBlock, Document};
use rayos_tests::{lab, report, shown, xtask_binary};
use xtask::qemu_options::MachineOptions;
use xtask::session::{Session, SessionError};
use xtask::workspace::TempDir;

use super::{COMMAND_WITHIN, assert_no_problems, blocks};

const PANIC_WITHIN: Duration = Duration::from_secs(60);
const PROMPT: &str = "rayos> ";
const RUN: &str = "$ cargo xtask run";
const DISK_MIB: u64 = 4096;
/// The commands of the README's table of systems, each with a line of its answer on a new machine.
#[rustfmt::skip]
const SYSTEMS: [(&str, &str); 32] = [
    ("device list", "<any>virtio-net<any>"),
    ("monitor rules", "disk-slow <any> shipped <any>"),
    ("dhcp leases", "<any> 10.0.2.15/24 10.0.2.2 <any>"),
    ("profile status", "state stopped"),
    ("tpm pcrs", "pcr sha256 description"),
    ("raft status", "there is no replicated data: no disk is formatted <any>"),
    ("optimize stats", "firewall <int> <int><any>"),
    ("bft status", "there is no ledger: <any>"),
    ("cap list", "grants <int>"),
    ("mesh services", "none"),
    ("scalability status", "machines 0"),
    ("trace status", "spans live <int>"),
    ("storage status", "disk0 4.0 GiB <any>"),
    ("schedule status", "none"),
    ("network status", "networks:"),
    ("netio status", "data path:"),
    ("containers list", "none"),
    ("mem strategies", "first-fit linear <any>"),
    ("security policies", "1 allow kernel * * <int>"),
    ("rt status", "ordinary reserve <any> %"),
    ("help diststore", "diststore: replicate volumes and objects <any>"),
    ("io policy", "fcfs strictly in order of arrival<any>"),
    ("audit verify", "result the chain is intact"),
    ("net ping 127.0.0.1 --count 1", "received 1"),
    ("lb status", "none"),
    ("health status", "stability <any> <int>"),
    ("compress status", "pages 0"),
    ("recover strategies", "strategy automatic available <any>"),
    ("predict resources", "tcp_connections <int> <any>"),
    ("threat status", "packets blocked 0"),
    ("dtxn status", "committed 0"),
    ("observe rates", "name labels <any>"),
];

/// A command and its documented output.
struct Exchange {
    line: String,
    shown: Vec<String>,
}

#[test]
fn sessions_of_the_book_can_be_repeated() {
    let mut problems = Vec::new();
    let mut has_run_systems = false;
    for block in blocks("console") {
        // A block without a command line has the default machine, so the README's table needs no boot of its own.
        let has_default_machine = !block.lines.iter().any(|line| line.starts_with(RUN));
        match repeat(&block) {
            Ok(mut session) if has_default_machine && !has_run_systems => {
                problems.extend(run_systems(&mut session));
                has_run_systems = true;
            }
            Ok(_) => {}
            Err(error) => problems.push(format!("{}: {error:#}", block.location)),
        }
    }
    assert_no_problems(problems);
    assert!(has_run_systems, "no block has the default machine");
}

/// Types the lines of the README's table of systems, and returns the problems.
fn run_systems(session: &mut Session) -> Vec<String> {
    let readme = Document::read("README.md").text;
    let section = readme.lines().skip_while(|line| *line != "### The systems");
    let from_table = section.skip_while(|line| !line.starts_with('|'));
    let table = from_table.take_while(|line| line.starts_with('|'));
    let lines = Vec::from_iter(table.flat_map(book::code_spans));
    assert_eq!(lines, SYSTEMS.map(|(line, _)| line));

    report::wait_for_lease(session).unwrap();
    let mut problems = Vec::new();
    for (line, expected) in SYSTEMS {
        match session.run(line) {
            Ok(answer) if answer.ok && has_line(&answer.output, expected) => {}
            Ok(answer) => problems.push(format!(
                "README.md: {line}\nexpected: {expected}\nreal:\n{}",
                answer.output
            )),
            Err(error) => problems.push(format!("README.md: {line}: {error}")),
        }
    }
    problems
}

fn has_line(output: &str, pattern: &str) -> bool {
    let expected = ["<any>", pattern, "<any>"].map(String::from);
    is_match(&expected, &Vec::from_iter(output.lines()))
}

/// Returns the session, whose machine is in the state in which the block has left it.
fn repeat(block: &CodeBlock) -> anyhow::Result<Session> {
    let mut greeting = Vec::new();
    let mut exchanges: Vec<Exchange> = Vec::new();
    let mut options = None;
    for line in &block.lines {
        if let Some(typed) = line.strip_prefix(PROMPT) {
            let line = typed.to_string();
            let shown = Vec::new();
            exchanges.push(Exchange { line, shown });
        } else if let Some(exchange) = exchanges.last_mut() {
            exchange.shown.push(line.clone());
        } else if let Some(rest) = line.strip_prefix(RUN) {
            options = Some(rest.trim());
        } else {
            greeting.push(line.clone());
        }
    }

    if !greeting.is_empty() {
        check_greeting(options.context("a greeting follows a command")?, &greeting)?;
    }

    // The reader's disk is blank, whereas the default one has what earlier runs have left.
    let scratch = TempDir::new()?;
    let mut machine = parse_options(options.unwrap_or(""))?;
    machine.disk = Some(lab::blank_image(&scratch, DISK_MIB)?);
    let mut session = Session::boot(&machine.machine_with_devices()?)?;
    for exchange in &exchanges {
        let real = answer(&mut session, exchange)?;
        let real: Vec<&str> = real.trim_end().lines().collect();
        let mut shown = exchange.shown.clone();
        while shown.last().is_some_and(String::is_empty) {
            shown.pop();
        }

        ensure!(
            is_match(&shown::patterns(&shown), &real),
            "{}{}\nshown:\n{}\nreal:\n{}",
            PROMPT,
            exchange.line,
            shown.join("\n"),
            real.join("\n")
        );
    }
    Ok(session)
}

/// Returns the kernel's answer, including the panic report if the documented output shows one.
fn answer(session: &mut Session, exchange: &Exchange) -> anyhow::Result<String> {
    // The documentation shows the interactive shell, whereas this session uses the framed protocol.
    let mut text = session
        .run(&exchange.line)?
        .output
        .replace("framed", "interactive");
    let shows_panic = exchange
        .shown
        .iter()
        .any(|line| line.starts_with("panic: "));
    if shows_panic {
        match session.wait_until_ready(PANIC_WITHIN) {
            Err(SessionError::Panicked { report, .. }) => text.push_str(&report.replace('\r', "")),
            Err(failure) => bail!(failure),
            Ok(()) => bail!("the kernel does not panic"),
        }
    }
    Ok(text)
}

/// Checks the output of an interactive shell before its first prompt.
fn check_greeting(options: &str, greeting: &[String]) -> anyhow::Result<()> {
    let words = words(options);
    let arguments: Vec<&str> = ["run"]
        .into_iter()
        .chain(words.iter().map(String::as_str))
        .collect();
    let output = xtask_binary::call(&arguments, "", COMMAND_WITHIN)?;
    let before_prompt = output.stdout.split(PROMPT).next().unwrap_or_default();
    let real: Vec<&str> = before_prompt
        .lines()
        .map(|line| line.trim_end_matches('\r'))
        .collect();
    ensure!(
        is_match(&shown::patterns(greeting), &real),
        "before the prompt stands\n{}",
        real.join("\n")
    );
    Ok(())
}

fn parse_options(options: &str) -> anyhow::Result<MachineOptions> {
    let command = MachineOptions::augment_args(clap::Command::new("run"));
    let words = ["run".to_string()].into_iter().chain(words(options));
    let matches = command.try_get_matches_from(words)?;
    Ok(MachineOptions::from_arg_matches(&matches)?)
}

/// Splits at whitespace, except within single quotes.
fn words(text: &str) -> Vec<String> {
    let mut words = Vec::new();
    for (index, part) in text.split('\'').enumerate() {
        match index % 2 {
            0 => words.extend(part.split_whitespace().map(String::from)),
            _ => words.push(part.to_string()),
        }
    }
    words
}
