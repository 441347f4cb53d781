//! Sends messages and records events in the history.

use crate::client::DhcpClient;
use crate::history::{DhcpEvent, DhcpEventKind};
use crate::state::Exchange;
use crate::wire::DhcpMessage;
use crate::{DhcpOutput, DhcpOutputs, put};
use core::net::Ipv4Addr;
use rayos_base::time::Instant;

impl DhcpClient {
    /// Broadcasts a message from 0.0.0.0.
    pub(crate) fn broadcast(&mut self, message: DhcpMessage, out: &mut DhcpOutputs) {
        self.send(Ipv4Addr::UNSPECIFIED, Ipv4Addr::BROADCAST, message, out);
    }

    #[inline(never)]
    pub(crate) fn send(
        &mut self,
        source: Ipv4Addr,
        destination: Ipv4Addr,
        message: DhcpMessage,
        out: &mut DhcpOutputs,
    ) {
        self.messages.count(message.kind);
        put(
            out,
            DhcpOutput::SendDatagram {
                source,
                destination,
                repr: message,
            },
        );
    }

    pub(crate) fn record_exchange(
        &mut self,
        at: Instant,
        kind: DhcpEventKind,
        exchange: &Exchange,
        address: Option<Ipv4Addr>,
        server: Option<Ipv4Addr>,
    ) {
        let event = DhcpEvent {
            transaction: Some(exchange.transaction),
            ..event(at, kind, address, server)
        };
        self.history.push(event);
    }

    pub(crate) fn record_unanswered(&mut self, exchange: &Exchange, at: Instant) {
        self.record_exchange(at, DhcpEventKind::Unanswered, exchange, None, None);
    }

    /// Records an event that belongs to no exchange.
    pub(crate) fn record(
        &mut self,
        at: Instant,
        kind: DhcpEventKind,
        address: Option<Ipv4Addr>,
        server: Option<Ipv4Addr>,
    ) {
        self.history.push(event(at, kind, address, server));
    }
}

fn event(
    at: Instant,
    kind: DhcpEventKind,
    address: Option<Ipv4Addr>,
    server: Option<Ipv4Addr>,
) -> DhcpEvent {
    DhcpEvent {
        at,
        kind,
        transaction: None,
        address,
        server,
        times: 1,
    }
}
