//! Tests of concurrent commands and of unplugged disks.

use super::super::{FileAction, FileError, FileOwner, FileRequest, State};
use super::bench::{Bench, FIRST, noise};
use super::checker::check;
use super::errors::scattered;
use crate::FatType;
use rayos_base::file_sink::{FileId, FileSink};
use rayos_base::limits::FILE_BUFFER_BYTES;
use rayos_base::prng::Prng;
use rayos_base::report::Report;
use rayos_base::seeds::seeds;
use rayos_base::time::Instant;
use rayos_block::{IoCompletion, IoError};
use std::format;
use std::string::String;
use std::{vec, vec::Vec};

/// Completes disk requests until a commit fails, then clears the bad sectors.
fn fail(bench: &mut Bench) {
    while bench.files.counts.failures == 0 {
        let done = bench.rig.complete_next().expect("a change is on its way");
        bench.files.on_done(Instant::ZERO, done);
        bench.files.step(Instant::ZERO, &mut bench.rig);
    }
    bench.rig.bad_sectors.clear();
}

#[test]
fn a_torn_commit_does_not_free_clusters_of_other_files() {
    // The last two clusters are in table sectors that are written separately.
    let mut bench = scattered(|cluster| (300..=364).contains(&cluster) || cluster == 1200);
    let other = noise(FILE_BUFFER_BYTES);
    let others = bench.start("other", FileAction::Receive);
    assert_eq!(bench.files.write(others, &other), FILE_BUFFER_BYTES);
    bench.run_until_idle();
    let text = "x".repeat(1024).into();
    let failing = bench.start("failing", FileAction::Put { text });
    let is_table = |bench: &Bench| {
        let mut waiting = bench.rig.waiting.iter();
        waiting.any(|request| request.sector == FIRST + 5 && request.data.is_some())
    };
    while !is_table(&bench) {
        bench.step();
    }
    bench.rig.bad_sectors = vec![FIRST + 5];
    // The other write resumes at once and gets a cluster that is free on the disk.
    assert_eq!(bench.files.write(others, b"more"), 4);
    bench.files.end(others);
    fail(&mut bench);
    assert!(bench.wait_for(failing).is_err());
    let outcome = bench.finish_write(others, &[]);
    assert_eq!(outcome, Ok(other.len() as u64 + 4));
    let contents = check(bench.volume()).expect("no cluster of a file is free");
    assert_eq!(contents.files["other"], [&other[..], b"more"].concat());
}

#[test]
fn clusters_allocated_before_a_failure_are_freed() {
    let mut bench = Bench::new(FatType::Fat16);
    let free = bench.free();
    let id = bench.start("large", FileAction::Receive);
    let chunk = noise(FILE_BUFFER_BYTES);
    for _ in 0..3 {
        assert_eq!(bench.files.write(id, &chunk), FILE_BUFFER_BYTES);
        bench.run_until_idle();
    }
    assert_eq!(bench.files.write(id, &chunk), FILE_BUFFER_BYTES);
    bench.files.step(Instant::ZERO, &mut bench.rig);
    bench.rig.bad_sectors = (FIRST..FIRST + 6000).collect();
    fail(&mut bench);
    assert!(bench.finish_write(id, &[]).is_err());
    assert_eq!(bench.free(), free);
    assert_eq!(check(bench.volume()).unwrap().lost, 0);
}

#[test]
fn a_large_file_is_read_to_its_end_though_others_write_all_the_time() {
    let mut bench = Bench::new(FatType::Fat16);
    let large = noise(300_000);
    bench.receive("large", &large).unwrap();
    bench.put("log", "").unwrap();
    let quiet = steps(&mut bench, false);
    let busy = steps(&mut bench, true);
    assert!(busy < 20 * quiet, "{busy} steps, {quiet} without others");
}

/// Hashes the large file; returns the number of steps needed.
fn steps(bench: &mut Bench, is_busy: bool) -> usize {
    let id = bench.start("large", FileAction::Sum);
    let mut other = None;
    let mut report = Report::new();
    for step in 0..100_000 {
        if is_busy && other.is_none() {
            let text = "x".into();
            other = Some(bench.start("log", FileAction::Put { text }));
        }
        bench.step();
        if let Some(writing) = other
            && bench.files.poll_output(writing, &mut Report::new())
        {
            other = None;
        }
        if bench.files.poll_output(id, &mut report) {
            let digest = rayos_base::digest::sha256(&[&noise(300_000)]);
            let digest = format!("{}", rayos_base::digest::Hex(&digest));
            assert!(super::bench::text(&report).contains(&digest));
            if let Some(writing) = other {
                bench.wait_for(writing).unwrap();
            }
            return step;
        }
    }
    panic!("it is never read to its end");
}

