//! Fetch errors, worded like those of `curl`.

use core::fmt;
use rayos_dns::DnsError;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FetchError {
    /// The host's name was not resolved.
    Name(DnsError),
    /// Connecting failed for the given reason.
    NotConnected(&'static str),
    ConnectionsFull,
    /// The connection ended prematurely.
    Broken(&'static str),
    /// The server sent nothing for too long.
    TimedOut,
    NotHttp,
    TooManyRedirects,
    BadRedirect(&'static str),
    /// The server returned this non-2xx status, so there is nothing to save.
    BadStatus(u16),
    /// The file cannot be written; see `Fetch::file_error`.
    NotSaved,
}

impl fmt::Display for FetchError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name(failure) => write!(f, "could not resolve host: {failure}"),
            Self::NotConnected(reason) => write!(f, "could not connect: {reason}"),
            Self::ConnectionsFull => f.write_str("all connections are in use; try again"),
            Self::Broken(reason) => f.write_str(reason),
            Self::TimedOut => f.write_str("operation timed out: the server sent nothing for 15 s"),
            Self::NotHttp => f.write_str("the server's answer is not valid HTTP/1.x"),
            Self::TooManyRedirects => f.write_str("too many redirects: 5 were followed"),
            Self::BadRedirect(reason) => write!(f, "bad redirect: {reason}"),
            Self::BadStatus(status) => {
                write!(f, "the server answered {status}; nothing was saved")
            }
            Self::NotSaved => f.write_str("the file could not be written"),
        }
    }
}
