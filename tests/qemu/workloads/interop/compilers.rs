//! Nodes get machine code and the Linux runtime without any step by the user.

use std::net::{Ipv4Addr, TcpListener};
use std::time::Duration;
use std::{fs, thread};

use anyhow::{Context, Result, ensure};
use rayos_sim::hostile;
use rayos_tests::lab::blank_image;
use rayos_tests::lab::containers::compile_module;
use rayos_tests::lab::guest::Guest;
use rayos_tests::poll;
use xtask::cluster::{Cluster, ClusterConfig};
use xtask::compile::{self, service};
use xtask::deadline::Deadline;
use xtask::image::{BootFiles, Bundle, Firmware, update};
use xtask::qemu::devices::Device;
use xtask::qemu::{Boot, BootMedium, BootSource, Machine, QemuConfig};
use xtask::registry::StockRegistry;
use xtask::serve_once::serve_once;
use xtask::session::{SerialLine, Session};
use xtask::workspace::TempDir;

use super::containers::stand_in_compiler;
use crate::storage::files::fetch;

const WITHIN: Duration = Duration::from_secs(180);

#[test]
fn code_of_the_compile_service_runs_only_with_the_right_signature() -> Result<()> {
    let compiler = fs::read(compile::host_compiler()?)?;
    let measurement = compile::trust_setting("compiler sha256", &compiler);
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let port = listener.local_addr()?.port();
    thread::spawn(move || service::serve(&listener, [1; 32]));

    for (secret, engine, command, evidence) in [
        ([1; 32], "native", "tpm log", measurement.as_str()),
        (
            [2; 32],
            "interpreter",
            "log | match compiler",
            "no valid signature",
        ),
    ] {
        let scratch = TempDir::new()?;
        let config = QemuConfig::new(Boot::Pvh)
            .setting(&service::setting(port, &secret))
            .with_device(Device::disk(blank_image(&scratch, 64)?))
            .with_device(Device::user_network());
        let mut guest = Guest::boot_plain(&config)?;
        guest.format_first_disk()?;

        fetch(&mut guest, "hello.wasm", &hostile::build_module(""))?;
        guest.run("containers run hello.wasm")?;
        guest.expect_output("containers", engine)?;
        guest.expect_output(command, evidence)?;
        if engine == "native" {
            apply_compiles_before_it_stops_a_service(&mut guest)?;
        }
    }
    Ok(())
}

fn apply_compiles_before_it_stops_a_service(guest: &mut Guest) -> Result<()> {
    fetch(guest, "bad.wasm", &wat::parse_str("(component)")?)?;
    for (image, expected) in [
        ("hello", "started app-job-1"),
        ("bad.wasm", "exports neither"),
    ] {
        let file = format!("services:\n  job:\n    image: {image}\n");
        fetch(guest, "app.yml", file.as_bytes())?;
        let (_, answer) = guest.try_run("schedule apply app.yml")?;
        ensure!(answer.contains(expected), "{answer}");
    }

    // The file with the bad program has not replaced the container.
    guest.expect_output("schedule options app-job-1", "hello")
}

/// Returns a module, and a compiler that can compile only that.
fn module_and_compiler(scratch: &TempDir) -> Result<(Vec<u8>, Vec<u8>)> {
    let module = rayos_sim::programs::compile("cgi").map_err(anyhow::Error::msg)?;
    let compiler = compiler_for(scratch, &module)?;
    Ok((module, compiler))
}

fn compiler_for(scratch: &TempDir, module: &[u8]) -> Result<Vec<u8>> {
    let code = fs::read(compile_module(scratch, "hello", module)?.path)?;
    let compiler = compile_module(scratch, "compiler", &stand_in_compiler(&code)?)?;
    Ok(fs::read(compiler.path)?)
}

