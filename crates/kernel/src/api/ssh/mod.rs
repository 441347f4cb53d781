//! The SSH subsystem: authorised keys, the host key and the listener.
//!
//! Invariants: without an authorised key nothing listens and nothing is allocated; a host key on the disk is never
//! replaced.

mod commands;
mod server;
mod sftp;

use crate::api::docker::Docker;
use crate::cluster::Cluster;
use crate::cmdline::capacity::Capacity;
use crate::net::network::Network;
use crate::security::Security;
use crate::security::users::Authenticator;
use crate::storage::Storage;
use crate::subsystem::{
    KernelContext, Login, SavedSettings, SharedPipe, Subsystem, SubsystemEntry, uses,
};
use alloc::boxed::Box;
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_audit::{self as audit, Kind, Outcome, TrailEvent, Verb};
use rayos_base::caller::Caller;
use rayos_base::digest::{Digest, sha256};
use rayos_base::evidence::{self, Suspect, SuspectAction};
use rayos_base::fixed::Text;
use rayos_base::job::JobOptions;
use rayos_base::log::Level;
use rayos_base::measurement::MeasurementVisitor;
use rayos_base::metric::Usage;
use rayos_base::offenders::client_prefix;
use rayos_base::oneshot::Receiver;
use rayos_base::time::{Duration, Instant};
use rayos_docker::system::is_dial_stdio;
use rayos_shell::parse::redact_environment;
use rayos_ssh::{Fingerprint, HostKey, Program};
use rayos_tcp::ServicePorts;
use server::{SharedHostKey, SshNotice, SshServer};
use sftp::SftpTransfers;

uses!(Ssh: Security, Storage, Network, Cluster, Docker);

limits! {
    /// Concurrent SSH shells, commands and transfers. Connections to the Docker API do not count.
    SSH_SESSIONS_MAX = 16;
    /// Unauthenticated SSH connections; at the limit, a new connection evicts an existing one.
    SSH_UNAUTHENTICATED_MAX = 32;
    /// Concurrent SSH cryptography jobs. The limit leaves job slots free for other subsystems.
    SSH_JOBS_MAX = 2;
    /// Files open over SFTP at a time. The limit leaves file operation slots free for shell commands.
    SSH_OPEN_FILES_MAX = 3;
}
const _: () = assert!(
    SSH_OPEN_FILES_MAX + crate::subsystem::USER_COMMANDS_MAX
        <= rayos_fat::limits::FILE_COMMANDS_MAX
);

pub(crate) const ENTRY: SubsystemEntry = SubsystemEntry {
    commands: &[commands::COMMANDS],
    limits: &[LIMITS],
    service: Some(("ssh", PORT)),
    listens_while_idle: true,
    ..SubsystemEntry::with_constructor(|cx| Box::new(Ssh::new(cx)))
};

const PORT: u16 = 22;
/// Approximate CPU time of a key exchange.
const KEY_EXCHANGE_COST: Duration = Duration::from_millis(1);
/// The longest time to wait for the host key to be read from disk. The port stays closed meanwhile.
const DISK_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum memory that a session uses when its flow control window is full.
const SESSION_BYTES: usize = 768 * 1024;

counters! {
    /// SSH server counters.
    struct SshCounters: "ssh" {
        /// Connections that were accepted.
        connections,
        /// Clients that logged in.
        logins,
        /// Login attempts with an unauthorised key or an invalid signature.
        keys_refused,
        /// Connections closed because of a protocol violation or failed algorithm negotiation.
        protocol_errors,
        /// Connections and transfers that timed out waiting for the client.
        timed_out,
        /// Clients evicted to make room for a new connection or session.
        evicted,
        /// Sessions that were started.
        sessions,
        /// Connections and sessions refused for lack of a free slot or memory.
        refused,
        /// Key re-exchanges on established connections.
        rekeys,
    }
}

