//! The strategies: their preconditions, actions and verified effects.

use crate::clients::NetClients;
use crate::cmdline::foresight::RecoveryStrategy::{self, *};
use crate::foresight::Lookup;
use crate::mesh::gateway::Mesh;
use crate::net::network::Network;
use crate::storage::Storage;
use crate::subsystem::{KernelContext, TaskContext};
use crate::workloads::containers::{Containers, ProgramUsage};
use crate::workloads::name::Name;
use crate::workloads::nodes::evacuation;
use crate::workloads::reclaim;
use alloc::boxed::Box;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::failure::Failure;
use rayos_base::machine::PowerAction;
use rayos_base::time::{Duration, Instant};
use rayos_drivers::devices::ResetError;
use rayos_drivers::devices::entry::{DeviceStatus, DeviceView};
use rayos_drivers::pci::config::PciAddress;
use rayos_platform::memory::control::control;

pub(super) const ACTION_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a container may take to stop and to start again.
const RESTART_TIMEOUT: Duration = Duration::from_secs(180);
/// The maximum number of times that the containers' CPU share is halved. Three halvings leave an eighth of the original
/// share.
const HALVINGS_MAX: u32 = 3;
/// How long to measure the containers' CPU time when checking that throttling has worked.
const THROTTLE_CHECK: Duration = Duration::from_millis(500);

pub(super) const fn takes_target(strategy: RecoveryStrategy) -> bool {
    matches!(
        strategy,
        ShedLoad | RestartContainer | ResetNetwork | ResetDisplay | RestartSubsystem
    )
}

/// Checks that this machine supports the strategy.
pub(super) fn check_supported(
    strategy: RecoveryStrategy,
    cx: &KernelContext,
) -> Result<(), &'static str> {
    match strategy {
        Defragment => control().map(drop),
        ResetNetwork | ResetDisplay => {
            let is_present = !devices(strategy, "", cx).is_empty();
            if is_present {
                Ok(())
            } else {
                Err("no such device can be reset; see device list")
            }
        }
        _ => Ok(()),
    }
}

/// Checks that the strategy's preconditions hold now.
pub(super) fn check_preconditions(
    strategy: RecoveryStrategy,
    target: &str,
    cx: &KernelContext,
) -> Result<(), &'static str> {
    check_supported(strategy, cx)?;

    let containers = cx.get::<Containers>();
    let program = program(cx, target);
    let is_computing = || containers.table.programs().any(|it| it.is_computing);
    Err(match strategy {
        FlushCaches if cached(cx) == 0 => "nothing is cached",
        Throttle if !is_computing() => "no container keeps a core busy",
        Throttle if containers.throttle.halvings >= HALVINGS_MAX => {
            "containers are throttled to the minimum"
        }
        Degrade if containers.throttle.is_closed => "the node is already degraded",
        RestartContainer => return containers.table.check_restart(target),
        Drain => return evacuation::check(cx),
        ShedLoad => match program {
            None => "name a running container; see containers list",
            Some(it) if it.is_paused => "the container is paused",
            Some(it) if it.is_scheduled => "the cluster manages this container; use schedule move",
            Some(_) => return Ok(()),
        },
        RestartSubsystem => match cx.find_service(target) {
            Some((_, port)) if is_listening(cx, port) => return Ok(()),
            Some(_) => "this service is off, so there is nothing to restart",
            None if target.is_empty() => "name web, ssh or a disk; see disk list",
            None if devices(strategy, target, cx).is_empty() => {
                "no such service or disk; name web, ssh or one from disk list"
            }
            None => return Ok(()),
        },
        ResetNetwork | ResetDisplay if devices(strategy, target, cx).is_empty() => {
            "no such device can be reset; see device list"
        }
        CleanStorage if !containers.has_unused_images(cx) => "no unused images",
        _ => return Ok(()),
    })
}

