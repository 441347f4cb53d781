//! The HTTP client: fetches a URL, or posts to it, and measures each step.

mod fetch;
mod pool;
mod request;
pub mod response;
#[cfg(test)]
mod tests;
mod url;

pub use fetch::Fetch;
pub use fetch::FetchError;
pub use pool::ConnectionPool;
pub use request::PostBody;
pub use response::FetchSummary;
pub use url::{Authority, Host, Url};

use rayos_base::file_sink::FileSink;
use rayos_base::time::Instant;
use rayos_dns::{LookupId, Resolver};
use rayos_socket::stream::Streams;

/// Resources that a fetch borrows for one step.
pub struct FetchContext<'a> {
    pub now: Instant,
    pub streams: &'a mut dyn Streams,
    pub pool: &'a mut ConnectionPool,
    pub resolver: &'a mut Resolver,
    /// Saves response bodies as files.
    pub files: &'a mut dyn FileSink,
    /// Called for each lookup that is no longer needed.
    pub released: &'a mut dyn FnMut(LookupId),
}
