//! `run`: boots a machine and connects the terminal to its serial line.

mod app;
mod proxy;
mod ssh;

use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::bail;

use crate::compile::service::ServiceOptions;
use crate::deadline::Deadline;
use crate::deploy::local::{self, Announcement};
use crate::doctor::{self, Purpose};
use crate::kernel::{self, BuildProfile};
use crate::outcome::UserError;
use crate::qemu::devices::DeviceKind;
use crate::qemu::{BootSource, Display, Machine, Platform, QemuConfig, forward, persistent_disk};
use crate::qemu_options::MachineOptions;
use crate::{guest, workspace};

const START_TIMEOUT: Duration = Duration::from_secs(30);
const DEBUGGER_PORT: u16 = 1234;

/// Boot into the shell on this terminal (quit with Ctrl-A x)
#[derive(clap::Args, Debug)]
pub struct Options {
    #[command(flatten)]
    config: MachineOptions,

    #[command(flatten)]
    compiler: ServiceOptions,

    /// Wait for a debugger before the first instruction
    #[arg(long)]
    gdb: bool,

    /// Show the screen in a window
    #[arg(long)]
    display: bool,

    /// Forward this TCP port of the host to the same port of the machine (repeatable)
    #[arg(long, value_name = "PORT")]
    forward: Vec<u16>,

    /// Let this public key log in by SSH, at port 2222 of this host; without FILE, your own key
    #[arg(long, value_name = "FILE", conflicts_with_all = ["app", "no_devices"])]
    ssh: Option<Option<PathBuf>>,

    /// Run this WebAssembly program instead of the shell, and show what it prints; it serves the ports of --forward
    #[arg(long, value_name = "FILE", conflicts_with_all = ["gdb", "display"])]
    app: Option<PathBuf>,

    /// Boot from a new disk with the virtual machine "guest", made from the files that `cargo xtask guest` wrote to DIR
    #[arg(long, value_name = "DIR", conflicts_with_all = ["app", "disk", "no_devices"])]
    guest: Option<PathBuf>,

    /// Make room for virtual machines: 2 GiB of memory, and port 220NN of this host leads to SSH at 10.0.2.NN
    #[arg(long, conflicts_with_all = ["app", "no_devices"])]
    vms: bool,

    /// Arguments of the program
    #[arg(last = true, value_name = "ARGUMENT", requires = "app")]
    arguments: Vec<String>,
}

pub fn command(options: &Options) -> anyhow::Result<ExitCode> {
    let mut purposes = options.config.purposes()?;
    if options.display {
        check_window(options.config.machine)?;
        purposes.push(Purpose::Window);
    }
    doctor::ensure_installed(&purposes)?;

    if let Some(program) = &options.app {
        let ports = &options.forward;
        let arguments = &options.arguments;
        return Ok(app::run(
            &options.config,
            &options.compiler,
            program,
            ports,
            arguments,
        )?
        .into());
    }

    let mut config = match &options.guest {
        Some(directory) => with_guest(options.config.clone(), directory)?,
        None => options.config.machine_with_devices()?,
    }
    .allow_reboot();
    if options.vms {
        config = config.memory_mib(options.config.mem.unwrap_or(2048));
    }
    if forward::user_network_backend(&config).is_some() {
        config = local::with_api_access(config, options.config.tpm.is_some())?;
        config = options.compiler.attach(config)?;
    }
    if let Some(file) = &options.ssh {
        config = config.setting(&ssh::authorized_key_setting(file.as_deref())?);
    }

    if options.gdb {
        config.build = BuildProfile::Gdb;
    }
    let kernel = kernel::ensure_built(config.build)?;
    if options.display {
        config = config.display(Display::Window);
    }
    if options.gdb {
        config.debugger_port = Some(DEBUGGER_PORT);
        eprintln!("QEMU is waiting for a debugger; in another terminal, run");
        eprintln!(
            "  gdb {} -ex 'target remote 127.0.0.1:{DEBUGGER_PORT}'",
            kernel.display()
        );
    }

    let payload = BootSource::prepare(&config, &kernel)?;
    let mut machine = Machine::start(&config, &payload, Deadline::after(START_TIMEOUT))?;

    let forwards = open_ports(options, &mut machine, &config)?;
    let host_port = |guest_port: u16| {
        let forward = forwards.iter().find(|it| it.guest_port == guest_port);
        forward.map(|it| it.host_port)
    };
    let ports = host_port(80).zip(host_port(forward::DOCKER_PORT));
    let _announcement = Announcement::new(&config, ports.into_iter())?;

    if options.config.verbose {
        print_machine_details(&machine, &config);
    }
    if std::io::stdin().is_terminal() {
        eprintln!("press Ctrl-A x to quit, Ctrl-A a to send Ctrl-A");
    }

    let waits_for_prompt = !config.has_setting("shell") && !options.gdb;
    Ok(proxy::attach_terminal(machine, waits_for_prompt)?.into())
}

