//! A RayOS or Linux guest that runs the benchmark's programs.

use std::fs;
use std::net::TcpListener;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use xtask::compile;
use xtask::examples::run_checked;
use xtask::namespace::Namespace;
use xtask::qemu::devices::Device;

use super::programs;
use crate::disk::image::Image;
use crate::guest::{Guest, table};
use crate::net::guest::{GUEST, HOST, PREFIX_LEN, create_network, machine_config};
use crate::net::linux_guest::{self, READY_MARKER};

const TIMEOUT: Duration = Duration::from_secs(120);
pub const MEMORY_MIB: u32 = 1024;
pub const DISK_MIB: usize = 128;
const TOKEN: &str = "benchmark-of-containers";
/// CoreMark's arguments: the three seeds of a performance run, and the number of iterations.
const COREMARK_ARGUMENTS: &str = "0 0 0x66 6000";
/// CoreMark's expected checksums for those seeds.
const COREMARK_SUMS: [&str; 3] = ["0xe714", "0x1fd7", "0x8e3a"];

/// Compiles the modules for the guest's processor, then runs commands from the console.
const SHELL: &str = r#"/bin/busybox --install -s /bin
stty -echo
mkfifo /ready
for module in /*.wasm; do embedder compile $module $module.code; done
serve() { exec wasmtime serve -Scli --allow-precompiled --addr 0.0.0.0:$1 /hello.wasm.code; }
echo 'services run'
while read -r line; do eval "$line"; echo '<done>'; done"#;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Runtime {
    RayOs,
    RayOsComponent,
    /// Wasmtime's library in a server of ours, because `wasmtime serve` runs no modules.
    Wasmtime,
    WasmtimeServe,
    Native,
}

pub struct Node {
    pub guest: Guest,
    /// Ports of the running servers.
    ports: Vec<u16>,
    _image: Option<Image>,
}

impl AsMut<Guest> for Node {
    fn as_mut(&mut self) -> &mut Guest {
        &mut self.guest
    }
}

impl Node {
    pub fn boot_rayos(
        modules: &[(&str, PathBuf)],
        memory_mib: u32,
        disk_mib: usize,
        settings: &str,
    ) -> anyhow::Result<(Node, Namespace)> {
        let namespace = create_network()?;
        let image = Image::create_in_cache("containers.img", disk_mib)?;

        // This fills the service's cache, so that no start waits for the compiler.
        for (_, module) in modules {
            compile::program(module, &module.with_extension("native"))?;
        }

        let listener = namespace.run_inside(|| TcpListener::bind((HOST, 0)))??;
        // Set a token only if modules must be uploaded, because a token also restricts access to the store.
        let token = modules
            .first()
            .map_or(String::new(), |_| format!("token={TOKEN}"));
        let config = machine_config(&namespace)
            .memory_mib(memory_mib)
            .setting(&format!("ip={GUEST}/{PREFIX_LEN} {token} {settings}"))
            .setting(&compile::service::start(listener)?)
            .with_device(Device::disk(image.path()));
        let mut guest = Guest::boot_rayos(config)?;
        guest.format_disk()?;

        for (name, module) in modules {
            let mut curl = namespace.command("curl")?;
            curl.args([
                "-fsS",
                "--noproxy",
                "*",
                "--retry",
                "5",
                "--retry-all-errors",
            ]);
            curl.args(["--oauth2-bearer", TOKEN, "-T"]).arg(module);
            run_checked(curl.arg(format!("http://{GUEST}/images/{name}")))?;
        }
        Ok((Node::new_paused(guest, Some(image))?, namespace))
    }

    pub fn boot_linux(modules: &[(&str, PathBuf)]) -> anyhow::Result<(Node, Namespace)> {
        let namespace = create_network()?;
        let linux = linux_guest::linux_with_servers("containers", &[], SHELL, |root| {
            for (name, module) in modules {
                fs::copy(module, root.join(format!("{name}.wasm")))?;
            }
            programs::install_linux_programs(root)
        })?;
        let config = machine_config(&namespace)
            .memory_mib(MEMORY_MIB)
            .setting(&format!("net.ifnames=0 address={GUEST}/{PREFIX_LEN}"));
        let guest = Guest::boot_linux(config, &linux.kernel, &linux.initramfs, READY_MARKER)?;
        Ok((Node::new_paused(guest, None)?, namespace))
    }

    pub fn new_paused(mut guest: Guest, image: Option<Image>) -> anyhow::Result<Node> {
        guest.pause()?;
        Ok(Node {
            guest,
            ports: Vec::new(),
            _image: image,
        })
    }

    fn execute(&mut self, line: &str) -> anyhow::Result<String> {
        if self.guest.is_rayos() {
            Ok(self.guest.run_rayos(line, TIMEOUT)?.to_string())
        } else {
            self.guest.run_linux(line, "<done>", TIMEOUT)
        }
    }

    /// Starts a server, and returns once its port is open.
    pub fn start_server(&mut self, runtime: Runtime, port: u16) -> anyhow::Result<()> {
        self.execute(&match runtime {
            Runtime::RayOs => format!(
                "containers run handler --name s{port} --port {port} --handler cgi --memory 1M"
            ),
            Runtime::Native => format!("native {port} >/ready & read said </ready"),
            Runtime::RayOsComponent => format!("containers run hello --name s{port} --port {port}"),
            Runtime::WasmtimeServe => format!("serve {port} 2>/ready & read said </ready"),
            Runtime::Wasmtime => {
                format!("embedder serve /handler.wasm.code {port} >/ready & read said </ready")
            }
        })?;
        self.ports.push(port);
        Ok(())
    }

    pub fn stop_servers(&mut self) -> anyhow::Result<()> {
        let ports = std::mem::take(&mut self.ports);
        if !self.guest.is_rayos() {
            let line = "while pidof wasmtime embedder native >/dev/null; do killall -q -9 wasmtime embedder native; done";
            return self.execute(line).map(drop);
        }
        let compiled = self.ensure_compiled();
        for port in ports {
            self.execute(&format!("containers stop s{port}"))?;
            self.execute(&format!("containers delete s{port}"))?;
        }
        compiled
    }

    /// A node whose compile service fails falls back to the interpreter, which must not be measured.
    fn ensure_compiled(&mut self) -> anyhow::Result<()> {
        let list = self.execute("containers")?;
        ensure!(!list.contains("interpreter"), "not compiled: {list}");
        Ok(())
    }

    /// Free memory of the whole machine.
    pub fn free_bytes(&mut self) -> anyhow::Result<f64> {
        if !self.guest.is_rayos() {
            // Pages in per-CPU lists are free, but not counted in `MemFree`.
            let sum =
                "awk '/pages free|count:/ { n += $NF } END { print \"free\", n }' /proc/zoneinfo";
            return Ok(number_after(&self.execute(sum)?, "free")? * 4096.0);
        }
        let document = self.guest.run_rayos("mem", TIMEOUT)?;
        let field = |title: &str, key: &str| {
            let value = table(&document, title).and_then(|it| it["fields"][key].as_f64());
            value.with_context(|| format!("no {key} in {document}"))
        };
        Ok(
            field("memory", "free_bytes")? + field("memory", "heap_bytes")?
                - field("heap", "heap_used_bytes")?,
        )
    }

    /// Runs CoreMark and returns its iterations per second, measured by the guest's clock.
    pub fn coremark(&mut self, runtime: Runtime) -> anyhow::Result<f64> {
        let command = match runtime {
            Runtime::RayOs => {
                // `exec` waits for the output, but requires an existing container.
                self.execute("containers run coremark --restart no -- 0 0 0x66 1")?;
                self.ensure_compiled()?;
                "containers exec coremark --"
            }
            Runtime::Wasmtime => "embedder run /coremark.wasm.code",
            Runtime::Native => "coremark",
            _ => bail!("CoreMark is not a component"),
        };
        let output = self.execute(&format!("{command} {COREMARK_ARGUMENTS}"))?;
        if runtime == Runtime::RayOs {
            self.execute("containers delete coremark")?;
        }
        let is_right = COREMARK_SUMS.map(|sum| output.contains(&format!(": {sum}")));
        ensure!(
            !is_right.contains(&false),
            "CoreMark's results are wrong: {output}"
        );
        number_after(&output, "Iterations/Sec")
    }
}

fn number_after(text: &str, key: &str) -> anyhow::Result<f64> {
    let rest = text.split_once(key).map_or("", |(_, rest)| rest);
    let mut words = rest.split(|it: char| !it.is_ascii_digit() && it != '.');
    let number = words.find_map(|word| word.parse().ok());
    number.with_context(|| format!("no {key} in {text}"))
}
