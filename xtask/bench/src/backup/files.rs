//! Builds the program of `write_files.rs`, and runs it in a Linux container.

use std::fs;
use std::net::Ipv4Addr;
use std::path::PathBuf;

use anyhow::Result;
use xtask::namespace::Namespace;
use xtask::serve_once::serve_once_at;
use xtask::workspace::TempDir;

use crate::net::linux_guest::compile_for_guest;

/// The compiled program, which also runs on the host.
pub struct FileWriter {
    directory: TempDir,
}

impl FileWriter {
    pub fn build() -> Result<Self> {
        let writer = Self {
            directory: TempDir::new()?,
        };
        compile_for_guest("xtask/bench/src/backup/write_files.rs", &writer.path())?;
        Ok(writer)
    }

    pub fn path(&self) -> PathBuf {
        self.directory.path().join("write-files")
    }

    /// Serves the program once at `host`. Returns a script for a container that downloads it, runs it and syncs.
    pub fn serve_script(
        &self,
        namespace: &Namespace,
        host: Ipv4Addr,
        arguments: &str,
    ) -> Result<String> {
        let program = fs::read(self.path())?;
        let (port, _) = namespace.run_inside(|| serve_once_at(host, program))??;
        Ok(format!(
            "cd /tmp; wget -qO writer {host}:{port}; chmod +x writer; ./writer {arguments}; sync"
        ))
    }
}