#[derive(Default)]
enum State {
    #[default]
    Off,
    /// The server is waiting for the host key to be read from disk, until the given deadline.
    Waiting(Instant),
    Failed(&'static str),
    Listening(Box<SshServer>),
}

#[derive(Default)]
pub(crate) struct Ssh {
    /// The keys of the setting `ssh-key=`. All others belong to users.
    boot_keys: Vec<Fingerprint>,
    /// The seed from which the host key is derived, or `None` if there is no host key yet.
    seed: Option<Digest>,
    /// The number of rotations of the cluster key when `seed` was last checked.
    checked_rotations: u64,
    /// Whether settings were restored from a disk, which means that the SSH settings will be persisted too.
    is_restored: bool,
    state: State,
    ports: ServicePorts,
    /// Running cryptographic jobs, each with its client's number.
    jobs: Vec<(u64, Receiver<rayos_ssh::CryptoResult>)>,
    transfers: SftpTransfers,
    /// Each session and each Docker connection may have a login of its own.
    logins_max: usize,
    is_powering_off: bool,
    counters: SshCounters,
}

impl Ssh {
    fn new(cx: &KernelContext) -> Self {
        Self {
            boot_keys: cx.boot_view().config.ssh_keys.to_vec(),
            logins_max: SSH_SESSIONS_MAX + cx.capacity(Capacity::DockerConnections),
            ..Self::default()
        }
    }

    fn has_keys(&self, cx: &KernelContext) -> bool {
        !self.boot_keys.is_empty() || cx.get::<Security>().users.ssh_keys().next().is_some()
    }

    fn server(&self) -> Option<&SshServer> {
        match &self.state {
            State::Listening(server) => Some(server),
            _ => None,
        }
    }

    /// Opens the port once a key is authorised; closes it when no keys or clients remain.
    fn update_listener(&mut self, cx: &mut KernelContext) {
        match (&self.state, !self.has_keys(cx)) {
            (State::Listening(server), true) if server.clients.is_empty() => {
                cx.get_mut::<Network>().close_service(&mut self.ports, PORT);
                self.state = State::Off;
            }
            (State::Listening(_), _) | (State::Failed(_), false) => {}
            (_, true) => self.state = State::Off,
            (_, false) if !cx.accepts_commands() => {}
            (State::Off, false) => {
                self.state = State::Waiting(cx.now() + DISK_TIMEOUT);
                self.update_listener(cx);
            }
            (State::Waiting(until), false) => {
                let storage = cx.get::<Storage>();
                let has_disk = storage.is_preparing() || storage.system_disk.logs().is_some();
                if self.is_restored || !has_disk || cx.now() >= *until {
                    self.state = self.open(cx).unwrap_or_else(|reason| {
                        cx.write_log(Level::Error, "ssh", format_args!("{reason}"));
                        State::Failed(reason)
                    });
                }
            }
        }
    }

    fn open(&mut self, cx: &mut KernelContext) -> Result<State, &'static str> {
        let random = cx.random_bytes();
        let derived = cluster_seed(cx).filter(|_| !self.is_restored);
        let host = HostKey::new(self.seed.get_or_insert(derived.unwrap_or(random)));
        cx.is_unsaved = true;
        cx.get_mut::<Network>()
            .open_port(&mut self.ports, PORT, 2 * SSH_UNAUTHENTICATED_MAX)?;
        let text = format_args!("listening on port {PORT}, host key {}", host.fingerprint());
        cx.write_log(Level::Info, "ssh", text);
        Ok(State::Listening(Box::new(SshServer::new(Arc::new(host)))))
    }

    /// Replaces a host key that follows from a retired cluster key, because removed nodes can compute it.
    fn replace_exposed_host_key(&mut self, cx: &mut KernelContext) {
        let cluster = cx.get::<Cluster>();
        let rotations = cluster.keyring().rotations;
        if let (State::Listening(server), Some(node)) = (&mut self.state, cluster.node_id())
            && core::mem::replace(&mut self.checked_rotations, rotations) != rotations
            && cluster
                .retired_secrets()
                .any(|it| self.seed == Some(derive_seed(&it, node)))
        {
            server.host = Arc::new(HostKey::new(self.seed.insert(cx.random_bytes())));
            cx.is_unsaved = true;
            let text = format_args!(
                "the cluster key has changed; new host key {}",
                server.host.fingerprint()
            );
            cx.write_log(Level::Warn, "ssh", text);
        }
    }

