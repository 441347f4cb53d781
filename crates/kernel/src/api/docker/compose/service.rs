//! Makes the containers of one service match the Compose file.
//!
//! A container is replaced in one of two ways:
//!
//! - *In place*, as by Compose: the new container is created under a temporary name, the old one is removed, and the
//!   new one is renamed and started.
//! - *Beside* the old one, if `update_config` has `order: start-first` or `failure_action: rollback`: the old container
//!   is *set aside*, which means renamed to `ID_old_NAME`. It is removed only when the new one is ready.
//!
//! The containers of a service are numbered, as in `shop-web-2`. An interrupted update can leave *duplicates*, two
//! containers with the same service and number. It can also leave a container with a temporary name. The next update
//! keeps one container for each number, and gives that container the regular name.
//!
//! Invariant: the new container has the old one's anonymous volumes, and a duplicate is removed only while the other
//! one exists. So some container always mounts those volumes.

use super::client::{Client, Member};
use super::{Outcome, PreparedService, in_context};
use crate::api::docker::FINISH_TIMEOUT;
use crate::api::docker::mounts::mount_points;
use crate::subsystem::{Failure, TaskContext};
use crate::workloads::containers::images::defaults;
use crate::workloads::containers::volumes::anonymous::unmounted_image_paths;
use crate::workloads::containers::volumes::initial_files::InitialFiles;
use crate::workloads::schedule::changes::maybe_preload;
use crate::workloads::schedule::inventory::ContainerView;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::time::Duration;
use rayos_compose::model::StartCondition;
use rayos_docker::SHORT_ID_DIGITS;
use rayos_docker::compose::{FailureAction, ServiceFile, inherit_volumes};
use rayos_planner::progress::RunGoal;
use rayos_planner::run::RunState;
use serde_json::Value;

/// The longest pause between two replacements, whatever `update_config.delay` says.
const DELAY_MAX: Duration = Duration::from_secs(3600);

pub(super) struct ServiceUpdate<'a> {
    client: &'a Client,
    service: &'a PreparedService,
    /// The replacements whose old containers still exist.
    pending: Vec<Replacement>,
    has_replaced: bool,
}

struct Replacement {
    name: String,
    old: ContainerView,
    /// The ID of the new container, once that exists.
    new: Option<String>,
}

/// What a container needs before its first start.
#[derive(Default)]
struct Startup {
    files: Vec<ServiceFile>,
    is_network_shared: bool,
}

impl Startup {
    /// Prepares and starts the container `id`. Returns `false` if the container was already running and was left alone.
    async fn maybe_start(
        &self,
        cx: &mut TaskContext,
        client: &Client,
        id: &str,
    ) -> Result<bool, Failure> {
        let mut view = client.find(cx, id).await?;

        // Containers that share a network namespace must be in one pod, and a running container cannot join a pod. The
        // containers that will share this one's namespace are created only after it has started. So put it into a pod
        // now, and stop it first if necessary.
        if self.is_network_shared && view.settings.spec.placement.pod.is_none() {
            Box::pin(client.stop(cx, id)).await?;
            Box::pin(client.share_network(cx, id)).await?;
            view = client.find(cx, id).await?;
        }
        if is_running(&view) {
            return Ok(false);
        }

        let files = &self.files;
        let has_files = cx.with(|kernel, _| kernel.config.current().contains::<InitialFiles>(id));
        if !files.is_empty() && view.status.starts == 0 && !has_files {
            Box::pin(client.copy_files(cx, &view, files)).await?;
        }

        client.start(cx, &view).await?;
        Ok(true)
    }
}

impl<'a> ServiceUpdate<'a> {
    pub(super) const fn new(client: &'a Client, service: &'a PreparedService) -> Self {
        Self {
            client,
            service,
            pending: Vec::new(),
            has_replaced: false,
        }
    }

