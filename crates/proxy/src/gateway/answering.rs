//! The second half of a request: an answer has begun, and the client gets it.

use super::MESH_PORT;
use super::body::Body;
use super::session::{Answer, Around, Link, SILENCE_MAX, Session, Stage, drop_server};
use crate::pipe::{Fate, Pipe};
use crate::sessions::Next;
use rayos_base::time::Duration;
use rayos_socket::stream::{StreamState, Streams};

impl Session {
    /// The head of an answer is there, and the client may get it.
    pub fn on_head(
        &mut self,
        link: Link,
        answer: Answer,
        around: &mut Around<'_>,
        streams: &mut dyn Streams,
    ) {
        let now = around.now;
        let Some(asked) = &self.asked else { return };
        let (took, may_repeat) = (now.since(asked.since), asked.may_repeat());
        match answer.status {
            101 => {
                self.stage = Stage::Joined(link, Pipe::default());
                return;
            }
            // More comes behind it.
            100..200 => return,
            _ => {}
        }
        let has_failed = matches!(answer.status, 502..=504);
        // If nobody else can answer, its own words say more than ours.
        let has_others = || {
            let tried = [&asked.tried[..], &[link.backend]].concat();
            let service = around
                .registry
                .services
                .iter()
                .find(|it| it.number == asked.service);
            service.is_some_and(|it| it.group.has_others(now, &tried))
        };
        if has_failed && may_repeat && has_others() {
            self.out.clear();
            drop_server(link, streams);
            return self.try_again(link.backend, "it answers with 502, 503 or 504", around);
        }
        if let Some(service) = self.service(around.registry) {
            if let Some(backend) = service.group.get(link.backend) {
                backend.counters.server_errors += u64::from(answer.status >= 500);
                service.counters.errors += u64::from(answer.status >= 500);
                backend.counters.requests += 1;
                backend.counters.latency.add(took);
                backend.rate.add(now);
            }
            match has_failed {
                true => service
                    .group
                    .on_failure(now, link.backend, "it answers with errors"),
                false => service.group.on_success(now, link.backend),
            }
        }
        self.moved = now;
        self.stage = Stage::Answering(link, answer);
    }

    /// Passes on both bodies.
    pub fn answer(&mut self, around: &mut Around<'_>, streams: &mut dyn Streams) -> Option<Next> {
        let (Stage::Answering(link, answer), Some(asked)) = (&mut self.stage, &mut self.asked)
        else {
            return Some(Next::Over);
        };
        let link = *link;
        let up = asked.pass((self.client, link.server), around.registry, streams);
        let down = answer
            .body
            .pass(link.server, self.client, streams, &mut |_| ());
        let (Ok(up), Ok(down)) = (up, down) else {
            return Some(self.give_up(around, streams));
        };
        if up + down > 0 {
            self.moved = around.now;
        }
        let is_over = matches!(
            streams.state(link.server),
            StreamState::Ended | StreamState::Gone
        ) && streams.readable(link.server).is_empty();
        let is_stream = matches!(answer.body, Body::Stream);
        let has_ended = is_over && is_stream && streams.failure(link.server).is_none();
        if answer.body.is_done() || has_ended {
            let stays = asked.keeps_alive && asked.body.is_done() && !is_stream;
            // The next request must not continue one that was answered early.
            let is_sent = asked.sent == asked.head.len() && asked.body.is_done();
            let keeps_server = answer.keeps_alive && is_sent && !is_over;
            let key = (asked.service, link.backend);
            if let Some(service) = around.registry.get(asked.service)
                && let Some(backend) = service.group.get(link.backend)
            {
                backend.counters.received_bytes += down as u64;
                backend.on_end();
            }
            match keeps_server {
                true => around.idle.keep(around.now, key, link.server, streams),
                false => drop_server(link, streams),
            }
            if stays {
                streams.park(self.client, MESH_PORT);
                return Some(Next::Over);
            }
            self.stage = Stage::Closing;
            return None;
        }
        // A long timeout also lets a gRPC stream stay silent for that long.
        let timeout = around
            .registry
            .get(asked.service)
            .map(|it| it.settings.timeout);
        let deadline = self.moved + timeout.map_or(SILENCE_MAX, |it| it.max(SILENCE_MAX));
        if is_over
            && let Some(service) = around.registry.get(asked.service)
            && let Some(backend) = service.group.get(link.backend)
        {
            backend.counters.broken += 1;
            service.counters.errors += 1;
            let why = "the connection ended in the middle of an answer";
            service.group.on_failure(around.now, link.backend, why);
        }
        if is_over || around.now >= deadline {
            // Half an answer must not look like a whole one.
            return Some(self.give_up(around, streams));
        }
        if let Some(service) = around.registry.get(asked.service)
            && let Some(backend) = service.group.get(link.backend)
        {
            backend.counters.sent_bytes += up as u64;
            backend.counters.received_bytes += down as u64;
        }
        Some(match up + down > 0 {
            true => Next::Again,
            false => Next::Wait(deadline),
        })
    }

    pub fn carry(&mut self, around: &mut Around<'_>, streams: &mut dyn Streams) -> Next {
        let Stage::Joined(link, pipe) = &mut self.stage else {
            return Next::Over;
        };
        let turn = pipe.step(around.now, (self.client, link.server), streams);
        match turn.fate {
            Fate::Flows => Next::Wait(around.now + Duration::from_secs(3600)),
            Fate::HasMore => Next::Again,
            Fate::Lingers(until) => Next::Wait(until),
            Fate::Ended | Fate::Broken => self.give_up(around, streams),
        }
    }
}
