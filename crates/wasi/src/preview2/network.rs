//! `wasi:sockets`: addresses, name lookup, and the refusal of UDP.

use super::bindings::wasi::sockets::network::{
    self, ErrorCode, IpAddress, IpAddressFamily, IpSocketAddress, Ipv4SocketAddress,
    Ipv6SocketAddress, Network,
};
use super::bindings::wasi::sockets::udp::{self, IncomingDatagramStream, OutgoingDatagramStream};
use super::bindings::wasi::sockets::{
    instance_network, ip_name_lookup, tcp, tcp_create_socket, udp_create_socket,
};
use super::budget::Reservation;
use super::errors::{SocketError, SocketResult};
use super::host::Host;
use super::io::{Pollable, Ready};
use crate::sockets::HOST_BYTES_MAX;
use crate::{WasiContext, WasiResult, WasiStop};
use alloc::string::String;
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr};
use rayos_socket::packet::Endpoint;
use wasmtime::component::{HasSelf, Linker, Resource};
use wasmtime::{Error, Result};

pub fn add_to_linker(linker: &mut Linker<Host>) -> Result<()> {
    network::add_to_linker::<_, HasSelf<Host>>(linker, &Default::default(), |host| host)?;
    instance_network::add_to_linker::<_, HasSelf<Host>>(linker, |host| host)?;
    ip_name_lookup::add_to_linker::<_, HasSelf<Host>>(linker, |host| host)?;
    tcp::add_to_linker::<_, HasSelf<Host>>(linker, |host| host)?;
    tcp_create_socket::add_to_linker::<_, HasSelf<Host>>(linker, |host| host)?;
    udp::add_to_linker::<_, HasSelf<Host>>(linker, |host| host)?;
    udp_create_socket::add_to_linker::<_, HasSelf<Host>>(linker, |host| host)
}

pub fn endpoint(address: IpSocketAddress) -> Endpoint {
    match address {
        IpSocketAddress::Ipv4(it) => Endpoint::new(<[u8; 4]>::from(it.address).into(), it.port),
        IpSocketAddress::Ipv6(it) => Endpoint::new(<[u16; 8]>::from(it.address).into(), it.port),
    }
}

/// A port gets clients of both families, but a socket can only report addresses of its own.
pub fn socket_address(endpoint: Endpoint, family: IpAddressFamily) -> IpSocketAddress {
    let (v4, v6) = match endpoint.address {
        IpAddr::V4(address) => (address, address.to_ipv6_mapped()),
        IpAddr::V6(address) => (Ipv4Addr::UNSPECIFIED, address),
    };
    match family {
        IpAddressFamily::Ipv4 => IpSocketAddress::Ipv4(Ipv4SocketAddress {
            port: endpoint.port,
            address: v4.octets().into(),
        }),
        IpAddressFamily::Ipv6 => IpSocketAddress::Ipv6(Ipv6SocketAddress {
            port: endpoint.port,
            address: v6.segments().into(),
            flow_info: 0,
            scope_id: 0,
        }),
    }
}

impl network::Host for Host {
    fn network_error_code(&mut self, _: Resource<network::Error>) -> Result<Option<ErrorCode>> {
        Ok(None)
    }

    fn convert_error_code(&mut self, error: SocketError) -> Result<ErrorCode> {
        error.0
    }
}

impl instance_network::Host for Host {
    /// There is one network, so its handle needs no entry in the table.
    fn instance_network(&mut self) -> Result<Resource<Network>> {
        Ok(Resource::new_own(0))
    }
}

impl network::HostNetwork for Host {
    fn drop(&mut self, _: Resource<Network>) -> Result<()> {
        Ok(())
    }
}

pub struct Lookup {
    name: String,
    /// `Ok(None)` once the program has taken the address.
    answer: WasiResult<Option<IpAddr>>,
    _memory: Reservation,
}

impl Ready for Lookup {
    fn ready(&mut self, wasi: &mut WasiContext) -> WasiResult {
        if let Err(WasiStop::Blocked(_)) = self.answer {
            self.answer = wasi.resolve(&self.name).map(Some);
        }
        self.answer.map(drop)
    }
}

