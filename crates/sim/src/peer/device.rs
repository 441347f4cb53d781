//! A port on a simulated segment as a smoltcp device.

use crate::segment::SegmentPort;
use smoltcp::phy::{Device, DeviceCapabilities, RxToken, TxToken};
use smoltcp::time::Instant;

const ETHERNET_HEADER_BYTES: usize = 14;

pub struct PortDevice {
    pub port: SegmentPort,
    pub mtu: usize,
}

impl Device for PortDevice {
    type RxToken<'a> = PortRxToken;
    type TxToken<'a> = PortTxToken<'a>;

    fn receive(&mut self, _: Instant) -> Option<(PortRxToken, PortTxToken<'_>)> {
        let arrived = PortRxToken(self.port.receive_bytes()?);
        Some((arrived, PortTxToken(&mut self.port)))
    }

    fn transmit(&mut self, _: Instant) -> Option<PortTxToken<'_>> {
        Some(PortTxToken(&mut self.port))
    }

    fn capabilities(&self) -> DeviceCapabilities {
        let mut capabilities = DeviceCapabilities::default();
        capabilities.max_transmission_unit = ETHERNET_HEADER_BYTES + self.mtu;
        capabilities
    }
}

pub struct PortRxToken(Vec<u8>);

impl RxToken for PortRxToken {
    fn consume<R, F: FnOnce(&[u8]) -> R>(self, read: F) -> R {
        read(&self.0)
    }
}

pub struct PortTxToken<'a>(&'a mut SegmentPort);

impl TxToken for PortTxToken<'_> {
    fn consume<R, F: FnOnce(&mut [u8]) -> R>(self, length: usize, write: F) -> R {
        let mut bytes = vec![0; length];
        let result = write(&mut bytes);
        self.0.send(&bytes);
        result
    }
}
