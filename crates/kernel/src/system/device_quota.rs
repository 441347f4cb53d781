//! `device quota`, `device audit`: limits of tenants, and denied operations.

use crate::handlers::{
    AuditEvent, DeviceClass, DeviceHandlers, InputKind, QuotaKind, QuotaView, Resource,
};
use crate::subsystem::*;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::fixed::Text;
use rayos_base::quantity::Quantity;
use rayos_base::report::Report;
use rayos_base::report::Value;
use rayos_base::sorted::SortedMap;
use rayos_base::tenant::Tenant;
use rayos_base::unit::Unit;
use rayos_config::{Configuration, Kind, ResourceError, Schema};
use serde::{Deserialize, Serialize};

const TENANT: ArgumentKind = ArgumentKind::Tenant { min: 0 };
const QUOTA: Argument = required("QUOTA", ArgumentKind::Keyword(&Resource::NAMES));
const LIMIT: Argument = required("LIMIT", ArgumentKind::Text);

pub(crate) const COMMANDS: CommandTable = &[extend_command(
    "device",
    actions! {
        "quota" [optional("TENANT", TENANT)]
            "show the quotas of tenants, their usage and their denials", READ_ONLY, read_only(show);
        "quota set" [
            required("TENANT", TENANT),
            QUOTA,
            LIMIT,
        ]
            "set a quota of a tenant", ADMINISTER, mutating(set);
        "audit" [] "show denied operations, console input and quota changes", AUDIT, read_only(audit);
    },
)];

/// The keyword for no limit.
const NONE: &str = "none";

fn show(call: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let wanted = call.tenant(0);
    let handlers = &cx.handlers;
    let tenants = || selected_tenants(handlers, wanted);
    let columns = columns![tenant quota limit used high_water unit denied];
    let mut table = report.table("quotas", columns);
    for tenant in tenants() {
        for quota in handlers.quotas(tenant) {
            table.row(cells! {
                tenant.index(), quota.resource.name(), limit_value(quota.limit),
                held_value(&quota, quota.used), held_value(&quota, quota.high_water),
                quota.resource.unit(), quota.denied
            });
        }
    }
    let columns = columns![tenant device allowed denied bytes];
    let mut table = report.table("operations", columns);
    for tenant in tenants() {
        for device in DeviceClass::ALL {
            let counts = handlers.counts(tenant, device);
            table.row(cells! {
                tenant.index(), device.name(), counts.allowed, counts.denied, counts.bytes
            });
        }
    }
    report_inputs(handlers, wanted, report);
    Ok(())
}

fn selected_tenants(
    handlers: &DeviceHandlers,
    wanted: Option<Tenant>,
) -> impl Iterator<Item = Tenant> {
    handlers
        .tenants()
        .filter(move |_| wanted.is_none())
        .chain(wanted)
}

fn report_inputs(handlers: &DeviceHandlers, wanted: Option<Tenant>, report: &mut Report) {
    let mut table = report.table("input events", columns![tenant key mouse touch]);
    for tenant in selected_tenants(handlers, wanted) {
        let [key, mouse, touch] = InputKind::ALL.map(|kind| handlers.input_count(tenant, kind));
        table.row(cells! { tenant.index(), key, mouse, touch });
    }
}

fn set(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let word = call.text(LIMIT).unwrap_or_default();
    let tenant = call.tenant(0).ok_or_else(|| call.missing_argument(0))?;
    let resource = call.text(QUOTA).and_then(Resource::parse);
    let resource = resource.ok_or_else(|| call.missing_argument(QUOTA))?;
    let limit = parse_limit(word, resource)?;
    let key = resource.name();
    let shown = describe_limit(limit, resource);
    let answer = format!("{key} of tenant {tenant} set to {shown}");
    if tenant.is_temporary() {
        let now = cx.now();
        cx.handlers.set_quota(now, tenant, resource, limit);
        report.text("").line(&*answer).line(TEMPORARY_TENANT_NOTE);
        return Ok(CommandOutcome::Done);
    }
    let value = word
        .parse::<i64>()
        .map_or_else(|_| word.into(), serde_json::Value::from);
    configure(call, cx, move |config, _| {
        config.update(&format!("tenant-{tenant}"), |it: &mut QuotaConfig| {
            it.0.insert(key.into(), value.clone())
        });
        Ok(answer.clone())
    })
}

/// A tenant's limits by the name of the quota. Each is a number, or text such as `5MB` or `none`.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct QuotaConfig(SortedMap<String, serde_json::Value>);

impl rayos_config::Resource for QuotaConfig {
    const KIND: Kind = Kind::named("quota").overridable();
}

impl QuotaConfig {
    fn limit(&self, tenant: Tenant, resource: Resource) -> Result<Option<u64>, Failure> {
        match self.0.get(resource.name()) {
            None => Ok(resource.default_limit(tenant)),
            Some(serde_json::Value::String(word)) => parse_limit(word, resource),
            Some(number) => parse_limit(&format!("{number}"), resource),
        }
    }
}

