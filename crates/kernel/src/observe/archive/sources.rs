//! Samples the services, volumes and routes of this node.
//!
//! They bypass the sampler, whose measurements name no project and go to every subscriber.

use super::Lookup;
use crate::mesh::gateway::Mesh;
use crate::storage::Storage;
use crate::subsystem::KernelContext;
use crate::workloads::containers::ContainerSettings;
use crate::workloads::containers::service::ServiceResource;
use crate::workloads::containers::volumes::catalog::{VolumeResource, key_of_storage};
use crate::workloads::schedule::inventory::{self, ContainerKind};
use crate::workloads::schedule::usage::{self, DockerServices};
use alloc::string::{String, ToString};
use rayos_base::measurement::Value::{Counter, Distribution, Gauge};
use rayos_base::sorted::SortedMap;
use rayos_config::{Configuration, Resource};
use rayos_monitoring::archive::{Metric, MetricArchive, Source, SubjectKind};
use rayos_planner::state::Binding;
use rayos_proxy::gateway::routes::MeshRoute;
use rayos_service_spec::project::ProjectName;
use rayos_volumes::{BLOCK_BYTES, VolumeCounters, VolumeOwner};

/// The services or the volumes of the configuration.
#[derive(Default)]
struct Subjects {
    projects: SortedMap<String, Option<String>>,
    /// Their names by those that Docker's clients show.
    aliases: SortedMap<String, String>,
}

impl Subjects {
    fn add(&mut self, name: &str, project: Option<&str>) {
        let known = self.projects.entry(name.into()).or_default();
        if known.is_none() {
            *known = project.map(String::from);
        }
    }

    fn project(&self, name: &str) -> Option<&str> {
        self.projects.get(name)?.as_deref()
    }

    fn find(&self, name: &str) -> Option<Source<'_>> {
        let by_alias = || self.projects.get_key_value(self.aliases.get(name)?);
        let (subject, project) = self.projects.get_key_value(name).or_else(by_alias)?;
        Some(Source {
            project: project.as_deref(),
            subject,
            instance: subject,
        })
    }
}

/// Says under which name, and in which project, something is recorded.
#[derive(Default)]
pub(super) struct Owners {
    generation: Option<u64>,
    services: Subjects,
    docker: DockerServices,
    volumes: Subjects,
}

impl Owners {
    pub(super) fn refresh(&mut self, cx: &KernelContext) {
        let generation = inventory::generation(cx);
        if self.generation == generation {
            return;
        }
        *self = Self {
            generation,
            ..Self::default()
        };

        let config = cx.config.current();
        for (key, volume) in config.all::<VolumeResource>() {
            self.add_volume(key, volume);
        }

        for view in inventory::containers(cx) {
            self.add_service(config, &view.service, &view.settings);
            self.services
                .aliases
                .insert(view.name.to_string(), view.service.clone());
            if view.kind == ContainerKind::Retained {
                let compose_service = view.settings.compose_service(&view.labels);
                if let Some(name) = &compose_service {
                    self.services.add(name, view.project.as_deref());
                }
                self.docker.insert(view.service.clone(), compose_service);
            }
        }

        for job in inventory::jobs(cx) {
            self.add_service(config, job.service().as_str(), job);
        }

        // The inventory has no machines.
        for name in config.of_kind(ServiceResource::KIND).into_keys() {
            if !self.services.projects.contains_key(name)
                && let Some(resource) = ServiceResource::get(config, Binding::Cluster, name)
                && let Ok(definition) = resource.definition(config, Binding::Cluster, name)
            {
                self.add_service(config, name, &definition.settings);
            }
        }
    }

    fn add_service(&mut self, config: &Configuration, name: &str, settings: &ContainerSettings) {
        let project = settings.project();
        self.services.add(name, project.map(ProjectName::as_str));
        for key in settings.spec.mounts.volume_names() {
            if self.volumes.project(key).is_none() {
                self.add_volume(key, VolumeResource::of(config, key, project));
            }
        }
    }

