//! The address and the next step, which a new machine shows on its consoles.

use super::Lookup;
use crate::cluster::Cluster;
use crate::cluster::kv::Database;
use crate::net::Network;
use crate::storage::Storage;
use crate::subsystem::KernelContext;
use core::fmt;
use core::net::IpAddr;
use rayos_peer::AdmissionCode;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct NextStep {
    address: Option<IpAddr>,
    step: SetupStep,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SetupStep {
    Install { disk: usize },
    Reboot,
    Admit(AdmissionCode),
    Done { node: u8 },
}

impl NextStep {
    pub(super) fn find(cx: &KernelContext) -> Option<Self> {
        let step = if let Some(enrollment) = cx.config.enrollment {
            SetupStep::Done {
                node: enrollment.node,
            }
        } else if let Some(code) = cx.get::<Cluster>().admission_code() {
            // The reboot that follows an installation changes the code.
            if cx.get::<Storage>().has_run_install {
                SetupStep::Reboot
            } else {
                SetupStep::Admit(code)
            }
        } else if let Some(node) = cx.config.number_on_disk()
            && cx.get::<Database>().is_member() == Some(true)
        {
            SetupStep::Done { node }
        } else if cx.node_number().is_none() {
            SetupStep::Install {
                disk: cx.get::<Storage>().install_target()?,
            }
        } else {
            return None;
        };
        let network = cx.get::<Network>().stack().peer_network();
        let address = network.map(|own| own.address);
        Some(Self { address, step })
    }
}

impl fmt::Display for NextStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.address {
            Some(address) => writeln!(f, "This machine has the address {address}.")?,
            None => writeln!(f, "This machine has no address yet.")?,
        }
        match self.step {
            SetupStep::Install { disk } => {
                writeln!(f, "To install RayOS, type: install disk{disk}")
            }
            SetupStep::Reboot => writeln!(f, "Remove the stick, then type: reboot"),
            SetupStep::Admit(code) => {
                writeln!(
                    f,
                    "To add it, type on your first node: cluster admit {code}"
                )?;
                writeln!(f, "To use it alone for now, type here: cluster create")
            }
            SetupStep::Done { node } => writeln!(f, "It is node {node}; see status."),
        }
    }
}
