//! The scripts that the store holds, and the execution of their commands.
//!
//! The cache is replicated, including the order of use, so `EVALSHA` has the same result on every replica.

use super::table::key_hash;
use super::{StoreState, WriteContext};
use crate::acl::StoreUser;
use crate::arguments::Arguments;
use crate::commands::{RedisCommand, RedisHandler, find_command};
use crate::entry::{BYTE_WORK, request_work};
use crate::error::{RedisError, RedisResult};
use crate::resp::RespWriter;
use crate::script::{Script, ScriptCall, ScriptDigest, ScriptRequest, ScriptRun, script_digest};
use crate::script_gate::{ScriptAccount, ScriptSlice};
use crate::session::write_time;
use crate::sharding::{keys_of, slot_of, uses_all_keys};
use crate::{
    STORE_SCRIPT_BYTES_MAX, STORE_SCRIPT_FUEL_MAX, STORE_SCRIPT_MEMORY_MAX,
    STORE_SCRIPTS_BYTES_MAX, STORE_WORK_SLICE,
};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::task::Poll;
use rayos_base::digest::sha256;
use rayos_base::prng::Prng;
use rayos_lua::{COMPILE_FUEL_PER_BYTE, RunLimits, Step};

/// The units of work in a unit of fuel, which is about one Lua instruction.
const FUEL_WORK: usize = 8;
/// The work after which a script pauses.
pub(super) const SLICE_WORK: usize = 1 << 20;
/// The memory that a script gets even in a full store, and in a shard, of which a node may run many at once.
const MEMORY_MIN: u64 = 4 << 20;

/// How long a script is refused after it has run out of fuel, and how many such scripts are remembered.
const PENALTY_MS: u64 = 5000;
const PENALTIES_MAX: usize = 64;
/// What a script that uses all its fuel costs a user with limits, in the log's time, and how much they may owe. The
/// gate keeps them far below that rate, so this refuses only a crowd that entered the log before the gate closed.
const FULL_SCRIPT_MS: u64 = 100;

#[derive(Default)]
pub(crate) struct Scripts {
    /// Each script with the number of its last use.
    cached: BTreeMap<ScriptDigest, (u64, Script)>,
    by_use: BTreeMap<u64, ScriptDigest>,
    uses: u64,
    cached_bytes: usize,
    libraries: BTreeMap<Box<[u8]>, Script>,
    /// Each function's library.
    functions: BTreeMap<Box<[u8]>, Box<[u8]>>,
    library_bytes: usize,
    /// The penalties in force, each as the `identity` of a script or an account, and the time at which it ends.
    pub(super) penalties: Vec<(u64, u64)>,
    pub(super) running: Option<Box<RunningScript>>,
}

pub(crate) enum ScriptName<'a> {
    Digest(ScriptDigest),
    Function(&'a [u8]),
}

pub(crate) struct ScriptCaller {
    /// `None` if the user may do everything.
    pub user: Option<StoreUser>,
    pub is_read_only: bool,
}

pub(super) struct RunningScript {
    run: ScriptRun,
    /// A hash of its name and its rights, so that one user cannot have it refused for others.
    identity: u64,
    caller: ScriptCaller,
    account: ScriptAccount,
    /// Whether the gate has been told of a slice of it.
    is_metered: bool,
    /// The slot of its declared keys, in a split store.
    slot: Option<usize>,
    database: u8,
    prng: Prng,
    /// Whether it may exceed the quota a little. It may after its first write, so that it does not fail half done.
    has_margin: bool,
    /// The error of the latest command. If the script fails now, its session counts that error instead.
    uncounted_error: Option<Vec<u8>>,
}

/// `key_hash` can be inverted, and users choose their services' prefixes. So it does only for users without limits.
fn script_identity(name: &[u8], user: Option<&StoreUser>) -> u64 {
    let Some(user) = user else {
        return key_hash(name);
    };
    let digest = sha256(&[&user.rights(), name]);
    digest.first_chunk().map_or(0, |it| u64::from_le_bytes(*it))
}

impl Scripts {
    pub(crate) const fn size_bytes(&self) -> usize {
        self.cached_bytes + self.library_bytes
    }

    /// The cached scripts, the least recently used first.
    pub(crate) fn cached(&self) -> impl ExactSizeIterator<Item = &Script> {
        self.by_use.values().map(|digest| &self.cached[digest].1)
    }

    pub(crate) const fn libraries(&self) -> &BTreeMap<Box<[u8]>, Script> {
        &self.libraries
    }

