//! `wasi:sockets/tcp`: the states of a socket.
//!
//! The kernel opens a container's ports before the program starts, so `bind` and `listen` only select one of them.

use super::bindings::wasi::sockets::network::{ErrorCode, IpAddressFamily, IpSocketAddress};
use super::bindings::wasi::sockets::tcp::{self, ShutdownType};
use super::bindings::wasi::sockets::tcp_create_socket;
use super::cli::{NANOS_PER_SECOND, ready_if};
use super::connection::{Connection, Streams};
use super::errors::SocketResult;
use super::host::Host;
use super::io::{DynInputStream, DynOutputStream, Pollable, Ready};
use super::network::{endpoint, socket_address};
use crate::connections::{CONNECTIONS_MAX, WINDOW_BYTES};
use crate::{WasiContext, WasiResult, WasiStop};
use alloc::collections::LinkedList;
use alloc::format;
use alloc::sync::Arc;
use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use rayos_socket::packet::Endpoint;
use wasmtime::Result;
use wasmtime::component::Resource;

/// A socket's ephemeral port is this plus its index in the resource table.
const FIRST_EPHEMERAL_PORT: u16 = 49_152;

pub struct TcpSocket {
    family: IpAddressFamily,
    state: State,
    local: Endpoint,
    remote: Endpoint,
    /// Whether the socket is bound to one of the container's ports, rather than to an ephemeral one.
    has_container_port: bool,
    /// The clients of an ephemeral port, which only this instance can reach.
    backlog: LinkedList<(Connection, Endpoint)>,
}

enum State {
    Unbound,
    BindStarted,
    Bound,
    ListenStarted,
    Listening,
    Connecting(Arc<Connection>),
    Connected(Arc<Connection>),
    Closed,
}

type Socket = Resource<TcpSocket>;
type Network = Resource<tcp::Network>;

impl TcpSocket {
    /// Both ends are on loopback until the kernel names others, which it does not within a pod.
    fn new(family: IpAddressFamily) -> Self {
        let loopback = match family {
            IpAddressFamily::Ipv4 => Endpoint::new(Ipv4Addr::LOCALHOST.into(), 0),
            IpAddressFamily::Ipv6 => Endpoint::new(Ipv6Addr::LOCALHOST.into(), 0),
        };
        Self {
            family,
            state: State::Unbound,
            local: loopback,
            remote: loopback,
            has_container_port: false,
            backlog: LinkedList::new(),
        }
    }

    fn unicast(&self, address: IpSocketAddress) -> SocketResult<Endpoint> {
        let endpoint = endpoint(address);
        let is_valid = match (endpoint.address, self.family) {
            (address, _) if address.is_multicast() => false,
            (IpAddr::V4(address), IpAddressFamily::Ipv4) => !address.is_broadcast(),
            (IpAddr::V6(address), IpAddressFamily::Ipv6) => address.to_ipv4_mapped().is_none(),
            _ => false,
        };
        require(is_valid, ErrorCode::InvalidArgument).map(|()| endpoint)
    }

    /// The index of a port at which a client waits. Several ports of the node can have the same inner number.
    fn waiting_port(&self, wasi: &WasiContext) -> WasiResult<usize> {
        let mut ports = wasi.connections.ports.iter().zip(&wasi.connections.waiting);
        let index = ports.position(|(port, queue)| *port == self.local.port && !queue.is_empty());
        index.ok_or(WasiStop::Blocked(None))
    }

    fn become_connected(&mut self, connection: Arc<Connection>, wasi: &mut WasiContext) {
        if let Ok(Some(addresses)) = connection.with(wasi, |it| it.addresses) {
            (self.local, self.remote) = addresses;
        }
        self.state = State::Connected(connection);
    }
}

impl Ready for TcpSocket {
    fn ready(&mut self, wasi: &mut WasiContext) -> WasiResult {
        match &self.state {
            State::Listening if self.has_container_port => self.waiting_port(wasi).map(drop),
            State::Listening => ready_if(!self.backlog.is_empty()),
            State::Connecting(connection) => connection.finish_connect(wasi),
            _ => Ok(()),
        }
    }
}

fn require(condition: bool, code: ErrorCode) -> SocketResult {
    if condition { Ok(()) } else { Err(code.into()) }
}

impl Host {
    /// A program would only print "permission denied", so its log gets the remedy.
    fn deny_port(&mut self, port: u16) -> SocketResult {
        let line = match port {
            0 => "rayos: cannot listen on a random port; choose one and allow it with --port\n",
            _ => &format!(
                "rayos: cannot listen on port {port}; allow it with --port or --expose {port}\n"
            ),
        };
        let _ = self.block_on(|_, wasi| {
            ready_if(wasi.output.free_space() >= line.len())?;
            Ok(wasi.output.push_partial(line.as_bytes()))
        })?;
        Err(ErrorCode::AccessDenied.into())
    }