    fn serve(&mut self, cx: &mut KernelContext) {
        let has_keys = self.has_keys(cx);
        let State::Listening(server) = &mut self.state else {
            return;
        };
        server.shared = shared_host_key(server.shared.take(), cx);

        let mut notices = Vec::new();
        let mut step = server::SshStepContext {
            now: cx.now(),
            boot_keys: &self.boot_keys,
            authenticator: Authenticator::new(cx),
            has_keys,
            has_spare_memory: cx.spare_heap_bytes() > SESSION_BYTES,
            logins_max: self.logins_max,
            is_powering_off: self.is_powering_off,
            counters: &mut self.counters,
            notices: &mut notices,
        };

        self.jobs.retain(|(number, receiver)| {
            let outcome = receiver
                .try_recv()
                .map(|it| server.on_outcome(*number, it.ok(), &mut step));
            outcome.is_none()
        });

        cx.with(|network: &mut Network, cx| {
            network.with_open_streams(step.now, &self.ports, |streams| {
                let mut random = || fits_heap(cx, SESSION_BYTES).then(|| cx.random_bytes());
                server.step(streams, &mut random, &mut step);
            });
        });

        while self.jobs.len() < SSH_JOBS_MAX
            && cx.jobs.has_capacity()
            && let Some((number, work)) = server.take_crypto_work()
        {
            match cx.start_job(JobOptions::normal(KEY_EXCHANGE_COST), move || work.run()) {
                Ok(receiver) => self.jobs.push((number, receiver)),
                Err(_) => server.on_outcome(number, None, &mut step),
            }
        }

        notices
            .into_iter()
            .for_each(|notice| self.on_notice(notice, cx));
    }

    fn on_notice(&mut self, notice: SshNotice, cx: &mut KernelContext) {
        let now = cx.now();
        let event = match notice {
            SshNotice::LoggedIn(from, key, subject, client) => {
                report(cx, from, SuspectAction::ValidKey(tag(key)));
                if !cx.get_mut::<Security>().admit_to_trail(now, subject) {
                    if let State::Listening(server) = &mut self.state {
                        server.refuse_login(client);
                    }
                    return;
                }
                TrailEvent::new(Kind::Security, Verb::LogIn, &from.to_string())
                    .with_subject(subject)
                    .with_level(audit::Level::Notice)
                    .with_outcome(Outcome::Allowed)
                    .with_text(format_args!("key {key}"))
            }
            // Report at most one failed login per connection, because an SSH agent routinely tries all of its keys.
            SshNotice::LoginAbandoned(from, key) => {
                return report(cx, from, SuspectAction::WrongSecret(tag(key)));
            }
            // Omit the key, so that a flood of refused logins is merged into one audit entry per second.
            SshNotice::Refused(from) => {
                let from = format_args!("{}", client_prefix(from));
                TrailEvent::login_denied(from, "ssh key not accepted")
            }
            SshNotice::Line(key, subject, line) => {
                if !cx.get_mut::<Security>().admit_to_trail(now, subject) {
                    return;
                }
                let key = Text::<20>::format(format_args!("{key}"));
                TrailEvent::session_line_entered(subject, &key, &redact_environment(&line))
            }
            SshNotice::Failed(from, error) => {
                return cx.write_log(Level::Debug, "ssh", format_args!("{from}: {error}"));
            }
            SshNotice::Started(pipe, caller, Program::Command(line), _) if is_dial_stdio(&line) => {
                let accepted =
                    cx.with(|docker: &mut Docker, cx| docker.accept(cx, pipe.clone(), caller));
                if let Err(failure) = accepted {
                    server::refuse_session(&pipe, &failure.text);
                }
                return;
            }
            SshNotice::Started(pipe, caller, program, has_terminal) => {
                return self.start(pipe, caller, program, has_terminal, cx);
            }
        };

        cx.get_mut::<Security>().audit.append(now, event);
    }

    fn start(
        &mut self,
        pipe: SharedPipe,
        caller: Caller,
        program: Program,
        has_terminal: bool,
        cx: &mut KernelContext,
    ) {
        let State::Listening(server) = &mut self.state else {
            return;
        };

        // Sessions started in this tick have not allocated their memory yet.
        let bytes = SESSION_BYTES * (1 + cx.logins.len());
        // A transfer may still be cleaning up after its session has ended.
        let has_capacity =
            !matches!(program, Program::Sftp) || self.transfers.count() <= SSH_SESSIONS_MAX;
        if !has_capacity
            || !fits_heap(cx, bytes)
            || server
                .admit_session(&pipe, cx.spare_heap_bytes() >= bytes)
                .is_none()
        {
            self.counters.refused += 1;
            return server::refuse_session(
                &pipe,
                "too many sessions, or too little memory; try again later",
            );
        }

        if matches!(&program, Program::Command(line) if line.starts_with("scp ")) {
            return server::refuse_session(
                &pipe,
                "scp must use SFTP; omit -O, or add -s before OpenSSH 9",
            );
        }

        self.counters.sessions += 1;
        let script = match program {
            Program::Sftp => return self.transfers.start(pipe, caller.subject, cx),
            Program::Shell => None,
            Program::Command(script) => Some(script),
        };
        cx.logins.push(Login {
            pipe,
            caller,
            has_terminal,
            script,
        });
    }
}

