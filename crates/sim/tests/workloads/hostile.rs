//! Tests hostile and mutated programs.
//!
//! Each program must end with a logged reason, and a server on the same node must keep running.

use crate::lan_node;
use crate::workloads::wasi::wasi_context;
use rayos_base::prng::Prng;
use rayos_base::time::Duration;
use rayos_kernel::workloads::containers::wasm::program::{SliceOutcome, WasmProgram};
use rayos_sim::segment::Segment;
use rayos_sim::{DiskSettings, World, hostile, programs};
use rayos_wasi::{Errno, IMPORTS, InodeContent, InodeId, WasiArguments, WasiStop};
use std::collections::BTreeMap;

struct Node(World);

impl Node {
    fn with_neighbour() -> Self {
        let mut world = World::single(lan_node(&Segment::new(1), 1, DiskSettings::ssd(64), ""));
        world.run_for(Duration::from_secs(3));
        world.format_disk(0, "disk0");
        world.run_for(Duration::from_secs(1));
        let web = programs::compile("web").unwrap();
        world.put_file(0, "web.wasm", &web).unwrap();
        world.exec_ok(
            0,
            "containers run web.wasm --port 8081 --memory 1M --restart no",
        );
        Self(world)
    }

    /// Runs a module for at most `time`; returns its exit reason, or why it was refused.
    fn run(&mut self, name: &str, module: &[u8], time: Duration) -> Result<String, String> {
        let world = &mut self.0;
        world.put_file(0, "bad.wasm", module).unwrap();
        let options = hostile::CONTAINER_OPTIONS;
        let started = world.exec(
            0,
            &format!("containers run bad.wasm --name {name} {options}"),
        );
        if !started.has_succeeded {
            return Err(started.text);
        }
        world.run_for(time);
        world.exec(0, &format!("containers stop {name}"));
        let state = world.exec_ok(0, &format!("containers show {name} | json"));
        let state: serde_json::Value = serde_json::from_str(&state).unwrap();
        let ending = state["report"][0]["fields"]["exit_reason"]
            .as_str()
            .unwrap();
        assert!(!ending.contains("bug in RayOS"), "{name}: {module:02x?}");
        let beginning: String = ending.chars().take(20).collect();
        let log = world.exec_ok(0, "log tail --count 5");
        assert!(
            log.contains(&format!("{name}: {beginning}")),
            "{ending}: {log}"
        );
        world.exec_ok(0, &format!("containers delete {name}"));
        Ok(ending.to_string())
    }

    fn expect_neighbour(&mut self) {
        let page = self.0.exec_ok(0, "net fetch http://127.0.0.1:8081/");
        assert!(page.contains("200"), "{page}");
    }
}

#[test]
fn every_trap_and_limit_ends_its_program_with_a_reason() {
    let mut node = Node::with_neighbour();
    for program in hostile::all() {
        let ending = node.run(program.name, &program.module, Duration::from_secs(1));
        let ending = ending.unwrap();
        assert!(
            ending.contains(program.reason),
            "{}: {ending}",
            program.name
        );
        node.expect_neighbour();
    }
}

#[test]
fn mutants_are_refused_or_end_with_a_reason() {
    let count = if std::env::var_os("RAYOS_LONG").is_some() {
        10_000
    } else {
        200
    };
    let mut node = Node::with_neighbour();
    let mut outcomes = BTreeMap::<&str, usize>::new();
    for (round, bytes) in hostile::mutated_programs().take(count).enumerate() {
        let ending = node.run(&format!("m{round}"), &bytes, Duration::from_millis(3));
        let outcome = match ending.as_deref() {
            Ok("exited") => "exited",
            Ok("stopped") => "stopped",
            Ok(_) => "failed",
            Err(why) => {
                // These errors would mean that validation panicked or that the node ran out of a resource.
                let is_own_fault =
                    ["internal error", "full", "disk", "job"].map(|it| why.contains(it));
                assert!(!is_own_fault.contains(&true), "{why}: {bytes:02x?}");
                "refused"
            }
        };
        *outcomes.entry(outcome).or_default() += 1;
        if round % 20 == 19 {
            node.expect_neighbour();
        }
    }
    println!("{count} mutants: {outcomes:?}");
    assert!(outcomes["refused"] < count * 4 / 5 && outcomes["failed"] > count / 20);
}

