//! A lab node with container images, for either engine.

use std::net::TcpListener;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::Value;
use xtask::compile;
use xtask::qemu::QemuConfig;
use xtask::qemu::devices::Device;
use xtask::serve_once::serve_once_at;
use xtask::workspace::TempDir;

use super::guest::Guest;
use super::{GUEST, HOST, Lab};
use crate::poll;

pub const TIMEOUT: Duration = Duration::from_secs(60);
const TOKEN: &str = "token-of-the-test";

/// Compiles a module to a file that is named after `name`.
pub fn compile_module(
    scratch: &TempDir,
    name: &str,
    module: &[u8],
) -> anyhow::Result<compile::CompiledProgram> {
    let file = scratch.path().join(format!("{name}.wasm"));
    std::fs::write(&file, module)?;
    compile::program(&file, &file.with_extension("native"))
}

pub struct ContainerNode {
    pub guest: Guest,
    pub lab: Lab,
    config: QemuConfig,
    engine: &'static str,
}

impl ContainerNode {
    /// Boots a node on which each module is an image named after its file. `engine` is `interpreter` or `native`.
    pub fn boot(engine: &'static str, modules: &[PathBuf]) -> anyhow::Result<ContainerNode> {
        if engine != "native" {
            return ContainerNode::boot_with(engine, "", modules);
        }
        let compile = |it: &PathBuf| compile::program(it, &it.with_extension("native"));
        ContainerNode::boot_compiled(&modules.iter().map(compile).collect::<Result<Vec<_>, _>>()?)
    }

    pub fn boot_compiled(codes: &[compile::CompiledProgram]) -> anyhow::Result<ContainerNode> {
        let files: Vec<_> = codes.iter().map(|it| it.path.clone()).collect();
        ContainerNode::boot_with("native", &compile::trust_setting_for_all(codes), &files)
    }

    pub fn boot_with(
        engine: &'static str,
        settings: &str,
        files: &[PathBuf],
    ) -> anyhow::Result<ContainerNode> {
        ContainerNode::boot_with_config(engine, files, |config| config.setting(settings))
    }

    pub fn boot_with_config(
        engine: &'static str,
        files: &[PathBuf],
        change: impl FnOnce(QemuConfig) -> QemuConfig,
    ) -> anyhow::Result<ContainerNode> {
        ContainerNode::boot_in(Lab::new()?, engine, files, change)
    }

    /// Boots a node that gets machine code from the compile service.
    pub fn boot_with_service(programs: &[PathBuf]) -> anyhow::Result<ContainerNode> {
        // No command should wait for this build.
        compile::host_compiler()?;
        let lab = Lab::new()?;
        let setting =
            compile::service::start(lab.in_namespace(|| Ok(TcpListener::bind((HOST, 0))?))?)?;
        ContainerNode::boot_in(lab, "native", programs, |config| config.setting(&setting))
    }

    fn boot_in(
        lab: Lab,
        engine: &'static str,
        files: &[PathBuf],
        change: impl FnOnce(QemuConfig) -> QemuConfig,
    ) -> anyhow::Result<ContainerNode> {
        let disk = super::blank_image(lab.scratch_dir(), 512)?;
        let config = lab
            .machine()
            .memory_mib(512)
            .setting(&format!("token={TOKEN}"))
            .with_device(Device::disk(disk));
        let config = change(config);

        let mut guest = Guest::boot(&config)?;
        guest.format_first_disk()?;
        guest.wait_until_reachable(&lab, GUEST.into())?;
        let node = ContainerNode {
            guest,
            lab,
            config,
            engine,
        };

        for file in files {
            let path = format!("/images/{}", file.file_stem().context("no name")?.display());
            let output = node.curl(
                80,
                &path,
                &[
                    "--fail-with-body",
                    "--oauth2-bearer",
                    TOKEN,
                    "-T",
                    &file.to_string_lossy(),
                ],
            );
            output.context("the upload failed")?;
        }
        Ok(node)
    }

    pub fn curl(&self, port: u16, path: &str, options: &[&str]) -> anyhow::Result<String> {
        let url = format!("http://{GUEST}:{port}{path}");
        self.lab.run(
            "curl",
            &[&["-sS", "--noproxy", "*", &url], options].concat(),
        )
    }

    /// Writes a file to the exchange partition.
    pub fn put_file(&mut self, path: &str, bytes: &[u8]) -> anyhow::Result<()> {
        let (port, _) = self
            .lab
            .in_namespace(|| serve_once_at(HOST, bytes.to_vec()))?;
        self.guest
            .run(&format!("net fetch http://{HOST}:{port}/ -o '{path}'"))?;
        Ok(())
    }

    /// Runs a container. Unless `options` has a restart policy, a program that fails stays down, so the test sees it.
    pub fn run_container(&mut self, image: &str, name: &str, options: &str) -> anyhow::Result<()> {
        self.guest.run(&format!(
            "containers run {image} --name {name} --restart no {options}"
        ))?;
        ensure!(self.container_field(name, "engine")? == self.engine);
        Ok(())
    }

    /// Returns the field `column` of the container `name`, as shown by `containers list`.
    pub fn container_field(&mut self, name: &str, column: &str) -> anyhow::Result<Value> {
        let report = self
            .guest
            .run(&format!("containers list | where name={name}"))?;
        let cell = report.column("containers", column)?.pop().cloned();
        cell.with_context(|| format!("there is no container {name}"))
    }

    /// Waits for a container to exit and returns how it ended.
    pub fn wait_for_exit(&mut self, name: &str) -> anyhow::Result<String> {
        poll::until(&format!("the end of {name}"), TIMEOUT, || {
            let ending = self.container_field(name, "exit_reason")?;
            Ok(ending
                .as_str()
                .filter(|it| !it.is_empty())
                .map(String::from))
        })
    }

    pub fn logs(&mut self, name: &str) -> anyhow::Result<String> {
        let report = self.guest.run(&format!("containers logs {name}"))?;
        Ok(report.lines("")?.join("\n"))
    }

    /// Quits QEMU without notifying the kernel, and boots from the same disk.
    pub fn cut_power(&mut self) -> anyhow::Result<()> {
        self.guest.session.machine().context("no machine")?.quit();
        self.guest = Guest::boot(&self.config)?;
        self.guest.wait_for_file_system()?;
        self.guest.wait_until_reachable(&self.lab, GUEST.into())
    }
}
