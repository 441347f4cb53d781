//! Compiled programs on a real machine: a fault terminates only the program that caused it.

use std::fs;
use std::time::Duration;

use anyhow::{Context, ensure};
use rayos_base::digest::{Hex, sha256};
use rayos_sim::{hostile, programs};
use rayos_tests::lab::blank_image;
use rayos_tests::lab::containers::{ContainerNode, compile_module};
use rayos_tests::lab::guest::Guest;
use rayos_tests::{form, poll};
use xtask::compile;
use xtask::qemu::devices::Device;
use xtask::qemu::{Boot, QemuConfig};
use xtask::workspace::TempDir;

use crate::storage::files::fetch;

const WITHIN: Duration = Duration::from_secs(60);
/// The test programs, each with its expected exit reason.
const ENDS: [(&str, &str); 3] = [
    ("hello", "exited"),
    ("trap", "wasm trap: out of bounds memory access"),
    ("deep", "wasm trap: call stack exhausted"),
];

/// Returns the value in `column` for the container `name`, as listed by `containers`.
fn column(guest: &mut Guest, name: &str, column: &str) -> anyhow::Result<String> {
    let report = guest.run("containers")?;
    let value = report.cell("containers", "name", name, column)?;
    Ok(value.as_str().context("not a text")?.to_string())
}

#[test]
fn a_compiled_program_that_fails_harms_nobody() -> anyhow::Result<()> {
    let scratch = TempDir::new()?;
    let mut codes = Vec::new();
    let mut digests = Vec::new();
    for name in ENDS.map(|(name, _)| name).into_iter().chain(["spin"]) {
        let module = programs::compile(name).map_err(anyhow::Error::msg)?;
        let compiled = compile_module(&scratch, name, &module)?;
        codes.push((name, fs::read(&compiled.path)?));
        digests.push(compiled.setting.replace("native=", ""));
    }

    let image = blank_image(&scratch, 64)?;
    let config = QemuConfig::new(Boot::Pvh)
        .setting(&format!("native={}", digests.join(",")))
        .with_device(Device::disk(image))
        .with_device(Device::user_network());
    let mut guest = Guest::boot_plain(&config)?;
    guest.format_first_disk()?;
    for (name, code) in &codes {
        fetch(&mut guest, &format!("{name}.native"), code)?;
    }

    // An endless program runs alongside the others.
    guest.run("containers run spin.native")?;
    for (name, end) in ENDS {
        guest.run(&format!("containers run {name}.native --restart no"))?;
        let ended = poll::until(&format!("the end of {name}"), WITHIN, || {
            let ending = column(&mut guest, name, "exit_reason")?;
            Ok((!ending.is_empty()).then_some(ending))
        })?;
        ensure!(ended == end, "{name}: {ended}");
        ensure!(column(&mut guest, name, "engine")? == "native");
    }

    ensure!(column(&mut guest, "spin", "state")? == "running");
    guest.run("containers stop spin")?;

    // Try to run code whose digest is not trusted.
    fetch(
        &mut guest,
        "other.native",
        &[&codes[0].1[..], &[0]].concat(),
    )?;
    guest.expect_error("containers run other.native", "booted with native=")?;
    guest.check_health()
}

/// Programs that never block. Some spend nearly all their time in host code, and two keep a counter in a vector
/// register.
#[rustfmt::skip]
const ENDLESS: [(&str, &str); 6] = [
    ("tree", TREE),
    ("fill", "(loop (memory.fill (i32.const 0) (i32.const 1) (i32.const 65000)) (br 0))"),
    ("calls", "(loop (drop (call $random (i32.const 0) (i32.const 9000))) (br 0))"),
    ("early", ") (start $early) (func $early (loop (br 0))"),
    ("float-1", COUNTING),
    ("float-2", COUNTING),
];
/// A recursive program that spends most of its time in function prologues and epilogues.
const TREE: &str = "(call $tree (i32.const 60))) (func $tree (param i32) (if (local.get 0) (then
    (call $tree (local.tee 0 (i32.sub (local.get 0) (i32.const 1))))
    (return_call $tree (local.get 0))))";
const COUNTING: &str = "(local f64 i64) (loop (br_if 0 (f64.eq
    (local.tee 0 (f64.add (local.get 0) (f64.const 1)))
    (f64.convert_i64_s (local.tee 1 (i64.add (local.get 1) (i64.const 1)))))))";

#[test]
fn preempted_programs_keep_their_registers_and_can_be_stopped() -> anyhow::Result<()> {
    let scratch = TempDir::new()?;
    let codes = ENDLESS
        .iter()
        .map(|(name, body)| compile_module(&scratch, name, &hostile::build_module(body)));
    let mut node = ContainerNode::boot_compiled(&codes.collect::<Result<Vec<_>, _>>()?)?;

    node.run_container("tree", "often", "")?;
    for _ in form::select_cases(vec![(); 20], || vec![(); 300]) {
        node.guest.run("containers restart often")?;
    }

    let mut areas = Vec::new();
    for _ in 0..2 {
        for (name, _) in ENDLESS {
            node.run_container(name, name, "")?;
        }

        for (name, _) in ENDLESS {
            poll::until(&format!("many slices of {name}"), WITHIN, || {
                Ok(
                    (node.container_field(name, "busy_ns")?.as_u64() > Some(100_000_000))
                        .then_some(()),
                )
            })?;
            node.guest.run(&format!("containers stop {name}"))?;
            node.guest.run(&format!("containers delete {name}"))?;
        }

        areas.extend(
            node.guest
                .limit_usage()?
                .into_iter()
                .find(|it| it.0 == "PROGRAM_AREAS_MAX"),
        );
    }

    ensure!(
        areas[0] == areas[1],
        "stopped programs leave memory behind: {areas:?}"
    );
    node.guest.check_health()
}

