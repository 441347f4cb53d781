//! HTTP POST delivery with retries.
//!
//! Invariant: the delay between attempts doubles up to `BACKOFF_MAX`, and honours the receiver's `Retry-After`.

use super::{Lookup, NetClients};
use crate::subsystem::KernelContext;
use alloc::boxed::Box;
use rayos_base::fixed::Text;
use rayos_base::oneshot::{Receiver, channel};
use rayos_base::time::{Duration, Instant};
use rayos_http::{Fetch, FetchError, FetchSummary, PostBody, Url};

const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(300);
/// The longest `Retry-After` that is honoured.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3_600);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DeliveryOutcome {
    Accepted,
    /// Rejected permanently; do not retry.
    Rejected,
    /// Failed temporarily; post it again.
    Retry,
}

#[derive(Default)]
pub(crate) struct HttpDelivery {
    response: Option<Receiver<Box<Fetch>>>,
    next_try: Instant,
    backoff: Duration,
    /// Why the last attempt failed; empty once one has succeeded.
    pub last_error: Text<80>,
}

impl HttpDelivery {
    pub(crate) fn may_post(&self, now: Instant) -> bool {
        self.response.is_none() && now >= self.next_try
    }

    /// Starts a POST request. Returns an outcome only if the request could not be started. Otherwise `take_outcome`
    /// returns the outcome later.
    pub(crate) fn post(
        &mut self,
        cx: &mut KernelContext,
        url: &Url,
        body: PostBody,
    ) -> Option<DeliveryOutcome> {
        let now = cx.now();
        let (reply, response) = channel();
        let clients = cx.get_mut::<NetClients>();
        match clients.fetch(Fetch::new(now, url.clone()).with_body(body), reply) {
            Ok(()) => {
                self.response = Some(response);
                None
            }
            Err(reason) => {
                self.last_error = Text::truncated(reason);
                Some(self.schedule_retry(now, None))
            }
        }
    }

    /// Takes the outcome of the last POST, once it has finished.
    pub(crate) fn take_outcome(&mut self, now: Instant) -> Option<DeliveryOutcome> {
        let response = self.response.take_if(|response| response.is_ready())?;
        Some(match response.try_recv() {
            Some(Ok(fetch)) => {
                self.on_response(now, fetch.result().unwrap_or(Err(FetchError::TimedOut)))
            }
            _ => self.schedule_retry(now, None),
        })
    }

    fn on_response(
        &mut self,
        now: Instant,
        response: Result<&FetchSummary, FetchError>,
    ) -> DeliveryOutcome {
        let fetched = match response {
            Ok(fetched) => fetched,
            Err(error) => {
                self.last_error = Text::format(format_args!("{error}"));
                return self.schedule_retry(now, None);
            }
        };
        let status = fetched.status;
        self.last_error = match status {
            200..300 => Text::new(),
            _ => Text::format(format_args!("the receiver answered {status}")),
        };
        let outcome = match status {
            200..300 => DeliveryOutcome::Accepted,
            // As OpenTelemetry specifies: a payload that the receiver cannot process must not block later ones.
            500 | 501 => DeliveryOutcome::Rejected,
            408 | 429 | 500.. => return self.schedule_retry(now, fetched.retry_after),
            _ => DeliveryOutcome::Rejected,
        };
        self.backoff = Duration::ZERO;
        outcome
    }

    fn schedule_retry(&mut self, now: Instant, retry_after: Option<Duration>) -> DeliveryOutcome {
        self.backoff = self.backoff.doubled(1).clamp(BACKOFF_MIN, BACKOFF_MAX);
        let retry_after = retry_after.unwrap_or(self.backoff);
        self.next_try = now + retry_after.clamp(self.backoff, RETRY_AFTER_MAX);
        DeliveryOutcome::Retry
    }

    /// Returns the time of the next poll. Set `is_waiting` if the caller has something to post.
    pub(crate) fn next_deadline(&self, is_waiting: bool) -> Option<Instant> {
        match &self.response {
            Some(response) => response.is_ready().then_some(Instant::ZERO),
            None => is_waiting.then_some(self.next_try),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backs_off_and_honours_retry_after_but_retries_no_rejection() {
        let now = Instant::ZERO;
        let mut delivery = HttpDelivery::default();
        for secs in [1, 2, 4, 8, 16, 32, 64, 128, 256, 300, 300] {
            delivery.on_response(now, Err(FetchError::TimedOut));
            assert_eq!(delivery.next_try, now + Duration::from_secs(secs));
        }
        let mut response = FetchSummary::new(Url::parse("http://10.0.0.3/").unwrap());
        response.retry_after = Some(Duration::from_secs(600));
        for (status, outcome) in [
            (429, DeliveryOutcome::Retry),
            (503, DeliveryOutcome::Retry),
            (400, DeliveryOutcome::Rejected),
            (500, DeliveryOutcome::Rejected),
            (204, DeliveryOutcome::Accepted),
        ] {
            let now = delivery.next_try;
            response.status = status;
            assert_eq!(delivery.on_response(now, Ok(&response)), outcome);
            let is_waiting = !delivery.may_post(now + Duration::from_secs(599));
            assert_eq!(is_waiting, outcome == DeliveryOutcome::Retry);
        }
        assert!(delivery.last_error.is_empty());
    }
}
