//! IP configuration and a request-counting web server, built on smoltcp.

use crate::arch::{self, Direct};
use crate::devices::{NETWORK, Registers};
use alloc::{vec, vec::Vec};
use core::net::Ipv4Addr;
use smoltcp::iface::{Config, Interface, SocketSet};
use smoltcp::phy::{Device, DeviceCapabilities, RxToken, TxToken};
use smoltcp::socket::{Socket, dhcpv4, tcp};
use smoltcp::time::Instant;
use smoltcp::wire::{EthernetAddress, Ipv4Cidr};
use virtio_drivers::device::net::{TxBuffer, VirtIONet};
use virtio_drivers::transport::InterruptStatus;

const CONNECTIONS: usize = 8;

struct Card(VirtIONet<Direct, Registers, 16>);
struct Received(Vec<u8>);

pub struct Network {
    card: Card,
    interface: Interface,
    sockets: SocketSet<'static>,
    subnet: Option<Ipv4Addr>,
    requests: u64,
}

fn now() -> Instant {
    Instant::from_micros(arch::now_us() as i64)
}

fn set_address(interface: &mut Interface, address: Ipv4Cidr) {
    interface.update_ip_addrs(|all| *all = [address.into()].into_iter().collect());
    say!("address {address}");
}

impl Network {
    /// Sets up the network. If `subnet` is given, the host part of the IP address comes from the MAC address. Otherwise
    /// DHCP is used.
    pub fn new(subnet: Option<Ipv4Addr>) -> Option<Self> {
        let mut card = Card(VirtIONet::new(arch::transport(NETWORK)?, 2048).ok()?);
        let hardware = card.0.mac_address();
        let mut config = Config::new(EthernetAddress(hardware).into());
        config.random_seed = arch::now_us();
        let mut interface = Interface::new(config, &mut card, now());
        let mut sockets = SocketSet::new(Vec::new());
        match subnet {
            Some(subnet) => set_address(
                &mut interface,
                Ipv4Cidr::new(subnet | Ipv4Addr::from_bits(hardware[5].into()), 24),
            ),
            None => _ = sockets.add(dhcpv4::Socket::new()),
        }
        for _ in 0..CONNECTIONS {
            let buffer = || tcp::SocketBuffer::new(vec![0; 4096]);
            sockets.add(tcp::Socket::new(buffer(), buffer()));
        }
        Some(Self {
            card,
            interface,
            sockets,
            subnet,
            requests: 0,
        })
    }

    /// Whether the card signalled a configuration change, which tells a cloned VM that it has a new MAC address.
    pub fn has_new_card(&mut self) -> bool {
        self.card
            .0
            .ack_interrupt()
            .contains(InterruptStatus::DEVICE_CONFIGURATION_INTERRUPT)
    }

    pub fn restart(self) -> Option<Self> {
        drop(self.card);
        Some(Self {
            requests: self.requests,
            ..Self::new(self.subnet)?
        })
    }

    /// Broadcasts a frame with the experimental EtherType 0x88b5.
    pub fn broadcast(&mut self) -> virtio_drivers::Result {
        let frame = [
            &[0xff; 6][..],
            &self.card.0.mac_address(),
            &[0x88, 0xb5],
            &[0; 1000],
        ]
        .concat();
        self.card.0.send(TxBuffer::from(&frame))
    }

    pub fn serve(&mut self) -> Option<u64> {
        self.serve_sockets();
        self.interface
            .poll(now(), &mut self.card, &mut self.sockets);
        self.serve_sockets();
        self.interface
            .poll_egress(now(), &mut self.card, &mut self.sockets);
        Some(self.interface.poll_at(now(), &self.sockets)?.total_micros() as u64)
    }

    fn serve_sockets(&mut self) {
        for (_, socket) in self.sockets.iter_mut() {
            match socket {
                Socket::Dhcpv4(client) => {
                    if let Some(dhcpv4::Event::Configured(lease)) = client.poll() {
                        set_address(&mut self.interface, lease.address);
                        if let Some(router) = lease.router {
                            _ = self.interface.routes_mut().add_default_ipv4_route(router);
                        }
                    }
                }
                Socket::Tcp(socket) if !socket.is_open() => _ = socket.listen(80),
                Socket::Tcp(socket) => {
                    let mut request = [0; 4096];
                    let length = socket.recv_slice(&mut request).unwrap_or(0);
                    if request[..length].ends_with(b"\r\n\r\n") {
                        self.requests += 1;
                        let answer = alloc::format!(
                            "HTTP/1.1 200 OK\r\nContent-Length: 11\r\n\r\n{:10}\n",
                            self.requests
                        );
                        _ = socket.send_slice(answer.as_bytes());
                    }
                    if socket.state() == tcp::State::CloseWait {
                        socket.close();
                    }
                }
            }
        }
    }
}

impl Device for Card {
    type RxToken<'a> = Received;
    type TxToken<'a> = &'a mut Self;

    fn receive(&mut self, _: Instant) -> Option<(Received, &mut Self)> {
        let buffer = self.0.receive().ok()?;
        let frame = Received(buffer.packet().to_vec());
        self.0.recycle_rx_buffer(buffer).ok()?;
        Some((frame, self))
    }

    fn transmit(&mut self, _: Instant) -> Option<&mut Self> {
        Some(self)
    }

    fn capabilities(&self) -> DeviceCapabilities {
        let mut capabilities = DeviceCapabilities::default();
        capabilities.max_transmission_unit = 1514;
        capabilities
    }
}

impl RxToken for Received {
    fn consume<R, F: FnOnce(&[u8]) -> R>(self, read: F) -> R {
        read(&self.0)
    }
}

impl TxToken for &mut Card {
    fn consume<R, F: FnOnce(&mut [u8]) -> R>(self, length: usize, fill: F) -> R {
        let mut buffer = self.0.new_tx_buffer(length);
        let result = fill(buffer.packet_mut());
        // Drop the frame if the card does not accept it, since any link may lose frames.
        _ = self.0.send(buffer);
        result
    }
}
