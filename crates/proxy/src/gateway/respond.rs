//! Forwards an instance's response to the client.

use super::MESH_PORT;
use super::session::{
    GatewayContext, GatewayStage, STALL_TIMEOUT, Session, Upstream, UpstreamResponse, drop_server,
};
use crate::pipe::{Pipe, PipeState};
use crate::sessions::SessionPoll;
use rayos_base::time::Duration;
use rayos_http::BodyFraming;
use rayos_socket::stream::{StreamState, Streams};

impl Session {
    /// Handles a complete response head: forwards it, or retries the request.
    pub(crate) fn on_head(
        &mut self,
        upstream: Upstream,
        response: UpstreamResponse,
        cx: &mut GatewayContext<'_>,
        streams: &mut dyn Streams,
    ) {
        let now = cx.now;
        let Some(pending) = &self.pending else { return };
        let (latency, may_retry) = (now.since(pending.since), pending.may_retry());
        match response.status {
            101 => {
                self.stage = GatewayStage::Upgraded(upstream, Pipe::default());
                return;
            }
            // An interim response; the final one follows.
            100..200 => return,
            _ => {}
        }
        let has_failed = matches!(response.status, 502..=504);
        // If there is no other instance to try, forward this instance's error: it is more informative than ours.
        let has_others = || {
            let tried = [&pending.tried[..], &[upstream.backend]].concat();
            let service = cx
                .registry
                .services
                .iter()
                .find(|it| it.id == pending.service);
            service.is_some_and(|it| it.group.has_others(now, &tried))
        };
        if has_failed && may_retry && has_others() {
            self.out.clear();
            drop_server(upstream, streams);
            return self.retry(upstream.backend, "it answers with 502, 503 or 504", cx);
        }
        if let Some(service) = self.service(cx.registry) {
            if let Some(backend) = service.group.get(upstream.backend) {
                backend.counters.server_errors += u64::from(response.status >= 500);
                service.counters.errors += u64::from(response.status >= 500);
                backend.counters.requests += 1;
                backend.counters.latency.add(latency);
                backend.rate.add(now);
            }
            match has_failed {
                true => service
                    .group
                    .on_failure(now, upstream.backend, "it answers with errors"),
                false => service.group.on_success(now, upstream.backend),
            }
        }
        self.active_at = now;
        self.stage = GatewayStage::Responding(upstream, response);
    }

    /// Forwards the request and response bodies.
    pub(crate) fn forward_response(
        &mut self,
        cx: &mut GatewayContext<'_>,
        streams: &mut dyn Streams,
    ) -> Option<SessionPoll> {
        let (GatewayStage::Responding(upstream, response), Some(pending)) =
            (&mut self.stage, &mut self.pending)
        else {
            return Some(SessionPoll::Done);
        };
        let upstream = *upstream;
        let up = pending.forward(self.client, upstream, cx.registry, streams);
        let down = response
            .body
            .forward(upstream.server, self.client, streams, &mut |_| ());
        let (Ok(up), Ok(down)) = (up, down) else {
            return Some(self.abort(cx, streams));
        };
        if up + down > 0 {
            self.active_at = cx.now;
        }
        let is_over = matches!(
            streams.state(upstream.server),
            StreamState::Ended | StreamState::Closed
        ) && streams.readable(upstream.server).is_empty();
        let is_stream = matches!(response.body, BodyFraming::Stream);
        let has_ended = is_over && is_stream && streams.failure(upstream.server).is_none();
        if response.body.is_done() || has_ended {
            let keeps_client = pending.keeps_alive && pending.body.is_done() && !is_stream;
            // After an early response, the next request would be read as the rest of this one.
            let is_sent = pending.sent == pending.head.len() && pending.body.is_done();
            let keeps_server = response.keeps_alive && is_sent && !is_over;
            let key = (pending.service, upstream.backend);
            if let Some(service) = cx.registry.get(pending.service)
                && let Some(backend) = service.group.get(upstream.backend)
            {
                backend.counters.received_bytes += down as u64;
                backend.on_connection_closed();
            }
            match keeps_server {
                true => cx.idle.put(cx.now, key, upstream.server, streams),
                false => drop_server(upstream, streams),
            }
            if keeps_client {
                streams.park(self.client, MESH_PORT);
                return Some(SessionPoll::Done);
            }
            self.stage = GatewayStage::Closing;
            return None;
        }
        // A long timeout also lets a gRPC stream stay silent for that long.
        let timeout = cx
            .registry
            .get(pending.service)
            .map(|it| it.settings.timeout);
        let deadline = self.active_at + timeout.map_or(STALL_TIMEOUT, |it| it.max(STALL_TIMEOUT));
        if is_over
            && let Some(service) = cx.registry.get(pending.service)
            && let Some(backend) = service.group.get(upstream.backend)
        {
            backend.counters.broken += 1;
            service.counters.errors += 1;
            let why = "the connection ended in the middle of an answer";
            service.group.on_failure(cx.now, upstream.backend, why);
        }
        if is_over || cx.now >= deadline {
            // A truncated response must not look complete.
            return Some(self.abort(cx, streams));
        }
        if let Some(service) = cx.registry.get(pending.service)
            && let Some(backend) = service.group.get(upstream.backend)
        {
            backend.counters.received_bytes += down as u64;
        }
        Some(match up + down > 0 {
            true => SessionPoll::Again,
            false => SessionPoll::Wait(deadline),
        })
    }

    pub(crate) fn relay(
        &mut self,
        cx: &mut GatewayContext<'_>,
        streams: &mut dyn Streams,
    ) -> SessionPoll {
        let GatewayStage::Upgraded(upstream, pipe) = &mut self.stage else {
            return SessionPoll::Done;
        };
        let progress = pipe.step(cx.now, self.client, upstream.server, streams);
        match progress.state {
            PipeState::Open => SessionPoll::Wait(cx.now + Duration::from_secs(3600)),
            PipeState::HasMore => SessionPoll::Again,
            PipeState::Lingering(until) => SessionPoll::Wait(until),
            PipeState::Ended | PipeState::Broken => self.abort(cx, streams),
        }
    }
}
