//! Generates load on all services of the shop, with `wrk` too if it is installed.

use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fmt, thread};

use anyhow::{Context, ensure};

use super::SERVICES;
use crate::process;
use crate::serve_once::request_once;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Default)]
pub struct RequestStats {
    answered: usize,
    pub failures: Vec<String>,
}

impl fmt::Display for RequestStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} requests answered, {} failed",
            self.answered,
            self.failures.len()
        )
    }
}

impl RequestStats {
    fn add_wrk(&mut self, wrk: Child) -> anyhow::Result<()> {
        // wrk prints its summary on SIGINT.
        Command::new("sh")
            .args(["-c", &format!("kill -INT {}", wrk.id())])
            .status()?;
        let summary = String::from_utf8(wrk.wait_with_output()?.stdout)?;
        let count = summary
            .lines()
            .find_map(|it| it.trim().split_once(" requests in"));
        self.answered += count
            .context("wrk has printed no summary")?
            .0
            .parse::<usize>()?;
        for line in summary
            .lines()
            .filter(|it| it.contains("Socket errors") || it.contains("Non-2xx"))
        {
            let count = line
                .split([' ', ','])
                .filter_map(|it| it.parse::<usize>().ok())
                .sum();
            self.answered -= if line.contains("Non-2xx") { count } else { 0 };
            self.failures
                .extend(vec![format!("wrk: {}", line.trim()); count]);
        }
        Ok(())
    }
}

fn start_wrk(port: u16) -> Option<std::io::Result<Child>> {
    let mut wrk = process::bound_command(&process::find_program("wrk")?);
    wrk.args([
        "-t1",
        "-c2",
        "-d10m",
        "--timeout",
        "120s",
        "-H",
        "Host: shop",
    ]);
    Some(
        wrk.arg(format!("http://127.0.0.1:{port}/"))
            .stdout(Stdio::piped())
            .spawn(),
    )
}

/// Runs `work` while one client per port sends requests.
pub fn with_load<T>(
    ports: &[u16],
    work: impl FnOnce() -> anyhow::Result<T>,
) -> anyhow::Result<(T, RequestStats)> {
    let wrks = ports
        .iter()
        .filter_map(|port| start_wrk(*port))
        .collect::<Result<Vec<_>, _>>()?;

    let is_over = AtomicBool::new(false);
    let client = |port: u16| {
        let services = SERVICES
            .iter()
            .cycle()
            .take_while(|_| !is_over.load(Ordering::Relaxed));
        services
            .map(|service| http_get(port, service))
            .collect::<Vec<_>>()
    };

    thread::scope(|scope| {
        let clients: Vec<_> = ports
            .iter()
            .map(|port| scope.spawn(|| client(*port)))
            .collect();
        let result = work();
        is_over.store(true, Ordering::Relaxed);

        let mut tally = RequestStats::default();
        for wrk in wrks {
            tally.add_wrk(wrk)?;
        }
        for client in clients {
            for answer in client
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            {
                match answer {
                    Ok(()) => tally.answered += 1,
                    Err(error) => tally.failures.push(format!("{error:#}")),
                }
            }
        }
        Ok((result?, tally))
    })
}

pub fn http_get(port: u16, host: &str) -> anyhow::Result<()> {
    let request = format!("GET / HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
    let answer = String::from_utf8(request_once(port, &request, RESPONSE_TIMEOUT)?)?;
    ensure!(answer.split(' ').nth(1) == Some("200"), "{host}: {answer}");
    Ok(())
}
