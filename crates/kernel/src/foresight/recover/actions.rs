//! The strategies: their preconditions, actions and verified effects.

use crate::clients::Outbound;
use crate::config::foresight::Strategy::{self, *};
use crate::mesh::gateway::Mesh;
use crate::net::network::Network;
use crate::storage::Storage;
use crate::subsystem::{Around, Cx};
use crate::workloads::containers::{Containers, ProgramUse};
use crate::workloads::name::Name;
use crate::workloads::reclaim;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::failure::Failure;
use rayos_base::machine::PowerAction;
use rayos_base::time::{Duration, Instant};
use rayos_drivers::devices::ResetError;
use rayos_drivers::devices::view::DeviceView;
use rayos_drivers::pci::address::Address;
use rayos_platform::memory::control::control;

pub const LIMIT: Duration = Duration::from_secs(60);
/// Containers keep an eighth of their share.
const HALVINGS_MAX: u32 = 3;
/// For how long the CPU time of throttled containers is measured.
const THROTTLE_CHECK: Duration = Duration::from_millis(500);

pub const fn takes_target(strategy: Strategy) -> bool {
    matches!(
        strategy,
        ShedLoad | RestartContainer | ResetNetwork | ResetDisplay | RestartSubsystem
    )
}

/// Can this machine do it at all?
pub fn availability(strategy: Strategy, around: &Around) -> Result<(), &'static str> {
    match strategy {
        Defragment => control().map(drop),
        ResetNetwork | ResetDisplay => {
            let is_there = !devices(strategy, "", around).is_empty();
            is_there
                .then_some(())
                .ok_or("no such device can be reset; see device list")
        }
        _ => Ok(()),
    }
}

/// Is there something for it to do now?
pub fn check(strategy: Strategy, target: &str, around: &Around) -> Result<(), &'static str> {
    availability(strategy, around)?;
    let containers = around.get::<Containers>();
    let program = program(around, target);
    let is_computing = || containers.programs().any(|it| it.is_computing);
    Err(match strategy {
        FlushCaches if cached(around) == 0 => "nothing is cached",
        Throttle if !is_computing() => "no container keeps a core busy",
        Throttle if containers.restraint.halvings >= HALVINGS_MAX => {
            "containers are throttled to the minimum"
        }
        Degrade if containers.restraint.is_closed => "the node is already degraded",
        ShedLoad | RestartContainer => match program {
            None => "name a running container; see containers list",
            Some(it) if it.is_paused => "the container is paused",
            Some(it) if it.is_scheduled => "the cluster manages this container; use schedule move",
            Some(_) => return Ok(()),
        },
        RestartSubsystem => match around.find_service(target) {
            Some((_, port)) if is_listening(around, port) => return Ok(()),
            Some(_) => "this service is off, so there is nothing to restart",
            None if target.is_empty() => "name web, ssh or a disk; see disk list",
            None if devices(strategy, target, around).is_empty() => {
                "no such service or disk; name web, ssh or one from disk list"
            }
            None => return Ok(()),
        },
        ResetNetwork | ResetDisplay if devices(strategy, target, around).is_empty() => {
            "no such device can be reset; see device list"
        }
        CleanStorage if containers.unused_images() == 0 => "no unused images",
        _ => return Ok(()),
    })
}

/// Ends well only if the effect was seen.
pub async fn run(cx: &mut Cx, strategy: Strategy, target: &str) -> Result<(), Failure> {
    match strategy {
        Defragment => defragment(cx).await,
        FlushCaches => flush_caches(cx).await,
        Throttle => throttle(cx).await,
        // Nothing can be seen of it before the next container is refused.
        Degrade => cx.with(|around, _| {
            around.get_mut::<Containers>().restraint.is_closed = true;
            Ok(())
        }),
        ShedLoad => {
            cx.with(|around, _| around.get_mut::<Containers>().shed(target))?;
            let is_still = |around: &Around| {
                program(around, target).is_some_and(|it| it.is_paused && !it.is_on_core)
            };
            verify(cx, is_still, "the container has not paused").await
        }
        ResetNetwork | ResetDisplay | RestartSubsystem => {
            match cx.with(|around, _| around.find_service(target)) {
                Some(service) => restart_service(cx, service).await,
                None => reset(cx, strategy, target).await,
            }
        }
        CleanStorage => {
            let free = |around: &Around| around.get::<Storage>().files.measured()?.free_bytes();
            let before = cx.with(|around, _| free(around));
            Containers::prune(cx).await;
            verify(cx, |around| free(around) > before, "no space was freed").await
        }
        RestartContainer => {
            let before = cx.with(|around, _| around.now());
            Containers::restart(cx, target).await?;
            let is_new =
                |around: &Around| program(around, target).is_some_and(|it| it.started >= before);
            verify(cx, is_new, "the container has ended again").await
        }
        Reboot | Shutdown => {
            let action = if strategy == Reboot {
                PowerAction::Reboot
            } else {
                PowerAction::PowerOff
            };
            cx.with(|around, _| around.want_power(action));
            Ok(())
        }
    }
}

