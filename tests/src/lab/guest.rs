//! A RayOS guest in the lab: its shell and common queries.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::Value;
use xtask::qemu::devices::Device;
use xtask::qemu::{Platform, QemuConfig, Qmp};
use xtask::session::Session;

use super::{GUEST, HOST, Lab, PREFIX_LEN, blank_image, host};
use crate::poll;
use crate::report::{self, Report};

/// Only detects hangs. In Bochs, the first command after a format takes about a minute.
const WITHIN: Duration = Duration::from_secs(300);
const PING_INTERVAL: Duration = Duration::from_millis(200);

pub struct Guest {
    pub session: Session,
}

impl Guest {
    /// Boots with the lab's static address and the echo, discard and chargen services.
    pub fn boot(config: &QemuConfig) -> anyhow::Result<Guest> {
        let mut config = config.clone().setting(&format!(
            "ip={GUEST}/{PREFIX_LEN} gateway={HOST} dns={HOST} services=echo,discard,chargen"
        ));
        // Lookups of the public time server would disturb the tests that watch the wire.
        if !config.has_setting("ntp") {
            config = config.setting("ntp=off");
        }
        Guest::boot_plain(&config)
    }

    /// Like `boot`, and waits until the machine answers pings.
    pub fn boot_in(lab: &Lab, config: &QemuConfig) -> anyhow::Result<Guest> {
        let guest = Guest::boot(config)?;
        guest.wait_until_reachable(lab, GUEST.into())?;
        Ok(guest)
    }

    /// Like `boot_in`, with a newly formatted disk.
    pub fn boot_with_disk(lab: &Lab, config: QemuConfig, mebibytes: u64) -> anyhow::Result<Guest> {
        let disk = Device::disk(blank_image(lab.scratch_dir(), mebibytes)?);
        let mut guest = Guest::boot_in(lab, &config.with_device(disk))?;
        guest.format_first_disk()?;
        Ok(guest)
    }

    /// Boots `config` with a JSON shell, without adding the lab's address or services.
    pub fn boot_plain(config: &QemuConfig) -> anyhow::Result<Guest> {
        let session = report::boot(config)?;
        Ok(Guest { session })
    }

    /// Runs a command that must succeed.
    pub fn run(&mut self, command: &str) -> anyhow::Result<Report> {
        let answer = self.session.run_within(command, WITHIN)?;
        ensure!(answer.ok, "{command}: {}", answer.output);
        Report::parse(&answer.output)
    }

    /// Runs a command that may fail; returns whether it succeeded, and its output.
    pub fn try_run(&mut self, command: &str) -> anyhow::Result<(bool, String)> {
        let answer = self.session.run_within(command, WITHIN)?;
        Ok((answer.ok, answer.output))
    }

    /// Runs a command that must succeed with `text` in its output.
    pub fn expect_output(&mut self, command: &str, text: &str) -> anyhow::Result<()> {
        let (is_ok, output) = self.try_run(command)?;
        ensure!(is_ok && output.contains(text), "{command}: {output}");
        Ok(())
    }

    /// Runs a command that must fail with `text` in its output.
    pub fn expect_error(&mut self, command: &str, text: &str) -> anyhow::Result<()> {
        let (is_ok, output) = self.try_run(command)?;
        ensure!(!is_ok && output.contains(text), "{command}: {output}");
        Ok(())
    }

    /// Repeats a command until its output contains `text`, and returns that output.
    pub fn wait_for_output(&mut self, command: &str, text: &str) -> anyhow::Result<String> {
        let mut output = String::new();
        let seen = poll::until(text, WITHIN, || {
            output = self.try_run(command)?.1;
            Ok(output.contains(text).then_some(()))
        });
        seen.with_context(|| format!("{command}: {output}\n{:?}", self.try_run("log warn")))?;
        Ok(output)
    }

    pub fn qmp(&mut self) -> &mut Qmp {
        self.session.machine().expect("a machine").qmp()
    }

    pub fn plug(&mut self, device: &Device) -> anyhow::Result<()> {
        self.qmp().plug(device, Platform::Q35)
    }

    /// Unplugs a device. This takes five seconds, because the slot's indicator blinks before it is powered off.
    pub fn unplug(&mut self, name: &str) -> anyhow::Result<()> {
        self.qmp().unplug(name)
    }

    /// Writes the node's root certificate to `ca.pem` in the lab's directory.
    pub fn save_ca_certificate(&mut self, lab: &Lab) -> anyhow::Result<()> {
        let root = self.run("tls authority")?.lines("")?.join("\n");
        Ok(std::fs::write(
            lab.scratch_dir().path().join("ca.pem"),
            root,
        )?)
    }

