//! `device load`: generates and measures load on devices for tenants.

use crate::net::network::Network;
use crate::security::Security;
use crate::subsystem::*;
use crate::workloads::load::SECONDS_MAX;
use crate::workloads::load::{AMOUNT_MAX, LoadView, Loads, Order, Work};
use core::net::SocketAddr;
use rayos_base::quantity::Quantity;
use rayos_base::report::Report;
use rayos_base::subject::Subject;
use rayos_base::time::Duration;
use rayos_base::unit::Unit;
use rayos_policy::{Class, LOAD_PROGRAM, Object};
use rayos_socket::packet::Endpoint;

const SECONDS: Word = Word::Number {
    least: 1,
    most: SECONDS_MAX,
};
const TENANT: Word = Word::Tenant { least: 0 };
const GUEST: Word = Word::Tenant { least: 1 };
const WORK: Word = Word::Keyword(&Work::NAMES);

pub const ROWS: Rows = &[more(
    "device",
    actions! {
        "tenant" [required("TENANT", GUEST)]
            "create a network interface for a tenant on the first port",
            ADMINISTER, change(add_interface);
        "load" [] "show the latest load of each tenant", LOOK, look(show);
        "load start" [
            required("TENANT", TENANT),
            required("DEVICE", WORK),
            required("AMOUNT", Word::Text),
            required("SECONDS", SECONDS),
            optional("TARGET", Word::Text),
        ]
            "generate load on a device for a tenant, and measure it", ADMINISTER, change(start);
        "load stop" [required("TENANT", TENANT)] "stop the load of a tenant",
            ADMINISTER, change(stop);
    },
)];

/// A tenant needs an interface of its own to send from.
fn add_interface(
    call: &Call<'_>,
    around: &mut Around,
    report: &mut Report,
) -> Result<Then, Failure> {
    let Some(tenant) = call.tenant(0) else {
        return Ok(Then::Done);
    };
    let now = around.now();
    around.with(|network: &mut Network, around| {
        let (ports, handlers) = (&mut around.machine, &mut around.handlers);
        // On the first port, where addresses come from outside.
        let added = network.add_tenant_interface(now, 0, tenant, ports, handlers);
        added.map_err(|_| "cannot add an interface: no network port, or too many interfaces")
    })?;
    report
        .text("")
        .line("interface added; requesting an address by DHCP");
    Ok(Then::Done)
}

fn show(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let columns = columns![
        tenant device state asked_per_s elapsed_ns done bytes denied failed
        operations_per_s throughput_bytes_per_s
    ];
    let mut table = report.table("loads", columns);
    for view in around.get::<Loads>().view(around.now()) {
        table.row(cells! {
            view.order.tenant.index(), view.order.work.name(),
            if view.is_running { "running" } else { "ended" }, view.order.per_s, view.elapsed,
            view.done, view.bytes, view.denied, view.failed, per_second(&view, view.done),
            per_second(&view, view.bytes)
        });
    }
    Ok(())
}

/// Unknown before any time has passed.
fn per_second(view: &LoadView, amount: u64) -> Option<u64> {
    let nanos = u128::from(view.elapsed.as_nanos());
    let per_s = (u128::from(amount) * 1_000_000_000).checked_div(nanos)?;
    u64::try_from(per_s).ok()
}

fn start(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let Some(tenant) = call.tenant(0) else {
        // The catalog lets only numbers of tenants through.
        return Ok(Then::Done);
    };
    let work = match call.text(1).unwrap_or_default() {
        "network" => Work::Network {
            to: target(call.text(4).ok_or_else(|| call.misses(4))?)?,
        },
        "block" => Work::Block { disk: 0 },
        "gpu" => Work::Gpu,
        "input" => Work::Input,
        _ => Work::Console,
    };
    let order = Order {
        tenant,
        work,
        per_s: amount(call.text(2).unwrap_or_default())?,
        duration: Duration::from_secs(call.number(3).unwrap_or_default()),
    };
    around.with(|loads: &mut Loads, around| launch(loads, order, around))?;
    report.text("").line("started; see device load");
    Ok(Then::Done)
}

fn stop(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let Some(tenant) = call.tenant(0) else {
        return Ok(Then::Done);
    };
    around.get_mut::<Loads>().stop(tenant)?;
    report.text("").line("stopped");
    Ok(Then::Done)
}

/// A load is measured before it runs, in a context of its own.
fn launch(loads: &mut Loads, order: Order, around: &mut Around) -> Result<(), &'static str> {
    let now = around.now();
    if !loads.is_busy(order.tenant) {
        let subject = Subject::Tenant(order.tenant);
        let program = Object::new(Class::File, LOAD_PROGRAM);
        let (work, per_s) = (order.work.name(), order.per_s);
        let what = format_args!("file={LOAD_PROGRAM} work={work} per_s={per_s}");
        let security = around.get_mut::<Security>();
        security.launch(now, subject, &program, what)?;
    }
    loads.start(now, order)
}

fn amount(word: &str) -> Result<u64, Failure> {
    let quantity = Quantity::parse(word, Unit::Bytes);
    let amount = quantity.map(|own| own.numerator / i128::from(own.denominator));
    let amount = amount.and_then(|amount| u64::try_from(amount).ok());
    amount
        .filter(|amount| (1..=AMOUNT_MAX).contains(amount))
        .ok_or_else(|| {
            Failure::new(format_args!(
                "invalid rate \"{}\"; use a number above 0, such as 5MB or 200",
                shown(word)
            ))
        })
}

fn target(word: &str) -> Result<Endpoint, Failure> {
    let address: Result<SocketAddr, _> = word.parse();
    let address = address.map_err(|_| {
        Failure::new(format_args!(
            "invalid target \"{}\"; use an address with a port, such as 10.0.2.2:9",
            shown(word)
        ))
    })?;
    Ok(Endpoint {
        address: address.ip(),
        port: address.port(),
    })
}