#[test]
#[ignore = "it boots several machines"]
fn an_installed_node_compiles_and_runs_linux_before_and_after_an_update() -> Result<()> {
    const UPDATE_KEY: [u8; 32] = [7; 32];
    let registry = StockRegistry::start()?;
    let mut runtime = fs::read(xtask::container_runtime::build()?)?;
    let scratch = TempDir::new()?;
    let (module, compiler) = module_and_compiler(&scratch)?;
    let pc = QemuConfig::new(Boot::Bios)
        .memory_mib(768)
        .cores(2)
        .medium(BootMedium::UsbStorage)
        .with_device(Device::user_network());
    let settings = format!("shell=framed-json {}", update::key_setting(&UPDATE_KEY));
    let mut files = BootFiles::new(&xtask::kernel::ensure_built(pc.build)?, &settings)?;
    files.add_bundle(Bundle {
        compiler: Some(compiler),
        linux_runtime: Some(runtime.clone()),
    });
    let stick = BootSource::Image(files.write_disk(Firmware::Bios, scratch.path())?);
    let disk = Device::disk(blank_image(&scratch, 4096)?);
    let boot = |disk: Device, source: &BootSource| -> Result<Guest> {
        let machine = Machine::start(
            &pc.clone().with_device(disk),
            source,
            Deadline::after(WITHIN),
        )?;
        let mut session = Session::from_line(SerialLine::from_machine(machine)?);
        session.wait_until_ready(WITHIN)?;
        Ok(Guest { session })
    };
    let mut guest = boot(disk.clone(), &stick)?;
    let plan = guest.wait_for_output("install disk0", "run: ")?;
    let command = plan
        .split("run: ")
        .nth(1)
        .and_then(|it| it.split('"').next());
    guest.run(command.context("no command")?)?;
    drop(guest);
    let disk = disk.with_property("bootindex=1");
    let mut guest = boot(disk.clone(), &BootSource::Installed)?;
    guest.wait_for_file_system()?;
    fetch(&mut guest, "hello.wasm", &module)?;
    guest.run("containers run hello.wasm")?;
    guest.expect_output("containers", "native")?;
    guest.run(&format!(
        "containers registry set 10.0.2.2:{}",
        registry.port
    ))?;
    guest.run("containers run busybox:1 --memory 128M --restart always")?;
    expect_linux(&mut guest, &runtime)?;

    // Linux ignores zeros after its initramfs.
    runtime.extend([0; 4]);
    let module = hostile::build_module("");
    let compiler = compiler_for(&scratch, &module)?;
    let measurement = compile::trust_setting("compiler sha256", &compiler);
    let bundle = Bundle {
        compiler: Some(compiler),
        linux_runtime: Some(runtime.clone()),
    };
    let package = update::sign_package(&files.kernel, &bundle, "new", &UPDATE_KEY)?;
    fetch(&mut guest, "rayos.update", &package)?;
    guest.run("update install rayos.update")?;
    drop(guest);
    let mut guest = boot(disk, &BootSource::Installed)?;
    expect_linux(&mut guest, &runtime)?;
    fetch(&mut guest, "second.wasm", &module)?;
    guest.run("containers run second.wasm")?;
    guest.expect_output("containers | match second", "native")?;
    guest.expect_output("tpm log", &measurement)
}

/// Waits until the container `busybox` runs, and checks which runtime was measured.
fn expect_linux(guest: &mut Guest, runtime: &[u8]) -> Result<()> {
    guest.wait_for_output(
        "containers exec busybox -- check-layers",
        "the layers are applied",
    )?;
    guest.expect_output("tpm log", &compile::trust_setting("sha256", runtime))
}

#[test]
#[ignore = "it boots several machines"]
fn nodes_run_the_code_that_a_peer_has_compiled() -> Result<()> {
    let (module, compiler) = module_and_compiler(&TempDir::new()?)?;
    let setting = compile::trust_setting("compiler", &compiler);
    let plan = ClusterConfig::bootstrapped(3, &setting).with_node_setting(3, "peer-code=off");
    let mut cluster = Cluster::boot(&plan)?;
    let mut run = |node: u8, line: &str| {
        poll::until(line, WITHIN, || {
            let answer = cluster.run(node, line)?;
            Ok(answer.ok.then_some(answer.output))
        })
    };
    // Only node 2 gets the compiler's file.
    run(2, "ls")?;
    for (name, bytes) in [("compiler.bin", compiler), ("hello.wasm", module)] {
        let (port, _) = serve_once(bytes)?;
        run(2, &format!("net fetch http://10.0.2.2:{port}/ -o {name}"))?;
    }
    run(2, "kv set has quorum")?;
    run(2, "containers pull hello.wasm")?;
    for (node, engine) in [(2, "native"), (1, "native"), (3, "interpreter")] {
        run(node, "containers run hello")?;
        let list = run(node, "containers")?;
        ensure!(list.contains(engine), "node {node}: {list}");
    }
    Ok(())
}
