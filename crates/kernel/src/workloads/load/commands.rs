//! `device load`: generates and measures load on devices for tenants.

use super::Lookup;
use crate::net::network::Network;
use crate::security::Security;
use crate::subsystem::*;
use crate::workloads::load::SECONDS_MAX;
use crate::workloads::load::{LoadKind, LoadSpec, LoadView, Loads, RATE_MAX};
use alloc::vec::Vec;
use core::net::SocketAddr;
use rayos_base::quantity::parse_size;
use rayos_base::report::Report;
use rayos_base::sorted::SortedSet;
use rayos_base::subject::Subject;
use rayos_base::tenant::Tenant;
use rayos_base::time::Duration;
use rayos_config::{Configuration, Kind, Resource, ResourceError, Schema};
use rayos_policy::{LOAD_PROGRAM, Object, ObjectClass};
use rayos_socket::packet::Endpoint;
use serde::{Deserialize, Serialize};

const SECONDS: Argument = required(
    "SECONDS",
    ArgumentKind::Number {
        min: 1,
        max: SECONDS_MAX,
    },
)
.named("--seconds");
const TENANT: ArgumentKind = ArgumentKind::Tenant { min: 0 };
const GUEST: ArgumentKind = ArgumentKind::Tenant { min: 1 };
const DEVICE: Argument = required("DEVICE", ArgumentKind::Keyword(&LoadKind::NAMES));
const AMOUNT: Argument = required("AMOUNT", ArgumentKind::Text);
const TARGET: Argument = optional("TARGET", ArgumentKind::Text).named("--target");

pub(super) const COMMANDS: CommandTable = &[extend_command(
    "device",
    actions! {
        "tenant" [required("TENANT", GUEST)]
            "create a network interface for a tenant on the uplink",
            ADMINISTER, mutating(add_interface);
        "load" [] "show the latest load of each tenant", READ_ONLY, read_only(show);
        "load start" [
            required("TENANT", TENANT),
            DEVICE,
            AMOUNT,
            SECONDS,
            TARGET,
        ]
            "generate load on a device for a tenant, and measure it", ADMINISTER, mutating(start);
        "load stop" [required("TENANT", TENANT)] "stop the load of a tenant",
            ADMINISTER, mutating(stop);
    },
)];

/// The tenants that have a network interface of their own, which they need to generate network load.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct TenantInterfaces {
    tenants: SortedSet<u8>,
}

impl Resource for TenantInterfaces {
    const KIND: Kind = Kind::singleton("tenant-interfaces").per_node();
}

pub(super) const CONTROLLER: Controller = Controller {
    kinds: &[Schema::of::<TenantInterfaces>()],
    check: |config| {
        if config.singleton::<TenantInterfaces>().tenants.contains(&0) {
            Err(config.error::<TenantInterfaces>("", "tenant 0 is the kernel"))
        } else {
            Ok(())
        }
    },
    apply: apply_interfaces,
};

fn apply_interfaces(config: &Configuration, cx: &mut KernelContext) -> Vec<ResourceError> {
    const FULL: &str = "cannot add an interface: no network port, or too many interfaces";
    let now = cx.now();
    let mut missing = config.singleton::<TenantInterfaces>().tenants;
    cx.with(|network: &mut Network, cx| {
        let nics = &mut cx.machine;
        let handlers = &mut cx.handlers;
        let clients = network.stack().dhcp.views();

        for (tenant, index) in Vec::from_iter(clients.map(|it| (it.tenant, it.interface))) {
            if tenant == Tenant::KERNEL {
                continue;
            }
            let is_wanted = missing.remove(&(tenant.index() as u8));
            if !is_wanted {
                network.remove_tenant_interface(now, index, nics, handlers);
            }
        }

        let tenants = missing
            .range(1..)
            .filter_map(|it| Tenant::new((*it).into()));
        let mut errors = Vec::new();
        for tenant in tenants {
            let uplink = network.stack().uplink_port();
            let added = uplink.and_then(|port| {
                network
                    .add_tenant_interface(now, port, tenant, nics, handlers)
                    .ok()
            });
            if added.is_none() {
                errors.push(config.error::<TenantInterfaces>("", FULL));
            }
        }
        errors
    })
}

