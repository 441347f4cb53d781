//! A balancer for each port that a scheduled service publishes.

use super::{Balancer, Balancers, Lookup};
use crate::net::directory::{DirectoryEntries, FIRST_BYTE_TIMEOUT, PublishedPort};
use crate::net::network::Network;
use crate::subsystem::KernelContext;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_base::time::{Duration, Instant};
use rayos_proxy::backend::AdminState;
use rayos_proxy::group::BalancePolicy;
use rayos_proxy::probe::HealthCheck;
use rayos_proxy::resources::BalancerPlan;
use rayos_proxy::settings::{Name, ProxySettings};
use rayos_tcp::TcpOptions;

/// As long as Linux tracks an idle connection to a port that Docker publishes.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5 * 24 * 3600);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The connections of one client to one port that no replica has answered yet. They may be waiting in the backlog of a
/// proxy port, where TCP cannot tell clients apart.
const UNANSWERED_PER_CLIENT_MAX: usize = 128;
/// Without keep-alive, a client that has vanished would hold a replica's slot until `IDLE_TIMEOUT`.
pub(super) const CLIENT_OPTIONS: TcpOptions = TcpOptions {
    nagle: true,
    keep_alive: Some(Duration::from_secs(60)),
};

#[derive(Default)]
pub(super) struct PublishedPorts {
    directory_version: u64,
    /// One for each port that could not be opened.
    pub errors: Vec<String>,
    pub retry_at: Option<Instant>,
}

fn plan(port: u16, published: &PublishedPort) -> BalancerPlan {
    let service = &published.service;
    BalancerPlan {
        // No configured balancer has a colon in its name.
        name: Name::truncated(&format!("{port}:{service}")),
        port,
        settings: ProxySettings {
            // The directory lists only ready replicas.
            policy: BalancePolicy {
                check: HealthCheck::None,
                ..BalancePolicy::default()
            },
            timeout: IDLE_TIMEOUT,
            sends_proxy_header: !published.is_routed,
            ..ProxySettings::default()
        },
        servers: Vec::new(),
    }
}

/// A replica takes the PROXY header for the first byte, so silent clients must be kept from its few slots here.
fn first_byte_timeout(port: &PublishedPort) -> Option<Duration> {
    (!port.is_routed).then_some(FIRST_BYTE_TIMEOUT)
}

impl Balancer {
    pub(super) fn maybe_add_unanswered(&mut self, client: IpAddr) -> bool {
        let count = self.unanswered.entry(client).or_default();
        if *count == UNANSWERED_PER_CLIENT_MAX {
            return false;
        }
        *count += 1;
        true
    }

    pub(super) fn remove_unanswered(&mut self, client: Option<IpAddr>) {
        if let Some(client) = client
            && let Some(count) = self.unanswered.get_mut(&client)
        {
            *count -= 1;
            if *count == 0 {
                self.unanswered.remove(&client);
            }
        }
    }
}

impl Balancers {
    pub(super) fn follow_directory(&mut self, cx: &mut KernelContext) {
        let now = cx.now();
        let directory = &cx.get::<Network>().directory;
        let is_retry_due = self.published.retry_at.is_some_and(|at| at <= now);
        if self.published.directory_version == directory.version() && !is_retry_due {
            return;
        }

        self.published = PublishedPorts {
            directory_version: directory.version(),
            ..PublishedPorts::default()
        };
        let wanted = directory.entries().published.clone();

        for balancer in self.all.iter_mut().filter(|it| it.is_published) {
            let port = balancer.port;
            let is_wanted = wanted.get(&port).is_some_and(|it| {
                balancer.listens_as(&plan(port, it))
                    && balancer.first_byte_timeout == first_byte_timeout(it)
            });
            if !is_wanted {
                balancer.is_deleted = true;
                cx.get_mut::<Network>().close_service(&mut self.ports, port);
            }
        }

        for (port, published) in wanted {
            let new = plan(port, &published);
            let index = self.all.iter().position(|it| it.listens_as(&new));
            match index.map_or_else(|| self.create(&new, first_byte_timeout(&published), cx), Ok) {
                Ok(index) => {
                    let weights = Vec::from_iter(published.replicas.iter().map(|it| (*it, 1)));
                    self.all[index].is_published = true;
                    self.all[index].group.set_backends(&weights);
                }
                Err(failure) => {
                    let error = format!("service {}: {}", published.service, failure.text);
                    self.published.errors.push(error);
                    self.published.retry_at = Some(now + RETRY_INTERVAL);
                }
            }
        }

        self.disable_barred_backends(cx.get::<Network>().directory.entries());
        self.sessions.wake_all();
    }

    pub(super) fn disable_barred_backends(&mut self, directory: &DirectoryEntries) {
        for balancer in self.all.iter_mut().filter(|it| !it.settings.is_udp) {
            let servers = Vec::from_iter(balancer.group.backends().iter().map(|it| it.address));
            for server in servers {
                let is_barred = if balancer.is_published {
                    // A client that only waits would never notice that the node has died.
                    directory.lost_addresses.contains(&server.address)
                } else {
                    // A client could send its own header, and so reach a port that is not published.
                    directory.is_proxy_port(server)
                };
                if is_barred {
                    // This fails only for a server that the group does not have.
                    let _ = balancer.group.set_admin_state(server, AdminState::Offline);
                }
            }
        }
    }
}
