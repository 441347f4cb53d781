//! The Docker Engine API: a task for each connection that a server hands over.
//!
//! Docker's clients expect one daemon on one host, with one all-powerful user. Here they get a cluster with many users:
//! a request may arrive at any node, and concern a container on any other. Clients come through SSH, or through TLS
//! with a certificate. The server authenticates the client and hands its bytes over in a *pipe*, a pair of buffers. A
//! `Connection` reads the requests, and passes each to its handler as an `Exchange`. The command `schedule apply` is a
//! client inside the node, which calls the handlers without HTTP.
//!
//! - Each endpoint is authorised and audited as the shell command that does the same.
//! - A caller's *scope* is the set of projects that the caller may see. A *user with limits* has only some projects.
//! - A container that this API creates is *retained*: it is a service of its own with at most one replica, and keeps
//!   its ID and files while it is stopped. The replicas of ordinary services are listed as containers too.
//! - The *inventory* is this node's list of all containers in the cluster, each as a `ContainerView`.
//! - A container's `RequestedSettings` keep the parts of the create request that its specification does not have.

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
mod streams;
mod system;
mod tls;
mod volumes;

use crate::cluster::Cluster;
use crate::config::capacity::Capacity;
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
    commands: &[certificates::COMMANDS, compose::COMMANDS],
    listens_while_idle: true,
    ..SubsystemEntry::with_constructor(|_| Box::<Docker>::default())
};

/// The heap that must be free for one request: for its buffers, and for its parsed JSON.
const REQUEST_BYTES: usize = 1 << 20;
/// The timeout of a connection's task, which is in effect none. A stream may be silent for as long as its client stays.
const NO_TIMEOUT: Duration = Duration::from_nanos(u64::MAX / 2);
/// How long a handler that makes a change may go on after its client has left. This exceeds the longest stop timeout.
const FINISH_TIMEOUT: Duration = Duration::from_secs(900);

counters! {
    /// Docker API counters.
    struct DockerCounters: "docker" {
        /// Connections that were accepted.
        connections,
        /// Connections refused for lack of a free slot or memory.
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
    /// The users who have begun a request in this tick.
    requesters: Vec<Subject>,
}

/// The task that serves one connection. Dropping this cancels the task.
struct ConnectionTask {
    connection: Rc<Connection>,
    result: Receiver<Result<(), Failure>>,
    /// When the task is cancelled at the latest. `None` until the client has left.
    deadline: Option<Instant>,
}

impl Docker {
    /// Serves the API to a client that the caller has authenticated.
    ///
    /// The caller moves the bytes between the client and `pipe`, and limits the size of the input. It sets the pipe's
    /// `has_input_ended` and `is_disconnected`, and causes a tick after each change. It closes the connection once the
    /// pipe has a `verdict` and no more output.
    pub fn accept(
        &mut self,
        cx: &mut KernelContext,
        pipe: SharedPipe,
        caller: Caller,
    ) -> Result<(), Failure> {
        if let Err(failure) = self.check_room(cx, caller.subject) {
            self.counters.refused += 1;
            cx.on_request_failed(caller.subject, &failure);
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

    fn serve(&mut self, cx: &mut KernelContext) {
        let now = cx.now();
        let authenticator = Authenticator::new(cx);
        self.tasks.retain_mut(|task| task.step(now, &authenticator));
        self.accept_tls_clients(cx);
        self.port.relay(cx);
    }

    /// Returns whether a user may begin a request now; each user gets one per tick. A request may parse all services,
    /// so one on each of a user's connections at once would stall the control loop.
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
            return Err(share_is_busy("Docker connections"));
        }
        self.check_memory(cx)
    }

    /// Fails unless the heap has room for one more request, and for the input that every client may send at any time.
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
    /// Returns whether the connection still holds its slot.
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

    /// Serves the connections once more. A server may have seen its client leave after `step`, in the last tick before
    /// the node sleeps.
    fn send(&mut self, cx: &mut KernelContext) {
        self.serve(cx);
    }

    fn next_deadline(&self, cx: &KernelContext) -> Option<Instant> {
        let needs_tick = self.port.has_changed || !self.requesters.is_empty();
        needs_tick.then(|| cx.now())
    }

    /// Only TLS clients keep this subsystem busy. For SSH clients it only cleans up, which can wait until the control
    /// loop next runs.
    fn is_idle(&self, _: &KernelContext) -> bool {
        !self.port.has_clients()
    }

    fn visit_warnings(&self, visit: &mut dyn FnMut(&str, core::fmt::Arguments<'_>)) {
        if let Some(Err(reason)) = self.port.opened {
            visit(
                "net sockets",
                format_args!("cannot open port {} for Docker: {reason}", tls::PORT),
            );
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