#[test]
fn a_file_replaced_during_a_read_is_shown_as_old_or_new() {
    for turns in 0..60 {
        let mut bench = Bench::new(FatType::Fat12);
        let old = "an old line\n".repeat(1000);
        let new = "a new one\n".repeat(1000);
        bench.receive("file", old.as_bytes()).unwrap();
        let id = bench.start("file", FileAction::Show);
        (0..turns).for_each(|_| bench.step());
        let other = bench.start("file", FileAction::Receive);
        bench.files.write(other, new.as_bytes());
        bench.files.end(other);
        let shown = bench.wait_for(id).unwrap();
        assert!(
            [old.trim_end(), new.trim_end()].contains(&&*shown),
            "after {turns} turns"
        );
        bench.finish_write(other, &[]).unwrap();
    }
}

#[test]
fn concurrent_appends_to_a_new_file_both_take_effect() {
    for (one, other) in [("one\n", "other\n"), ("", "other\n"), ("one\n", "")] {
        for turns in 0..20 {
            let mut bench = Bench::new(FatType::Fat16);
            let free = bench.free();
            let append = |text: &str| FileAction::Append { text: text.into() };
            let first = bench.start("new log", append(one));
            (0..turns).for_each(|_| bench.step());
            let second = bench.start("new log", append(other));
            bench.wait_for(first).unwrap();
            bench.wait_for(second).unwrap();
            bench.run_until_idle();
            let contents = check(bench.volume()).expect("the volume keeps the rules");
            let has = |text: &str| contents.files["new log"].starts_with(text.as_bytes());
            assert!(has(&[one, other].concat()) || has(&[other, one].concat()));
            assert_eq!(contents.files["new log"].len(), one.len() + other.len());
            assert_eq!((contents.lost, contents.trailing), (0, 0));
            assert_eq!(bench.free(), free - 1);
        }
    }
}

#[test]
fn a_free_count_that_races_with_writes_is_not_cached() {
    for turns in 0..40 {
        let mut bench = Bench::new(FatType::Fat16);
        let id = bench.start("", FileAction::CountFree);
        (0..turns).for_each(|_| bench.step());
        bench.put("file", "x").unwrap();
        bench.wait_for(id).unwrap();
        let counted = bench.free();
        bench.remount();
        assert_eq!(counted, bench.free(), "after {turns} turns");
    }
}

fn actions() -> Vec<(&'static str, FileAction)> {
    let text = || String::from("text").into_boxed_str();
    vec![
        ("", FileAction::List),
        ("", FileAction::CountFree),
        ("file", FileAction::Show),
        ("file", FileAction::Sum),
        ("file", FileAction::Script),
        ("new", FileAction::Put { text: text() }),
        ("file", FileAction::Put { text: text() }),
        ("file", FileAction::Append { text: text() }),
        ("file", FileAction::Remove),
        ("a directory", FileAction::MakeDirectory),
        ("received", FileAction::Receive),
    ]
}

/// Unplugs the disk and fails its pending requests, before or after the unmount.
fn unplug(bench: &mut Bench, is_known_first: bool) {
    if is_known_first {
        bench.files.unmount();
    }
    while let Some(request) = bench.rig.waiting.pop_front() {
        let result = Err(IoError::NoDisk);
        bench
            .files
            .on_done(Instant::ZERO, IoCompletion { request, result });
    }
    bench.files.unmount();
}

