//! Accepts the clients of a container's Docker socket for the Docker API.
//!
//! The node opens a stream, on which the init waits for one client. So the stream itself tells whose client that is.

use super::{Init, next_event};
use alloc::rc::Rc;
use alloc::string::String;
use rayos_base::time::{Duration, Instant};
use rayos_init_protocol::{Event, HostRequest};
use rayos_vmm::devices::vsock::VsockStream;

/// The most clients of a container that the API has not admitted.
///
/// A refused client counts until the init has taken its error, which only a hostile init delays. The API bounds the
/// clients that it admits.
const UNADMITTED_CLIENTS_MAX: usize = 16;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct SocketClient {
    pub project: String,
    pub stream: VsockStream,
    slot: Option<Rc<()>>,
}

impl SocketClient {
    pub(crate) fn admit(&mut self) {
        self.slot = None;
    }
}

#[derive(Default)]
pub(super) struct SocketAcceptor {
    /// The stream of the pending `AcceptDockerClient`.
    waiting: Option<VsockStream>,
    retry_at: Instant,
    /// Each client holds a clone until it is admitted.
    slots: Rc<()>,
}

impl SocketAcceptor {
    pub(super) fn poll(
        &mut self,
        now: Instant,
        init: &Init,
        container: u32,
        project: &str,
    ) -> Option<SocketClient> {
        let mut client = None;
        match self.waiting.as_ref().map(next_event) {
            None | Some(Ok(None)) => {}
            Some(Ok(Some(Event::Started))) => {
                client = self.waiting.take().map(|stream| SocketClient {
                    project: project.into(),
                    stream,
                    slot: Some(self.slots.clone()),
                });
            }
            // The init is short of memory, or the sandbox has migrated.
            Some(_) => {
                self.waiting = None;
                self.retry_at = now + RETRY_INTERVAL;
            }
        }

        let has_room = Rc::strong_count(&self.slots) <= UNADMITTED_CLIENTS_MAX;
        if self.waiting.is_none() && has_room && now >= self.retry_at {
            self.waiting = Some(init.request(&HostRequest::AcceptDockerClient { container }));
        }
        client
    }
}
