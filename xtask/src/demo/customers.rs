//! Clients that ask all services of the shop, one request after the other.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fmt, thread};

use anyhow::ensure;

use super::SERVICES;

const ANSWER_WITHIN: Duration = Duration::from_secs(30);

#[derive(Default)]
pub struct Tally {
    answered: usize,
    pub failures: Vec<String>,
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} requests answered, {} failed",
            self.answered,
            self.failures.len()
        )
    }
}

/// Runs one client at each port for as long as `work` takes.
pub fn during<T>(
    ports: &[u16],
    work: impl FnOnce() -> anyhow::Result<T>,
) -> anyhow::Result<(T, Tally)> {
    let is_over = AtomicBool::new(false);
    let client = |port: u16| {
        let services = SERVICES
            .iter()
            .cycle()
            .take_while(|_| !is_over.load(Ordering::Relaxed));
        services
            .map(|service| get(port, service))
            .collect::<Vec<_>>()
    };
    thread::scope(|scope| {
        let clients: Vec<_> = ports
            .iter()
            .map(|port| scope.spawn(|| client(*port)))
            .collect();
        let result = work();
        is_over.store(true, Ordering::Relaxed);
        let mut tally = Tally::default();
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

pub fn get(port: u16, host: &str) -> anyhow::Result<()> {
    let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
    stream.set_read_timeout(Some(ANSWER_WITHIN))?;
    stream.write_all(
        format!("GET / HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n").as_bytes(),
    )?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    ensure!(answer.split(' ').nth(1) == Some("200"), "{host}: {answer}");
    Ok(())
}
