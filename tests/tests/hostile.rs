//! Hostile programs in both engines of a real machine, beside an HTTP handler that has to go on answering.

use std::fs;

use anyhow::ensure;
use rayos_sim::{hostile, programs};
use rayos_tests::lab::containers::Node;
use xtask::workspace::Scratch;

const PORT: u16 = 8081;

fn run(engine: &'static str) -> anyhow::Result<()> {
    let scratch = Scratch::new()?;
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
    let mut node = Node::boot(engine, &files)?;
    node.run(
        "cgi",
        "cgi",
        &format!("--port {PORT} --handler cgi --health /"),
    )?;
    for hostile::Hostile { name, reason, .. } in hostile::all() {
        node.run(name, name, hostile::OPTIONS)?;
        let ending = node.ending(name)?;
        let (_, log) = node.guest.attempt("log tail 5")?;
        ensure!(ending.contains(reason), "{name}: {ending}");
        ensure!(
            log.contains(&format!("{name}: ")) && log.contains(reason),
            "{name}: {log}"
        );
        // The handler traps if it finds anything in its memory.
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
    ensure!(node.printed("cgi")?.contains("unreachable"));
    node.guest.is_well()
}

#[test]
fn interpreted_programs_end_with_a_reason_and_a_handler_goes_on() {
    run("interpreter").unwrap();
}

#[test]
fn compiled_programs_end_with_a_reason_and_a_handler_goes_on() {
    run("native").unwrap();
}
