//! Runs corrupted and greedy programs in containers.

use rayos_base::prng::Prng;
use rayos_base::time::Instant;
use rayos_base::wall_clock::WallClock;
use rayos_kernel::workloads::containers::wasm::program::{SliceOutcome, WasmProgram};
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
        let Ok(program) = WasmProgram::new(&bytes) else {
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
    let program = WasmProgram::new(&programs::compile("random").unwrap()).unwrap();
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