    pub(crate) fn function_count(&self) -> usize {
        self.functions.len()
    }

    /// Looks a script up, and makes it the most recently used.
    pub(crate) fn touch(&mut self, digest: &ScriptDigest) -> Option<&Script> {
        let (used, script) = self.cached.get_mut(digest)?;
        if *used != self.uses {
            self.by_use.remove(used);
            self.uses += 1;
            *used = self.uses;
            self.by_use.insert(*used, *digest);
        }
        Some(script)
    }

    fn penalty_end(&self, id: u64) -> Option<u64> {
        let penalty = self.penalties.iter().find(|it| it.0 == id);
        penalty.map(|it| it.1)
    }

    /// Starts or prolongs the penalty of a script or an account.
    fn penalize(&mut self, id: u64, now: u64, millis: u64) {
        let start = self.penalty_end(id).unwrap_or(now).max(now);
        self.penalties.retain(|it| it.0 != id);
        self.penalties.insert(0, (id, start.saturating_add(millis)));
        self.penalties.truncate(PENALTIES_MAX);
    }

    /// Adds a script or a library from a snapshot.
    pub(super) fn restore(&mut self, source: &[u8], is_library: bool) -> RedisResult {
        if is_library {
            Script::load_library(source, &mut 0).map(|(name, it)| self.insert_library(name, it))
        } else {
            Script::compile(source).map(|it| self.insert(script_digest(source), it))
        }
    }

    fn insert(&mut self, digest: ScriptDigest, script: Script) {
        self.cached.entry(digest).or_insert_with(|| {
            self.uses += 1;
            self.cached_bytes += script.size_bytes();
            self.by_use.insert(self.uses, digest);
            (self.uses, script)
        });
    }

    pub(crate) fn shrink_cache(&mut self, bytes_max: usize) {
        while self.cached_bytes > bytes_max
            && let Some((_, digest)) = self.by_use.pop_first()
        {
            self.cached_bytes -= self
                .cached
                .remove(&digest)
                .map_or(0, |it| it.1.size_bytes());
        }
    }

    fn insert_library(&mut self, name: &[u8], library: Script) {
        self.library_bytes += library.size_bytes();
        self.functions.extend(
            library
                .functions
                .iter()
                .map(|it| (it.0.clone(), name.into())),
        );
        self.libraries.insert(name.into(), library);
    }

    /// Removes the libraries whose name `matches`, and returns their number.
    pub(crate) fn remove_libraries(&mut self, matches: impl Fn(&[u8]) -> bool) -> usize {
        self.functions.retain(|_, library| !matches(library));
        let removed = self.libraries.extract_if(.., |name, _| matches(name));
        removed
            .inspect(|it| self.library_bytes -= it.1.size_bytes())
            .count()
    }
}

impl StoreState {
    pub(crate) const fn scripts(&self) -> &Scripts {
        &self.scripts
    }
}