pub(super) const CONTROLLER: Controller = Controller {
    kinds: &[Schema::of::<QuotaConfig>()],
    check,
    apply,
};

fn check(config: &Configuration) -> Result<(), ResourceError> {
    for (name, quotas) in config.all::<QuotaConfig>() {
        let error = |failure: Failure| config.error::<QuotaConfig>(name, failure);
        let tenant = tenant_named(name).map_err(|it| error(it.into()))?;
        for key in quotas.0.keys() {
            let resource = Resource::parse(key).ok_or("unknown quota; see device quota".into());
            let limit = resource.and_then(|it| quotas.limit(tenant, it));
            limit.map_err(|it| error(it).at(key))?;
        }
    }
    Ok(())
}

fn apply(config: &Configuration, cx: &mut KernelContext) -> Vec<ResourceError> {
    let now = cx.now();
    for tenant in Tenant::all().filter(|it| !it.is_temporary()) {
        let wanted: QuotaConfig = config.get(&format!("tenant-{tenant}")).unwrap_or_default();
        for quota in Vec::from_iter(cx.handlers.quotas(tenant)) {
            if let Ok(limit) = wanted.limit(tenant, quota.resource)
                && limit != quota.limit
            {
                cx.handlers.set_quota(now, tenant, quota.resource, limit);
            }
        }
    }
    Vec::from_iter(check(config).err())
}

fn describe_limit(limit: Option<u64>, resource: Resource) -> String {
    limit.map_or(NONE.into(), |it| format!("{it} {}", resource.unit()))
}

fn parse_limit(word: &str, resource: Resource) -> Result<Option<u64>, Failure> {
    match read_limit(word, resource) {
        None if word != NONE => Err(Failure::invalid_limit(word, resource.unit())),
        limit => Ok(limit),
    }
}

/// Parses a limit as a whole number in the quota's unit.
fn read_limit(word: &str, resource: Resource) -> Option<u64> {
    let unit = match resource {
        Resource::GpuMemory | Resource::BlockSpace | Resource::NetworkIn | Resource::NetworkOut => {
            Unit::Bytes
        }
        _ => Unit::PerSecond,
    };
    let Quantity {
        numerator,
        denominator,
    } = Quantity::parse(word, unit)?;
    let denominator = i128::from(denominator);
    (numerator % denominator == 0).then(|| u64::try_from(numerator / denominator).ok())?
}

fn audit(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let handlers = &cx.handlers;
    report
        .fields("audit")
        .count("kept", handlers.audit_records().len() as u64)
        .count("dropped", handlers.lost_record_count());
    let columns = columns![at_ns tenant event operation count];
    let mut table = report.table("operations", columns);
    for record in handlers.audit_records() {
        let (event, what, times) = describe(&record.event);
        table.row(cells! { record.at, record.tenant.index(), event, what.as_str(), times });
    }
    Ok(())
}

type Description = Text<128>;

fn describe(event: &AuditEvent) -> (&'static str, Description, u64) {
    match event {
        AuditEvent::Denied {
            resource,
            limit,
            requested,
            times,
        } => {
            let name = resource.name();
            let unit = resource.unit();
            let what = match resource.kind() {
                QuotaKind::Rate => Text::format(format_args!("{name}: exceeded {limit} {unit}")),
                QuotaKind::Held | QuotaKind::Bound => Text::format(format_args!(
                    "{name}: requested {requested}, limit {limit} {unit}"
                )),
            };
            ("denied", what, *times)
        }
        AuditEvent::Forbidden {
            capability,
            reason,
            times,
        } => {
            let what = Text::format(format_args!("{}: {reason}", capability.name()));
            ("forbidden", what, *times)
        }
        AuditEvent::Used { capability, times } => {
            let what = Text::format(format_args!("{}: audited", capability.name()));
            ("used", what, *times)
        }
        AuditEvent::ConsoleLine { text } => ("console line", Text::truncated(text), 1),
        AuditEvent::QuotaSet {
            resource,
            before,
            after,
        } => {
            let name = resource.name();
            let [before, after] = [before, after].map(|it| describe_limit(*it, *resource));
            let what = Text::format(format_args!("{name}: changed from {before} to {after}"));
            ("quota set", what, 1)
        }
    }
}

fn limit_value(limit: Option<u64>) -> Value<'static> {
    limit.map_or(Value::Text(NONE), Value::Count)
}

/// Formats how much of a quota is in use. Rates and bounds have no usage, and are shown as a dash.
fn held_value(quota: &QuotaView, amount: Option<u64>) -> Value<'static> {
    match quota.resource.kind() {
        QuotaKind::Held => amount.into(),
        QuotaKind::Rate | QuotaKind::Bound => Value::Text("-"),
    }
}
