//! The endpoints for the engine as a whole.

use super::exchange::Exchange;
use super::volumes::{self, VolumeTable};
use super::{Lookup, images, inspect};
use crate::cluster::Cluster;
use crate::cmdline::VERSION;
use crate::security::users::Scope;
use crate::subsystem::{KernelContext, TaskContext};
use crate::workloads::containers::images::catalog::ImageCatalog;
use crate::workloads::schedule::inventory;
use crate::workloads::schedule::overview::{ClusterOverview, allocatable};
use alloc::boxed::Box;
use alloc::format;
use alloc::string::ToString;
use rayos_base::digest::{Hex, sha256};
use rayos_base::subject::Subject;
use rayos_docker::system::{EngineInfo, version};
use rayos_docker::{ApiError, StatusCode, SystemRoute};
use rayos_http::JSON_CONTENT_TYPE;
use rayos_planner::run::RunState;
use serde_json::json;

pub(super) async fn handle(
    cx: &mut TaskContext,
    exchange: &mut Exchange,
    route: SystemRoute,
) -> Result<(), ApiError> {
    let caller = cx.caller();
    let answer = match route {
        SystemRoute::Ping => {
            // Building images is not supported. Make clients use the classic builder instead of BuildKit, because it
            // posts to `/build` and shows the user the error message of that endpoint.
            exchange.add_header("Builder-Version", "1");
            exchange.add_header("Swarm", "inactive");
            exchange.reply(StatusCode::OK, "text/plain", b"OK");
            return Ok(());
        }
        SystemRoute::Version => version(VERSION, env!("RAYOS_BUILD_COMMIT")),
        SystemRoute::Info => cx
            .with(|cx, _| info(cx, exchange.caller.scope(), caller))
            .to_json(),
        SystemRoute::DiskUsage => return Box::pin(disk_usage(cx, exchange)).await,
        // There is no build cache, but `docker system prune` calls this endpoint too.
        SystemRoute::PruneBuildCache => json!({ "CachesDeleted": [], "SpaceReclaimed": 0 }),
    };
    exchange.reply_json(StatusCode::OK, &answer);
    Ok(())
}

async fn disk_usage(cx: &mut TaskContext, exchange: &mut Exchange) -> Result<(), ApiError> {
    let table = VolumeTable::read(cx, &exchange.caller).await;
    let (images, bytes) = Box::pin(images::disk_usage(cx, exchange)).await;

    let head = format!(r#"{{"LayersSize":{bytes},"Images":{images},"BuildCache":[],"Volumes":"#);
    exchange.start_stream(JSON_CONTENT_TYPE);
    exchange.write(cx, head.as_bytes()).await?;
    let mut entries = table.visible().map(volumes::disk_usage);
    volumes::write_array(cx, exchange, &mut entries).await?;

    exchange.write(cx, br#","Containers":"#).await?;
    Box::pin(inspect::write_disk_usage(cx, exchange)).await?;
    exchange.write(cx, b"}\n").await
}

fn info(cx: &KernelContext, scope: &Scope, caller: Subject) -> EngineInfo {
    // The engine's ID must be the same on all nodes, and must never change. So derive it from the seed of the cluster's
    // SSH host key, which has both properties.
    let seed = cx
        .get::<Cluster>()
        .keyring()
        .host_key_seed
        .unwrap_or_default();
    let mut info = EngineInfo {
        id: Hex(&sha256(&[b"rayos docker id", &seed])[..16]).to_string(),
        name: cx
            .boot_view()
            .config
            .name
            .as_deref()
            .unwrap_or("rayos")
            .into(),
        release: VERSION,
        time: cx.clock.at(cx.now()),
        images: ImageCatalog::new(cx, scope, caller).distinct().len(),
        nodes: ClusterOverview::new(cx).nodes_up(),
        ..EngineInfo::default()
    };

    for resources in allocatable(cx) {
        info.cpu_percent = info.cpu_percent.saturating_add(resources.cpu_percent);
        info.memory_bytes = info.memory_bytes.saturating_add(resources.memory_bytes);
    }

    for container in inventory::containers(cx).filter(|it| scope.sees(it.project.as_deref())) {
        match container.status.state {
            RunState::Running | RunState::Restarting => info.running += 1,
            RunState::Paused => info.paused += 1,
            RunState::Created | RunState::Exited => info.stopped += 1,
        }
    }
    info
}