    /// Updates the service's containers one at a time. Returning an error ends the whole command. With
    /// `failure_action: continue`, the failure of a container is added to `outcome` instead, and the update goes on.
    pub(super) async fn run(
        mut self,
        cx: &mut TaskContext,
        outcome: &mut Outcome<'a>,
    ) -> Result<(), Failure> {
        let service = self.service;
        let request = &service.request;
        let members = self.client.members(cx).await;
        if request.replicas > 0 {
            Box::pin(self.wait_for_dependencies(cx, &members)).await?;
            Box::pin(self.stop_dependents(cx, &members, &mut outcome.stopped)).await?;
        }

        let numbers = service.numbers(&members);
        let count = numbers.len();
        for (index, number) in numbers.into_iter().enumerate() {
            let is_last = index + 1 == count;
            match Box::pin(self.converge(cx, &members, number, is_last)).await {
                Ok(id) => outcome.awaited.push((service, id)),
                Err(why) => {
                    let why = Box::pin(self.roll_back(cx, why)).await;
                    if !matches!(request.update.on_failure, FailureAction::Continue) {
                        return Err(why);
                    }
                    outcome.failures.push(service.failure(&why));
                }
            }

            if !self.rolls_back() || is_last {
                Box::pin(self.remove_replaced(cx)).await?;
            }
        }
        Ok(())
    }

    const fn rolls_back(&self) -> bool {
        matches!(
            self.service.request.update.on_failure,
            FailureAction::Rollback
        )
    }

    async fn wait_for_dependencies(
        &self,
        cx: &mut TaskContext,
        members: &[Member],
    ) -> Result<(), Failure> {
        for (name, dependency) in &self.service.request.depends_on {
            let goal = match dependency.condition {
                // Services are updated in dependency order, so the dependency has already been started.
                StartCondition::Started => continue,
                StartCondition::Healthy => RunGoal::Healthy,
                StartCondition::Completed => RunGoal::Completed,
            };
            for member in members.iter().filter(|it| it.service == *name) {
                let Err(why) = self.client.wait(cx, &member.view.id, goal).await else {
                    continue;
                };
                if !dependency.is_optional {
                    return Err(in_context(&format!("depends on {name}"), &why));
                }
                let note = format!("the optional dependency {name} has failed: {}", why.text);
                self.client.print_notes(cx, Vec::from([note]));
            }
        }
        Ok(())
    }

    /// If a container of this service will be replaced, stops the containers of the services that depend on it with
    /// `restart: true`, and adds their IDs to `stopped`. Those containers start again later, when their own service is
    /// updated and its `depends_on` conditions are met.
    async fn stop_dependents(
        &self,
        cx: &mut TaskContext,
        members: &[Member],
        stopped: &mut Vec<String>,
    ) -> Result<(), Failure> {
        let service = self.service;
        if service.restarted_dependents.is_empty() {
            return Ok(());
        }
        let body = service.create_body(1, members);
        let mut own = members
            .iter()
            .filter(|it| it.service == service.request.name);
        if own.all(|it| service.is_current(&it.view, &body)) {
            return Ok(());
        }

        for member in members {
            if service.restarted_dependents.contains(&member.service) && is_running(&member.view) {
                stopped.push(member.view.id.clone());
                Box::pin(self.client.stop(cx, &member.view.id)).await?;
            }
        }
        Ok(())
    }

    /// Creates, replaces or starts the container with this number, and returns its ID.
    async fn converge(
        &mut self,
        cx: &mut TaskContext,
        members: &[Member],
        number: usize,
        is_last: bool,
    ) -> Result<String, Failure> {
        let client = self.client;
        let service = self.service;
        let name = service.request.container_name(number);
        let body = service.create_body(number, members);
        let is_current = |view: &ContainerView| service.is_current(view, &body);

        let is_own = |it: &&Member| it.service == service.request.name && it.number == number;
        let duplicates = members.iter().filter(is_own).map(|it| &it.view);
        let rank = |it: &&ContainerView| (is_running(it), is_current(it), it.created_unix_ns);
        let Some(mut kept) = duplicates.clone().max_by_key(rank) else {
            let id = client.create(cx, &name, &body).await?;
            Box::pin(self.startup().maybe_start(cx, client, &id)).await?;
            cx.print_line(format_args!("started {name}"));
            return Ok(id);
        };

        // If an interrupted update has set an old container aside, that container is the last one known to work. With
        // `failure_action: rollback`, keep it as a fallback until a container with the new settings is ready.
        let is_fallback =
            |it: &&ContainerView| self.rolls_back() && is_set_aside(it) && !is_current(it);
        let fallback = duplicates.clone().find(is_fallback);
        if let Some(old) = fallback
            && !is_current(kept)
        {
            kept = old;
        }

        // Clean up after an update that was interrupted.
        let is_needed = |view: &ContainerView| {
            view.id == kept.id || fallback.is_some_and(|it| it.id == view.id)
        };
        for other in duplicates.filter(|it| !is_needed(it)) {
            Box::pin(client.remove(cx, &other.id, Some(&kept.id))).await?;
        }
        if kept.name.as_str() != name {
            Box::pin(client.rename(cx, &kept.id, &name)).await?;
        }

        if !is_current(kept) {
            return Box::pin(self.replace(cx, kept, name, body, is_last)).await;
        }
        if let Some(old) = fallback {
            self.pending.push(Replacement {
                name,
                old: old.clone(),
                new: Some(kept.id.clone()),
            });
            Box::pin(self.startup().maybe_start(cx, client, &kept.id)).await?;
            client.wait(cx, &kept.id, RunGoal::Ready).await?;
            return Ok(kept.id.clone());
        }

        let is_started = Box::pin(self.startup().maybe_start(cx, client, &kept.id)).await?;
        let verb = if is_started { "started" } else { "unchanged" };
        cx.print_line(format_args!("{verb} {name}"));
        Ok(kept.id.clone())
    }

