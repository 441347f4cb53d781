//! The stages of a check.

use crate::context::SecurityContext;
use crate::decision::DecisionReason;
use crate::label::{Label, Party};
use crate::level::SensitivityLevel;
use crate::object::{Object, ObjectClass};
use crate::verb::Verb;
use rayos_base::capability::Capability;

/// Mandatory: no read up, no write down, and isolated objects only for their owner.
pub(crate) fn check_levels(
    context: &SecurityContext,
    verb: Verb,
    label: &Label,
) -> Result<(), DecisionReason> {
    if label.level == SensitivityLevel::Isolated {
        let has_access = context.is_trusted || context.owner.uid == label.owner.uid;
        return if has_access {
            Ok(())
        } else {
            Err(DecisionReason::Isolated)
        };
    }
    if verb.observes() {
        return match context.level >= label.level {
            true => Ok(()),
            false => Err(DecisionReason::ReadUp),
        };
    }
    match context.is_trusted || context.level <= label.level {
        true => Ok(()),
        false => Err(DecisionReason::WriteDown),
    }
}

/// Discretionary: the object's mode, and the capabilities that the context may hold.
pub(crate) fn check_discretionary(
    context: &SecurityContext,
    verb: Verb,
    object: &Object<'_>,
    label: &Label,
) -> Result<(), DecisionReason> {
    let party = party(context, label);
    if !label.mode.allows(party, verb) {
        return Err(DecisionReason::Mode(party));
    }
    match required_capability(verb, object) {
        Some(capability) if !context.capabilities.named().contains(capability) => {
            Err(DecisionReason::Capability(capability))
        }
        _ => Ok(()),
    }
}

pub(crate) const fn party(context: &SecurityContext, label: &Label) -> Party {
    label.owner.party_of(context.owner)
}

/// The capability that the access requires, if any.
pub(crate) fn required_capability(verb: Verb, object: &Object<'_>) -> Option<Capability> {
    let changes = !verb.observes();
    match object.class {
        _ if verb == Verb::Administer => Some(Capability::Administer),
        ObjectClass::Command if changes => Some(Capability::Administer),
        ObjectClass::Network => Some(Capability::Net),
        ObjectClass::Device => match (object.name, changes) {
            ("network", _) => Some(Capability::Net),
            ("disk", false) => Some(Capability::DiskRead),
            ("disk", true) => Some(Capability::DiskWrite),
            ("gpu", _) => Some(Capability::Gpu),
            ("input", _) => Some(Capability::Input),
            ("console", false) => Some(Capability::ConsoleRead),
            ("console", true) => Some(Capability::ConsoleWrite),
            _ => None,
        },
        ObjectClass::Volume if changes => Some(Capability::DiskWrite),
        ObjectClass::Volume => Some(Capability::DiskRead),
        ObjectClass::Log if verb.observes() => Some(Capability::Audit),
        ObjectClass::Command | ObjectClass::File | ObjectClass::Key | ObjectClass::Log => None,
    }
}

/// The accesses that a device capability covers; the policy must allow all of them.
pub(crate) const fn accesses_of(capability: Capability) -> (&'static [Verb], Object<'static>) {
    match capability {
        Capability::Net => (&[Verb::Read, Verb::Write], Object::device("network")),
        Capability::DiskRead => (&[Verb::Read], Object::device("disk")),
        Capability::DiskWrite => (&[Verb::Write], Object::device("disk")),
        Capability::Gpu => (&[Verb::Write], Object::device("gpu")),
        Capability::Input => (&[Verb::Read], Object::device("input")),
        Capability::ConsoleRead => (&[Verb::Read], Object::device("console")),
        Capability::ConsoleWrite => (&[Verb::Write], Object::device("console")),
        Capability::Audit => (&[Verb::Read], Object::new(ObjectClass::Log, "audit")),
        Capability::Administer => (&[Verb::Administer], Object::command("security")),
    }
}
