//! The gate, users, the policy, the audit trail and the measured boot.

pub mod accounts;
mod audit_share;
pub(crate) mod commands;
mod device_audit;
mod facts;
pub(crate) mod gate;
pub(crate) mod limits;
pub mod measured;
mod parse;
mod resources;
mod subsystem;
pub mod users;
mod workloads;

use crate::handlers::DeviceHandlers;
use crate::subsystem::{KernelContext, uses};
use alloc::boxed::Box;
use alloc::rc::Rc;
use device_audit::DeviceCursor;
use gate::GateCounts;
use measured::MeasuredBoot;
use measured::boot::MeasurementNumber;
use measured::record::PolicyRecord;
use measured::request::{TpmExchange, TpmRequest};
use rayos_audit::compliance::{ComplianceMonitor, SecretFacts};
use rayos_audit::{Anchor, AuditTrail};
use rayos_base::boot_inputs::{BootInputs, SizedDigest};
use rayos_base::digest::Digest;
use rayos_base::oneshot::{Receiver, Sender};
use rayos_base::pause::PauseCursor;
use rayos_base::sorted::SortedSet;
use rayos_base::tenant::Tenant;
use rayos_base::time::Duration;
use rayos_policy::Policy;
pub use subsystem::ENTRY;

uses!(Security);

/// The security state of a machine.
pub struct Security {
    pub policy: Policy,
    pub(crate) accounts: accounts::DataAccounts,
    pub users: Rc<users::UserTable>,
    pub audit: Box<AuditTrail>,
    pub(crate) device_audit: Box<DeviceCursor>,
    /// A test that needs more commands than a user's share allows sets this to zero.
    pub audit_share_window: Duration,
    pub compliance: ComplianceMonitor,
    pub measured: Box<MeasuredBoot>,
    gate: GateCounts,
    /// The policy epoch and subject count for which the device capability masks were last computed.
    enforced: Option<(u64, usize)>,
    /// The tenants that are allocated to workloads.
    allocated_tenants: SortedSet<Tenant>,
    /// Digests of the compiled programs already measured. The event log's capacity bounds this set.
    programs: SortedSet<Digest>,
    /// Receives the digest of the kernel's code once it has been computed.
    code: Option<Receiver<SizedDigest>>,
    /// The pending anchor, and the number of its measurement.
    anchoring: Option<(Anchor, MeasurementNumber)>,
    /// The state of the measured boot, as last recorded in the audit trail.
    audited: subsystem::AuditedBootState,
    secrets: SecretFacts,
    /// A seed that is saved on disk for the next boot's random number generator.
    next_boot_seed: Option<Digest>,
    pause_cursor: PauseCursor,
}

/// Boot-time inputs of the security subsystem.
pub struct SecuritySetup {
    pub inputs: BootInputs,
    /// The boot path.
    pub path: &'static str,
    /// An unpredictable seed.
    pub seed: Digest,
    pub secrets: SecretFacts,
    pub heap_bytes: usize,
}

impl Security {
    /// Allocates everything up front. Large parts are boxed one by one; otherwise they would
    /// all be on the stack at once.
    #[inline(never)]
    pub fn new(setup: SecuritySetup) -> Box<Self> {
        let seed = derive_seed(&setup.seed, b"tpm");
        let audit = Box::new(AuditTrail::new(&derive_seed(&setup.seed, b"audit")));
        Box::new(Self {
            policy: Policy::builtin(),
            accounts: accounts::DataAccounts::default(),
            users: Rc::default(),
            audit,
            device_audit: Box::default(),
            audit_share_window: audit_share::AUDIT_SHARE_WINDOW,
            compliance: ComplianceMonitor::new(),
            measured: MeasuredBoot::new(setup.inputs, setup.path, seed, setup.heap_bytes),
            gate: GateCounts::default(),
            enforced: None,
            allocated_tenants: SortedSet::new(),
            programs: SortedSet::new(),
            code: None,
            anchoring: None,
            audited: subsystem::AuditedBootState::default(),
            secrets: setup.secrets,
            next_boot_seed: None,
            pause_cursor: PauseCursor::default(),
        })
    }

    /// Returns the number of denied operations in the audit trail, including repeats that have no entry yet.
    pub fn operations_denied(&self, handlers: &DeviceHandlers) -> u64 {
        self.audit.operations_denied() + self.device_audit.uncopied_denials(handlers)
    }

    /// The active policy and the audit head, in the form stored in the TPM.
    pub fn policy_record(&self) -> PolicyRecord {
        let head = self.audit.head();
        PolicyRecord {
            policy_version: self.policy.version(),
            policy_digest: *self.policy.digest(),
            audit_head: head.hash,
            audit_entries: head.entries,
            stored: 0,
        }
    }
}

/// Starts a TPM request, with the owner secret from the settings.
pub fn request_tpm(
    cx: &mut KernelContext,
    request: TpmRequest,
    reply: Sender<TpmExchange>,
) -> Result<(), &'static str> {
    cx.with(|security: &mut Security, cx| {
        let current = security.policy_record();
        let owner = cx.boot_view().config.tpm_owner.as_ref();
        security
            .measured
            .start_request(reply, request, &current, owner)
    })
}

/// Derives a separate seed for each purpose, so that one does not reveal another.
fn derive_seed(seed: &Digest, purpose: &[u8]) -> Digest {
    rayos_base::digest::sha256(&[seed, purpose])
}