    /// Stops the container `from`, and starts the container `to`. If `name` is given, also removes `from` and renames
    /// `to` to `name`. The service is down between these steps, so they run to the end even if the user interrupts the
    /// command.
    async fn switch(
        &self,
        cx: &mut TaskContext,
        from: &str,
        to: &str,
        name: Option<&str>,
        startup: Startup,
    ) -> Result<(), Failure> {
        let client = self.client.clone();
        let from = String::from(from);
        let to = String::from(to);
        let name = name.map(String::from);

        let steps = async move |mut cx: TaskContext| -> Result<(), Failure> {
            if let Some(name) = &name {
                Box::pin(client.remove(&mut cx, &from, Some(&to))).await?;
                Box::pin(client.rename(&mut cx, &to, name)).await?;
            } else {
                Box::pin(client.stop(&mut cx, &from)).await?;
            }
            Box::pin(startup.maybe_start(&mut cx, &client, &to)).await?;
            Ok(())
        };
        cx.run_to_completion(FINISH_TIMEOUT, steps).await
    }

    fn startup(&self) -> Startup {
        Startup {
            files: self.service.request.files.clone(),
            is_network_shared: self.service.is_network_shared,
        }
    }

    /// Replaces an outdated container, and returns the ID of the new one.
    async fn replace(
        &mut self,
        cx: &mut TaskContext,
        old: &ContainerView,
        name: String,
        mut body: Value,
        is_last: bool,
    ) -> Result<String, Failure> {
        let client = self.client;
        let service = self.service;
        let update = &service.request.update;
        if self.has_replaced {
            cx.set_progress(format!("waiting for {name}: update_config.delay"));
            cx.sleep(update.delay.min(DELAY_MAX)).await;
        }
        self.has_replaced = true;

        let image = defaults::read(cx, service.digest).await?;
        let old_mounts = cx.with(|kernel, _| mount_points(kernel.config.current(), old));
        inherit_volumes(&mut body, &old_mounts, &unmounted_image_paths(&image, &[]));

        let starts_first = update.starts_first && can_run_twice(old);
        if update.starts_first && !starts_first {
            let note = format!(
                "service {} is updated stop-first, because it has volumes, published ports, a fixed address or a shared network",
                service.request.name
            );
            client.print_notes(cx, Vec::from([note]));
        }

        let _program = maybe_preload(cx, service.digest).await?;
        if starts_first || self.rolls_back() {
            return Box::pin(self.replace_beside(cx, old, &name, &body, starts_first)).await;
        }

        let temporary = format!("{}_{name}", &old.id[..SHORT_ID_DIGITS]);
        let id = client.create(cx, &temporary, &body).await?;
        Box::pin(self.switch(cx, &old.id, &id, Some(&name), self.startup())).await?;

        // Wait until the new container is ready before the next one is replaced. Do not wait for the service's last
        // container here, because it may become ready only once a later service of the file runs. The command waits for
        // that container after all services have been updated.
        if !is_last {
            client.wait(cx, &id, RunGoal::Ready).await?;
        }
        cx.print_line(format_args!("updated {name}"));
        Ok(id)
    }

