//! Measures the interpreter's heap use on modules crafted to inflate it.

use crate::workloads::wasi::wasi_context;
use rayos_kernel::workloads::containers::wasm::program::WasmProgram;
use rayos_sim::Heap;

/// Builds a module whose entry function has `count` copies of `open`, then `count` copies of `close`.
fn module(open: &str, close: &str, count: usize) -> Vec<u8> {
    let wide = "i64 ".repeat(100);
    let open = format!("{open} ").repeat(count);
    let close = format!("{close} ").repeat(count);
    let constants = "i64.const 0x123456789a ".repeat(100);
    let text = format!(
        r#"(module (memory (export "memory") 0) (table 1 funcref) (global (mut i64) (i64.const 0))
        (type $wide (func (param {wide}) (result {wide})))
        (func $many (result {wide}) unreachable)
        (func $none)
        (func (export "_start") call $main unreachable)
        (func $main (result {wide}) (local i32 i64 f64) {constants} {open} {close} unreachable))"#
    );
    wat::parse_str(text).unwrap()
}

/// Arguments for `module`. Each count makes a vector grow just past a power of two, which wastes the most memory.
const SHAPES: &[(&str, &str, usize)] = &[
    ("", "", 0),
    ("block", "end", 4100),
    ("loop", "end", 4100),
    ("block end", "", 4100),
    ("local.get 0 if", "else end", 2050),
    ("local.get 0 if (type $wide)", "end", 165),
    ("call $many", "", 165),
    ("call $none", "", 4100),
    ("local.get 0 br_if 0", "", 260),
    (
        "block block local.get 0 br_table 0 1 0 1 0 1 0 1 0 1 0 1 end end",
        "",
        320,
    ),
    ("global.get 0", "", 4100),
    ("global.get 0", "local.set 1", 2740),
    ("i64.const 0x123456789a local.set 1", "", 2050),
    (
        "local.get 0 i64.load offset=99999 local.tee 1 global.set 0",
        "",
        1030,
    ),
    ("local.get 0 call_indirect", "", 2050),
    ("unreachable) (func", "", 2050),
    ("unreachable) (global i32 (i32.const 0)) (func", "", 1030),
    ("unreachable) (elem func 0 0 0 0 0 0 0 0 0) (func", "", 520),
    (
        r#"unreachable) (data "") (data "") (data "") (data "") (func"#,
        "",
        1030,
    ),
];

#[test]
fn the_interpreter_stays_within_the_footprint() {
    for (open, close, count) in SHAPES {
        let bytes = module(open, close, *count);
        let heap = Heap::default();
        let wasi = wasi_context(Vec::new(), Vec::new(), 0, 0);
        let footprint = heap.track_allocations(|| {
            let program = WasmProgram::new(&bytes).unwrap();
            program.instantiate(wasi, 0).unwrap().run_slice();
            program.footprint()
        });
        let peak = heap.take_peak_bytes();
        assert!(
            peak <= footprint.total_bytes(),
            "{open}: {peak} > {footprint:?}"
        );
        assert_eq!(heap.used_bytes(), 0, "{open}");
    }
}

#[test]
fn a_refused_module_stays_within_the_budget_and_leaks_nothing() {
    const BUDGET: usize = 1 << 20;
    let million_types = b"\0asm\x01\0\0\0\x01\x05\x01\x4e\xc0\x84\x3d".to_vec();
    for bytes in [
        module("call $many", "", 10_000),
        module("block", "end", 20_000),
        million_types,
    ] {
        let heap = Heap::default();
        heap.set_free_bytes(BUDGET);
        assert!(heap.track_allocations(|| WasmProgram::validate(&bytes, BUDGET).is_err()));
        assert_eq!(heap.used_bytes(), 0);
    }
}
