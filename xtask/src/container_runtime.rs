//! Builds the runtime of Linux containers: Debian's kernel and `crates/init`.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::compile::{BUILD_TIMEOUT, hex, sha256};
use crate::deadline::Deadline;
use crate::doctor::{self, Purpose};
use crate::workspace::{self, TempDir};
use crate::{linux, progress};

pub const FILE: &str = "linux-runtime";
/// `rayos_init_protocol::RUNTIME_SIGNATURE`; that crate would add serde's macros to the first build of xtask.
const SIGNATURE: &[u8] = b"RAYLINUX";
const TARGET: &str = "x86_64-unknown-linux-gnu";
/// They need the same libraries.
const PROGRAMS: [&str; 2] = ["/sbin/mke2fs", "/sbin/e2fsck"];

/// Returns the path of the runtime file. Nodes measure it, so it changes only when one of its parts does.
pub fn build() -> Result<PathBuf> {
    let _lock = workspace::lock(FILE)?;
    // A node asks for the file while its console has the terminal, so nothing can be offered here.
    doctor::require(&[Purpose::LinuxContainers])?;
    let (kernel, version) = linux::kernel_path()
        .zip(linux::kernel_version())
        .context("the Linux kernel is missing")?;
    let init = build_init()?;
    let root = TempDir::new()?;
    fs::copy(init, root.path().join("init"))?;
    for program in PROGRAMS {
        linux::copy_with_libraries(root.path(), Path::new(program))?;
    }
    linux::copy_modules(root.path(), &version, linux::CONTAINER_MODULES)?;
    fs::write(
        root.path().join("modules/order"),
        linux::CONTAINER_MODULES.join("\n"),
    )?;

    // Linux runs /sbin/modprobe when a container needs a module, such as that of nftables.
    linux::copy_file(root.path(), Path::new(linux::BUSYBOX))?;
    symlink(linux::BUSYBOX, root.path().join("sbin/modprobe"))?;
    let on_demand = linux::on_demand_root(&version);
    for file in workspace::files_below(&on_demand) {
        let copy = root.path().join(file.strip_prefix(&on_demand)?);
        copy.parent().map_or(Ok(()), fs::create_dir_all)?;
        fs::copy(file, copy)?;
    }

    let initramfs = fs::read(linux::pack_initramfs(root.path(), "initramfs-runtime")?)?;
    let kernel = fs::read(kernel)?;
    let length = u32::try_from(kernel.len())?.to_le_bytes();
    let bytes = [SIGNATURE, &length, &kernel, &initramfs].concat();
    let name = format!("{FILE}-{version}-{}", hex(&sha256(&bytes)[..8]));
    let directory = workspace::cached_dir(&name, |directory| {
        Ok(fs::write(directory.join(FILE), bytes)?)
    })?;
    Ok(directory.join(FILE))
}

fn build_init() -> Result<PathBuf> {
    let target_dir = workspace::target_dir().join("init");
    let mut cargo = workspace::cargo();
    cargo
        .env(
            "RUSTFLAGS",
            "-Ctarget-feature=+crt-static -Crelocation-model=static",
        )
        .args([
            "build",
            "--locked",
            "--package=rayos-init",
            "--profile=init",
        ])
        .args(["--target", TARGET, "--target-dir"])
        .arg(&target_dir);
    progress::run(
        "building the init of Linux containers",
        &mut cargo,
        Deadline::after(BUILD_TIMEOUT),
    )?;
    Ok(target_dir.join(TARGET).join("init/rayos-init"))
}
