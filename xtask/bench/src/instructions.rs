//! Counts the instructions of a guest's first core, with a plugin for QEMU.
//!
//! The guest's clock cannot tell: with `-icount`, it also runs while the other cores take their turns.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::Context;
use xtask::process;
use xtask::qemu::QemuConfig;
use xtask::suite::prerequisite::qemu_major_version;
use xtask::workspace::{self, TempDir};

const SOURCE: &str = "xtask/bench/src/instructions.c";
const COMPILE_TIMEOUT: Duration = Duration::from_secs(60);

pub struct InstructionCounter {
    plugin: PathBuf,
    count: PathBuf,
    _directory: TempDir,
}

impl InstructionCounter {
    pub fn new() -> anyhow::Result<Self> {
        let directory = TempDir::new()?;
        let plugin = directory.path().join("instructions.so");
        let count = directory.path().join("count");
        fs::write(&count, 0_u64.to_ne_bytes())?;
        let api_version = if qemu_major_version() < Some(9) { 1 } else { 2 };
        let mut cc = Command::new("cc");
        cc.current_dir(workspace::root())
            .arg(format!("-DAPI_VERSION={api_version}"))
            .args(["-O2", "-shared", "-fPIC", SOURCE, "-o"]);
        process::checked_output(cc.arg(&plugin), COMPILE_TIMEOUT)?;
        Ok(Self {
            plugin,
            count,
            _directory: directory,
        })
    }

    pub fn attach(&self, config: QemuConfig) -> QemuConfig {
        let plugin = format!("{},count={}", self.plugin.display(), self.count.display());
        config.qemu_args(&["-plugin", &plugin])
    }

    pub fn read(&self) -> anyhow::Result<u64> {
        let bytes = fs::read(&self.count)?;
        let count = bytes
            .first_chunk()
            .context("the plugin has left no count")?;
        Ok(u64::from_ne_bytes(*count))
    }
}
