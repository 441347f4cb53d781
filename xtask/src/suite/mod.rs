//! `test`: builds what the selected tests need, and runs them with cargo-nextest.
//!
//! nextest isolates and schedules the tests, stops those that hang, and writes JUnit XML; its settings are in
//! `.config/nextest.toml`. This module adds the tools and kernels that tests need, an estimate of the time left,
//! and the record of the long tests.

mod junit;
mod nextest;
mod plan;
pub mod prerequisite;
mod record;
mod results;
mod selection;
mod stale;

use std::fs;
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};

use crate::deadline::Deadline;
use crate::doctor::{self, Purpose};
use crate::kernel::{self, BuildProfile};
use crate::outcome::{Outcome, UserError};
use crate::{compile, container_runtime, delegate, guest, image, process, workspace};
use nextest::{Nextest, Report, Test};
use plan::{IgnoredFilter, Plan, Scope};
use record::{Checkout, Record, Recorder};
use results::Results;
use selection::{QEMU_TESTS_PACKAGE, Selection};

/// The environment variable that makes tests run their long form.
const LONG_VARIABLE: &str = "RAYOS_LONG";
/// The environment variable that sets the time limit of each seed search in a long run.
const SEARCH_VARIABLE: &str = "RAYOS_SEARCH_SECONDS";
/// The environment variable that sets how many tests nextest runs at a time.
const THREADS_VARIABLE: &str = "NEXTEST_TEST_THREADS";
/// Name suffix of the tests that search for failing seeds.
const SEARCH_SUFFIX: &str = "_for_any_seed";
/// The time for all seed searches together, unless `--for` sets it.
const SEARCH_TIME_DEFAULT: Duration = Duration::from_secs(10 * 60);

/// Run the tests; the last line is `N passed, N failed, N skipped`
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Run only these areas (net, storage, cluster, ...), or tests whose name contains the text
    #[arg(value_name = "AREA|NAME")]
    filters: Vec<String>,

    /// Run only the tests that need boot images or large outside programs
    #[arg(long)]
    interop: bool,

    /// Run everything on the optimised kernel: also interop and ignored tests, at full length and with new seeds
    #[arg(long)]
    long: bool,

    /// Run only the ignored tests; without --long, in their short form
    #[arg(long)]
    ignored: bool,

    /// Leave the ignored tests out of --long
    #[arg(long, requires = "long", conflicts_with = "ignored")]
    no_ignored: bool,

    /// Run only the ignored tests of --long, one at a time, first those that have waited longest
    #[arg(long, requires = "long", conflicts_with = "no_ignored")]
    stale: bool,

    /// Time for the tests of --stale, or else for all seed searches together (10m), as in 90s, 10m or 8h
    #[arg(long = "for", value_name = "TIME", requires = "long", value_parser = parse_duration)]
    time: Option<Duration>,

    /// Run only tests that need no QEMU
    #[arg(long)]
    host_only: bool,

    /// Boot the optimised kernel instead of the one that `run` boots
    #[arg(long)]
    release: bool,

    /// Write the results as JUnit XML to this file instead of target/junit.xml
    #[arg(long, value_name = "FILE")]
    junit: Option<PathBuf>,

    /// Print the names of the tests instead of running them; with --stale, also their last results
    #[arg(long)]
    list: bool,
}

impl Options {
    fn build(&self) -> BuildProfile {
        if self.release || self.long {
            BuildProfile::Release
        } else {
            BuildProfile::Quick
        }
    }

    fn scope(&self) -> Scope {
        let ignored = if self.ignored || self.stale {
            IgnoredFilter::Only
        } else if self.no_ignored {
            IgnoredFilter::Without
        } else {
            IgnoredFilter::Any
        };
        Scope {
            is_long: self.long,
            is_interop_only: self.interop,
            ignored,
        }
    }

    fn lists_all_tests(&self) -> bool {
        self.filters.is_empty() && !self.host_only
    }

    /// What the selected tests need tools for.
    fn purposes(&self, selection: &Selection) -> Vec<Purpose> {
        let mut purposes = vec![Purpose::HostTests];
        if self.list {
            return purposes;
        }
        let boots_machines = selection
            .packages
            .iter()
            .any(|name| name == QEMU_TESTS_PACKAGE);
        if boots_machines || self.interop {
            purposes.push(Purpose::Tests);
        }
        if self.interop || (boots_machines && self.scope().runs_interop()) {
            purposes.push(Purpose::Interop);
        }
        if boots_machines && self.scope().is_slow() {
            purposes.push(Purpose::LongTests);
        }
        purposes
    }
}