fn add_interface(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let tenant = invariant!(some call.tenant(0), "the catalog has checked it");
    let answer = "interface added; requesting an address by DHCP";
    change_setting(call, cx, answer, move |it: &mut TenantInterfaces| {
        it.tenants.insert(tenant.index() as u8);
    })
}

fn show(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let columns = columns![
        tenant device state target_per_s elapsed_ns done bytes denied failed
        operations_per_s throughput_bytes_per_s
    ];
    let mut table = report.table("loads", columns);
    for view in cx.get::<Loads>().view(cx.now()) {
        table.row(cells! {
            view.spec.tenant.index(), view.spec.work.name(),
            if view.is_running { "running" } else { "ended" }, view.spec.per_s, view.elapsed,
            view.done, view.bytes, view.denied, view.failed, per_second(&view, view.done),
            per_second(&view, view.bytes)
        });
    }
    Ok(())
}

/// Converts `amount` to a rate. Returns `None` if no time has passed yet.
fn per_second(view: &LoadView, amount: u64) -> Option<u64> {
    let nanos = u128::from(view.elapsed.as_nanos());
    let per_s = (u128::from(amount) * 1_000_000_000).checked_div(nanos)?;
    u64::try_from(per_s).ok()
}

fn start(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let tenant = invariant!(some call.tenant(0), "the catalog has checked it");
    let work = match call.text(DEVICE).unwrap_or_default() {
        "network" => LoadKind::Network {
            to: target(
                call.text(TARGET)
                    .ok_or_else(|| call.missing_argument(TARGET))?,
            )?,
        },
        "block" => LoadKind::Block { disk: 0 },
        "gpu" => LoadKind::Gpu,
        "input" => LoadKind::Input,
        _ => LoadKind::Console,
    };
    let spec = LoadSpec {
        tenant,
        work,
        per_s: amount(call.text(AMOUNT).unwrap_or_default())?,
        duration: Duration::from_secs(call.number(SECONDS).unwrap_or_default()),
    };
    cx.with(|loads: &mut Loads, cx| launch(loads, spec, cx))?;
    report.text("").line("started; see device load");
    Ok(CommandOutcome::Done)
}

fn stop(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let tenant = invariant!(some call.tenant(0), "the catalog has checked it");
    cx.get_mut::<Loads>().stop_load(tenant)?;
    report.text("").line("stopped");
    Ok(CommandOutcome::Done)
}

/// Records the launch with the security subsystem, then starts the load in its own security context.
fn launch(loads: &mut Loads, spec: LoadSpec, cx: &mut KernelContext) -> Result<(), &'static str> {
    let now = cx.now();
    if !loads.is_busy(spec.tenant) {
        let subject = Subject::Tenant(spec.tenant);
        let program = Object::new(ObjectClass::File, LOAD_PROGRAM);
        let work = spec.work.name();
        let per_s = spec.per_s;
        let description = format_args!("file={LOAD_PROGRAM} work={work} per_s={per_s}");
        let security = cx.get_mut::<Security>();
        security.authorize_launch(now, subject, &program, description)?;
    }
    loads.start_load(now, spec)
}

fn amount(word: &str) -> Result<u64, Failure> {
    parse_size(word)
        .filter(|amount| (1..=RATE_MAX).contains(amount))
        .ok_or_else(|| {
            Failure::new(format_args!(
                "invalid rate \"{}\"; use a number above 0, such as 5MB or 200",
                excerpt(word)
            ))
        })
}

fn target(word: &str) -> Result<Endpoint, Failure> {
    let address: Result<SocketAddr, _> = word.parse();
    let address = address.map_err(|_| {
        Failure::new(format_args!(
            "invalid target \"{}\"; use an address with a port, such as 10.0.2.2:9",
            excerpt(word)
        ))
    })?;
    Ok(Endpoint {
        address: address.ip(),
        port: address.port(),
    })
}
