//! Passes input and output between a client and the node of its container.

use super::exchange::Exchange;
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::remote::{ContainerFrame, ContainerStream, unexpected_frame};
use rayos_docker::ApiError;
use rayos_docker::streams::{DetachKeys, OutputEncoder};

const INPUT_FRAME_BYTES: usize = 16 << 10;

pub(super) enum RelayEnd {
    Finished,
    /// The container was removed from its node before it started, for example to start on another node.
    Withdrawn,
}

pub(super) struct Relay {
    pub stream: ContainerStream,
    pub encoder: OutputEncoder,
    pub has_input: bool,
    /// The key sequence with which the client detaches. `None` unless the process has a terminal.
    pub detach_keys: Option<DetachKeys>,
    /// Whether the process has started. The client's input is not forwarded before that, because the input would be
    /// lost if the container were moved to another node before its start.
    pub has_started: bool,
}

impl Relay {
    pub(super) const fn new(stream: ContainerStream, encoder: OutputEncoder) -> Self {
        Self {
            stream,
            encoder,
            has_input: false,
            detach_keys: None,
            has_started: false,
        }
    }

    pub(super) async fn run(
        &mut self,
        cx: &mut TaskContext,
        exchange: &mut Exchange,
    ) -> Result<(), ApiError> {
        cx.poll_each_tick(|cx| self.poll(cx, exchange)).await?;
        Ok(())
    }

    pub(super) fn poll(
        &mut self,
        cx: &mut KernelContext,
        exchange: &mut Exchange,
    ) -> Option<Result<RelayEnd, Failure>> {
        self.send_input(cx, exchange);
        if exchange.is_closed()
            || self
                .detach_keys
                .as_ref()
                .is_some_and(DetachKeys::is_complete)
        {
            return Some(Ok(RelayEnd::Finished));
        }

        while exchange.is_writable() {
            match self.stream.try_receive().transpose()? {
                Ok(ContainerFrame::Output { is_stderr, bytes }) => {
                    exchange.write_now(&self.encoder.encode(is_stderr, 0, &bytes));
                    cx.wake_all();
                }
                Ok(ContainerFrame::Done) => {}
                Ok(ContainerFrame::Started) => self.has_started = true,
                Ok(ContainerFrame::End) => return Some(Ok(RelayEnd::Finished)),
                Ok(ContainerFrame::Withdrawn) => return Some(Ok(RelayEnd::Withdrawn)),
                Ok(_) => return Some(Err(unexpected_frame())),
                Err(failure) => {
                    exchange.write_now(&self.encoder.encode_error(&failure.text));
                    return Some(Err(failure));
                }
            }
        }
        None
    }

    fn send_input(&mut self, cx: &mut KernelContext, exchange: &mut Exchange) {
        while self.has_input && self.has_started && self.stream.has_room() {
            if exchange.has_input_ended() {
                self.has_input = false;
                self.stream.push(&ContainerFrame::End);
            }
            let mut input = exchange.take_input(INPUT_FRAME_BYTES);
            if input.is_empty() {
                return;
            }
            if let Some(keys) = &mut self.detach_keys {
                input = keys.filter(&input);
            }
            self.stream.push(&ContainerFrame::Data(input));
            // Wake the SSH or TLS server, so that it tells the client that there is room for more input.
            cx.wake_all();
        }
    }
}
