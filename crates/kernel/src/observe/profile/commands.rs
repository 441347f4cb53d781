//! `profile`: shows CPU time, lock waits, scheduling delays and heap use.

use super::pprof::{HexLines, encode};
use super::rule::{self, ProfileTrigger};
use super::tree::{CallTree, FoldedStacks, ProfileDifference, SHARE_SCALE, Symbolizer, compare};
use super::{Lookup, Profile, Profiles, RATE_DEFAULT};
use crate::subsystem::*;
use alloc::boxed::Box;
use alloc::rc::Rc;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::panic::Location;
use rayos_base::options::{self, OptionSpec};
use rayos_base::profiler::Profiler;
use rayos_base::quantity::parse_duration;
use rayos_base::report::{Report, Value};
use rayos_base::sort::IndirectSort;
use rayos_base::sorted::SortedMap;
use rayos_base::time::Duration;

const PROFILE: Argument = optional("PROFILE", NUMBER);
const NUMBER: ArgumentKind = ArgumentKind::Number {
    min: 1,
    max: u64::MAX,
};

pub(super) const COMMANDS: CommandTable = &[command(
    Group::Observe,
    "profile",
    "show which functions keep the cores busy",
    "PROFILE is a number that profile status shows; the newest profile is the default.",
    actions! {
        "status" [] "show whether samples are taken, what they cost, and the profiles",
            READ_ONLY, read_only(status);
        "start" [options_of!(OPTIONS)]
            "start a profile", ADMINISTER, mutating(start);
        "stop" [] "end the profile", ADMINISTER, mutating(stop);
        "auto" [any_number_of("RULE", ArgumentKind::Phrase(offer_rules))]
            "sample all the time and keep profiles: always, busy PERCENT, slow-tick or off",
            ADMINISTER, mutating(auto);
        "report" [PROFILE] "show the call tree, hiding entries below 1 %",
            READ_ONLY, read_only(tree);
        "hotspots" [PROFILE] "list the functions that took the most time", READ_ONLY, read_only(hotspots);
        "flame" [PROFILE] "write folded stacks, which flame graphs are drawn from",
            READ_ONLY, read_only(flame);
        "pprof" [PROFILE]
            "write a profile for pprof in hexadecimal digits; GET /debug/pprof/profile shows its bytes",
            READ_ONLY, read_only(pprof);
        "locks" [] "show where cores have waited for locks of others since boot",
            READ_ONLY, read_only(locks);
        "waits" [] "show how long threads and jobs have waited for a core since boot",
            READ_ONLY, read_only(threads_and_jobs);
        "memory" [] "show which functions have allocated the heap that is in use",
            READ_ONLY, read_only(memory);
        "compare" [required("PROFILE", NUMBER), required("OTHER", NUMBER)]
            "show which functions take more or less of the time in the other profile",
            READ_ONLY, read_only(differences);
    },
).with_examples(&["profile start --rate 200", "profile stop", "profile hotspots"])];

pub(super) const PPROF_ROUTE: CommandRoute = CommandRoute {
    path: "/debug/pprof/profile",
    line: "profile pprof | text",
    content_type: OCTET_STREAM,
};

const RATE_MAX: u64 = 1_000;
pub(super) const HOTSPOTS_SHOWN: usize = 30;
const PROFILES_SHOWN: usize = 100;
/// Calls with less than 1/100 of all samples are omitted from the tree.
const SHARE_SHOWN: u32 = 100;
const UNSUPPORTED: &str = "not sampled here: the cores of this machine are simulated";

const KIB: u64 = 1024;
/// Name prefixes of allocator and library functions, which allocate on behalf of their callers.
const ALLOCATOR_PREFIXES: [&str; 10] = [
    "alloc::",
    "<alloc::",
    "__rust",
    "core::",
    "<core::",
    // Methods of slices and `str`, such as `<[u8]>::repeat`, are not named after their crate.
    "<[",
    "<str>",
    "<str as ",
    "rayos_platform::memory::heap",
    "<rayos_platform::memory::heap",
];

pub(super) fn profiler(cx: &KernelContext) -> Result<&dyn Profiler, Failure> {
    Ok(cx.machine.profiler().ok_or(UNSUPPORTED)?)
}

impl Profile {
    /// The cores' busy time and total available time, in nanoseconds.
    pub(super) fn busy_and_total(&self) -> (u64, u64) {
        let duration = self.end.since(self.start).as_nanos();
        (self.busy.as_nanos(), duration * self.cores)
    }

