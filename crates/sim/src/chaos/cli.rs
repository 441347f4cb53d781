//! `cargo xtask sim chaos`: the options of a run, and the search through seeds.

use super::{HOME, NewWorkload, Outcome, WORKLOADS, run, workload_names};
use rayos_base::quantity::parse_duration;
use rayos_base::time::Duration;
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::str::FromStr;
use std::time::SystemTime;
use std::{env, fs, io};

const USAGE: &str = "\
usage: cargo xtask sim chaos [OPTION...]

  --home            run Compose projects of Linux containers, in place of the other workloads
  --seed N          the first seed; by default 1, or a new one with --for
  --seeds COUNT     run this many consecutive seeds
  --for TIME        start seeds for this long, such as 2h
  --span SECONDS    the simulated time of load and faults; by default 120, or 240 for a home
  --only A,B        use only these workloads, or kinds of faults and admin actions
  --without A,B     leave these out
  --trace           print events, commands and the kernels' logs
  --ask 'SECONDS MACHINE COMMAND'
                    run a command at that simulated time; machines count from 0; may be repeated";

/// The workloads that consist of kinds.
const SWARM_WORKLOADS: [&str; 2] = ["admin", "nemesis"];
/// The exit code of a run that has reported a finding.
const FINDING_EXIT_CODE: u8 = 1;

/// What the cluster of a run is used for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Setting {
    Everything,
    Home,
}

#[derive(Clone)]
pub struct Options {
    pub(super) setting: Setting,
    pub(super) span: Duration,
    pub(super) prints_trace: bool,
    pub(super) queries: Vec<Query>,
    only: Vec<String>,
    without: Vec<String>,
}

/// A command of `--ask`.
#[derive(Clone)]
pub(super) struct Query {
    pub after: Duration,
    pub node: usize,
    pub line: String,
}

impl Options {
    /// All workloads of the setting, with load and faults for `span`.
    pub fn new(setting: Setting, span: Duration) -> Self {
        Self {
            setting,
            span,
            prints_trace: false,
            queries: Vec::new(),
            only: Vec::new(),
            without: Vec::new(),
        }
    }

    pub(super) fn workloads(&self) -> Vec<(&'static str, NewWorkload)> {
        if self.setting == Setting::Home {
            return HOME.into();
        }
        let all = WORKLOADS.into_iter();
        all.filter(|(name, _)| self.has_workload(name)).collect()
    }

    fn has_workload(&self, name: &str) -> bool {
        let is_restricted = self.only.iter().any(|it| is_workload(it));
        let is_implied = self.restricts_kinds() && SWARM_WORKLOADS.contains(&name);
        let is_chosen = !is_restricted || is_implied || contains(&self.only, name);
        is_chosen && !contains(&self.without, name)
    }

    /// Returns `None` if the seed decides.
    pub(super) fn has_kind(&self, kind: &str) -> Option<bool> {
        if contains(&self.without, kind) {
            return Some(false);
        }
        self.restricts_kinds().then(|| contains(&self.only, kind))
    }

    fn restricts_kinds(&self) -> bool {
        self.only.iter().any(|it| !is_workload(it))
    }

    /// Applies an option of the command line.
    pub fn set(&mut self, option: &str, value: &str) -> Result<(), String> {
        let names = value.split(',').map(String::from);
        match option {
            "--span" => self.span = parse_seconds(value)?,
            "--only" => self.only.extend(names),
            "--without" => self.without.extend(names),
            "--ask" => self.queries.push(parse_query(value)?),
            _ => return Err(format!("unknown option \"{option}\"\n{USAGE}")),
        }
        Ok(())
    }
}

fn is_workload(name: &str) -> bool {
    workload_names().into_iter().any(|it| it == name)
}

fn contains(names: &[String], name: &str) -> bool {
    names.iter().any(|it| it == name)
}

fn parse_number<T: FromStr>(text: &str) -> Result<T, String> {
    text.parse()
        .map_err(|_| format!("\"{text}\" is not a number"))
}

fn parse_seconds(text: &str) -> Result<Duration, String> {
    parse_duration(&format!("{text}s"))
        .ok_or_else(|| format!("\"{text}\" is not a number of seconds"))
}

fn parse_query(text: &str) -> Result<Query, String> {
    let words = Vec::from_iter(text.splitn(3, ' '));
    let [seconds, node, line] = words[..] else {
        return Err("--ask takes 'SECONDS MACHINE COMMAND'".into());
    };
    Ok(Query {
        after: parse_seconds(seconds)?,
        node: parse_number(node)?,
        line: line.into(),
    })
}

struct Invocation<'a> {
    first_seed: Option<u64>,
    seed_count: Option<u64>,
    search_time: Option<std::time::Duration>,
    options: Options,
    /// The arguments from which `options` was parsed.
    option_args: Vec<&'a str>,
}

