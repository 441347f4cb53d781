//! How subsystems declare, change and follow the configuration.
//!
//! A command never changes a setting directly. It edits the configuration with [`configure`]; the [`Controller`]s check
//! the result, and put it in force on every node. Boots, files, rollbacks and restores take the same path.
//! `persist/settings` stores and replicates the configuration.

use super::{
    Call, CommandOutcome, CommandResult, Enrollment, FullCommandName, KernelContext,
    SubsystemEntry, TaskContext,
};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::failure::Failure;
use rayos_base::oneshot::{Receiver, Sender, channel};
use rayos_base::report::ByteCount;
use rayos_base::share::ShareUsage;
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_base::subject::Subject;
use rayos_base::time::Duration;
use rayos_config::{
    CONFIG_BYTES_MAX, Claims, ConfigReplica, Configuration, Kind, PendingRevision, Resource,
    ResourceChange, ResourceError, ResourceKey, RevisionInfo, Schema,
};
use serde::{Deserialize, Serialize};

/// The timeout of a task that changes the configuration. It covers waiting for a leader twice.
pub const CONFIGURE_TIMEOUT: Duration = Duration::from_secs(40);
/// How often an edit is repeated because another change was committed first.
const ATTEMPTS_MAX: usize = 64;
/// A change that writes more than this is prepared over several steps of the control loop.
const SMALL_CHANGE_BYTES: usize = 16 << 10;
/// So is any change, if the configuration is larger than this.
const SMALL_CONFIG_BYTES: usize = CONFIG_BYTES_MAX / 2;

/// Keeps a subsystem in line with the resources of some kinds.
pub struct Controller {
    /// The kinds whose changes the controller checks and applies. It may include kinds of other controllers.
    pub kinds: &'static [Schema],
    /// Checks all that does not depend on a machine: syntax, ranges, references and limits.
    pub check: fn(&Configuration) -> Result<(), ResourceError>,
    /// Brings this node in line, without disturbing what has not changed, and returns what it could not do.
    ///
    /// It must not rely on `check`, because a joining node merges its resources with the cluster's. An error undoes a
    /// change that was made on this node; otherwise `status` shows it, and the call is repeated later.
    pub apply: fn(&Configuration, &mut KernelContext) -> Vec<ResourceError>,
}

impl Controller {
    /// Declares kinds that are only read where they are needed.
    pub const fn passive(kinds: &'static [Schema]) -> Self {
        Self {
            kinds,
            check: |_| Ok(()),
            apply: |_, _| Vec::new(),
        }
    }

    fn is_affected(&self, old: &Configuration, new: &Configuration) -> bool {
        let mut kinds = self.kinds.iter().flat_map(|it| it.kind.views());
        kinds.any(|kind| old.of_kind(kind) != new.of_kind(kind))
    }
}

named_enum! {
    /// Whether this node has read the configuration from its disk.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum ConfigDisk {
        Loading => "loading",
        /// No disk is formatted, so changes are temporary.
        Absent => "none",
        /// The disk is locked, damaged or does not answer, so its restrictions are unknown.
        Unreadable => "unreadable",
        Loaded => "in use",
    }
}

/// A request to the subsystem that replicates the configuration.
pub(crate) struct CommitRequest {
    /// A revision, and the number of the one that it must follow. `None` only waits until this node is up to date.
    pub revision: Option<(u64, PendingRevision)>,
    /// Receives `false` if another revision came first.
    pub reply: Sender<Result<bool, Failure>>,
}

/// The configuration of this node, and how far it is in force and stored.
pub struct ConfigState {
    pub(crate) replica: ConfigReplica,
    pub(crate) disk: ConfigDisk,
    /// The largest encoded replica that the disk can hold.
    pub(crate) capacity_bytes: usize,
    /// Whether this node is a member of a cluster that can have other nodes.
    pub(crate) is_shared: bool,
    pub(crate) enrollment: Option<Enrollment>,
    /// Whether the disk that was loaded can hold an enrollment.
    pub(crate) is_enrollable: bool,
    pub(crate) requests: Vec<CommitRequest>,
    /// The revisions that this node has made since the timeline last took them.
    pub(crate) new_revisions: Vec<PendingRevision>,
    /// Counts the changes of `replica`.
    pub(crate) generation: u64,
    /// The last generation that is safe on this node's disk.
    pub(crate) durable_generation: u64,
    /// Ready once the last of the queued changes has ended.
    last_change: Option<Receiver<()>>,
    controllers: Vec<&'static Controller>,
    applied: Configuration,
    /// The value of `number_on_disk` at the last `apply`.
    applied_number: Option<u8>,
    /// The errors of the last `apply`, by the index of the controller.
    errors: SortedMap<usize, Vec<ResourceError>>,
}