    fn busy_ratio(&self) -> Value<'static> {
        let (of, to) = self.busy_and_total();
        // Clamp, because a core's busy time is read slightly later than the clock.
        Value::Ratio { of: of.min(to), to }
    }
}

fn status(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let profiles = cx.get::<Profiles>();
    let keeps = profiles.rule.map_or("started", ProfileTrigger::name);
    let mut fields = report.fields("sampling");
    let Some(profiler) = cx.machine.profiler() else {
        fields
            .text("state", "not sampled here")
            .text("trigger", keeps);
        return Ok(());
    };

    let stats = profiler.stats();
    let mean = stats.cost.as_nanos().checked_div(stats.samples);
    let state = if profiles.running.is_some() {
        "running"
    } else {
        "stopped"
    };
    fields
        .text("state", state)
        .text("trigger", keeps)
        .count("samples", stats.samples)
        .count("lost", stats.lost)
        .value("sample_took_ns", mean)
        .value("max_ns", (stats.samples > 0).then_some(stats.longest))
        .count("profiles_bytes", profiles.bytes())
        .count("profiles_max_bytes", profiles.bytes_max);

    let mut table = report.table(
        "profiles",
        columns![number trigger started_ns duration_ns rate_per_s samples busy_ratio],
    );
    let running = profiles.running.iter().map(|it| (&it.profile, "running"));
    let kept = profiles.retained.iter().rev().map(|it| (&**it, it.reason));
    for (profile, reason) in running.chain(kept).take(PROFILES_SHOWN) {
        let duration = profile.end.since(profile.start);
        table.row(cells! {
            profile.number, reason, profile.start, duration, profile.rate, profile.tree.samples,
            profile.busy_ratio()
        });
    }
    Ok(())
}

/// The sampling rate and the duration.
const OPTIONS: &[OptionSpec<(u64, Option<Duration>)>] = choices! { it, word;
    "--rate HZ" "samples per second",
        "1 to 1000 samples a second" =>
        it.0 = word.trim_end_matches("Hz").parse().ok().filter(|hz| (1..=RATE_MAX).contains(hz))?;
    "--for TIME" "stop after this time",
        "a number with a unit, such as 10s" => it.1 = Some(parse_duration(word).filter(|it| *it > Duration::ZERO)?);
};

fn start(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    profiler(cx)?;
    let mut settings = (RATE_DEFAULT, None);
    options::parse_options(call.arguments, &[OPTIONS], &mut settings)?;
    let (rate, duration) = settings;
    cx.with(|profiles: &mut Profiles, cx| profiles.start(cx, rate, duration, None));
    report.text("").line("started; see profile hotspots");
    Ok(CommandOutcome::Done)
}

fn stop(_: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    profiler(cx)?;
    cx.with(|profiles: &mut Profiles, cx| {
        let is_started = |running: &super::Recording| running.rule.is_none();
        let number = profiles.running.as_ref().filter(|it| is_started(it));
        let number = number.ok_or("no profile was started")?.profile.number;
        profiles.end(cx);
        report
            .text("")
            .line(format_args!("profile {number} is complete"));
        Ok(CommandOutcome::Done)
    })
}