pub fn command(args: &[&str]) -> Result<ExitCode, String> {
    if args.contains(&"--help") || args.contains(&"-h") {
        println!("{USAGE}\n\nworkloads: {}", workload_names().join(", "));
        return Ok(ExitCode::SUCCESS);
    }
    let invocation = Invocation::parse(args)?;
    let has_passed = if invocation.seed_count.is_some() || invocation.search_time.is_some() {
        invocation
            .search()
            .map_err(|error| format!("cannot start a run: {error}"))?
    } else {
        invocation
            .run_seed()
            .map_err(|error| format!("cannot save the trace: {error}"))?
    };
    Ok(if has_passed {
        ExitCode::SUCCESS
    } else {
        ExitCode::from(FINDING_EXIT_CODE)
    })
}

impl<'a> Invocation<'a> {
    fn parse(args: &[&'a str]) -> Result<Self, String> {
        let options = if args.contains(&"--home") {
            Options::new(Setting::Home, Duration::from_secs(240))
        } else {
            Options::new(Setting::Everything, Duration::from_secs(120))
        };
        let mut parsed = Self {
            first_seed: None,
            seed_count: None,
            search_time: None,
            options,
            option_args: Vec::new(),
        };

        let mut args = args.iter().copied();
        while let Some(option) = args.next() {
            if matches!(option, "--home" | "--trace") {
                parsed.options.prints_trace |= option == "--trace";
                parsed.option_args.push(option);
                continue;
            }

            let value = args.next().unwrap_or_default();
            match option {
                "--seed" => parsed.first_seed = Some(parse_number(value)?),
                "--seeds" => parsed.seed_count = Some(parse_number(value)?),
                "--for" => {
                    let time = parse_duration(value).ok_or("--for takes a time such as 2h")?;
                    parsed.search_time = Some(std::time::Duration::from_nanos(time.as_nanos()));
                }
                _ => {
                    parsed.options.set(option, value)?;
                    parsed.option_args.extend([option, value]);
                }
            }
        }

        Ok(parsed)
    }

    /// Runs each seed in a process of its own. That frees its `'static` buffers, gives it fresh statics, and lets the
    /// search survive an abort. Returns whether all have passed.
    fn search(&self) -> io::Result<bool> {
        let program = env::current_exe()?;
        let start = std::time::Instant::now();
        let first = self.first_seed();
        let mut passed = 0_u64;
        let mut failed = Vec::new();
        for offset in 0..self.seed_count.unwrap_or(u64::MAX) {
            if self.search_time.is_some_and(|time| start.elapsed() >= time) {
                break;
            }

            let seed = first.wrapping_add(offset);
            let mut child = Command::new(&program);
            child.args(["chaos", "--seed"]).arg(seed.to_string());
            let status = child.args(&self.option_args).status()?;
            if status.success() {
                passed += 1;
                continue;
            }

            failed.push(seed);
            if status.code() != Some(i32::from(FINDING_EXIT_CODE)) {
                println!(
                    "seed {seed}: FAILED; {status}\n  {}",
                    self.repeat_command(seed)
                );
            }
        }

        let seconds = start.elapsed().as_secs();
        println!(
            "seeds from {first}, in {seconds} s: {passed} passed, {} failed {failed:?}",
            failed.len()
        );
        Ok(failed.is_empty())
    }

    fn first_seed(&self) -> u64 {
        match (self.first_seed, self.search_time) {
            (Some(seed), _) => seed,
            (None, Some(_)) => SystemTime::UNIX_EPOCH
                .elapsed()
                .unwrap_or_default()
                .as_micros() as u64,
            (None, None) => 1,
        }
    }

    /// Returns whether the seed has passed.
    fn run_seed(&self) -> io::Result<bool> {
        let seed = self.first_seed();
        let outcome = run(seed, &self.options);
        self.warn_of_unknown_names(&outcome);
        println!("seed {seed}: {outcome}");
        if !outcome.has_passed() {
            println!("  {}", self.repeat_command(seed));
            println!(
                "  trace and reports: {}",
                self.save(seed, &outcome)?.display()
            );
        }
        Ok(outcome.has_passed())
    }

    /// Kinds have no list: they are known only after the workloads have asked for them.
    fn warn_of_unknown_names(&self, outcome: &Outcome) {
        for name in self.options.only.iter().chain(&self.options.without) {
            if !is_workload(name) && !outcome.kinds.contains_key(name.as_str()) {
                let kinds = outcome.kinds.keys();
                eprintln!("warning: \"{name}\" is neither a workload nor one of {kinds:?}");
            }
        }
    }

    fn repeat_command(&self, seed: u64) -> String {
        let mut command = format!("cargo xtask sim chaos --seed {seed}");
        for arg in &self.option_args {
            let quote = if arg.contains(' ') { "'" } else { "" };
            command += &format!(" {quote}{arg}{quote}");
        }
        command
    }

    fn save(&self, seed: u64, outcome: &Outcome) -> io::Result<PathBuf> {
        let target = env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into());
        let directory = PathBuf::from(target).join("chaos");
        fs::create_dir_all(&directory)?;
        let path = directory.join(match self.options.setting {
            Setting::Everything => format!("{seed}.txt"),
            Setting::Home => format!("home-{seed}.txt"),
        });
        let command = self.repeat_command(seed);
        let Outcome {
            kinds,
            trace,
            reports,
            ..
        } = outcome;
        fs::write(
            &path,
            format!("{command}\n{outcome}\nkinds: {kinds:?}\n\n{trace}\n{reports}"),
        )?;
        Ok(path)
    }
}
