//! The public test suite of WASI preview 1 through `containers run`, on a real machine.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use rayos_kernel::cmdline::limits::NATIVE_PROGRAMS_MAX;
use rayos_tests::lab::containers::ContainerNode;
use serde_json::Value;
use xtask::public_suite;
use xtask::workspace::TempDir;

/// Lists a folder recursively, with each directory before its contents.
fn walk(folder: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mut all = Vec::new();
    for entry in fs::read_dir(folder).with_context(|| folder.display().to_string())? {
        let path = entry?.path();
        if path.is_dir() {
            all.extend(walk(&path)?);
        }
        all.push(path);
    }
    all.sort();
    Ok(all)
}

/// Removes a module's custom sections, since debug information makes up 95 % of the suite.
fn stripped(module: &[u8]) -> Vec<u8> {
    let mut output = module[..8].to_vec();
    let mut rest = &module[8..];
    while let [id, after @ ..] = rest {
        let digits = 1 + after.iter().take_while(|byte| **byte >= 0x80).count();
        let size = after[..digits]
            .iter()
            .rfold(0, |size, byte| size << 7 | usize::from(byte & 0x7f));
        let (section, after) = rest.split_at(1 + digits + size);
        if *id != 0 {
            output.extend(section);
        }
        rest = after;
    }
    output
}

/// Copies a test's files to a volume, and returns the option that mounts it.
fn volume(node: &mut ContainerNode, root: &Path, name: &str) -> anyhow::Result<String> {
    let mut paths = walk(root)?;
    // Skip hidden files such as `.keep`, which only git needs.
    paths.retain(|path| {
        !path
            .file_name()
            .is_some_and(|it| it.as_encoded_bytes().starts_with(b"."))
    });
    node.guest.run(&format!("mkdir {name}"))?;
    for path in paths {
        let to = Path::new(name).join(path.strip_prefix(root)?);
        if path.is_dir() {
            drop(node.guest.run(&format!("mkdir {}", to.display()))?)
        } else {
            node.put_file(&to.to_string_lossy(), &fs::read(&path)?)?
        }
    }
    Ok(format!("--volume {name}:/"))
}

fn run_test(node: &mut ContainerNode, test: &Path, name: &str) -> anyhow::Result<()> {
    let wanted = fs::read_to_string(test.with_extension("json"));
    let wanted: Value = serde_json::from_str(wanted.as_deref().unwrap_or("{}"))?;
    let mut options = match wanted["root"].as_str() {
        Some(root) => volume(node, &test.with_file_name(root), name)?,
        None => "--disk 0".into(),
    };
    for (key, value) in wanted["env"].as_object().into_iter().flatten() {
        options += &format!(" --env '{key}={value}'");
    }
    options += " --";
    for argument in wanted["args"].as_array().into_iter().flatten() {
        options += &format!(" '{}'", argument.as_str().context("no text")?);
    }
    node.run_container(name, name, &options)?;
    let ending = node.wait_for_exit(name)?;
    let stdout = node.logs(name)?;
    node.guest.run(&format!("containers delete {name}"))?;
    let expected = match wanted["exit_code"].as_u64() {
        None | Some(0) => "exited".to_string(),
        Some(code) => format!("exit code {code}"),
    };
    let stdout_matches = wanted["stdout"].as_str().is_none_or(|it| it == stdout);
    ensure!(ending == expected && stdout_matches, "{ending}: {stdout}");
    Ok(())
}

fn run(engine: &'static str) -> anyhow::Result<()> {
    let folder = public_suite::WASI.fetch()?.join("tests");
    let mut tests = walk(&folder)?;
    tests.retain(|path| {
        path.extension() == Some("wasm".as_ref()) && path.iter().any(|it| it == "wasm32-wasip1")
    });
    ensure!(!tests.is_empty(), "no tests below {}", folder.display());
    let scratch = TempDir::new()?;
    let mut passed = 0;
    let mut failures = Vec::new();
    for batch in tests.chunks(NATIVE_PROGRAMS_MAX) {
        let mut files = Vec::new();
        for (index, test) in batch.iter().enumerate() {
            files.push(scratch.path().join(format!("test{index}.wasm")));
            fs::write(&files[index], stripped(&fs::read(test)?))?;
        }
        let mut node = ContainerNode::boot(engine, &files)?;
        for (index, test) in batch.iter().enumerate() {
            let title = test.file_stem().context("no name")?.to_string_lossy();
            match run_test(&mut node, test, &format!("test{index}")) {
                Ok(()) => passed += 1,
                Err(error) => failures.push(format!("{title}: {error:#}")),
            }
        }
        node.guest.check_health()?;
    }
    println!("{engine}: {passed} of {} passed", tests.len());
    ensure!(failures.is_empty(), "{failures:#?}");
    Ok(())
}

#[test]
#[ignore = "it downloads the suite"]
fn the_public_suite_runs_interpreted() {
    run("interpreter").unwrap();
}

#[test]
#[ignore = "it downloads the suite"]
fn the_public_suite_runs_compiled() {
    run("native").unwrap();
}
