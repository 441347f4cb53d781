//! Relays one request from port 7000 to its pod's port 80, and saves the reply.

use std::io::{Read, Write};

use wasip2::sockets::instance_network::instance_network;
use wasip2::sockets::network::{IpAddressFamily, IpSocketAddress, Ipv4Address, Ipv4SocketAddress};
use wasip2::sockets::tcp::TcpSocket;
use wasip2::sockets::tcp_create_socket::create_tcp_socket;

struct Relay;
wasip2::cli::command::export!(Relay);

impl wasip2::exports::cli::run::Guest for Relay {
    fn run() -> Result<(), ()> {
        let network = instance_network();
        let listener = create_tcp_socket(IpAddressFamily::Ipv4).unwrap();
        listener
            .start_bind(&network, v4((0, 0, 0, 0), 7000))
            .unwrap();
        ready(&listener).finish_bind().unwrap();
        listener.start_listen().unwrap();
        ready(&listener).finish_listen().unwrap();
        let (_client, from_client, mut to_client) = ready(&listener).accept().unwrap();

        let server = create_tcp_socket(IpAddressFamily::Ipv4).unwrap();
        server
            .start_connect(&network, v4((127, 0, 0, 1), 80))
            .unwrap();
        let (mut from_server, to_server) = ready(&server).finish_connect().unwrap();
        let request = from_client.blocking_read(4096).unwrap();
        to_server.blocking_write_and_flush(&request).unwrap();
        let mut reply = Vec::new();
        from_server.read_to_end(&mut reply).unwrap();

        std::fs::write("/data/reply", reply).unwrap();
        to_client
            .write_all(&std::fs::read("/data/reply").unwrap())
            .unwrap();
        to_client.blocking_flush().map_err(drop)
    }
}

fn v4(address: Ipv4Address, port: u16) -> IpSocketAddress {
    IpSocketAddress::Ipv4(Ipv4SocketAddress { port, address })
}

fn ready(socket: &TcpSocket) -> &TcpSocket {
    socket.subscribe().block();
    socket
}