    fn open_connection(&mut self, from: Endpoint, to: Endpoint) -> SocketResult<Connection> {
        if let Some(index) = to.port.checked_sub(FIRST_EPHEMERAL_PORT)
            && let Ok(listener) = self.table.get_mut(&Socket::new_borrow(index.into()))
            && matches!(listener.state, State::Listening)
            && !listener.has_container_port
            && listener.local == to
        {
            let has_room = listener.backlog.len() < CONNECTIONS_MAX;
            require(has_room, ErrorCode::ConnectionRefused)?;
            let [near, far] = Connection::pair(&self.budget).map_err(|_| ErrorCode::OutOfMemory)?;
            listener.backlog.push_back((far, from));
            return Ok(near);
        }
        let fd = self.with(|_, wasi| -> WasiResult<u32> {
            let fd = wasi.open_socket()?;
            // `finish_connect` reports the result.
            let _ = wasi.connect(fd, to);
            Ok(fd)
        })??;
        Ok(Connection::Kernel(self.closed.own(fd)))
    }
}

impl tcp_create_socket::Host for Host {
    fn create_tcp_socket(&mut self, family: IpAddressFamily) -> SocketResult<Socket> {
        let socket = self.table.push(TcpSocket::new(family));
        let socket = socket.map_err(|_| ErrorCode::NewSocketLimit)?;
        let port = FIRST_EPHEMERAL_PORT.saturating_add(socket.rep() as u16);
        self.table.get_mut(&socket)?.local.port = port;
        Ok(socket)
    }
}

impl tcp::Host for Host {}

/// The interface lets a host clamp these options, and here each has only one value.
macro_rules! fixed_options {
    ($($get:ident, $set:ident: $type:ty = $value:expr;)*) => {$(
        fn $get(&mut self, _: Socket) -> SocketResult<$type> {
            Ok($value)
        }

        fn $set(&mut self, _: Socket, value: $type) -> SocketResult {
            require(value != 0, ErrorCode::InvalidArgument)
        }
    )*};
}

impl tcp::HostTcpSocket for Host {
    fn start_bind(&mut self, socket: Socket, _: Network, to: IpSocketAddress) -> SocketResult {
        let it = self.table.get(&socket)?;
        require(matches!(it.state, State::Unbound), ErrorCode::InvalidState)?;
        let Endpoint { address, port } = it.unicast(to)?;
        let is_local = address.is_unspecified() || address.is_loopback();
        require(is_local, ErrorCode::AddressNotBindable)?;
        if port != 0 && !self.with(|_, wasi| wasi.connections.ports.contains(&port))? {
            return self.deny_port(port);
        }
        let it = self.table.get_mut(&socket)?;
        it.state = State::BindStarted;
        it.local.address = address;
        if port != 0 {
            it.local.port = port;
            it.has_container_port = true;
        }
        Ok(())
    }

    fn finish_bind(&mut self, socket: Socket) -> SocketResult {
        let state = &mut self.table.get_mut(&socket)?.state;
        let is_started = matches!(state, State::BindStarted);
        require(is_started, ErrorCode::NotInProgress).map(|()| *state = State::Bound)
    }

    fn start_listen(&mut self, socket: Socket) -> SocketResult {
        let it = self.table.get_mut(&socket)?;
        require(matches!(it.state, State::Bound), ErrorCode::InvalidState)?;
        if !it.has_container_port && !it.local.address.is_loopback() {
            return self.deny_port(0);
        }
        it.state = State::ListenStarted;
        Ok(())
    }

    fn finish_listen(&mut self, socket: Socket) -> SocketResult {
        let state = &mut self.table.get_mut(&socket)?.state;
        let is_started = matches!(state, State::ListenStarted);
        require(is_started, ErrorCode::NotInProgress).map(|()| *state = State::Listening)
    }

    fn accept(
        &mut self,
        listener: Socket,
    ) -> SocketResult<(Socket, Resource<DynInputStream>, Resource<DynOutputStream>)> {
        let closed = self.closed.clone();
        self.with(|table, wasi| {
            let listener = table.get_mut(&listener)?;
            let is_listening = matches!(listener.state, State::Listening);
            require(is_listening, ErrorCode::InvalidState)?;
            let mut socket = TcpSocket::new(listener.family);
            let connection = Arc::new(if listener.has_container_port {
                Connection::Kernel(closed.own(wasi.accept(listener.waiting_port(wasi)?)?))
            } else {
                let (end, remote) = listener.backlog.pop_front().ok_or(ErrorCode::WouldBlock)?;
                socket.local = listener.local;
                socket.remote = remote;
                end
            });
            socket.become_connected(connection.clone(), wasi);
            socket.local.port = listener.local.port;
            let (input, output) = connection.streams(table)?;
            Ok((table.push(socket)?, input, output))
        })?
    }