/// Why a change failed.
pub enum ChangeError {
    Resource(ResourceError),
    Other(Failure),
}

impl From<ChangeError> for Failure {
    fn from(error: ChangeError) -> Self {
        match error {
            ChangeError::Resource(ResourceError { failure, .. }) | ChangeError::Other(failure) => {
                failure
            }
        }
    }
}

impl From<Failure> for ChangeError {
    fn from(failure: Failure) -> Self {
        Self::Other(failure)
    }
}

impl ConfigState {
    pub fn new(node: u8, registry: &'static [SubsystemEntry]) -> Self {
        let controllers = Vec::from_iter(registry.iter().flat_map(|entry| entry.controllers));
        let schemas = SortedMap::from_iter(
            controllers
                .iter()
                .flat_map(|it| it.kinds)
                .map(|it| (it.kind.name, *it)),
        );
        Self {
            replica: ConfigReplica::new(node, schemas.into_values().collect()),
            disk: ConfigDisk::Loading,
            capacity_bytes: usize::MAX,
            is_shared: false,
            enrollment: None,
            is_enrollable: false,
            requests: Vec::new(),
            new_revisions: Vec::new(),
            generation: 0,
            durable_generation: 0,
            last_change: None,
            controllers,
            applied: Configuration::new(node),
            applied_number: None,
            errors: SortedMap::new(),
        }
    }

    pub const fn current(&self) -> &Configuration {
        self.replica.current()
    }

    pub fn schemas(&self) -> &[Schema] {
        self.replica.schemas()
    }

    /// The resources that are not in force on this node.
    pub fn errors(&self) -> impl Iterator<Item = &ResourceError> {
        self.errors.values().flatten()
    }

    /// Checks `draft` as each node sees it. Errors that the current configuration has, too, do not block a change.
    pub fn check(&self, draft: &Configuration) -> Result<(), ResourceError> {
        // Node 0 stands for the nodes that have no resources of their own.
        let nodes = SortedSet::from_iter(draft.iter().filter_map(|(key, _)| key.node).chain([0]));
        for node in nodes {
            let old = self.current().for_node(node);
            let new = draft.for_node(node);
            for controller in self
                .controllers
                .iter()
                .filter(|it| it.is_affected(&old, &new))
            {
                let result = (controller.check)(&new);
                if result.is_err() && result != (controller.check)(&old) {
                    return result;
                }
            }
        }
        Ok(())
    }

    /// A revision that adds no bytes always fits.
    ///
    /// Any other must also fit the share of `payer`, if there is one.
    fn check_size(&self, revision: &PendingRevision, payer: Option<&str>) -> Result<(), Failure> {
        let mut next = self.replica.clone();
        next.push_pending(revision.clone());
        let bytes = next.current().size_bytes();
        if bytes <= self.current().size_bytes() {
            return Ok(());
        }

        let saved_bytes = (self.disk == ConfigDisk::Loaded).then(|| next.encode().len());
        if let Some(payer) = payer {
            let sizes = next.current().bytes_by_owner();
            let in_store = ShareUsage {
                what: "bytes of the configuration",
                capacity: CONFIG_BYTES_MAX as u64,
                total: bytes as u64,
                own: sizes.get(payer).copied().unwrap_or(0) as u64,
            };
            in_store.check()?;
            if let Some(total) = saved_bytes {
                let on_disk = ShareUsage {
                    capacity: self.capacity_bytes as u64,
                    total: total as u64,
                    ..in_store
                };
                on_disk.check()?;
            }
        }

        if bytes > CONFIG_BYTES_MAX {
            Err(format_args!(
                "the configuration would exceed {}; remove something first",
                ByteCount(CONFIG_BYTES_MAX as u64)
            )
            .into())
        } else if saved_bytes.is_some_and(|it| it > self.capacity_bytes) {
            Err("the disk is too small for a larger configuration; remove something first".into())
        } else {
            Ok(())
        }
    }

