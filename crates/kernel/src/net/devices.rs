//! Gives the IP stack the machine's NICs and the device handlers' quotas.

use crate::handlers::{DeviceHandlers, Operation};
use crate::subsystem::Machine;
use alloc::boxed::Box;
use rayos_base::network_port::NetworkPort;
use rayos_base::tenant::Tenant;
use rayos_base::time::Instant;
use rayos_drivers::limits::NETWORK_PORTS_MAX;
use rayos_ip::frame_port::remote_port;
use rayos_ip::nics::{FrameAdmission, NIC_COUNT, Nics};
use rayos_socket::packet::Direction;

const _: () = assert!(NIC_COUNT == NETWORK_PORTS_MAX);

impl Nics for Box<dyn Machine> {
    fn port(&mut self, index: usize) -> Option<&mut dyn NetworkPort> {
        (**self).port(index)
    }
}

impl FrameAdmission for DeviceHandlers {
    fn admit_received(&mut self, now: Instant, tenant: Tenant, frame: &[u8]) -> bool {
        let operation = Operation::NetworkReceive { bytes: frame.len() };
        let port = || remote_port(frame, Direction::In);
        self.admit_frame(now, tenant, operation, port).is_ok()
    }

    fn admit_sent(&mut self, now: Instant, tenant: Tenant, frame: &[u8]) -> bool {
        let operation = Operation::NetworkSend { bytes: frame.len() };
        let port = || remote_port(frame, Direction::Out);
        self.admit_frame(now, tenant, operation, port).is_ok()
    }

    fn admit_gathered(&mut self, now: Instant, tenant: Tenant, bytes: usize, port: u16) -> bool {
        let operation = Operation::NetworkSend { bytes };
        self.admit_frame(now, tenant, operation, || Some(port))
            .is_ok()
    }
}
