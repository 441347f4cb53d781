//! The compiler and the Linux runtime, which disk images and updates carry.

use std::fs;

use anyhow::{Context, Result};

use crate::doctor::Purpose;
use crate::{compile, container_runtime};

#[derive(clap::Args, Clone, Debug)]
pub(crate) struct BundleOptions {
    /// Leave out the compiler for the programs of containers, whose first build can take 20 minutes
    #[arg(long)]
    pub no_compiler: bool,

    /// Leave out the runtime of Linux containers
    #[arg(long)]
    pub no_linux: bool,
}

#[derive(Clone, Default)]
pub struct Bundle {
    pub compiler: Option<Vec<u8>>,
    pub linux_runtime: Option<Vec<u8>>,
}

impl BundleOptions {
    /// What a kernel and this bundle need tools for.
    pub fn purposes(&self) -> Vec<Purpose> {
        let mut purposes = vec![Purpose::Build];
        if !self.no_compiler {
            purposes.push(Purpose::Programs);
        }
        if !self.no_linux {
            purposes.push(Purpose::LinuxContainers);
        }
        purposes
    }

    pub fn build(&self) -> Result<Bundle> {
        let mut bundle = Bundle::default();
        if !self.no_linux {
            let path = container_runtime::build()
                .context("cannot build the Linux runtime; --no-linux leaves it out")?;
            bundle.linux_runtime = Some(fs::read(path)?);
        }
        if !self.no_compiler {
            let compiler = compile::build_node_compiler()
                .context("cannot build the compiler; --no-compiler leaves it out")?;
            bundle.compiler = Some(fs::read(compiler.path)?);
        }
        Ok(bundle)
    }
}