    /// Takes the error, if any, that prevents one of these changes from being in force here.
    fn take_error(
        &mut self,
        changes: &[ResourceChange],
        known: &[String],
    ) -> Option<ResourceError> {
        let is_new = |error: &ResourceError| {
            changes.iter().any(|it| it.key == error.key) && !known.contains(&describe(error))
        };
        self.errors
            .values_mut()
            .find_map(|errors| Some(errors.remove(errors.iter().position(is_new)?)))
    }

    /// Whether a revision that has not reached the cluster changes one of the same resources.
    pub(crate) fn has_pending_change_of(&self, revision: &PendingRevision) -> bool {
        let mut pending = self.replica.pending().iter().flat_map(|it| &it.changes);
        pending.any(|earlier| revision.changes.iter().any(|it| it.key == earlier.key))
    }

    fn has_queued_change(&self) -> bool {
        self.last_change.as_ref().is_some_and(|it| !it.is_ready())
    }

    /// Returns what the user must know about the reach of these changes.
    fn caveat(&self, changes: &[ResourceChange]) -> Option<String> {
        if self.disk != ConfigDisk::Loaded {
            return Some("temporary: no disk is in use; see storage status".into());
        }
        let changes = Vec::from_iter(changes.iter().filter(|it| !it.key.is_owner_record()));
        let [change] = changes[..] else { return None };
        let is_override = |key: &&ResourceKey| {
            key.node.is_some()
                && (&key.kind, &key.name) == (&change.key.kind, &change.key.name)
                && key.is_overridable(self.schemas())
        };
        let other = self.current().iter().map(|it| it.0).find(is_override)?;
        Some(match change.key.node {
            Some(_) => format!("this changes only {}; see config export", change.key),
            None => format!("{other} overrides this on its node; see config export"),
        })
    }
}

fn unreadable_resources(config: &Configuration, schema: &Schema) -> Vec<ResourceError> {
    let mut errors = Vec::new();
    for kind in schema.kind.views() {
        for name in config.of_kind(kind).into_keys() {
            let key = config.key(kind, name);
            if config.row(&key).is_some_and(|row| !schema.accepts(row)) {
                errors.push(ResourceError::new(key, "it needs a newer version of RayOS"));
            }
        }
    }
    errors
}

fn written_bytes(changes: &[ResourceChange]) -> usize {
    let values = changes.iter().filter_map(|it| it.new.as_ref());
    values.map(String::len).sum()
}

fn describe(error: &ResourceError) -> String {
    format!("{}: {}", error.key, error.failure.text)
}

impl KernelContext {
    /// Runs the controllers whose resources have changed, and with `retries` those that have failed.
    pub(crate) fn apply_config(&mut self, retries: bool) {
        let config = self.config.current().clone();
        let applied = core::mem::replace(&mut self.config.applied, config.clone());
        // Comparing kind by kind is slow even without resources, and the first tick has no time for it.
        let has_changed = applied != config;
        // The effect of a resource can depend on the node's number, so a new number applies all of them again.
        let number = self.config.number_on_disk();
        let is_renumbered = core::mem::replace(&mut self.config.applied_number, number) != number;
        for (index, controller) in self.config.controllers.clone().into_iter().enumerate() {
            let is_affected = has_changed && controller.is_affected(&applied, &config);
            let is_retried = retries && self.config.errors.contains_key(&index);
            let is_outdated = is_renumbered
                && controller.is_affected(&Configuration::new(config.node()), &config);
            if !is_affected && !is_retried && !is_outdated {
                continue;
            }
            let mut errors = (controller.apply)(&config, self);
            for schema in controller.kinds {
                errors.extend(unreadable_resources(&config, schema));
            }
            if errors.is_empty() {
                self.config.errors.remove(&index);
            } else {
                self.config.errors.insert(index, errors);
            };
        }
        self.wake_all();
    }