    fn start_connect(&mut self, socket: Socket, _: Network, to: IpSocketAddress) -> SocketResult {
        let it = self.table.get(&socket)?;
        let is_unused = matches!(it.state, State::Unbound | State::Bound);
        require(is_unused, ErrorCode::InvalidState)?;
        require(!it.has_container_port, ErrorCode::NotSupported)?;
        let to = it.unicast(to)?;
        let is_specified = to.port != 0 && !to.address.is_unspecified();
        require(is_specified, ErrorCode::InvalidArgument)?;
        let connection = self.open_connection(it.local, to)?;
        let it = self.table.get_mut(&socket)?;
        it.state = State::Connecting(Arc::new(connection));
        it.remote = to;
        Ok(())
    }

    fn finish_connect(&mut self, socket: Socket) -> SocketResult<Streams> {
        self.with(|table, wasi| {
            let socket = table.get_mut(&socket)?;
            let State::Connecting(connection) = &socket.state else {
                return Err(ErrorCode::NotInProgress.into());
            };
            let result = connection.finish_connect(wasi);
            let connection = connection.clone();
            if let Err(WasiStop::Failed(_)) = result {
                socket.state = State::Closed;
            }
            result?;
            socket.become_connected(connection.clone(), wasi);
            Ok(connection.streams(table)?)
        })?
    }

    fn local_address(&mut self, socket: Socket) -> SocketResult<IpSocketAddress> {
        let it = self.table.get(&socket)?;
        match it.state {
            State::Unbound | State::BindStarted => Err(ErrorCode::InvalidState.into()),
            _ => Ok(socket_address(it.local, it.family)),
        }
    }

    fn remote_address(&mut self, socket: Socket) -> SocketResult<IpSocketAddress> {
        let it = self.table.get(&socket)?;
        match it.state {
            State::Connected(_) => Ok(socket_address(it.remote, it.family)),
            _ => Err(ErrorCode::InvalidState.into()),
        }
    }

    fn is_listening(&mut self, socket: Socket) -> Result<bool> {
        Ok(matches!(self.table.get(&socket)?.state, State::Listening))
    }

    fn address_family(&mut self, socket: Socket) -> Result<IpAddressFamily> {
        Ok(self.table.get(&socket)?.family)
    }

    fn set_listen_backlog_size(&mut self, _: Socket, size: u64) -> SocketResult {
        require(size != 0, ErrorCode::InvalidArgument)
    }

    fn keep_alive_enabled(&mut self, _: Socket) -> SocketResult<bool> {
        Ok(false)
    }

    /// Has no effect, as the getter shows. Client libraries give up on a connection if this call fails.
    fn set_keep_alive_enabled(&mut self, _: Socket, _: bool) -> SocketResult {
        Ok(())
    }

    fixed_options! {
        keep_alive_idle_time, set_keep_alive_idle_time: u64 = 7_200 * NANOS_PER_SECOND;
        keep_alive_interval, set_keep_alive_interval: u64 = 75 * NANOS_PER_SECOND;
        keep_alive_count, set_keep_alive_count: u32 = 9;
        hop_limit, set_hop_limit: u8 = 64;
        receive_buffer_size, set_receive_buffer_size: u64 = WINDOW_BYTES as u64;
        send_buffer_size, set_send_buffer_size: u64 = WINDOW_BYTES as u64;
    }

    fn subscribe(&mut self, socket: Socket) -> Result<Resource<Pollable>> {
        self.subscribe_to(&socket)
    }

    fn shutdown(&mut self, socket: Socket, direction: ShutdownType) -> SocketResult {
        self.with(|table, wasi| {
            let State::Connected(connection) = &table.get(&socket)?.state else {
                return Err(ErrorCode::InvalidState.into());
            };
            let result = connection.with(wasi, |it| {
                it.is_finished |= direction != ShutdownType::Receive;
                it.is_ended |= direction != ShutdownType::Send;
            });
            Ok(result.map_err(WasiStop::Failed)?)
        })?
    }

    fn drop(&mut self, socket: Socket) -> Result<()> {
        self.delete(socket)
    }
}
