//! The server of a shared path and its clients.

use super::model::Model;
use super::retained::{create, settle, start};
use super::runs::service;
use crate::shared_path::{FileServers, SandboxMember};
use crate::state::ScheduleState;
use rayos_base::prng::Prng;
use rayos_service_spec::ServiceSpec;
use rayos_service_spec::mounts::SharedMount;

fn servers() -> FileServers {
    FileServers([("/media".into(), "nfs".into())].into())
}

fn mounting(source: &str) -> ServiceSpec {
    let mut spec = ServiceSpec::default();
    let mount = SharedMount::parse(&format!("{source}:/data")).unwrap();
    spec.mounts.shared.push(mount);
    spec
}

/// Runs the server `nfs`, its clients `docker` and `web`, and `other`, which mounts another path.
fn cluster() -> Model {
    let mut model = Model::new(Prng::new(1), 3, None);
    create(&mut model, "docker", true, &[]);
    model.update_desired(|desired| {
        desired.file_servers = servers();
        for name in ["nfs", "other", "web"] {
            desired.services.insert(name.into(), service(name, 1, 10));
        }
        for (name, source) in [
            ("docker", "/media"),
            ("other", "/media2"),
            ("web", "/media/tv"),
        ] {
            let template = &mut desired.services.get_mut(name).unwrap().template;
            template.spec = mounting(source).into();
        }
    });
    start(&mut model, "docker");
    settle(&mut model);
    model
}

fn report_stopped(state: &mut ScheduleState, service: &str) {
    for replica in state.plan.replicas_of(service) {
        let report = state.reports.get_mut(&replica.node).unwrap();
        report.replicas.remove(&replica.id);
    }
}

#[test]
fn a_power_off_stops_the_server_after_its_last_client() {
    for clients in [["docker", "web"], ["web", "docker"]] {
        let mut state = cluster().nodes[0].state.clone();
        state.desired.power_offs.extend([(1, 0), (2, 0), (3, 0)]);

        for client in clients {
            assert_eq!(Vec::from_iter(state.services_in_use()), ["nfs"]);
            report_stopped(&mut state, client);
        }
        assert!(state.services_in_use().is_empty());
    }
}

#[test]
fn a_service_is_a_client_from_its_request_until_its_node_has_stopped_it() {
    let clients = |model: &Model| {
        let state = &model.nodes[0].state;
        Vec::from_iter(state.clients_of("nfs")).join(" ")
    };
    let mut model = cluster();
    assert_eq!(clients(&model), "docker web");

    model.update_desired(|desired| {
        for name in ["docker", "web"] {
            desired.services.get_mut(name).unwrap().replicas = 0;
        }
    });
    while model.running("web").count() > 0 {
        assert!(clients(&model).contains("web"));
        model.step(false);
    }
    settle(&mut model);
    assert_eq!(clients(&model), "");

    // This client fits on no node.
    model.update_desired(|desired| {
        let mut large = service("large", 1, 1000);
        large.template.spec = mounting("/media").into();
        desired.services.insert("large".into(), large);
    });
    settle(&mut model);
    assert_eq!(model.running("large").count(), 0);
    assert_eq!(clients(&model), "large");
}

#[test]
fn a_servers_sandbox_shuts_down_after_the_other_sandboxes_with_clients() {
    let media = mounting("/media/tv");
    let plain = ServiceSpec::default();
    let members = [
        (1, "nfs", &plain),
        (1, "sidecar", &media),
        (2, "web", &media),
        (2, "db", &plain),
        (3, "other", &plain),
    ];
    let members = members.map(|(sandbox, service, spec)| SandboxMember {
        sandbox,
        service,
        spec,
    });

    let awaited = |member| servers().client_sandboxes(member, &members);
    assert_eq!(awaited(&members[0]), [&2]);
    for member in &members[1..] {
        assert!(awaited(member).is_empty());
    }
}