    /// Makes the next `apply_config` run these controllers, whose subsystem has been replaced.
    pub(super) fn forget_applied(&mut self, controllers: &[Controller]) {
        let kinds = || controllers.iter().flat_map(|it| it.kinds);
        self.config
            .applied
            .retain(|key| kinds().all(|it| it.kind.name != key.kind));
        self.config.generation += 1;
    }

    pub(crate) fn push_revision(&mut self, revision: PendingRevision) {
        if !revision.changes.is_empty() {
            self.config.new_revisions.push(revision.clone());
            self.config.replica.push_pending(revision);
            self.config.generation += 1;
            self.wake_all();
        }
    }
}

/// An edit of the configuration. It returns the command's answer, and runs again if another change comes first.
type Edit<'a> = dyn FnMut(&mut Configuration, &KernelContext) -> Result<String, Failure> + 'a;

/// Runs a command that only edits the configuration. See [`ConfigChange::commit`].
pub fn configure(
    call: &Call,
    cx: &KernelContext,
    edit: impl FnMut(&mut Configuration, &KernelContext) -> Result<String, Failure> + 'static,
) -> CommandResult {
    // Not generic, so that all commands share one future.
    fn start(change: ConfigChange, mut edit: alloc::boxed::Box<Edit<'static>>) -> CommandOutcome {
        CommandOutcome::wait(CONFIGURE_TIMEOUT, async move |mut task| {
            Ok(change.commit(&mut task, &mut *edit).await?)
        })
    }
    Ok(start(
        ConfigChange::by_caller(call, cx),
        alloc::boxed::Box::new(edit),
    ))
}

/// The record that undoes a change made with `--confirm`.
#[derive(Serialize, Deserialize)]
pub(crate) struct Unconfirmed {
    /// A random number that distinguishes this change from the previous one.
    pub id: u64,
    pub timeout_ns: u64,
    pub undo: Vec<ResourceChange>,
}

impl Resource for Unconfirmed {
    const KIND: Kind = Kind::singleton("unconfirmed").internal();
}

/// Refuses further changes to the resources of an unconfirmed change, whose undo would have to skip or lose them.
fn check_unconfirmed(current: &Configuration, draft: &Configuration) -> Result<(), Failure> {
    let waiting = current
        .get::<Unconfirmed>("")
        .filter(|_| draft.contains::<Unconfirmed>(""));
    let mut keys = waiting.iter().flat_map(|it| &it.undo).map(|it| &it.key);
    match keys.find(|key| current.raw(key) != draft.raw(key)) {
        Some(key) => Err(format_args!(
            "{key} has an unconfirmed change; run config confirm or config rollback"
        )
        .into()),
        None => Ok(()),
    }
}

/// The author of a change, for the history.
#[derive(Clone)]
pub struct ConfigChange {
    /// Set if the author had projects when the command began. Deleting the user must not lift that limit.
    confined: Option<Subject>,
    author: String,
    command: String,
    /// Whose share the author uses. See `KernelContext::charged_user`.
    payer: String,
    /// Whether the author is charged for resources, and limited to a share.
    pub(crate) has_quota: bool,
    /// Whether the change takes effect on this node without waiting for the cluster.
    pub(crate) is_local: bool,
    keeps_errors: bool,
}

impl ConfigChange {
    pub fn by_caller(call: &Call, cx: &KernelContext) -> Self {
        let command = FullCommandName {
            command: call.command,
            action: call.action,
        };
        Self::by_subject(call.subject, &command.to_string(), cx)
    }

    pub(crate) fn by_subject(subject: Subject, command: &str, cx: &KernelContext) -> Self {
        let payer = cx.charged_user(subject).map_or(subject, Subject::User);
        let has_projects = cx.user_limits().is_some_and(|it| it.has_projects(subject));
        Self {
            confined: has_projects.then_some(subject),
            author: subject.to_string(),
            command: command.into(),
            payer: payer.to_string(),
            has_quota: cx.has_quota(subject),
            is_local: false,
            keeps_errors: false,
        }
    }

    pub fn by_kernel(reason: &str) -> Self {
        Self {
            confined: None,
            author: "kernel".into(),
            command: reason.into(),
            payer: "kernel".into(),
            has_quota: false,
            is_local: false,
            keeps_errors: false,
        }
    }