/// Runs a strategy; succeeds only if its effect is observed.
pub(super) async fn run(
    cx: &mut TaskContext,
    strategy: RecoveryStrategy,
    target: &str,
) -> Result<(), Failure> {
    match strategy {
        Defragment => defragment(cx).await,
        FlushCaches => flush_caches(cx).await,
        Throttle => throttle(cx).await,
        // There is no observable effect until the next container is refused.
        Degrade => cx.with(|kernel, _| {
            kernel.get_mut::<Containers>().throttle.is_closed = true;
            Ok(())
        }),
        ShedLoad => {
            cx.with(|kernel, _| kernel.get_mut::<Containers>().table.shed(target))?;
            let is_paused = |kernel: &KernelContext| {
                program(kernel, target).is_some_and(|it| it.is_paused && !it.is_on_core)
            };
            verify(cx, is_paused, "the container has not paused").await
        }
        ResetNetwork | ResetDisplay | RestartSubsystem => {
            match cx.with(|kernel, _| kernel.find_service(target)) {
                Some((index, port)) => restart_service(cx, index, port).await,
                None => reset(cx, strategy, target).await,
            }
        }
        CleanStorage => {
            let free = |kernel: &KernelContext| kernel.get::<Storage>().files.stats()?.free_bytes();
            let before = cx.with(|kernel, _| free(kernel));
            Containers::prune_images(cx).await?;
            verify(cx, |kernel| free(kernel) > before, "no space was freed").await
        }
        RestartContainer => restart_container(cx, target).await,
        // The migrations can take minutes, in which other warnings must not have to wait.
        Drain => Box::pin(evacuation::begin(cx)).await,
        Reboot | Shutdown => {
            let action = if strategy == Reboot {
                PowerAction::Reboot
            } else {
                PowerAction::PowerOff
            };
            cx.with(|kernel, _| kernel.request_power_action(action));
            Ok(())
        }
    }
}

async fn verify(
    cx: &mut TaskContext,
    condition: impl Fn(&KernelContext) -> bool,
    error: &str,
) -> Result<(), Failure> {
    cx.wait_until(&condition).await;
    if !cx.with(|kernel, _| condition(kernel)) {
        return Err(error.into());
    }
    Ok(())
}

fn program<'a>(cx: &'a KernelContext, name: &str) -> Option<ProgramUsage<'a>> {
    cx.get::<Containers>()
        .table
        .programs()
        .find(|it| *it.name == *name)
}

async fn restart_container(cx: &mut TaskContext, name: &str) -> Result<(), Failure> {
    let before = cx.with(|kernel, _| kernel.now());
    cx.with(|kernel, _| {
        kernel.request_tick();
        kernel.get_mut::<Containers>().table.restart(before, name)
    })?;

    let is_new =
        |kernel: &KernelContext| program(kernel, name).is_some_and(|it| it.started > before);
    let is_over = |kernel: &KernelContext| {
        let container = kernel.get::<Containers>().table.get(name);
        is_new(kernel) || container.is_none_or(|it| !it.is_alive())
    };
    cx.wait_at_most(RESTART_TIMEOUT, &is_over).await;
    if !cx.with(|kernel, _| is_new(kernel)) {
        return Err("the container has not started again; see containers list".into());
    }
    Ok(())
}

async fn defragment(cx: &mut TaskContext) -> Result<(), Failure> {
    let fragmentation = control()?.fragmentation;
    let before = fragmentation();
    reclaim::defragment(cx).await?;
    let after = fragmentation();
    let is_better =
        after.scattered_bytes < before.scattered_bytes || after.unused_bytes > before.unused_bytes;
    if !is_better {
        return Err("no memory was gained".into());
    }
    Ok(())
}

fn cached(cx: &KernelContext) -> usize {
    cx.get::<NetClients>().resolver().cached_count(cx.now()) + cx.get::<Mesh>().gateway.idle.len()
}

async fn flush_caches(cx: &mut TaskContext) -> Result<(), Failure> {
    cx.with(|kernel, _| {
        kernel.get_mut::<NetClients>().flush_dns_cache();
        kernel.get_mut::<Mesh>().gateway.idle.expire_all();
    });
    verify(
        cx,
        |kernel| cached(kernel) == 0,
        "the caches have filled again",
    )
    .await
}

