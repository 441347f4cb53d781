//! Accesses the files of a Linux volume through the sandbox's init.
//!
//! The init mounts the volume's ext4, and answers file requests.

use super::member::{MountedVolume, mount_in_sandbox};
use super::{NO_ANSWER, PROTOCOL_ERROR, check_event};
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::containers::volumes::DiskOptions;
use crate::workloads::name::Name;
use alloc::vec::Vec;
use rayos_base::subject::UserId;
use rayos_base::time::Duration;
use rayos_init_protocol::files::{PathRequest, PathResult, RESPONSE_BYTES_MAX};
use rayos_init_protocol::{Event, HostRequest, decode_within, encode};
use rayos_vmm::devices::vsock::VsockStream;
use serde::de::DeserializeOwned;

/// How long the init may take to answer. It is long because a sync may have much to write.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(300);

pub(crate) struct VolumeFiles {
    stream: VsockStream,
    mounted: MountedVolume,
}

impl VolumeFiles {
    /// Mounts the volume in a sandbox, and opens a stream for file requests. A distributed (replicated) volume is
    /// attached to one node at a time, and this call may take it away from another node. So the caller must make sure
    /// that no other node is using the volume.
    pub(crate) async fn open(
        cx: &mut TaskContext,
        volume: &Name,
        is_distributed: bool,
        must_be_attached: bool,
        user: Option<UserId>,
    ) -> Result<Self, Failure> {
        let options = DiskOptions {
            is_distributed,
            bytes: None,
            user,
            must_be_attached,
        };
        let mounted = mount_in_sandbox(cx, volume, options).await?;
        let stream = mounted.request(&HostRequest::ServeFiles { slot: mounted.slot });
        let files = Self { stream, mounted };
        match check_event(Some(files.receive(cx).await?))? {
            Some(Event::Started) => Ok(files),
            _ => Err(PROTOCOL_ERROR.into()),
        }
    }

    /// Whether no more requests can be served. The owner must then drop this value, so that the volume can be
    /// unmounted.
    pub(crate) fn is_closed(&self) -> bool {
        self.mounted.is_revoked() || self.stream.is_peer_finished()
    }

    /// Sends a request and waits for the response. After a failure, no further request must be sent.
    pub(crate) async fn request(
        &self,
        cx: &mut TaskContext,
        request: &PathRequest,
    ) -> Result<PathResult, Failure> {
        self.stream.write_all(&encode(request));
        self.receive(cx).await
    }

    async fn receive<T: DeserializeOwned>(&self, cx: &mut TaskContext) -> Result<T, Failure> {
        // Make the kernel's control loop run, because it delivers the queued request to the sandbox.
        cx.with(|cx, _| cx.wake_all());
        let deadline = cx.with(|cx, _| cx.now() + RESPONSE_TIMEOUT);
        // Collect the bytes outside the stream, because a response may not fit into the stream's receive buffer.
        let mut received = Vec::new();
        let poll = |cx: &mut KernelContext| {
            self.stream.read(|bytes| {
                received.extend_from_slice(bytes);
                bytes.len()
            });
            match decode_within::<T>(&received, RESPONSE_BYTES_MAX) {
                Ok(Some((message, _))) => Some(Ok(message)),
                Ok(None) if self.is_closed() || cx.now() >= deadline => Some(Err(NO_ANSWER)),
                Ok(None) => None,
                Err(_) => Some(Err(PROTOCOL_ERROR)),
            }
        };
        Ok(cx.poll_each_tick(poll).await?)
    }
}
