//! The Docker Engine API: a task for each connection that a server hands over.
//!
//! Docker's clients expect one daemon on one host, with one all-powerful user. Here they get a cluster with many users:
//! a request may arrive at any node, and concern a container on any other. Clients come through SSH, through TLS with a
//! certificate, or through the socket of a container. The server authenticates the client and hands its bytes over in a
//! *pipe*, a pair of buffers. A `Connection` reads the requests, and passes each to its handler as an `Exchange`. The
//! command `schedule apply` is a client inside the node, which calls the handlers without HTTP.
//!
//! - Each endpoint is authorised and audited as the shell command that does the same.
//! - A caller's *scope* is the set of projects that the caller may see. A *user with limits* has only some projects.
//! - A container that this API creates is *retained*: it keeps its ID and files while it is stopped. The cluster stores
//!   it as a service with at most one replica. The API also lists the replicas of ordinary services as containers.
//! - The *inventory* is this node's list of all containers in the cluster, each as a `ContainerView`.
//! - A container's `RequestedSettings` hold the parts of its create request for which `ServiceSpec` has no field.

mod access;
mod archive;
mod caller;
mod certificates;
mod compose;
mod connection;
mod containers;
mod exchange;
mod images;
mod inspect;
mod lifecycle;
mod mounts;
mod networking;
mod networks;
mod relay;
mod socket;
mod streams;
mod system;
mod tls;
mod volumes;

use crate::cluster::Cluster;
use crate::cmdline::capacity::Capacity;
use crate::net::network::Network;
use crate::security::Security;
use crate::security::users::Authenticator;
use crate::storage::Storage;
use crate::subsystem::{Failure, KernelContext, SharedPipe, Subsystem, SubsystemEntry, uses};
use crate::workloads::containers::Containers;
use crate::workloads::schedule::Scheduler;
use access::OnDisconnect;
use alloc::boxed::Box;
use alloc::rc::Rc;
use alloc::vec::Vec;
use connection::Connection;
use core::cell::Cell;
use rayos_base::caller::Caller;
use rayos_base::measurement::MeasurementVisitor;
use rayos_base::metric::Usage;
use rayos_base::oneshot::Receiver;
use rayos_base::share::share_is_busy;
use rayos_base::subject::Subject;
use rayos_base::time::{Duration, Instant};
use rayos_base::verdict::Verdict;
use tls::DockerPort;

uses!(Docker: Security, Storage, Network, Cluster, Containers, Scheduler);

pub(crate) const ENTRY: SubsystemEntry = SubsystemEntry {
    commands: &[certificates::COMMANDS, compose::COMMANDS, socket::COMMANDS],
    listens_while_idle: true,
    ..SubsystemEntry::with_constructor(|_| Box::<Docker>::default())
};

/// What a share counts, in its errors.
const CONNECTIONS: &str = "Docker connections";
/// The heap that must be free for one request: for its buffers, and for its parsed JSON.
const REQUEST_BYTES: usize = 1 << 20;
/// The timeout of a connection's task. It is practically infinite, because a stream such as `docker logs --follow` may
/// stay open and silent for any length of time.
const NO_TIMEOUT: Duration = Duration::from_nanos(u64::MAX / 2);
/// How long a handler that makes a change may keep running after its client has disconnected. This is longer than the
/// longest stop timeout of a container, so that a `docker stop` can finish.
const FINISH_TIMEOUT: Duration = Duration::from_secs(900);

counters! {
    /// Docker API counters.
    struct DockerCounters: "docker" {
        /// Connections that were accepted.
        connections,
        /// Connections that were refused because too many were open, or because memory was short.
        refused,
        /// Requests that were answered.
        requests,
        /// Requests that were answered with an error.
        errors,
    }
}

#[derive(Default)]
pub struct Docker {
    tasks: Vec<ConnectionTask>,
    counters: DockerCounters,
    port: DockerPort,
    sockets: Vec<socket::SocketRelay>,
    socket_warning: Option<socket::SocketWarning>,
    /// The users who have begun a request in this tick (one pass of the control loop). Each user may begin only one.
    requesters: Vec<Subject>,
}

/// The task that serves one connection. Dropping this cancels the task.
struct ConnectionTask {
    connection: Rc<Connection>,
    result: Receiver<Result<(), Failure>>,
    /// The time at which the task is cancelled if it has not finished. `None` while the client is connected.
    deadline: Option<Instant>,
}

impl Docker {
    /// Starts serving the API on a new connection. The SSH or TLS server calls this after it has authenticated the
    /// client as `caller`.
    ///
    /// The server moves the bytes between the client and `pipe`, and limits the size of the input. The server also sets
    /// the pipe's `has_input_ended` and `is_disconnected`, and makes the control loop run after each change to the
    /// pipe. The server closes the connection once the pipe has a `verdict` (an exit status) and no more output.
    pub fn accept(
        &mut self,
        cx: &mut KernelContext,
        pipe: SharedPipe,
        caller: Caller,
    ) -> Result<(), Failure> {
        if let Err(failure) = self.check_room(cx, caller.subject) {
            self.on_connection_refused(cx, caller.subject, &failure);
            return Err(failure);
        }
        self.counters.connections += 1;
        let connection = Rc::new(Connection {
            pipe,
            caller,
            on_disconnect: Cell::new(OnDisconnect::Cancel),
        });
        let served = connection.clone();
        let result = cx.start_task(NO_TIMEOUT, async move |mut cx| {
            served.serve(&mut cx).await;
            Ok(())
        });
        self.tasks.push(ConnectionTask {
            connection,
            result,
            deadline: None,
        });
        Ok(())
    }

