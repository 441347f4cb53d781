//! Fetch errors, worded like those of `curl`.

use rayos_dns::DnsError;

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FetchError {
    /// The host's name was not resolved.
    #[error("could not resolve host: {0}")]
    Name(DnsError),
    /// Connecting failed for the given reason.
    #[error("could not connect: {0}")]
    NotConnected(&'static str),
    #[error("all connections are in use; try again")]
    ConnectionsFull,
    /// The connection ended prematurely.
    #[error("{0}")]
    Broken(&'static str),
    /// The server sent nothing for too long.
    #[error("operation timed out: the server sent nothing for 15 s")]
    TimedOut,
    #[error("the server's answer is not valid HTTP/1.x")]
    NotHttp,
    #[error("too many redirects: 5 were followed")]
    TooManyRedirects,
    #[error("bad redirect: {0}")]
    BadRedirect(&'static str),
    /// The server returned this non-2xx status, so there is nothing to save.
    #[error("the server answered {0}; nothing was saved")]
    BadStatus(u16),
    /// The file cannot be written; see `Fetch::file_error`.
    #[error("the file could not be written")]
    NotSaved,
}
