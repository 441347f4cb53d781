//! Builds what the guests run.

use std::path::{Path, PathBuf};
use std::process::Command;

use xtask::examples::{self, run_checked};
use xtask::{linux, workspace};

/// The Wasmtime package for Linux. It has the same major version as the kernel's engine.
pub const WASMTIME_PACKAGE: &str = "wasmtime==48.0.0";
const COREMARK: &str = "-I. -Iposix -DFLAGS_STR=\"-O2\" core_list_join.c core_main.c core_matrix.c core_state.c core_util.c posix/core_portme.c";

/// The CoreMark source directory, if configured.
pub fn coremark_dir() -> Option<PathBuf> {
    std::env::var_os("RAYOS_COREMARK").map(PathBuf::from)
}

/// The WebAssembly modules with their names. Both guests run the same modules.
pub fn build_modules(directory: &Path) -> anyhow::Result<Vec<(&'static str, PathBuf)>> {
    let mut all = vec![("handler", examples::build("examples/handler.c", directory)?)];
    if let Some(sources) = coremark_dir() {
        let module = directory.join("coremark.wasm");
        compile(examples::c_compiler()?, &sources, COREMARK, &module)?;
        all.push(("coremark", module));
    }
    Ok(all)
}

/// Puts the native programs into Linux's root.
pub fn install_linux_programs(root: &Path) -> anyhow::Result<()> {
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
        &root.join("bin/wasmtime"),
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

fn compile(mut cc: Command, folder: &Path, arguments: &str, output: &Path) -> anyhow::Result<()> {
    cc.current_dir(folder).args(arguments.split(' '));
    run_checked(cc.args(["-O2", "-o"]).arg(output))
}