pub fn command(options: &Options) -> anyhow::Result<ExitCode> {
    let started = Instant::now();
    let selection = Selection::new(&workspace::root(), &options.filters, options.host_only)?;
    doctor::ensure_installed_unattended(&options.purposes(&selection))?;
    let mut nextest = Nextest::new(&selection);
    let checkout = Checkout::current();
    let record = if options.long {
        Record::load(&workspace::root())?
    } else {
        Record::default()
    };

    let mut plan = build_and_select(&nextest, options)?;
    if options.stale {
        stale::select(&mut plan, &record, &checkout);
    }
    if options.list {
        print_list(&plan, &record, options);
        return Ok(Outcome::Success.into());
    }

    let search_time = search_time(&plan.tests, options);
    prepare(&mut nextest, &plan, search_time, options)?;
    fs::create_dir_all(workspace::cache_root())?;
    let history = workspace::cache_root().join("test-times.json");
    let mut results = Results::new(&history);
    if options.long {
        let recorder = Recorder {
            checkout,
            long_tests: plan.long_tests.clone(),
        };
        if options.lists_all_tests() {
            recorder.drop_other_tests()?;
        }
        results.recorder = Some(recorder);
    }

    let reports = if options.stale {
        run_stale(&nextest, &mut plan, &record, options.time, &mut results)?
    } else {
        for test in &plan.tests {
            let search_time = search_time.filter(|_| is_search(test));
            results.expect(test, search_time.or(record.entry(test).duration()));
        }
        let arguments = plan.nextest_arguments(&selection.filterset);
        vec![nextest.run(arguments, plan.scope, &mut results)?]
    };

    let is_success = reports.iter().all(|report| report.is_success) && results.have_all_passed();
    if !options.long {
        results.save_timings(&history)?;
    }
    println!("{}", results.report(&plan, started.elapsed()));
    let default_junit = workspace::target_dir().join("junit.xml");
    let junit = options.junit.as_ref().unwrap_or(&default_junit);
    write_junit(&reports, &plan, junit)?;
    Ok(if is_success {
        Outcome::Success.into()
    } else {
        Outcome::Failure.into()
    })
}

/// Like [`selected`], but a run of all tests builds the kernel and the other programs meanwhile.
fn build_and_select(nextest: &Nextest, options: &Options) -> anyhow::Result<Plan> {
    if options.list || !options.lists_all_tests() {
        return selected(nextest, options);
    }

    // Run the builds in parallel, because each compilation of the kernel uses only one core for its first minute.
    let (plan, built) = thread::scope(|scope| {
        let built = scope.spawn(|| prebuild_all(options));
        (selected(nextest, options), built.join())
    });
    built.unwrap_or_else(|panic| resume_unwind(panic))?;
    plan
}

fn print_list(plan: &Plan, record: &Record, options: &Options) {
    if options.stale {
        print!("{}", stale::list(plan, record));
    } else {
        for test in &plan.tests {
            println!("{test}");
        }
    }
}

/// Builds what the planned tests still need, and sets their environment.
fn prepare(
    nextest: &mut Nextest,
    plan: &Plan,
    search_time: Option<Duration>,
    options: &Options,
) -> anyhow::Result<()> {
    if plan
        .tests
        .iter()
        .any(|test| test.package == QEMU_TESTS_PACKAGE)
    {
        if !options.filters.is_empty() {
            build_programs(plan)?;
        }
        let kernel = kernel::ensure_built(options.build())?;
        nextest.env(kernel::KERNEL_VARIABLE, kernel);
        // The scripts that tests run look for their own programs.
        nextest.env("PATH", std::env::join_paths(process::search_path())?);
    }
    if options.long {
        nextest.env(LONG_VARIABLE, "1");
    }
    if let Some(time) = search_time {
        nextest.env(SEARCH_VARIABLE, time.as_secs().to_string());
    }
    if !plan.scope.runs_interop() && std::env::var_os(THREADS_VARIABLE).is_none() {
        // Run one more test than there are cores, because machine tests often sit waiting for a kernel timer.
        nextest.env(THREADS_VARIABLE, (cores() + 1).to_string());
    }
    Ok(())
}

fn run_stale(
    nextest: &Nextest,
    plan: &mut Plan,
    record: &Record,
    budget: Option<Duration>,
    results: &mut Results,
) -> anyhow::Result<Vec<Report>> {
    let deadline = Deadline::after(budget.unwrap_or(Duration::MAX));
    let scope = plan.scope;
    let mut reports = Vec::new();
    let run_one = |test: &Test| {
        results.expect(test, None);
        reports.push(nextest.run(plan::nextest_arguments_for(test), scope, results)?);
        ensure!(
            results.have_all_ended(),
            "nextest stopped before {test} ended"
        );
        Ok(())
    };

    stale::run(plan, record, || deadline.remaining(), run_one)?;
    Ok(reports)
}