/// Builds a stub compiler that emits `code` for every module. The real compiler takes minutes to build.
pub(super) fn stand_in_compiler(code: &[u8]) -> anyhow::Result<Vec<u8>> {
    let data: String = code.iter().map(|byte| format!("\\{byte:02x}")).collect();
    let length = code.len();
    Ok(wat::parse_str(format!(
        r#"(module
      (import "wasi_snapshot_preview1" "path_open" (func $open (param i32 i32 i32 i32 i32 i64 i64 i32 i32) (result i32)))
      (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
      (memory (export "memory") 4)
      (data (i32.const 0) "\10\00\00\00........code{data}")
      (func (export "_start")
        (i32.store (i32.const 4) (i32.const {length}))
        (drop (call $open (i32.const 3) (i32.const 0) (i32.const 12) (i32.const 4) (i32.const 1)
          (i64.const 64) (i64.const 0) (i32.const 0) (i32.const 8)))
        (drop (call $write (i32.load (i32.const 8)) (i32.const 0) (i32.const 1) (i32.const 8)))))"#
    ))?)
}

#[test]
fn cached_code_is_measured_and_used_only_if_this_node_made_it() -> anyhow::Result<()> {
    let scratch = TempDir::new()?;
    let module = hostile::build_module("");
    let own = compile_module(&scratch, "hello", &module)?.path;
    let compiler = compile_module(&scratch, "compiler", &stand_in_compiler(&fs::read(&own)?)?)?;
    let settings = compiler
        .setting
        .replace("native=", "disk-key=correct-horse compiler=");
    let mut node = ContainerNode::boot_with("native", &settings, &[own.with_extension("wasm")])?;
    node.put_file("compiler.bin", &fs::read(compiler.path)?)?;
    let foreign =
        fs::read(compile_module(&scratch, "evil", &hostile::build_module("unreachable"))?.path)?;
    let path = format!("images/{}.code", Hex(&sha256(&[&module])));
    node.put_file(&path, &[foreign, vec![0; 16]].concat())?;
    for (name, is_cached) in [("first", false), ("second", true)] {
        node.cut_power()?;
        node.run_container("hello", name, "")?;
        ensure!(node.wait_for_exit(name)? == "exited");
        let (_, log) = node.guest.try_run("log | match compiler")?;
        let is_logged = ["built by another node", " bytes"].map(|it| log.contains(it));
        ensure!(is_logged == [!is_cached; 2], "{log}");
        let (_, events) = node.guest.try_run("tpm log")?;
        ensure!(
            events.contains(&compile::trust_setting("code sha256", &fs::read(&own)?)),
            "{events}"
        );
    }
    node.guest.check_health()
}

/// Compiles a program, and makes the code look like that of a Wasmtime whose metadata this one cannot decode.
fn compile_as_other_version(scratch: &TempDir, name: &str, text: &str) -> anyhow::Result<Vec<u8>> {
    let manifest = include_str!("../../../../crates/compiler/Cargo.toml");
    let (_, pinned) = manifest.split_once("\"=").context("no pinned version")?;
    let (version, _) = pinned.split_once('"').context("no pinned version")?;

    let mut code = fs::read(compile_module(scratch, name, &wat::parse_str(text)?)?.path)?;
    for marker in [version, ".wasmtime.info"].map(str::as_bytes) {
        while let Some(at) = code.windows(marker.len()).position(|it| it == marker) {
            code[at] = b'0';
        }
    }
    Ok(code)
}

/// A node has such code after an update that brought no compiler, or if its programs were compiled by hand.
#[test]
fn code_of_another_wasmtime_is_refused_for_its_version() -> anyhow::Result<()> {
    const REASON: &str = "incompatible version";
    let scratch = TempDir::new()?;
    let compiler = compile_as_other_version(&scratch, "compiler", "(module)")?;
    let component = compile_as_other_version(&scratch, "component", "(component)")?;
    let module = scratch.path().join("hello.wasm");
    fs::write(&module, hostile::build_module(""))?;

    let settings = [
        compile::trust_setting("compiler", &compiler),
        compile::trust_setting("native", &component),
    ];
    let mut node = ContainerNode::boot_with("interpreter", &settings.join(" "), &[module])?;
    node.put_file("compiler.bin", &compiler)?;
    node.put_file("component.native", &component)?;

    // The module is interpreted, and `status` says why.
    node.run_container("hello", "hello", "")?;
    ensure!(node.wait_for_exit("hello")? == "exited");
    let (_, problems) = node.guest.try_run("status problems")?;
    let (_, refusal) = node.guest.try_run("containers run component.native")?;

    ensure!(
        problems.contains(REASON) && refusal.contains(REASON),
        "{problems}{refusal}"
    );
    Ok(())
}
