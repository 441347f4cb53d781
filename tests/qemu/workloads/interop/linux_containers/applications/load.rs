//! One client for each application, which checks every answer and measures the outages.
//!
//! A request may fail at any time, but a wrong answer ends the test.

use std::collections::BTreeSet;
use std::mem::take;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use rayos_tests::lab::pcs::WITHIN;
use rayos_tests::poll;

use super::ApplicationSite;

pub(super) const APPLICATIONS: [&str; 3] = ["PostgreSQL", "Knot DNS", "Tinyproxy"];
const REQUESTS: [Request; APPLICATIONS.len()] = [add_row, add_record, fetch_page];
/// Ends the clients of a test that has panicked.
const LOAD_WITHIN: Duration = Duration::from_secs(5 * 3600);

/// For each application, the longest time between two answers.
pub(super) type Outages = [Duration; APPLICATIONS.len()];
type Request = fn(&ApplicationSite) -> Result<Verdict>;

enum Verdict {
    Correct,
    Wrong(String),
}

fn add_row(applications: &ApplicationSite) -> Result<Verdict> {
    let count_min = applications.rows.all().len() + 1;
    let number = applications.new_number();
    let answer = applications.client(&format!("add-row {number}"))?;
    applications.rows.add(number);
    let count: usize = answer.trim().parse().with_context(|| answer.clone())?;
    if count < count_min {
        let text = format!("{count} rows after {count_min} acknowledged ones");
        return Ok(Verdict::Wrong(text));
    }
    Ok(Verdict::Correct)
}

/// Also reads the previous record, which a failover is most likely to lose.
fn add_record(applications: &ApplicationSite) -> Result<Verdict> {
    let previous = applications.records.all().pop_last();
    let number = applications.write("add-record")?;
    applications.records.add(number);
    let wanted = previous.unwrap_or(number);
    let answer = applications.client(&format!("record {wanted}"))?;
    Ok(compare(answer.trim(), &wanted.to_string()))
}

fn fetch_page(applications: &ApplicationSite) -> Result<Verdict> {
    let number = applications.new_number();
    Ok(compare(&applications.fetch(number)?, &format!("/{number}")))
}

fn compare(answer: &str, expected: &str) -> Verdict {
    if answer == expected {
        Verdict::Correct
    } else {
        Verdict::Wrong(format!("{answer:?} instead of {expected:?}"))
    }
}

#[derive(Default)]
struct ClientState {
    /// When the last request that was answered began, and when it ended.
    sent_at: Option<Instant>,
    answered_at: Option<Instant>,
    longest_gap: Duration,
    /// The error of the last request, if that has failed.
    error: String,
}

impl ClientState {
    fn on_answer(&mut self, sent_at: Instant) {
        let gap = self.answered_at.unwrap_or(sent_at).elapsed();
        self.longest_gap = self.longest_gap.max(gap);
        self.sent_at = Some(sent_at);
        self.answered_at = Some(Instant::now());
        self.error.clear();
    }
}

pub(super) struct Load<'a> {
    applications: &'a ApplicationSite,
    clients: [Mutex<ClientState>; APPLICATIONS.len()],
    wrong_answer: OnceLock<String>,
    is_over: AtomicBool,
}

impl Load<'_> {
    /// The pauses between the polls leave the host's processors to the PCs.
    fn run_client(&self, index: usize) -> Result<()> {
        poll::rarely_until("the end of the load", LOAD_WITHIN, || {
            let sent_at = Instant::now();
            let result = REQUESTS[index](self.applications);
            let mut client = self.clients[index].lock().unwrap();
            match result {
                Ok(Verdict::Correct) => client.on_answer(sent_at),
                Ok(Verdict::Wrong(text)) => {
                    let name = APPLICATIONS[index];
                    self.wrong_answer
                        .get_or_init(|| format!("{name} has answered {text}"));
                }
                Err(error) => client.error = format!("{error:#}"),
            }
            Ok(self.is_over.load(Ordering::Relaxed).then_some(()))
        })
    }

    fn check_answers(&self) -> Result<()> {
        match self.wrong_answer.get() {
            Some(text) => bail!("{text}"),
            None => Ok(()),
        }
    }

    /// Waits until `probe` returns no obstacle, and logs each new one. An error or a wrong answer ends the wait.
    pub(super) fn wait(
        &self,
        what: &str,
        within: Duration,
        mut probe: impl FnMut() -> Result<Vec<String>>,
    ) -> Result<()> {
        let mut seen = BTreeSet::new();
        let mut obstacles = Vec::new();
        let result = poll::rarely_until(what, within, || {
            self.check_answers()?;
            obstacles = probe()?;
            for obstacle in &obstacles {
                if seen.insert(obstacle.replace(char::is_numeric, "")) {
                    self.applications.log(&format!("{what}: {obstacle}"));
                }
            }
            Ok(obstacles.is_empty().then_some(()))
        });
        result.with_context(|| format!("{what}: {obstacles:?}"))?;
        self.applications.log(&format!("{what}: ok"));
        Ok(())
    }

    /// Waits until each application has answered a new request.
    pub(super) fn wait_until_served(&self) -> Result<()> {
        let start = Some(Instant::now());
        self.wait("clients", 2 * WITHIN, || {
            let mut waiting = Vec::new();
            for (name, client) in APPLICATIONS.iter().zip(&self.clients) {
                let client = client.lock().unwrap();
                if client.sent_at < start {
                    waiting.push(format!("waiting for {name} {}", client.error));
                }
            }
            Ok(waiting)
        })
    }

    /// Starts a further client of each application, and returns the time until each has its first answer.
    ///
    /// After an outage, the clients that were already waiting notice its end only at their next retransmission.
    pub(super) fn time_new_clients(&self) -> Result<Vec<Duration>> {
        let start = Instant::now();
        let time = |request: Request| {
            let verdict = poll::until("an answer", WITHIN, || Ok(request(self.applications).ok()))?;
            match verdict {
                Verdict::Correct => Ok(start.elapsed()),
                Verdict::Wrong(text) => bail!("a new client got {text}"),
            }
        };

        thread::scope(|scope| {
            let clients = REQUESTS.map(|request| scope.spawn(move || time(request)));
            clients.into_iter().map(|it| it.join().unwrap()).collect()
        })
    }

    /// Returns the outages that have ended since the last call.
    pub(super) fn take_outages(&self) -> Outages {
        let clients = self.clients.each_ref();
        clients.map(|it| take(&mut it.lock().unwrap().longest_gap))
    }
}

/// Runs `work` while the clients use the applications.
pub(super) fn with_load(
    applications: &ApplicationSite,
    work: impl FnOnce(&Load<'_>) -> Result<()>,
) -> Result<()> {
    let load = &Load {
        applications,
        clients: Default::default(),
        wrong_answer: OnceLock::new(),
        is_over: AtomicBool::new(false),
    };
    thread::scope(|scope| {
        for index in 0..APPLICATIONS.len() {
            scope.spawn(move || load.run_client(index));
        }
        let result = load.wait_until_served().and_then(|()| work(load));
        load.is_over.store(true, Ordering::Relaxed);
        result
    })?;
    load.check_answers()
}