/// Builds the test programs, and decides which tests run. Fails if none does.
fn selected(nextest: &Nextest, options: &Options) -> anyhow::Result<Plan> {
    let plan = Plan::new(nextest.list()?, options.scope(), prerequisite::ALL);
    ensure_not_empty(&plan, &options.filters.join(" "))?;
    Ok(plan)
}

fn ensure_not_empty(plan: &Plan, filters: &str) -> anyhow::Result<()> {
    if !plan.tests.is_empty() {
        return Ok(());
    }
    let message = if !plan.skipped.is_empty() {
        let reasons = plan.skipped_lines();
        let reasons = reasons.trim_end();
        format!("all tests that match \"{filters}\" are skipped\n{reasons}")
    } else if plan.scope.ignored == IgnoredFilter::Only {
        format!("no ignored test matches \"{filters}\"; omit --ignored or --stale")
    } else if plan.scope.is_interop_only {
        format!("no interop test matches \"{filters}\"; omit --interop")
    } else {
        format!("no test matches \"{filters}\"")
    };
    bail!(UserError(message))
}

/// Builds everything that would take minutes inside a test, and so look like a hang.
fn prebuild_all(options: &Options) -> anyhow::Result<()> {
    kernel::ensure_built(options.build())?;
    guest::build_small_guest()?;
    if options.scope().runs_interop() {
        image::build_loaders()?;
        compile::host_compiler()?;
        container_runtime::build()?;
        // One test boots the images of the kernel that `run` boots.
        kernel::build(BuildProfile::Quick)?;
    }
    Ok(())
}

/// Builds the programs that machine tests call, because the selected packages may not include them. The few tests that
/// need more build it themselves.
fn build_programs(plan: &Plan) -> anyhow::Result<()> {
    delegate::build_package(delegate::VERIFY)?;
    delegate::build_package(delegate::SIM)?;
    if plan.has_interop_tests() {
        delegate::build_package(delegate::ATTEST)?;
    }
    Ok(())
}

fn write_junit(reports: &[Report], plan: &Plan, file: &Path) -> anyhow::Result<()> {
    let reports: Vec<&str> = reports.iter().map(|report| report.junit.as_str()).collect();
    let xml = junit::combine(&reports, plan).context("cannot read nextest's JUnit report")?;
    fs::write(file, xml).with_context(|| format!("cannot write {}", file.display()))
}

/// Divides the total time among the seed searches of a long run, given that each core runs one search at a time.
fn search_time(tests: &[Test], options: &Options) -> Option<Duration> {
    if !options.long {
        return None;
    }

    let total = match options.time {
        Some(time) if !options.stale => time,
        _ => SEARCH_TIME_DEFAULT,
    };
    let searches = tests.iter().filter(|test| is_search(test));
    let rounds = searches.count().div_ceil(cores());
    let share = total / rounds.max(1) as u32;
    Some(share.max(Duration::from_secs(1)))
}

fn is_search(test: &Test) -> bool {
    test.name.ends_with(SEARCH_SUFFIX)
}

fn cores() -> usize {
    thread::available_parallelism().map_or(1, usize::from)
}

pub(crate) fn parse_duration(text: &str) -> Result<Duration, &'static str> {
    [('s', 1), ('m', 60), ('h', 3600)]
        .into_iter()
        .find_map(|(unit, seconds)| {
            let count: u32 = text.strip_suffix(unit)?.parse().ok()?;
            Some(Duration::from_secs(u64::from(count) * seconds))
        })
        .ok_or("expected a number with the unit s, m or h")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_that_match_only_skipped_tests_are_an_error() {
        let plan = plan::tests::plan(&["long"], Scope::default());
        assert_eq!(
            ensure_not_empty(&plan, "lo").unwrap_err().to_string(),
            "all tests that match \"lo\" are skipped\n    1 skipped: only in the long run; add --long or --ignored"
        );
    }

    #[test]
    fn a_duration_needs_a_unit() {
        assert_eq!(parse_duration("90s"), Ok(Duration::from_secs(90)));
        assert_eq!(parse_duration("8h"), Ok(Duration::from_secs(8 * 3600)));
        for text in ["", "10", "m", "-1m", "1.5h"] {
            assert!(parse_duration(text).is_err(), "{text}");
        }
    }
}
