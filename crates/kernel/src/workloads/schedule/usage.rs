//! Records the usage of this node's containers and VMs, by service.

use super::{Lookup, Scheduler};
use crate::subsystem::KernelContext;
use crate::workloads::containers::{Container, ContainerState, Containers};
use crate::workloads::name::Name;
use crate::workloads::vm::Guests;
use alloc::string::String;
use rayos_base::measurement::Value::{Counter, Gauge, TimeCounter};
use rayos_base::sorted::SortedMap;
use rayos_base::time::Duration;
use rayos_monitoring::archive::{Metric, MetricArchive, Source, TOTAL};
use rayos_service_spec::lifecycle::RestartPolicy;
use rayos_service_spec::project::ProjectName;

/// The age at which a container of `docker run` gets its own metric series. The many short-lived containers of a CI
/// server thus get none.
const LONG_LIVED: Duration = Duration::from_secs(600);

/// Each container of the Docker API is a service of its own. This maps that service's name to the Compose service that
/// the container belongs to, if any.
pub(crate) type DockerServices = SortedMap<String, Option<Name>>;

pub(crate) fn record(cx: &KernelContext, docker: &DockerServices, archive: &mut MetricArchive) {
    let containers = cx.get::<Containers>().table.listed();
    for container in containers.filter(|it| it.is_alive()) {
        let settings = &container.settings;
        let service = service_of(cx, docker, container);
        let source = Source {
            project: settings.project().map(ProjectName::as_str),
            subject: service.as_deref().unwrap_or(TOTAL),
            instance: &settings.name,
        };

        let is_running = container.state() == ContainerState::Running;
        let is_ready = is_running && settings.parent.is_none() && container.probes.is_ready();
        let mut record = |metric, value| archive.record(source, metric, value);
        record(Metric::ServiceCpu, TimeCounter(container.busy));
        record(Metric::ServiceMemory, Gauge(container.memory_bytes as u64));
        record(Metric::ServiceReady, Gauge(is_ready.into()));
        record(
            Metric::ServiceRestarts,
            Counter(container.lifecycle.restarts().into()),
        );
        record(
            Metric::ServiceNetwork,
            Counter(container.network.meter.bytes),
        );
    }

    let replicas = &cx.get::<Scheduler>().state.plan.replicas;
    for machine in cx.get::<Guests>().summaries() {
        let Some(is_paused) = machine.is_paused else {
            continue;
        };
        let name = machine.settings.name.as_str();
        let mut machines = replicas.iter().filter(|it| it.needs.is_machine());
        let replica = machines.find(|it| it.name() == name);
        let source = Source {
            project: None,
            subject: replica.map_or(name, |it| it.service.as_str()),
            instance: name,
        };
        let busy = machine.statistics.busy;
        let memory_bytes = machine.settings.spec.memory_bytes as u64;
        archive.record(source, Metric::ServiceCpu, TimeCounter(busy));
        archive.record(source, Metric::ServiceMemory, Gauge(memory_bytes));
        archive.record(source, Metric::ServiceReady, Gauge((!is_paused).into()));
    }
}

/// Returns the service under which a container's usage is recorded, or `None` if the container counts only in the total
/// of its project.
fn service_of(cx: &KernelContext, docker: &DockerServices, container: &Container) -> Option<Name> {
    let settings = &container.settings;
    let service = settings.service();
    let Some(compose_service) = docker.get(service.as_str()) else {
        return Some(service.clone());
    };
    if compose_service.is_some() {
        return compose_service.clone();
    }
    let restarts = !matches!(settings.spec.lifecycle.restart, RestartPolicy::Never);
    let is_old = cx.now().since(container.lifecycle.started()) >= LONG_LIVED;
    (restarts || is_old).then(|| service.clone())
}
