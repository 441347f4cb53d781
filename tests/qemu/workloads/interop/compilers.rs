//! Nodes get machine code without any step by the user.

use std::net::{Ipv4Addr, TcpListener};
use std::{fs, thread};

use anyhow::Result;
use rayos_sim::hostile;
use rayos_tests::lab::blank_image;
use rayos_tests::lab::guest::Guest;
use xtask::compile::{self, service};
use xtask::qemu::devices::Device;
use xtask::qemu::{Boot, QemuConfig};
use xtask::workspace::TempDir;

use crate::storage::files::fetch;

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
    }
    Ok(())
}