fn open_ports(
    options: &Options,
    machine: &mut Machine,
    config: &QemuConfig,
) -> anyhow::Result<Vec<forward::PortForward>> {
    let mut forwards = forward::open(machine, config)?;
    for port in &options.forward {
        forwards.push(forward::open_preferred(machine, config, *port, *port)?);
    }

    if options.ssh.is_some() {
        let (host, guest) = ssh::PORTS;
        let forward = forward::open_preferred(machine, config, host, guest)?;
        eprintln!("{}", ssh::login_hint(forward.host_port));
        forwards.push(forward);
    }

    if options.vms {
        // QEMU leases 16 addresses, and the node has the first.
        for host in 16..=30 {
            forward::open_vm_ssh(machine, config, 22000 + host, &format!("10.0.2.{host}"))?;
        }
        eprintln!("log in to a virtual machine at 10.0.2.NN with: ssh -p 220NN USER@127.0.0.1");
    }

    if !forwards.is_empty() {
        let port = forward::DOCKER_PORT;
        forwards.push(forward::open_preferred(machine, config, port, port)?);
        forward::open_published(machine, config)?;
        let forwards: Vec<String> = forwards.iter().map(ToString::to_string).collect();
        eprintln!("ports: {}", forwards.join(", "));
        eprintln!("{}", local::DOCKER_HINT);
    }
    Ok(forwards)
}

fn with_guest(mut options: MachineOptions, directory: &Path) -> anyhow::Result<QemuConfig> {
    let commands = [
        "storage create guest --type block --size 256M",
        "vm create guest --kernel vmlinuz --initrd initrd --memory 192 --disk guest --network eth0 --display 1024x768",
    ];
    let disk = persistent_disk::lock_unused_image(&workspace::cache_root().join("guest-disks"))?;
    guest::make_disk(
        &disk.image,
        guest::DISK_BYTES,
        directory,
        options.bare_machine().build,
        &commands,
    )?;
    options.disk = Some(disk.image);
    options.mem = options.mem.max(Some(512));
    let mut config = options.machine_with_devices()?;
    config.held.push(disk.lock);
    eprintln!("try: vm start guest; vm console guest");
    Ok(config)
}

/// Prints QEMU's command line, and the paths of consoles and disks.
pub fn print_machine_details(machine: &Machine, config: &QemuConfig) {
    eprintln!("+ {}", machine.command_line());
    for device in &config.virtio {
        match &device.role {
            DeviceKind::Console => {
                let socket = machine.scratch_dir().join(&device.name);
                eprintln!("{}: unix socket {}", device.name, socket.display());
            }
            DeviceKind::Disk(path) => eprintln!("{}: {}", device.name, path.display()),
            _ => {}
        }
    }
}

/// Fails if this machine type or this desktop cannot show a window.
fn check_window(platform: Platform) -> anyhow::Result<()> {
    if platform == Platform::Microvm {
        bail!(UserError(
            "microvm does not support a display; use --machine q35 or pc".to_string()
        ));
    }
    let has_desktop = ["DISPLAY", "WAYLAND_DISPLAY"]
        .iter()
        .any(|name| std::env::var_os(name).is_some());
    if !has_desktop {
        bail!(UserError(
            "no desktop to open a window on: DISPLAY and WAYLAND_DISPLAY are not set".into()
        ));
    }
    Ok(())
}
