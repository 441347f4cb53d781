//! A RayOS guest in the lab: its shell and common queries.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::Value;
use xtask::qemu::Shape;
use xtask::session::Session;

use super::{GUEST, HOST, Lab, PREFIX, host};
use crate::poll;
use crate::report::{self, Report};

const COMMAND_WITHIN: Duration = Duration::from_secs(90);
const FORMATTED_WITHIN: Duration = Duration::from_secs(60);
const PING_INTERVAL: Duration = Duration::from_millis(200);

pub struct Guest {
    pub session: Session,
}

impl Guest {
    /// Boots with the lab's static address and the echo, discard and chargen services.
    pub fn boot(shape: &Shape) -> anyhow::Result<Guest> {
        let shape = shape.clone().setting(&format!(
            "ip={GUEST}/{PREFIX} gateway={HOST} dns={HOST} services=echo,discard,chargen"
        ));
        Guest::boot_plain(&shape)
    }

    /// Boots with these settings and no others.
    pub fn boot_plain(shape: &Shape) -> anyhow::Result<Guest> {
        let session = report::boot(shape)?;
        Ok(Guest { session })
    }

    /// Runs a command that must succeed.
    pub fn ask(&mut self, command: &str) -> anyhow::Result<Report> {
        let answer = self.session.run_within(command, COMMAND_WITHIN)?;
        ensure!(answer.ok, "{command}: {}", answer.output);
        Report::parse(&answer.output)
    }

    /// Runs a command that may fail; returns whether it succeeded, and its output.
    pub fn attempt(&mut self, command: &str) -> anyhow::Result<(bool, String)> {
        let answer = self.session.run_within(command, COMMAND_WITHIN)?;
        Ok((answer.ok, answer.output))
    }

    /// Formats the disk, entering the confirmation code, and waits until its files are available.
    pub fn format_disk(&mut self) -> anyhow::Result<()> {
        let command = "storage format disk0";
        let code = poll::until("a disk that was looked at", FORMATTED_WITHIN, || {
            let (is_ok, output) = self.attempt(command)?;
            let code = output.split(&format!("{command} ")).nth(1);
            Ok(code
                .filter(|_| is_ok)
                .and_then(|code| Some(code.get(..8)?.to_string())))
        })?;
        self.ask(&format!("{command} {code}"))?;
        self.expect_files()
    }

    pub fn expect_files(&mut self) -> anyhow::Result<()> {
        poll::until("the exchange partition", FORMATTED_WITHIN, || {
            Ok(self.attempt("ls")?.0.then_some(()))
        })
    }

    /// Checks that the shell still responds and no invariant was violated.
    pub fn check_health(&mut self) -> anyhow::Result<()> {
        self.ask("status")?;
        let log = self.session.run_within("log error", COMMAND_WITHIN)?;
        ensure!(!log.output.contains("invariant"), "{}", log.output);
        Ok(())
    }

    /// The cell of a service's row in `net services`.
    pub fn service(&mut self, service: &str, column: &str) -> anyhow::Result<Value> {
        let report = self.ask("net services")?;
        let names = report.column("services", "service")?;
        let row = names.iter().position(|name| *name == service);
        let row = row.with_context(|| format!("there is no service {service}"))?;
        Ok(report.column("services", column)?[row].clone())
    }

    /// Current usage of each limit, by name. Omits limits whose usage is not tracked.
    pub fn usage(&mut self) -> anyhow::Result<Vec<(String, u64)>> {
        let report = self.ask("limits")?;
        let names = report.column("limits", "name")?;
        let used = report.column("limits", "used")?;
        let rows = names.iter().zip(used);
        Ok(rows
            .filter_map(|(name, used)| Some((name.as_str()?.to_string(), used.as_u64()?)))
            .collect())
    }

    /// Waits until no network resource has a higher usage than in `before`.
    pub fn expect_usage(
        &mut self,
        before: &[(String, u64)],
        within: Duration,
    ) -> anyhow::Result<()> {
        let mut more = Vec::new();
        let result = poll::until("the pools as they were", within, || {
            let now = self.usage()?;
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
    pub fn expect_reachable(&self, lab: &Lab, address: IpAddr) -> anyhow::Result<()> {
        let what = format!("an echo reply from {address}");
        poll::until(&what, Duration::from_secs(60), || {
            Ok(host::ping(lab, address, 56, PING_INTERVAL).ok())
        })
    }
}

/// Only the network's pools are compared: the queries themselves fill log rings and grow the heap.
fn is_network_limit(name: &str) -> bool {
    ["TCP_", "UDP_", "SERVICE_", "FLOWS", "HTTP_", "PINGS"]
        .iter()
        .any(|prefix| name.starts_with(prefix))
}
