//! Tests that a component harms no neighbour, and reaches only its own data.

use anyhow::{Context, ensure};
use rayos_sim::programs;
use rayos_tests::lab::containers::{ContainerNode, TIMEOUT};
use rayos_tests::poll;
use xtask::workspace::TempDir;

/// What every case can use. The `realloc` of `$libc` never returns.
const PRELUDE: &str = r#"
  (import "wasi:io/error@0.2.0" (instance $error (export "error" (type (sub resource)))))
  (alias export $error "error" (type $error))
  (import "wasi:io/streams@0.2.0" (instance $streams
    (export "output-stream" (type $stream (sub resource)))
    (type $e (variant (case "last-operation-failed" (own $error)) (case "closed")))
    (export "stream-error" (type $failure (eq $e)))
    (export "[method]output-stream.blocking-write-and-flush"
      (func (param "self" (borrow $stream)) (param "contents" (list u8)) (result (result (error $failure)))))))
  (alias export $streams "output-stream" (type $stream))
  (import "wasi:cli/stdout@0.2.0" (instance $stdout (export "get-stdout" (func (result (own $stream))))))
  (import "wasi:cli/environment@0.2.0" (instance $environment (export "get-arguments" (func (result (list string))))))
  (import "wasi:keyvalue/store@0.2.0-draft" (instance $store (export "bucket" (type $bucket (sub resource)))
    (type $e (variant (case "no-such-store") (case "access-denied") (case "other" string)))
    (export "error" (type $error (eq $e)))
    (export "open" (func (param "identifier" string) (result (result (own $bucket) (error $error)))))))
  (alias export $store "bucket" (type $bucket))
  (alias export $store "error" (type $store-error))
  (import "wasi:keyvalue/batch@0.2.0-draft" (instance $batch (export "delete-many"
    (func (param "bucket" (borrow $bucket)) (param "keys" (list string)) (result (result (error $store-error)))))))
  (core module $libc (memory (export "memory") 16) (table (export "table") 1 funcref)
    (func (export "realloc") (param i32 i32 i32 i32) (result i32) (loop (br 0)) unreachable)
    (func (export "destructor") (param i32) (call_indirect (i32.const 0))))
  (core instance $libc (instantiate $libc))
  (alias core export $libc "memory" (core memory $memory))
  (alias core export $libc "realloc" (core func $realloc))
  (alias core export $libc "destructor" (core func $destructor))
  (type $own (resource (rep i32) (dtor $destructor)))
  (core func $new (canon resource.new $own))
  (core func $drop (canon resource.drop $own))
  (core func $stdout (canon lower (func $stdout "get-stdout")))
  (core func $write (canon lower (func $streams "[method]output-stream.blocking-write-and-flush") (memory $memory)))
  (core func $arguments (canon lower (func $environment "get-arguments") (memory $memory) (realloc $realloc)))
  (core func $open (canon lower (func $store "open") (memory $memory) (realloc $realloc)))
  (core func $delete (canon lower (func $batch "delete-many") (memory $memory) (realloc $realloc)))
  (core instance $host (export "new" (func $new)) (export "drop" (func $drop)) (export "stdout" (func $stdout))
    (export "write" (func $write)) (export "arguments" (func $arguments)) (export "open" (func $open))
    (export "delete" (func $delete)))"#;
const SPIN: &str = "(loop (br 0))";
const DESTROY: &str = "(call $drop (call $new (i32.const 0)))";
/// 65,536 strings of 512 KiB, all at the same address.
const OVERLAP: &str = "
  (loop (i32.store offset=4 (local.get $i) (i32.const 0x80000)) (i32.store (local.get $i) (i32.const 0x80000))
    (br_if 0 (i32.ne (local.tee $i (i32.add (local.get $i) (i32.const 8))) (i32.const 0x80000))))
  (call $open (i32.const 0) (i32.const 0) (i32.const 0x80000))
  (call $delete (i32.load (i32.const 0x80004)) (i32.const 0) (i32.const 0x10000) (i32.const 0))";