async fn verify(
    cx: &mut Cx,
    is_so: impl Fn(&Around) -> bool,
    otherwise: &str,
) -> Result<(), Failure> {
    cx.until(&is_so).await;
    Ok(cx
        .with(|around, _| is_so(around))
        .then_some(())
        .ok_or(otherwise)?)
}

fn program<'a>(around: &'a Around, name: &str) -> Option<ProgramUse<'a>> {
    around
        .get::<Containers>()
        .programs()
        .find(|it| *it.name == *name)
}

async fn defragment(cx: &mut Cx) -> Result<(), Failure> {
    let fragmentation = control()?.fragmentation;
    let before = fragmentation();
    reclaim::defragment(cx).await?;
    let after = fragmentation();
    let is_better =
        after.scattered_bytes < before.scattered_bytes || after.unused_bytes > before.unused_bytes;
    Ok(is_better.then_some(()).ok_or("no memory was gained")?)
}

fn cached(around: &Around) -> usize {
    around.get::<Outbound>().resolver().cached(around.now())
        + around.get::<Mesh>().gateway.idle.len()
}

async fn flush_caches(cx: &mut Cx) -> Result<(), Failure> {
    cx.with(|around, _| {
        around.get_mut::<Outbound>().forget_names();
        around.get_mut::<Mesh>().gateway.idle.expire();
    });
    verify(
        cx,
        |around| cached(around) == 0,
        "the caches have filled again",
    )
    .await
}

async fn throttle(cx: &mut Cx) -> Result<(), Failure> {
    let busy = |around: &Around| -> (Instant, Vec<(Name, Duration)>) {
        let programs = around.get::<Containers>().programs();
        (
            around.now(),
            programs.map(|it| (it.name.clone(), it.busy)).collect(),
        )
    };
    let (halvings, (began, before)) = cx.with(|around, _| {
        let restraint = &mut around.get_mut::<Containers>().restraint;
        restraint.halvings += 1;
        (restraint.halvings, busy(around))
    });
    cx.until(|around| around.now() >= began + THROTTLE_CHECK)
        .await;
    let (ended, after) = cx.with(|around, _| busy(around));
    // Half-way between the new share and the old one.
    let allowed = (ended.since(began).as_nanos() * 3 / 2) >> halvings;
    let exceeds = |(name, was): &(Name, Duration)| {
        after
            .iter()
            .any(|it| it.0 == *name && it.1.as_nanos() > was.as_nanos() + allowed)
    };
    match before.iter().any(exceeds) {
        true => Err("a container still exceeds its share".into()),
        false => Ok(()),
    }
}

/// The devices that a strategy resets: the one with that name or address, or all of its kind.
fn devices(strategy: Strategy, target: &str, around: &Around) -> Vec<Address> {
    let view = around.devices();
    let prefix = if strategy == ResetNetwork {
        "eth"
    } else {
        "disk"
    };
    let is_meant = |it: &&DeviceView| {
        let is_addressed = target.is_empty() || Address::parse(target) == Some(it.address);
        let units = view
            .units
            .iter()
            .filter(|unit| Address::parse(&unit.controller) == Some(it.address));
        let mut labels = units.map(|unit| unit.label).chain([it.label]);
        match strategy {
            _ if it.state == "gone" => false,
            ResetDisplay => it.is_virtual_display() && is_addressed,
            _ => labels.any(|label| label.starts_with(prefix) && (is_addressed || label == target)),
        }
    };
    view.devices
        .iter()
        .filter(is_meant)
        .map(|it| it.address)
        .collect()
}

/// What a strategy acts on: its target, or the devices that it resets without one.
pub fn subjects(strategy: Strategy, target: &str, around: &Around) -> String {
    if !target.is_empty() || !matches!(strategy, ResetNetwork | ResetDisplay) {
        return target.into();
    }
    let addresses = devices(strategy, target, around);
    let names: Vec<_> = addresses.iter().map(Address::to_string).collect();
    names.join(",")
}

fn is_listening(around: &Around, port: u16) -> bool {
    let mut listeners = around.get::<Network>().tcp().listeners();
    listeners.any(|it| it.port == port)
}

/// One that does not let its clients go in time is replaced all the same.
async fn restart_service(cx: &mut Cx, (place, port): (usize, u16)) -> Result<(), Failure> {
    cx.with(|around, _| around.retire(place));
    cx.until(|around| around.is_at_rest(place)).await;
    cx.with(|around, _| around.renew(place));
    let is_back = |around: &Around| is_listening(around, port);
    verify(cx, is_back, "it does not listen again; see the log").await
}

async fn reset(cx: &mut Cx, strategy: Strategy, target: &str) -> Result<(), Failure> {
    for address in cx.with(|around, _| devices(strategy, target, around)) {
        cx.with(|around, _| around.machine.reset_device(address))
            .map_err(ResetError::reason)?;
        let is_back = |around: &Around| {
            let view = around.devices();
            view.devices
                .iter()
                .any(|it| it.address == address && it.state == "driven")
        };
        verify(cx, is_back, "the device has not come back; see device list").await?;
    }
    Ok(())
}
