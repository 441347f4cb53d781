//! Decides what a request may do, by its token and never by its address.

use core::net::IpAddr;
use rayos_base::evidence::EvidenceQueue;
use rayos_base::offenders::Offenders;
use rayos_base::subject::Subject;
use rayos_base::time::Instant;
use rayos_base::token::Token;

/// Why a request is not let in.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Denied {
    /// The kernel was booted without a token, so nobody can show one.
    NoToken,
    Missing,
    Wrong,
    /// Wrong, as many others that came from there.
    ShutOut,
}

/// What a request wants.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Wanted {
    Look,
    Change,
}

/// Judges requests by what they want: to look, or to change something.
pub struct Credentials {
    token: Option<Token>,
    /// Reading needs no token (`api=open`).
    is_open: bool,
    offenders: Offenders,
}

impl Credentials {
    pub fn new(token: Option<Token>, is_open: bool) -> Self {
        Self {
            token,
            is_open,
            offenders: Offenders::default(),
        }
    }

    pub fn judge(
        &mut self,
        now: Instant,
        peer: IpAddr,
        authorization: Option<&[u8]>,
        wanted: Wanted,
    ) -> Result<Subject, Denied> {
        let is_enough = wanted == Wanted::Look && self.is_open;
        if is_enough && authorization.is_none() {
            return Ok(Subject::Visitor);
        }
        let Some(token) = &self.token else {
            return match is_enough {
                true => Ok(Subject::Visitor),
                false => Err(Denied::NoToken),
            };
        };
        let shown = authorization.ok_or(Denied::Missing)?;
        if bearer(shown).is_some_and(|shown| token.is(shown)) {
            self.offenders.report_right(peer, now);
            return Ok(Subject::Api);
        }
        self.offenders.report_wrong(peer, now, &[shown]);
        match self.offenders.on_wrong(peer, now) {
            true => Err(Denied::ShutOut),
            false => Err(Denied::Wrong),
        }
    }

    /// When the token that a request shows may be judged; `None` is now.
    pub fn next_try(&self, now: Instant, peer: IpAddr, shown: Option<&[u8]>) -> Option<Instant> {
        shown.and_then(|_| self.offenders.next_try(peer, now))
    }

    pub const fn has_token(&self) -> bool {
        self.token.is_some()
    }

    pub const fn evidence(&mut self) -> &mut EvidenceQueue {
        &mut self.offenders.evidence
    }

    pub const fn offenders(&self) -> &Offenders {
        &self.offenders
    }
}

/// The token of `Bearer TOKEN` (RFC 6750, 2.1).
fn bearer(value: &[u8]) -> Option<&[u8]> {
    let (scheme, token) = value.split_at_checked("Bearer ".len())?;
    scheme
        .eq_ignore_ascii_case(b"Bearer ")
        .then(|| token.trim_ascii())
}

#[cfg(test)]
mod tests {
    use super::Wanted::{Change, Look};
    use super::*;
    use core::net::Ipv4Addr;
    use rayos_base::time::Duration;

    const HOST: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 2, 2));
    const OTHER: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
    const GOOD: &[u8] = b"Bearer correct-horse";
    const BAD: &[u8] = b"Bearer wrong-horse";

    fn credentials(token: &str) -> Credentials {
        Credentials::new(Token::parse(token).ok(), true)
    }

    #[test]
    fn an_open_api_needs_the_token_only_for_changes() {
        let mut credentials = credentials("correct-horse");
        let mut judge = |peer, shown, wanted| credentials.judge(Instant::ZERO, peer, shown, wanted);
        assert_eq!(judge(HOST, None, Look), Ok(Subject::Visitor));
        assert_eq!(judge(HOST, None, Change), Err(Denied::Missing));
        for peer in [HOST, OTHER] {
            for wanted in [Look, Change] {
                assert_eq!(judge(peer, Some(GOOD), wanted), Ok(Subject::Api));
                assert_eq!(judge(peer, Some(BAD), wanted), Err(Denied::Wrong));
            }
        }
        assert_eq!(
            judge(HOST, Some(b"bearer  correct-horse "), Change),
            Ok(Subject::Api)
        );
        assert_eq!(judge(HOST, Some(b"Basic abc"), Change), Err(Denied::Wrong));
    }

    #[test]
    fn without_a_token_nobody_changes_anything() {
        let mut credentials = credentials("");
        let mut judge = |peer, shown, wanted| credentials.judge(Instant::ZERO, peer, shown, wanted);
        assert_eq!(judge(HOST, None, Look), Ok(Subject::Visitor));
        assert_eq!(judge(HOST, Some(GOOD), Look), Ok(Subject::Visitor));
        assert_eq!(judge(HOST, Some(GOOD), Change), Err(Denied::NoToken));
    }

    #[test]
    fn the_right_token_works_after_any_number_of_wrong_ones() {
        let mut credentials = credentials("correct-horse");
        let mut now = Instant::ZERO;
        for count in 0..20 {
            let result = credentials.judge(now, OTHER, Some(BAD), Change);
            let expected = if count < 5 {
                Denied::Wrong
            } else {
                Denied::ShutOut
            };
            assert_eq!(result, Err(expected));
            now = credentials.next_try(now, OTHER, Some(GOOD)).unwrap_or(now);
        }
        assert_eq!(now, Instant::ZERO + Duration::from_millis(1600));
        let result = credentials.judge(now, OTHER, Some(GOOD), Change);
        assert_eq!(result, Ok(Subject::Api));
        // Who shows none guesses none.
        assert_eq!(credentials.next_try(Instant::ZERO, OTHER, None), None);
    }
}