#[test]
fn unplugging_at_any_step_leaks_nothing_and_a_remount_works() {
    for (path, action) in actions() {
        for turns in 0..30 {
            let mut bench = Bench::new(FatType::Fat16);
            bench
                .receive("file", "echo\n".repeat(600).as_bytes())
                .unwrap();

            let id = bench.start(path, action.clone());
            bench.files.write(id, &noise(FILE_BUFFER_BYTES));
            bench.files.end(id);
            (0..turns).for_each(|_| bench.step());
            unplug(&mut bench, turns % 2 == 0);

            let case = format!("{action:?} after {turns} turns");
            match action {
                FileAction::Receive => assert!(bench.files.outcome(id).is_some(), "{case}"),
                _ => {
                    let result = bench.wait_for(id);
                    let gone = format!("{}", FileError::DiskGone);
                    let is_gone = |error: String| error.ends_with(&gone) || error.contains("gone");
                    assert!(result.is_ok() || result.is_err_and(is_gone), "{case}");
                }
            }

            assert!(matches!(bench.files.state, State::NoDisk));
            let mut in_use = vec![];
            bench.files.visit_usages(&mut |usage| {
                if usage.used > Some(0) {
                    in_use.push(usage.name);
                }
            });
            assert_eq!(in_use, Vec::<&str>::new(), "{case}");

            bench.remount();
            bench.put("after", "well").unwrap();
            assert_eq!(bench.cat("after"), "well");
            assert!(check(bench.volume()).is_ok(), "{case}");
        }
    }
}

fn request(prng: &mut Prng) -> FileRequest {
    let number = prng.below(4);
    let path = match prng.below(4) {
        0 => "dir".into(),
        1 => format!("dir/a file with a long name {number}"),
        2 => format!("dir/F{number}"),
        _ => format!("another file with a long name {number}"),
    };
    let text = "text ".repeat(prng.below(200) as usize).into();
    let action = match prng.below(10) {
        0 | 1 => FileAction::Put { text },
        2..=4 => FileAction::Append { text },
        5 | 6 => FileAction::Remove,
        7 => FileAction::MakeDirectory,
        8 => FileAction::CountFree,
        _ => FileAction::Receive,
    };
    FileRequest::new(&path, action).expect("it is a path")
}

fn advance(bench: &mut Bench, prng: &mut Prng, open: &mut Vec<(FileId, bool)>) {
    if open.len() < 4 && prng.one_in(3) {
        let request = request(prng);
        let is_received = request.action == FileAction::Receive;
        if let Ok(id) = bench.files.start(FileOwner::KERNEL, request, None) {
            open.push((id, is_received));
        }
    }
    for _ in 0..prng.below(20) {
        bench.step();
    }
    let chunk = noise(9000);
    open.retain(|(id, is_received)| {
        if prng.one_in(20) {
            bench.files.cancel(*id);
            return false;
        }
        if *is_received {
            bench.files.write(*id, &chunk);
            if prng.one_in(5) {
                bench.files.end(*id);
            }
            return bench.files.outcome(*id).is_none();
        }
        !bench.files.poll_output(*id, &mut Report::new())
    });
}

fn run(kind: FatType, seed: u64, fails: bool) {
    let mut prng = Prng::new(seed);
    let mut bench = Bench::new(kind);
    bench.run_until_idle();

    let mut open = Vec::new();
    for _ in 0..300 {
        bench.rig.bad_sectors.clear();
        if fails && prng.one_in(10) {
            let first = FIRST + prng.below(300);
            bench.rig.bad_sectors = (first..first + prng.below(40)).collect();
        }
        advance(&mut bench, &mut prng, &mut open);
    }

    bench.rig.bad_sectors.clear();
    for (id, _) in open {
        bench.files.cancel(id);
    }
    bench.run_until_idle();
    assert!(bench.is_idle(), "{kind:?} {seed}");

    let contents = check(bench.volume()).unwrap_or_else(|error| panic!("{kind:?} {seed}: {error}"));
    if !fails {
        assert_eq!(
            (contents.lost, contents.trailing),
            (0, 0),
            "{kind:?} {seed}"
        );
    }

    let free = bench.free();
    bench.remount();
    // The remount frees the clusters that disk errors had leaked.
    let again = bench.free();
    assert!(
        again == free || fails && again > free,
        "{kind:?} {seed}: {free}, then {again}"
    );
}

#[test]
fn concurrent_commands_leave_intact_files_and_no_lost_clusters_for_any_seed() {
    for seed in seeds(0..60) {
        for kind in FatType::ALL {
            run(kind, seed, false);
        }
    }
}

#[test]
fn concurrent_commands_on_a_failing_disk_leave_intact_files_for_any_seed() {
    for seed in seeds(0..60) {
        for kind in FatType::ALL {
            run(kind, seed, true);
        }
    }
}
