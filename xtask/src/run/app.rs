//! `run --app`: runs a WebAssembly program, and shows what it prints.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use serde_json::Value;

use crate::compile;
use crate::compile::service::ServiceOptions;
use crate::deadline::Deadline;
use crate::outcome::{Outcome, UserError};
use crate::qemu::{forward, persistent_disk};
use crate::qemu_options::MachineOptions;
use crate::serve_once::serve_once;
use crate::session::Session;
use crate::workspace;

const TIMEOUT: Duration = Duration::from_secs(60);
/// Poll interval while the disk is not ready.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The time to store or compile a large program under emulation.
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(3600);
/// The machine's size for an empty program, and what each MiB of a program adds.
const MEMORY_MIB: (u32, u32) = (512, 16);
const DISK_MIB: (u64, u64) = (1024, 128);
/// Magic number of compiled programs.
const NATIVE: &[u8] = b"\x7fELF";
/// Name of the image and its container.
const NAME: &str = "app";

/// Runs a program to completion, forwarding `ports` to it from this host.
pub fn run(
    options: &MachineOptions,
    compiler: &ServiceOptions,
    program: &Path,
    ports: &[u16],
    arguments: &[String],
) -> anyhow::Result<Outcome> {
    let bytes = fs::read(program).with_context(|| format!("cannot read {}", program.display()))?;
    let command = command_line(ports, arguments)?;

    let size_mib = u32::try_from(bytes.len() >> 20)?;
    let mut options = options.clone();
    options
        .mem
        .get_or_insert(MEMORY_MIB.0 + MEMORY_MIB.1 * size_mib);

    // Use a blank disk unless the user gave one.
    let blank = match &options.disk {
        Some(_) => None,
        None => Some(blank_disk(DISK_MIB.0 + DISK_MIB.1 * u64::from(size_mib))?),
    };
    options.disk = options
        .disk
        .or(blank.as_ref().map(|disk| disk.image.clone()));

    let mut config = compiler.attach(options.machine_with_devices()?)?;
    if bytes.starts_with(NATIVE) {
        config = config.setting(&compile::trust_setting("native", &bytes));
    }

    let mut session = Session::boot(&config)?;
    let machine = session.machine().context("there is no machine")?;
    for port in ports {
        let near = forward::open_preferred(machine, &config, *port, *port)?;
        eprintln!("port: {near}");
    }

    prepare_disk(&mut session)?;
    let (port, _) = serve_once(bytes)?;
    ask(
        &mut session,
        &format!("containers pull http://10.0.2.2:{port}/ {NAME}"),
    )?;

    // A persistent disk may still have the container from an earlier run.
    session.run(&format!("containers stop {NAME}"))?;
    session.run(&format!("containers delete {NAME}"))?;
    ask(&mut session, &command)?;
    session.run_streaming(&format!("containers logs -f {NAME}"), &mut |chunk| {
        // Keep running if stdout is closed.
        let mut stdout = std::io::stdout().lock();
        let _ = stdout.write_all(chunk).and_then(|()| stdout.flush());
    })?;

    let state = ask(&mut session, &format!("containers show {NAME} | json"))?;
    let state: Value = serde_json::from_str(&state)?;
    match state["report"][0]["fields"]["exit_reason"].as_str() {
        Some("exited") => Ok(Outcome::Success),
        ending => {
            eprintln!(
                "error: {}",
                ending.unwrap_or("it is unknown how the program ended")
            );
            Ok(Outcome::Failure)
        }
    }
}

/// The shell command that runs the program.
fn command_line(ports: &[u16], arguments: &[String]) -> anyhow::Result<String> {
    // `containers logs -f` follows a container through its restarts, so it would never end for a program that fails.
    let mut line = format!("containers run {NAME} --restart no");
    for port in ports {
        line += &format!(" --port {port}");
    }
    if !arguments.is_empty() {
        line += " --";
    }
    for argument in arguments {
        if argument.contains(['\'', '\n']) {
            let reason = "an argument of the program cannot contain quotes or line breaks";
            bail!(UserError(reason.to_string()));
        }
        line += &format!(" '{argument}'");
    }
    Ok(line)
}

fn blank_disk(mib: u64) -> anyhow::Result<persistent_disk::PersistentDisk> {
    let disk = persistent_disk::lock_unused_image(&workspace::cache_root().join("app-disks"))?;
    File::create(&disk.image)?.set_len(mib << 20)?;
    Ok(disk)
}

/// Runs a command that must succeed, and returns its output.
fn ask(session: &mut Session, line: &str) -> anyhow::Result<String> {
    let answer = session.run_within(line, PROGRAM_TIMEOUT)?;
    let reason = answer.output.trim().trim_start_matches("error: ");
    ensure!(answer.ok, "{reason}");
    Ok(answer.output)
}

/// Formats the disk if it is blank. Any other disk is used as it is.
fn prepare_disk(session: &mut Session) -> anyhow::Result<()> {
    let command = "storage format disk0";
    let deadline = Deadline::after(TIMEOUT);
    while !session.run("ls")?.ok {
        let plan = session.run(command)?.output;
        let code = plan.split(&format!("{command} ")).nth(1);
        let code = code.and_then(|rest| rest.split_whitespace().next());
        match code {
            Some(code) if plan.contains("blank") => {
                ask(session, &format!("{command} {code}"))?;
            }
            _ if deadline.is_expired() => bail!("the disk cannot be used: {}", plan.trim()),
            _ => std::thread::sleep(POLL_INTERVAL),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::command_line;

    #[test]
    fn arguments_reach_the_program_as_they_were_typed() {
        let arguments = ["a b", "--port", "$x"].map(String::from);
        let line = command_line(&[8081, 8082], &arguments).unwrap();
        let expected =
            "containers run app --restart no --port 8081 --port 8082 -- 'a b' '--port' '$x'";
        assert_eq!(line, expected);
        assert!(command_line(&[], &["it's".to_string()]).is_err());
    }
}