    fn on_connection_refused(
        &mut self,
        cx: &mut KernelContext,
        subject: Subject,
        failure: &Failure,
    ) {
        self.counters.refused += 1;
        cx.on_request_failed(subject, failure);
    }

    fn serve(&mut self, cx: &mut KernelContext) {
        let now = cx.now();
        let authenticator = Authenticator::new(cx);
        self.tasks.retain_mut(|task| task.step(now, &authenticator));
        self.accept_tls_clients(cx);
        self.port.relay(cx);
        self.port.has_changed |= self.maybe_relay_sockets(cx);
    }

    /// Returns whether a user may begin a request now, and if so records that the user has. Each user may begin one
    /// request per tick of the control loop. A request may parse the settings of all services, so a user with many
    /// connections could otherwise stall the loop.
    fn maybe_begin_request(&mut self, subject: Subject) -> bool {
        let is_first = !self.requesters.contains(&subject);
        if is_first {
            self.requesters.push(subject);
        }
        is_first
    }

    fn check_room(&self, cx: &KernelContext, subject: Subject) -> Result<(), Failure> {
        let capacity = cx.capacity(Capacity::DockerConnections);
        if self.tasks.len() >= capacity {
            return Err("too many Docker connections; try again later".into());
        }
        let holders = self.tasks.iter().map(|it| it.connection.caller.subject);
        if !cx
            .get::<Security>()
            .users
            .may_take(subject, capacity, holders)
        {
            return Err(share_is_busy(CONNECTIONS));
        }
        self.check_memory(cx)
    }

    /// Fails unless the heap has room for one more request. A full SSH window for each open connection must fit as
    /// well, because any client may send that much at any time.
    fn check_memory(&self, cx: &KernelContext) -> Result<(), Failure> {
        let promised_bytes = self.tasks.len() * rayos_ssh::WINDOW_BYTES;
        if cx.spare_heap_bytes() < REQUEST_BYTES + promised_bytes {
            return Err(Failure::unavailable(format_args!(
                "the node is short of memory; try again later"
            )));
        }
        Ok(())
    }
}

impl ConnectionTask {
    /// Closes the connection if the client's credential is no longer valid. Returns whether to keep the task.
    fn step(&mut self, now: Instant, authenticator: &Authenticator) -> bool {
        let mut pipe = self.connection.pipe.borrow_mut();
        if !authenticator.is_valid(&self.connection.caller) {
            pipe.is_disconnected = true;
            pipe.verdict = Some(Verdict::Forbidden);
            pipe.output.clear();
        }
        if !pipe.is_disconnected {
            return !self.result.is_ready() || !pipe.output.is_empty();
        }
        let deadline = *self.deadline.get_or_insert(now + FINISH_TIMEOUT);
        self.connection.on_disconnect.get() == OnDisconnect::Finish && now < deadline
    }
}

impl Subsystem for Docker {
    fn step(&mut self, cx: &mut KernelContext) {
        self.port.has_changed = false;
        self.requesters.clear();
        self.serve(cx);
    }

    /// Serves the connections a second time in this tick. The SSH or TLS server may notice a disconnect after `step`
    /// has run. If the node then went to sleep, the connection's task would not be cleaned up.
    fn send(&mut self, cx: &mut KernelContext) {
        self.serve(cx);
    }

    fn next_deadline(&self, cx: &KernelContext) -> Option<Instant> {
        let needs_tick = self.port.has_changed || !self.requesters.is_empty();
        let warning_ends = self.socket_warning.as_ref().map(|it| it.until);
        needs_tick.then(|| cx.now()).or(warning_ends)
    }

    /// The subsystem is busy only while it has TLS clients or containers as clients, because it moves their bytes
    /// itself. The SSH server moves the bytes of SSH clients, and the cleanup of their tasks can wait until the control
    /// loop next runs.
    fn is_idle(&self, _: &KernelContext) -> bool {
        !self.port.has_clients() && self.sockets.is_empty()
    }

    fn complete_change(
        &self,
        cx: &KernelContext,
        draft: &mut rayos_config::Configuration,
    ) -> Result<(), Failure> {
        socket::update_own_users(cx.config.current(), draft)
    }

    fn visit_warnings(&self, visit: &mut dyn FnMut(&str, core::fmt::Arguments<'_>)) {
        if let Some(Err(reason)) = self.port.opened {
            visit(
                "net sockets",
                format_args!("cannot open port {} for Docker: {reason}", tls::PORT),
            );
        }
        if let Some(warning) = &self.socket_warning {
            visit("user socket list", format_args!("{}", warning.text));
        }
    }

    fn visit_usages(&self, cx: &KernelContext, visit: &mut dyn FnMut(&Usage)) {
        let usage = Usage::of(
            "DOCKER_CONNECTIONS_MAX",
            cx.capacity(Capacity::DockerConnections),
        );
        visit(
            &usage
                .used(self.tasks.len() as u64)
                .refused(self.counters.refused),
        );
    }

    fn visit_measurements(&self, _: &KernelContext, visit: &mut MeasurementVisitor<'_>) {
        self.counters.visit(&[], visit);
    }
}
