//! The messages that a client sends (RFC 2131, table 5).

use crate::DhcpIdentity;
use crate::state::{Exchange, Offer};
use crate::wire::{DhcpMessage, DhcpMessageType, code};
use core::net::Ipv4Addr;
use rayos_base::fixed::Text;

/// The parameter request list; classless routes come before routers (RFC 3442).
const PARAMETERS: [u8; 12] = [
    code::SUBNET_MASK,
    code::ROUTES,
    code::ROUTERS,
    code::NAME_SERVERS,
    code::HOST_NAME,
    code::DOMAIN_NAME,
    code::INTERFACE_MTU,
    code::BROADCAST_ADDRESS,
    code::TIME_SERVERS,
    code::RENEW_TIME,
    code::REBIND_TIME,
    code::DOMAIN_SEARCH,
];

const VENDOR_CLASS: &str = "RayOS";
/// The largest IP packet that every Ethernet carries.
const MESSAGE_BYTES_MAX: u16 = 1500;

impl DhcpIdentity {
    pub(crate) fn discover(&self, exchange: &Exchange, wanted: Option<Ipv4Addr>) -> DhcpMessage {
        DhcpMessage {
            requested_address: wanted,
            ..self.base_request(DhcpMessageType::Discover, exchange)
        }
    }

    pub(crate) fn request_offered(&self, exchange: &Exchange, offer: &Offer) -> DhcpMessage {
        DhcpMessage {
            requested_address: Some(offer.address),
            server: Some(offer.server),
            ..self.base_request(DhcpMessageType::Request, exchange)
        }
    }

    pub(crate) fn request_previous(&self, exchange: &Exchange, address: Ipv4Addr) -> DhcpMessage {
        DhcpMessage {
            requested_address: Some(address),
            ..self.base_request(DhcpMessageType::Request, exchange)
        }
    }

    /// Builds a request to renew or rebind the lease. It carries the current address in `ciaddr`.
    pub(crate) fn request_extension(&self, exchange: &Exchange, address: Ipv4Addr) -> DhcpMessage {
        DhcpMessage {
            client_address: address,
            is_broadcast: false,
            ..self.base_request(DhcpMessageType::Request, exchange)
        }
    }

    pub(crate) fn inform(&self, exchange: &Exchange, address: Ipv4Addr) -> DhcpMessage {
        DhcpMessage {
            client_address: address,
            is_broadcast: false,
            ..self.base_request(DhcpMessageType::Inform, exchange)
        }
    }

    pub(crate) fn decline(
        &self,
        transaction: u32,
        address: Ipv4Addr,
        server: Ipv4Addr,
    ) -> DhcpMessage {
        DhcpMessage {
            requested_address: Some(address),
            server: Some(server),
            message: Text::truncated("another station uses this address"),
            ..self.base_message(DhcpMessageType::Decline, transaction)
        }
    }

    pub(crate) fn release(
        &self,
        transaction: u32,
        address: Ipv4Addr,
        server: Ipv4Addr,
    ) -> DhcpMessage {
        DhcpMessage {
            client_address: address,
            server: Some(server),
            ..self.base_message(DhcpMessageType::Release, transaction)
        }
    }

    /// Builds a message with the fields needed by all messages that expect a reply.
    fn base_request(&self, kind: DhcpMessageType, exchange: &Exchange) -> DhcpMessage {
        let mut message = self.base_message(kind, exchange.transaction);
        message.seconds = exchange.seconds;
        // Replies are normally unicast to the hardware address. In case a server or relay cannot do that, every second
        // attempt asks for a broadcast.
        message.is_broadcast = exchange.sent % 2 == 1;
        message.message_bytes_max = Some(MESSAGE_BYTES_MAX);
        message.vendor_class = Text::truncated(VENDOR_CLASS);
        message.parameters.host_name = self.host_name.clone();
        let pushed = message.parameter_list.extend_from_slice(&PARAMETERS);
        invariant!(pushed.is_ok(), "the parameter request list overflowed");
        message
    }

    /// Builds a message with the fields common to all client messages.
    fn base_message(&self, kind: DhcpMessageType, transaction: u32) -> DhcpMessage {
        DhcpMessage {
            client_id: self.client_id.clone(),
            ..DhcpMessage::new(kind, transaction, self.hardware_address)
        }
    }
}
