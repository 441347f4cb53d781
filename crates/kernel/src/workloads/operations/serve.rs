//! Dispatches a `ContainerRequest` to the code that answers it.

use super::{Lookup, archive, execs, processes};
use crate::subsystem::{Failure, TaskContext};
use crate::workloads::nodes::{power_off, removal};
use crate::workloads::remote::{ContainerFrame, ContainerRequest, ContainerStream, sizes};
use crate::workloads::vm::Guests;
use crate::workloads::volumes;

/// Answers one request, in a task of its own. If this returns an error, the error is sent to the client, and the stream
/// is closed.
pub(super) async fn serve(
    cx: &mut TaskContext,
    stream: &ContainerStream,
    request: ContainerRequest,
) -> Result<(), Failure> {
    match request {
        ContainerRequest::Archive { id, operation } => {
            archive::serve(cx, stream, &id, operation).await
        }
        ContainerRequest::DeleteVolume { key, storage_name } => {
            volumes::delete_when_unmounted(cx, &key, &storage_name).await?;
            stream.send(cx, &ContainerFrame::Done).await
        }
        ContainerRequest::Process(replica, request) => {
            processes::serve(cx, stream, &replica, request).await
        }
        ContainerRequest::Exec(key, request) => execs::serve(cx, stream, key, request).await,
        ContainerRequest::RootSizes => {
            let sizes = cx.with(|cx, _| sizes::local_sizes(cx));
            stream.send(cx, &ContainerFrame::RootSizes(sizes)).await
        }
        ContainerRequest::Boot => {
            let boot = cx.with(|cx, _| power_off::expect_request(cx));
            stream.send(cx, &ContainerFrame::Boot(boot)).await
        }
        ContainerRequest::MigrationProgress => {
            let progress = cx.with(|cx, _| cx.get::<Guests>().migration_progress());
            stream
                .send(cx, &ContainerFrame::MigrationProgress(progress))
                .await
        }
        ContainerRequest::LocalState => {
            let state = cx.with(|cx, _| removal::local_state(cx));
            stream.send(cx, &ContainerFrame::LocalState(state)).await
        }
    }
}