fn offer_rules(arguments: &[&str], offer: &mut dyn FnMut(&'static str)) {
    if arguments.is_empty() {
        [rule::ALWAYS, rule::BUSY, rule::SLOW_TICK, "off"]
            .into_iter()
            .for_each(offer);
    }
}

settings! {
    pub(super) struct ProfileConfig: "profile" {
        auto: String => parse_rule,
    }
    apply: apply_rule
}

fn apply_rule(cx: &mut KernelContext, rule: Option<Option<ProfileTrigger>>) {
    cx.with(|profiles: &mut Profiles, cx| {
        profiles.rule = rule.unwrap_or(Profiles::boot_rule(cx));
        if profiles.running.iter().any(|it| it.rule.is_some()) {
            profiles.end(cx);
        }
    });
}

fn parse_rule(text: &str) -> Result<Option<ProfileTrigger>, Failure> {
    match ProfileTrigger::parse(&Vec::from_iter(text.splitn(2, ' '))) {
        None if text != "off" => Err(Failure::malformed(format_args!(
            "expected always, busy PERCENT, slow-tick or off"
        ))),
        rule => Ok(rule),
    }
}

fn auto(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let rule = call.arguments.join(" ");
    let answer = match parse_rule(&rule)? {
        None => "profiles are kept only if they were started",
        Some(_) if profiler(cx).is_err() => "the rule is set, but this machine takes no samples",
        Some(_) => "samples are taken all the time; see profile status",
    };
    change_setting(call, cx, answer, move |it: &mut ProfileConfig| {
        it.auto = Some(rule)
    })
}

/// The requested profile, and the symbols for its functions.
fn requested_profile(
    call: &Call,
    cx: &KernelContext,
    index: usize,
) -> Result<(Rc<Profile>, Symbolizer), Failure> {
    let names = Symbolizer(profiler(cx)?.symbols().ok());
    let number = call.number(index);
    let found = cx.get::<Profiles>().find(number);
    let profile = found.ok_or_else(|| match number {
        Some(number) => Failure::new(format_args!("no profile {number}; see profile status")),
        None => "no profile yet; start one with profile start".into(),
    })?;
    match profile.tree.samples {
        0 => Err(
            "the profile has no samples yet; they are taken while a core is busy, and counted every second",
        )?,
        _ => Ok((profile, names)),
    }
}

fn hotspots(call: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let (profile, names) = requested_profile(call, cx, 0)?;
    show_profile(&profile, report);
    let samples = profile.tree.samples;
    let mut spots = profile.tree.hotspots();
    spots.sort_indirect_by_key(|spot| (Reverse(spot.self_samples), Reverse(spot.total)));
    let mut table = report.table(
        "hot spots",
        columns![self_ratio total_ratio samples function],
    );
    for spot in spots.iter().take(HOTSPOTS_SHOWN) {
        let name = names.name_of(spot.function);
        table.row(cells! {
            ratio(spot.self_samples, samples), ratio(spot.total, samples), spot.self_samples, format_args!("{name}")
        });
    }
    Ok(())
}

fn show_profile(profile: &Profile, report: &mut Report) {
    let mut fields = report.fields("profile");
    fields
        .count("number", profile.number)
        .value("duration_ns", profile.end.since(profile.start))
        .value("samples", profile.tree.samples)
        .value("busy_ratio", profile.busy_ratio())
        .count("lost", profile.lost);
}

pub(super) const fn ratio(of: u32, to: u32) -> Value<'static> {
    Value::Ratio {
        of: of as u64,
        to: to as u64,
    }
}

/// Shows the call tree. A callee is not indented if neither it nor its caller has siblings.
fn tree(call: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let (profile, names) = requested_profile(call, cx, 0)?;
    show_profile(&profile, report);

    let tree = &profile.tree;
    let totals = tree.totals();
    let mut table = report.table("calls", columns![total_ratio self_ratio samples function]);
    let mut stack: Vec<(usize, usize, bool)> = Vec::new();
    let mut next = Some((0, 0, false));
    while let Some((node, indent, has_siblings)) = next {
        if node > 0 {
            let name = names.name_of(tree.nodes[node].function);
            let own = tree.nodes[node].self_samples;
            table.row(cells! {
                ratio(totals[node], tree.samples), ratio(own, tree.samples), totals[node],
                format_args!("{:indent$}{name}", "")
            });
        }

        let first = stack.len();
        let samples_min = tree.samples.div_ceil(SHARE_SHOWN);
        let called = tree
            .callees(node)
            .filter(|called| totals[*called] >= samples_min);
        stack.extend(called.map(|called| (called, indent, false)));
        stack[first..].sort_indirect_by_key(|(called, ..)| totals[*called]);

        let are_several = stack.len() > first + 1;
        for (_, indent, has_siblings_too) in &mut stack[first..] {
            *indent += if are_several || has_siblings { 2 } else { 0 };
            *has_siblings_too = are_several;
        }
        next = stack.pop();
    }
    Ok(())
}

fn flame(call: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let (profile, names) = requested_profile(call, cx, 0)?;
    report.lazy_text(Box::new(FoldedStacks::new(profile, names)));
    Ok(())
}

fn pprof(call: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let (profile, names) = requested_profile(call, cx, 0)?;
    let started = cx.clock.at(profile.start);
    report.lazy_text(Box::new(HexLines(encode(&profile, names, started))));
    Ok(())
}

fn differences(call: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let (before, names) = requested_profile(call, cx, 0)?;
    let (after, _) = requested_profile(call, cx, 1)?;
    let differences = compare(&before.tree, &after.tree);
    let significant = differences.iter().filter(|it| !it.is_noise()).count();
    report
        .fields("profiles")
        .value("samples_before", before.tree.samples)
        .value("samples_after", after.tree.samples)
        .value("busy_before_ratio", before.busy_ratio())
        .value("busy_after_ratio", after.busy_ratio())
        .value("functions_changed", significant);
    let mut table = report.table(
        "share of the busy time",
        columns![before_ratio after_ratio noise_ratio change function],
    );
    for it in differences.iter().take(HOTSPOTS_SHOWN.max(significant)) {
        let name = names.name_of(it.function);
        let noise = Value::Ratio {
            of: it.noise.unsigned_abs(),
            to: SHARE_SCALE.unsigned_abs(),
        };
        table.row(cells! {
            ratio(it.before, before.tree.samples), ratio(it.after, after.tree.samples), noise,
            change_of(it), format_args!("{name}")
        });
    }
    Ok(())
}