async fn throttle(cx: &mut TaskContext) -> Result<(), Failure> {
    let busy = |kernel: &KernelContext| -> (Instant, Vec<(Name, Duration)>) {
        let programs = kernel.get::<Containers>().table.programs();
        (
            kernel.now(),
            programs.map(|it| (it.name.clone(), it.busy)).collect(),
        )
    };
    let (halvings, (began, before)) = cx.with(|kernel, _| {
        let limits = &mut kernel.get_mut::<Containers>().throttle;
        limits.halvings += 1;
        (limits.halvings, busy(kernel))
    });
    cx.wait_until(|kernel| kernel.now() >= began + THROTTLE_CHECK)
        .await;
    let (ended, after) = cx.with(|kernel, _| busy(kernel));
    // Allow CPU time up to the midpoint between the new share and the old share.
    let allowed = (ended.since(began).as_nanos() * 3 / 2) >> halvings;
    let exceeds = |(name, was): &(Name, Duration)| {
        after
            .iter()
            .any(|it| it.0 == *name && it.1.as_nanos() > was.as_nanos() + allowed)
    };
    if before.iter().any(exceeds) {
        Err("a container still exceeds its share".into())
    } else {
        Ok(())
    }
}

/// Returns the devices to reset. If `target` is the name or address of a device, that is the only one. Otherwise it is
/// every device of the kind that the strategy resets.
fn devices(strategy: RecoveryStrategy, target: &str, cx: &KernelContext) -> Vec<PciAddress> {
    let view = cx.devices();
    let prefix = if strategy == ResetNetwork {
        "eth"
    } else {
        "disk"
    };
    let is_target = |it: &&DeviceView| {
        let is_addressed = target.is_empty() || PciAddress::parse(target) == Some(it.address);
        let units = view
            .units
            .iter()
            .filter(|unit| PciAddress::parse(&unit.controller) == Some(it.address));
        let mut labels = units.map(|unit| unit.label).chain([it.label]);
        match strategy {
            _ if it.state == DeviceStatus::Gone => false,
            ResetDisplay => it.is_virtual_display() && is_addressed,
            _ => labels.any(|label| label.starts_with(prefix) && (is_addressed || label == target)),
        }
    };
    view.devices
        .iter()
        .filter(is_target)
        .map(|it| it.address)
        .collect()
}

/// Names what the strategy acts on: its target or, if there is no target, the devices that it resets.
pub(super) fn target_names(strategy: RecoveryStrategy, target: &str, cx: &KernelContext) -> String {
    if !target.is_empty() || !matches!(strategy, ResetNetwork | ResetDisplay) {
        return target.into();
    }
    let addresses = devices(strategy, target, cx);
    let names: Vec<_> = addresses.iter().map(PciAddress::to_string).collect();
    names.join(",")
}

fn is_listening(cx: &KernelContext, port: u16) -> bool {
    let mut listeners = cx.get::<Network>().tcp().listeners();
    listeners.any(|it| it.port == port)
}

/// Restarts a service, even if it does not close its connections in time.
async fn restart_service(cx: &mut TaskContext, index: usize, port: u16) -> Result<(), Failure> {
    cx.with(|kernel, _| kernel.retire_subsystem(index));
    cx.wait_until(|kernel| kernel.is_subsystem_idle(index))
        .await;
    cx.with(|kernel, _| kernel.restart_subsystem(index));
    let is_back = |kernel: &KernelContext| is_listening(kernel, port);
    verify(
        cx,
        is_back,
        "it is not listening after the restart; see log",
    )
    .await
}

async fn reset(
    cx: &mut TaskContext,
    strategy: RecoveryStrategy,
    target: &str,
) -> Result<(), Failure> {
    for address in cx.with(|kernel, _| devices(strategy, target, kernel)) {
        cx.with(|kernel, _| kernel.machine.reset_device(address))
            .map_err(ResetError::reason)?;
        let is_back = |kernel: &KernelContext| {
            let view = kernel.devices();
            view.devices
                .iter()
                .any(|it| it.address == address && it.state == DeviceStatus::Driven)
        };
        verify(cx, is_back, "the device has not come back; see device list").await?;
    }
    Ok(())
}
