//! Brings the load balancers in line with the configuration.

use super::{BACKLOG, Balancer, Balancers, Counters, Lookup};
use crate::net::network::Network;
use crate::net::tls::TlsPort;
use crate::subsystem::{Controller, Failure, KernelContext};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use rayos_base::time::Duration;
use rayos_config::{Configuration, ResourceError, Schema};
use rayos_proxy::BALANCERS_MAX;
use rayos_proxy::group::BackendGroup;
use rayos_proxy::resources::{BalancerPlan, BalancerResource};
use rayos_proxy::settings::ProxySettings;

pub(super) const CONTROLLER: Controller = Controller {
    kinds: &[Schema::of::<BalancerResource>()],
    check: |config| plan(config).1.into_iter().next().map_or(Ok(()), Err),
    apply: |config, cx| cx.with(|balancers: &mut Balancers, cx| balancers.apply(config, cx)),
};

/// Returns the valid balancers, and the errors of the others.
fn plan(config: &Configuration) -> (Vec<BalancerPlan>, Vec<ResourceError>) {
    let mut plans = Vec::<BalancerPlan>::new();
    let mut errors = Vec::new();
    for (name, resource) in config.all::<BalancerResource>() {
        let error = |why: &'static str| config.error::<BalancerResource>(name, why);
        let port = (resource.port.get(), resource.udp);
        match resource.plan(config, name) {
            Err(error) => errors.push(error),
            // At boot, a balancer would get the port first, and lock the operator out.
            Ok(_) if matches!(port, (22 | 80 | 443, false)) => {
                errors.push(error("that port is reserved for SSH or the API").at("port"));
            }
            Ok(_) if plans.len() == BALANCERS_MAX => {
                errors.push(error("too many load balancers (at most 32); delete one"))
            }
            Ok(_) if plans.iter().any(|it| (it.port, it.settings.is_udp) == port) => {
                errors.push(error("another load balancer has that port; see lb status").at("port"));
            }
            Ok(plan) => plans.push(plan),
        }
    }
    (plans, errors)
}

impl Balancer {
    /// Whether the balancer can follow `plan` without opening its port again.
    pub(super) fn listens_as(&self, plan: &BalancerPlan) -> bool {
        let listener = |it: &ProxySettings| (it.is_udp, it.terminates_tls.then_some(it.alpn));
        !self.is_deleted
            && (&self.name, self.port) == (&plan.name, plan.port)
            && listener(&self.settings) == listener(&plan.settings)
    }

    fn update(&mut self, mut plan: BalancerPlan, network: &Network) -> Result<(), Failure> {
        let count = plan.servers.len();
        plan.servers.retain(|(it, _)| {
            it.port != self.port || !network.stack().is_local_address(it.address)
        });
        self.group.policy = plan.settings.policy.clone();
        self.settings = plan.settings;
        let weights = Vec::from_iter(
            plan.servers
                .iter()
                .map(|(address, it)| (*address, it.weight)),
        );
        self.group.set_backends(&weights);
        let mut result = Ok(());
        for (address, server) in &plan.servers {
            if self.group.set_admin_state(*address, server.state).is_err() {
                result = Err("too many servers: removed ones still have connections".into());
            }
        }
        if plan.servers.len() < count {
            Err("that is the port of the load balancer itself".into())
        } else {
            result
        }
    }
}

impl Balancers {
    fn apply(&mut self, config: &Configuration, cx: &mut KernelContext) -> Vec<ResourceError> {
        let (plans, mut errors) = plan(config);
        for balancer in &mut self.all {
            if balancer.is_deleted
                || balancer.is_published
                || plans.iter().any(|it| balancer.listens_as(it))
            {
                continue;
            }
            balancer.is_deleted = true;
            cx.with(|network: &mut Network, cx| match balancer.socket.take() {
                Some(socket) => {
                    network.close_udp_port(cx.now(), (&mut cx.machine, &mut cx.handlers), socket)
                }
                None => network.close_service(&mut self.ports, balancer.port),
            });
        }

        for plan in plans {
            let name = plan.name.clone();
            let index = self.all.iter().position(|it| it.listens_as(&plan));
            let index = index.map_or_else(|| self.create(&plan, None, cx), Ok);
            if let Err(failure) = index.and_then(|it| self.all[it].update(plan, cx.get())) {
                errors.push(config.error::<BalancerResource>(&name, failure));
            }
        }

        self.high_water = self.high_water.max(self.list().count());
        self.disable_barred_backends(cx.get::<Network>().directory.entries());
        // The sessions of deleted balancers and disabled servers close themselves.
        self.sessions.wake_all();
        errors
    }

    pub(super) fn create(
        &mut self,
        plan: &BalancerPlan,
        first_byte_timeout: Option<Duration>,
        cx: &mut KernelContext,
    ) -> Result<usize, Failure> {
        let port = plan.port;
        let settings = plan.settings.clone();
        let seed = u64::from_le_bytes(cx.random_bytes());

        let network = cx.get_mut::<Network>();
        let socket = settings
            .is_udp
            .then(|| network.open_udp_port(port))
            .transpose()?;
        if socket.is_none() {
            let opened = if settings.terminates_tls {
                network.open_tls_port(port, TlsPort::Standalone(settings.alpn))
            } else if let Some(timeout) = first_byte_timeout {
                network.open_service(&mut self.ports, port, timeout)
            } else {
                network.open_port(&mut self.ports, port, BACKLOG)
            };
            opened.map_err(|why| Failure::new(format_args!("port {port}: {why}")))?;
        }

        self.last_id += 1;
        self.all.push(Balancer {
            id: self.last_id,
            name: plan.name.clone(),
            port,
            socket,
            group: BackendGroup::new(settings.policy.clone(), seed),
            settings,
            counters: Counters::default(),
            is_deleted: false,
            is_published: false,
            first_byte_timeout,
            unanswered: BTreeMap::new(),
        });
        Ok(self.all.len() - 1)
    }
}
