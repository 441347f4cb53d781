//! Reads the requests of one connection, and passes each to its handler.

use super::access::{self, OnDisconnect};
use super::exchange::Exchange;
use super::{Docker, Lookup};
use super::{archive, containers, images, lifecycle, networks, streams, system, volumes};
use crate::security::users::{Authenticator, Scope};
use crate::subsystem::{ConfigChange, Failure, KernelContext, SharedPipe, TaskContext};
use crate::workloads::schedule::inventory;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use core::cell::Cell;
use rayos_base::caller::Caller;
use rayos_base::task::LocalBoxFuture;
use rayos_base::time::Duration;
use rayos_base::verdict::Verdict;
use rayos_docker::{ApiError, Request, Route};

/// How long a connection may wait for its next request. The time is long, because docker-py fails a request if its
/// pooled connection has been closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3600);

pub(super) struct Connection {
    pub pipe: SharedPipe,
    pub caller: Caller,
    pub on_disconnect: Cell<OnDisconnect>,
}

impl Connection {
    pub(super) async fn serve(&self, cx: &mut TaskContext) {
        cx.set_caller(self.caller.subject);
        while let Some(parsed) = self.next_request(cx).await {
            self.wait_for_turn(cx).await;
            let scope = cx.with(|cx, _| {
                // Check first that the user still exists. `Scope::of` treats an unknown user like the console, which
                // may see all projects.
                let is_valid = Authenticator::new(cx).is_valid(&self.caller);
                is_valid.then(|| Scope::of(cx, self.caller.subject))
            });
            let Some(scope) = scope else { break };
            let head_error = parsed.as_ref().err().cloned();
            let mut exchange = Exchange::new(parsed.unwrap_or_default(), self.pipe.clone(), scope);
            let result = match head_error {
                Some(error) => Err(error),
                None => self.respond(cx, &mut exchange).await,
            };
            cx.with(|cx, _| self.count(cx, &result));
            if !exchange.finish(cx, result).await {
                break;
            }
        }
        self.pipe.borrow_mut().verdict = Some(Verdict::Succeeded);
    }

    /// Waits until the client has read the last response and sent the head of the next request. Returns `None` if the
    /// client has left, or has been idle for too long.
    async fn next_request(&self, cx: &mut TaskContext) -> Option<Result<Request, ApiError>> {
        let deadline = cx.with(|cx, _| cx.now()) + IDLE_TIMEOUT;
        let mut parsed_bytes = 0;
        let next = cx.poll_each_tick(|cx| {
            let mut pipe = self.pipe.borrow_mut();
            if pipe.is_disconnected || cx.now() >= deadline {
                return Some(None);
            }
            if !pipe.output.is_empty() {
                return None;
            }
            // Free the output buffer, which would otherwise stay as large as the largest response so far.
            pipe.output.shrink_to_fit();
            if pipe.input.len() > parsed_bytes {
                parsed_bytes = pipe.input.len();
                if let Some(result) = take_request(&mut pipe.input).transpose() {
                    return Some(Some(result));
                }
            }
            pipe.has_input_ended.then_some(None)
        });
        next.await
    }

    async fn wait_for_turn(&self, cx: &mut TaskContext) {
        let turn = cx.poll_each_tick(|cx| {
            let docker = cx.get_mut::<Docker>();
            docker
                .maybe_begin_request(self.caller.subject)
                .then_some(())
        });
        turn.await;
    }

    async fn respond(&self, cx: &mut TaskContext, exchange: &mut Exchange) -> Result<(), ApiError> {
        let route = exchange.request.route()?;
        let (command, on_disconnect) = access::command_for(&route);
        let permit = cx.with(|cx, _| {
            access::authorize(
                cx,
                self.caller.subject,
                command,
                &exchange.request.summary(),
            )
        })?;
        let change = cx.with(|cx, _| ConfigChange::by_subject(self.caller.subject, command, cx));
        exchange.caller.change = Some(change);
        self.on_disconnect.set(on_disconnect);
        let result = handle(cx, exchange, route).await;
        self.on_disconnect.set(OnDisconnect::Cancel);
        if let Err(error) = &result {
            cx.with(|cx, _| access::on_failed(cx, &permit, error));
        }
        result
    }

    fn count(&self, cx: &mut KernelContext, result: &Result<(), ApiError>) {
        let counters = &mut cx.get_mut::<Docker>().counters;
        counters.requests += 1;
        if let Err(error) = result {
            counters.errors += 1;
            cx.on_request_failed(self.caller.subject, &Failure::from(&error.message));
        }
    }
}

fn take_request(input: &mut VecDeque<u8>) -> Result<Option<Request>, ApiError> {
    let Some((length, request)) = Request::parse(input.make_contiguous())? else {
        return Ok(None);
    };
    input.drain(..length);
    Ok(Some(request))
}

async fn handle(
    cx: &mut TaskContext,
    exchange: &mut Exchange,
    route: Route,
) -> Result<(), ApiError> {
    if cx.with(|kernel, _| access::needs_quorum(kernel, exchange.caller.scope(), &route)) {
        inventory::catch_up_for_change(cx).await?;
    }
    dispatch(cx, exchange, route).await
}

fn dispatch<'a>(
    cx: &'a mut TaskContext,
    exchange: &'a mut Exchange,
    route: Route,
) -> LocalBoxFuture<'a, Result<(), ApiError>> {
    match route {
        Route::System(route) => Box::pin(system::handle(cx, exchange, route)),
        Route::Container(route) => Box::pin(containers::handle(cx, exchange, route)),
        Route::Lifecycle(route) => Box::pin(lifecycle::handle(cx, exchange, route)),
        Route::Stream(route) => Box::pin(streams::handle(cx, exchange, route)),
        Route::Archive(route) => Box::pin(archive::handle(cx, exchange, route)),
        Route::Image(route) => Box::pin(images::handle(cx, exchange, route)),
        Route::Volume(route) => Box::pin(volumes::handle(cx, exchange, route)),
        Route::Network(route) => Box::pin(networks::handle(cx, exchange, route)),
    }
}
