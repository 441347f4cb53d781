//! Pods: containers that share their loopback network, volumes and tenant.
//!
//! A pod exists as long as a container names it.
//!
//! Limits: `PODS_MAX`, each with `POD_CONTAINERS_MAX`.

use super::Containers;
use super::commands::{begin, discard, halt};
use super::container::{Container, State};
use super::image_commands::LIMIT;
use super::settings::Settings;
use crate::subsystem::*;
use crate::workloads::name::Name;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::metric::Usage;
use rayos_base::report::Report;
use rayos_base::tenant::Tenant;

limits! {
    /// Pods of a node; full ones hold all of its containers.
    PODS_MAX = 32;
    /// Containers of a pod: a server and its sidecars.
    POD_CONTAINERS_MAX = 4;
}

const POD: Argument = required("POD", Word::Text);

pub const ROWS: Rows = &[more(
    "containers",
    actions! {
        "pods" [] "list pods", LOOK, look(list);
        "pods start" [POD] "start all containers of a pod", ADMINISTER, change(start);
        "pods stop" [POD] "stop all containers of a pod", ADMINISTER, change(stop);
        "pods remove" [POD] "stop and remove all containers of a pod", ADMINISTER_TO_FILE, change(remove);
    },
)];

impl Settings {
    /// Does this container see the ports and volumes of the other one?
    pub fn shares_with(&self, other: &Self) -> bool {
        self.owner() == other.owner() || (self.pod.is_some() && self.pod == other.pod)
    }

    /// Why the two cannot be in one pod.
    fn conflict_with(&self, other: &Self) -> Option<String> {
        if self.tenant != other.tenant && other.tenant == Tenant::KERNEL {
            return Some("has a tenant of its own; leave out --tenant".into());
        }
        if self.tenant != other.tenant {
            return Some(format!(
                "belongs to tenant {0}; use --tenant {0}",
                other.tenant
            ));
        }
        if let Some(port) = self
            .listeners()
            .find(|port| other.listeners().any(|it| it == *port))
        {
            return Some(format!("already listens at port {port}"));
        }
        let (name, path) = other.volumes.iter().find(|(name, path)| {
            self.volumes
                .iter()
                .any(|own| (own.0 == *name) != (own.1 == *path))
        })?;
        Some(format!("already has the volume {name} at {path}"))
    }
}

impl Containers {
    fn pods(&self) -> BTreeSet<&str> {
        self.all
            .iter()
            .filter_map(|it| it.settings.pod.as_deref())
            .collect()
    }

    fn members(&self, pod: &str) -> impl Iterator<Item = &Container> + Clone {
        let own = self.all.iter().filter(|it| it.settings.beside.is_none());
        own.filter(move |it| it.settings.pod.as_deref() == Some(pod))
    }

    /// Does a new container fit into its pod?
    pub(super) fn check_pod(&self, settings: &Settings) -> Result<(), Failure> {
        let (Some(pod), None) = (&settings.pod, &settings.beside) else {
            return Ok(());
        };
        let mut members = self.members(pod);
        let why = match members.clone().count() {
            0 if self.pods().len() >= PODS_MAX => return Err("too many pods; remove one".into()),
            POD_CONTAINERS_MAX.. => {
                Some(format!("is full: it has {POD_CONTAINERS_MAX} containers"))
            }
            _ => members.find_map(|it| settings.conflict_with(&it.settings)),
        };
        why.map_or(Ok(()), |why| {
            Err(Failure::new(format_args!("pod {pod} {why}")))
        })
    }

    /// A container's own volumes, and then the others of its pod.
    pub(super) fn volumes_of(&self, settings: &Settings) -> Vec<(Name, String)> {
        let mut volumes = settings.volumes.clone();
        let members = settings.pod.iter().flat_map(|pod| self.members(pod));
        for volume in members.flat_map(|it| &it.settings.volumes) {
            if !volumes.contains(volume) {
                volumes.push(volume.clone());
            }
        }
        volumes
    }

    pub(super) fn pod_usages(&self) -> [Usage; 2] {
        let pods = self.pods();
        let largest = pods.iter().map(|pod| self.members(pod).count()).max();
        [
            usage!(PODS_MAX, used: pods.len()),
            // A full pod is normal.
            usage!(POD_CONTAINERS_MAX, used: largest.unwrap_or(0)).ring(),
        ]
    }
}

fn list(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let containers = around.get::<Containers>();
    let mut table = report.table(
        "pods",
        columns![pod tenant ready restarts memory_bytes containers],
    );
    for pod in containers.pods() {
        let members = || containers.members(pod);
        let names: Vec<&str> = members().map(|it| it.settings.name.as_str()).collect();
        let ready = members().filter(|it| it.state == State::Running && it.probes.is_ready());
        table.row(cells! {
            pod, members().map(|it| it.tenant().index()).find(|it| *it > 0),
            format!("{}/{}", ready.count(), names.len()).as_str(),
            members().map(|it| it.restarts).sum::<u32>(),
            members().map(|it| it.memory_bytes).sum::<usize>(), names.join(" ").as_str()
        });
    }
    Ok(())
}

/// The containers of the pod that a command names, if they are in a wanted state.
fn chosen(
    call: &Call<'_>,
    around: &Around,
    is_wanted: fn(State) -> bool,
) -> Result<Vec<Name>, Failure> {
    let members = around
        .get::<Containers>()
        .members(call.text(0).unwrap_or_default());
    members
        .clone()
        .next()
        .ok_or("no pod has that name; see containers pods")?;
    let wanted = members.filter(|it| is_wanted(it.state));
    Ok(wanted.map(|it| it.settings.name.clone()).collect())
}

fn start(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let names = chosen(call, around, |state| !state.is_alive())?;
    Ok(Then::wait(LIMIT, async move |mut cx| {
        for name in names {
            begin(&mut cx, &name).await?;
            cx.say(format_args!("started {name}"));
        }
        Ok(())
    }))
}

fn stop(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let names = chosen(call, around, State::is_alive)?;
    Ok(Then::wait(LIMIT, async move |mut cx| {
        for name in names {
            halt(&mut cx, &name).await;
            cx.say(format_args!("stopped {name}"));
        }
        Ok(())
    }))
}

fn remove(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let names = chosen(call, around, |_| true)?;
    Ok(Then::wait(LIMIT, async move |mut cx| {
        for name in names {
            halt(&mut cx, &name).await;
            discard(&mut cx, &name).await?;
            cx.say(format_args!("removed {name}"));
        }
        Ok(())
    }))
}
