//! Delivers to a receiver by HTTP, and again later what was not taken.
//!
//! Invariant: the waits between attempts double up to `WAIT_MOST`, and none is shorter than the
//! receiver wants.

use super::Outbound;
use crate::subsystem::Around;
use alloc::boxed::Box;
use rayos_base::fixed::Text;
use rayos_base::oneshot::{Answer, question};
use rayos_base::time::{Duration, Instant};
use rayos_http::{Fetch, FetchError, Fetched, Posted, Url};

const WAIT_LEAST: Duration = Duration::from_secs(1);
const WAIT_MOST: Duration = Duration::from_secs(300);
/// The longest wait that a receiver can ask for.
const WANTED_MOST: Duration = Duration::from_secs(3_600);

/// What became of a post.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fate {
    Taken,
    /// The receiver does not want it, now or later.
    Refused,
    /// To be posted again.
    Returned,
}

#[derive(Default)]
pub struct Courier {
    answer: Option<Answer<Box<Fetch>>>,
    next_try: Instant,
    wait: Duration,
    /// Is an internal error (500) the receiver's last word?
    is_strict: bool,
    /// Why the last attempt failed; empty once one has succeeded.
    pub problem: Text<80>,
}

impl Courier {
    /// For receivers that say what may be repeated, as OpenTelemetry's do: so something that
    /// they cannot digest holds up nothing.
    pub fn strict() -> Self {
        Self {
            is_strict: true,
            ..Self::default()
        }
    }

    pub fn may_post(&self, now: Instant) -> bool {
        self.answer.is_none() && now >= self.next_try
    }

    /// Posts something. Its fate comes later, unless it could not be sent.
    pub fn post(&mut self, around: &mut Around, url: &Url, posted: Posted) -> Option<Fate> {
        let now = around.now();
        let (reply, answer) = question();
        let outbound = around.get_mut::<Outbound>();
        match outbound.post(now, url.clone(), posted, reply) {
            Ok(()) => {
                self.answer = Some(answer);
                None
            }
            Err(reason) => {
                self.problem = Text::cut_from(reason);
                Some(self.put_off(now, None))
            }
        }
    }

    /// The fate of the last post, once.
    pub fn take_fate(&mut self, now: Instant) -> Option<Fate> {
        let answer = self.answer.take_if(|answer| answer.has_come())?;
        Some(match answer.take() {
            Some(Ok(fetch)) => self.judge(now, fetch.result().unwrap_or(Err(FetchError::Silent))),
            _ => self.put_off(now, None),
        })
    }

    pub fn judge(&mut self, now: Instant, answer: Result<&Fetched, FetchError>) -> Fate {
        let fetched = match answer {
            Ok(fetched) => fetched,
            Err(error) => {
                self.problem = Text::format(format_args!("{error}"));
                return self.put_off(now, None);
            }
        };
        let status = fetched.status;
        self.problem = match status {
            200..300 => Text::new(),
            _ => Text::format(format_args!("the receiver answered {status}")),
        };
        let fate = match status {
            200..300 => Fate::Taken,
            500 | 501 if self.is_strict => Fate::Refused,
            408 | 429 | 500.. => return self.put_off(now, fetched.retry_after),
            _ => Fate::Refused,
        };
        self.wait = Duration::ZERO;
        fate
    }

    fn put_off(&mut self, now: Instant, wanted: Option<Duration>) -> Fate {
        self.wait = self.wait.plus(self.wait).clamp(WAIT_LEAST, WAIT_MOST);
        let wanted = wanted.unwrap_or(self.wait);
        self.next_try = now + wanted.clamp(self.wait, WANTED_MOST);
        Fate::Returned
    }

    /// When to look at it again, if something waits to be posted.
    pub fn next_deadline(&self, is_waiting: bool) -> Option<Instant> {
        match &self.answer {
            Some(answer) => answer.has_come().then_some(Instant::ZERO),
            None => is_waiting.then_some(self.next_try),
        }
    }
}