    /// Whether the author is charged for Linux containers.
    ///
    /// An operator without projects manages all applications, and may remove any container. If such an operator were
    /// charged, an updater with that operator's rights would shrink each application that it recreates, or fail to
    /// recreate it.
    pub(crate) const fn has_linux_quota(&self) -> bool {
        self.has_quota && self.confined.is_some()
    }

    /// Names the admin whose command the kernel finishes, perhaps after a reboot.
    pub(crate) fn on_behalf_of(mut self, author: &str) -> Self {
        self.author = author.into();
        self
    }

    /// Keeps the change even if this node cannot put all of it in force; `status` then shows what is missing.
    pub fn keeping_errors(mut self) -> Self {
        self.keeps_errors = true;
        self
    }

    /// Records a change of this node's own resources that has already happened, such as the arrival of a VM.
    pub fn record(&self, cx: &mut KernelContext, edit: impl FnOnce(&mut Configuration)) {
        let mut draft = cx.config.current().clone();
        edit(&mut draft);
        // It is too late to refuse, but the owner is recorded in any case. See `check_quota`.
        let _ = self.charge(cx, &mut draft, &|_| Claims::new());
        let revision = self.revision(cx, &draft);
        cx.push_revision(revision);
    }

    /// Fails if there is no room for an edit. A command calls this before it begins what it will `record`.
    pub fn check_quota(
        &self,
        cx: &mut KernelContext,
        edit: impl FnOnce(&mut Configuration),
    ) -> Result<(), Failure> {
        let mut draft = cx.config.current().clone();
        edit(&mut draft);
        self.charged_revision(cx, draft).map(drop)
    }

    /// Waits until this node has all changes that the cluster has committed.
    pub(crate) async fn catch_up(task: &mut TaskContext) -> Result<(), Failure> {
        if task.with(|cx, _| cx.config.is_shared) {
            request(task, None).await?;
        }
        Ok(())
    }

    /// Waits until this node's disk, if it has one, has stored all changes.
    pub async fn flush(task: &mut TaskContext) -> Result<(), Failure> {
        if wait_until_durable(task).await {
            Ok(())
        } else {
            Err("the change is in force, but the disk has not stored it; see storage logs".into())
        }
    }

    /// Makes all of an edit or none of it, and prints the edit's answer unless that is empty.
    ///
    /// On success the change is in force on this node, and survives a power cut unless the answer says otherwise. In a
    /// cluster it needs a quorum, unless it changes only resources of this node.
    pub async fn commit(
        &self,
        task: &mut TaskContext,
        edit: &mut Edit<'_>,
    ) -> Result<(), ChangeError> {
        let mut is_up_to_date = !task.with(|cx, _| cx.config.is_shared) || self.is_local;
        let mut turn = None;
        // Without a cluster, changes queue only behind one that was overtaken.
        if task.with(|cx, _| !cx.config.is_shared && cx.config.has_queued_change()) {
            turn = Some(wait_for_turn(task).await);
        }

        for _ in 0..ATTEMPTS_MAX {
            let Some(prepared) = self.prepare(task, edit).await.transpose() else {
                // Otherwise a series of small changes would overtake this one on every attempt.
                if turn.is_none() {
                    turn = Some(wait_for_turn(task).await);
                }
                continue;
            };
            let is_own = matches!(&prepared, Ok((_, it)) if !it.changes.is_empty() && it.changes.iter().all(|change| change.key.node == Some(it.info.node)));
            if !is_own && !is_up_to_date {
                is_up_to_date = true;
                // This node may not have heard of the change that the edit builds on.
                if let Err(failure) = request(task, None).await {
                    return Err(prepared.err().unwrap_or(failure.into()));
                }
                if turn.is_none() {
                    turn = Some(wait_for_turn(task).await);
                }
                if let Ok((_, revision)) = &prepared {
                    // A change that this node has made by itself may still be on its way.
                    task.wait_until(|cx| !cx.config.has_pending_change_of(revision))
                        .await;
                }
                continue;
            }
            let (answer, revision) = prepared?;
            if is_own
                || self.is_local
                || revision.changes.is_empty()
                || !task.with(|cx, _| cx.config.is_shared)
            {
                commit_locally(task, &revision, self.keeps_errors).await?;
            } else if !self.replicate(task, &revision).await? {
                continue;
            }
            let caveat = task.with(|cx, _| cx.config.caveat(&revision.changes));
            for line in answer
                .lines()
                .chain(caveat.as_deref().filter(|_| !answer.is_empty()))
            {
                task.print_line(format_args!("{line}"));
            }
            return Ok(());
        }
        Err(Failure::from("the configuration keeps changing; try again").into())
    }

