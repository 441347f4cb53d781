//! Runs the WASI preview 1 test suite and corrupted programs in containers.

use rayos_base::prng::Prng;
use rayos_base::time::Instant;
use rayos_base::wall_clock::WallClock;
use rayos_kernel::workloads::containers::program::{Program, SliceOutcome};
use rayos_sim::programs;
use rayos_wasi::{WasiConfig, WasiContext};
use std::cell::Cell;

/// Any file is either refused or runs within its limits.
#[test]
fn damaged_programs_harm_nobody() {
    const ROUNDS: u64 = 3_000;
    let programs = programs::ALL
        .iter()
        .map(|(name, _)| programs::compile(name).unwrap());
    let programs: Vec<_> = programs.collect();
    let mut prng = Prng::new(3);
    let mut started = 0;
    for round in 0..ROUNDS {
        let mut bytes = programs[round as usize % programs.len()].clone();
        for _ in 0..=prng.below(3) {
            let at = prng.below(bytes.len() as u64) as usize;
            bytes[at] = prng.next_u64() as u8;
        }
        let Ok(program) = Program::new(&bytes) else {
            continue;
        };
        let wasi = wasi_context(vec!["damaged".to_owned()], Vec::new(), 1, 1 << 16);
        if let Ok(mut instance) = program.instantiate(wasi, 1 << 20) {
            started += 1;
            (0..2).for_each(|_| drop(instance.run_slice()));
            assert!(instance.memory_bytes() <= 1 << 20);
        }
    }
    assert!(started > ROUNDS / 20, "only {started} have run");
}

/// A program that did not yield would monopolise a core and could not be stopped.
#[test]
fn a_program_that_only_makes_host_calls_yields_its_core() {
    let program = Program::new(&programs::compile("random").unwrap()).unwrap();
    let wasi = wasi_context(vec!["random".to_owned()], Vec::new(), 0, 0);
    let mut instance = program.instantiate(wasi, 1 << 20).unwrap();
    for _ in 0..3 {
        assert!(matches!(instance.run_slice(), SliceOutcome::Preempted));
    }
}

pub fn wasi_context(
    arguments: Vec<String>,
    environment: Vec<String>,
    ports: usize,
    file_bytes: usize,
) -> WasiContext {
    // Each reading advances the clock by a millisecond.
    let nanos = Cell::new(0);
    let clock = move || {
        nanos.set(nanos.get() + 1_000_000);
        Instant::from_nanos(nanos.get())
    };
    WasiContext::new(WasiConfig {
        arguments,
        environment,
        ports,
        file_bytes,
        mounts: Vec::new(),
        seed: [7; 32],
        clock: Box::new(clock),
        wall: WallClock::default(),
    })
}

mod interop {
    use super::*;
    use rayos_wasi::{InodeContent, InodeId, MountTable};
    use std::collections::BTreeMap;
    use std::fs;
    use std::path::Path;

    const MEMORY_BYTES: usize = 64 << 20;
    const SLICES_MAX: usize = 10_000;

    #[test]
    #[ignore = "it downloads the suite"]
    fn the_public_suite_passes() {
        let folder = xtask::public_suite::WASI.fetch().unwrap().join("tests");
        let mut tests = Vec::new();
        find(&folder, &mut tests);
        tests.retain(|test| test.iter().any(|part| part == "wasm32-wasip1"));
        assert!(
            !tests.is_empty(),
            "no .wasm files below {}",
            folder.display()
        );
        tests.sort();
        let mut failed = 0;
        for test in &tests {
            if let Err(reason) = run(test) {
                failed += 1;
                println!("failed: {}: {reason}", test.display());
            }
        }
        println!("{} passed, {failed} failed", tests.len() - failed);
        assert_eq!(failed, 0, "of {} tests", tests.len());
    }

    fn find(folder: &Path, tests: &mut Vec<std::path::PathBuf>) {
        for entry in fs::read_dir(folder).expect("the folder can be read") {
            let path = entry.expect("the folder can be read").path();
            if path.is_dir() {
                find(&path, tests);
            } else if path
                .extension()
                .is_some_and(|extension| extension == "wasm")
            {
                tests.push(path);
            }
        }
    }

    fn run(test: &Path) -> Result<(), String> {
        let wanted: serde_json::Value = match fs::read_to_string(test.with_extension("json")) {
            Ok(text) => serde_json::from_str(&text).expect("the test's settings are JSON"),
            Err(_) => serde_json::Value::Null,
        };
        let texts = |value: &serde_json::Value| -> Vec<String> {
            let texts = value.as_array().into_iter().flatten();
            texts
                .filter_map(|text| Some(text.as_str()?.to_owned()))
                .collect()
        };
        let mut arguments = vec![
            test.file_name()
                .expect("it is a file")
                .to_string_lossy()
                .into_owned(),
        ];
        arguments.extend(texts(&wanted["args"]));
        let environment = wanted["env"].as_object().into_iter().flatten();
        let environment = environment
            .map(|(name, value)| format!("{name}={}", value.as_str().unwrap_or_default()))
            .collect();
        let file_bytes = if wanted["root"].is_null() { 0 } else { 1 << 20 };
        let mut wasi = wasi_context(arguments, environment, 0, file_bytes);
        if let Some(root) = wanted["root"].as_str() {
            copy(&test.with_file_name(root), &mut wasi.files, InodeId::ROOT);
        }
        let program = Program::new(&fs::read(test).expect("the test can be read"));
        let mut instance = program
            .and_then(|program| program.instantiate(wasi, MEMORY_BYTES))
            .map_err(|error| error.to_string())?;
        let mut output = Vec::new();
        for _ in 0..SLICES_MAX {
            let outcome = instance.run_slice();
            let stdout = &mut instance.wasi_mut().output;
            while !stdout.is_empty() {
                output.extend_from_slice(stdout.front_slice());
                stdout.skip(stdout.front_slice().len());
            }
            match outcome {
                SliceOutcome::Preempted | SliceOutcome::Blocked(_) => {}
                SliceOutcome::Exited(code)
                    if u64::from(code) == wanted["exit_code"].as_u64().unwrap_or(0) =>
                {
                    let expected = wanted["stdout"].as_str().unwrap_or_default();
                    return match String::from_utf8_lossy(&output) {
                        text if text == expected || expected.is_empty() => Ok(()),
                        text => Err(format!("printed {text:?}")),
                    };
                }
                other => return Err(format!("{other:?}: {}", String::from_utf8_lossy(&output))),
            }
        }
        Err("it does not end".to_owned())
    }

    fn copy(from: &Path, files: &mut MountTable, into: InodeId) {
        for entry in fs::read_dir(from).expect("the test's files can be read") {
            let path = entry.expect("the test's files can be read").path();
            let name = path.file_name().expect("it has a name").to_string_lossy();
            let content = match path.is_dir() {
                true => InodeContent::Directory(BTreeMap::new()),
                false => InodeContent::File(fs::read(&path).expect("the test's files can be read")),
            };
            let made = files
                .create(into, &name, content, 0)
                .expect("there is room");
            if path.is_dir() {
                copy(&path, files, made);
            }
        }
    }
}