const FLOOD: &str =
    "(local.set $i (call $stdout)) (memory.fill (i32.const 64) (i32.const 97) (i32.const 4096))
  (loop (call $write (local.get $i) (i32.const 64) (i32.const 4096) (i32.const 0)) (br 0))";
const GROW: &str =
    "(loop (br_if 0 (i32.ne (memory.grow (i32.const 1)) (i32.const -1)))) unreachable";

fn command(definitions: &str, run: &str, destructor: &str, post_return: &str) -> String {
    format!(
        r#"(component {PRELUDE} {definitions}
          (core module $main
            (import "libc" "memory" (memory 1)) (import "libc" "table" (table 1 funcref))
            (import "" "new" (func $new (param i32) (result i32))) (import "" "drop" (func $drop (param i32)))
            (import "" "stdout" (func $stdout (result i32))) (import "" "write" (func $write (param i32 i32 i32 i32)))
            (import "" "arguments" (func $arguments (param i32))) (import "" "open" (func $open (param i32 i32 i32)))
            (import "" "delete" (func $delete (param i32 i32 i32 i32)))
            (func $destructor {destructor}) (elem (i32.const 0) $destructor)
            (func (export "run") (result i32) (local $i i32) {run} (i32.const 0))
            (func (export "post") (param i32) {post_return}))
          (core instance $main (instantiate $main (with "libc" (instance $libc)) (with "" (instance $host))))
          (alias core export $main "post" (core func $post))
          (func $run (result (result)) (canon lift (core func $main "run") (post-return $post)))
          (instance $run (export "run" (func $run)))
          (export "wasi:cli/run@0.2.0" (instance $run)))"#
    )
}

fn running(run: &str) -> String {
    command("", run, "", "")
}

fn instances(count: usize, module: &str) -> String {
    let all = "(core instance (instantiate $many))".repeat(count);
    command(&format!("(core module $many {module}) {all}"), "", "", "")
}

/// Imports a type that is nested `depth` times. In `level`, `INNER` stands for the level below.
fn nested(depth: usize, first: &str, level: &str, import: &str) -> String {
    let at = |text: &str, index| text.replace("INNER", &format!("$t{index}"));
    let levels = (0..depth).map(|it| format!("(type $t{} {})", it + 1, at(level, it)));
    let levels = levels.collect::<String>();
    let import = at(import, depth);
    command(&format!("(type $t0 {first}) {levels} {import}"), "", "", "")
}