    fn add_volume(&mut self, key: &str, volume: VolumeResource) {
        // It becomes part of a stream's name.
        let project = volume.project.as_deref().and_then(ProjectName::parse);
        self.volumes
            .add(key, project.as_ref().map(ProjectName::as_str));
        self.volumes
            .aliases
            .insert(volume.name.to_string(), key.into());
    }

    pub(super) fn has_project(&self, project: &str) -> bool {
        let mut projects = self.services.projects.values().flatten();
        projects.any(|it| it == project)
    }

    /// Finds what exists now, by any of its names.
    pub(super) fn find<'a>(
        &'a self,
        cx: &'a KernelContext,
        kind: SubjectKind,
        name: &'a str,
    ) -> Option<Source<'a>> {
        match kind {
            SubjectKind::Node => None,
            SubjectKind::Service => {
                let mut source = self.services.find(name)?;
                if let Some(Some(compose_service)) = self.docker.get(source.subject) {
                    source.subject = compose_service.as_str();
                }
                Some(source)
            }
            SubjectKind::Volume => {
                let stored = cx
                    .get::<Storage>()
                    .volumes
                    .volume_named(VolumeOwner::Users, name);
                self.volumes
                    .find(name)
                    .or_else(|| stored.is_ok().then(|| self.volume(name)))
            }
            SubjectKind::Route => {
                let mut routes = cx.get::<Mesh>().gateway.registry.routes.iter();
                routes.find(|it| &*it.name == name).map(|it| self.route(it))
            }
        }
    }

    fn route<'a>(&'a self, route: &'a MeshRoute) -> Source<'a> {
        let target = route.to.first();
        Source {
            project: target.and_then(|(service, _)| self.services.project(service)),
            subject: &route.name,
            instance: &route.name,
        }
    }

    pub(super) fn volume<'a>(&'a self, storage_name: &'a str) -> Source<'a> {
        let key = key_of_storage(storage_name);
        Source {
            project: key.and_then(|it| self.volumes.project(it)),
            subject: key.unwrap_or(storage_name),
            instance: storage_name,
        }
    }
}

pub(super) fn record(cx: &KernelContext, owners: &mut Owners, archive: &mut MetricArchive) {
    owners.refresh(cx);
    usage::record(cx, &owners.docker, archive);
    record_volumes(cx, owners, archive);
    record_routes(cx, owners, archive);
}

fn record_volumes(cx: &KernelContext, owners: &Owners, archive: &mut MetricArchive) {
    let volumes = &cx.get::<Storage>().volumes;
    let mut record = |name: &str, used_bytes: u64, size_bytes: u64, counters: VolumeCounters| {
        let source = owners.volume(name);
        archive.record(source, Metric::VolumeUsed, Gauge(used_bytes));
        archive.record(source, Metric::VolumeSize, Gauge(size_bytes));
        archive.record(source, Metric::VolumeRead, Counter(counters.read_bytes));
        archive.record(
            source,
            Metric::VolumeWritten,
            Counter(counters.written_bytes),
        );
    };

    volumes.visit_volumes(VolumeOwner::Users, &mut |it| {
        record(
            it.name.as_str(),
            it.referenced_bytes,
            it.size_bytes,
            it.counters,
        );
    });

    // All nodes know a distributed volume, so only its writer records it.
    let distributed = volumes.distributed.volumes.iter().flatten();
    for volume in distributed.filter(|it| it.is_attached) {
        let size_bytes = volume.blocks.saturating_mul(BLOCK_BYTES as u64);
        let counters = volumes.distributed.counters.get(&volume.id).copied();
        record(
            volume.name.as_str(),
            volume.used_bytes,
            size_bytes,
            counters.unwrap_or_default(),
        );
    }
}

fn record_routes(cx: &KernelContext, owners: &Owners, archive: &mut MetricArchive) {
    for route in &cx.get::<Mesh>().gateway.registry.routes {
        let source = owners.route(route);
        let stats = &route.stats;
        archive.record(source, Metric::RouteRequests, Counter(stats.requests));
        archive.record(source, Metric::RouteErrors, Counter(stats.errors));
        archive.record(source, Metric::RouteLatency, Distribution(&stats.latency));
    }
}
