//! Containers and their processes. This follows `crates/init/src/container.rs`.

use super::disk::File;
use super::docker_socket::{DockerSocket, STATUS_OK};
use super::init::System;
use super::memory::{CHUNK_BYTES, Chunk, OutOfMemory};
use super::network::{Namespace, SocketId};
use super::script::{self, Command, IMAGE_RECORD};
use super::share::{self, ShareClient};
use super::vcpu::Cpu;
use super::vsock::StreamId;
use super::{Action, Observation};
use rayos_init_protocol::{
    ContainerCommand, ContainerResources, ContainerSpec, ContainerUsage, Event, NFS_PORT,
    NetworkFaults, SIGKILL, SIGTERM, signal_exit_code,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::SocketAddrV4;
use std::time::Duration;

const MOUNT_TIMEOUT: Duration = Duration::from_secs(120);
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long `need` waits for its answer.
const NEED_TIMEOUT: Duration = Duration::from_secs(5);
const POWER_BUTTON_GRACE_MAX: Duration = Duration::from_secs(20);

/// Where the files of a directory are.
#[derive(Clone, Copy, Serialize, Deserialize)]
enum Location {
    Disk(usize),
    Share,
}

#[derive(Serialize, Deserialize)]
enum Phase {
    Mounting {
        deadline: Duration,
    },
    AwaitingRun,
    Running,
    Frozen,
    /// The processes have ended, and their writes to the shared path are being sent.
    Unmounting {
        code: u8,
        deadline: Duration,
    },
    /// The volumes are being synced: for each slot, what `Disk::begin_sync` has returned.
    Syncing {
        code: u8,
        volumes: Vec<(usize, Vec<(u8, usize)>)>,
    },
}

/// The progress of the command that a process is in.
#[derive(Serialize, Deserialize)]
enum Wait {
    Sleep(Duration),
    Name {
        query: u16,
        deadline: Duration,
    },
    Answer {
        socket: SocketId,
        deadline: Duration,
    },
}

#[derive(Serialize, Deserialize)]
struct Process {
    stream: StreamId,
    commands: Vec<Command>,
    next: usize,
    wait: Option<Wait>,
    files: Vec<(Location, u8)>,
    /// The connections to the Docker socket that the current command has opened.
    clients: Vec<StreamId>,
    is_signalled: bool,
}

/// The outcome of one attempt to run a command.
enum Progress {
    Done,
    Blocked,
    Exit(u8),
}

#[derive(Serialize, Deserialize)]
pub(super) struct Container {
    run: u32,
    hostname: String,
    phase: Phase,
    stream: StreamId,
    /// The first process is the main one. The others are from `Exec`.
    processes: Vec<Process>,
    root_slot: usize,
    mounts: BTreeMap<String, Location>,
    share: Option<ShareClient>,
    network: Namespace,
    pub socket: DockerSocket,
    /// The word with which each port answers.
    answers: BTreeMap<u16, String>,
    whoami_ports: Vec<u16>,
    resources: ContainerResources,
    memory: Vec<Chunk>,
    is_oom_killed: bool,
    grace: Duration,
    kill_at: Option<Duration>,
}

impl Process {
    fn new(stream: StreamId, arguments: &[String]) -> Result<Self, String> {
        Ok(Self {
            stream,
            commands: script::parse(arguments)?,
            next: 0,
            wait: None,
            files: Vec::new(),
            clients: Vec::new(),
            is_signalled: false,
        })
    }

    fn position_of(&self, command: &Command) -> Option<usize> {
        self.commands.iter().position(|it| it == command)
    }

    /// As in a shell, a signal is handled between commands, and during a wait that it can interrupt.
    fn handle_signal(&mut self) {
        if self.is_signalled
            && let Some(trap) = self.position_of(&Command::Trap)
            && self.next <= trap
        {
            self.next = trap + 1;
            self.wait = None;
        }
    }

    /// Returns the command to run, or `None` at the end of the script.
    fn current(&mut self) -> Option<Command> {
        let trap = self.position_of(&Command::Trap);
        let end = trap.unwrap_or(self.commands.len());
        if self.next == end {
            self.next = self.position_of(&Command::Repeat)?;
        }
        self.commands.get(self.next).cloned()
    }
}

impl Container {
    pub fn new(
        cpu: &mut Cpu,
        system: &mut System,
        stream: StreamId,
        spec: ContainerSpec,
    ) -> Result<Self, String> {
        if spec.network.lan.is_some_and(|it| it.fixed.is_none()) {
            return Err("the simulated guest has no DHCP client".into());
        }

        let mut mounts = BTreeMap::new();
        for mount in spec.mounts {
            system.volume(mount.slot)?;
            mounts.insert(mount.target, Location::Disk(mount.slot));
        }
        let mut share = None;
        for mount in spec.options.network_mounts {
            let server = mount.host().and_then(|it| it.parse().ok());
            let server = server.ok_or("it names no server")?;
            share = Some(ShareClient::new(server, mount.is_read_only()));
            mounts.insert(mount.path, Location::Share);
        }
        system.plug(cpu, spec.root.slot);

        let container = Self {
            run: system.random(),
            hostname: spec.hostname,
            phase: Phase::Mounting {
                deadline: cpu.now + MOUNT_TIMEOUT,
            },
            stream,
            processes: vec![Process::new(stream, &spec.arguments)?],
            root_slot: spec.root.slot,
            mounts,
            share,
            network: Namespace::new(spec.network, system.random()),
            socket: DockerSocket::default(),
            answers: BTreeMap::new(),
            whoami_ports: Vec::new(),
            resources: spec.resources,
            memory: Vec::new(),
            is_oom_killed: false,
            grace: Duration::from_secs(spec.options.grace_seconds),
            kill_at: None,
        };
        if container.network.maybe_announce(&mut system.card) {
            container.observe(cpu, system, Action::ClaimedAddress);
        }
        Ok(container)
    }

    fn observe(&self, cpu: &mut Cpu, system: &mut System, action: Action) {
        system.observation_count += 1;
        cpu.observations.push(Observation {
            machine: 0,
            vm: system.id,
            sequence: system.observation_count,
            run: self.run,
            hostname: self.hostname.clone(),
            action,
        });
    }

    pub const fn has_processes(&self) -> bool {
        matches!(self.phase, Phase::Running | Phase::Frozen)
    }

    pub fn exec(&mut self, stream: StreamId, arguments: &[String]) -> Result<(), String> {
        self.processes.push(Process::new(stream, arguments)?);
        Ok(())
    }

    pub fn usage(&self) -> ContainerUsage {
        ContainerUsage {
            memory_bytes: self.memory.len() as u64 * CHUNK_BYTES,
            ..ContainerUsage::default()
        }
    }

    pub fn borrowed_bytes(&self) -> u64 {
        let reserved_bytes = self.resources.memory_reservation_bytes;
        self.usage().memory_bytes.saturating_sub(reserved_bytes)
    }

    /// Answers `HostRequest::Watch` once.
    pub fn report(&self, cpu: &mut Cpu, system: &mut System, stream: StreamId) {
        let usage = self.usage();
        let faults = NetworkFaults {
            has_lost_lease: false,
            has_silent_share: self.share.as_ref().is_some_and(|it| it.is_silent(cpu.now)),
        };
        for event in [
            Event::Usage(usage),
            Event::Unreclaimable(usage.memory_bytes),
            Event::Listening(self.network.listeners.clone()),
            Event::Faults(faults),
        ] {
            system.vsock.send(stream, &event);
        }
        if matches!(self.phase, Phase::Running) {
            self.observe(cpu, system, Action::Alive);
        }
    }

    pub fn on_frame(&mut self, cpu: &mut Cpu, system: &mut System, frame: &[u8]) {
        if self.network.on_frame(&mut system.card, frame) {
            self.observe(cpu, system, Action::ClaimedAddress);
        }
    }

    pub fn on_power_button(&mut self, cpu: &mut Cpu, system: &mut System) {
        self.stop(cpu, system, SIGTERM, self.grace.min(POWER_BUTTON_GRACE_MAX));
    }

    pub fn kill_for_memory(&mut self, cpu: &mut Cpu, system: &mut System) {
        self.is_oom_killed = true;
        self.signal(cpu, system, SIGKILL);
    }

    fn stop(&mut self, cpu: &mut Cpu, system: &mut System, signal: i32, grace: Duration) {
        let kill_at = cpu.now + grace;
        self.kill_at = Some(self.kill_at.map_or(kill_at, |it| it.min(kill_at)));
        self.signal(cpu, system, signal);
    }

    fn signal(&mut self, cpu: &mut Cpu, system: &mut System, signal: i32) {
        if !self.has_processes() {
            return;
        }
        if signal == SIGKILL {
            self.end_processes(cpu, system, signal_exit_code(SIGKILL));
        } else if signal == SIGTERM && !self.processes[0].is_signalled {
            self.processes[0].is_signalled = true;
            self.observe(cpu, system, Action::GotStopSignal);
        }
    }

    fn end_processes(&mut self, cpu: &mut Cpu, system: &mut System, code: u8) {
        for process in self.processes.drain(..).skip(1) {
            let killed = Event::Exited(signal_exit_code(SIGKILL));
            system.vsock.finish(process.stream, &killed);
        }
        system.memory.free(&mut self.memory);
        self.socket.close(&mut system.vsock);
        self.network.listeners.clear();

        let is_oom_killed = self.is_oom_killed;
        self.observe(
            cpu,
            system,
            Action::Exited {
                code,
                is_oom_killed,
            },
        );
        let deadline = cpu.now + UNMOUNT_TIMEOUT;
        self.phase = Phase::Unmounting { code, deadline };
    }

    /// Returns the last event for the node, once the container is gone.
    pub fn step(&mut self, cpu: &mut Cpu, system: &mut System) -> Option<(StreamId, Event)> {
        if let Some(share) = &mut self.share {
            share.receive(cpu, &mut self.network);
        }

        self.socket.discard_responses(&mut system.vsock);

        let is_abandoned = self.take_commands(cpu, system);
        if self.has_processes() && self.kill_at.is_some_and(|at| cpu.is_due(at)) {
            self.signal(cpu, system, SIGKILL);
        }
        if matches!(self.phase, Phase::Running) {
            self.run_processes(cpu, system);
        }
        let last = if is_abandoned {
            Some(Event::Exited(signal_exit_code(SIGKILL)))
        } else {
            self.advance_phase(cpu, system)
        };

        if last.is_some() {
            for socket in Vec::from_iter(self.network.connections.keys().copied()) {
                self.network.abort(&mut system.card, socket);
            }
        } else if let Some(share) = &mut self.share {
            share.transmit(cpu, &mut self.network);
        }
        self.network.transmit(cpu, &mut system.card);
        Some((self.stream, last?))
    }

    /// Returns whether the container must end at once, without a sync.
    fn take_commands(&mut self, cpu: &mut Cpu, system: &mut System) -> bool {
        // The init reads no commands while it mounts disks or syncs.
        let awaits_share = matches!(self.phase, Phase::Mounting { .. })
            && self.share.as_ref().is_some_and(|it| it.idle_at.is_none());
        while self.has_processes() || awaits_share || matches!(self.phase, Phase::AwaitingRun) {
            let stream = system.vsock.streams.get_mut(&self.stream);
            let Some(command) = stream.map_or(Some(ContainerCommand::Kill), |it| it.receive())
            else {
                break;
            };
            match command {
                ContainerCommand::Run => {
                    self.phase = Phase::Running;
                    system.vsock.send(self.stream, &Event::Spawned(1));
                    self.observe(cpu, system, Action::Started);
                }
                ContainerCommand::Kill => {
                    self.signal(cpu, system, SIGKILL);
                    return true;
                }
                ContainerCommand::Stop {
                    signal,
                    grace_seconds,
                } => {
                    let grace = Duration::from_secs(grace_seconds);
                    self.stop(cpu, system, signal.unwrap_or(SIGTERM), grace);
                }
                ContainerCommand::Signal(signal) => self.signal(cpu, system, signal),
                ContainerCommand::Freeze => self.phase = Phase::Frozen,
                ContainerCommand::Thaw => self.phase = Phase::Running,
                ContainerCommand::Limit(resources) => self.resources = resources,
                _ => {}
            }
        }
        false
    }

    fn advance_phase(&mut self, cpu: &mut Cpu, system: &mut System) -> Option<Event> {
        if let Phase::Mounting { deadline } = self.phase {
            let image = system.plug(cpu, self.root_slot).file(0);
            if image.is_loaded && image.records != [IMAGE_RECORD] {
                return Some(Event::Failed("its root disk has no image".into()));
            }
            if image.is_loaded && self.share.as_ref().is_none_or(|it| it.idle_at.is_some()) {
                system.vsock.send(self.stream, &Event::Mounted);
                self.phase = Phase::AwaitingRun;
            } else if image.is_loaded && cpu.is_due(deadline) {
                return Some(Event::Failed("cannot mount the shared path".into()));
            }
        }

        if let Phase::Unmounting { code, deadline } = self.phase {
            let mut files = self.share.iter_mut().flat_map(|it| it.files.values_mut());
            if files.all(File::sync) || cpu.is_due(deadline) {
                let volumes = self.begin_syncs(system);
                self.phase = Phase::Syncing { code, volumes };
            }
        }

        let Phase::Syncing { code, volumes } = &self.phase else {
            return None;
        };
        for (slot, counts) in volumes {
            if system.volume(*slot).is_ok_and(|it| !it.is_synced(counts)) {
                return None;
            }
        }
        if self.is_oom_killed {
            system.vsock.send(self.stream, &Event::OutOfMemory);
        }
        Some(Event::Exited(*code))
    }

    fn begin_syncs(&self, system: &mut System) -> Vec<(usize, Vec<(u8, usize)>)> {
        let mut volumes = Vec::new();
        for location in self.mounts.values() {
            if let Location::Disk(slot) = *location
                && let Ok(volume) = system.volume(slot)
            {
                volumes.push((slot, volume.begin_sync()));
            }
        }
        volumes
    }

    fn run_processes(&mut self, cpu: &mut Cpu, system: &mut System) {
        let mut processes = std::mem::take(&mut self.processes);
        let main_code = self.run_process(cpu, system, &mut processes[0]);
        processes.retain_mut(|process| {
            if process.stream == self.stream {
                return true;
            }
            let code = self.run_process(cpu, system, process);
            if let Some(code) = code {
                system.vsock.finish(process.stream, &Event::Exited(code));
            }
            system.vsock.streams.contains_key(&process.stream) && code.is_none()
        });
        self.processes = processes;

        match main_code {
            Some(code) => self.end_processes(cpu, system, code),
            None => self.answer_clients(),
        }
    }

    fn answer_clients(&mut self) {
        for (socket, connection) in &mut self.network.connections {
            if !connection.received.ends_with(b"\n") {
                continue;
            }

            let port = socket.local.port();
            let answer = if let Some(word) = self.answers.get(&port) {
                format!("{word}\n")
            } else if self.whoami_ports.contains(&port) {
                let page = format!("client={}\n", socket.remote.ip());
                let length = page.len();
                format!(
                    "HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nContent-Length: {length}\r\n\r\n{page}"
                )
            } else {
                continue;
            };
            connection.received.clear();
            connection.unacknowledged.extend(answer.bytes());
        }
    }

    /// Runs the process until it blocks. Returns its exit code if it has ended.
    fn run_process(
        &mut self,
        cpu: &mut Cpu,
        system: &mut System,
        process: &mut Process,
    ) -> Option<u8> {
        loop {
            if process.current() != Some(Command::Sync) {
                process.handle_signal();
            }
            let Some(command) = process.current() else {
                return Some(0);
            };
            match self.run_command(cpu, system, process, command) {
                Progress::Done => process.next += 1,
                Progress::Blocked => return None,
                Progress::Exit(code) => return Some(code),
            }
            process.wait = None;
        }
    }

    fn run_command(
        &mut self,
        cpu: &mut Cpu,
        system: &mut System,
        process: &mut Process,
        command: Command,
    ) -> Progress {
        match command {
            Command::Repeat | Command::Trap => {}
            Command::Exit(code) => return Progress::Exit(code),
            Command::Print(word) => print_line(system, process, &word),
            Command::Sleep(span) => {
                let wait = process.wait.get_or_insert(Wait::Sleep(cpu.now + span));
                if matches!(*wait, Wait::Sleep(until) if !cpu.is_due(until)) {
                    return Progress::Blocked;
                }
            }
            Command::Use(chunks) if self.memory.len() < chunks => return self.grow(cpu, system),
            Command::Use(_) => {}
            Command::Listen(port, word) => {
                self.network.listeners.push(port);
                self.answers.insert(port, word);
            }
            Command::WhoAmI(port) => {
                self.network.listeners.push(port);
                self.whoami_ports.push(port);
            }
            Command::Need(host, port) => return self.need(cpu, system, process, &host, port),
            Command::Docker(request) => return self.docker(system, process, &request),
            Command::Follow(count, request) => {
                return self.follow(system, process, count, &request);
            }
            Command::Open(directory, number) => {
                return self.open(cpu, system, process, &directory, number);
            }
            Command::Append => {
                for &(location, file) in &process.files {
                    if let (Location::Share, Some(share)) = (location, &self.share)
                        && share.is_read_only
                    {
                        return Progress::Exit(1);
                    }
                    let record = system.random();
                    self.file(cpu, system, location, file).records.push(record);
                    self.observe(cpu, system, Action::Appended { file, record });
                }
            }
            Command::Sync => return self.sync(cpu, system, process),
            Command::Export(directory) => {
                self.network.listeners = vec![NFS_PORT];
                if let Location::Disk(slot) = self.location_of(&directory) {
                    share::serve(&mut self.network, system.plug(cpu, slot));
                }
                return Progress::Blocked;
            }
        }
        Progress::Done
    }

    fn docker(&mut self, system: &mut System, process: &mut Process, request: &str) -> Progress {
        let vsock = &mut system.vsock;
        let Some(statuses) = self.socket.request(vsock, &mut process.clients, 1, request) else {
            return Progress::Blocked;
        };
        process.clients.drain(..).for_each(|id| vsock.close(id));

        print_line(system, process, &format!("status {}", statuses[0]));
        Progress::Done
    }

    fn follow(
        &mut self,
        system: &mut System,
        process: &mut Process,
        count: usize,
        request: &str,
    ) -> Progress {
        let clients = &mut process.clients;
        let Some(statuses) = self
            .socket
            .request(&mut system.vsock, clients, count, request)
        else {
            return Progress::Blocked;
        };
        self.socket.follow(&std::mem::take(clients));

        let served = statuses.iter().filter(|it| **it == STATUS_OK).count();
        print_line(system, process, &format!("{served} of {count} streams"));
        Progress::Done
    }

    fn open(
        &mut self,
        cpu: &mut Cpu,
        system: &mut System,
        process: &mut Process,
        directory: &str,
        number: u8,
    ) -> Progress {
        let location = self.location_of(directory);
        let file = self.file(cpu, system, location, number);
        if !file.is_loaded {
            return Progress::Blocked;
        }
        let records = file.records.clone();
        process.files.push((location, number));

        print_line(system, process, &format!("{} records", records.len()));
        let opened = Action::Opened {
            file: number,
            records,
        };
        self.observe(cpu, system, opened);
        Progress::Done
    }

    fn location_of(&self, directory: &str) -> Location {
        let mounted = self.mounts.get(directory).copied();
        mounted.unwrap_or(Location::Disk(self.root_slot))
    }

    fn file<'a>(
        &'a mut self,
        cpu: &mut Cpu,
        system: &'a mut System,
        location: Location,
        number: u8,
    ) -> &'a mut File {
        match (location, &mut self.share) {
            (Location::Disk(slot), _) => system.plug(cpu, slot).file(number),
            (Location::Share, Some(share)) => share.files.entry(number).or_default(),
            (Location::Share, None) => unreachable!("each mount of a share has a client"),
        }
    }

    fn sync(&mut self, cpu: &mut Cpu, system: &mut System, process: &Process) -> Progress {
        for &(location, number) in &process.files {
            if !self.file(cpu, system, location, number).sync() {
                return Progress::Blocked;
            }
        }
        for &(_, file) in &process.files {
            self.observe(cpu, system, Action::Synced { file });
        }
        Progress::Done
    }

    /// Takes one chunk in each step, so that the init gets to run in between.
    fn grow(&mut self, cpu: &mut Cpu, system: &mut System) -> Progress {
        let limit_bytes = self.resources.memory_limit_bytes.unwrap_or(u64::MAX);
        let allocated = if self.usage().memory_bytes < limit_bytes {
            system.memory.allocate(cpu)
        } else {
            Err(OutOfMemory)
        };
        match allocated {
            Ok(None) => {}
            Ok(Some(chunk)) => {
                self.memory.push(chunk);
                cpu.wake_at(cpu.now);
            }
            Err(OutOfMemory) => {
                self.is_oom_killed = true;
                return Progress::Exit(signal_exit_code(SIGKILL));
            }
        }
        Progress::Blocked
    }

    fn need(
        &mut self,
        cpu: &mut Cpu,
        system: &mut System,
        process: &mut Process,
        host: &str,
        port: u16,
    ) -> Progress {
        let answer = if host == "localhost" {
            Some(self.answers.get(&port).cloned())
        } else {
            self.ask(cpu, system, process, host, port)
        };
        match answer {
            None => Progress::Blocked,
            Some(None) => Progress::Exit(1),
            Some(Some(word)) => {
                print_line(system, process, &word);
                Progress::Done
            }
        }
    }

    /// Returns `None` while it waits, and then the listener's word if there is one.
    fn ask(
        &mut self,
        cpu: &mut Cpu,
        system: &mut System,
        process: &mut Process,
        host: &str,
        port: u16,
    ) -> Option<Option<String>> {
        let network = &mut self.network;
        let wait = process.wait.get_or_insert_with(|| Wait::Name {
            query: network.resolve(&mut system.card, host),
            deadline: cpu.now + NEED_TIMEOUT,
        });

        if let Wait::Name { query, deadline } = *wait {
            let Some(address) = network.resolved.remove(&query) else {
                return cpu.is_due(deadline).then_some(None);
            };
            let Some(address) = address else {
                return Some(None);
            };
            let socket = network.connect(SocketAddrV4::new(address, port));
            network
                .connections
                .get_mut(&socket)?
                .unacknowledged
                .push(b'\n');
            *wait = Wait::Answer { socket, deadline };
        }

        let Wait::Answer { socket, deadline } = *wait else {
            return None;
        };
        let Some(connection) = network.connections.get(&socket) else {
            return Some(None);
        };
        let line = connection.received.strip_suffix(b"\n");
        let word = line.map(|it| String::from_utf8_lossy(it).into_owned());
        if word.is_none() && !cpu.is_due(deadline) {
            return None;
        }
        network.abort(&mut system.card, socket);
        Some(word)
    }
}

fn print_line(system: &mut System, process: &Process, word: &str) {
    let line = format!("{word}\n").into_bytes();
    system.vsock.send(process.stream, &Event::Output(line));
}