#[test]
fn no_arguments_make_a_function_of_wasi_panic() {
    const BYTES: u64 = 4096;
    const EDGES: [u64; 8] = [
        BYTES - 8,
        BYTES - 1,
        BYTES,
        1 << 31,
        !0 >> 32,
        1 << 63,
        !7,
        !0,
    ];

    let mut prng = Prng::new(2);
    let mut value = || match prng.below(8) {
        0 => EDGES[prng.below(8) as usize],
        1 => prng.below(BYTES),
        2 | 3 => prng.below(2),
        _ => prng.below(9),
    };

    let mut faults = 0;
    let mut successes = 0;
    for _ in 0..100 {
        let mut wasi = wasi_context(vec!["bad".into()], vec!["A=1".into()], 1, 1 << 16);
        wasi.connections.open_incoming(0);
        let words = (0..BYTES / 4).flat_map(|_| (value() as u32).to_le_bytes());
        let mut memory: Vec<u8> = words.collect();

        for import in IMPORTS.iter().cycle().take(5_000) {
            // Keep paths mostly valid and descriptor 4 open.
            memory[..8].copy_from_slice(b"ab/a/../");
            let values = [(); 9].map(|()| value());
            if ["fd_close", "fd_renumber"].contains(&import.name) && values[..2].contains(&4) {
                continue;
            }

            let arguments = WasiArguments::new(values.into_iter());
            let outcome = (import.function)(&mut wasi, &mut memory, &arguments);
            faults += usize::from(outcome == Err(Errno::Fault.into()));
            successes += usize::from(outcome.is_ok());
        }
    }

    println!("{faults} calls had bad pointers, {successes} succeeded");
    assert!(faults > 10_000 && successes > 10_000);
}

#[test]
fn one_call_for_many_random_bytes_does_not_keep_a_core() {
    let module = hostile::build_module(
        "(drop (memory.grow (i32.const 3))) (drop (call $random (i32.const 0) (i32.const 0x40000)))
         (call $exit (i64.eqz (i64.load (i32.const 0x3fff8))))",
    );
    let wasi = wasi_context(Vec::new(), Vec::new(), 0, 0);
    let mut instance = WasmProgram::new(&module)
        .unwrap()
        .instantiate(wasi, 1 << 20)
        .unwrap();
    for _ in 0..3 {
        assert!(matches!(
            instance.run_slice(),
            SliceOutcome::Blocked(Some(_))
        ));
    }
    assert!(matches!(instance.run_slice(), SliceOutcome::Exited(0)));
}

#[test]
fn a_link_cannot_blow_a_path_up() {
    let mut wasi = wasi_context(Vec::new(), Vec::new(), 0, 1 << 20);
    let link = InodeContent::Link(format!("a{}", "/".repeat(4000)).into());
    wasi.files.create(InodeId::ROOT, "a", link, 0).unwrap();
    let stat = IMPORTS.iter().find(|it| it.name == "path_filestat_get");
    let arguments = WasiArguments::new([3, 1, 0, 1, 0].into_iter());
    let outcome = (stat.unwrap().function)(&mut wasi, &mut [b'a'; 64], &arguments);
    assert_eq!(outcome, Err(WasiStop::Failed(Errno::NameTooLong)));
}

#[test]
fn translation_is_charged_to_the_limit_of_the_container() {
    let mut node = Node::with_neighbour();
    let mut run = |depth| {
        let module = hostile::build_module(&format!(
            "{} {} (loop (br_if 0 (i32.gt_s (memory.grow (i32.const 1)) (i32.const 0)))) (call $exit (memory.size))",
            "block ".repeat(depth),
            "end ".repeat(depth)
        ));
        node.run("deep", &module, Duration::from_secs(1))
    };
    assert_eq!(run(100).unwrap(), "exit code 16");
    assert_eq!(run(1_300).unwrap(), "exit code 8");
    assert!(run(5_000).unwrap_err().contains("--memory"));
    assert!(run(30_000).unwrap_err().contains("not enough memory"));
    node.expect_neighbour();
}