/// Each has a name, a part of the reason for its end, and its text.
#[rustfmt::skip]
fn cases() -> Vec<(&'static str, &'static str, String)> {
    let function = r#"(import "wasi:random/random@0.2.0" (instance (export "get-random-u64" (func (result INNER)))))"#;
    let leaf = r#"(instance (export "f" (func)))"#;
    let level = r#"(instance (export "a" (instance (type INNER))))"#;
    let link = |it: u32| format!("(core func $d{it} (canon resource.drop $r{it})) (type $r{} (resource (rep i32) (dtor $d{it})))", it + 1);
    let chain = format!("(type $r0 (resource (rep i32))) {}", String::from_iter((0..256).map(link)));
    vec![
        ("drop-chain", "resource types", command(&chain, "", "", "")),
        ("huge-type", "import", nested(16, "u8", "(tuple INNER INNER)", function)),
        ("deep-type", "import", nested(90, leaf, level, r#"(import "deep" (instance (type INNER)))"#)),
        ("overlap", "too much data", running(OVERLAP)),
        ("leak-host", "resource table", running("(loop (drop (call $stdout)) (br 0))")),
        ("leak-own", "handle", running("(loop (drop (call $new (i32.const 0))) (br 0))")),
        ("instances", "instance count", instances(300, "")),
        ("memories", "memory count", instances(20, "(memory 0)")),
        ("tables", "table count", instances(100, "(table 0 funcref)")),
        ("large-tables", "--memory", instances(10, "(table 100000 funcref)")),
        ("globals", "too many", instances(200, &"(global (mut i32) (i32.const 0))".repeat(3000))),
        ("data", "too many", instances(200, &format!(r#"(data "{}")"#, "a".repeat(50_000)))),
        ("grow", "--memory", running(GROW)),
        ("recursion", "stack", command("", DESTROY, DESTROY, "")),
        ("flood", "stopped", running(FLOOD)),
        ("spin-run", "stopped", running(SPIN)),
        ("spin-start", "stopped", instances(1, &format!("(func {SPIN}) (start 0)"))),
        ("spin-realloc", "stopped", running("(call $arguments (i32.const 0))")),
        ("spin-drop", "stopped", command("", DESTROY, SPIN, "")),
        ("spin-post", "stopped", command("", "", "", SPIN)),
    ]
}

fn boot(mut programs: Vec<(&str, Vec<u8>)>) -> anyhow::Result<ContainerNode> {
    let scratch = TempDir::new()?;
    programs.push(("cgi", programs::compile("cgi").map_err(anyhow::Error::msg)?));
    let mut files = Vec::new();
    for (name, bytes) in programs {
        std::fs::write(files.push_mut(scratch.path().join(name)), bytes)?;
    }
    ContainerNode::boot_with_service(&files)
}

fn check_neighbour(node: &ContainerNode) -> anyhow::Result<()> {
    ensure!(node.curl(8081, "/", &["-d", "alive"])?.ends_with("alive"));
    Ok(())
}

/// Returns why the program was refused or has ended.
fn run_to_end(node: &mut ContainerNode, name: &str, is_endless: bool) -> anyhow::Result<String> {
    let line = format!("containers run {name} --memory 4M --key-prefix {name}: --restart no");
    if let (false, why) = node.guest.try_run(&line)? {
        return Ok(why);
    }
    if is_endless {
        poll::until("its loop", TIMEOUT, || {
            let busy_ns = node.container_field(name, "busy_ns")?.as_u64();
            Ok((busy_ns > Some(200_000_000) || node.logs(name)?.contains("aaaa")).then_some(()))
        })?;
        check_neighbour(node)?;
        node.guest.run(&format!("containers stop {name}"))?;
    }
    node.wait_for_exit(name)
}

#[test]
fn hostile_components_end_with_a_reason_and_a_handler_survives() -> anyhow::Result<()> {
    let programs = cases()
        .into_iter()
        .map(|(name, _, text)| Ok((name, wat::parse_str(text)?)));
    let mut node = boot(programs.collect::<anyhow::Result<_>>()?)?;
    node.run_container("cgi", "cgi", "--port 8081 --handler cgi")?;
    let mut used_bytes = Vec::new();
    // The first round builds the linker and fills caches.
    for _ in 0..2 {
        for (name, reason, _) in cases() {
            let ending = run_to_end(&mut node, name, reason == "stopped").context(name)?;
            ensure!(ending.contains(reason), "{name}: {ending}");
            node.guest.try_run(&format!("containers delete {name}"))?;
            check_neighbour(&node)?;
        }
        let memory = node.guest.run("mem")?;
        ensure!(memory.number("heap", "heap_refused")? == 0);
        used_bytes.push(memory.number("heap", "heap_used_bytes")?);
    }
    ensure!(used_bytes[1] < used_bytes[0] + (1 << 20), "{used_bytes:?}");
    node.guest.check_health()
}

#[test]
fn a_component_reaches_only_its_own_buckets_and_settings() -> anyhow::Result<()> {
    let program = wat::parse_str(include_str!("../../../programs/keyvalue.wat"))?;
    let mut node = boot(vec![("shop", program)])?;
    poll::until("the store", TIMEOUT, || {
        Ok(node.guest.try_run("kv set bank:gold 1")?.0.then_some(()))
    })?;
    node.put_file("token", b"sesame")?;
    node.guest.run("containers secrets create token token")?;
    // A login for another Redis server does not replace the container's own.
    let options =
        "--key-prefix shop: --secret token -e motto=onward -e REDIS_PASSWORD=other --memory 8M";
    node.run_container("shop", "shop", options)?;
    assert_eq!(node.wait_for_exit("shop")?, "exited");
    for (key, value) in [("motto", "onward"), ("token", "sesame"), ("count", "42")] {
        node.guest
            .expect_output(&format!("kv get shop:{key}"), value)?;
    }
    node.guest.check_health()
}