    /// Makes and checks an edit, and returns its answer and revision, or `None` if another change has come first.
    async fn prepare(
        &self,
        task: &mut TaskContext,
        edit: &mut Edit<'_>,
    ) -> Result<Option<(String, PendingRevision)>, ChangeError> {
        let base = task.with(|cx, _| cx.config.current().clone());
        let mut draft = base.clone();
        let answer = task.with(|cx, _| edit(&mut draft, cx))?;

        // Each stage reads all new rows, and the checks and the controllers read all workloads. If those are many, one
        // step with all stages could outlast a lease.
        let writes_much = written_bytes(&base.changes_to(&draft)) > SMALL_CHANGE_BYTES;
        let reads_much = draft.size_bytes() > SMALL_CONFIG_BYTES;
        let is_large = writes_much || reads_much;
        let is_overtaken = async |task: &mut TaskContext| {
            if is_large {
                task.yield_now().await;
            }
            task.with(|cx, _| *cx.config.current() != base)
        };

        if is_overtaken(task).await {
            return Ok(None);
        }
        task.with(|cx, _| self.authorize(cx, &mut draft))?;

        if is_overtaken(task).await {
            return Ok(None);
        }
        task.with(|cx, _| Self::complete(cx, &mut draft))?;
        check_unconfirmed(&base, &draft)?;

        if is_overtaken(task).await {
            return Ok(None);
        }
        let checked = task.with(|cx, _| cx.config.check(&draft));
        checked.map_err(ChangeError::Resource)?;

        if is_overtaken(task).await {
            return Ok(None);
        }
        let revision = task.with(|cx, _| self.charged_revision(cx, draft))?;

        if is_overtaken(task).await {
            return Ok(None);
        }
        Ok(Some((answer, revision)))
    }

    fn authorize(&self, cx: &KernelContext, draft: &mut Configuration) -> Result<(), Failure> {
        if let Some(author) = self.confined
            && let Some(rules) = cx.workload_rules()
        {
            rules.authorize_change(cx, author, draft)?;
        }
        Ok(())
    }

    /// Adds what the subsystems allocate for `draft`. Doing that twice changes nothing.
    pub(crate) fn complete(cx: &KernelContext, draft: &mut Configuration) -> Result<(), Failure> {
        for subsystem in cx.subsystems() {
            subsystem.complete_change(cx, draft)?;
        }
        Ok(())
    }

    /// Returns the revision that leads to `draft`, if it fits the configuration and the author's share.
    fn charged_revision(
        &self,
        cx: &mut KernelContext,
        mut draft: Configuration,
    ) -> Result<PendingRevision, Failure> {
        self.charge(cx, &mut draft, &|config| {
            let mut claims = Claims::new();
            if let Some(rules) = cx.workload_rules() {
                rules.add_claims(cx, config, &mut claims);
            }
            claims
        })?;
        let revision = self.revision(cx, &draft);
        let payer = self.has_quota.then_some(self.payer.as_str());
        cx.config.check_size(&revision, payer)?;
        Ok(revision)
    }

    fn charge(
        &self,
        cx: &KernelContext,
        draft: &mut Configuration,
        machine_claims: &dyn Fn(&Configuration) -> Claims,
    ) -> Result<(), Failure> {
        if !self.has_quota {
            return Ok(());
        }
        let old = cx.config.current();
        let schemas = cx.config.schemas();
        let rules = cx.workload_rules();
        let is_exempt = |config: &Configuration, key: &ResourceKey| {
            !self.has_linux_quota() && rules.is_some_and(|it| it.is_elastic_service(config, key))
        };
        draft.charge_to(&self.payer, old, schemas, machine_claims, &is_exempt)
    }

