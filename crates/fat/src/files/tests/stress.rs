//! Many commands at once, some cancelled, on a disk that fails now and then.

use super::super::{FileAction, FileRequest};
use super::bench::{Bench, FIRST, noise};
use super::checker::check;
use crate::FatType;
use rayos_base::file_sink::{FileId, FileSink};
use rayos_base::prng::Prng;
use rayos_base::report::Report;
use rayos_base::seeds::seeds;
use std::format;
use std::vec::Vec;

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
        if let Ok(id) = bench.files.start(request, None) {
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
        !bench.files.show(*id, &mut Report::new())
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
        for kind in [FatType::Fat12, FatType::Fat16, FatType::Fat32] {
            run(kind, seed, false);
        }
    }
}

#[test]
fn concurrent_commands_on_a_failing_disk_leave_intact_files_for_any_seed() {
    for seed in seeds(0..60) {
        for kind in [FatType::Fat12, FatType::Fat16, FatType::Fat32] {
            run(kind, seed, true);
        }
    }
}
