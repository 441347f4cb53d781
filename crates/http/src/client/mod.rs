//! The HTTP client: fetches a URL, or posts to it, and measures each step.

mod fetch;
mod fetch_error;
mod request;
pub mod response;
#[cfg(test)]
mod tests;
mod url;

pub use fetch::Fetch;
pub use fetch_error::FetchError;
pub use request::PostBody;
pub use response::FetchSummary;
pub use url::{Host, Url};

use rayos_base::file_sink::FileSink;
use rayos_base::time::Instant;
use rayos_dns::{LookupId, Resolver};
use rayos_socket::stream::Streams;

/// What a fetch needs from around it.
pub struct FetchContext<'a> {
    pub now: Instant,
    pub streams: &'a mut dyn Streams,
    pub resolver: &'a mut Resolver,
    /// Where bodies become files.
    pub files: &'a mut dyn FileSink,
    /// Lookups that nobody waits for any more.
    pub released: &'a mut dyn FnMut(LookupId),
}