    /// Sets the old container aside, and starts a new one. With `starts_first`, the old container is stopped only once
    /// the new one is ready; otherwise it is stopped first. The replacement is added to `pending`, so that the old
    /// container can later be removed or restored.
    async fn replace_beside(
        &mut self,
        cx: &mut TaskContext,
        old: &ContainerView,
        name: &str,
        body: &Value,
        starts_first: bool,
    ) -> Result<String, Failure> {
        let client = self.client;
        let index = self.pending.len();
        self.pending.push(Replacement {
            name: name.into(),
            old: old.clone(),
            new: None,
        });

        let aside = aside_prefix(old) + name;
        Box::pin(client.rename(cx, &old.id, &aside)).await?;
        let id = client.create(cx, name, body).await?;
        self.pending[index].new = Some(id.clone());

        if starts_first {
            Box::pin(self.startup().maybe_start(cx, client, &id)).await?;
        } else {
            Box::pin(self.switch(cx, &old.id, &id, None, self.startup())).await?;
        }
        client.wait(cx, &id, RunGoal::Ready).await?;
        Box::pin(client.stop(cx, &old.id)).await?;
        Ok(id)
    }

    /// Removes the old container of each replacement in `pending`.
    async fn remove_replaced(&mut self, cx: &mut TaskContext) -> Result<(), Failure> {
        for Replacement { name, old, new } in core::mem::take(&mut self.pending) {
            self.client.remove(cx, &old.id, new.as_deref()).await?;
            cx.print_line(format_args!("updated {name}"));
        }
        Ok(())
    }

    /// Restores the old container of each replacement in `pending`, after the failure `why`. Returns `why` with the
    /// outcome of the rollback appended to its text.
    async fn roll_back(&mut self, cx: &mut TaskContext, mut why: Failure) -> Failure {
        let pending = core::mem::take(&mut self.pending);
        let mut is_restored = !pending.is_empty();
        for replacement in pending.iter().rev() {
            if let Err(error) = Box::pin(self.restore(cx, replacement)).await {
                why.text += &format!("; cannot roll back {}: {}", replacement.name, error.text);
                is_restored = false;
            }
        }

        if is_restored && self.rolls_back() {
            why.text += "; rolled back";
        }
        why
    }

    async fn restore(
        &self,
        cx: &mut TaskContext,
        replacement: &Replacement,
    ) -> Result<(), Failure> {
        let client = self.client;
        let Replacement { name, old, new } = replacement;

        // Start the old container again only if it was running before the update, so that a finished one-time task does
        // not run twice. A container that was already set aside counts as running, because it was an earlier,
        // interrupted update that stopped it.
        let must_run = is_running(old) || is_set_aside(old);
        if let Some(new) = new {
            if must_run {
                Box::pin(self.switch(cx, new, &old.id, Some(name), Startup::default())).await?;
            } else {
                Box::pin(client.remove(cx, new, Some(&old.id))).await?;
            }
        }
        Box::pin(client.rename(cx, &old.id, name)).await?;

        if !must_run {
            return Ok(());
        }
        Box::pin(Startup::default().maybe_start(cx, client, &old.id)).await?;
        client.wait(cx, &old.id, RunGoal::Ready).await
    }
}

/// Returns the prefix, `ID_old_`, that is put before a container's name to set the container aside. A plain `ID_` would
/// not do: `docker compose up` uses `ID_NAME` as the temporary name when it replaces that container.
fn aside_prefix(view: &ContainerView) -> String {
    format!("{}_old_", &view.id[..SHORT_ID_DIGITS])
}

fn is_set_aside(view: &ContainerView) -> bool {
    view.name.as_str().starts_with(&aside_prefix(view))
}

/// Whether the container runs, or the cluster is about to restart it.
fn is_running(view: &ContainerView) -> bool {
    view.is_enabled && matches!(view.status.state, RunState::Running | RunState::Restarting)
}

/// Whether the container and its replacement can run at the same time. They cannot if both would need the same volume,
/// published port, pod or fixed address.
fn can_run_twice(view: &ContainerView) -> bool {
    let spec = &view.settings.spec;
    let mut memberships = spec.network.memberships.iter();
    spec.mounts.volumes.is_empty()
        && spec.network.ports.is_empty()
        && spec.placement.pod.is_none()
        && memberships.all(|it| it.addresses.is_empty())
}