    /// Makes the node trust the `roots.pem` that the host serves on `port`.
    pub fn trust_roots(&mut self, port: u16) -> anyhow::Result<()> {
        let url = format!("http://{HOST}:{port}/roots.pem");
        self.run(&format!("net fetch {url} -o roots.pem"))?;
        self.run("tls trust lab roots.pem").map(drop)
    }

    /// Formats the first disk, and waits until its files are available.
    pub fn format_first_disk(&mut self) -> anyhow::Result<()> {
        self.format("disk0")?;
        self.wait_for_file_system()
    }

    /// Formats a disk, entering the confirmation code.
    pub fn format(&mut self, disk: &str) -> anyhow::Result<()> {
        let command = &format!("storage format {disk}");
        let code = poll::until("a disk that was looked at", WITHIN, || {
            let (is_ok, output) = self.try_run(command)?;
            let code = output.split(&format!("{command} ")).nth(1);
            Ok(code
                .filter(|_| is_ok)
                .and_then(|code| Some(code.get(..8)?.to_string())))
        })?;
        self.run(&format!("{command} {code}")).map(drop)
    }

    /// Formats a disk with encryption, and returns the recovery key.
    pub fn format_encrypted(&mut self, disk: &str) -> anyhow::Result<String> {
        let after =
            |text: &str, prefix| Some(text.split(prefix).nth(1)?.split('"').next()?.to_string());
        let plan = self.wait_for_output(&format!("storage format {disk} --encrypt"), "run: ")?;
        let (_, output) = self.try_run(&after(&plan, "run: ").context("no command")?)?;
        after(&output, "storage unlock ").context(output)
    }

    pub fn wait_for_file_system(&mut self) -> anyhow::Result<()> {
        poll::until("the exchange partition", WITHIN, || {
            Ok(self.try_run("ls")?.0.then_some(()))
        })
    }

    /// Checks that the shell still responds and no invariant was violated.
    pub fn check_health(&mut self) -> anyhow::Result<()> {
        self.run("status")?;
        let log = self.session.run_within("log error", WITHIN)?;
        ensure!(!log.output.contains("invariant"), "{}", log.output);
        Ok(())
    }

    /// Returns the field `column` of `service`, as shown by `net services`.
    pub fn service_field(&mut self, service: &str, column: &str) -> anyhow::Result<Value> {
        let report = self.run("net services")?;
        report.cell("services", "service", service, column).cloned()
    }

    /// Current usage of each limit, by name. Omits limits whose usage is not tracked.
    pub fn limit_usage(&mut self) -> anyhow::Result<Vec<(String, u64)>> {
        let report = self.run("limits")?;
        let names = report.column("limits", "name")?;
        let used = report.column("limits", "used")?;
        let rows = names.iter().zip(used);
        Ok(rows
            .filter_map(|(name, used)| Some((name.as_str()?.to_string(), used.as_u64()?)))
            .collect())
    }

    /// Waits until no network resource has a higher usage than in `before`.
    pub fn wait_for_baseline_usage(
        &mut self,
        before: &[(String, u64)],
        within: Duration,
    ) -> anyhow::Result<()> {
        let mut more = Vec::new();
        let result = poll::until("the pools as they were", within, || {
            let now = self.limit_usage()?;
            more = now
                .into_iter()
                .filter(|(name, used)| {
                    let was = before.iter().find(|(known, _)| known == name);
                    is_network_limit(name) && was.is_none_or(|(_, was)| used > was)
                })
                .collect();
            Ok(more.is_empty().then_some(()))
        });
        result.with_context(|| format!("more in use than before: {more:?}"))
    }

    /// Waits until the machine answers pings from the lab.
    pub fn wait_until_reachable(&self, lab: &Lab, address: IpAddr) -> anyhow::Result<()> {
        let what = format!("an echo reply from {address}");
        poll::until(&what, Duration::from_secs(60), || {
            Ok(host::ping(lab, address, 56, PING_INTERVAL).ok())
        })
    }
}

/// Returns whether `name` is a network limit. The usage of other limits cannot be compared over time, because the
/// test's own queries fill the logs and the heap.
fn is_network_limit(name: &str) -> bool {
    ["TCP_", "UDP_", "SERVICE_", "FLOWS", "HTTP_", "PINGS"]
        .iter()
        .any(|prefix| name.starts_with(prefix))
}