impl ip_name_lookup::Host for Host {
    fn resolve_addresses(
        &mut self,
        _: Resource<Network>,
        name: String,
    ) -> SocketResult<Resource<Lookup>> {
        let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
        if !(1..=HOST_BYTES_MAX as usize).contains(&name.len())
            || !(name.bytes().all(is_valid) || name.parse::<IpAddr>().is_ok())
        {
            return Err(ErrorCode::InvalidArgument.into());
        }
        let lookup = Lookup {
            _memory: self.budget.reserve(name.capacity())?,
            answer: self.with(|_, wasi| wasi.resolve(&name).map(Some))?,
            name,
        };
        Ok(self.table.push(lookup)?)
    }
}

impl ip_name_lookup::HostResolveAddressStream for Host {
    fn resolve_next_address(
        &mut self,
        lookup: Resource<Lookup>,
    ) -> SocketResult<Option<IpAddress>> {
        self.with(|table, wasi| {
            let lookup = table.get_mut(&lookup)?;
            lookup.ready(wasi)?;
            let address = core::mem::replace(&mut lookup.answer, Ok(None))?;
            Ok(address.map(|address| match address.to_canonical() {
                IpAddr::V4(address) => IpAddress::Ipv4(address.octets().into()),
                IpAddr::V6(address) => IpAddress::Ipv6(address.segments().into()),
            }))
        })?
    }

    fn subscribe(&mut self, lookup: Resource<Lookup>) -> Result<Resource<Pollable>> {
        self.subscribe_to(&lookup)
    }

    fn drop(&mut self, lookup: Resource<Lookup>) -> Result<()> {
        self.delete(lookup)
    }
}

impl udp_create_socket::Host for Host {
    fn create_udp_socket(&mut self, _: IpAddressFamily) -> SocketResult<Resource<udp::UdpSocket>> {
        Err(ErrorCode::NotSupported.into())
    }
}

impl udp::Host for Host {}

/// Implements a resource that no program can obtain, although every C library imports it.
macro_rules! udp_resource {
    ($interface:path, $resource:ty; $($name:ident($($argument:ty),*) -> $result:ty;)*) => {
        impl $interface for Host {
            $(fn $name(&mut self, _: Resource<$resource>, $(_: $argument),*) -> $result {
                Err(Error::msg("UDP is not supported").into())
            })*
        }
    };
}

udp_resource! {
    udp::HostUdpSocket, udp::UdpSocket;
    start_bind(Resource<Network>, IpSocketAddress) -> SocketResult;
    finish_bind() -> SocketResult;
    stream(Option<IpSocketAddress>)
        -> SocketResult<(Resource<IncomingDatagramStream>, Resource<OutgoingDatagramStream>)>;
    local_address() -> SocketResult<IpSocketAddress>;
    remote_address() -> SocketResult<IpSocketAddress>;
    address_family() -> Result<IpAddressFamily>;
    unicast_hop_limit() -> SocketResult<u8>;
    set_unicast_hop_limit(u8) -> SocketResult;
    receive_buffer_size() -> SocketResult<u64>;
    set_receive_buffer_size(u64) -> SocketResult;
    send_buffer_size() -> SocketResult<u64>;
    set_send_buffer_size(u64) -> SocketResult;
    subscribe() -> Result<Resource<Pollable>>;
    drop() -> Result<()>;
}

udp_resource! {
    udp::HostIncomingDatagramStream, IncomingDatagramStream;
    receive(u64) -> SocketResult<Vec<udp::IncomingDatagram>>;
    subscribe() -> Result<Resource<Pollable>>;
    drop() -> Result<()>;
}

udp_resource! {
    udp::HostOutgoingDatagramStream, OutgoingDatagramStream;
    check_send() -> SocketResult<u64>;
    send(Vec<udp::OutgoingDatagram>) -> SocketResult<u64>;
    subscribe() -> Result<Resource<Pollable>>;
    drop() -> Result<()>;
}
