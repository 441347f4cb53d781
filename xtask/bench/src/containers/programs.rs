//! Builds what the guests run.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use xtask::compile::BUILD_TIMEOUT;
use xtask::deadline::Deadline;
use xtask::examples::{self, run_checked};
use xtask::{linux, progress, workspace};

/// The Wasmtime package for Linux. The CLI loads code that the package has compiled, so both have the same major version.
pub const WASMTIME_PACKAGE: &str = "wasmtime==48.0.0";
pub const WASMTIME_CLI: &str = "wasmtime-cli@48.0.8";
/// `serve` does not build without the next two. The library's code loads only with the last two.
const WASMTIME_CLI_FEATURES: &str =
    "serve,run,component-model-async,pooling-allocator,gc-drc,threads";
const COREMARK: &str = "-I. -Iposix -DFLAGS_STR=\"-O2\" core_list_join.c core_main.c core_matrix.c core_state.c core_util.c posix/core_portme.c";

/// The CoreMark source directory, if configured.
pub fn coremark_dir() -> Option<PathBuf> {
    std::env::var_os("RAYOS_COREMARK").map(PathBuf::from)
}

/// The WebAssembly programs with their names. Both guests run the same files.
pub fn build_modules(directory: &Path) -> anyhow::Result<Vec<(&'static str, PathBuf)>> {
    let mut all = vec![
        ("handler", examples::build("examples/handler.c", directory)?),
        ("hello", examples::build("xtask/bench/hello", directory)?),
    ];
    if let Some(sources) = coremark_dir() {
        let module = directory.join("coremark.wasm");
        compile(examples::c_compiler()?, &sources, COREMARK, &module)?;
        all.push(("coremark", module));
    }
    Ok(all)
}

/// Puts the native programs into Linux's root.
pub fn install_linux_programs(root: &Path) -> anyhow::Result<()> {
    let cli = build_wasmtime_cli()?;
    linux::copy_with_libraries(root, &cli)?;
    fs::rename(root.join(cli.strip_prefix("/")?), root.join("bin/wasmtime"))?;
    let sources = workspace::root().join("xtask/bench/src/containers");
    let library = examples::install_python_package(WASMTIME_PACKAGE)?
        .join("wasmtime/linux-x86_64/_libwasmtime.so");
    linux::copy_with_libraries(root, &library)?;
    let mut linked = Command::new("cc");
    linked.arg("-Wl,--no-as-needed").arg(&library);
    compile(
        linked,
        &sources,
        "wasmtime.c server.c",
        &root.join("bin/embedder"),
    )?;
    let cc = || Command::new("cc");
    compile(
        cc(),
        &sources,
        "-static native.c server.c",
        &root.join("bin/native"),
    )?;
    coremark_dir().map_or(Ok(()), |it| {
        compile(cc(), &it, COREMARK, &root.join("bin/coremark"))
    })
}

fn build_wasmtime_cli() -> anyhow::Result<PathBuf> {
    let directory = workspace::cached_dir(WASMTIME_CLI, |directory| {
        let mut cargo = workspace::cargo();
        cargo
            .args(["install", WASMTIME_CLI, "--locked", "--no-default-features"])
            .args(["--features", WASMTIME_CLI_FEATURES, "--root"])
            .arg(directory);
        progress::run(
            "building Wasmtime",
            &mut cargo,
            Deadline::after(BUILD_TIMEOUT),
        )
    })?;
    Ok(directory.join("bin/wasmtime"))
}

fn compile(mut cc: Command, folder: &Path, arguments: &str, output: &Path) -> anyhow::Result<()> {
    cc.current_dir(folder).args(arguments.split(' '));
    run_checked(cc.args(["-O2", "-o"]).arg(output))
}