const fn change_of(difference: &ProfileDifference) -> &'static str {
    match difference.change {
        _ if difference.is_noise() => "none",
        0.. => "more",
        _ => "less",
    }
}

pub(super) fn is_allocator_frame(names: Symbolizer, frame: u32) -> bool {
    let name = names.name_of(frame).to_string();
    ALLOCATOR_PREFIXES
        .iter()
        .any(|start| name.starts_with(start))
}

pub(super) fn locks(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut sites = Vec::new();
    profiler(cx)?.visit_locks(&mut |site| sites.push(*site));
    sites.sort_indirect_by_key(|site| Reverse(site.waited));
    let mut table = report.table("locks", columns![location waits waited_ns max_ns]);
    for site in sites {
        let (file, line) = site.location.map_or(("others", 0), file_and_line);
        table.row(cells! {
            format_args!("{file}:{line}"), site.waits, site.waited, site.longest
        });
    }
    Ok(())
}

fn file_and_line(location: &'static Location<'static>) -> (&'static str, u32) {
    let file = location.file();
    let short = file
        .strip_prefix("crates/kernel/src/")
        .or(file.strip_prefix("crates/"));
    (short.unwrap_or(file), location.line())
}

pub(super) fn threads_and_jobs(
    _: &Call,
    cx: &KernelContext,
    report: &mut Report,
) -> Result<(), Failure> {
    profiler(cx)?;
    let mut threads = cx.threads();
    threads
        .threads
        .sort_indirect_by_key(|thread| Reverse(thread.waited));
    let columns = columns![thread waited_ns max_ns ran_ns];
    let mut table = report.table("run queue latency", columns);
    let waited = threads.threads.iter();
    for thread in waited.filter(|thread| thread.waited > Duration::ZERO) {
        table.row(cells! {
            thread.name.as_str(), thread.waited, thread.longest_wait, thread.run_time
        });
    }

    let mut sites: Vec<_> = cx.jobs.sites.iter().collect();
    sites.sort_indirect_by_key(|site| Reverse(site.waits.sum()));
    let columns = columns![submitted_from jobs waited_ns p99_ns max_ns];
    let mut table = report.table("job queue latency", columns);
    for JobSiteStats { location, waits } in sites {
        let (file, line) = file_and_line(location);
        table.row(cells! {
            format_args!("{file}:{line}"), waits.count(), waits.sum(), waits.quantile_per_mille(990),
            waits.longest()
        });
    }
    Ok(())
}

/// Shows heap use by allocation site. The site is the innermost function on the stack that is not part of the
/// allocator.
pub(super) fn memory(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let profiler = profiler(cx)?;
    let names = Symbolizer(profiler.symbols().ok());

    let mut tree = CallTree::default();
    let mut allocating = SortedMap::new();
    profiler.visit_heap(&mut |bytes, frames| {
        let mut frames = frames.iter().map(|frame| names.function_at(*frame));
        let mut allocates = |function: u32| {
            *allocating
                .entry(function)
                .or_insert_with(|| is_allocator_frame(names, function))
        };
        let site = frames.find(|function| !allocates(*function));
        tree.add_weighted(site.into_iter(), (bytes / KIB) as u32);
    });

    let view = cx.memory();
    let known = u64::from(tree.samples) * KIB;
    report
        .fields("heap")
        .count("heap_used_bytes", view.heap_used_bytes)
        .count("sampled_bytes", known)
        .count("profiles_bytes", cx.get::<Profiles>().bytes());

    let mut spots = tree.hotspots();
    spots.sort_indirect_by_key(|spot| Reverse(spot.self_samples));
    let mut table = report.table(
        "in use, from samples",
        columns![size_bytes share_ratio function],
    );
    for spot in spots.iter().take(HOTSPOTS_SHOWN) {
        let name = names.name_of(spot.function);
        let bytes = u64::from(spot.self_samples) * KIB;
        table.row(cells! { bytes, ratio(spot.self_samples, tree.samples), format_args!("{name}") });
    }
    Ok(())
}
