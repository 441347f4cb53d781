//! The built-in policy.
//!
//! Operators may do everything, anonymous clients (`visitor`) may `look` at commands, and tenants may use the devices
//! that they hold capabilities for. Everything else is denied.

use crate::context::{CapabilityBits, ContextId, Owner, SecurityContext, SensitivityLevel};
use crate::limits::POLICY_CONTEXTS_MAX;
use crate::object::{Label, Name, ObjectClass, ObjectName, PermissionMode};
use rayos_base::capability::{Capability, CapabilitySet};
use rayos_base::subject::Subject;
use rayos_base::tenant::Tenant;

/// Names of the built-in contexts, in table order. The tenants' contexts come after them.
pub(crate) const CONTEXT_NAMES: [&str; 5] = ["kernel", "operator", "api", "visitor", "load"];
const KERNEL: ContextId = ContextId::at(0);
pub(crate) const OPERATOR: ContextId = ContextId::at(1);
const API: ContextId = ContextId::at(2);
const VISITOR: ContextId = ContextId::at(3);
pub(crate) const LOAD: ContextId = ContextId::at(4);
const TENANT_1: usize = CONTEXT_NAMES.len();
/// The number of built-in contexts; they cannot be removed.
pub(crate) const CONTEXTS: usize = CONTEXT_NAMES.len() + Tenant::STANDARD_COUNT - 1;

/// The name of the file object that a tenant executes when it starts a synthetic load.
pub const LOAD_PROGRAM: &str = "load";

/// The capabilities of tenants: all except `Audit` and `Administer`.
const DEVICES: CapabilitySet =
    CapabilitySet::ALL.without(CapabilitySet::of(Capability::Audit).with(Capability::Administer));

pub(crate) const RULES: [&str; 7] = [
    "allow kernel * *",
    "allow operator * *",
    "allow api * *",
    "allow visitor look command:*",
    "allow tenant-* read,write,connect device:*",
    "allow load read,write,connect device:*",
    "allow tenant-* execute file:load",
];

/// Returns the context that `subject` is in unless a transition has moved it.
pub(crate) const fn default_context(subject: Subject) -> ContextId {
    match subject {
        Subject::Tenant(tenant) => match tenant.index() {
            0 => KERNEL,
            number @ 1..Tenant::STANDARD_COUNT => ContextId::at(TENANT_1 + number - 1),
            number => ContextId::at(POLICY_CONTEXTS_MAX + number),
        },
        Subject::Console(_) | Subject::Ssh => OPERATOR,
        Subject::Api => API,
        Subject::Anonymous => VISITOR,
        Subject::User(_) => ContextId::at(POLICY_CONTEXTS_MAX + subject.index()),
    }
}

/// The built-in contexts, in the order of `CONTEXT_NAMES`.
pub(crate) fn contexts() -> impl Iterator<Item = SecurityContext> {
    let of = |name, level, id, capabilities, is_trusted| SecurityContext {
        name: Name::truncated(name),
        level,
        // Operators are in the kernel's group.
        owner: Owner {
            uid: id,
            gid: if is_trusted { 0 } else { id },
        },
        capabilities: CapabilityBits::from_set(capabilities),
        is_trusted,
    };

    let [kernel, operator, api, visitor, load] = CONTEXT_NAMES;
    let all = CapabilitySet::ALL;
    let fixed = [
        of(kernel, SensitivityLevel::Isolated, 0, all, true),
        of(operator, SensitivityLevel::Isolated, 1, all, true),
        of(api, SensitivityLevel::Isolated, 2, all, true),
        of(
            visitor,
            SensitivityLevel::Internal,
            65_534,
            CapabilitySet::NONE,
            false,
        ),
        of(load, SensitivityLevel::Private, 900, DEVICES, false),
    ];

    fixed
        .into_iter()
        .chain((1..Tenant::STANDARD_COUNT).map(tenant))
}

pub(crate) fn tenant(number: usize) -> SecurityContext {
    let id = 1_000 + number as u32;
    SecurityContext {
        name: Name::format(format_args!("tenant-{number}")),
        level: SensitivityLevel::Private,
        owner: Owner { uid: id, gid: id },
        capabilities: CapabilityBits::from_set(DEVICES),
        is_trusted: false,
    }
}

/// Labels the load program so that any subject may execute it, provided that a rule allows it.
pub(crate) fn labels() -> impl Iterator<Item = (ObjectName, Label)> {
    let label = Label {
        level: SensitivityLevel::Internal,
        owner: Owner::KERNEL,
        mode: PermissionMode::from_bits(0o755),
    };
    load_program()
        .into_iter()
        .map(move |object| (object, label))
}

/// Returns the transitions from tenant contexts to `LOAD`.
///
/// The kernel has no such transition, because it does other work while its synthetic loads run.
pub(crate) fn transitions() -> impl Iterator<Item = (ContextId, ObjectName)> {
    let from = (TENANT_1..CONTEXTS).map(ContextId::at);
    from.filter_map(|from| Some((from, load_program()?)))
}

fn load_program() -> Option<ObjectName> {
    ObjectName::new(ObjectClass::File, LOAD_PROGRAM)
}