    pub(crate) fn revision(
        &self,
        cx: &mut KernelContext,
        draft: &Configuration,
    ) -> PendingRevision {
        let info = RevisionInfo {
            id: u64::from_le_bytes(cx.random_bytes()),
            node: draft.node(),
            unix_secs: cx.clock.at(cx.now()).map(|it| it.as_secs()),
            author: self.author.clone(),
            command: self.command.clone(),
        };
        let mut draft = draft.clone();
        draft.remove_stale_owners();
        PendingRevision {
            info,
            changes: cx.config.current().changes_to(&draft),
            is_atomic: false,
        }
    }

    /// Commits a revision through the cluster. Returns `false` if another revision came first.
    async fn replicate(
        &self,
        task: &mut TaskContext,
        revision: &PendingRevision,
    ) -> Result<bool, ChangeError> {
        let known = task.with(|cx, _| Vec::from_iter(cx.config.errors().map(describe)));
        if !request(task, Some(revision.clone())).await? {
            return Ok(false);
        }
        let error = task.with(|cx, _| {
            if self.keeps_errors {
                return None;
            }
            let error = cx.config.take_error(&revision.changes, &known)?;
            let undo = Vec::from_iter(revision.changes.iter().map(|it| ResourceChange {
                key: it.key.clone(),
                old: it.new.clone(),
                new: it.old.clone(),
            }));
            cx.undo_changes(&format!("undo of a failed {}", self.command), &undo);
            Some(error)
        });
        // The cluster has the revision, even if this node's own copy cannot be saved.
        wait_until_durable(task).await;
        error.map_or(Ok(true), |error| Err(ChangeError::Resource(error)))
    }
}

impl KernelContext {
    /// Puts `undo` in force at once, even without a quorum. Resources that have changed again are left alone.
    pub(crate) fn undo_changes(&mut self, reason: &str, undo: &[ResourceChange]) {
        let mut draft = self.config.current().clone();
        draft.apply_changes(undo);
        let revision = ConfigChange::by_kernel(reason).revision(self, &draft);
        self.push_revision(PendingRevision {
            is_atomic: true,
            ..revision
        });
        self.apply_config(false);
    }
}

/// Queues this node's changes, of which all but one would otherwise lose each race and be prepared again. The turn
/// ends when the result is dropped. The wait is bounded, and correctness does not depend on it.
async fn wait_for_turn(task: &mut TaskContext) -> Sender<()> {
    let (turn, end) = channel();
    if let Some(previous) = task.with(|cx, _| cx.config.last_change.replace(end)) {
        task.wait_until(|_| previous.is_ready()).await;
    }
    turn
}

async fn commit_locally(
    task: &mut TaskContext,
    revision: &PendingRevision,
    keeps_errors: bool,
) -> Result<(), ChangeError> {
    task.with(|cx, _| {
        let before = cx.config.replica.clone();
        let known = Vec::from_iter(cx.config.errors().map(describe));
        cx.push_revision(revision.clone());
        cx.apply_config(false);
        if keeps_errors {
            return Ok(());
        }
        let Some(error) = cx.config.take_error(&revision.changes, &known) else {
            return Ok(());
        };
        cx.config.replica = before;
        cx.config
            .new_revisions
            .retain(|it| it.info.id != revision.info.id);
        cx.apply_config(false);
        Err(ChangeError::Resource(error))
    })?;
    Ok(ConfigChange::flush(task).await?)
}

/// Returns `false` if there is a disk that does not store the current configuration in time.
async fn wait_until_durable(task: &mut TaskContext) -> bool {
    let generation = task.with(|cx, _| cx.config.generation);
    let is_done = move |cx: &KernelContext| {
        cx.config.durable_generation >= generation
            || matches!(cx.config.disk, ConfigDisk::Absent | ConfigDisk::Unreadable)
    };
    task.wait_until(is_done).await;
    task.with(|cx, _| is_done(cx))
}

async fn request(
    task: &mut TaskContext,
    revision: Option<PendingRevision>,
) -> Result<bool, Failure> {
    let (reply, receiver) = channel();
    task.with(|cx, _| {
        let revision = revision.map(|it| (cx.config.replica.revision(), it));
        cx.config.requests.push(CommitRequest { revision, reply });
        cx.wake_all();
    });
    receiver.await?
}
