//! Connections that programs open: in their pod or network, or by `--connect`.

use super::Containers;
use super::container::{Body, Container, State};
use super::links::Link;
use super::pipe::Pipe;
use crate::clients::Outbound;
use crate::net::network::Network;
use crate::subsystem::Around;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use core::fmt;
use core::net::IpAddr;
use rayos_base::evidence::{Deed, Suspect, fingerprint};
use rayos_base::log::Level;
use rayos_base::oneshot::{Answer, question};
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};
use rayos_socket::packet::Endpoint;
use rayos_socket::stream::{ConnectError, StreamId};
use rayos_wasi::{Connections, Dial, Errno, Lookup};

/// After a denial the next attempt waits so long, or a program could flood the log and the audit trail.
const PENALTY: Duration = Duration::from_secs(1);

/// A value of `--connect`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Destination {
    host: String,
    port: u16,
}

impl Destination {
    pub fn parse(word: &str) -> Option<Self> {
        let (host, port) = word.rsplit_once(':')?;
        let destination = Self {
            host: host.to_ascii_lowercase(),
            port: port.parse().ok().filter(|port| *port != 0)?,
        };
        (destination.address().is_some() || rayos_dns::Name::parse(host).is_some())
            .then_some(destination)
    }

    fn address(&self) -> Option<IpAddr> {
        self.host.trim_matches(['[', ']']).parse().ok()
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

#[derive(Default)]
pub struct Outgoing {
    lookup: Option<(String, Answer<Result<IpAddr, rayos_dns::Failure>>)>,
    /// The address that the program was last given for each allowed name.
    pub(super) resolved: BTreeMap<String, IpAddr>,
    held_until: Option<Instant>,
}

impl Outgoing {
    pub fn next_deadline(&self) -> Option<Instant> {
        let has_come = self.lookup.as_ref().is_some_and(|it| it.1.has_come());
        has_come.then_some(Instant::ZERO).or(self.held_until)
    }
}

impl Container {
    fn connections(&mut self) -> Option<&mut Connections> {
        match (&mut self.body, self.state) {
            (Body::Here(instance), State::Running) => Some(&mut instance.world_mut().connections),
            _ => None,
        }
    }

    /// The next connection that the program wants.
    fn take_dialed(&mut self, now: Instant) -> Option<(usize, Endpoint)> {
        self.outgoing.held_until.take_if(|until| *until <= now);
        match self.outgoing.held_until {
            Some(_) => None,
            None => self.connections()?.dialed.pop_front(),
        }
    }

    /// Looks up the name that the program waits for. Only allowed names are sent out, because a query carries data, too.
    fn look_up(&mut self, around: &mut Around) -> Option<()> {
        let Lookup::Wanted(host) = &self.connections()?.lookup else {
            return None;
        };
        let (host, now) = (host.clone(), around.now());
        let (_, answer) = self.outgoing.lookup.get_or_insert_with(|| {
            let (reply, answer) = question();
            let neighbour = self
                .seat
                .as_ref()
                .and_then(|it| around.get::<Network>().find_neighbour(it, &host));
            let is_allowed = self.settings.destinations.iter().any(|it| it.host == host);
            // A host in the network must not take over a name that an operator has allowed.
            if let Some(address) = neighbour.filter(|_| !is_allowed) {
                reply.send(Ok(address));
            } else if is_allowed && let Some(name) = rayos_dns::Name::parse(&host) {
                // A refusal drops the reply, which ends the lookup.
                let _ = around
                    .get_mut::<Outbound>()
                    .find(now, Box::new(name), reply);
            }
            (host, answer)
        });
        let address = answer.take()?.ok().and_then(Result::ok);
        let (host, _) = self.outgoing.lookup.take()?;
        let is_listed = self.settings.destinations.iter().any(|it| it.host == host);
        self.outgoing
            .resolved
            .extend(address.filter(|_| is_listed).map(|it| (host.clone(), it)));
        self.connections()?.lookup = Lookup::Done(host, address);
        self.due = Some(now);
        Some(())
    }
}

impl Containers {
    /// Opens the connections that programs have asked for, or refuses them.
    pub(super) fn dial(&mut self, around: &mut Around) {
        let now = around.now();
        for index in 0..self.all.len() {
            self.all[index].watch_uploads(now, &mut around.evidence);
            self.all[index].look_up(around);
            while let Some((place, to)) = self.all[index].take_dialed(now) {
                let port = to.port;
                let dial = match to.address.is_loopback() {
                    true => self.open_pipe(index, port).map(|pipe| {
                        self.all[index].links.add_pipe(place, pipe);
                        Dial::Done
                    }),
                    false => self.open_stream(index, to, around).map(|stream| {
                        self.all[index].links.add_stream(Link {
                            place,
                            stream,
                            port,
                        });
                        Dial::Connecting
                    }),
                };
                let container = &mut self.all[index];
                container.due = Some(now);
                if let Some(Ok(connection)) = container.connections().map(|it| it.get(place)) {
                    connection.dial = dial.unwrap_or(Dial::Refused);
                    (connection.error, connection.is_broken) = (dial.err(), dial.is_err());
                }
            }
        }
    }

    /// The loopback address is the pod's, never the node's.
    fn open_pipe(&mut self, from: usize, port: u16) -> Result<Pipe, Errno> {
        let own = &self.all[from].settings;
        let found = self.all.iter().enumerate().find_map(|(index, other)| {
            let listener = other.settings.listeners().position(|it| it == port)?;
            let is_up = matches!(other.state, State::Running | State::Paused);
            (is_up && own.shares_with(&other.settings)).then_some((index, listener))
        });
        let pipe = found.and_then(|(index, listener)| self.all[index].links.connect(listener));
        pipe.ok_or(Errno::ConnectionRefused)
    }

    fn open_stream(
        &mut self,
        from: usize,
        to: Endpoint,
        around: &mut Around,
    ) -> Result<StreamId, Errno> {
        let now = around.now();
        let Container {
            settings,
            outgoing,
            seat,
            ..
        } = &self.all[from];
        let is_listed = settings.destinations.iter().any(|it| {
            let address = it.address().or(outgoing.resolved.get(&it.host).copied());
            (address, it.port) == (Some(to.address), to.port)
        });
        let inside = seat
            .as_ref()
            .filter(|it| around.get::<Network>().is_neighbour(it, to))
            .map(|it| it.address.into());
        let allowed = match is_listed || inside.is_some() {
            true => self.all[from].check_destination(around, to),
            false => Err(format!("connection denied; allow it with --connect {to}")),
        };
        if let Err(why) = allowed {
            self.counters.connections_denied += 1;
            let deed = Deed::DeniedConnection(fingerprint(&[format!("{to}").as_bytes()]));
            let suspect = Suspect::Container(settings.name.clone());
            around.evidence.push(now, suspect, deed);
            around.note(
                Level::Warn,
                "containers",
                format_args!("{}: {why}", settings.owner()),
            );
            self.all[from].outgoing.held_until = Some(now + PENALTY);
            return Err(Errno::Access);
        }
        let mut opened = Err(ConnectError::Full);
        let source = inside.or_else(|| self.all[from].floating_source(to.address, around));
        around.with(|network: &mut Network, around| {
            if let Some(source) = source {
                let stream = network.tcp_mut().connect(now, Tenant::KERNEL, source, to);
                return opened = stream.map_err(|_| ConnectError::Full);
            }
            let outside = (&mut around.machine as _, &mut *around.handlers);
            network.with_sockets(now, outside, &self.ports, |streams, _| {
                opened = streams.connect(to)
            });
        });
        opened.map_err(|error| match error {
            ConnectError::Full => Errno::TooManyOpen,
            ConnectError::Unreachable => Errno::NetworkUnreachable,
        })
    }
}
