//! Authenticates requests by token, never by address.

use crate::security::users::Authenticator;
use core::net::IpAddr;
use rayos_base::caller::Caller;
use rayos_base::offenders::LoginThrottle;
use rayos_base::subject::Subject;
use rayos_base::time::Instant;
use rayos_base::token::Token;

/// Why a request was denied.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ApiAuthError {
    /// The kernel was booted without a token, and no user has one.
    NoToken,
    Missing,
    Wrong,
    /// The token is wrong, and this address has already sent many wrong tokens.
    RateLimited,
}

/// The access that a request needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ApiAccess {
    Read,
    Write,
}

/// Checks the tokens of requests and throttles guessing.
#[derive(Default)]
pub(super) struct Credentials {
    token: Option<Token>,
    /// Whether read access is allowed without a token (`api=open`).
    is_open: bool,
    pub authenticator: Authenticator,
    pub offenders: LoginThrottle,
}

impl Credentials {
    pub(super) fn new(token: Option<Token>, is_open: bool) -> Self {
        Self {
            token,
            is_open,
            ..Self::default()
        }
    }

    pub(super) fn authenticate(
        &mut self,
        now: Instant,
        peer: IpAddr,
        authorization: Option<&[u8]>,
        access: ApiAccess,
    ) -> Result<Caller, ApiAuthError> {
        let allows_anonymous = access == ApiAccess::Read && self.is_open;
        if allows_anonymous && (authorization.is_none() || !self.has_token()) {
            return Ok(Caller::new(Subject::Anonymous));
        }
        if !self.has_token() {
            return Err(ApiAuthError::NoToken);
        }
        let presented = authorization.ok_or(ApiAuthError::Missing)?;
        let caller = bearer(presented).and_then(|presented| match &self.token {
            Some(token) if token.matches(presented) => Some(Caller::new(Subject::Api)),
            _ => self.authenticator.by_token(presented),
        });
        if let Some(caller) = caller {
            self.offenders.report_success(peer, now);
            return Ok(caller);
        }
        self.offenders.report_failure(peer, now, &[presented]);
        if self.offenders.on_failure(peer, now) {
            Err(ApiAuthError::RateLimited)
        } else {
            Err(ApiAuthError::Wrong)
        }
    }

    /// The earliest time at which the request's token may be checked; `None` means now.
    pub(super) fn throttled_until(
        &self,
        now: Instant,
        peer: IpAddr,
        presented: Option<&[u8]>,
    ) -> Option<Instant> {
        presented.and_then(|_| self.offenders.next_attempt_at(peer, now))
    }

    pub(super) fn has_token(&self) -> bool {
        self.token.is_some() || self.authenticator.has_tokens()
    }
}

/// Extracts the token from a header value of the form `Bearer TOKEN` (RFC 6750, 2.1).
fn bearer(value: &[u8]) -> Option<&[u8]> {
    let (scheme, token) = value.split_at_checked("Bearer ".len())?;
    scheme
        .eq_ignore_ascii_case(b"Bearer ")
        .then(|| token.trim_ascii())
}

#[cfg(test)]
mod tests {
    use super::ApiAccess::{Read, Write};
    use super::*;
    use ApiAuthError::{Missing, NoToken, RateLimited, Wrong};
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
        let mut authenticate = |peer, presented, access| {
            credentials
                .authenticate(Instant::ZERO, peer, presented, access)
                .map(|it| it.subject)
        };
        assert_eq!(authenticate(HOST, None, Read), Ok(Subject::Anonymous));
        assert_eq!(authenticate(HOST, None, Write), Err(Missing));
        for peer in [HOST, OTHER] {
            for access in [Read, Write] {
                assert_eq!(authenticate(peer, Some(GOOD), access), Ok(Subject::Api));
                assert_eq!(authenticate(peer, Some(BAD), access), Err(Wrong));
            }
        }
        assert_eq!(
            authenticate(HOST, Some(b"bearer  correct-horse "), Write),
            Ok(Subject::Api)
        );
        assert_eq!(authenticate(HOST, Some(b"Basic abc"), Write), Err(Wrong));
    }

    #[test]
    fn without_a_token_nobody_changes_anything() {
        let mut credentials = credentials("");
        let mut authenticate = |peer, presented, access| {
            credentials
                .authenticate(Instant::ZERO, peer, presented, access)
                .map(|it| it.subject)
        };
        assert_eq!(authenticate(HOST, None, Read), Ok(Subject::Anonymous));
        assert_eq!(authenticate(HOST, Some(GOOD), Read), Ok(Subject::Anonymous));
        assert_eq!(authenticate(HOST, Some(GOOD), Write), Err(NoToken));
    }

    #[test]
    fn the_right_token_works_after_any_number_of_wrong_ones() {
        let mut credentials = credentials("correct-horse");
        let mut now = Instant::ZERO;
        for count in 0..20 {
            let result = credentials.authenticate(now, OTHER, Some(BAD), Write);
            let expected = if count < 5 { Wrong } else { RateLimited };
            assert_eq!(result, Err(expected));
            now = credentials
                .throttled_until(now, OTHER, Some(GOOD))
                .unwrap_or(now);
        }
        assert_eq!(now, Instant::ZERO + Duration::from_millis(1600));
        let result = credentials.authenticate(now, OTHER, Some(GOOD), Write);
        assert_eq!(result, Ok(Caller::new(Subject::Api)));
        // Requests without a token are not throttled.
        assert_eq!(
            credentials.throttled_until(Instant::ZERO, OTHER, None),
            None
        );
    }
}