/// Whether `bytes` fit in the heap. SSH may use the heap's reserve, so an operator can log in to free memory.
fn fits_heap(cx: &KernelContext, bytes: usize) -> bool {
    cx.machine.heap_free_bytes() >= bytes as u64
}

/// Reports a client's action to the threat monitor.
fn report(cx: &mut KernelContext, from: IpAddr, activity: SuspectAction) {
    let now = cx.now();
    cx.evidence
        .push(now, Suspect::Address(client_prefix(from)), activity);
}

/// Returns the number by which the threat monitor identifies `key`.
fn tag(key: Fingerprint) -> u32 {
    evidence::fingerprint(&[&key.0])
}

/// Derives the host key seed from the cluster's shared secret, so that a diskless node has the same host key at
/// every boot.
fn cluster_seed(cx: &KernelContext) -> Option<Digest> {
    let cluster = cx.get::<Cluster>();
    Some(derive_seed(&cluster.shared_secret()?, cluster.node_id()?))
}

/// Returns the host key for the cluster's address, which is `known` unless the addresses or the seed have changed.
fn shared_host_key(known: Option<SharedHostKey>, cx: &KernelContext) -> Option<SharedHostKey> {
    let addresses = cx.get::<Network>().stack().cluster.for_nodes();
    if addresses.is_empty() {
        return None;
    }
    let seed = cx.get::<Cluster>().keyring().host_key_seed?;
    if let Some(known) = known
        && known.addresses == addresses
        && known.seed == seed
    {
        return Some(known);
    }
    Some(SharedHostKey {
        key: Arc::new(HostKey::new(&seed)),
        addresses: addresses.into(),
        seed,
    })
}

fn derive_seed(secret: &Digest, node: u8) -> Digest {
    sha256(&[b"rayos ssh host key", secret, &[node]])
}

impl Subsystem for Ssh {
    fn step(&mut self, cx: &mut KernelContext) {
        self.replace_exposed_host_key(cx);
        self.serve(cx);
        self.update_listener(cx);
        self.transfers.drop_ended(cx.now());
    }

    fn send(&mut self, cx: &mut KernelContext) {
        self.step(cx);
    }

    fn next_deadline(&self, cx: &KernelContext) -> Option<Instant> {
        match &self.state {
            State::Off | State::Failed(_) => None,
            State::Waiting(until) => Some(*until),
            State::Listening(server) => server.next_deadline(cx.now()),
        }
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        !matches!(&self.state, State::Listening(server) if !server.clients.is_empty())
    }

    fn visit_usages(&self, _: &KernelContext, visit: &mut dyn FnMut(&Usage)) {
        let (sessions, unauthenticated) = self.server().map_or((0, 0), |it| {
            (it.sessions_running(), it.unauthenticated_count())
        });
        visit(&usage!(SSH_SESSIONS_MAX, used: sessions, refused: self.counters.refused));
        visit(&usage!(SSH_UNAUTHENTICATED_MAX, used: unauthenticated).evicting());
        visit(&usage!(SSH_JOBS_MAX, used: self.jobs.len()).evicting());
        visit(&usage!(SSH_OPEN_FILES_MAX, used: self.transfers.open_files()).evicting());
    }

    fn visit_measurements(&self, _: &KernelContext, visit: &mut MeasurementVisitor<'_>) {
        self.counters.visit(&[], visit);
    }

    fn save(&self, saved: &mut SavedSettings) {
        saved.put_list("ssh host key", self.seed.iter());
    }

    fn restore(&mut self, cx: &mut KernelContext, saved: &SavedSettings) {
        self.is_restored = true;
        saved.restore("ssh host key", cx, |_, seed: Digest| {
            self.seed = Some(seed);
            if let State::Listening(server) = &mut self.state {
                server.host = Arc::new(HostKey::new(&seed));
            }
            Ok::<_, &str>(())
        });
    }

    fn retire(&mut self, cx: &mut KernelContext) {
        cx.get_mut::<Network>().abort_service(&mut self.ports, PORT);
    }

    fn quiesce(&mut self) {
        self.is_powering_off = true;
    }

    /// Clients must receive their exit status before power-off.
    fn is_quiesced(&self, _: &KernelContext) -> bool {
        self.server().is_none_or(|it| it.clients.is_empty())
    }
}
