//! Tests that an HTTP handler keeps responding beside hostile programs.
//!
//! Both WebAssembly engines are tested on a real machine.

use std::fs;

use anyhow::ensure;
use rayos_sim::{hostile, programs};
use rayos_tests::lab::containers::ContainerNode;
use xtask::workspace::TempDir;

const PORT: u16 = 8081;

fn run(engine: &'static str) -> anyhow::Result<()> {
    let scratch = TempDir::new()?;
    let handler = ("cgi", programs::compile("cgi").map_err(anyhow::Error::msg)?);
    let mut files = Vec::new();
    for (name, module) in hostile::all()
        .map(|it| (it.name, it.module))
        .chain([handler])
    {
        let file = scratch.path().join(format!("{name}.wasm"));
        fs::write(&file, module)?;
        files.push(file);
    }

    let mut node = ContainerNode::boot(engine, &files)?;
    node.run_container(
        "cgi",
        "cgi",
        &format!("--port {PORT} --handler cgi --health /"),
    )?;

    for hostile::HostileProgram { name, reason, .. } in hostile::all() {
        node.run_container(name, name, hostile::CONTAINER_OPTIONS)?;
        let ending = node.wait_for_exit(name)?;
        let (_, log) = node
            .guest
            .try_run(&format!("log tail --count 100 | match {name}:"))?;
        ensure!(ending.contains(reason), "{name}: {ending}");
        ensure!(
            log.contains(&format!("{name}: ")) && log.contains(reason),
            "{name}: {log}"
        );

        // The handler traps if its memory contains leftover data.
        let page = node.curl(PORT, "/", &["-d", name])?;
        ensure!(
            page.ends_with(name) && page.contains("REMOTE_ADDR=10.77.0.1"),
            "{page}"
        );
    }

    for (body, status) in [("!", 502), ("+", 502), (&"a".repeat(50_000), 200)] {
        let response = node.curl(PORT, "/", &["-i", "-d", body])?;
        ensure!(
            response.contains(&format!("HTTP/1.1 {status}")),
            "{response}"
        );
    }
    ensure!(node.logs("cgi")?.contains("unreachable"));
    node.guest.check_health()
}

#[test]
fn interpreted_programs_end_with_a_reason_and_a_handler_survives() {
    run("interpreter").unwrap();
}

mod interop {
    use std::collections::BTreeMap;

    use rayos_kernel::cmdline::limits::NATIVE_PROGRAMS_MAX;
    use rayos_kernel::workloads::containers::wasm::program::WasmProgram;
    use rayos_tests::form;
    use rayos_tests::lab::containers::compile_module;

    use super::*;

    #[test]
    fn compiled_programs_end_with_a_reason_and_a_handler_survives() {
        run("native").unwrap();
    }

    #[test]
    fn compiled_mutants_end_with_a_reason_and_a_handler_survives() -> anyhow::Result<()> {
        let rounds = form::select_cases((0..40).collect(), || (0..10_000).collect::<Vec<_>>());
        let scratch = TempDir::new()?;
        let mut outcomes = BTreeMap::<&str, usize>::new();
        let handler = compile_module(
            &scratch,
            "cgi",
            &programs::compile("cgi").map_err(anyhow::Error::msg)?,
        )?;

        // Invalid modules cannot be stored as images or compiled.
        let all = rounds.iter().zip(hostile::mutated_programs());
        let valid: Vec<_> = all
            .filter(|(_, bytes)| WasmProgram::new(bytes).is_ok())
            .collect();
        for batch in valid.chunks(NATIVE_PROGRAMS_MAX - 1) {
            let mut codes = vec![handler.clone()];
            for (round, bytes) in batch {
                codes.push(compile_module(&scratch, &format!("m{round}"), bytes)?);
            }

            let mut node = ContainerNode::boot_with(
                "native",
                &xtask::compile::trust_setting_for_all(&codes),
                &[codes[0].path.clone()],
            )?;
            node.run_container("cgi", "cgi", &format!("--port {PORT} --handler cgi"))?;

            for ((round, _), code) in batch.iter().zip(&codes[1..]) {
                let outcome = run_mutant(&mut node, &format!("m{round}"), &fs::read(&code.path)?)?;
                *outcomes.entry(outcome).or_default() += 1;
            }
            ensure!(node.curl(PORT, "/", &["-d", "alive"])?.ends_with("alive"));
            node.guest.check_health()?;
            println!("up to mutant {}: {outcomes:?}", batch[batch.len() - 1].0);
        }

        ensure!(outcomes.contains_key("failed"));
        Ok(())
    }

    fn run_mutant(
        node: &mut ContainerNode,
        name: &str,
        code: &[u8],
    ) -> anyhow::Result<&'static str> {
        node.put_file("bad.native", code)?;
        let line = format!(
            "containers run bad.native --name {name} {}",
            hostile::CONTAINER_OPTIONS
        );
        if let (false, why) = node.guest.try_run(&line)? {
            ensure!(
                why.contains("import") || why.contains("--memory"),
                "{name}: {why}"
            );
            return Ok("refused");
        }
        node.guest.try_run(&format!("containers stop {name}"))?;
        let ending = node.wait_for_exit(name)?;
        ensure!(!ending.contains("bug in RayOS"), "{name}");
        Ok(["exited", "stopped"]
            .into_iter()
            .find(|it| *it == ending)
            .unwrap_or("failed"))
    }
}