impl WriteContext<'_> {
    pub(crate) const fn scripts(&mut self) -> &mut Scripts {
        &mut self.state.scripts
    }

    /// The limit on the cache, and separately on the libraries. Each shard of a node has a cache of its own.
    fn scripts_bytes_max(&self) -> usize {
        let share = self.quota as usize / if self.has_other_shards() { 64 } else { 16 };
        share.clamp(STORE_SCRIPT_BYTES_MAX, STORE_SCRIPTS_BYTES_MAX)
    }

    fn charge_compilation(&self, source: &[u8]) -> RedisResult {
        self.budget
            .charge(FUEL_WORK * COMPILE_FUEL_PER_BYTE * source.len())
    }

    /// Adds a script to the cache. This works in a full store too, where a script may be needed to delete keys.
    pub(crate) fn load_script(&mut self, source: &[u8]) -> RedisResult<ScriptDigest> {
        let digest = script_digest(source);
        let bytes_max = self.scripts_bytes_max();
        if self.scripts().touch(&digest).is_none() {
            self.charge_compilation(source)?;
            let script = Script::compile(source)?;
            self.scripts()
                .shrink_cache(bytes_max.checked_sub(script.size_bytes()).ok_or(
                    RedisError::Other(
                        "OOM the script is too large for the cache, which grows with 'maxmemory'",
                    ),
                )?);
            self.scripts().insert(digest, script);
        }
        Ok(digest)
    }

    pub(crate) fn load_library<'a>(
        &mut self,
        source: &'a [u8],
        replaces: bool,
    ) -> RedisResult<&'a [u8]> {
        self.charge_compilation(source)?;
        let mut fuel = 0;
        let loaded = Script::load_library(source, &mut fuel);
        self.budget.record(FUEL_WORK * fuel as usize);
        let (name, library) = loaded?;

        let scripts = &self.state.scripts;
        let old = scripts.libraries.get(name);
        if old.is_some() && !replaces {
            return Err(RedisError::format(format_args!(
                "ERR Library '{}' already exists",
                name.escape_ascii()
            )));
        }

        let is_taken = |function| {
            scripts
                .functions
                .get(function)
                .is_some_and(|owner| **owner != *name)
        };
        if let Some((function, _)) = library.functions.iter().find(|it| is_taken(&*it.0)) {
            return Err(RedisError::format(format_args!(
                "ERR Function {} already exists",
                function.escape_ascii()
            )));
        }

        let growth = library
            .size_bytes()
            .saturating_sub(old.map_or(0, Script::size_bytes));
        if scripts.library_bytes + growth > self.scripts_bytes_max() {
            return Err(RedisError::Other(
                "OOM the function libraries are too large; see FUNCTION DELETE",
            ));
        }
        self.check_quota(growth)?;

        self.scripts().remove_libraries(|it| it == name);
        self.scripts().insert_library(name, library);
        Ok(name)
    }

    fn script_limits(&self) -> RunLimits {
        let free = self.quota.saturating_sub(self.state.data_bytes());
        // Temporary buffers can take twice as much as the heap.
        let share = if self.has_other_shards() {
            0
        } else {
            (free / 3).max(self.quota / 32)
        };
        // The scripts of a transaction share one limit.
        let spent = if self.is_transaction {
            self.budget.spent() / FUEL_WORK
        } else {
            0
        };
        RunLimits {
            fuel: STORE_SCRIPT_FUEL_MAX.saturating_sub(spent) as u64,
            memory: STORE_SCRIPT_MEMORY_MAX.min(share.max(MEMORY_MIN) as usize),
        }
    }

    pub(crate) fn start_script(
        &mut self,
        name: &ScriptName,
        args: Arguments,
        key_count: usize,
        mut caller: ScriptCaller,
    ) -> RedisResult {
        let mut slots = args
            .first(if self.has_other_shards() {
                key_count
            } else {
                0
            })
            .map(slot_of);
        let slot = slots.next();
        if slots.any(|it| Some(it) != slot) {
            return Err(RedisError::CrossSlot);
        }

        let limits = self.script_limits();
        let scripts = &mut self.state.scripts;
        let (name, script, flags) = match name {
            ScriptName::Digest(digest) => {
                let script = scripts.touch(digest).ok_or(RedisError::Other(
                    "NOSCRIPT No matching script. Please use EVAL.",
                ))?;
                (&digest[..], script, script.flags)
            }
            ScriptName::Function(name) => {
                let library = scripts
                    .functions
                    .get(*name)
                    .and_then(|it| scripts.libraries.get(it));
                let library = library.ok_or(RedisError::Other("ERR Function not found"))?;
                (
                    *name,
                    library,
                    library
                        .functions
                        .iter()
                        .find(|it| *it.0 == **name)
                        .map(|it| it.1),
                )
            }
        };

        let mut prng = Prng::new(self.seed);
        let run = script.start(&ScriptCall {
            name,
            args,
            key_count,
            protocol: self.protocol,
            seed: prng.next_u64(),
            limits,
        });

        let identity = script_identity(name, caller.user.as_ref());
        scripts.penalties.retain(|it| it.1 > self.now);
        if scripts.penalty_end(identity).is_some() {
            return Err(RedisError::Other(
                "BUSY This script was just stopped for doing too much work. Try again in 5 seconds.",
            ));
        }

        let account = ScriptAccount::of(caller.user.as_ref());
        let paid_at = scripts.penalty_end(account.0).unwrap_or(self.now);
        if caller.user.is_some() && paid_at - self.now > FULL_SCRIPT_MS {
            return Err(RedisError::Other(
                "BUSY This user has sent too many long scripts at once. Try again later.",
            ));
        }

        match flags {
            Some(flags) if flags.is_read_only => caller.is_read_only = true,
            Some(_) if caller.is_read_only => {
                return Err(RedisError::Other(
                    "ERR Can not execute a script with write flag using *_ro command.",
                ));
            }
            Some(flags) if !flags.allows_oom => self.check_quota(0)?,
            _ => {}
        }

        let database = self.database;
        let has_margin = flags.is_some_and(|it| it.allows_oom);
        self.scripts().running = Some(Box::new(RunningScript {
            run,
            identity,
            caller,
            account,
            is_metered: false,
            slot,
            database,
            prng,
            has_margin,
            uncounted_error: None,
        }));
        Ok(())
    }

    /// Continues a script until it ends or the entry has spent `slice_end` units of work.
    pub(super) fn poll_script(
        &mut self,
        mut script: Box<RunningScript>,
        slice_end: usize,
        reply: &mut RespWriter<'_>,
    ) -> Poll<RedisResult> {
        let start = self.budget.spent();
        let mut output = None;
        while self.budget.spent() < slice_end && output.is_none() {
            let before = script.run.fuel_used();
            let step = script
                .run
                .resume((slice_end - self.budget.spent()).div_ceil(FUEL_WORK) as u64);
            self.budget
                .record(FUEL_WORK * (script.run.fuel_used() - before) as usize);
            match step {
                Step::Paused => break,
                Step::Request(request) => {
                    self.serve_request(&mut script, &request, reply.has_client())
                }
                Step::Done(result) => output = Some(result),
            }
        }

        self.meter_slice(&mut script, output.is_some());
        // Many short scripts must end the node's slice as soon as one long script does.
        self.clients.work +=
            (self.budget.spent() - start).min(SLICE_WORK) * (STORE_WORK_SLICE / SLICE_WORK);
        if output.is_some() {
            self.charge_script(&script);
        }

        match output.transpose()?.as_deref() {
            Some([b'-', text @ .., _, _]) => {
                Err(RedisError::Message(String::from_utf8_lossy(text).into())).into()
            }
            Some(bytes) => {
                script
                    .uncounted_error
                    .inspect(|it| self.clients.stats.record_error(it));
                reply.write(&[bytes]);
                Poll::Ready(Ok(()))
            }
            None => {
                self.scripts().running = Some(script);
                Poll::Pending
            }
        }
    }

    /// Tells this node's gate about a script that takes several slices. Users without limits pay only for long ones.
    fn meter_slice(&mut self, script: &mut RunningScript, is_last: bool) {
        let is_long = script.run.fuel_used() > STORE_SCRIPT_FUEL_MAX as u64 / 4;
        script.is_metered |= is_long || (!is_last && script.caller.user.is_some());
        if script.is_metered {
            let slice = ScriptSlice { is_long, is_last };
            self.clients.script_gate.on_slice(script.account, slice);
        }
    }

    /// Records the penalties for a script that has ended. All replicas do so alike.
    fn charge_script(&mut self, script: &RunningScript) {
        let scripts = &mut self.state.scripts;
        let fuel = script.run.fuel_used().min(STORE_SCRIPT_FUEL_MAX as u64);
        if fuel == STORE_SCRIPT_FUEL_MAX as u64 {
            scripts.penalize(script.identity, self.now, PENALTY_MS);
        }
        let cost_ms = FULL_SCRIPT_MS * fuel / STORE_SCRIPT_FUEL_MAX as u64;
        if cost_ms > 0 && script.caller.user.is_some() {
            scripts.penalize(script.account.0, self.now, cost_ms);
        }
    }

    fn serve_request(&mut self, script: &mut RunningScript, request: &[u8], is_counted: bool) {
        let request = invariant!(some ScriptRequest::parse(request), "`redis.call` has encoded it");
        let before = self.budget.spent();
        let quota = self.quota;
        let mut response = Vec::new();
        let mut reply = RespWriter::new(request.protocol, Some(&mut response));

        self.database = script.database;
        self.seed = script.prng.next_u64();
        if script.has_margin && self.config().policy.order().is_none() {
            self.quota = quota.saturating_add((quota / 16).clamp(64 << 10, 4 << 20));
        }

        let result = self.run_for_script(script, &request, &mut reply);
        self.quota = quota;
        self.budget.record(BYTE_WORK * reply.reply_weight());
        let result = reply.end_reply(result);

        if is_counted
            && !request.is_dry_run
            && let Some(command) = find_command(request.args.at(0))
        {
            let stats = &mut self.clients.stats;
            let error = result.is_err().then(|| response.clone());
            core::mem::replace(&mut script.uncounted_error, error)
                .inspect(|it| stats.record_error(it));
            match result {
                Err(RedisError::Full | RedisError::ReadOnlyScript) => {
                    stats.of(command).rejected += 1
                }
                _ => stats.record_call(command, 0, result.is_err()),
            }
        }

        script.run.respond(
            response,
            ((self.budget.spent() - before) / FUEL_WORK) as u64,
        );
    }

    fn run_for_script(
        &mut self,
        script: &mut RunningScript,
        request: &ScriptRequest<'_>,
        reply: &mut RespWriter<'_>,
    ) -> RedisResult {
        let args = request.args;
        let command = find_command(args.at(0)).ok_or(RedisError::Other(if request.is_dry_run {
            "ERR Invalid command passed to redis.acl_check_cmd()"
        } else {
            "ERR Unknown Redis command called from script"
        }))?;
        command.check_arity(args.len()).or(Err(RedisError::Other(
            "ERR Wrong number of args calling Redis command from script",
        )))?;

        // Commands such as `TIME` look nothing up, and `redis.call` has charged for copying their arguments.
        if !matches!(command.run, RedisHandler::Session(_)) || args.len() > 2 {
            self.budget.record(request_work(args));
        }

        let permission = script
            .caller
            .user
            .as_ref()
            .map_or(Ok(()), |it| it.check(command, args));
        if request.is_dry_run {
            reply.boolean(permission.is_ok());
            return Ok(());
        }
        permission.map_err(|it| RedisError::Message(it.into()))?;

        match command.name {
            "ping" if args.len() == 1 => reply.status("PONG"),
            "ping" | "echo" => reply.bulk(args.at(1)),
            "time" => write_time(self.now, reply),
            "select" => super::execution::select(&mut script.database, args, reply)?,
            "publish" | "spublish" => {
                self.check_for_script(script, command, args)?;
                self.execute(command, args, &mut RespWriter::new(request.protocol, None))?;
                // The number of receivers differs between replicas, so the script must not see it.
                reply.integer(0);
            }
            _ => {
                self.check_for_script(script, command, args)?;
                self.budget
                    .record_command(command.work(self.as_read().keys, args), 0);
                self.execute(command, args, reply)?;
                script.has_margin |= matches!(command.run, RedisHandler::Write(_));
            }
        }
        Ok(())
    }

    fn check_for_script(
        &self,
        script: &RunningScript,
        command: &RedisCommand,
        args: Arguments<'_>,
    ) -> RedisResult {
        // Redis 7.0 lets `BLMPOP` and `BZMPOP` run, without blocking.
        let may_block = command.blocking.is_some_and(|it| it.applies_to(args))
            && !command.name.ends_with("mpop");
        if may_block && command.name.starts_with('x') {
            return Err(RedisError::format(format_args!(
                "ERR {} command is not allowed with BLOCK option from scripts",
                command.name
            )));
        }

        let is_internal = command.runs_script
            || command.name.starts_with("rayos.")
            || ["script", "function"].contains(&command.name);
        if is_internal || may_block || matches!(command.run, RedisHandler::Session(_)) {
            return Err(RedisError::Other(
                "ERR This Redis command is not allowed from script",
            ));
        }
        if script.caller.is_read_only && matches!(command.run, RedisHandler::Write(_)) {
            return Err(RedisError::ReadOnlyScript);
        }

        let Some(shard) = &self.state.shard else {
            return Ok(());
        };
        if self.has_other_shards()
            && (uses_all_keys(args) || keys_of(args).any(|key| Some(slot_of(key)) != script.slot))
        {
            return Err(RedisError::Other(
                "ERR Script attempted to access keys that do not hash to the same slot",
            ));
        }

        // Only a script in a transaction across shards can meet a lock. Others wait before they start.
        if shard.transactions.blocks_command(args) {
            Err(RedisError::Other(
                "TRYAGAIN The script uses a key that it did not declare and that is locked",
            ))
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::Rig;

    #[test]
    fn no_penalty_of_an_account_refuses_the_scripts_of_users_without_limits() {
        let (mut rig, admin) = Rig::connected();
        let account = ScriptAccount::of(None);
        rig.state
            .scripts
            .penalize(account.0, rig.now_ms, PENALTY_MS);
        assert_eq!(rig.ask(admin, "EVAL 'return 1' 0"), ":1");
    }

    #[test]
    fn a_user_cannot_choose_a_script_that_shares_the_penalty_of_an_admins() {
        let user = StoreUser::from_rights(&[1, 1, 1, 1, b'a']).unwrap();
        let difference =
            |name: &[u8]| script_identity(name, Some(&user)) ^ script_identity(name, None);
        // With a constant difference, the user could solve for the rights that make it zero.
        assert_ne!(difference(b"one"), difference(b"other"));
    }
}
